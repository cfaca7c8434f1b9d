"""Temporary failures of the Kubernetes API are repeated, and what stays unread is unknown."""

import json
import threading
from itertools import count
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from chaos.existing.gate import FaultRefused, Gate
from clients import kube_retry
from clients.kubeconfig import ClusterUnreadable
from diagnosis.existing_site import diagnose_site
from environments.load import EnvironmentInvalid
from existing.advice.text import format_check
from existing.cluster import objects
from existing.cluster.session import open_site
from haproof.commands.main import app
from health.existing import SiteState
from tests.support import existing_site
from tests.support.clusters import homelab
from tests.support.overview import create_home, serve_cluster

CLOSED = 0  # in place of a status: the connection is closed without a response
NODE, INGRESSES = "/api/v1/nodes/node2", "/apis/networking.k8s.io/v1/ingresses"
LEASES = "/apis/coordination.k8s.io/v1/leases"
CORDON = {"metadata": {"annotations": {}}, "spec": {"unschedulable": True}}


@pytest.fixture(autouse=True)
def pauses(monkeypatch):
    """The pauses between attempts; they pass on tenacity's clock only."""
    slept = []
    monkeypatch.setattr("tenacity.nap.time", SimpleNamespace(sleep=slept.append))
    monkeypatch.setattr("tenacity.time", SimpleNamespace(monotonic=lambda: sum(slept)))
    return slept


@pytest.fixture
def site(tmp_path, monkeypatch):
    """Its API first returns the statuses in `failures` of a path, each with `retry_after`."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    respond = existing_site.Handler.do_GET

    def fail_first(request):
        if not (statuses := served.failures.get(request.path)):
            return respond(request)
        request.rfile.read(int(request.headers.get("Content-Length", 0)))
        if status := statuses.pop(0):
            request.send_response(status)
            request.send_header("Retry-After", served.retry_after)
            request.end_headers()
        return None

    for method in ("GET", "PATCH", "POST"):
        monkeypatch.setattr(existing_site.Handler, f"do_{method}", fail_first)
    with existing_site.serve_site(tmp_path) as served:
        served.failures, served.retry_after = {}, ""
        yield served


def check(folder, cluster, *options):
    with serve_cluster(cluster, folder) as kubeconfig:
        return CliRunner().invoke(app, ["check", f"--kubeconfig={kubeconfig}", f"--out={folder}", *options])


@pytest.mark.parametrize("status", [429, 500, 503, 504, CLOSED])
def test_one_failure_of_each_read_changes_nothing(site, status):
    facts = open_site(site.write_file()).facts.model_dump()
    site.failures = {path: [status] for _, path in site.requests}
    assert (open_site(site.write_file()).facts.model_dump(), any(site.failures.values())) == (facts, False)


def test_overview_repeats_too(site, tmp_path):
    site.failures = {"/api/v1/pods": [429], INGRESSES: [429]}
    result = CliRunner().invoke(app, ["check", f"--kubeconfig={tmp_path}/kubeconfig", f"--out={tmp_path}"])
    assert (result.exit_code, "HTTP 429" in result.output, any(site.failures.values())) == (0, False, False)


@pytest.mark.parametrize(
    ("status", "retry_after", "expected"),
    [
        (503, "", [0.25, 0.5, 1, 2, 4, 4]),
        (429, "6", [6, 6]),
        (429, "3600", []),
        (429, "-1", [0.25, 0.5, 1, 2, 4, 4]),
        (401, "1", []),
        (403, "1", []),
        (404, "1", []),
    ],
)
def test_pauses_grow_obey_the_api_and_end(site, pauses, status, retry_after, expected):
    reader = open_site(site.write_file()).reader
    site.failures, site.retry_after = {NODE: [status] * 100}, retry_after
    with pytest.raises(ClusterUnreadable, match=f"with {status}"):
        reader.read(NODE)
    assert pauses == expected


def test_change_is_repeated_only_if_the_api_has_not_looked_at_it(site, pauses):
    writer, eviction = open_site(site.write_file()).writer, "/api/v1/namespaces/blog/pods/a/eviction"
    site.failures = {NODE: [429, 503, CLOSED], eviction: [429]}
    for method, path, problem in (("PATCH", NODE, "503"), ("PATCH", NODE, "not answer"), ("POST", eviction, "429")):
        with pytest.raises(ClusterUnreadable, match=problem):
            writer.send(method, path, CORDON)
    assert len(pauses) == 1


def test_measurement_sees_each_failure(site):
    state = SiteState(open_site(site.write_file()))
    site.failures = {"/api/v1/nodes": [503]}
    assert state.states()["nodes"].is_healthy
    site.failures = {"/api/v1/nodes": [503]}
    assert state.without_repeats().states()["nodes"].is_unread


@pytest.mark.parametrize(
    ("method", "path", "right"),
    [
        ("PATCH", NODE, "to patch nodes"),
        ("GET", NODE, "to get nodes"),
        ("POST", "/api/v1/namespaces/blog/pods/a/eviction", "to create pods/eviction"),
        ("GET", "/api/v1/events?fieldSelector=a", "to list events"),
        ("GET", "/api/v1/namespaces/blog", "to get namespaces"),
        ("GET", INGRESSES, "to list ingresses"),
    ],
)
def test_refusal_names_the_missing_right(site, method, path, right):
    writer = open_site(site.write_file()).writer
    site.failures = {path: [403]}
    with pytest.raises(ClusterUnreadable, match=f"needs the right {right}$"):
        writer.send(method, path, {})


def test_slow_request_is_named(site, monkeypatch):
    reader, lines, is_named = open_site(site.write_file()).reader, [], threading.Event()
    stderr = SimpleNamespace(write=lambda line: (lines.append(line), is_named.set()))
    monkeypatch.setattr(kube_retry, "SILENT_MAX_S", 0)
    monkeypatch.setattr(kube_retry, "sys", SimpleNamespace(stderr=stderr))
    site.api_is_up = lambda: is_named.wait(60)
    reader.read(NODE)
    assert lines == [f"Waiting for Kubernetes: GET {NODE}\n"]


def test_timeouts_have_one_deadline(monkeypatch):
    monkeypatch.setattr(objects, "time", SimpleNamespace(monotonic=count(step=15).__next__))
    cluster, resources = homelab(), ["configmaps", "events", "namespaces", "persistentvolumes"]
    cluster.failing = dict.fromkeys(resources, 0)
    read = objects.ClusterObjects(cluster)
    for resource in resources:
        read.list_optional("v1", resource, is_needed=False)
    assert (len(cluster.paths), read.unread) == (2, dict.fromkeys(resources, "no answer"))
    assert read.nodes


@pytest.mark.parametrize("resource", ["ingresses", "leases", "persistentvolumes", "validatingwebhookconfigurations"])
def test_overview_with_a_failed_read_is_inconclusive(tmp_path, resource):
    (cluster := create_home()).failing[resource] = 503
    result = check(tmp_path, cluster, "--json")
    answer = json.loads(result.stdout)
    assert (result.exit_code, answer["inconclusive"], resource in str(answer["unexamined"])) == (6, True, True)
    assert all(
        row["unknown"] and (one["may_be_worse"] or one["kind"] == "down")
        for row in answer["applications"]
        for one in row["without"].values()
    )


@pytest.mark.parametrize("status", [403, 429])
def test_unread_routes_do_not_mean_no_application(tmp_path, status):
    cluster = homelab().app()
    cluster.failing["ingresses"], cluster.objects["services"] = status, {}
    result = check(tmp_path, cluster)
    assert (result.exit_code, "Inconclusive" in result.output, "No Ingress" in result.output) == (6, True, False)
    assert "<h1>Inconclusive" in next(tmp_path.glob("cluster/*/cluster.html")).read_text()


def test_site_is_not_guessed_while_its_routes_are_unread(site):
    site.failures = {INGRESSES: [503] * 100}
    with pytest.raises(EnvironmentInvalid, match=r"unknown where site\.url leads"):
        open_site(site.write_file())


def test_failed_read_is_neither_healthy_nor_without_weak_points(site, monkeypatch):
    site.failures = {LEASES: [503] * 100}
    session = open_site(site.write_file())
    answer = diagnose_site(session, "home.toml", 60)[0]
    assert (answer.site.value, "leases" in answer.sentence) == (3, True)
    monkeypatch.setattr("existing.advice.text.list_weak_points", lambda _: {})
    assert next(format_check(session.facts, ())).startswith("Weak points: unknown")


@pytest.mark.slow
def test_check_with_a_failed_read_is_inconclusive(site):
    site.write_file()
    site.failures, site.retry_after = {LEASES: [429] * 100}, "3600"
    code, output = site.run("check")
    assert (code, "leases" in output) == (6, True), output


def test_endpoints_that_may_not_be_read_are_not_called_healthy(site):
    state = SiteState(open_site(site.write_file()))
    site.failures = {"/apis/discovery.k8s.io/v1/endpointslices": [403]}
    assert "endpoints" not in state.states()
    site.api_is_up = lambda: False
    assert "endpoints" not in state.without_repeats().states()


def test_no_fault_starts_after_a_read_has_failed(site):
    session = open_site(site.write_file())
    site.requests.clear()
    Gate(session).explain_degraded()
    required = ("nodes", "pods", "services", "deployments", "statefulsets", "daemonsets", "kube-system")
    optional = [path for _, path in site.requests if not path.endswith(required)]
    site.failures = {path: [503] * 100 for path in optional}
    assert optional
    with pytest.raises(FaultRefused):
        Gate(session).explain_degraded()
