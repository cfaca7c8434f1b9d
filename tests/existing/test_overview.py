"""`haproof check --kubeconfig`: all applications of a cluster, without a file."""

import json
import re
import tomllib
from xml.etree import ElementTree

import pytest
import yaml
from typer.testing import CliRunner

from existing.advice.overview import survey_cluster
from haproof.commands.main import app
from tests.existing.test_any_application import LOSSES, REMEDIES
from tests.existing.test_needs import with_learning
from tests.existing.test_reported_outages import REPORTS
from tests.existing.test_rescheduling import asking, filled, in_zones
from tests.support.clusters import DISK, PATH, homelab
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
    assert max(len(line) for line in lines if "kubeconfig" not in line) <= 80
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
        ({}, ("--fail-on", "1,5"), 4, "expected a number of seconds, or one of down-until-back"),
        ({}, ("--fail-on", ""), 4, "expected a number of seconds"),
        ({}, ("--namespace", "fotos"), 2, "fotos publishes no application; those that do: home, photos"),
        ({}, ("--group-by", "rack"), 2, "no node has the label rack"),
        ({}, ("--junit", "none/a.xml"), 2, "--junit: cannot write"),
        ({}, ("--out", "kubeconfig"), 2, "cannot be written"),
        ({"ingresses": 403}, (), 6, "ingresses.networking.k8s.io: HTTP 403"),
        ({"httproutes": 403}, (), 0, "httproutes.gateway.networking.k8s.io: HTTP 403"),
    ],
)
def test_problem_is_named(check, failing, more, code, text):
    (cluster := create_home()).failing.update(failing)
    result = check(cluster, *more)
    assert (result.exit_code, text in " ".join(result.output.split())) == (code, True), result.output


@pytest.mark.parametrize(
    ("namespaces", "loss", "code"),
    [
        ("photos", "down-until-back", 1),
        ("photos", "Down until back", 1),
        ("status", "down-until-back", 0),
        ("status", "down", 1),
        ("status", "360", 0),
        ("status", "300s", 1),
        ("web", "down", 0),
        ("web,status", "down", 1),
        ("web", "errors", 1),
        ("apps", "down", 6),
        ("apps", "400", 6),
    ],
)
def test_gate_fails_for_a_loss_and_is_inconclusive_for_a_possible_one(check, namespaces, loss, code):
    cluster = create_home().app(env={"X": "http://learning"}).workload("apps/learning", "own", "n3", DISK)
    result = check(cluster, "--namespace", namespaces, "--fail-on", loss)
    assert (result.exit_code, {0: "passes", 1: "fails for", 6: "inconclusive"}[code] in result.stdout) == (code, True)


def test_gate_does_not_pass_a_cluster_without_applications(check):
    assert check(homelab(), "--fail-on", "down").exit_code == 6


def test_junit_has_a_case_for_each_application_or_the_error(check, tmp_path):
    def read():
        cases = ElementTree.parse(tmp_path / "a.xml").iter("testcase")
        return {case.get("name"): [one.tag for one in case] for case in cases}

    cluster = create_home()
    assert check(cluster, "--junit", "a.xml").exit_code == 0
    assert read() == {name: ["failure"] for name in ("home/assistant", "photos/immich", "status/kuma")} | {
        "web/docs": []
    }
    cluster.failing["pods"] = 403
    assert (check(cluster, "--junit", "a.xml").exit_code, read()) == (2, {"cluster": ["error"]})


def test_first_line_names_a_node_that_is_down(check):
    assert check(create_home().node("n4", "", Ready="Unknown")).stdout.startswith("n4 is down now.")


def test_zone_has_a_column_and_a_line_if_its_loss_is_worse(check):
    cluster = in_zones(homelab().app().node("n4", "").node("n5"), n1="a", n2="a", n3="b", n4="b", n5="c")
    cluster.node("n6")
    assert re.search(r"\n +zone a +down 356 s", check(cluster).stdout)
    assert check(cluster, "--fail-on", "down").exit_code == 1
    assert check(cluster, "--fail-on", "down", "--group-by", "").exit_code == 0
    by_host = json.loads(check(cluster, "--json", "--group-by", "kubernetes.io/hostname").stdout)
    assert by_host["groups"]["hostname n1"] == ["n1"]


def test_room_and_blocked_drains_are_shown(check):
    cluster = filled(5, 7).app("n3 n3 n3", **asking(2))
    status = {"disruptionsAllowed": 0}
    cluster.add("poddisruptionbudgets", "a/one", spec={"selector": {"matchLabels": {"app": "one"}}}, status=status)
    output = check(cluster).stdout
    assert re.search(r"\nn3 +unknown +-2.0 GiB +2\n", output)
    assert "The disruption budget a/one would block a drain of n1." in output


def test_doubt_about_all_nodes_is_said_once(check):
    hidden = {"API_URL": {"secretKeyRef": {"name": "a", "key": "b"}}}
    output = check(homelab().app(env=hidden).app(key="b/b", host="b.example.org", env=hidden)).stdout
    assert " ".join(output.split()).count("where API_URL leads") == 1


def test_remedies_begin_with_the_longest_outage_of_an_own_part():
    cluster = create_home().workload("kube-system/traefik", "traefik:v3", "n1", stateful=True)
    remedies = [one.change for one in survey_cluster(cluster, DOCS).list_remedies()]
    first = [next(at for at, text in enumerate(remedies) if name in text) for name in ("postgres", "kuma", "traefik")]
    assert first == sorted(first)


@pytest.mark.parametrize(
    ("after", "code", "text"),
    [
        (homelab().app("n2 n3").controllers(leader="n2"), 0, "No change"),
        (homelab().app("n3"), 1, "after:  down 356 s without n3"),
        (with_learning(), 3, "down until back, if it needs apps/learning"),
        (homelab().app().app("n3", key="a/new", host="a.example.org"), 1, "a/deployment/new: worse"),
        (homelab().app().app(key="a/new", host="a.example.org"), 0, "No change"),
        (homelab().app(key="a/new"), 3, "not in the overview"),
        (homelab().app().node("n4", "", Ready="Unknown"), 3, "n4 was down"),
    ],
)
def test_compare_fails_only_for_what_became_worse(check, tmp_path, after, code, text):
    for folder, cluster in (("before", homelab().app()), ("after", after)):
        result = check(cluster.app("n1", DISK, key="old/one", host="old.example.org"), "--out", folder, "--json")
        (tmp_path / f"{folder}.json").write_text(result.stdout, encoding="utf-16")  # as PowerShell redirects it
    for sides in (("before", "after"), ("before.json", "after.json")):
        result = CliRunner().invoke(app, ["compare", *sides, "--junit", "c.xml", "--markdown", "c.md"])
        assert (result.exit_code, text in result.stdout) == (code, True), result.output
        assert ("<failure" in (tmp_path / "c.xml").read_text()) == (code == 1)


@pytest.mark.parametrize(
    ("content", "text"), [("", "no JSON"), ("[]", "no overview"), ('{"format": 99}', "upgrade haproof")]
)
def test_compare_names_a_file_that_is_no_overview(check, tmp_path, content, text):
    check(create_home(), "--out", "before")
    (tmp_path / "after.json").write_text(content)
    result = CliRunner().invoke(app, ["compare", "before", "after.json"])
    assert (result.exit_code, text in " ".join(result.output.split())) == (2, True)


def test_route_without_a_pod_is_unknown_and_nodes_need_no_ipv4():
    rows = (
        homelab().app().node("n1", address="2001:db8::1").ingress("gone", key="a/gone", host="a.example.org").survey()
    )
    assert [row.prediction.loss.kind for row in rows.values()] == ["partial", "unknown"]


def test_cluster_role_of_the_manual_permits_all_that_is_read_and_no_secret():
    role = next(
        yaml.safe_load_all(re.search(r"(?s)```yaml\n(.*?)```", (DOCS / "start/existing-site.md").read_text())[1])
    )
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
