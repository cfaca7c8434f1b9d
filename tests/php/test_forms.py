"""Public forms in the lab's image, behind the lab's Cloudflare and the real cloudflared."""

import html
import re
import time
from http.client import HTTPConnection
from urllib.parse import urlsplit

import jwt
import pytest

from clients.cloudflare import Account
from provisioning.edge.forms import FormsClosed, FormsOpened
from steps.site import administration, forms, logins, public_host
from steps.site.wordpress import SiteEditor
from tests.sabotage.layers import forms as mutations

pytestmark = pytest.mark.emulation


@pytest.fixture
def editor(site):
    editor, settings = SiteEditor(site.visit()), site.environment.wordpress
    editor.client.log_in(settings.admin_user, settings.admin_password.reveal())
    yield editor
    editor.clear()


@pytest.fixture
def session(site, edge):
    return logins.logged_in(edge.public, site.environment, {})


@pytest.fixture
def admitted(site, edge, session):
    """The browser of an administrator who has logged in at Access and at the site."""
    browser, settings = forms.open_browser(edge.public), site.environment.wordpress
    browser.session.cookies.set("CF_Authorization", session)
    browser.log_in(settings.admin_user, settings.admin_password.reveal())
    return browser


def test_open_paths_scenario(site, edge):
    forms.reach_open_paths(edge.public, site.environment)
    account = Account(site.environment)
    FormsClosed(account, everything=True).apply()
    try:
        with pytest.raises(AssertionError, match=mutations.MUTATIONS[0].reason_pattern):
            forms.reach_open_paths(edge.public, site.environment)
    finally:
        FormsOpened(account).apply()


def test_administration_stays_closed(site, edge):
    account = Account(site.environment)
    administration.all_guarded(edge.public)
    administration.admitted(account, site.environment)
    administration.session_duration(account, site.environment)
    public_host.no_address(edge.public, site.environment)
    logins.opened(edge.public, logins.logged_in(edge.public, site.environment, {}))


@pytest.mark.parametrize("script", ["admin-ajax.php", "admin-post.php"])
def test_form_of_a_plugin_reaches_its_handler(site, edge, script):
    handler = 'fn() => exit("thanks, " . $_POST["name"])'
    with site.plugin(f'add_action("wp_ajax_nopriv_form", {handler}); add_action("admin_post_nopriv_form", {handler});'):
        form = {"action": "form", "name": "A"}
        assert forms.open_browser(edge.public).request("POST", f"/wp-admin/{script}", data=form).text == "thanks, A"


def test_post_with_a_password_scenario(site, edge, editor):
    post = forms.publish_protected_post(editor)
    forms.reads_with_password(post, edge.public)
    failure = pytest.raises(AssertionError, match=mutations.MUTATIONS[1].reason_pattern)
    with site.plugin(mutations.KEEP_LOGIN_LINKS), failure:
        forms.reads_with_password(post, edge.public)


@pytest.mark.parametrize(
    "query", ["postpass&key=a&login=editor", "postpass&checkemail=confirm", "login", "lostpassword"]
)
def test_open_path_does_no_other_action_of_the_login_page(edge, query):
    reply = edge.public.get(f"/wp-admin/admin-post.php?action={query}")
    assert 'id="login"' not in reply.text
    assert "wp-login" not in reply.header("location")


def test_locked_out_scenario(site, edge, files):
    arguments = (forms.serve_login_form(files), edge.public, site.environment, None)
    forms.staff_locked_out(*arguments)
    for plugin, failed in ((mutations.ACCEPT_PASSWORDS, "password"), (mutations.ACCEPT_COOKIES, "cookies")):
        with site.plugin(plugin), pytest.raises(AssertionError, match=f"^{failed}: expected no login, found one$"):
            forms.staff_locked_out(*arguments)


@pytest.fixture
def staff_cookies(site, edge):
    """WordPress's cookies of the administrator for the public host, in a browser that has not passed Access."""
    inside, browser = site.visit(edge.public.name), forms.open_browser(edge.public)
    inside.log_in(site.environment.wordpress.admin_user, site.environment.wordpress.admin_password.reveal())
    browser.session.cookies.update({c.name: c.value for c in inside.session.cookies if c.name.startswith("wordpress")})
    return browser


def test_no_header_or_cookie_of_a_visitor_proves_access(staff_cookies):
    token = jwt.encode({"exp": int(time.time()) + 600}, "k" * 32)
    headers = {"Cf-Access-Jwt-Assertion": token, "Cf-Access-Authenticated-User-Email": "editor@example.org"}
    for cookies in ({}, {"haproof_access": f"{2**40}.{'0' * 64}"}, {"CF_Authorization": token}):
        staff_cookies.session.cookies.update(cookies)
        reply = staff_cookies.request("GET", forms.NONCE, headers=headers)
        assert (reply.status_code, reply.cookies.get("haproof_access")) == (400, None)


def test_plugins_get_no_staff_early_by_a_parameter_or_by_a_reset(site, staff_cookies):
    early = 'require_once ABSPATH . WPINC . "/pluggable.php"; wp_cookie_constants(); wp_get_current_user();'
    plugin = """add_action("init", fn() => match ($_POST["do"]) {
        "cookie" => exit("user " . wp_validate_auth_cookie(rawurldecode($_POST["cookie"]), "logged_in")),
        "reset" => reset_password(get_userdata(1), "another password"),
        "user" => exit("user " . get_current_user_id()),
    });"""
    cookie = staff_cookies.session.cookies[staff_cookies.logged_in_cookies()[0]]
    with site.plugin(early + plugin):
        replies = [
            staff_cookies.request("POST", "/", data={"do": action, "cookie": cookie})
            for action in ("user", "cookie", "reset")
        ]
    assert (replies[0].text, [reply.status_code for reply in replies]) == ("user 0", [200, 403, 403])


def test_editor_with_a_service_token_works_also_without_public_forms(site, edge):
    """Access gives it no cookie. The REST API is outside Access, and admin-ajax.php on either side."""
    account, settings = Account(site.environment), site.environment.wordpress
    token = account.make_service_token(f"{site.environment.tag} suite")
    for action in (FormsClosed(account, everything=True), FormsOpened(account)):
        action.apply()
        browser = forms.open_browser(edge.public)
        browser.session.headers.update(token.headers)
        browser.log_in(settings.admin_user, settings.admin_password.reveal())
        browser.delete("posts", browser.save_private("by the REST API", "text").id)
        assert "CF_Authorization" not in browser.session.cookies
        assert 'id="wpadminbar"' in browser.request("GET", "/").text
    expiry, _, signature = browser.session.cookies.pop("haproof_access").partition(".")
    browser.session.cookies.set("haproof_access", f"{int(expiry) + 1}.{signature}")
    assert browser.request("GET", forms.NONCE).status_code == 400


def test_admitted_scenario(site, edge, session):
    forms.staff_admitted(session, edge.public, site.environment)
    with site.plugin(mutations.LOSE_SIGNATURE), pytest.raises(AssertionError, match="found status 400"):
        forms.staff_admitted(session, edge.public, site.environment)


def test_administrator_needs_both_cookies_on_open_paths(admitted, session):
    admitted.delete("posts", admitted.save_private("by the REST API", "text").id)
    cookies = {cookie.name: cookie.value for cookie in admitted.session.cookies}
    other_session = jwt.encode({"exp": int(time.time()) + 600}, "k" * 32)
    for change in ({"CF_Authorization": ""}, {"CF_Authorization": other_session}, {"haproof_access": ""}):
        admitted.session.cookies.clear()
        admitted.session.cookies.update(cookies | change)
        assert admitted.request("GET", forms.NONCE).status_code == 400, change


def test_signature_ends_with_the_access_session(site, edge):
    """At the VIP under the public name, as the tunnel's requests arrive."""
    visitor, settings = site.visit(edge.public.name), site.environment.wordpress
    expiry = int(time.time()) + 5
    visitor.session.cookies.set("CF_Authorization", jwt.encode({"exp": expiry}, "k" * 32))
    visitor.log_in(settings.admin_user, settings.admin_password.reveal())
    visitor = visitor.at(visitor.url)  # keeps the cookies after their end
    assert visitor.request("GET", forms.NONCE).status_code == 200
    time.sleep(max(expiry - time.time(), 0) + 0.1)
    assert visitor.request("GET", forms.NONCE).status_code == 400


@pytest.mark.parametrize(
    "path",
    ["/wp-admin/js/../users.php", "/wp-admin/js/%2e%2e/%2e%2e/wp-login.php", "//wp-login.php", "/wp-admin/css/../"],
)
def test_protected_script_in_another_spelling_is_refused_by_the_site_too(site, edge, path):
    connection = HTTPConnection(str(site.environment.wordpress.vip))
    connection.request("GET", path, headers={"Host": edge.public.name})
    assert connection.getresponse().status == 403
    connection.close()


@pytest.mark.parametrize("role", ["subscriber", "contributor", "author", "editor"])
def test_only_users_without_rights_log_in_and_out_at_a_shops_form(site, edge, editor, role):
    user = {"username": f"a-{role}", "email": f"{role}@example.com", "password": "right-password", "roles": [role]}
    editor.client._rest("POST", "users", json=user)
    shop = """add_action("init", function () {
        if (isset($_GET["shop"])) exit(is_wp_error($user = wp_signon()) ? $user->get_error_code() : "welcome");
        if (isset($_GET["account"])) exit(is_user_logged_in() ? wp_logout_url() : "nobody");
    });"""
    browser = forms.open_browser(edge.public)
    with site.plugin(shop):
        reply = browser.request("POST", "/?shop", data={"log": user["email"], "pwd": user["password"]})
        assert reply.text == ("welcome" if role == "subscriber" else "incorrect_password")
        if role == "subscriber":
            logout = urlsplit(html.unescape(browser.request("GET", "/?account").text))
            reply = browser.request("GET", f"{logout.path}?{logout.query}")
            assert re.fullmatch(r"https://www\.example\.org/?", reply.headers["Location"])
        assert browser.request("GET", "/?account").text == "nobody"
