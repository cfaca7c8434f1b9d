"""A WordPress that a test describes as a function, behind a real Varnish. Each site has a host name of its own."""

import time
from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from provisioning.page_cache import crawler, withdraw
from tests.support.live_cache import run_varnish
from tests.support.served import run_server

MIB = 2**20
APACHE = {"Content-Type": "text/html", "Connection": "close", "Vary": "X-Forwarded-Proto,Accept-Encoding"}
BROWSER = {"User-Agent": "Mozilla/5.0 (X11)", "Accept": "text/html,*/*;q=0.8", "X-Forwarded-For": "203.0.113.9"}


@dataclass
class Page:
    """A response of WordPress. Unless `body` is a text, its parts are sent as they come, without a length."""

    body: str | Iterable[bytes] = "public"
    status: int = 200
    headers: Mapping[str, str] = field(default_factory=dict)


class Replica(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def respond(self):
        self.data = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        page = Page("")  # for probes
        if self.path != "*" and (site := self.server.sites.get(self.headers["Host"])):
            site.requests.append(self)
            page = site.wordpress(self)
        headers, parts = dict(APACHE), page.body
        if isinstance(parts, str):
            parts = [parts.encode()]
            headers["Content-Length"] = str(len(parts[0]))
        with suppress(ConnectionError):  # the cache may have given up
            self.send_response(page.status)
            for name, value in {**headers, **page.headers}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.writelines(() if self.command == "HEAD" else parts)

    do_GET = do_HEAD = do_POST = do_OPTIONS = respond

    def log_message(self, *_):
        """Log nothing."""


class Server(ThreadingHTTPServer):
    request_queue_size = 256


class Site:
    """Set `wordpress` to a function from a request to a Page; `requests` are those that it has got."""

    def __init__(self, varnish, sites):
        self.varnish, self.host, self.requests = varnish, f"site{len(sites)}.example.org", []
        self.wordpress = lambda _: Page()
        sites[self.host] = self

    def connect(self, *, inside=False):
        return closing(HTTPConnection("127.0.0.1", self.varnish.inside if inside else self.varnish.tunnel, timeout=100))

    def get(self, path="/", headers=(), method="GET", body=None, *, inside=False):
        """The response, with `content` and `text`."""
        with self.connect(inside=inside) as connection:
            connection.request(method, path, body, {"Host": self.host, **BROWSER, **dict(headers)})
            reply = connection.getresponse()
            reply.content = reply.read()
        reply.text = reply.content.decode(errors="replace")
        return reply

    def crowd(self, count):
        """The front pages that `count` readers get at once."""
        with ThreadPoolExecutor(count) as pool:
            return set(pool.map(lambda _: self.get().text, range(count)))

    def crawl(self, former=()):
        fetch = partial(crawler.request_path, self.host, f"127.0.0.1:{self.varnish.tunnel}")
        return crawler.crawl(self.host, fetch, former, 64 * MIB)

    def withdraw(self, url):
        return self.varnish.run(withdraw.create_script([withdraw.create_pattern(url)])).strip()

    def fail(self):
        """As without the database: pages fail, and probes pass."""
        self.wordpress = lambda _: Page("error", 500)

    def slow_down(self, delay_s, text):
        def respond(_):
            time.sleep(delay_s)
            return Page(text)

        self.wordpress = respond

    @contextmanager
    def failing_probes(self, backends):
        self.varnish.run(f"varnishadm 'backend.set_health {backends}_* sick'")
        try:
            yield
        finally:
            self.varnish.run(f"varnishadm 'backend.set_health {backends}_* healthy'")


@contextmanager
def run_sites(workers=1, **values):
    """Yields a function that creates a Site. Probes count as passed, however busy the computer is."""
    servers, sites = [Server(("127.0.0.1", 0), Replica) for _ in range(workers)], {}
    with ExitStack() as running:
        for server in servers:
            server.sites = sites
            running.enter_context(run_server(server))
        replicas = [server.server_address for server in servers]
        varnish = running.enter_context(run_varnish(servers[0].server_port, replicas=replicas, **values))
        varnish.run("varnishadm 'backend.set_health *_* healthy'")
        yield partial(Site, varnish, sites)
