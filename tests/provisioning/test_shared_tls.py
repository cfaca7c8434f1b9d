"""Clients that threads share do not change their TLS context when they connect (python/cpython#141012)."""

import ssl
from types import SimpleNamespace
from unittest import mock

import pytest
import requests
from kubernetes.client import Configuration

from clients.cloudflare import Account
from clients.kube_login import create_pool
from common.tls import create_tls_context
from common.tls_adapter import PrivateCaAdapter
from lab.daemon.certificates import ensure_certificate
from tests.support.unreliable import ScriptedResponse, serve_responses


def open_session(ca):
    session = requests.Session()
    session.mount("https://", PrivateCaAdapter())
    return lambda url: session.get(url, verify=ca).status_code


def open_kubernetes(ca):
    pool = create_pool(Configuration(), create_tls_context(ca), "")
    return lambda url: pool.request("GET", url).status


def open_cloudflare(ca):
    edge = SimpleNamespace(account_id="a", ca=ca, api_token=SimpleNamespace(reveal=lambda: "t"), api_url=None)
    client = Account(SimpleNamespace(public_side=edge))._client._client
    return lambda url: client.get(url).status_code


@pytest.mark.parametrize("open_client", [open_session, open_kubernetes, open_cloudflare])
def test_new_connection_leaves_protocols_of_context_alone(tmp_path, open_client):
    *files, ca = ensure_certificate(tmp_path, ["127.0.0.1"])
    get = open_client(str(ca))
    with (
        serve_responses(ScriptedResponse({}), tls=files) as server,
        mock.patch.object(ssl.SSLContext, "set_alpn_protocols") as set_protocols,
    ):
        assert get(f"https://{server.address}/") == 200
    set_protocols.assert_not_called()
