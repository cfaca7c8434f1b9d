"""Evaluation of drill records, which the functions at the top create."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import chain
from pathlib import Path

import pytest
from typer.testing import CliRunner

from chaos.evaluation.drill import evaluate_record
from chaos.evaluation.loss import is_delay_only
from chaos.evaluation.outages import Outage
from chaos.evaluation.visitors import measure_rounds
from chaos.record.history import (
    CPU_TIME,
    CPU_TIME_TAKEN,
    FILE,
    Aborted,
    DrillHeader,
    Event,
    EventWriter,
    FaultEvent,
    History,
    HistoryError,
    Phase,
    ProbeResult,
    StateChange,
    StoredItem,
    TimeLimit,
    WriteResult,
)
from common.verdict import Verdict
from haproof.commands.chaos import app

SERVICES = ("vip", "sql", "ndb", "nfs", "public", "pod/a", "pod/b", "page/vip", "page/public")
INTERVALS_S = dict.fromkeys(SERVICES, 0.1)
HEADER = DrillHeader(drill="d", environment="lab", seed=1, command="python -m chaos", at_s=0.0, intervals_s=INTERVALS_S)
PHASES: Sequence[tuple[str, float]] = (
    ("steady", 0.0), ("fault", 10.0), ("redundancy", 31.0), ("afterwards", 33.0), ("verification", 36.0), ("end", 40.0),
)  # fmt: skip
DOWN = (12.0, 18.0)


def power_cut(inject_s: float = 11.9, healed_s: float | None = 30.0) -> list[Event]:
    """Return the events of one power cut, from its injection until it is undone."""
    moments = {"inject": inject_s, "injected": inject_s + 0.2}
    if healed_s is not None:
        moments |= {"heal": healed_s - 0.3, "healed": healed_s}
    return [
        FaultEvent.model_validate({"step": step, "name": "power cut", "targets": ("srvdbm01",), "at_s": at_s})
        for step, at_s in moments.items()
    ]


def probes(service: str, down: tuple[float, float] | None = DOWN, until_s: float = 40.0) -> Iterable[ProbeResult]:
    """Return ten probes per second; those in the `down` interval fail."""
    for number in range(int(until_s * 10)):
        at_s = number / 10
        failed = down is not None and down[0] <= at_s < down[1]
        yield ProbeResult(
            service=service,
            intended_s=at_s,
            started_s=at_s,
            ended_s=at_s + 0.01,
            error="TimeoutError" if failed else "",
        )


def create_probes_with_gap(service: str, since_s: float, until_s: float) -> list[ProbeResult]:
    return [probe for probe in probes(service, None) if not since_s <= probe.intended_s < until_s]


def writes(*names: str, error: str = "") -> list[WriteResult]:
    return [
        WriteResult(item_type="row", name=n, digest=n, intended_s=5.0, started_s=5.0, ended_s=5.1, error=error)
        for n in names
    ]


def stored_rows(*names: str, digest: str = "") -> list[StoredItem]:
    """Return the rows that the target still has after the drill."""
    return [StoredItem(item_type="row", name=name, digest=digest or name) for name in names]


def history(*events: Iterable[Event], phases: Sequence[tuple[str, float]] = PHASES, **header: object) -> History:
    """Return a record; `header` replaces values of its header."""
    phase_events = [Phase.model_validate({"name": name, "at_s": at_s}) for name, at_s in phases]
    recorded = [*chain.from_iterable(events)]
    probed = {event.service for event in recorded if isinstance(event, ProbeResult)}
    header = {"intervals_s": {service: INTERVALS_S[service] for service in probed & {*SERVICES}}} | header
    return History([HEADER.model_copy(update=header), *phase_events, *recorded])


def to_text(record: History) -> str:
    """Return the content of the record's file."""
    return "".join(f"{event.model_dump_json()}\n" for event in record.events)


def budget(seconds: float, service: str = "vip", **fields: float | str) -> list[Event]:
    return [TimeLimit.model_validate({"layer": service, "seconds": seconds, "formula": "4 x 1.5 s", **fields})]


def test_outage_within_budget_passes() -> None:
    result = evaluate_record(history(power_cut(), probes("vip"), budget(7), writes("a", "b"), stored_rows("a", "b")))
    assert result.finding.verdict is Verdict.PROVEN
    assert result.services[0].restored_s == pytest.approx(6.1, abs=0.15)
    assert result.redundant_s == pytest.approx(3.0)


def test_outage_beyond_budget_fails_with_measured_and_allowed_time() -> None:
    result = evaluate_record(history(power_cut(), probes("vip"), budget(4)))
    assert result.finding.verdict is Verdict.REFUTED
    assert "site, LAN: back after 6.1 s (± 0.10 s), 4.0 s allowed" in result.finding.reason


@pytest.mark.parametrize("limit", [budget(60), []])
def test_service_that_never_recovers_fails_with_or_without_limit(limit: list[Event]) -> None:
    result = evaluate_record(history(power_cut(), probes("vip", (12, 41)), limit))
    assert result.finding.verdict is Verdict.REFUTED
    assert result.finding.reason == ("site, LAN: when the target was healthy again, no request succeeded: TimeoutError")


def test_outage_that_begins_at_end_of_record_is_inconclusive() -> None:
    """The budget is not used up, and the record does not show whether the service recovered."""
    result = evaluate_record(history(power_cut(), probes("vip", (35, 41)), budget(60)))
    assert result.finding.verdict is Verdict.INCONCLUSIVE
    assert result.finding.reason == "site, LAN: still unavailable when the drill ended"


def test_replica_that_moved_to_another_worker_need_not_recover() -> None:
    result = evaluate_record(history(power_cut(), probes("vip", None), probes("pod/a", (12, 41)), budget(0)))
    assert result.finding.verdict is Verdict.PROVEN


def failed_probes(*down: tuple[float, float], share: int = 1, service: str = "vip") -> list[ProbeResult]:
    """Return probes; during these outages, every `share`-th one fails."""
    return [
        probe.model_copy(update={"error": "TimeoutError"})
        if number % share == 0 and any(since_s <= probe.intended_s < until_s for since_s, until_s in down)
        else probe
        for number, probe in enumerate(probes(service, None))
    ]


@pytest.mark.parametrize(
    ("budgets", "down", "reason"),
    [
        (budget(7), [(12, 18)], ""),
        # The heal starts at 29.7 s. Each outage is within the budget, but both together are not.
        (budget(7), [(12, 18), (30, 35)], "failing, before and after the repair, for 10.8 s"),
        (budget(7, second_outage_s=5.5), [(12, 18), (30, 35)], ""),
        (budget(20, during_fault_s=18), [(12, 29)], ""),
        (
            budget(20, during_fault_s=18),
            [(12, 13), (34, 35)],
            "after the repair, back after 5.3 s (± 0.10 s), 2.0 s allowed",
        ),
        (budget(20, second_outage_s=6), [(34, 35)], ""),
        # The service recovers 8.3 s after the heal, but was down for only 2 s.
        (budget(3, second_outage_s=3), [(36, 38)], ""),
        (
            budget(3, second_outage_s=3, full_outage_s=9),
            [(32, 37)],
            "after the repair, failing for 5.0 s (± 0.10 s), 3.0 s allowed",
        ),
        (budget(20, full_outage_s=5), [(12, 18)], "unavailable for 6.0 s (± 0.10 s), 5.0 s allowed"),
        (budget(20, full_outage_s=0), [(12, 18)], "unavailable for 6.0 s (± 0.10 s); no outage is allowed"),
        (budget(20, full_outage_s=5), [(12, 16), (30, 34)], "unavailable, before and after the repair, for 8.0 s"),
        (budget(20, full_outage_s=5, second_outage_s=5), [(12, 16), (30, 34)], ""),
    ],
)
def test_outages_before_and_after_repair_have_own_and_common_budgets(
    budgets: list[Event], down: list[tuple[float, float]], reason: str
) -> None:
    result = evaluate_record(history(power_cut(), failed_probes(*down), budgets))
    assert result.finding.verdict is (Verdict.REFUTED if reason else Verdict.PROVEN)
    assert reason in result.finding.reason


@pytest.mark.parametrize(
    ("down", "taken_s", "verdict"),
    [
        ([(12, 18)], (13.0, 18.0), Verdict.INCONCLUSIVE),
        ([(12, 18)], (13.0, 17.0), Verdict.REFUTED),  # it still failed with its CPU time, after the limit
        ([(12, 18)], (16.5, 20.0), Verdict.REFUTED),  # most of the outage has another reason
        ([(12, 18), (25, 27)], (24.0, 28.0), Verdict.REFUTED),
        ([(12, 15), (25, 27)], (24.0, 28.0), Verdict.INCONCLUSIVE),
    ],
)
def test_outage_while_other_machines_take_cpu_time_is_inconclusive(
    down: list[tuple[float, float]], taken_s: tuple[float, float], verdict: Verdict
) -> None:
    states = zip((0.0, *taken_s), ("available", CPU_TIME_TAKEN, "available"), strict=True)
    cpu_states = [StateChange(subject=CPU_TIME, state=state, at_s=at_s) for at_s, state in states]
    result = evaluate_record(history(power_cut(), failed_probes(*down), budget(4), cpu_states))
    assert result.finding.verdict is verdict
    assert ("took CPU time from this computer" in result.finding.reason) == (verdict is Verdict.INCONCLUSIVE)


def test_partial_outage_does_not_use_full_outage_budget() -> None:
    record = history(power_cut(), failed_probes((12, 29), share=3), budget(20, full_outage_s=5))
    assert evaluate_record(record).finding.verdict is Verdict.PROVEN
    assert [outage.total for outage in evaluate_record(record).services[0].outages] == [False]


def test_each_round_has_the_full_budget() -> None:
    faults = [*power_cut(11.0, 16.0), *power_cut(22.0, 27.0)]
    result = evaluate_record(history(faults, failed_probes((11.1, 15), (22.1, 26)), budget(4.5)))
    assert result.finding.verdict is Verdict.PROVEN


def test_each_machine_has_its_own_budget() -> None:
    """The longer budget of the other machine does not count."""
    first_fault = [event.model_copy(update={"targets": ("srv-nfs01",)}) for event in power_cut(11.0, 16.0)]
    faults = [*first_fault, *power_cut(22.0, 27.0)]
    vip_probes = failed_probes((11.1, 15), (22.1, 26))
    for limits in ((4.5, 4.5), (4.5, 2.0), (2.0, 20.0)):
        budgets = [*budget(limits[0], machine="srv-nfs01"), *budget(limits[1], machine="srvdbm01")]
        record = history(faults, vip_probes, budgets)
        result = evaluate_record(record)
        assert result.finding.verdict is (Verdict.PROVEN if min(limits) == 4.5 else Verdict.REFUTED)
        impacts = measure_rounds(record, result)
        assert [(impact.machines, impact.worst and impact.worst.allowed_s) for impact in impacts] == [
            (("srv-nfs01",), limits[0]),
            (("srvdbm01",), limits[1]),
        ]


@pytest.mark.parametrize(
    ("change", "is_measured"),
    [
        (lambda probe: probe, True),
        (lambda probe: probe.model_copy(update={"error": "OSError: [Errno 24] Too many open files"}), False),
        (lambda _: None, False),
    ],
    ids=["served", "not sent", "not recorded"],
)
def test_doubt_about_one_round_does_not_hide_what_another_one_measured(change, is_measured):
    probes = [change(probe) if 12 <= probe.intended_s < 19 else probe for probe in failed_probes((22.1, 26))]
    taken = [StateChange(subject=CPU_TIME, state=CPU_TIME_TAKEN, at_s=22.0)]
    record = history(power_cut(11.0, 16.0), power_cut(22.0, 27.0), filter(None, probes), budget(1), taken)
    result = evaluate_record(record)
    first, second = measure_rounds(record, result)
    assert result.finding.verdict is Verdict.INCONCLUSIVE
    assert (first.worst and str(first.worst)) == ("visitors notice nothing" if is_measured else None)
    assert second.worst.down_s == pytest.approx(3.9, abs=0.2)


def test_slow_page_is_tolerated_longer_than_slow_response() -> None:
    def evaluate_delay(service: str) -> Verdict:
        delayed_probes = [
            probe.model_copy(update={"ended_s": max(probe.ended_s, 18.0)}) if 12 <= probe.intended_s < 18 else probe
            for probe in probes(service, None)
        ]
        record = history(power_cut(), delayed_probes, budget(0, service))
        return evaluate_record(record).finding.verdict

    assert evaluate_delay("vip") is Verdict.REFUTED
    assert evaluate_delay("page/vip") is Verdict.PROVEN


def test_slow_post_is_tolerated_as_long_as_slow_page() -> None:
    slow_post = Outage("write/post", 12.0, 17.0, 0.1, total=True, requests=1, failed=0, errors=())
    assert is_delay_only(slow_post, 40.0)
    assert not is_delay_only(replace(slow_post, ended_s=23.0), 40.0)
    assert not is_delay_only(replace(slow_post, service="write/row"), 40.0)


@pytest.mark.parametrize(("recovered_s", "verdict"), [(20.0, Verdict.PROVEN), (22.0, Verdict.REFUTED)])
def test_page_request_that_fault_interrupts_belongs_to_outage(recovered_s: float, verdict: Verdict) -> None:
    """On a busy machine, a request started 1.5 s before the fault, which interrupted it and the later ones."""
    page_probes = [
        probe.model_copy(update={"error": "OSError: HTTP 530", "ended_s": max(12.0, probe.ended_s)})
        if 10.5 <= probe.intended_s < recovered_s
        else probe.model_copy(update={"ended_s": probe.intended_s + (1.4 if probe.intended_s == 5.0 else 0.3)})
        for probe in probes("page/public", None)
    ]
    phases = [("steady", 0.0), ("fault", 11.9), *PHASES[2:]]
    service = evaluate_record(history(page_probes, power_cut(), budget(8.5, "page/public"), phases=phases)).services[0]
    assert (service.name, service.finding.verdict) == ("page/public", verdict), service.finding.reason
    assert service.restored_s == pytest.approx(recovered_s - 11.9, abs=0.2)


def test_flapping_service_is_down_until_last_failure() -> None:
    flapping_probes = [
        probe.model_copy(update={"error": "TimeoutError"}) if 12 <= probe.intended_s < 26 and probe.intended_s % 4 < 2
        else probe
        for probe in probes("vip", None)
    ]  # fmt: skip
    result = evaluate_record(history(power_cut(), flapping_probes, budget(4)))
    assert len(result.services[0].outages) == 4
    assert result.finding.verdict is Verdict.REFUTED


@pytest.mark.parametrize(
    ("stored_items", "reason"),
    [
        (stored_rows("a"), "1 of 2 writes (row) acknowledged and lost: b"),
        (stored_rows("a", "b", "b"), "found twice: b"),
        ([*stored_rows("a"), *stored_rows("b", digest="else")], "different content: b"),
    ],
)
def test_lost_duplicated_or_corrupted_write_fails(stored_items: list[StoredItem], reason: str) -> None:
    result = evaluate_record(history(power_cut(), probes("vip"), budget(7), writes("a", "b"), stored_items))
    assert result.finding.verdict is Verdict.REFUTED
    assert reason in result.finding.reason


def test_unacknowledged_write_may_be_missing() -> None:
    failed_writes = writes("c", "d", error="TimeoutError")
    result = evaluate_record(
        history(power_cut(), probes("vip"), budget(7), [*writes("a"), *failed_writes], stored_rows("a", "c"))
    )
    assert result.finding.verdict is Verdict.PROVEN
    assert result.writes[0].failed_s == (5.0, 5.0)
    partial_write_result = evaluate_record(
        history(
            power_cut(),
            probes("vip"),
            [*writes("a"), *failed_writes],
            stored_rows("a"),
            stored_rows("c", digest="half"),
        )
    )
    assert partial_write_result.finding.verdict is Verdict.PROVEN


@pytest.mark.parametrize(
    ("events", "reason"),
    [
        ([probes("vip")], "nothing was tested"),
        ([power_cut(healed_s=None), probes("vip")], "never undone"),
        ([power_cut()[:1], probes("vip")], "was not completed"),
        ([power_cut()], "nothing was probed"),
        ([power_cut(), probes("vip", None, until_s=3)], "too few"),
        ([power_cut(), probes("vip", (2.0, 3.0))], "failed before"),
        ([power_cut(), probes("sql"), budget(7)], "site, LAN: never probed"),
        (
            [power_cut(), probes("vip", None, until_s=11), budget(7)],
            "site, LAN: not probed for 24.1 s from 11.9 s on",
        ),
        ([power_cut(), probes("vip", until_s=29), budget(7)], "site, LAN: not probed for 7.1 s from 28.9 s on"),
        (
            [power_cut(), create_probes_with_gap("vip", 20, 25), budget(7)],
            "site, LAN: not probed for 5.1 s from 19.9 s on",
        ),
        ([power_cut(), probes("vip"), writes("a", error="OSError")], "none could be lost"),
        ([power_cut(), probes("vip"), [Aborted(reason="SSH was lost", at_s=39.0)]], "SSH was lost"),
    ],
)
def test_incomplete_record_is_inconclusive(events: list[Iterable[Event]], reason: str) -> None:
    result = evaluate_record(history(*events))
    assert result.finding.verdict is Verdict.INCONCLUSIVE
    assert reason in result.finding.reason


def test_drill_without_end_is_inconclusive() -> None:
    assert (
        evaluate_record(history(power_cut(), probes("vip"), phases=PHASES[:3])).finding.verdict is Verdict.INCONCLUSIVE
    )


def test_each_service_reports_why_drill_stopped_before_steady_phase() -> None:
    aborted = [Aborted(reason="nobody wrote yet", at_s=3.0)]
    (service,) = evaluate_record(history(probes("vip"), budget(1), aborted, phases=())).services
    assert service.finding.verdict is Verdict.INCONCLUSIVE
    assert "the drill stopped early: nobody wrote yet" in service.finding.reason


def test_unchecked_write_is_not_lost() -> None:
    result = evaluate_record(history(power_cut(), probes("vip"), writes("a", "b"), phases=PHASES[:-1]))
    assert result.writes[0].lost == ()
    assert result.writes[0].finding.verdict is Verdict.INCONCLUSIVE
    assert result.finding.verdict is Verdict.INCONCLUSIVE


def test_aborted_drill_fails_when_budget_is_exceeded() -> None:
    aborted = [Aborted(reason="Ctrl-C", at_s=39.0)]
    assert evaluate_record(history(power_cut(), probes("vip"), budget(1), aborted)).finding.verdict is Verdict.REFUTED


def test_aborted_drill_within_budget_is_inconclusive() -> None:
    aborted = [Aborted(reason="Ctrl-C", at_s=39.0)]
    result = evaluate_record(history(power_cut(), probes("vip"), budget(7), aborted))
    assert result.services[0].finding.verdict is Verdict.INCONCLUSIVE
    assert "the drill stopped early: Ctrl-C" in result.services[0].finding.reason


@pytest.mark.parametrize(
    ("heal_times_s", "down", "reason"),
    [
        ({"heal": 19.0, "healed": 30.0}, (12.0, 30.0), None),
        ({"heal": 19.0, "healed": 90.0}, (12.0, 38.0), None),  # the limit had passed before the repair was slow
        ({"heal": 19.0}, (12.0, 99.0), "but power cut of srvdbm01 was never undone"),
    ],
)
def test_outage_prolonged_by_healer_is_inconclusive(
    heal_times_s: dict[str, float], down: tuple[float, float], reason: str | None
) -> None:
    fault_events = power_cut(healed_s=None)
    for step, at_s in heal_times_s.items():
        fault_events.append(fault_events[0].model_copy(update={"step": step, "at_s": at_s}))
    (vip,) = evaluate_record(history(fault_events, probes("vip", down), budget(7))).services
    assert vip.finding.verdict is (Verdict.INCONCLUSIVE if reason else Verdict.REFUTED)
    assert (reason or "site, LAN: back after") in vip.finding.reason


@pytest.mark.parametrize(
    ("failed_at_s", "verdict"),
    [
        ((39.0,), Verdict.PROVEN),
        ((36.0, 39.0), Verdict.REFUTED),
        ((38.9, 39.0), Verdict.PROVEN),  # the virtual address moved away and back
        ((38.8, 38.9, 39.0), Verdict.REFUTED),
    ],
)
def test_brief_loss_of_virtual_address_is_no_outage(failed_at_s: tuple[float, ...], verdict: Verdict) -> None:
    vip_probes = [
        probe.model_copy(update={"error": "ConnectionResetError"})
        if round(probe.intended_s, 2) in failed_at_s
        else probe
        for probe in probes("vip", None)
    ]
    result = evaluate_record(history(power_cut(), vip_probes, budget(0, "vip")))
    assert next(service for service in result.services if service.name == "vip").finding.verdict is verdict


def test_blocked_write_is_write_outage_while_reads_succeed() -> None:
    """One writer writes one row at a time."""
    rows = [
        WriteResult(
            item_type="row",
            name=str(number),
            digest="d",
            intended_s=max(number / 10, 18.4 if number > 120 else 0),
            started_s=max(number / 10, 18.4 if number > 120 else 0),
            ended_s=max(number / 10 + 0.005, 18.4 if number >= 120 else 0),
        )
        for number in range(400)
    ]
    stored_items = [StoredItem(item_type="row", name=row.name, digest="d") for row in rows]
    intervals_s = {"sql": 0.1, "write/row": 0.1}
    events = (power_cut(), probes("sql", None), rows, stored_items, budget(7, "write/row"))
    result = evaluate_record(history(*events, intervals_s=intervals_s))
    row_service = next(service for service in result.services if service.name == "write/row")
    assert [outage.probes_late for outage in row_service.outages] == [False]
    assert row_service.restored_s == pytest.approx(6.5, abs=0.2)
    assert result.finding.verdict is Verdict.PROVEN


def test_unfinished_write_is_outage_until_end_of_record() -> None:
    rows = [create_write(number / 10) for number in range(150)]
    hung_write = create_write(15.0).model_copy(update={"ended_s": 39.0, "error": "TimeoutError"})
    events = (power_cut(), [*rows, hung_write], budget(7, "write/row"))
    result = evaluate_record(history(*events, intervals_s={"write/row": 0.1}))
    assert result.services[0].restored_s == pytest.approx(40 - 11.9, abs=0.2)


def create_write(at_s: float) -> WriteResult:
    return WriteResult(
        item_type="row", name=f"at {at_s}", digest="d", intended_s=at_s, started_s=at_s, ended_s=at_s + 0.005
    )


@pytest.mark.parametrize(
    ("at_s", "may_lose_data", "down", "unsaved"),
    [
        (8.0, True, None, False),  # saved in an earlier checkpoint
        (10.5, True, None, True),
        (10.5, False, None, False),  # the fault loses no data
        (12.0, True, None, True),  # the fault is injected from 11.9 to 12.1 s
        (13.0, True, None, False),  # written after the fault, to a node that still has the data
        (13.0, True, (14.0, 18.0), True),  # the remaining nodes failed only at 14 s
        (20.0, True, (14.0, 18.0), False),
    ],
)
def test_only_writes_just_before_data_loss_may_be_unsaved(
    at_s: float, may_lose_data: bool, down: tuple[float, float] | None, unsaved: bool
) -> None:
    fault_events = [fault.model_copy(update={"may_lose_data": may_lose_data}) for fault in power_cut()]
    rows = [
        create_write(probe.intended_s).model_copy(update={"error": probe.error, "ended_s": probe.ended_s})
        for probe in probes("write/row", down)
    ]
    stored_items = [StoredItem(item_type="row", name=row.name, digest="d") for row in rows if row.name != f"at {at_s}"]
    record = history(fault_events, rows, stored_items, intervals_s={"write/row": 0.1}, loss_window_s=2.0)
    result = evaluate_record(record)
    assert bool(result.writes[0].unsaved) is unsaved
    assert bool(result.writes[0].lost) is not unsaved


def test_late_acknowledged_post_may_be_unsaved() -> None:
    """A post is stored before its response arrives, and may be lost in between."""
    fault_events = [fault.model_copy(update={"may_lose_data": True}) for fault in power_cut()]
    posts = [create_write(11.5), create_write(15.0)]
    posts[0] = posts[0].model_copy(update={"ended_s": 18.0})
    result = evaluate_record(history(fault_events, posts, probes("sql"), loss_window_s=2.0))
    assert (result.writes[0].unsaved, result.writes[0].lost) == (("at 11.5",), ("at 15.0",))


def test_upload_must_survive_data_loss_of_database() -> None:
    fault_events = [fault.model_copy(update={"may_lose_data": True}) for fault in power_cut()]
    missing_writes = [
        create_write(10.5).model_copy(update={"item_type": item_type}) for item_type in ("post", "upload")
    ]
    result = evaluate_record(history(fault_events, missing_writes, probes("sql"), loss_window_s=2.0))
    assert [(summary.item_type, len(summary.lost), len(summary.unsaved)) for summary in result.writes] == [
        ("post", 0, 1),
        ("upload", 1, 0),
    ]


def test_only_fault_that_loses_data_excuses_lost_writes() -> None:
    """NDB has no arbitrator: first the management node fails, then a data node."""
    second_fault = [fault.model_copy(update={"may_lose_data": True, "name": "hang"}) for fault in power_cut(20.0)]
    missing_writes = [create_write(12.0), create_write(19.0)]
    events = (power_cut(), second_fault, missing_writes, probes("sql"))
    result = evaluate_record(history(*events, loss_window_s=2.0))
    assert (result.writes[0].lost, result.writes[0].unsaved) == (("at 12.0",), ("at 19.0",))


def test_outage_is_attributed_to_innermost_failed_service() -> None:
    service_probes = [probes(service) for service in ("public", "vip", "pod/a", "sql", "ndb")]
    result = evaluate_record(history(power_cut(), *service_probes, probes("pod/b", None), probes("nfs", None)))
    causes = {service.name: service.causes for service in result.services}
    assert causes == {"public": (("ndb",),), "vip": (("ndb",),), "pod/a": (("ndb",),), "sql": (("ndb",),),
                    "ndb": (("ndb",),), "pod/b": (), "nfs": ()}  # fmt: skip


@pytest.mark.parametrize(
    ("write", "dependency"),
    [("write/row", "sql"), ("write/post", "vip"), ("write/upload", "nfs")],
)
def test_write_outage_is_attributed_to_failed_dependency(write: str, dependency: str) -> None:
    item_type = write.removeprefix("write/")
    write_results = [
        create_write(probe.intended_s).model_copy(
            update={"item_type": item_type, "error": probe.error, "ended_s": probe.ended_s}
        )
        for probe in probes(write)
    ]
    service_probes = [probes(service, DOWN if service == dependency else None) for service in ("vip", "sql", "nfs")]
    result = evaluate_record(
        history(power_cut(), write_results, *service_probes, intervals_s=INTERVALS_S | {write: 0.1})
    )
    assert {service.name: service.causes for service in result.services if service.outages} == dict.fromkeys(
        (write, dependency), ((dependency,),)
    )


def test_page_outage_is_attributed_to_database() -> None:
    service_probes = [probes(service) for service in ("page/public", "page/vip", "sql")]
    result = evaluate_record(history(power_cut(), *service_probes, probes("vip", None), probes("public", None)))
    assert {service.name: service.causes for service in result.services if service.outages} == dict.fromkeys(
        ("page/public", "page/vip", "sql"), (("sql",),)
    )


@pytest.mark.parametrize(
    ("states", "detected_s"),
    [
        ([("database", 5.0, "healthy"), ("database", 17.9, "down: srvdbm01")], 6.0),
        ([("machines", 5.0, "healthy"), ("machines", 12.9, "down: srvdbm01")], None),  # the hypervisor's report
        ([("site", 5.0, "healthy"), ("site", 12.9, "no answer: OSError"), ("site", 13.9, "HTTP 500")], None),
        ([("nodes", 5.0, "healthy"), ("nodes", 12.9, "no answer: ApiException"), ("nodes", 20.0, "healthy")], None),
        ([("announcer", 13.0, "srvk8s-worker02")], None),  # the first report is not a change
    ],
)
def test_detection_time_is_first_state_change_within_target(
    states: list[tuple[str, float, str]], detected_s: float | None
) -> None:
    state_changes = [StateChange(subject=subject, state=state, at_s=at_s) for subject, at_s, state in states]
    assert evaluate_record(history(power_cut(), probes("vip"), state_changes)).detected_s == (
        detected_s and pytest.approx(detected_s)
    )


def test_history_is_read_as_written(tmp_path: Path) -> None:
    expected = history(power_cut(), probes("vip"), budget(7), writes("a"), stored_rows("a"))
    drill_writer, probe_writer = EventWriter.into(tmp_path / FILE), EventWriter.into(tmp_path / "probes.jsonl")
    for event in expected.events:
        (probe_writer if isinstance(event, ProbeResult) else drill_writer).record(
            event, durable=isinstance(event, WriteResult)
        )
    drill_writer.close()
    probe_writer.close()
    with (tmp_path / "probes.jsonl").open("a") as file:
        file.write('{"kind":"probe","layer":"vi')
    assert evaluate_record(History.read(tmp_path)) == evaluate_record(expected)


def test_record_of_earlier_version_is_read(tmp_path: Path) -> None:
    faults = [fault.model_copy(update={"may_lose_data": True}) for fault in power_cut()]
    limit = budget(20, full_outage_s=5, during_fault_s=3, second_outage_s=6)
    expected = history(faults, probes("vip"), limit, writes("a"), stored_rows("a"))
    text = to_text(expected)
    earlier_keys = {"service": "layer", "item_type": "sort", "may_lose_data": "takes_data"}
    earlier_keys |= {"full_outage_s": "total_s", "during_fault_s": "held_s", "second_outage_s": "back_s"}
    for key, earlier in earlier_keys.items():
        assert f'"{key}":' in text
        text = text.replace(f'"{key}":', f'"{earlier}":')
    (tmp_path / FILE).write_text(text)
    assert History.read(tmp_path).events == expected.events


@pytest.mark.parametrize(
    ("seconds", "code", "output"),
    [(7, 0, "Result: passed\n"), (4, 1, "Result: failed: site, LAN: back after 6.1 s")],
)
def test_judge_command_evaluates_saved_history(tmp_path: Path, seconds: float, code: int, output: str) -> None:
    (tmp_path / FILE).write_text(to_text(history(power_cut(), probes("vip"), probes("sql"), budget(seconds))))
    result = CliRunner().invoke(app, ["judge", str(tmp_path)])
    assert result.exit_code == code, result.output
    assert output in result.output
    assert "UTC: power cut of srvdbm01\n" in result.output


def test_judge_command_rejects_folder_without_history(tmp_path: Path) -> None:
    assert CliRunner().invoke(app, ["judge", str(tmp_path)]).exit_code == 2


def test_existing_history_is_not_overwritten(tmp_path: Path) -> None:
    EventWriter.into(tmp_path / FILE).close()
    with pytest.raises(HistoryError, match="choose another folder"):
        EventWriter.into(tmp_path / FILE)


@pytest.mark.parametrize(
    ("text", "message"),
    [("", "expected one header"), ('{"kind":"probe"}\n', "line 1 is not an event"), ("x\ny\n", "line 1")],
)
def test_invalid_record_is_reported_with_line(tmp_path: Path, text: str, message: str) -> None:
    (tmp_path / FILE).write_text(text)
    with pytest.raises(HistoryError, match=message):
        History.read(tmp_path)


def test_full_disk_is_reported() -> None:
    with suppress(OSError), Path("/dev/full").open("w") as file, pytest.raises(HistoryError, match="No space left"):
        EventWriter(file).record(HEADER)
