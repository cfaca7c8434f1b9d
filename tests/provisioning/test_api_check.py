"""The check by which keepalived decides whether a node may have the address of the Kubernetes API."""

import socket
import ssl
import subprocess
from contextlib import suppress

import pytest

from provisioning.nodes.texts import render
from tests.support.web_files import serve_files


@pytest.fixture(scope="module")
def tls(tmp_path_factory):
    folder = tmp_path_factory.mktemp("tls")
    command = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=api -keyout key -out certificate"
    subprocess.run(command.split(), cwd=folder, check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "certificate", folder / "key")
    return context


@pytest.mark.slow
@pytest.mark.parametrize(
    ("api", "etcd", "passes"),
    [
        (200, 200, True),
        (401, 200, True),
        (429, 200, True),
        ("slow", 200, True),
        (200, 503, False),
        ("slow", 503, False),
        (500, 200, False),
        (403, 200, False),
        ("frozen", 200, False),
        ("crashes", 200, False),
    ],
)
def test_node_needs_an_api_server_that_is_ready_or_only_slow(tls, api, etcd, passes):
    with serve_files({"/health": etcd}) as url, socket.create_server(("127.0.0.1", 0)) as listener:
        script = render("check-control-plane.j2").replace("/2381", f"/{url.rpartition(':')[2]}")
        script = script.replace(":6443", f":{listener.getsockname()[1]}")
        listener.settimeout(30)
        with subprocess.Popen(["bash", "-c", script]) as check:
            if api != "frozen":
                with tls.wrap_socket(listener.accept()[0], server_side=True) as connection:
                    request = connection.recv(4096)
                    assert request.startswith(b"GET /readyz?")
                    assert request.endswith(b"\r\n\r\n")
                    if api == "slow":
                        with suppress(OSError):
                            connection.recv(1)  # until the check gives up
                    elif api != "crashes":
                        connection.sendall(b"HTTP/1.1 %d -\r\nContent-Length: 0\r\n\r\n" % api)
    assert (check.returncode == 0) is passes
