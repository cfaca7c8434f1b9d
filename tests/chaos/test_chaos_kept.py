"""HTTPS probes that keep their connection, against a local server."""

import http.server
import socket
import ssl
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from chaos.record.probe import ApiProbe, PublicPageProbe, run_probe
from lab.daemon.certificates import ensure_certificate
from tests.support.served import run_server

NAME = "www.example.org"


@dataclass
class Site:
    """A server's responses, and the requests that it got."""

    port: int = 0
    certificate: str = ""
    key: str = ""
    ca: str = ""
    status: int = 200
    closes_connection: bool = False
    announces_close: bool = False
    connections: int = 0
    bodies: list[str] = field(default_factory=list)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    certificate, key, ca = ensure_certificate(tmp_path, [NAME, "localhost"])
    site = Site(certificate=certificate.read_text(), key=key.read_text(), ca=ca.read_text())

    class SiteHandler(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def setup(self) -> None:
            site.connections += 1
            super().setup()

        def do_GET(self) -> None:
            site.bodies.append(self.rfile.read(int(self.headers.get("Content-Length", 0))).decode())
            self.send_response(site.status)
            self.send_header("Content-Length", "0")
            if site.announces_close:
                self.send_header("Connection", "close")
            self.end_headers()
            self.close_connection = site.closes_connection

        do_PUT = do_GET

        def log_message(self, format: str, *args: object) -> None:
            """Log nothing."""

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    server = http.server.ThreadingHTTPServer(("localhost", 0), SiteHandler)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    site.port = server.server_port
    with run_server(server):
        yield site


def create_probe(site: Site, name: str = NAME) -> PublicPageProbe:
    return PublicPageProbe(service="public", host="localhost", port=site.port, name=name, ca=site.ca)


def test_probes_share_one_connection(site: Site) -> None:
    probe = create_probe(site)
    assert [run_probe(probe, 0.0).error for _ in range(5)] == [""] * 5
    assert site.connections == 1


def test_error_response_is_reported_and_keeps_connection(site: Site) -> None:
    probe, site.status = create_probe(site), 530
    assert run_probe(probe, 0.0).error == "OSError: HTTP 530"
    site.status = 200
    assert run_probe(probe, 0.0).error == ""
    assert site.connections == 1


def test_closed_connection_fails_at_most_one_probe(site: Site) -> None:
    probe = create_probe(site)
    site.closes_connection = True
    run_probe(probe, 0.0)
    site.closes_connection = False
    assert [run_probe(probe, 0.0).error for _ in range(3)][1:] == ["", ""]


def test_announced_close_fails_no_probe(site: Site) -> None:
    probe = create_probe(site)
    site.closes_connection = site.announces_close = True
    assert [run_probe(probe, 0.0).error for _ in range(3)] == [""] * 3
    assert site.connections == 3


def test_certificate_for_another_name_is_rejected(site: Site) -> None:
    assert "CERTIFICATE_VERIFY_FAILED" in run_probe(create_probe(site, "elsewhere.example.org"), 0.0).error


def test_api_write_sends_new_content_each_time(site: Site) -> None:
    body = '{"data": {"at": "@"}}'
    probe = ApiProbe(
        service="api/write",
        host="localhost",
        port=site.port,
        method="PUT",
        body=body,
        ca=site.ca,
        certificate=site.certificate,
        key=site.key,
    )
    assert [run_probe(probe, 0.0).error for _ in range(2)] == ["", ""]
    assert len(set(site.bodies)) == 2
    assert "@" not in "".join(site.bodies)


def create_api_probe(site: Site, port: int) -> ApiProbe:
    keys = {"ca": site.ca, "certificate": site.certificate, "key": site.key}
    return ApiProbe(service="api/read", host="localhost", port=port, timeout_s=0.2, **keys)


def test_api_probe_leaves_one_handshake_at_a_frozen_server(site: Site) -> None:
    with socket.create_server(("localhost", 0)) as frozen:
        probe = create_api_probe(site, frozen.getsockname()[1])
        assert [run_probe(probe, 0.0).error.partition(":")[0] for _ in range(3)] == ["TimeoutError"] * 3
        received = []
        for _ in range(3):
            with frozen.accept()[0] as connection:
                received.append(bool(connection.recv(1)))
    assert received == [True, False, False]


def test_api_probe_needs_a_response_of_a_server_that_has_resumed(site: Site) -> None:
    with socket.create_server(("localhost", 0)) as frozen:
        probe = create_api_probe(site, frozen.getsockname()[1])
        assert run_probe(probe, 0.0).error.startswith("TimeoutError")
    probe, site.status = probe.model_copy(update={"port": site.port, "timeout_s": 10}), 503
    assert run_probe(probe, 0.0).error == "OSError: HTTP 503"
    site.status = 200
    assert run_probe(probe, 0.0).error == ""
