"""Connections from an HTTP proxy and from an SSH server, both on loopback."""

import socket
import socketserver
import subprocess
import threading
from contextlib import contextmanager

import paramiko
import pytest

from clients.outside import OutsideProxy, OutsideServer, OutsideUnusable
from common.poll import poll
from environments.model import OutsideHost
from lab.daemon.supervisor import ensure_ssh_key
from tests.support.served import run_server


@pytest.fixture
def endpoints():
    """One that accepts connections, and one that refuses them."""
    with socket.create_server(("127.0.0.1", 0)) as listening, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        yield listening.getsockname(), closed.getsockname()


def accepts(endpoint):
    with socket.socket() as probe:
        return probe.connect_ex(endpoint) == 0


@contextmanager
def run_proxy(folder, settings=""):
    with socket.create_server(("127.0.0.1", 0)) as free:
        host, port = free.getsockname()
    (folder / "proxy.conf").write_text(f"Listen {host}\nPort {port}\nTimeout 30\nLogLevel Critical\n{settings}\n")
    with subprocess.Popen(["tinyproxy", "-d", "-c", folder / "proxy.conf"]) as process:
        try:
            poll("the proxy", lambda: accepts((host, port)), timeout_s=30, interval_s=0.05)
            yield OutsideProxy(f"http://{host}:{port}")
        finally:
            process.kill()


def test_proxy_finds_the_open_endpoint(tmp_path, endpoints):
    with run_proxy(tmp_path) as proxy:
        assert proxy.find_open(endpoints, 30) == {endpoints[0]}


@pytest.mark.parametrize(("settings", "status"), [("ConnectPort 443", "403"), ("BasicAuth user password", "407")])
def test_refusal_of_the_proxy_is_not_a_closed_port(tmp_path, endpoints, settings, status):
    with run_proxy(tmp_path, settings) as proxy, pytest.raises(OutsideUnusable, match=f"refuses to try .*{status}"):
        proxy.find_open(endpoints, 30)


def test_proxy_that_is_down_is_not_a_closed_port(endpoints):
    with pytest.raises(OutsideUnusable, match=r"check edge\.proxy"):
        OutsideProxy(f"http://127.0.0.1:{endpoints[1][1]}").find_open(endpoints, 30)


@contextmanager
def run_ssh_server(folder, *, forwards=True):
    for name in ("host", "user"):
        ensure_ssh_key(folder / name)
    host_key, user_key = (paramiko.PKey.from_path(folder / name) for name in ("host", "user"))

    class Rules(paramiko.ServerInterface):
        def check_auth_publickey(self, username, key):
            return paramiko.AUTH_SUCCESSFUL if (username, key) == ("owner", user_key) else paramiko.AUTH_FAILED

        def check_channel_direct_tcpip_request(self, chanid, origin, destination):
            if not forwards:
                return paramiko.OPEN_FAILED_ADMINISTRATIVELY_PROHIBITED
            return paramiko.OPEN_SUCCEEDED if accepts(destination) else paramiko.OPEN_FAILED_CONNECT_FAILED

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            transport = paramiko.Transport(self.request)
            transport.add_server_key(host_key)
            transport.start_server(threading.Event(), Rules())
            transport.join()

    with run_server(socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler)) as server:
        yield OutsideHost(
            host="127.0.0.1",
            port=server.server_address[1],
            user="owner",
            private_key=f"file:{folder}/user",
            host_key=f"ssh-ed25519 {host_key.get_base64()}",
        )


def test_ssh_server_finds_the_open_endpoint(tmp_path, endpoints):
    with run_ssh_server(tmp_path) as settings:
        assert OutsideServer(settings).find_open([endpoints[1]] * 5 + [endpoints[0]], 30) == {endpoints[0]}


def test_ssh_server_without_forwarding_is_not_a_closed_port(tmp_path, endpoints):
    with run_ssh_server(tmp_path, forwards=False) as settings, pytest.raises(OutsideUnusable, match="TCP forwarding"):
        OutsideServer(settings).find_open(endpoints, 30)


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"user": "another"}, "cannot log in"),
        ({"host_key": "ssh-ed25519 AAAA"}, "not a valid key"),
        (
            {"host_key": "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl"},
            "another host",
        ),
    ],
)
def test_wrong_settings_are_reported(tmp_path, endpoints, changes, message):
    with run_ssh_server(tmp_path) as settings, pytest.raises(OutsideUnusable, match=message):
        OutsideServer(settings.model_copy(update=changes)).find_open(endpoints[:1], 30)
