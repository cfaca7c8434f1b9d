"""The time that the wait for the disks adds: `python -m tests.benchmarks.saving [WOOCOMMERCE_FOLDER]`, as root.

Runs the lab's image on an NDB cluster on loopback. Requests with and without the wait alternate.
"""

import random
import secrets
import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from unittest import mock

import psutil

from environments.load import find_environment, load_environment
from provisioning.php import read_files
from tests.support.saving_site import SavingSite, saving_site
from tests.support.shop import Product, fill_carts

ROUNDS, PAGE_ROUNDS = 30, 300
SWITCH, WAITS = "/var/www/html/without-wait", "/var/www/html/waits.log"
GATE = "require_once __DIR__ . '/saving.php';"
TIMER = f"""$timer = new class (hrtime(true)) {{
    public function __construct(private int $start) {{}}
    public function __destruct() {{
        file_put_contents('{WAITS}', (hrtime(true) - $this->start) / 1e9 . ' ', FILE_APPEND);
    }}
}};"""
# A gateway that is called once, as for a card; and no limit on the rate of comments.
PLUGIN = """
add_filter('wp_is_comment_flood', '__return_false', 99);
add_filter('woocommerce_cod_process_payment_order_status', function ($status) {
    !empty($_COOKIE['card']) && wp_remote_post('http://localhost/wp-includes/version.php');
    return $status;
});"""
Request = Callable[[], object]


def create_files() -> dict[str, str]:
    files = read_files()
    assert GATE in files["site.php"]
    files["site.php"] = files["site.php"].replace(GATE, f"@fopen('{SWITCH}', 'r') || {GATE}")
    files["saving-clock.php"] = files["saving-clock.php"].replace("// The wait.", TIMER)
    return files


def measure(saving: SavingSite, name: str, prepare: Callable[[], Request], rounds: int = ROUNDS) -> None:
    switch, log = (saving.site.volume / Path(path).name for path in (SWITCH, WAITS))
    times_s, waits_s = {False: [], True: []}, []
    prepare()()
    psutil.cpu_percent()
    for has_wait in [False, True] * rounds:
        switch.unlink() if has_wait else switch.touch()
        request = prepare()
        log.unlink(missing_ok=True)
        time.sleep(random.uniform(0, 0.2) if rounds == ROUNDS else 0)  # any moment between two checkpoints
        started_s = time.monotonic()
        request()
        times_s[has_wait].append(time.monotonic() - started_s)
        if has_wait:
            waits_s.append([*map(float, log.read_text().split())] if log.exists() else [])
    without_s, with_s = map(statistics.median, times_s.values())
    totals_s = [*map(sum, waits_s)]
    sys.stdout.write(
        f"{name}: median {without_s:.3f} s without the wait, {with_s:.3f} s with it; {max(map(len, waits_s))} waits of "
        f"{statistics.median(totals_s):.2f} s in all, at most {max(totals_s):.2f} s; "
        f"cores {psutil.cpu_percent():.0f} % busy\n"
    )


def measure_site(saving: SavingSite) -> None:
    site, settings = saving.site, saving.site.environment.wordpress
    editor = site.visit()
    editor.log_in(settings.admin_user, settings.admin_password.reveal())

    def comment() -> None:
        form = {"comment_post_ID": 1, "author": "A", "email": "a@example.org", "comment": secrets.token_hex()}
        assert site.visit().request("POST", "/wp-comments-post.php", data=form).is_redirect

    measure(saving, "page", lambda: lambda: site.visit().request("GET", "/").raise_for_status(), PAGE_ROUNDS)
    measure(saving, "post", lambda: lambda: editor.publish("Title", "Text"))
    measure(saving, "comment", lambda: comment)


def measure_shop(saving: SavingSite, plugin: Path) -> None:
    site = saving.site
    shutil.copytree(plugin, site.volume / "wp-content/plugins/woocommerce")
    activate = "require ABSPATH . 'wp-admin/includes/plugin.php'; activate_plugin('woocommerce/woocommerce.php');"
    pages = "WC_Install::create_pages(); update_option('woocommerce_enable_signup_and_login_from_checkout', 'yes');"
    for code in (activate, pages):
        assert site.php(code).exit_code == 0
    product = Product.create(site, stock=10_000)

    def prepare_order(*, by_card: bool = False, **fields: object) -> Request:
        (customer,) = fill_carts(site, product, 1)
        return lambda: customer.order({"card": int(by_card)}, **fields)

    measure(saving, "cart", lambda: lambda: fill_carts(site, product, 1))
    measure(saving, "order", prepare_order)
    measure(saving, "order with a payment call", lambda: prepare_order(by_card=True))
    measure(
        saving, "order with a payment call and a new account", lambda: prepare_order(by_card=True, create_account=True)
    )


def main() -> None:
    with (
        tempfile.TemporaryDirectory() as folder,
        mock.patch("provisioning.actions.site_files.read_files", create_files),
        saving_site(load_environment(find_environment("lab")), Path(folder)) as saving,
        saving.site.plugin(PLUGIN),
    ):
        measure_site(saving)
        for plugin in sys.argv[1:]:
            measure_shop(saving, Path(plugin))


if __name__ == "__main__":
    main()
