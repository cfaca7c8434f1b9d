"""Edits of the site's title and administrator, with a database that records its queries."""

from collections.abc import Sequence
from unittest import mock

import pytest
import requests

from clients.wordpress import WordPressClient, WordPressError
from common.errors import ActionFailed
from environments.load import find_environment, load_environment
from provisioning.actions.settings import SiteSettings, password_digest

ENVIRONMENT = load_environment(find_environment("lab"))
ADMINISTRATOR = ENVIRONMENT.wordpress.admin_user
FORMER_HASH = "$wp$2y$10$former"


class FakeDatabase:
    """Knows the logins of the site's users, and records all queries."""

    def __init__(self, *logins: str) -> None:
        self.logins = logins
        self.queries: list[str] = []

    shell = None

    def query(self, sql: str) -> list[tuple[str, ...]]:
        self.queries.append(sql)
        if sql.startswith("SELECT user_pass"):
            return [(FORMER_HASH,)]
        return [(login,) for login in self.logins] if sql.startswith("SELECT") else []


def create_settings(database: FakeDatabase, former: Sequence[str]) -> SiteSettings:
    return SiteSettings(
        ENVIRONMENT,
        database,  # type: ignore[arg-type]
        lambda: True,
        lambda key: former if key == "administrator" else (),
    )


@pytest.fixture(autouse=True)
def logins(monkeypatch: pytest.MonkeyPatch) -> set[str]:
    """The users who can log in with the declared password."""
    logins = {"former", ADMINISTRATOR}

    def log_in(_: WordPressClient, login: str, __: str) -> None:
        if login not in logins:
            raise WordPressError("wrong password")

    monkeypatch.setattr(WordPressClient, "log_in", log_in)
    monkeypatch.setattr("provisioning.actions.settings.create_private_route", lambda _: None)
    monkeypatch.setattr("environments.secret.SecretRef.reveal", lambda _: "secret")  # this computer may have no lab
    return logins


def test_renamed_administrator_keeps_the_password() -> None:
    database = FakeDatabase("former")
    create_settings(database, ["former"]).apply()
    assert f"SET user_login = '{ADMINISTRATOR}' WHERE user_login = 'former'" in database.queries[-1]
    assert "user_pass" not in database.queries[-1]


def test_former_password_is_kept_if_the_login_fails(logins: set[str]) -> None:
    logins.clear()
    database = FakeDatabase(ADMINISTRATOR)
    with pytest.raises(ActionFailed, match="cannot log in to WordPress with the declared password"):
        create_settings(database, [ADMINISTRATOR]).apply()
    assert "SET user_pass = '$P$" in database.queries[-2]
    assert f"SET user_pass = '{FORMER_HASH}' WHERE user_login = '{ADMINISTRATOR}'" in database.queries[-1]


def test_former_password_is_kept_if_the_site_stops_responding(monkeypatch):
    errors = [WordPressError("wrong password"), requests.ConnectionError()]
    monkeypatch.setattr(WordPressClient, "log_in", mock.Mock(side_effect=errors))
    database = FakeDatabase(ADMINISTRATOR)
    with pytest.raises(requests.ConnectionError):
        create_settings(database, [ADMINISTRATOR]).apply()
    assert FORMER_HASH in database.queries[-1]


@pytest.mark.parametrize(
    ("typed", "hashed"),
    [
        ("it's mine", r"it\'s mine"),
        ('say "yes"', r"say \"yes\""),
        ("C:\\new\\", r"C:\\new\\"),
        (" pässword $%& ", "pässword $%&"),
    ],
)
def test_password_is_hashed_as_wordpress_gets_it_from_the_form(monkeypatch, typed, hashed):
    monkeypatch.setattr("environments.secret.SecretRef.reveal", lambda _: typed)
    monkeypatch.setattr(WordPressClient, "log_in", mock.Mock(side_effect=[WordPressError("wrong password"), None]))
    database = FakeDatabase(ADMINISTRATOR)
    create_settings(database, [ADMINISTRATOR]).apply()
    digest = database.queries[-1].split("'")[1]
    assert digest == password_digest(hashed, digest[4:12])


def test_administrator_does_not_get_the_name_of_another_user() -> None:
    database = FakeDatabase("former", ADMINISTRATOR)
    with pytest.raises(ActionFailed, match="because another user has that name"):
        create_settings(database, ["former"]).apply()
    assert all(query.startswith("SELECT") for query in database.queries)
