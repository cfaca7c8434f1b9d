"""The page cache's labels and crawler, `haproof withdraw`, and the edits that add and remove the cache."""

import re
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from ipaddress import IPv4Address
from types import SimpleNamespace
from unittest import mock

import pytest

from clients.ssh import CommandResult, Unreachable
from common.errors import ActionFailed, CommandError
from common.page_cache import CacheLabel, CacheResult, read_cache_label
from environments.load import (
    EnvironmentInvalid,
    apply_changes,
    find_environment,
    load_environment,
    parse_environment,
    read_settings,
)
from provisioning.action import Interruption
from provisioning.actions.addons import pool_documents
from provisioning.edge.publish import build_ingress_rules
from provisioning.page_cache import address, crawler, withdraw
from provisioning.page_cache.crawler import Reply
from provisioning.page_cache.leftovers import CachesRemoved
from tests.support.memory_target import poll_once

CACHED, PLAIN = (load_environment(find_environment(name)) for name in ("cached", "ha"))
VIP, ORIGIN = "172.31.0.100", "172.31.0.110"


def test_label_is_read_only_from_a_cache_of_haproof():
    label = read_cache_label({"x-cache": "stale", "X-CACHE-NAME": "a", "Age": "12"})
    assert (label, label.is_stored) == (CacheLabel(CacheResult.STALE, "a", 12), True)
    assert not read_cache_label({"X-Cache": "bypass", "X-Cache-Name": "a"}).is_stored
    assert read_cache_label({"X-Cache": "HIT from a plugin", "X-Cache-Name": "a"}) is None
    assert read_cache_label({"X-Cache": "hit"}) is None


@pytest.mark.parametrize(("text", "expected_s"), [("4.100", 4.1), ("", 0), ("inf", 0), ("-1.0", 0)])
def test_label_has_the_extra_wait_for_a_slow_page(text, expected_s):
    label = read_cache_label({"X-Cache": "hit", "X-Cache-Name": "a", "X-Cache-Extra-Wait": text})
    assert label.extra_wait_s == expected_s


def test_cache_needs_a_tunnel_machine():
    file, without = find_environment("cached"), ["edge", "srv-tunnel01", "srv-tunnel02"]
    with pytest.raises(EnvironmentInvalid, match="page_cache: runs on tunnel machines"):
        parse_environment(apply_changes(read_settings(file), {"without": without}, file), file)


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("ignored_cookies", "*"),
        ("private_cookies", 'a"b'),
        ("page_query_keys", "a\n"),
        ("private_paths", "staff"),
        ("private_paths", "/?p=1"),
    ],
)
def test_names_and_paths_of_the_owner_are_checked(key, value):
    file = find_environment("cached")
    with pytest.raises(EnvironmentInvalid, match=f"{key}.*expected a"):
        parse_environment(apply_changes(read_settings(file), {"page_cache": {key: [value]}}, file), file)


def test_tunnel_leads_to_the_cache_on_its_own_machine():
    assert [build_ingress_rules(each)[1].service for each in (CACHED, PLAIN)] == [
        "http://127.0.0.1:8080",
        f"http://{VIP}",
    ]


# The crawler

SITE = {
    "/": '<a href="https://a.org/?p=1&#038;paged=2#top"><a href=\'http://b.org/x\'><link href="/t/a.css?ver=1">'
    '<img srcset="//a.org/é.png 1x, /b.png 2x"><a href="mailto:x"><a href="http://[">',
    "/?p=1&paged=2": '<a href="/">',
    "/t/a.css?ver=1": "src: url('font.woff2')",
    **dict.fromkeys(["/%C3%A9.png", "/b.png", "/t/font.woff2", "/unlinked"], ""),
}


def fetch_from(site, requested):
    def fetch(path):
        requested.append(path)
        return Reply(200, 10, site[path]) if path in site else Reply(404, 10, '<a href="/from-an-error">')

    return fetch


def test_crawler_fetches_pages_their_files_and_former_pages_once():
    requested = []
    stored = crawler.crawl("a.org", fetch_from(SITE, requested), ["/", "/unlinked", "/withdrawn"], 1000)
    assert sorted(stored) == sorted(SITE)
    assert sorted(requested) == sorted([*SITE, "/wp-sitemap.xml", "/withdrawn"])


def test_crawler_stops_at_its_limits_and_still_looks_at_former_pages():
    assert crawler.crawl("a.org", fetch_from(SITE, []), ["/unlinked"], 10) == ["/", "/unlinked"]
    endless = crawler.crawl("a.org", lambda path: Reply(200, 1, f'<a href="/{hash(path)}">'), [], 10**9)
    assert len(endless) == crawler.URLS_MAX


def test_crawler_does_not_take_the_installer_for_a_site():
    installer = Reply(302, text="<loc>http://a.org/wp-admin/install.php</loc>")
    assert crawler.crawl("a.org", lambda path: installer if path == "/" else Reply(200), ["/a"], 1000) == []


def test_crawler_keeps_its_list_while_the_site_is_down(tmp_path):
    requests, statuses = [], [200, 404, 503]

    class Cache(BaseHTTPRequestHandler):
        def do_GET(self):
            requests.append((self.path, self.headers["Host"], self.headers[crawler.CRAWL_HEADER]))
            self.send_response(statuses.pop(0))
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Cache) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        filled = [crawler.fill(tmp_path, 1000, f"a.org=127.0.0.1:{server.server_port}") for _ in range(2)]
        server.shutdown()
    assert (filled, (tmp_path / "a.org").read_text()) == ([True, False], "/")
    assert requests[0] == ("/", "a.org", "1")


# Withdrawal


@pytest.mark.parametrize(
    ("page", "dropped", "kept"),
    [
        ("https://a.org", ["/", "/index.php"], ["/?p=1", "/a/"]),
        ("/?p=1&utm_source=x", ["/?p=1", "/index.php?paged=2&p=1"], ["/", "/?p=12", "/?paged=1", "/a/?p=1"]),
        ("/a.b/#top", ["/a.b", "/a.b/?paged=2"], ["/axb/", "/a.b/c/"]),
        ('/"; \\ $(x)', ["/%22;%20%5C%20$(x)"], ["/"]),
    ],
)
def test_pattern_selects_one_page(page, dropped, kept):
    pattern = withdraw.create_pattern(page)
    assert [url for url in (*dropped, *kept) if re.search(pattern, url)] == dropped
    assert not re.search(r'["\\\s]', pattern)


def run_withdraw(monkeypatch, environment, pages, everything=False):
    def run(machine, script, **_):
        if machine.name == "srv-tunnel02":
            raise Unreachable("no route")
        return CommandResult(int("varnishadm" not in script), "2\n0\n", "")

    session = SimpleNamespace(environment=environment, shell=SimpleNamespace(environment=environment, run=run))
    monkeypatch.setattr(withdraw, "open_session", lambda *_, **__: session)
    return withdraw.run("any", pages, everything=everything)


def test_withdraw_names_the_cache_that_it_did_not_reach(monkeypatch, capsys):
    assert run_withdraw(monkeypatch, CACHED, ["/a", "/b"]) == 1
    assert capsys.readouterr().out.splitlines() == [
        "srv-tunnel01: removed 2 copies of /a",
        "srv-tunnel01: had no copy of /b",
        "srv-tunnel02: not reachable",
    ]


@pytest.mark.parametrize(
    ("environment", "pages", "everything", "message"),
    [
        (CACHED, [], False, "either"),
        (CACHED, ["/"], True, "either"),
        (CACHED, ["www.example.org/a"], False, "starts with /"),
        (PLAIN, ["/"], False, "no [page_cache]"),
    ],
)
def test_withdraw_refuses_bad_input(monkeypatch, environment, pages, everything, message):
    with pytest.raises(CommandError, match=re.escape(message)):
        run_withdraw(monkeypatch, environment, pages, everything)


# Edits


class Target:
    """The machines and the Service of a live site; `steps` has what a build has changed, in order."""

    def __init__(self, environment, *, cached, replica_status="200"):
        self.environment, self.replica_status, self.steps = environment, replica_status, []
        self.metallb = ORIGIN if cached else VIP
        self.owners = set(CACHED.cache_machines) if cached else set()
        self.installed = list(self.owners)
        self.shell = self.core = self

    def exists(self):
        return True

    def running(self):
        return self.environment.machines

    def list_with_page_cache(self):
        return self.installed

    def run(self, machine, script):
        if script == address.HAS_KEEPALIVED:
            return CommandResult(int(machine not in self.owners), "", "")
        return CommandResult(0, self.replica_status, "")

    def check(self, machine, script):
        if change := re.search("(start|stop) keepalived", script):
            (self.owners.add if change[1] == "start" else self.owners.remove)(machine)
            self.steps.append(change[0])
        return "has it" if machine in self.owners else ""

    def read_namespaced_service(self, *_, **__):
        status = SimpleNamespace(load_balancer=SimpleNamespace(ingress=[SimpleNamespace(ip=self.metallb)]))
        return SimpleNamespace(spec=SimpleNamespace(load_balancer_ip=self.metallb), status=status)

    def apply(self, documents):
        self.metallb = documents[0]["spec"]["loadBalancerIP"]
        self.steps.append(self.metallb)


@pytest.fixture
def site_works(monkeypatch):
    monkeypatch.setattr(address, "WordPressClient", mock.Mock())
    monkeypatch.setattr(address, "poll", poll_once)


@pytest.mark.parametrize(
    ("environment", "action", "steps"),
    [
        (CACHED, address.AddressAtCaches, ["start keepalived", "start keepalived", ORIGIN]),
        (PLAIN, address.AddressAtMetalLb, [VIP, "stop keepalived", "stop keepalived"]),
    ],
)
def test_address_is_taken_before_it_is_given_up(site_works, environment, action, steps):
    target = Target(environment, cached=environment is PLAIN)
    move = action(target, target)
    assert isinstance(move.pending()[-1], Interruption)
    move.apply()
    assert (target.steps, move.pending()) == (steps, [])


def test_address_stays_at_metallb_if_a_cache_reaches_no_replica(site_works):
    target = Target(CACHED, cached=False, replica_status="503")
    with pytest.raises(ActionFailed, match="port 30080"):
        address.AddressAtCaches(target, target).apply()
    assert target.steps == []


def test_target_that_never_had_a_cache_has_nothing_to_remove():
    target = Target(PLAIN, cached=False)
    assert [*address.AddressAtMetalLb(target, None).pending(), *CachesRemoved(target, None).pending()] == []


@pytest.mark.parametrize(
    ("vip", "is_used", "ranges"),
    [
        (100, False, ["172.31.0.101-172.31.0.110"]),
        (105, False, ["172.31.0.100-172.31.0.104", "172.31.0.106-172.31.0.110"]),
        (100, True, ["172.31.0.100-172.31.0.110"]),
    ],
)
def test_no_service_gets_the_address_of_the_caches_once_the_site_has_left_it(vip, is_used, ranges):
    cached, address = load_environment(find_environment("cached")), IPv4Address(f"172.31.0.{vip}")
    environment = cached.model_copy(update={"wordpress": cached.wordpress.model_copy(update={"vip": address})})
    pool, _ = pool_documents(environment, [address] if is_used else [])
    assert pool["spec"]["addresses"] == ranges
