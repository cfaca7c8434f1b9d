"""The plugins in the folder HAPROOF_PLUGINS are activated on a real NDB cluster. Five popular ones are also used."""

import os
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import requests

from common.poll import poll
from tests.support.live_plugins import SCRIPTS, PluginSite

FOLDER = os.environ.get("HAPROOF_PLUGINS")
pytestmark = [pytest.mark.plugins, pytest.mark.skipif(not FOLDER, reason="needs a folder: make plugins PLUGINS=FOLDER")]
ADDRESS = {"first_name": "A", "last_name": "B", "country": "DE", "address_1": "C 1", "postcode": "10115", "city": "D"}
ADDRESS |= {"phone": "030 1", "email": "customer@example.org"}
# Errors that plugins also get on InnoDB, when they look for a table or repeat a migration.
HARMLESS = re.compile("Duplicate (column|key) name|check that column/key exists")


@pytest.fixture(scope="module")
def real_site(cluster, tmp_path_factory):
    plugins = sorted(path for path in Path(FOLDER).iterdir() if path.is_dir())
    assert plugins, f"{FOLDER} has no folder of a plugin"
    site = PluginSite.install(cluster, tmp_path_factory.mktemp("real"), "plugins")
    for plugin in plugins:
        shutil.copytree(plugin, site.root / "wp-content/plugins" / plugin.name, dirs_exist_ok=True)
        assert site.run("activate", plugin.name) is None, plugin.name
    with site.serving(), requests.Session() as browser:
        site.log_in(browser)
        # Many plugins finish their installation on the next page of the administration.
        for path in ("wp-admin/plugins.php", "wp-admin/plugins.php", ""):
            assert browser.get(f"{site.url}/{path}", allow_redirects=False).status_code < 400, site.log[-2000:]
        yield site


def require_plugin(site: PluginSite, name: str) -> None:
    if not (site.root / "wp-content/plugins" / name).is_dir():
        pytest.skip(f"the folder has no {name}")


def order_at_once(site: PluginSite, stock: int, customers: int) -> tuple[list[str], str]:
    """All customers fill their carts, and then order one item. Returns the confirmed orders and the stock left."""
    product, checkout = site.run("woocommerce", stock)

    def fill_cart(browser: requests.Session) -> dict[str, str]:
        browser.get(f"{site.url}/?add-to-cart={product}")
        nonce = re.search(r'name="(woocommerce-process-checkout-nonce)" value="(\w+)"', browser.get(checkout).text)
        return {f"billing_{name}": value for name, value in ADDRESS.items()} | {
            nonce[1]: nonce[2],
            "payment_method": "cod",
        }

    browsers = [requests.Session() for _ in range(customers)]
    forms = list(map(fill_cart, browsers))
    (site.root / "wp-content/mu-plugins").mkdir(exist_ok=True)
    shutil.copy(SCRIPTS / "barrier.php", site.root / "wp-content/mu-plugins")
    (arrivals := site.root / "arrivals").write_text("")
    with ThreadPoolExecutor(customers) as pool:
        requests_sent = []
        # One after the other: else one process of PHP's web server may accept two of them.
        for browser, form in zip(browsers, forms, strict=True):
            url = f"{site.url}/?wc-ajax=checkout"
            requests_sent.append(pool.submit(browser.post, url, form | {"customers": customers}))
            poll("an order", lambda: len(arrivals.read_text()) == len(requests_sent), timeout_s=50, interval_s=0.05)
    replies = [request.result().json() for request in requests_sent]
    [[left]] = site.query(f"SELECT meta_value FROM wp_postmeta WHERE post_id = {product} AND meta_key = '_stock'")
    return [str(reply["order_id"]) for reply in replies if reply["result"] == "success"], left


def test_woocommerce_stores_orders(real_site: PluginSite) -> None:
    require_plugin(real_site, "woocommerce")
    orders, left = order_at_once(real_site, stock=5, customers=3)
    stored = real_site.query("SELECT ID FROM wp_posts WHERE post_status = 'wc-processing'")
    assert (len(orders), float(left)) == (3, 2)
    assert sorted(orders) == sorted(row[0] for row in stored)


@pytest.mark.parametrize("round_number", range(5))
def test_woocommerce_sells_the_last_item_once(real_site: PluginSite, round_number: int) -> None:
    require_plugin(real_site, "woocommerce")
    orders, left = order_at_once(real_site, stock=1, customers=2)
    assert (len(orders), float(left)) == (1, 0)


def test_redirection_redirects_and_logs(real_site: PluginSite) -> None:
    require_plugin(real_site, "redirection")
    assert real_site.run("redirection", "/old", "/new") is None
    response = requests.get(f"{real_site.url}/old", allow_redirects=False, timeout=60)
    assert (response.status_code, response.headers["Location"]) == (301, "/new")
    assert real_site.query("SELECT url FROM wp_redirection_logs") == [["/old"]]


def test_yoast_indexes_a_post(real_site: PluginSite) -> None:
    require_plugin(real_site, "wordpress-seo")
    post = real_site.run("post", "Ripe plums")
    assert 'property="og:title" content="Ripe plums' in requests.get(f"{real_site.url}/?p={post}", timeout=60).text
    assert real_site.query(f"SELECT breadcrumb_title FROM wp_yoast_indexable WHERE object_id = {post}") == [
        ["Ripe plums"]
    ]


def test_contact_form_7_sends_a_message(real_site: PluginSite) -> None:
    require_plugin(real_site, "contact-form-7")
    [[form]] = real_site.query("SELECT ID FROM wp_posts WHERE post_type = 'wpcf7_contact_form'")
    fields = {
        "your-name": "A",
        "your-email": "a@example.org",
        "your-subject": "Plums",
        "your-message": "Are they ripe?",
    }
    reply = requests.post(
        f"{real_site.url}/?rest_route=/contact-form-7/v1/contact-forms/{form}/feedback",
        files={name: (None, value) for name, value in fields.items()},
        headers={"User-Agent": "Mozilla/5.0"},
        timeout=60,
    )
    assert reply.json()["status"] == "mail_sent"
    assert "Are they ripe?" in (real_site.folder / "mail").read_text()


def test_wordfence_records_a_login(real_site: PluginSite) -> None:
    require_plugin(real_site, "wordfence")
    with requests.Session() as browser:
        real_site.log_in(browser, "author")
    assert real_site.query("SELECT action FROM wp_wflogins WHERE username = 'author'") == [["loginOK"]]
    assert "wp_wfls_2fa_secrets" in real_site.list_engines()


def test_all_tables_are_in_ndb_and_no_statement_has_failed(real_site: PluginSite) -> None:
    errors = re.findall("WordPress database error (.{0,300})", real_site.log)
    assert [error for error in errors if not HARMLESS.search(error)] == []
    assert [line for line in real_site.list_notices() if line.startswith("error")] == []
    assert {name for name, engine in real_site.list_engines().items() if engine != "ndbcluster"} == set()
