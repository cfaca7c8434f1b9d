"""Probes of port 22. From version 9.8 on, OpenSSH blocks an address after about 15 connections without a login."""

import socket
from contextlib import suppress
from unittest import mock

import pytest

from clients.reachability import is_responding
from provisioning.actions import kubeadm

PROBES, TOLERATED = 40, 15


@pytest.mark.skipif(not hasattr(socket, "TCP_QUICKACK"), reason="needs Linux")
def test_server_gets_no_connection_from_a_probe():
    accepted = 0
    with socket.create_server(("127.0.0.1", 0), backlog=PROBES) as server, suppress(BlockingIOError):
        server.setblocking(False)
        assert all(is_responding(*server.getsockname()) for _ in range(PROBES))
        while True:
            server.accept()[0].close()
            accepted += 1
    assert accepted < TOLERATED  # a probe that waits long for a processor completes its handshake


def test_node_is_probed_only_until_it_responds(environment, monkeypatch):
    probe, shell = mock.Mock(side_effect=[False, *[True] * PROBES]), mock.Mock()
    monkeypatch.setattr(kubeadm, "is_responding", probe)
    shell.run.return_value.stdout = ""
    tool = kubeadm.Kubeadm(environment, shell)
    assert {tool.progress(tool.first) for _ in range(PROBES)} == {kubeadm.Progress.NOT_STARTED}
    assert (probe.call_count, shell.run.call_count) == (2, PROBES - 1)
