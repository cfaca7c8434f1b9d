"""The plugins in the folder HAPROOF_PLUGINS are activated on a real NDB cluster. Five popular ones are also used."""

import os
import re
import secrets
from pathlib import Path

import pytest

from chaos.record.checkout import NotOrdered
from tests.support.current_wordpress import build_current_image
from tests.support.live_plugins import SCRIPTS, PluginSite
from tests.support.shop import TIMEOUT_S, Product, fill_carts, hold_order, list_orders, order_at_once

FOLDER = os.environ.get("HAPROOF_PLUGINS")
pytestmark = [pytest.mark.plugins, pytest.mark.skipif(not FOLDER, reason="needs a folder: make plugins PLUGINS=FOLDER")]
# Errors that plugins also get on InnoDB, when they look for a table or repeat a migration.
HARMLESS = re.compile("Duplicate (column|key) name|check that column/key exists")


def list_plugins() -> list[Path]:
    plugins = sorted(path for path in Path(FOLDER).iterdir() if path.is_dir())
    assert plugins, f"{FOLDER} has no folder of a plugin"
    return plugins


def require_plugin(name: str) -> None:
    if not (Path(FOLDER) / name).is_dir():
        pytest.skip(f"the folder has no {name}")


class UsesOfPlugins:
    """Tests for any `SiteWithPlugins`, which the module of a subclass provides as the fixture `site`."""

    def test_woocommerce_stores_orders(self, site) -> None:
        require_plugin("woocommerce")
        product = Product.create(site, stock=5)
        orders = order_at_once(fill_carts(site, product, 3))
        assert (len(orders), product.read_stock(site)) == (3, 2)
        assert sorted(orders) == [number for number, _ in list_orders(site, product)]

    @pytest.mark.parametrize("round_number", range(5))
    def test_woocommerce_sells_the_last_item_once(self, site, round_number: int) -> None:
        require_plugin("woocommerce")
        product = Product.create(site, stock=1)
        assert (len(order_at_once(fill_carts(site, product, 2))), product.read_stock(site)) == (1, 0)

    @pytest.mark.parametrize("limit", ["usage_limit", "usage_limit_per_user"])
    @pytest.mark.parametrize("uses", [1, 2])
    def test_woocommerce_keeps_a_coupon_within_its_limit(self, site, limit: str, uses: int) -> None:
        require_plugin("woocommerce")
        product, code = Product.create(site, stock=10), site.run("coupon", {limit: uses})
        customers = fill_carts(site, product, 3)
        for customer in customers:
            customer.email = customers[0].email
            customer.checkout.call_api("coupon", "cart/apply-coupon", code=code)
        assert len(order_at_once(customers)) == len(list_orders(site, product)) == uses

    def test_woocommerce_holds_a_paid_item_until_its_stock_is_reduced(self, site) -> None:
        require_plugin("woocommerce")
        product = Product.create(site, stock=1)
        first, second = fill_carts(site, product, 2)
        with hold_order(first, "woocommerce_order_status_processing", 0) as order:
            with pytest.raises(NotOrdered):
                second.order()
            assert product.read_stock(site) == 1
        assert (list_orders(site, product), product.read_stock(site)) == ([(order.result(), first.email)], 0)
        assert site.query(f"SELECT order_id FROM wp_wc_reserved_stock WHERE product_id = {product.id}") == []

    def test_woocommerce_counts_a_sold_item_once(self, site) -> None:
        require_plugin("woocommerce")
        product = Product.create(site, stock=2)
        first, second = fill_carts(site, product, 2)
        # The stock is reduced by then, and WooCommerce itself has not released the reservation.
        with hold_order(first, "woocommerce_reduce_order_stock", 99) as order:
            number = second.order()
        assert list_orders(site, product) == [(order.result(), first.email), (number, second.email)]
        assert product.read_stock(site) == 0

    def test_redirection_redirects_and_logs(self, site) -> None:
        require_plugin("redirection")
        old = f"/old-{secrets.token_hex(4)}"
        assert site.run("redirection", old, "/new") is None
        response = site.open_browser().get(f"{site.url}{old}", allow_redirects=False, timeout=TIMEOUT_S)
        assert (response.status_code, response.headers["Location"]) == (301, "/new")
        assert site.query(f"SELECT url FROM wp_redirection_logs WHERE url = '{old}'") == [[old]]

    def test_yoast_indexes_a_post(self, site) -> None:
        require_plugin("wordpress-seo")
        post = site.run("post", "Ripe plums")
        page = site.open_browser().get(f"{site.url}/?p={post}", timeout=TIMEOUT_S)
        assert 'property="og:title" content="Ripe plums' in page.text
        index = f"SELECT breadcrumb_title FROM wp_yoast_indexable WHERE object_type = 'post' AND object_id = {post}"
        assert site.query(index) == [["Ripe plums"]]

    def test_contact_form_7_sends_a_message(self, site) -> None:
        require_plugin("contact-form-7")
        [[form]] = site.query("SELECT ID FROM wp_posts WHERE post_type = 'wpcf7_contact_form'")
        message = f"Are they ripe? {secrets.token_hex(4)}"
        fields = {"your-name": "A", "your-email": "a@example.org", "your-subject": "Plums", "your-message": message}
        fields["_wpcf7_unit_tag"] = f"wpcf7-f{form}-o1"
        reply = site.open_browser().post(
            f"{site.url}/?rest_route=/contact-form-7/v1/contact-forms/{form}/feedback",
            files={name: (None, value) for name, value in fields.items()},
            headers={"User-Agent": "Mozilla/5.0"},
            timeout=TIMEOUT_S,
        )
        assert reply.json()["status"] == "mail_sent"
        assert message in site.mail

    def test_wordfence_records_a_login(self, site) -> None:
        require_plugin("wordfence")
        logins = "SELECT 1 FROM wp_wflogins WHERE action = 'loginOK'"
        count = len(site.query(logins))
        with site.open_browser() as browser:
            site.log_in(browser)
        assert len(site.query(logins)) == count + 1
        assert "wp_wfls_2fa_secrets" in site.list_engines()

    def test_all_tables_are_in_ndb_and_no_statement_has_failed(self, site) -> None:
        errors = re.findall("WordPress database error (.{0,300})", site.log)
        assert [error for error in errors if not HARMLESS.search(error)] == []
        assert [line for line in site.list_notices() if line.startswith("error")] == []
        assert {name for name, engine in site.list_engines().items() if engine != "ndbcluster"} == set()


@pytest.fixture(scope="module")
def site(cluster, tmp_path_factory):
    site = PluginSite.install(cluster, tmp_path_factory.mktemp("real"), "plugins", build_current_image())
    site.add_plugins(list_plugins(), [SCRIPTS / "barrier.php", SCRIPTS / "profile.php"])
    with site.serving():
        site.open_first_pages()
        yield site


class TestOnLoopback(UsesOfPlugins):
    def test_woocommerce_gets_its_settings_with_one_statement(self, site) -> None:
        require_plugin("woocommerce")
        site.query("REPLACE INTO wp_options VALUES (NULL, 'woocommerce_email_from_name', 'Plum Shop', 'off')")
        for customer in fill_carts(site, Product.create(site, stock=2), 2):
            customer.order({"profile": 1})
        statements = (site.root / "statements").read_text().splitlines()[-1]
        singly = re.findall(r"SELECT option_value FROM wp_options WHERE [^']+'(\w+)'", statements)
        assert len(singly) < 15, singly  # 42 without shop-settings.php
        assert "From: Plum Shop" in site.mail
