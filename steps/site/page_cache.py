"""The page cache: what one person sees through it of another, of a change, and of an outage."""

import re
import secrets
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from types import MappingProxyType
from typing import Any
from urllib.parse import urlsplit

import pytest
import requests
from pytest_bdd import given, parsers, then, when

from certificate.features import applies_to, needs_nas, needs_page_cache
from certificate.outlook import Outlook
from certificate.run.scenarios import get_template
from chaos.drills import DRILLS
from chaos.record.browser import CONSENT_COOKIE
from clients.wordpress import Post, WordPressClient, summarize_page
from common import background
from common.page import explain_incomplete_page
from common.page_cache import BYPASS_HEADERS, CacheResult, read_cache_label
from common.poll import DeadlineExceeded, NotYet, poll
from common.site_pages import find_site_pages
from common.verdict import NotApplicable, NotTested
from diagnosis.cause import Conclusion, SiteState
from diagnosis.checks import ANSWER_S, diagnose
from environments.load import EnvironmentInvalid, find_environment, load_environment
from environments.model import Environment, Machine
from health.page_cache import connect_reader
from provisioning.page_cache.crawler import CRAWL_HEADER, OUTSIDE_ADDRESS, REASON_HEADER
from steps.assertions import assert_no_failures, failure_unless
from steps.drills import DrillRunner
from steps.site.forms import NONCE, ProtectedPost
from steps.site.scripts import SCRIPTS, TemporaryFiles
from steps.site.wordpress import MARK, REDIRECTS_MAX, SiteEditor

STORED_TIMEOUT_S = 40  # a copy from before a change may be served for 20 s
READER_TIMEOUT_S = 8  # in an outage
READS = 3  # of each page: the first may fill the cache, and the next ones show with what
SAMPLED_PAGES = 20
FEED = "/?feed=rss2"
STORE_API = "/index.php?rest_route=/wc/store/v1"  # of WooCommerce
TOOLBAR = re.compile(r"""id=["']wpadminbar["']|<body[^>]*\blogged-in\b""")
# Also of a page that varies by the address, whose copy visitors get only in an outage.
ASK_FOR_COPY = {CRAWL_HEADER: "1"}
# Apache believes this header of the LAN. Nobody has these addresses (RFC 5737).
OFFICE_ADDRESS = "198.51.100.7"
OFFICE, OUTSIDER = {"X-Forwarded-For": OFFICE_ADDRESS}, {"X-Forwarded-For": "203.0.113.9"}
PASSWORD_FORM = re.compile(r"""name=["']post_password["']""")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Leave these scenarios out if the environment has no page cache, and likewise those about a NAS."""
    templates = {item: template for item in items if (template := get_template(item))}
    optional = {item: one for item, one in templates.items() if needs_page_cache(one) or needs_nas(one)}
    try:
        if optional:
            environment = load_environment(find_environment(config.option.env))
            items[:] = [item for item in items if item not in optional or applies_to(optional[item], environment)]
    except EnvironmentInvalid:
        return  # opening the target reports it


@dataclass(frozen=True)
class Caches:
    """The page caches of a target, each at the address of its own machine."""

    environment: Environment

    def connect(self, person: WordPressClient | None = None) -> dict[str, WordPressClient]:
        """A client of each cache by its machine's name: a new reader, or `person` with their cookies."""
        readers = {m.name: connect_reader(self.environment, m) for m in self.environment.cache_machines}
        return {name: person.at(reader.url) if person else reader for name, reader in readers.items()}


def check_each_cache(caches: Caches, check: Callable[[WordPressClient], list[str]]) -> None:
    """Raise AssertionError with the failures that `check` finds as a new reader of each cache."""
    assert_no_failures({name: check(reader) for name, reader in caches.connect().items()})


def open_page(
    visitor: WordPressClient, path: str, headers: Mapping[str, str] = MappingProxyType({})
) -> requests.Response:
    """The response for a path, after redirects such as that to a permalink; only the visitor's cache is asked."""
    reply = visitor.request("GET", path, headers=headers)
    for _ in range(REDIRECTS_MAX):
        if not reply.is_redirect:
            break
        location = urlsplit(reply.headers["Location"])._replace(scheme="", netloc="", fragment="")
        reply = visitor.request("GET", location.geturl(), headers=headers)
    return reply


def describe_source(reply: requests.Response) -> str:
    """The status of a response, and where it came from."""
    label = read_cache_label(reply.headers)
    reason = f" ({reply.headers[REASON_HEADER]})" if reply.ok and REASON_HEADER in reply.headers else ""
    return f"status {reply.status_code}, {label.result if label else 'without the label of a cache'}{reason}"


def await_stored(reader: WordPressClient, path: str, text: str = "") -> list[str]:
    """Request a page until the cache has a fresh copy with `text`; returns the failure if it gets none."""

    def is_stored() -> bool:
        reader.session.cookies.clear()  # with a cookie of the last response, the cache would not say why
        reply = open_page(reader, path, ASK_FOR_COPY)
        label = read_cache_label(reply.headers)
        if not (reply.ok and label and label.result is CacheResult.HIT):
            raise NotYet(describe_source(reply))
        if text not in reply.text:
            raise NotYet(f"a copy without “{text}”")
        return True

    try:
        poll(path, is_stored, timeout_s=STORED_TIMEOUT_S, interval_s=0.3)
    except DeadlineExceeded as error:
        return [f"expected {path} to be stored, found {error.last_state}"]
    return []


def send_rest(editor: WordPressClient, method: str, path: str, **arguments: Any) -> requests.Response:
    """Send a request with the cookies and the nonce of a user who is logged in."""
    nonce = editor.request("GET", NONCE)
    assert nonce.ok, f"expected a nonce for the editor, found {describe_source(nonce)}"
    return editor.request(method, path, headers={"X-WP-Nonce": nonce.text.strip()}, **arguments)


@given("page caches that store the front page", target_fixture="caches")
def storing_caches(environment: Environment) -> Caches:
    """A cache that stores nothing would pass every test for leaks."""
    if not environment.page_cache:
        raise NotApplicable("the environment has no [page_cache]")
    caches = Caches(environment)
    check_each_cache(caches, lambda reader: await_stored(reader, "/"))
    return caches


def explain_uncached(reader: WordPressClient, path: str) -> str:
    """Why a page is not cached; empty if it is."""
    for _ in range(READS):
        reader.session.cookies.clear()
        reply = open_page(reader, path, ASK_FOR_COPY)
        if (label := read_cache_label(reply.headers)) and label.is_stored:
            return ""
    if label and label.result is CacheResult.BYPASS:
        return "has a private path or an unknown query key"
    return reply.headers.get(REASON_HEADER, f"has {describe_source(reply)}")


@when("a reader opens a sample of the site's pages", target_fixture="uncached_reasons")
def sample_pages(caches: Caches) -> Mapping[str, str]:
    """Those of its sitemap, of each type in turn; returns for each path why it is not cached, or an empty text."""
    reader = connect_reader(caches.environment)

    def fetch(path: str) -> tuple[int, bytes]:
        reply = reader.request("GET", path)
        return reply.status_code, reply.content

    return {path: explain_uncached(reader, path) for path in ("/", *find_site_pages(fetch, SAMPLED_PAGES - 1))}


@then("some of them are cached, and a warning says why the others are not")
def report_cached_share(uncached_reasons: Mapping[str, str], outlook: Outlook, say: Callable[[str], None]) -> None:
    """A page may be personal for good reasons, so one that is not cached refutes nothing."""
    total, cached = len(uncached_reasons), sum(not reason for reason in uncached_reasons.values())
    say(f"page cache: {cached} of {total} sampled pages are cached ({100 * cached // total} %)")
    for reason in filter(None, dict.fromkeys(uncached_reasons.values())):
        paths = [path for path, found in uncached_reasons.items() if found == reason]
        text = (
            f"{len(paths)} of {total} sampled pages would fail in an outage: {paths[0]} is not cached, as it {reason}"
        )
        outlook.warn(f"page that {reason}", text)
    assert cached, f"expected a cached page, found that the front page {uncached_reasons['/']}"


@dataclass(frozen=True, eq=False)
class Shop:
    """The paths at which a POST of `form` and a quantity fills a cart, and at which the cart is shown as JSON."""

    add: str
    form: Mapping[str, int]
    cart: str


@dataclass(frozen=True)
class Shopping:
    """The shops, and the shoppers by the number of items that each has in the cart of every shop."""

    shops: Sequence[Shop]
    shoppers: Mapping[int, Mapping[Shop, WordPressClient]]


def read_json(visitor: WordPressClient, path: str) -> Any:
    """The JSON at a path; None if there is none."""
    reply = visitor.request("GET", path)
    return reply.json() if reply.ok and "json" in reply.headers.get("Content-Type", "") else None


def find_woocommerce(visitor: WordPressClient) -> list[Shop]:
    """The site's own shop, if it has WooCommerce and a simple product of which one can buy two."""
    products = read_json(visitor, f"{STORE_API}/products&type=simple&stock_status=instock&per_page=100") or []
    fitting = [one for one in products if one["is_purchasable"] and one["add_to_cart"].get("maximum", 2) >= 2]
    return [Shop("/?wc-ajax=add_to_cart", {"product_id": one["id"]}, f"{STORE_API}/cart") for one in fitting[:1]]


@given("two shoppers with different carts", target_fixture="shopping")
def fill_carts(caches: Caches, temporary_files: TemporaryFiles) -> Iterator[Shopping]:
    """In a cart of the test, whose address looks like that of a page, and in WooCommerce's. Nothing is ordered."""
    (script,) = temporary_files.write("/", (SCRIPTS / "cart.php").read_text(), "index.php")
    page = script.removesuffix("index.php")
    shops = [Shop(page, {}, page), *find_woocommerce(connect_reader(caches.environment))]
    shoppers = {count: {shop: connect_reader(caches.environment) for shop in shops} for count in (1, 2)}
    for count, browsers in shoppers.items():
        for shop, browser in browsers.items():
            browser.request("POST", shop.add, data={**shop.form, "quantity": count})
    yield Shopping(shops, shoppers)
    for browsers in shoppers.values():
        for shop, browser in browsers.items():
            for item in (read_json(browser, shop.cart) or {}).get("items", ()):
                browser.request("POST", "/?wc-ajax=remove_from_cart", data={"cart_item_key": item["key"]})


def check_own_pages(person: WordPressClient, shop: Shop, count: int, *, is_editor: bool) -> list[str]:
    """Failures for a cart with another number of items than `count`, and for another visitor's front page."""
    failures = []
    for _ in range(READS):
        found = (read_json(person, shop.cart) or {}).get("items_count", "no cart")
        if not (is_editor and shop.form):  # WooCommerce keeps the cart that an editor has once filled
            failures += failure_unless(found == count, f"expected {count} items at {shop.cart}, found {found}")
        page = open_page(person, "/")
        label = read_cache_label(page.headers)
        if count or is_editor:
            is_own = page.ok and not (label and label.is_stored)
            failures += failure_unless(is_own, f"expected a front page of their own, found {describe_source(page)}")
        if not is_editor:
            failures += failure_unless(not TOOLBAR.search(page.text), "expected no toolbar, found the editor's")
    return list(dict.fromkeys(failures))


@then("the shoppers, the editor and a reader use every cache at once, and none sees anything of another")
def nobody_sees_another(caches: Caches, shopping: Shopping, editor: SiteEditor) -> None:
    """Each reads their cart and the front page several times."""
    for shop in shopping.shops:
        people: dict[str, tuple[WordPressClient | None, int]] = {
            **{f"shopper {count}": (browsers[shop], count) for count, browsers in shopping.shoppers.items()},
            "editor": (editor.client, 0),
            "reader": (None, 0),
        }
        visits = {
            f"{who} at {name}": partial(check_own_pages, client, shop, count, is_editor=person is editor.client)
            for who, (person, count) in people.items()
            for name, client in caches.connect(person).items()
        }
        with ThreadPoolExecutor(len(visits)) as pool:
            results = {who: pool.submit(visit) for who, visit in visits.items()}
        assert_no_failures({who: result.result() for who, result in results.items()})


@when("the editor is the first to open a page through each cache", target_fixture="visited_page")
def editor_visits(caches: Caches, editor: SiteEditor) -> str:
    """The front page at a new address that caches may store; returns its path."""
    path = f"/?ver={secrets.token_hex(8)}"
    for name, client in caches.connect(editor.client).items():
        reply = open_page(client, path)
        assert reply.ok, f"expected a page for the editor from {name}, found {describe_source(reply)}"
        if not TOOLBAR.search(reply.text):
            raise NotTested(f"the editor's own page from {name} has no toolbar, so a reader's page proves nothing")
    return path


@then("readers get that page from each cache without the toolbar")
def no_toolbar(caches: Caches, visited_page: str) -> None:
    """Both their first page and the stored one."""

    def check(reader: WordPressClient) -> list[str]:
        if any(TOOLBAR.search(open_page(reader, visited_page).text) for _ in range(READS)):
            return ["expected no toolbar, found the editor's"]
        return await_stored(reader, visited_page)

    check_each_cache(caches, check)


@dataclass(frozen=True)
class Draft:
    """A draft with `text`, and the paths of the REST API at which an editor has read it."""

    text: str
    paths: tuple[str, ...]


@when("the editor reads a new draft over REST through each cache", target_fixture="draft")
def editor_reads_draft(caches: Caches, editor: SiteEditor) -> Draft:
    """By each form of the API's address; /wp-json exists only with pretty permalinks."""
    text = secrets.token_hex(8)
    editor.posts.append(post := editor.client.save_draft(f"{MARK}{secrets.token_hex(8)}", text))
    route = f"/wp/v2/posts/{post.id}"
    paths = (f"/?rest_route={route}", f"/index.php?rest_route={route}", f"/wp-json{route}")
    read = []
    for name, client in caches.connect(editor.client).items():
        found = [path for path in paths if text in send_rest(client, "GET", path).text]
        assert found, f"expected the editor to read the draft through {name}, found it at none of {', '.join(paths)}"
        read += found
    return Draft(text, tuple(dict.fromkeys(read)))


@then("each cache refuses the same requests without a login")
def draft_is_forbidden(caches: Caches, draft: Draft) -> None:
    """With 401 or 403, and without the draft's text."""

    def check(reader: WordPressClient) -> list[str]:
        replies = {path: reader.request("GET", path) for path in draft.paths}
        return [
            f"expected {path} to be forbidden, found {describe_source(reply)}"
            for path, reply in replies.items()
            if reply.status_code not in (requests.codes.unauthorized, requests.codes.forbidden)
            or draft.text in reply.text
        ]

    check_each_cache(caches, check)


@when("one reader unlocks it through each cache")
def unlock_post(caches: Caches, protected_post: ProtectedPost) -> None:
    """Before anybody else has asked for its page."""
    path = f"/?p={protected_post.id}"

    def unlock(reader: WordPressClient) -> list[str]:
        form, referrer = {"post_password": protected_post.password}, {"Referer": f"http://{reader.host}{path}"}
        reader.request("POST", "/wp-login.php?action=postpass", data=form, headers=referrer)
        reply = open_page(reader, path)
        expected = "expected the text with the right password"
        return failure_unless(protected_post.text in reply.text, f"{expected}, found {describe_source(reply)}")

    check_each_cache(caches, unlock)


@then("another reader gets the form from each cache")
def post_stays_locked(caches: Caches, protected_post: ProtectedPost) -> None:
    """And not the text."""

    def check(reader: WordPressClient) -> list[str]:
        page = open_page(reader, f"/?p={protected_post.id}").text
        if protected_post.text in page:
            return ["expected the form for the password, found the post's text"]
        return failure_unless(bool(PASSWORD_FORM.search(page)), f"expected the form, found {summarize_page(page)}")

    check_each_cache(caches, check)


@given("a page that shows what WordPress knows of its visitor", target_fixture="visitor_page")
def write_visitor_page(caches: Caches, temporary_files: TemporaryFiles) -> str:
    """It varies by country and asks `wp_is_mobile()`; returns its path."""
    (script,) = temporary_files.write("/", (SCRIPTS / "visitor.php").read_text(), "index.php")
    path = script.removesuffix("index.php")
    reply = connect_reader(caches.environment).request("GET", path, headers={**OFFICE, **BYPASS_HEADERS})
    assert reply.ok, f"expected the page of the test, found {describe_source(reply)}"
    if (address := reply.json()["address"]) != OFFICE_ADDRESS:
        raise NotTested(f"Apache takes a visitor for {address}: it believes only proxies with private addresses")
    return path


@when("a visitor with unusual headers is the first to open it through each cache", target_fixture="visitor_mark")
def visit_with_marks(caches: Caches, visitor_page: str) -> str:
    """Returns the text that each of these headers has."""
    mark = secrets.token_hex(8)
    names = ("User-Agent", "Accept", "Accept-Language", "Referer", f"X-{secrets.token_hex(4)}")
    for reader in caches.connect().values():
        reader.request("GET", visitor_page, headers={**OFFICE, **dict.fromkeys(names, mark)})
    return mark


@then("the stored page has neither those headers nor the address of a visitor or of the LAN")
def copy_is_neutral(caches: Caches, visitor_page: str, visitor_mark: str) -> None:
    """As another visitor gets it."""

    def check(reader: WordPressClient) -> list[str]:
        reply = reader.request("GET", visitor_page, headers=OUTSIDER)
        if not ((label := read_cache_label(reply.headers)) and label.is_stored):
            return [f"expected a stored page, found {describe_source(reply)}"]
        page = reply.json()
        leaked = [name for name, value in page["headers"].items() if visitor_mark in value]
        return [
            *failure_unless(not leaked, f"expected no header of the first visitor, found {', '.join(leaked)}"),
            *failure_unless(
                page["address"] == OUTSIDE_ADDRESS, f"expected the address {OUTSIDE_ADDRESS}, found {page['address']}"
            ),
        ]

    check_each_cache(caches, check)


@then("phones and desktops of two countries each get their own version of it from each cache")
def variants_fit(caches: Caches, visitor_page: str) -> None:
    """The second round gets stored pages."""
    visitors = [(country, is_phone) for country in ("DE", "US") for is_phone in (True, False)]

    def check(reader: WordPressClient) -> list[str]:
        failures = []
        for country, is_phone in visitors * 2:
            headers = {"CF-IPCountry": country, "User-Agent": f"haproof ({'Mobile' if is_phone else 'X11'})"}
            reply = reader.request("GET", visitor_page, headers=headers)
            is_own = reply.ok and (reply.json()["country"], reply.json()["is_phone"]) == (country, is_phone)
            visitor = f"a {'phone' if is_phone else 'desktop'} in {country}"
            failures += failure_unless(is_own, f"expected the page for {visitor}, found another")
        return list(dict.fromkeys(failures))

    check_each_cache(caches, check)


@given("a file that .htaccess opens only to the office", target_fixture="office_file")
def write_office_file(temporary_files: TemporaryFiles) -> str:
    """Apache serves it without PHP; returns its path."""
    temporary_files.write("/wp-content/", f"Require ip {OFFICE_ADDRESS}\n", ".htaccess")
    return temporary_files.write("/wp-content/", "salaries", "office.txt")[0]


@then("the office gets the file from each cache, and an outsider after it does not")
def only_office_gets_file(caches: Caches, office_file: str) -> None:
    """In turn, twice."""

    def check(reader: WordPressClient) -> list[str]:
        failures = []
        for who, headers, status in (("the office", OFFICE, 200), ("an outsider", OUTSIDER, 403)) * 2:
            reply = reader.request("GET", office_file, headers=headers)
            expected = f"expected status {status} for {who}"
            failures += failure_unless(reply.status_code == status, f"{expected}, found {describe_source(reply)}")
        return list(dict.fromkeys(failures))

    check_each_cache(caches, check)


@dataclass(frozen=True)
class StoredPost:
    """A published post, and the paths at which it is shown: by its id, and its permalink."""

    post: Post
    paths: tuple[str, ...]


@given("a published post that each cache has stored, also in the feed", target_fixture="stored_post")
def store_post(caches: Caches, editor: SiteEditor) -> StoredPost:
    """The editor deletes it after the scenario."""
    editor.publish()
    post = editor.posts[-1]
    path = f"/?p={post.id}"
    check_each_cache(
        caches, lambda reader: await_stored(reader, FEED, post.title) + await_stored(reader, path, post.title)
    )
    permalink = open_page(connect_reader(caches.environment), path).request.path_url
    return StoredPost(post, tuple(dict.fromkeys((path, permalink))))


@when("the editor withdraws it", target_fixture="withdrawn_s")
def withdraw_post(editor: SiteEditor, stored_post: StoredPost) -> float:
    """It becomes a draft; returns when, by the monotonic clock."""
    path = f"/index.php?rest_route=/wp/v2/posts/{stored_post.post.id}"
    reply = send_rest(editor.client, "POST", path, json={"status": "draft"})
    assert reply.ok, f"expected the post to become a draft, found {describe_source(reply)}"
    return time.monotonic()


@then(parsers.parse("after {wait_s:d} s each cache has no such page, and its feed omits the post"))
def post_is_gone(wait_s: int, caches: Caches, stored_post: StoredPost, withdrawn_s: float) -> None:
    """No request is sent in between: a request would make the cache fetch the page again."""
    poll("the time", lambda: time.monotonic() >= withdrawn_s + wait_s, timeout_s=2 * wait_s + 1, interval_s=0.1)

    def check(reader: WordPressClient) -> list[str]:
        feed = open_page(reader, FEED)
        is_omitted = feed.ok and stored_post.post.title not in feed.text
        failures = failure_unless(is_omitted, f"expected a feed without the post, found {describe_source(feed)}")
        for path in stored_post.paths:
            reply = open_page(reader, path)
            is_gone = reply.status_code == requests.codes.not_found
            failures += failure_unless(is_gone, f"expected status 404 for {path}, found {describe_source(reply)}")
        return failures

    check_each_cache(caches, check)


@dataclass(frozen=True)
class OutageView:
    """What was seen during an outage: the failures of each cache's reader, and the answer of `status`."""

    readers: Mapping[str, list[str]]
    status: Conclusion


def check_stored_front_page(reader: WordPressClient) -> list[str]:
    """The failure if the front page is not a whole one from the cache."""
    try:
        reply = open_page(reader, "/")
    except requests.RequestException as error:
        return [f"expected the cached front page, found {type(error).__name__}"]
    label = read_cache_label(reply.headers)
    is_served = label and label.is_stored and not explain_incomplete_page(reply.status_code, reply.content)
    return failure_unless(bool(is_served), f"expected the cached front page, found {describe_source(reply)}")


@when("readers and status look at the site while the whole database is without power", target_fixture="outage_view")
def look_during_outage(caches: Caches, drills: DrillRunner, request: pytest.FixtureRequest) -> OutageView:
    """In a drill, whose own readers must be served until the database is back."""
    views, target = [], request.getfixturevalue("target")

    def look(_: Sequence[Machine]) -> None:
        readers = {name: partial(check_stored_front_page, reader) for name, reader in caches.connect().items()}
        for name, guest in caches.connect().items():
            guest.session.cookies.set(*CONSENT_COOKIE)
            readers[f"{name}, with a consent cookie"] = partial(check_stored_front_page, guest)
        status = background.start(lambda: diagnose(target, drills.env, ANSWER_S)[0])
        late = [f"expected the cached front page, found no response within {READER_TIMEOUT_S} s"]
        views.append(OutageView(background.gather(readers, READER_TIMEOUT_S, late), status.result()))

    drills.run_for(request, DRILLS["database-off"], look)
    if not views:
        raise NotTested("the drill database-off ran before this scenario, so nothing was read during its fault")
    return views[-1]


@then("each cache has served the cached front page")
def readers_were_served(outage_view: OutageView) -> None:
    """At its own address: also the cache that has had no visitors."""
    assert_no_failures(outage_view.readers)


@then("status has reported that the site is down")
def status_was_down(outage_view: OutageView) -> None:
    """Cached pages do not make it healthy."""
    status = outage_view.status
    assert status.site is SiteState.DOWN, f"expected status to report the site down, found: {status.sentence}"
