"""Applies edits of the site's title and administrator, which WordPress's installer sets only once."""

import html
import re
import secrets
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from hashlib import md5

import requests

from clients.wordpress import WordPressClient, WordPressError
from common.errors import ActionFailed
from environments.model import Environment
from provisioning.actions.site import create_private_route
from provisioning.actions.sql_node import Database, quote_sql
from provisioning.target.record import encode_text

ALPHABET = "./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
ROUNDS_LOG2 = 13


def password_digest(password: str, salt: str = "") -> str:
    """A phpass hash, as WordPress's `wp_hash_password` returned before 6.8; later versions accept it."""
    salt = salt or "".join(secrets.choice(ALPHABET) for _ in range(8))
    digest = md5((salt + password).encode(), usedforsecurity=False).digest()
    for _ in range(1 << ROUNDS_LOG2):
        digest = md5(digest + password.encode(), usedforsecurity=False).digest()
    groups = (digest[start : start + 3] for start in range(0, len(digest), 3))
    text = "".join(
        ALPHABET[int.from_bytes(group, "little") >> (6 * place) & 63]
        for group in groups
        for place in range(len(group) + 1)
    )
    return f"$P${ALPHABET[ROUNDS_LOG2]}{salt}{text}"


def escape_password(password: str) -> str:
    """The text that WordPress hashes for a typed password.

    It applies PHP's `addslashes` to each field of a form (`wp_magic_quotes`), and `wp_signon` does not undo that for
    the password. `wp_authenticate` then applies `trim`.
    """
    return re.sub(r"""['"\\]""", r"\\\g<0>", password).replace("\0", "\\0").strip(" \t\n\r\v")


@dataclass(frozen=True)
class SiteSettings:
    """Sets the declared title and administrator.

    Changes made in WordPress stay until the environment file changes, except for the administrator's password.
    `recorded` returns what the last build recorded for a key: one value, or none.
    """

    environment: Environment
    database: Database
    cluster_exists: Callable[[], bool]
    recorded: Callable[[str], Sequence[str]]
    name: str = "title and administrator"

    def _edited(self, key: str, declared: str) -> bool:
        """Whether the last build recorded another value; False if it recorded none."""
        return any(former != declared for former in self.recorded(key))

    def _changes(self) -> Iterator[tuple[str, str]]:
        """Each difference, with the SQL that removes it."""
        site, schema = self.environment.wordpress, f"`{self.environment.wordpress.database}`"
        user, login = quote_sql(site.admin_user), site.admin_user
        if self._edited("title", encode_text(site.title)):
            title = quote_sql(html.escape(site.title))
            statement = f"UPDATE {schema}.wp_options SET option_value = {title} WHERE option_name = 'blogname';\n"
            yield f"set the title “{site.title}”", statement
        if self._edited("administrator", site.admin_user):
            login = self.recorded("administrator")[0]
            statement = f"UPDATE {schema}.wp_users SET user_login = {user} WHERE user_login = {quote_sql(login)};\n"
            yield f"rename the administrator {login} to {site.admin_user}; posts keep their author", statement
        if self._edited("email", site.admin_email):
            email = quote_sql(site.admin_email)
            statement = (
                f"UPDATE {schema}.wp_options SET option_value = {email} WHERE option_name = 'admin_email';\n"
                f"UPDATE {schema}.wp_users SET user_email = {email} WHERE user_login = {user};\n"
            )
            yield "set the administrator's e-mail address", statement
        if not self._admitted(login):
            digest = password_digest(escape_password(site.admin_password.reveal()))
            yield self._password_line, self._set_digest(digest)

    @property
    def _password_line(self) -> str:
        return f"set the password of the administrator {self.environment.wordpress.admin_user}"

    def _set_digest(self, digest: str) -> str:
        """The SQL that gives the administrator this password hash."""
        site = self.environment.wordpress
        user = quote_sql(site.admin_user)
        return f"UPDATE `{site.database}`.wp_users SET user_pass = {quote_sql(digest)} WHERE user_login = {user};\n"

    def _admitted(self, login: str) -> bool:
        """Whether a user can log in with the administrator's declared password; raises RequestException."""
        site = self.environment.wordpress
        client = WordPressClient(f"http://{site.vip}", "", route=create_private_route(self.database.shell))
        try:
            client.log_in(login, site.admin_password.reveal())
        except WordPressError:
            return False
        return True

    def pending(self) -> Sequence[str]:
        """A line for each setting that differs; none if there is no site yet."""
        try:
            site = WordPressClient(f"http://{self.environment.wordpress.vip}", "")
            if not self.cluster_exists() or not site.installed():
                return []
        except (requests.RequestException, WordPressError):
            return []
        return [line for line, _ in self._changes()]

    def apply(self) -> None:
        """Apply the pending changes.

        Raises ActionFailed if another user has the administrator's new name, or if the administrator cannot log in
        afterwards; then the administrator keeps the former password.
        """
        self._check_new_name()
        site, changes = self.environment.wordpress, dict(self._changes())
        set_password = changes.pop(self._password_line, "")
        if changes:
            self.database.query("".join(changes.values()))
        former = []
        if set_password:
            select = f"SELECT user_pass FROM `{site.database}`.wp_users WHERE user_login = {quote_sql(site.admin_user)}"
            former = self.database.query(select)
            self.database.query(set_password)
        admitted = False
        try:
            admitted = self._admitted(site.admin_user)
        finally:
            if former and not admitted:
                self.database.query(self._set_digest(former[0][0]))
        if not admitted:
            raise ActionFailed(
                f"{site.admin_user} cannot log in to WordPress with the declared password, and the former password "
                "is kept: check that this user exists, and that no plugin blocks the login"
            )

    def _check_new_name(self) -> None:
        """Raise ActionFailed if a rename of the administrator would give two users the same name."""
        site, former = self.environment.wordpress, self.recorded("administrator")
        if not self._edited("administrator", site.admin_user):
            return
        names = ", ".join(quote_sql(name) for name in {site.admin_user, *former})
        users = self.database.query(f"SELECT user_login FROM `{site.database}`.wp_users WHERE user_login IN ({names})")
        if len(users) > 1:
            raise ActionFailed(
                f"the administrator {former[0]} cannot be renamed to {site.admin_user}, because another user has that "
                "name: choose another wordpress.admin_user, or delete that user in WordPress"
            )
