"""The status line during a drill."""

from pathlib import Path

from chaos.progress import CurrentFailures, DowntimeTracker
from chaos.record.history import Phase, ProbeResult
from chaos.record.tail import Tail


def create_probe(service: str, at_s: float, error: str = "") -> ProbeResult:
    return ProbeResult(service=service, intended_s=at_s, started_s=at_s, ended_s=at_s, error=error)


def test_failing_services_are_named() -> None:
    failures = CurrentFailures()
    failures.read([create_probe("vip", 1), create_probe("sql", 1)])
    assert failures.describe(2) == "preparation: nothing fails"
    failures.read([Phase(name="fault", at_s=7)])
    failures.read(
        [create_probe("vip", 8, "x"), create_probe("sql", 8, "x"), create_probe("sql", 8.5), create_probe("sql", 9)]
    )
    assert failures.describe(10) == "fault: site, LAN: down for 9 s; database reads: 1 of 3 failed"


def test_old_failures_are_dropped() -> None:
    failures = CurrentFailures()
    failures.read([create_probe("vip", 1, "x"), create_probe("vip", 9)])
    assert failures.describe(10) == "preparation: nothing fails"


def test_site_is_down_while_no_visitor_is_served() -> None:
    tracker = DowntimeTracker(("vip", "page/vip"))
    assert tracker.longest(0) == ("", 0)
    tracker.read(
        [create_probe("vip", 5), create_probe("page/vip", 5), create_probe("sql", 5), create_probe("sql", 90, "x")]
    )
    tracker.read(
        [
            create_probe("vip", 40, "x"),
            create_probe("vip", 41),
            create_probe("vip", 42, "x"),
            create_probe("page/vip", 30, "x"),
        ]
    )
    assert tracker.longest(0) == ("page/vip", 25), "some visitors were served at the address at 41 s"
    assert tracker.longest(20) == ("page/vip", 10), "the fault started at 20 s"


def test_incomplete_line_is_read_after_it_is_complete(tmp_path: Path) -> None:
    tail, line = Tail(tmp_path / "probes.jsonl"), create_probe("vip", 1, "ü\u2028").model_dump_json() + "\n"
    assert tail.read() == []
    with tail.file.open("w") as file:
        file.write(line + line[:20])
        file.flush()
        assert len(tail.read()) == 1
        file.write(line[20:])
    assert len(tail.read()) == 1
