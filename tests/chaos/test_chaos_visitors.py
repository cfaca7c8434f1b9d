"""What visitors noticed of a drill: as a sentence, on a page, and as text of 80 columns."""

import json
from collections.abc import Iterable
from pathlib import Path

import pytest

from chaos.drills import DRILLS
from chaos.evaluation import report
from chaos.evaluation.drill import evaluate_record
from chaos.evaluation.visitors import measure_impact
from chaos.record.history import Event, History, StateChange
from results.drill_verdict import DrillVerdict
from results.impact import Impact
from results.names import name_component, name_service
from tests.chaos.test_chaos_fault import ENVIRONMENT
from tests.chaos.test_chaos_judgement import budget, failed_probes, history, power_cut, probes
from tests.support.certified import LOST, events, write_drill
from tests.support.drill_records import create_verdict

ROLES = {machine.name: str(machine.role) for machine in ENVIRONMENT.machines}
NO_OUTAGE = None


def measure_visitor_impact(*recorded: Iterable[Event]) -> Impact:
    """Return what visitors noticed in a history with a fault from 11.9 to 29.7 s."""
    record = history(power_cut(), *recorded, roles=ROLES)
    return measure_impact(record, evaluate_record(record))


def create_site_probes(down: tuple[float, float] | None, share: int = 1) -> list[Event]:
    """Return probes of the address and of pages that fail at the same time, inside and at the public host."""
    return [
        event
        for service in ("vip", "public", "page/vip", "page/public")
        for event in (failed_probes(down, service=service, share=share) if down else probes(service, None))
    ]


@pytest.mark.parametrize(
    ("recorded", "sentence"),
    [
        ([create_site_probes(NO_OUTAGE)], "Visitors noticed nothing."),
        (
            [create_site_probes((12, 18)), budget(40, total_s=9.5), budget(40, "public", total_s=9.5)],
            "Visitors were without the site for 6.0 s of 9.5 s allowed.",
        ),
        (
            [create_site_probes((12, 18)), budget(4), budget(4, "public")],
            "Visitors were without the site for 6.0 s, 4 s allowed.",
        ),
        ([create_site_probes((12, 18))], "Visitors were without the site for 6.0 s."),
        (
            [create_site_probes((12, 28), share=3), budget(40, total_s=9.5), budget(40, "public", total_s=9.5)],
            "Visitors were served, but 34 % of requests failed for 16.0 s of 40 s allowed.",
        ),
        (
            [create_site_probes((12, 35)), budget(40, during_fault_s=18), budget(40, "public", during_fault_s=18)],
            "Visitors were without the site for 23.0 s of 40 s allowed; nothing took over.",
        ),
        (
            [probes("vip", None), probes("page/vip", None), probes("public"), probes("page/public")],
            "Visitors of the public host were without the site for 6.0 s.",
        ),
        (
            [probes("public", None), probes("page/public", None), probes("vip"), probes("page/vip")],
            "Visitors on the LAN were without the site for 6.0 s.",
        ),
        # The address serves its file without the database; pages need it.
        (
            [probes("vip", None), probes("public", None), probes("page/vip"), probes("page/public")],
            "Visitors were without the site for 6.0 s.",
        ),
        ([probes("vip", (2, 3)), probes("public", (2, 3))], "What visitors noticed was not measured."),
        ([probes("sql")], "What visitors noticed was not measured."),
    ],
)
def test_impact_is_one_sentence(recorded: list[Iterable[Event]], sentence: str) -> None:
    assert measure_visitor_impact(*recorded).sentence == sentence


def test_random_page_failures_are_no_outage() -> None:
    """A third of the connections fails; five of the rarer page requests fail in a row."""
    vip_probes = failed_probes((12, 28), share=3)
    worst = measure_visitor_impact(vip_probes, probes("page/vip", (14, 19))).worst
    assert worst
    assert worst.lost == pytest.approx((0, 16, 0), abs=0.2)


def test_late_pages_are_reported() -> None:
    late_pages = [
        probe.model_copy(update={"ended_s": 19.0}) if 12 <= probe.intended_s < 18.9 else probe
        for probe in probes("page/vip", None)
    ]
    assert (
        measure_visitor_impact(probes("vip", None), late_pages).sentence
        == "Visitors were served, and waited up to 7.0 s for a page."
    )


def test_impact_names_failed_component() -> None:
    state_changes = [
        StateChange(subject="announcer", state="srvdbm01", at_s=3.0),
        StateChange(subject="announcer", state="x", at_s=19.0),
    ]
    assert measure_visitor_impact(probes("vip")).component == "NDB data node"
    assert measure_visitor_impact(probes("vip"), state_changes).component == "NDB data node with the site's IP"
    assert measure_visitor_impact(probes("vip")).fault == "power cut, 18 s"
    assert (
        name_component([name for name, role in ROLES.items() if role in ("worker", "control-plane")], ROLES)
        == "all of Kubernetes"
    )
    assert (
        name_component([name for name, role in ROLES.items() if role.startswith("ndb")], ROLES) == "the whole database"
    )
    assert name_component(["srvk8s-worker01", "srvk8s-worker02", "srvdbm01"], ROLES) == "2 workers and NDB data node"
    assert name_component(["srvk8s-worker01", "srvdbm01", "unknown"], ROLES) == "worker, NDB data node and machine"
    assert name_component([*ROLES], ROLES) == "all machines"
    assert name_component(["a"], {}) == "machine"


def test_every_service_with_budget_has_a_name() -> None:
    assert (name_service("ndb/srvdbm01"), name_service("pod/a")) == ("data node srvdbm01", "replica on a")
    for name, lost in LOST.items():
        services = {event.service for event in events(DRILLS[name], lost) if event.kind == "allowed"}  # type: ignore[attr-defined]
        assert [service for service in services if name_service(service) == service] == []


def test_verdict_contains_visitor_impact(tmp_path: Path) -> None:
    write_drill(tmp_path, "sql-power")
    verdict = json.loads((tmp_path / report.VERDICT).read_text())
    record = History.read(tmp_path)
    assert DrillVerdict(**verdict).visitors == measure_impact(record, evaluate_record(record))
    assert verdict["visitors"]["sentence"].endswith("of 105 s allowed; nothing took over.")
    assert create_verdict(drill="of an earlier version").visitors is None


@pytest.mark.parametrize("name", LOST)
def test_result_fits_80_columns_and_has_a_page(name: str, tmp_path: Path) -> None:
    write_drill(tmp_path, name)
    record = History.read(tmp_path)
    lines = report.format_result(record, evaluate_record(record)).splitlines()
    assert lines[0].startswith("Visitors ")
    assert max(len(line) for line in lines if not line.startswith(("Report: ", "Repeat: "))) <= report.COLUMNS
    assert lines[-2:] == [f"Report: {tmp_path}/report.html", f"Repeat: {record.header.command}"]
    page = (tmp_path / report.PAGE).read_text()
    assert f"<h1>{lines[0]}" in page
    assert record.header.command in page
    assert (tmp_path / report.PICTURE).stat().st_size < 100_000
