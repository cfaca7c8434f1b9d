"""Varnish with the rules of the page cache on loopback, and a small site to put behind it."""

import re
import shutil
import socket
import subprocess
from contextlib import contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from tempfile import TemporaryDirectory

from common.poll import poll
from load.run import find_free_port
from provisioning.nodes.texts import TEMPLATES, render_vcl
from tests.support.served import run_server
from tests.support.varnish import JOB, QUICK_COMPILER

VARNISHD = shutil.which("varnishd") or "/usr/sbin/varnishd"
UNIT = Path(TEMPLATES.get_template("varnish.service.j2").filename).read_text()
# A change of the rules, after which the cache takes every visitor for a reader.
IGNORE_COOKIES = ('std.collect(req.http.Cookie, "; ");', "unset req.http.Cookie;")


@dataclass(frozen=True)
class Varnish:
    """A running cache: its two ports, and its working folder."""

    inside: int
    tunnel: int
    folder: str

    def run(self, script):
        """The output of a shell script whose tools talk to this cache."""
        tools = "".join(
            f'{tool}() {{ command {tool} -t 30 -n {self.folder} "$@"; }}\n' for tool in ("varnishadm", "varnishstat")
        )
        return subprocess.run(["sh", "-c", tools + script], check=True, capture_output=True, text=True).stdout


@contextmanager
def run_cache(wordpress_port, *changes, **values):
    """Like `run_varnish`; yields the port for visitors inside."""
    with run_varnish(wordpress_port, *changes, **values) as varnish:
        yield varnish.inside


@contextmanager
def run_varnish(wordpress_port, *changes, name="cache01", job=JOB, **values):
    """The first Varnish in PATH, with the parameters of the unit. Each of `changes` replaces a text of the rules."""
    port = find_free_port()
    tunnel = next(other for other in iter(find_free_port, None) if other != port)
    values = {"replicas": [("127.0.0.1", wordpress_port)], **values}
    vcl = render_vcl(job, name, listener=("127.0.0.1", tunnel), **values)
    for old, new in changes:
        assert old in vcl, old
        vcl = vcl.replace(old, new)
    with TemporaryDirectory() as folder:
        (rules := Path(folder, "rules.vcl")).write_text(vcl)
        varnish = Varnish(port, tunnel, f"{folder}/work")
        command = [VARNISHD, "-F", "-j", "none", "-n", varnish.folder, "-f", rules, "-T", "127.0.0.1:0", "-l", "1m"]
        command += ["-a", f"inside=127.0.0.1:{port}", "-a", f"tunnel=127.0.0.1:{tunnel}", "-s", "malloc,32m"]
        command += ["-p", QUICK_COMPILER]
        command += [word for option in re.findall(r" (-[ps]) (\w+=\S+)", UNIT) for word in option]
        with subprocess.Popen(command, stderr=subprocess.STDOUT, stdout=subprocess.PIPE, text=True) as process:

            def responds():
                assert process.poll() is None, process.stdout.read()
                try:
                    with socket.create_connection(("127.0.0.1", port), 5) as connection:
                        connection.sendall(b"GET /haproof-page-cache HTTP/1.0\r\n\r\n")
                        return b" 200 " in connection.recv(100)
                except OSError:
                    return False

            try:
                poll("Varnish", responds, timeout_s=120, interval_s=0.1)
                varnish.run(re.search(r"varnishadm .*param\.set .*", UNIT)[0] + " || true")
                yield varnish
            finally:
                process.terminate()


class Pages(BaseHTTPRequestHandler):
    """Every path is a whole page, and /private one that no cache may store. With `server.status`, none is."""

    protocol_version = "HTTP/1.1"

    def do_GET(self):
        body = f"<html><body><p>The page at {self.path}</p></body></html>".encode()
        self.send_response(self.server.status)
        self.send_header("Content-Length", str(len(body)))
        if self.path == "/private":
            self.send_header("Cache-Control", "private")
        self.end_headers()
        self.wfile.write(body)

    def do_OPTIONS(self):
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        """Log nothing."""


@contextmanager
def run_pages():
    with run_server(ThreadingHTTPServer(("127.0.0.1", 0), Pages)) as server:
        server.status = 200
        yield server
