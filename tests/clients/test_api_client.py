"""The client of a built target's Kubernetes API, with a real server: mocks would hide changes of the library."""

import json
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace
from unittest import mock

import pytest
import urllib3
from kubernetes import client

from clients.kubernetes import Cluster
from provisioning.actions.addons import ApiReady
from steps.cluster.nodes import read_kubelet_configuration
from tests.support.served import run_server

BODIES = {
    "/readyz": "ok",
    "/api/v1/namespaces/default/pods/web/log": "première\nsecond\n",
    "/api/v1/nodes/one/proxy/configz": json.dumps({"kubeletconfig": {"maxPods": 110}}),
    "/api/v1/pods": json.dumps({"items": [{"metadata": {"labels": {"app": "web"}}}]}),
}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.answer(200 if self.path in BODIES else 404, BODIES.get(self.path, "{}"))

    def do_PATCH(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.answer(200, json.dumps({"kind": self.headers["Content-Type"]}))

    def answer(self, status, body):
        self.send_response(status)
        self.end_headers()
        self.wfile.write(body.encode())


@pytest.fixture
def cluster(tmp_path):
    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    cluster = Cluster(mock.Mock(), SimpleNamespace(state=SimpleNamespace(folder=tmp_path)))
    vars(cluster)["kubeconfig"] = {
        "current-context": "one",
        "contexts": [{"name": "one", "context": {"cluster": "one", "user": "one"}}],
        "clusters": [{"name": "one", "cluster": {"server": f"http://127.0.0.1:{server.server_port}"}}],
        "users": [{"name": "one", "user": {}}],
    }
    with run_server(server):
        yield cluster


def test_texts_and_plain_objects_are_read(cluster):
    assert cluster.core.read_namespaced_pod_log("web", "default") == "première\nsecond\n"
    assert ApiReady(cluster).pending() == []
    assert read_kubelet_configuration(cluster, "one") == {"maxPods": 110}


def test_objects_share_one_configuration(cluster, monkeypatch):
    """A Configuration for each object would dominate the time of parsing."""
    core = cluster.core
    monkeypatch.setattr(client.Configuration, "__init__", None)
    assert core.list_pod_for_all_namespaces().items[0].metadata.labels == {"app": "web"}


def test_patches_are_strategic(cluster):
    body, apps = {"spec": {}}, cluster.apps
    replies = [
        cluster.core.patch_node("one", body),
        cluster.core.patch_namespaced_config_map("one", "default", body),
        apps.patch_namespaced_daemon_set("one", "default", body),
        apps.patch_namespaced_deployment("one", "default", body),
        apps.patch_namespaced_deployment_scale("one", "default", body),
    ]
    assert {reply.kind for reply in replies} == {"application/strategic-merge-patch+json"}


def test_proxy_of_the_environment_is_not_used(cluster, monkeypatch):
    monkeypatch.setenv("http_proxy", "http://proxy.invalid")
    assert cluster.api.configuration.proxy is None


def test_errors_with_and_without_a_response_are_api_errors(cluster):
    with pytest.raises(client.ApiException, match="404"):
        cluster.core.read_node("absent")
    failure = mock.patch("urllib3.PoolManager.request", side_effect=urllib3.exceptions.SSLError("cut"))
    with failure, pytest.raises(client.ApiException, match="cut"):
        cluster.core.read_node("one")
