"""Public forms: the paths below /wp-admin that visitors reach, and that staff achieve nothing outside Access."""

import re
import secrets
from dataclasses import dataclass
from urllib.parse import urlsplit

import requests
from bs4 import BeautifulSoup
from pytest_bdd import given, then

from clients.private_route import Route
from clients.public import PublicHost
from clients.wordpress import BEHIND_TLS, WordPressClient, summarize_page
from common.verdict import NotApplicable, NotTested
from environments.model import Environment
from environments.secret import Secret
from health.page_cache import connect_to_wordpress
from steps.assertions import assert_no_failures, failure_unless
from steps.site.scripts import TemporaryFiles
from steps.site.wordpress import MARK, SiteEditor, read_page

REQUESTS = (
    ("POST", "/wp-admin/admin-ajax.php"),
    ("POST", "/wp-admin/admin-post.php"),
    ("GET", "/wp-admin/js/password-strength-meter.min.js"),
    ("GET", "/wp-admin/images/spinner.gif"),
)
NONCE = "/wp-admin/admin-ajax.php?action=rest-nonce"  # has status 200 only for a user who is logged in
SIGNATURE_COOKIE = "haproof_access"  # of php/access.php


def open_browser(public: PublicHost) -> WordPressClient:
    """A new visitor of the public host."""
    return WordPressClient(f"https://{public.name}", session=public.session())


def describe_reply(reply: requests.Response) -> str:
    """Its status, and the host that it redirects to: the rest of that URL may contain a token."""
    host = urlsplit(reply.headers.get("Location", "")).netloc
    return f"status {reply.status_code}" + (f" to {host}" if host else "")


@given("a site with public forms")
def declared_forms(environment: Environment) -> None:
    """Raises NotApplicable without the setting."""
    if not environment.public_side.public_forms:
        raise NotApplicable("edge.public_forms is off: Access protects all of /wp-admin, also what public forms use")


@then("visitors reach what forms use below the administration's folder")
def reach_open_paths(public: PublicHost, environment: Environment) -> None:
    """They get the same status as at the virtual address. No form is submitted."""
    failures = {}
    for method, path in REQUESTS:
        inside = connect_to_wordpress(environment).request(method, path)
        outside = open_browser(public).request(method, path)
        failures[path] = failure_unless(
            outside.status_code == inside.status_code and public.name in outside.headers.get("Location", public.name),
            f"expected status {inside.status_code} as at the virtual address, found {describe_reply(outside)}",
        )
    assert_no_failures(failures)


@dataclass(frozen=True)
class ProtectedPost:
    """A published post that shows `text` only with its password."""

    id: int
    text: str
    password: str


@given("a post with a password", target_fixture="protected_post")
def publish_protected_post(editor: SiteEditor) -> ProtectedPost:
    """The editor deletes it after the scenario."""
    text, password = secrets.token_hex(8), secrets.token_hex(8)
    editor.posts.append(editor.client.publish_with_password(f"{MARK}{secrets.token_hex(8)}", text, password))
    return ProtectedPost(editor.posts[-1].id, text, password)


@then("a visitor of the public host reads it with the right password only")
def reads_with_password(protected_post: ProtectedPost, public: PublicHost) -> None:
    """Submits the form of the post's page, as a browser does."""
    browser, path = open_browser(public), f"/?p={protected_post.id}"
    page = BeautifulSoup(read_page(browser, path), "html.parser")
    form = page.select_one('form:has(input[name="post_password"])')
    assert form, f"expected a form for the password, found {summarize_page(str(page))}"
    action = urlsplit(str(form["action"]))._replace(scheme="", netloc="").geturl()
    for password, opens in (("wrong", False), (protected_post.password, True)):
        referrer = {"Referer": f"{browser.url}{path}"}
        reply = browser.request("POST", action, data={"post_password": password}, headers=referrer)
        shown = protected_post.text in read_page(browser, path)
        expected = "the text with the right password" if opens else "no text with a wrong password"
        assert shown == opens, f"expected {expected}, found {describe_reply(reply)} of its form, then the opposite"


@given("a login form of its own, as a shop has", target_fixture="login_form")
def serve_login_form(temporary_files: TemporaryFiles) -> str:
    """The form's path."""
    return temporary_files.serve("login.php")


def read_user(visitor: WordPressClient, login_form: str, form: dict[str, str] | None = None) -> int:
    """The id of the user with the visitor's cookies, or with the password in `form`; 0 for none.

    Raises NotTested if something else responds, such as a firewall.
    """
    reply = visitor.request("POST", login_form, data=form, headers=BEHIND_TLS)
    if match := re.search(r"^haproof-user:(\d+)$", reply.text, re.MULTILINE):
        return int(match[1])
    raise NotTested(f"the test's login form does not run at {visitor.url}: {describe_reply(reply)}")


@then("the administrator's password and cookies work inside, and not at the public host")
def staff_locked_out(login_form: str, public: PublicHost, environment: Environment, private_route: Route) -> None:
    """The cookies are those of the public host: the login goes to a replica under that name."""
    site = environment.wordpress
    form = {"log": site.admin_user, "pwd": site.admin_password.reveal()}
    at_vip = WordPressClient(f"http://{site.vip}", route=private_route).privately()
    inside, outside = WordPressClient(at_vip.url, public.name, route=private_route).privately(), open_browser(public)
    inside.log_in(form["log"], form["pwd"])
    assert inside.is_logged_in(), "expected the administrator's cookies to open the dashboard, found them refused"
    assert read_user(at_vip, login_form, form), "expected a login inside, found none"
    failures = {"password": failure_unless(not read_user(outside, login_form, form), "expected no login, found one")}
    for cookie in inside.session.cookies:
        if cookie.name != SIGNATURE_COOKIE:  # the replica has taken the login for one that has passed Access
            outside.session.cookies.set(cookie.name, cookie.value or "")
    is_accepted = read_user(outside, login_form) or outside.request("GET", NONCE).status_code == requests.codes.ok
    failures["cookies"] = failure_unless(not is_accepted, "expected no login, found one")
    assert_no_failures(failures)


@then("after the site's own login, the dashboard's requests to open paths are accepted")
def staff_admitted(session: Secret, public: PublicHost, environment: Environment) -> None:
    """The editors of posts need these paths."""
    browser = open_browser(public)
    browser.session.cookies.set("CF_Authorization", session)
    browser.log_in(environment.wordpress.admin_user, environment.wordpress.admin_password.reveal())
    reply = browser.request("GET", NONCE)
    assert reply.status_code == requests.codes.ok, (
        f"expected admin-ajax.php to know the user, found {describe_reply(reply)}"
    )
