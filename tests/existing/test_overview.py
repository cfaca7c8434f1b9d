"""`haproof check --kubeconfig`: all applications of a cluster, without a file."""

import json
import re
import tomllib

import pytest
import yaml
from typer.testing import CliRunner

from existing.advice.overview import survey_cluster
from haproof.commands import app
from tests.existing.test_any_application import LOSSES, REMEDIES
from tests.existing.test_reported_outages import REPORTS
from tests.support.clusters import PATH, homelab
from tests.support.overview import DOCS, create_home, render_pages, serve_cluster


@pytest.fixture
def check(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def run(cluster, *more):
        with serve_cluster(cluster, tmp_path) as kubeconfig:
            return CliRunner().invoke(app, ["check", "--kubeconfig", str(kubeconfig), *more])

    return run


def test_each_application_has_a_line_and_the_last_lines_are_a_file(check):
    result = check(cluster := create_home())
    lines = result.stdout.splitlines()
    assert result.exit_code == 0
    assert [re.split("  +", line) for line in lines[3:7]] == [
        ["home/assistant", "n2", "down until back", "attached volume"],
        ["photos/immich", "n3", "down until back", "postgres: local disk"],
        ["status/kuma", "n3", "down 356 s", "eviction delay"],
        ["web/docs", "n1 +1", "errors 48 s", "kube-system/traefik: stale endpoints"],
    ]
    assert max(map(len, lines[:-3])) <= 80
    file = tomllib.loads("\n".join(lines[-3:]))
    assert cluster.open(file["site"]).facts.workload.name == "home/deployment/assistant"


def test_page_and_json_have_each_application_against_each_node(check, tmp_path):
    cluster = create_home().app("n1", key="a/b", host="a.example.org", env={"<b>_URL": {"secretKeyRef": {}}})
    result = json.loads(check(cluster, "--json", "--out", "pages").stdout)
    kinds = {one["name"]: [loss["kind"] for loss in one["without"].values()] for one in result["applications"]}
    assert (kinds["a/b"], kinds["web/docs"]) == (["down", "partial", "unknown"], ["partial", "partial", "nothing"])
    page = next(tmp_path.glob("pages/cluster/*/cluster.html")).read_text()
    assert (page.count("<td"), "&lt;b&gt;_URL" in page, "<b>_URL" in page) == (15, True, False)


@pytest.mark.parametrize(
    ("failing", "more", "code", "text"),
    [
        ({"pods": 403}, (), 2, "ClusterRole"),
        ({}, ("--context", "work"), 2, "--context selects one of: home"),
        ({}, ("-k", "word"), 4, "takes only"),
        ({}, ("--env", "lab"), 2, "either --env"),
        ({}, ("--out", "kubeconfig"), 2, "cannot be written"),
        ({"ingresses": 403}, (), 6, "ingresses.networking.k8s.io: HTTP 403"),
        ({"httproutes": 403}, (), 0, "httproutes.gateway.networking.k8s.io: HTTP 403"),
    ],
)
def test_problem_is_named(check, failing, more, code, text):
    (cluster := create_home()).failing.update(failing)
    result = check(cluster, *more)
    assert (result.exit_code, text in " ".join(result.output.split())) == (code, True), result.output


def test_route_without_a_pod_is_unknown_and_nodes_need_no_ipv4():
    rows = (
        homelab().app().node("n1", address="2001:db8::1").ingress("gone", key="a/gone", host="a.example.org").survey()
    )
    assert [row.prediction.loss.kind for row in rows.values()] == ["partial", "unknown"]


def test_cluster_role_of_the_manual_permits_all_that_is_read_and_no_secret():
    role = next(yaml.safe_load_all(re.search(r"(?s)```yaml\n(.*?)```", (DOCS / "start/own-site.md").read_text())[1]))
    allowed = {(group, name) for rule in role["rules"] for group in rule["apiGroups"] for name in rule["resources"]}
    assert {verb for rule in role["rules"] for verb in rule["verbs"]} == {"get", "list"}
    assert not {name for _, name in allowed} & {"secrets", "*"}
    for cluster, *_ in (*REPORTS.values(), *LOSSES.values(), *REMEDIES.values()):
        survey_cluster(cluster, DOCS)
        cluster.open({"workload": "apps/deployment/web"} if cluster is REPORTS["metallb/metallb#733"][0] else {})
        read = {(path.split("/")[2] * path.startswith("/apis"), PATH.fullmatch(path)[2]) for path in cluster.paths}
        assert read <= allowed


def test_generated_parts_of_the_manual_are_current():
    assert [page.name for page, text in render_pages().items() if page.read_text() != text] == []
