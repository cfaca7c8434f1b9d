"""The scenarios of the page cache on the lab's WordPress behind two Varnishes: they pass, and find wrong rules."""

import os
import shutil
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest

from certificate.outlook import Outlook
from chaos.record.browser import HEADERS
from clients.wordpress import WordPressClient
from diagnosis.cause import Conclusion, SiteState
from lab.mirror.recipes.wordpress import WordPress
from lab.mirror.store import builds
from lab.paths import Paths
from steps.cluster.pods import Pod
from steps.site import page_cache as steps
from steps.site.country_prices import explain_country_prices, list_prices
from steps.site.forms import publish_protected_post
from steps.site.scripts import ReplicaShell, TemporaryFiles
from steps.site.wordpress import MARK, SiteEditor
from tests.plugins.test_real_plugins import FOLDER
from tests.support.drill_records import load
from tests.support.live_cache import IGNORE_COOKIES, run_cache, run_varnish
from tests.support.live_site import VIP, live_site, private_network, use_loopback

pytestmark = pytest.mark.emulation
WAIT_S = 4
SHORT = {"lifetime_s": WAIT_S / 2, "grace_s": WAIT_S / 2}
# The mistakes of the public reports: personal responses are stored, and a page is served for as long as it is kept.
STORE_ALL = (
    ("    call bypass_unless_public;", 'if (req.method != "GET" || req.url ~ "^/wp-admin") { call bypass; }'),
    ("sub name_page {", "sub name_page { set req.http.X-Haproof-Page = req.url; return;"),
    ('set req.http.X-Haproof-Step = "peek";', ""),
    ("sub make_anonymous {", 'sub make_anonymous { set bereq.http.X-Haproof-Step = "pass"; return;'),
    ("sub explain_refusal {", "sub explain_refusal { set beresp.ttl = 60s; return (deliver);"),
    (
        "sub bypass_unless_public {",
        'sub vcl_recv { if (req.url == "never") { call bypass_unless_public; } }\nsub bypass_unless_public {',
    ),
)
FAIL_QUERY = """add_filter('posts_request', fn() => "SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'Got error 157'");"""
KEEP_OLD_PAGES = (("sub refresh_if_outdated {", "sub refresh_if_outdated { return;"),)
NO_OLD_PAGES = (
    ("set beresp.grace = 21600s;", "set beresp.grace = 0s;"),
    ("set beresp.ttl = 2.0s;", "set beresp.ttl = 1s;"),
)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    builds(Paths.default()).ensure(WordPress(), {}, print)
    folder = tmp_path_factory.mktemp("site")
    environment = use_loopback(load("cached"), tmp_path_factory.mktemp("secrets"))
    with (
        private_network(),
        live_site(environment.model_copy(update={"mail": None}), folder) as running,
        mock.patch("steps.site.scripts.execute", running.execute),
    ):
        yield running


@pytest.fixture(scope="module")
def varnish(site):
    with run_varnish(80, lifetime_s=600) as running:
        yield running


@pytest.fixture
def editor(site):
    editor, settings = SiteEditor(site.visit()), site.environment.wordpress
    editor.client.log_in(settings.admin_user, settings.admin_password.reveal())
    yield editor
    editor.clear()


@contextmanager
def run_caches(site, *changes):
    """The result of the feature's background; only the second cache has `changes`."""
    first, second = site.environment.cache_machines
    with ExitStack() as stack:
        ports = {
            first: stack.enter_context(run_cache(80, name=first.name, **SHORT)),
            second: stack.enter_context(run_cache(80, *changes, name=second.name, **SHORT)),
        }

        def connect(_, cache=first):
            return WordPressClient(f"http://127.0.0.1:{ports[cache]}", str(VIP))

        stack.enter_context(mock.patch.object(steps, "connect_reader", connect))
        yield steps.storing_caches(site.environment)


def create_files(site):
    shell = ReplicaShell(SimpleNamespace(environment=site.environment, core=None), Pod("replica", "127.0.0.1", "a"))
    return TemporaryFiles(shell, f"{MARK}{os.urandom(8).hex()}")


def visit_first(site, caches, editor):
    page = steps.write_visitor_page(caches, create_files(site))
    steps.copy_is_neutral(caches, page, steps.visit_with_marks(caches, page))


def visit_from_countries(site, caches, editor):
    steps.variants_fit(caches, steps.write_visitor_page(caches, create_files(site)))


def visit_from_office(site, caches, editor):
    steps.only_office_gets_file(caches, steps.write_office_file(create_files(site)))


def shop(site, caches, editor):
    for shopping in steps.fill_carts(caches, create_files(site)):
        steps.nobody_sees_another(caches, shopping, editor)
    return shopping


def visit_as_editor(site, caches, editor):
    steps.no_toolbar(caches, steps.editor_visits(caches, editor))


def read_draft(site, caches, editor):
    steps.draft_is_forbidden(caches, steps.editor_reads_draft(caches, editor))


def unlock(site, caches, editor):
    post = publish_protected_post(editor)
    steps.unlock_post(caches, post)
    steps.post_stays_locked(caches, post)


def withdraw(site, caches, editor):
    post = steps.store_post(caches, editor)
    steps.post_is_gone(WAIT_S, caches, post, steps.withdraw_post(editor, post))


def lose_wordpress(site, caches, editor, state=SiteState.DOWN):
    def run_for(_, __, observe):
        with site.plugin("http_response_code(500); exit;"):
            steps.poll(
                "an old page",
                lambda: steps.check_stored_front_page(caches.connect()["srv-tunnel02"]) or is_old(),
                timeout_s=30,
            )
            observe(())

    def is_old():
        return int(caches.connect()["srv-tunnel02"].request("GET", "/").headers["Age"]) > WAIT_S

    request = mock.create_autospec(pytest.FixtureRequest, instance=True)
    with mock.patch.object(steps, "diagnose", return_value=(Conclusion(state, "The site works."), None)):
        view = steps.look_during_outage(caches, SimpleNamespace(run_for=run_for, env=""), request)
    steps.readers_were_served(view)
    steps.status_was_down(view)


def test_scenarios_pass_with_the_rules_of_a_build(site, editor):
    with run_caches(site) as caches:
        for scenario in (visit_first, visit_from_countries, visit_from_office):
            scenario(site, caches, editor)
        for scenario in (shop, visit_as_editor, read_draft, unlock, withdraw, lose_wordpress):
            scenario(site, caches, editor)
        with pytest.raises(AssertionError, match="expected status to report the site down"):
            lose_wordpress(site, caches, editor, SiteState.HEALTHY)


def test_check_says_why_a_page_is_not_cached(site):
    outlook, lines = Outlook(), []
    with site.plugin("add_action('wp', fn() => is_page() && setcookie('visit', '1'));"), run_caches(site) as caches:
        reasons = steps.sample_pages(caches)
    steps.report_cached_share(reasons, outlook, lines.append)
    assert lines[0].startswith(f"page cache: {len(reasons) - 1} of {len(reasons)} sampled pages are cached")
    assert [warning.subject for warning in outlook.warnings] == ["page that sets the cookie visit"]


@pytest.mark.parametrize(
    ("code", "reason"),
    [
        ("add_action('wp_footer', fn() => define('DONOTCACHEPAGE', true));", "defines DONOTCACHEPAGE"),
        ("add_action('wp_footer', fn() => print $_SERVER['REMOTE_ADDR']);", None),
        ("add_action('wp_head', 'flush', 10, 0);", "sends its output before it is complete"),
        ("add_action('wp_body_open', fn() => exit);", "is cut off"),
        (FAIL_QUERY, "has a failed query"),
        ("add_action('wp', fn() => $GLOBALS['wpdb']->query('SELECT a FROM missing'));", None),
        ("add_action('shutdown', fn() => throw new Error());", None),
        ("ob_start('ob_gzhandler');", None),
        ("ob_end_clean();", None),
    ],
)
def test_wordpress_tells_the_cache_what_it_may_store(site, varnish, code, reason):
    visitor = {"X-Forwarded-For": "198.51.100.77"}
    for port, host in ((varnish.inside, str(VIP)), (varnish.tunnel, site.environment.edge.public_host)):
        reader, path = WordPressClient(f"http://127.0.0.1:{port}", host), f"/?ver={os.urandom(4).hex()}"
        with site.plugin(code):
            first, second = (reader.request("GET", path, headers=visitor) for _ in range(2))
        assert (first.status_code, first.headers.get(steps.REASON_HEADER)) == (200, reason)
        assert second.headers["X-Cache"] == ("miss" if reason else "hit")


@pytest.mark.parametrize(("code", "label"), [("wp_die('Blocked');", "miss"), ("dead_db();", "stale")])
def test_wp_die_at_the_neutral_address_is_an_outage_only_for_the_database(site, code, label):
    with run_cache(80, lifetime_s=0.01, grace_s=0.01, patience_s=40) as port:
        reader = WordPressClient(f"http://127.0.0.1:{port}", str(VIP))
        reader.request("GET", "/")
        with site.plugin(f"if ($_SERVER['REMOTE_ADDR'] === '{steps.OUTSIDE_ADDRESS}') {{ {code} }}"):
            reply = reader.request("GET", "/")
    assert (reply.status_code, reply.headers["X-Cache"]) == (200, label)


def test_pages_feeds_and_sitemaps_of_wordpress_are_stored_for_the_readers_of_drills(varnish):
    reader = WordPressClient(f"http://127.0.0.1:{varnish.inside}", str(VIP))
    reader.session.headers.update({**HEADERS, "X-Forwarded-For": "172.31.0.1"})
    for path in ("/", "/?p=1", "/?page_id=2", "/?cat=1", steps.FEED, "/?feed=atom", "/?feed=rdf", "/wp-sitemap.xml"):
        is_missing = steps.open_page(reader, path).status_code == 404  # without pretty permalinks
        assert (is_missing and "sitemap" in path) or steps.explain_uncached(reader, path) == "", path


def test_wordpress_names_its_posts_and_announces_a_change(site, editor):
    """No copy grows old in this test, so only the edition can bring the new post."""
    (site.volume / ".haproof-edition").unlink(missing_ok=True)
    with run_varnish(80, lifetime_s=600) as varnish:
        reader = WordPressClient(f"http://127.0.0.1:{varnish.inside}", str(VIP))
        assert steps.await_stored(reader, steps.FEED) == []
        behind_cache = SiteEditor(editor.client.at(reader.url))
        behind_cache.publish()
        editor.posts.append(post := behind_cache.posts[-1])
        assert steps.await_stored(reader, steps.FEED, post.title) == []
        headers = site.visit().request("GET", f"/?p={post.id}", headers={"X-Haproof-Step": "lookup"}).headers
        assert headers["X-Haproof-Post"] == str(post.id)
        assert post.title in reader.request("GET", headers["X-Haproof-Permalink"]).text


@pytest.mark.parametrize(
    ("scenario", "changes", "reason"),
    [
        (shop, (IGNORE_COOKIES,), "at srv-tunnel02: expected 1 items"),
        (visit_as_editor, STORE_ALL, "srv-tunnel02: expected no toolbar"),
        (read_draft, STORE_ALL, "srv-tunnel02: expected .* to be forbidden, found status 200, hit"),
        (unlock, STORE_ALL, "srv-tunnel02: expected the form for the password, found the post's text"),
        (withdraw, KEEP_OLD_PAGES, "srv-tunnel02: expected a feed without the post, found status 200, stale"),
        (lose_wordpress, NO_OLD_PAGES, "srv-tunnel02: expected the cached front page, found status 50"),
    ],
    ids=lambda value: getattr(value, "__name__", ""),
)
def test_scenario_fails_with_the_mistake_of_its_report(site, editor, scenario, changes, reason):
    with run_caches(site, *changes) as caches, pytest.raises(AssertionError, match=reason):
        scenario(site, caches, editor)


ACTIVATE = "require_once ABSPATH . 'wp-admin/includes/plugin.php'; activate_plugin('woocommerce/woocommerce.php');"
ADD_PRODUCT = (
    "$one = new WC_Product_Simple(); $one->set_props(['name' => 'Plums', 'regular_price' => '3']); $one->save();"
)


ADD_TAXES = """foreach (['DE' => 19, 'FR' => 20] as $country => $rate) {
        WC_Tax::_insert_tax_rate(['tax_rate_country' => $country, 'tax_rate' => $rate, 'tax_rate_priority' => 1]);
    }
    update_option('woocommerce_calc_taxes', 'yes'); update_option('woocommerce_tax_display_shop', 'incl');"""
LOCATE = """add_filter('woocommerce_get_geolocation',
    fn($place, $ip) => ['country' => ['198.51.100.7' => 'DE', '203.0.113.9' => 'FR'][$ip] ?? ''] + $place, 20, 2);"""


@pytest.fixture(scope="module")
def woocommerce(site):
    """For the last tests: the plugin stays."""
    if not (FOLDER and Path(FOLDER, "woocommerce").is_dir()):
        pytest.skip("needs a folder with WooCommerce")
    shutil.copytree(Path(FOLDER, "woocommerce"), site.volume / "wp-content/plugins/woocommerce")
    for code in (ACTIVATE, ADD_PRODUCT, ADD_TAXES):
        result = site.execute(
            None, "", "", ["php", "-r", f"$_SERVER['HTTP_HOST'] = '{VIP}'; require 'wp-load.php'; {code}"], 300
        )
        assert result.exit_code == 0, result


@pytest.mark.usefixtures("woocommerce")
@pytest.mark.parametrize("location", ["geolocation", "geolocation_ajax"])
@pytest.mark.parametrize("by_address", [False, True])
def test_shoppers_whom_woocommerce_locates_get_their_own_prices(site, location, by_address):
    """A new shopper each time, so that no cookie leads past the cache."""
    countries = [steps.OFFICE, steps.OUTSIDER] if by_address else [{"CF-IPCountry": one} for one in ("DE", "FR")]
    code = f"add_filter('pre_option_woocommerce_default_customer_address', fn() => '{location}');"
    keys = "product|post_type|name|v"  # the site has no pretty permalinks
    with site.plugin(code + LOCATE * by_address), run_cache(80, lifetime_s=600, page_keys=keys) as port:

        def connect():
            return WordPressClient(f"http://127.0.0.1:{port}", str(VIP))

        replies = [steps.open_page(connect(), "/?product=plums", headers) for headers in countries * 2]
        prices = [max(list_prices(reply.text)) for reply in replies]
        assert prices == ["$3.57", "$3.60"] * 2
        assert replies[-1].headers["X-Cache"] == ("miss" if by_address else "hit")
        assert explain_country_prices(connect(), ["/?product=plums"]) == ""


@pytest.mark.usefixtures("woocommerce")
def test_carts_of_woocommerce_are_filled_compared_and_emptied(site, editor):
    with run_caches(site) as caches:
        shopping = shop(site, caches, editor)
        _, woocommerce = shopping.shops
        carts = [steps.read_json(browsers[woocommerce], woocommerce.cart) for browsers in shopping.shoppers.values()]
        assert [cart["items_count"] for cart in carts] == [0, 0]
