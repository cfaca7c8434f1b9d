"""A bad drill never ends in a certificate: whole certifications in which one drill's record is replaced."""

import http.server
from math import inf

import pytest

from certificate.features import get_tags
from certificate.verdict import CORE, Outcome
from chaos.drills import DRILLS
from chaos.evaluation.visitors import measure_impact
from chaos.record.probe import ProbePlan, run_probe
from chaos.record.services import create_visitor_probes, learn_content
from common.verdict import Verdict
from tests.support.drill_records import (
    API,
    EDITORS,
    FILES,
    HEALTHY,
    PAGES,
    SITE,
    Loss,
    certify,
    create_record,
    evaluate,
    load,
    run_healthy_scenarios,
)
from tests.support.served import run_server


def judge(drill, losses=(), env="lab", promised_s=()):
    """The record and the result of a drill with `losses` on top of a healthy target's."""
    history = create_record(drill, (*losses, *HEALTHY[env].get(drill, ())), env, promised_s)
    return history, evaluate(history)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("env", "outcome", "summary"),
    [
        ("lab", Outcome.LIMITED, "16 of 18 promises tested, 2 failed by design: P1, P3, 2 not tested: M1, M2"),
        ("ha", Outcome.LIMITED, "16 of 18 promises tested, 1 failed by design: P3, 2 not tested: M1, M2"),
        ("nas", Outcome.LIMITED, "19 of 19 promises tested, 1 failed by design: P3"),
    ],
)
def test_healthy_target_is_certified(env, outcome, summary):
    record = certify(env, {})
    assert (record.outcome, record.summary, record.reasons) == (outcome, summary, ())


BAD_DRILLS = {
    "site down 100 s, 15 s allowed": (("data-node-power", [Loss(SITE, 0.2, 100)]), "15.0 s allowed"),
    "owner allows 5 s, site down 36 s": (
        ("file-server-power", [], "lab", (("vip", 5), ("public", 5))),
        "5.0 s allowed by chaos.promises_s",
    ),
    "two SQL nodes, no page until the repair": (("sql-power", [Loss(PAGES, 0.2, 20)], "ha"), "nothing took over"),
    "no page for 55 s, twice": (
        ("worker-power", [Loss(PAGES, 0.2, 55), Loss(PAGES, 62, 55)]),
        "failing, before and after the repair, for 108.0 s",
    ),
    "90 % of requests fail for 46 s": (("worker-power", [Loss(SITE, 0.2, 46, (9, 10))]), "33 % of the replicas"),
    "editors never write again": (("other-master-power", [Loss(EDITORS, 0.2, inf)]), "posts by editors: back after"),
    "acknowledged posts are lost": (
        ("other-master-power", [Loss(("write/post",), 1, 5, how="lost")]),
        "acknowledged and lost",
    ),
    "no page for 40 s, and two replicas run": (("worker-power", [Loss(PAGES, 0.2, 40)]), "33 % of the replicas"),
    "pages hang for 40 s": (("worker-power", [Loss(PAGES, 0.2, 40, how="wait")]), "33 % of the replicas"),
    "60 % of requests fail for 46 s": (("worker-power", [Loss(SITE, 0.2, 46, (3, 5))]), "33 % of the replicas"),
    "all requests fail for 5 s": (("worker-power", [Loss(SITE, 0.2, 5)]), "33 % of the replicas"),
    "editors cannot write until the repair": (("worker-power", [Loss(EDITORS, 0.2, 60)]), "47.0 s allowed"),
    "editors cannot write for 20 s": (("connector-power", [Loss(EDITORS, 1, 20)]), "no outage is allowed"),
    "the API never comes back": (("worker-power", [Loss(API, 0.2, inf)]), "72.0 s allowed"),
    "files never come back": (("sql-power", [Loss(FILES, 0.2, inf)]), "no request succeeded"),
    "two tunnels, public down until the repair": (
        ("connector-power", [Loss(("page/public",), 0.2, 15)], "ha"),
        "nothing took over",
    ),
    "owner allows 10 s, site down 6 s twice": (
        ("announcer-power", [Loss(SITE, 70, 6)], "lab", (("vip", 10),)),
        "in all, not served for 11.8 s (± 0.00 s), 10.0 s allowed by chaos.promises_s",
    ),
    "owner allows 5 s, and posts are lost too": (
        ("file-server-power", [Loss(("write/post",), 70, 5, how="lost")], "lab", (("vip", 5),)),
        "5.0 s allowed by chaos.promises_s",
    ),
    "owner allows 5 s, only pages are down": (("sql-power", [], "lab", (("vip", 5),)), "pages, LAN: back after"),
}


@pytest.mark.parametrize(("arguments", "reason"), BAD_DRILLS.values(), ids=BAD_DRILLS)
def test_bad_drill_is_not_certified_and_the_certificate_says_why(arguments, reason):
    history, result = judge(*arguments)
    record = certify(history.header.environment, {history.header.drill: result})
    assert (result.finding.verdict, record.outcome) == (Verdict.REFUTED, Outcome.NOT_CERTIFIED)
    assert reason in result.finding.reason
    assert all(line.endswith(result.finding.reason) for line in record.reasons)


@pytest.mark.parametrize("name", [name for name, drill in DRILLS.items() if drill.core])
def test_core_drill_that_could_not_run_leaves_its_promises_not_tested(name):
    record = certify("lab" if name in HEALTHY["lab"] else "cluster", {name: None})
    assert record.outcome is Outcome.CHECKED
    scenario = next(scenario for scenario in record.scenarios if scenario.reason == "no machine has this role now")
    untested = [row for row in record.promises if row.promise.id in scenario.promises]
    assert {(row.verdict, scenario.name in row.reason) for row in untested} == {(Verdict.NOT_TESTED, True)}


def test_inconclusive_core_drill_does_not_count_as_tested():
    _, result = judge("sql-power", [Loss(("write/upload",), 30, inf, how="not sent")])
    record = certify("lab", {"sql-power": result})
    assert record.outcome is Outcome.INCONCLUSIVE
    assert record.summary.startswith("15 of 18 promises tested")


def test_scenarios_of_core_drills_and_no_others_are_tagged():
    for template, name, _ in run_healthy_scenarios("lab"):
        assert (CORE in get_tags(template)) is bool(name and DRILLS[name].core), template.name


@pytest.mark.parametrize(
    ("losses", "verdict", "sentence"),
    [
        ([], Verdict.PROVEN, "Visitors noticed nothing."),
        (
            [Loss(SITE[:2], 40.05, 0.1)],
            Verdict.PROVEN,
            "Visitors were served, but 1 request failed, too briefly to count.",
        ),
        (
            [Loss(SITE[:2], 40.05, 0.2)],
            Verdict.PROVEN,
            "Visitors were served, but 2 requests failed, too briefly to count.",
        ),
        (
            [Loss(SITE[:2], 40.05, 0.3)],
            Verdict.REFUTED,
            "Visitors were served, but 100 % of requests failed for 0.3 s, 0 s allowed.",
        ),
        (
            [Loss(SITE[:2], 40.05, 0.1), Loss(SITE[:2], 45.05, 0.1)],
            Verdict.REFUTED,
            "Visitors were served, but 100 % of requests failed for 0.2 s, 0 s allowed.",
        ),
        ([Loss(EDITORS[:1], 40, 1.5)], Verdict.PROVEN, "Visitors noticed nothing. 1 write of editors failed."),
    ],
)
def test_what_is_forgiven_is_shown_and_a_little_more_fails(losses, verdict, sentence):
    history, result = judge("other-master-power", losses)
    assert (result.finding.verdict, measure_impact(history, result).sentence) == (verdict, sentence)


class FrontPage(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\n" + self.server.body)


@pytest.mark.parametrize(
    ("body", "error"),
    [
        (b"", "OSError: an empty page"),
        (b"<html><body><p>Willkommen in K\xf6ln", "OSError: a page that is cut off"),
        (b"<html><body><p>Nothing was found.</p></body></html>", "OSError: a page without the site's content"),
    ],
)
def test_broken_pages_with_status_200_for_100_s_are_not_certified(body, error):
    probes = create_visitor_probes(load("lab").model_copy(update={"edge": None}))
    (probe,) = (probe for probe in probes if probe.service == "page/vip")
    with run_server(http.server.HTTPServer(("127.0.0.1", 0), FrontPage)) as server:
        server.body = b"<html><body><p>Willkommen in K\xf6ln</p></body></html>"
        learnt = learn_content(probe.model_copy(update={"host": "127.0.0.1", "port": server.server_port}))
        (probe,) = ProbePlan.model_validate_json(ProbePlan(probes=(learnt,)).model_dump_json()).probes
        assert run_probe(probe, 0.0).ok
        server.body = body
        assert run_probe(probe, 0.0).error == error
    _, result = judge("other-master-power", [Loss(PAGES, 0.2, 100, error=error)])
    assert certify("lab", {"other-master-power": result}).outcome is Outcome.NOT_CERTIFIED
