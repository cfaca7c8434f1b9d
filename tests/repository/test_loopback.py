"""Unit tests reach nothing beyond the loopback interface. The guard refuses before anything is sent."""

import socket
import sys

import pytest

from tests.support.loopback import guards, only_loopback


def test_every_unit_test_is_guarded():
    assert guards == [[]]


@pytest.mark.parametrize(
    ("event", "host"),
    [("socket.connect", "192.0.2.1"), ("socket.sendto", "192.0.2.1"), ("socket.getaddrinfo", "pve.example.org")],
)
def test_other_host_is_refused_and_remembered(event, host):
    """Raises the events of Python's sockets, so that nothing is sent even if the guard is broken."""
    with only_loopback() as attempts, socket.socket() as client, pytest.raises(PermissionError, match=host):
        sys.audit(event, *((host, 80) if event == "socket.getaddrinfo" else (client, (host, 80))))
    assert attempts == [f"{event} {host}"]


def test_loopback_is_allowed():
    with socket.create_server(("127.0.0.1", 0)) as server:
        socket.create_connection(("localhost", server.getsockname()[1])).close()
    assert guards == [[]]
