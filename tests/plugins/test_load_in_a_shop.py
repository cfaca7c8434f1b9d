"""`haproof load` orders in the WooCommerce of the folder HAPROOF_PLUGINS, on a real NDB cluster."""

import json
import secrets
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest

from chaos.record import shop as shop_module
from chaos.record.shop import Shop
from clients.ssh import CommandResult
from load import campaign
from load.leftovers import delete_written_content
from tests.load.test_load_command import run_command
from tests.plugins.test_real_plugins import FOLDER, pytestmark, require_plugin  # noqa: F401 - markers
from tests.support.current_wordpress import build_current_image
from tests.support.live_plugins import PluginSite
from tests.support.shop_target import aim_at_shop

STEPS = ("product", "add to cart", "cart", "checkout", "address", "place order", "confirmation")
WITH_MAIL_RULES = "<?php require_once getenv('HAPROOF_PHP') . '/mail.php';"
ORDER_TABLES = ("wp_wc_orders", "wp_wc_orders_meta", "wp_wc_order_addresses", "wp_woocommerce_order_items")


@pytest.fixture(scope="module")
def site(cluster, tmp_path_factory):
    require_plugin("woocommerce")
    site = PluginSite.install(cluster, tmp_path_factory.mktemp("load"), "load_shop", build_current_image())
    site.add_plugins([Path(FOLDER) / "woocommerce"], [])
    (site.root / "wp-content/mu-plugins/mail.php").write_text(WITH_MAIL_RULES)
    with site.serving():
        site.open_first_pages()
        yield site


@pytest.fixture
def session(site, monkeypatch):
    """shop.php runs with this computer's PHP, and with the memory that PHP has by default."""

    def execute(_core, _namespace, _pod, argv, timeout_s):
        _, code, *arguments = argv[argv.index("php") + 1 :]
        code = code.replace("/var/www/html", str(site.root))
        process = site.start_php("-dmemory_limit=128M", "-r", code, *arguments, stdout=subprocess.PIPE)
        output, _ = process.communicate(timeout=timeout_s)
        return CommandResult(process.returncode, output, site.log[-2000:])

    metadata = SimpleNamespace(name="replica", deletion_timestamp=None)
    pod = SimpleNamespace(metadata=metadata, status=SimpleNamespace(container_statuses=[SimpleNamespace(ready=True)]))
    monkeypatch.setattr(shop_module, "site_pods", lambda _: [pod])
    monkeypatch.setattr(shop_module, "execute", execute)
    assert site.run("shop-visibility", True), "the shop has no order tables"
    (site.folder / "mail").write_text("")
    return aim_at_shop(monkeypatch, site.port)


def count_rows(site):
    """Of orders and products, and of the notes of orders."""
    sources = [*ORDER_TABLES, "wp_posts WHERE post_type LIKE 'shop_order%' OR post_type = 'product'", "wp_comments"]
    return {source: int(site.query(f"SELECT COUNT(*) FROM {source}")[0][0]) for source in sources}


def order(folder):
    options = ["--visits", "order", "--rate", "0.1", "--duration", "20", "--chaos", "lab", "--out", str(folder / "run")]
    return run_command("run", *options, "--json")


def test_each_counted_order_is_in_the_shop_sends_no_mail_and_is_removed(site, session, monkeypatch, tmp_path):
    paid, before = [], count_rows(site)

    def count_and_delete(_):
        paid.extend(site.query("SELECT id FROM wp_wc_orders WHERE status = 'wc-processing'"))
        delete_written_content(session)

    monkeypatch.setattr("chaos.record.shoppers.WARM_UP_ORDERS", 1)
    monkeypatch.setattr(campaign, "delete_written_content", count_and_delete)
    result = order(tmp_path)
    assert result.stdout, result.output
    data = json.loads(result.stdout)
    counts = {row["name"]: (row["count"], row["errors"]) for row in data["requests"]}
    assets, errors = counts.pop("asset")
    assert (counts, errors, assets > 2 * len(STEPS)) == (dict.fromkeys(STEPS, (2, "")), "", True)
    assert (data["summary"]["orders"], len(paid)) == (2, 2 + 1)
    assert (site.mail, count_rows(site)) == ("", before)


def test_order_of_another_product_sends_mail(site, session, monkeypatch):
    monkeypatch.setattr("chaos.record.shoppers.WARM_UP_ORDERS", 1)
    shop = Shop(session, "haproof-drill-1-")
    shop.open()
    shop.delete()
    assert "To: editor@example.org" in site.mail


def test_shop_that_is_coming_soon_is_refused(site, session, tmp_path):
    site.run("shop-visibility", False)
    result = order(tmp_path)
    assert (result.exit_code, "“Coming soon”" in result.output) == (2, True), result.output


def test_site_of_an_earlier_build_is_refused(site, session, tmp_path):
    rules = site.root / "wp-content/mu-plugins/mail.php"
    rules.unlink()
    try:
        result = order(tmp_path)
    finally:
        rules.write_text(WITH_MAIL_RULES)
    assert (result.exit_code, "run `haproof build` first" in result.output) == (2, True), result.output


def test_more_orders_than_one_batch_are_removed_and_those_of_others_stay(site, session, monkeypatch):
    code = shop_module.read_code(shop_module.SCRIPT)
    assert "HAPROOF_BATCH_ORDERS = 1000" in code
    monkeypatch.setattr(shop_module, "read_code", lambda _: code.replace("ORDERS = 1000", "ORDERS = 60"))
    others = ["customer@example.org", f"{campaign.MARK}fan@example.org"]
    site.run("left-orders", others)
    site.run("left-orders", [f"{campaign.MARK}{secrets.token_hex(8)}@example.org" for _ in range(70)])
    delete_written_content(session)
    assert site.query("SELECT billing_email FROM wp_wc_orders ORDER BY billing_email") == [[one] for one in others]
