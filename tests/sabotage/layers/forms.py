"""Mutations of public forms: the open paths, and the site's own check of who has passed Access."""

from collections.abc import Iterator
from contextlib import contextmanager

from clients.cloudflare import Account
from provisioning.edge.forms import FormsClosed, FormsOpened
from tests.sabotage.harness import MutationHarness
from tests.sabotage.layers.site import ACCEPT_PASSWORDS, install_plugin
from tests.sabotage.mutation import Mutation

LOCKED_OUT = ("An administrator's password and cookies achieve nothing outside Access",)
ACCEPT_COOKIES = 'remove_all_actions("plugins_loaded", PHP_INT_MIN);'
LOSE_SIGNATURE = 'unset($_COOKIE["haproof_access"]);'
KEEP_LOGIN_LINKS = 'remove_all_filters("site_url");'


@contextmanager
def close_forms(harness: MutationHarness) -> Iterator[None]:
    """Delete the applications of the open paths; undone by the build's action."""
    account = Account(harness.environment)
    try:
        FormsClosed(account, everything=True).apply()
        yield
    finally:
        FormsOpened(account).apply()


MUTATIONS = (
    Mutation(
        "forms-behind-access",
        ("Public forms reach the site",),
        "admin-ajax.php: expected status 400 .*, found status 302",
        close_forms,
        may=("P10",),  # Access is not as declared
    ),
    Mutation(
        "post-passwords-behind-access",
        ("A post with a password opens for visitors",),
        "expected the text with the right password, found status 302 to .*cloudflareaccess",
        install_plugin(KEEP_LOGIN_LINKS),
    ),
    Mutation(
        "staff-passwords-outside-access", LOCKED_OUT, "password: expected no login", install_plugin(ACCEPT_PASSWORDS)
    ),
    Mutation("staff-cookies-outside-access", LOCKED_OUT, "cookies: expected no login", install_plugin(ACCEPT_COOKIES)),
    Mutation(
        "staff-locked-out-of-open-paths",
        ("An administrator who has passed Access uses the open paths",),
        "expected admin-ajax.php to know the user, found status 400",
        install_plugin(LOSE_SIGNATURE),
    ),
)
