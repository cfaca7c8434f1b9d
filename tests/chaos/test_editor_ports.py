"""Nodes remember where a port's last connection went, so an editor of a drill does not use a port again soon."""

import errno
import itertools
import socket

import pytest
import requests

from chaos.record import editor_ports
from chaos.record.editor_ports import EDITOR_PORTS, EDITOR_PORTS_PER_S
from chaos.record.probe import SOURCE_PORTS, source_ports
from chaos.record.services import POST_INTERVAL_S, UPLOAD_INTERVAL_S
from chaos.record.workload import EditorLogin
from lab.daemon import certificates
from tests.support.unreliable import ScriptedResponse, serve_responses


def create_editor(url, ca=""):
    return EditorLogin(url=url, user="u", password="p", is_application_password=True, ca=str(ca))


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_each_connection_has_another_port_also_after_a_new_login(scheme, tmp_path):
    *files, ca = certificates.ensure_certificate(tmp_path, ["127.0.0.1"])
    ports = []
    response = ScriptedResponse(headers={"Connection": "close"})
    with serve_responses(response, tls=files if scheme == "https" else None) as server:
        server.verify_request = lambda _, address: ports.append(address[1]) or True
        editor = create_editor(f"{scheme}://{server.address}", ca)
        for _ in range(3):
            assert [editor.client.request("GET", "/").ok for _ in range(2)] == [True, True]
            editor.forget()
    assert len(set(ports)) == 6
    assert set(ports) <= set(EDITOR_PORTS)


def test_port_in_use_is_skipped(monkeypatch):
    with serve_responses(ScriptedResponse()) as server, socket.create_server(("127.0.0.1", 0)) as other:
        used, client = other.getsockname()[1], create_editor(f"http://{server.address}").client
        monkeypatch.setattr(editor_ports, "_ports", itertools.chain([used], editor_ports._ports))
        assert client.request("GET", "/").ok
        monkeypatch.setattr(editor_ports, "_ports", itertools.repeat(used))
        with pytest.raises(requests.ConnectionError, match="100 ports in a row are in use"):
            create_editor(f"http://{server.address}").client.request("GET", "/")


def test_refused_connection_is_not_tried_again():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        with pytest.raises(requests.ConnectionError, match=f"Errno {errno.ECONNREFUSED}"):
            create_editor(f"http://127.0.0.1:{closed.getsockname()[1]}").client.request("GET", "/")


def test_ports_last_for_four_minutes_and_are_not_those_of_probes():
    requests_per_write = 3  # after a failure: the login, a nonce, and the write
    assert requests_per_write * (1 / POST_INTERVAL_S + 1 / UPLOAD_INTERVAL_S) <= EDITOR_PORTS_PER_S
    ports = list(itertools.islice(source_ports(1e9, EDITOR_PORTS, EDITOR_PORTS_PER_S), 240 * EDITOR_PORTS_PER_S))
    assert len(set(ports) - set(SOURCE_PORTS)) == len(ports)
