"""Results of each kind for `haproof compare`, written by the product's own code from made-up measurements."""

import json
import shutil
from functools import cache
from pathlib import Path
from unittest import mock
from xml.etree import ElementTree

from typer.testing import CliRunner

from certificate.history.figures import FRONT_PAGE, RECOVERY_TIME, collect_scenario_figures
from certificate.history.setup import Setup
from certificate.output import attestation
from certificate.output.evidence import write_reports
from certificate.record import Record
from chaos import baseline
from chaos.evaluation import report
from chaos.record.history import FILE, ProbeResult, StoredItem, WriteResult
from haproof.commands.main import app
from haproof.compare.output import HEADLINES
from load.capacity.result import NO_FAULT, CapacityResult, CapacitySearch, TrialRecord
from load.capacity.search import Phase
from load.results import record
from tests.support.drill_records import Loss, create_record

SAMPLES = Path(__file__).parents[1] / "samples"
SITE, SERVICES = ("vip", "page/vip"), ("vip", "page/vip", "write/post")
USUAL = (Loss(SITE, 0.2, 20, (1, 3)),)
LOST_POSTS = Loss(("write/post",), -8, 6, how="lost")
OBJECTIVE = {"p95_ms": 1000.0, "failed_max": 0.01}


def compare(*options):
    """Compare the folders `before` and `after`; the exit code and the JSON. The four formats must agree."""
    words = ["compare", "before", "after", "--markdown=summary.md", "--junit=junit.xml", *options]
    text, data = (CliRunner().invoke(app, [*words, *more], catch_exceptions=False) for more in ((), ("--json",)))
    answer, suite = json.loads(data.stdout), ElementTree.parse("junit.xml").find("testsuite")
    headline = "Error." if "error" in answer else f"{HEADLINES[answer['result']]}."
    junit_code = 1 if int(suite.get("failures")) else 3 if int(suite.get("errors")) else 0
    assert (text.exit_code, junit_code) == (data.exit_code, 3 if "error" in answer else data.exit_code)
    assert Path("summary.md").read_text().startswith(f"## haproof: {headline}\n")
    assert text.stdout.partition("\n")[0] == ("" if "error" in answer else headline)
    assert max(map(len, text.stdout.split("\n"))) <= 80
    return data.exit_code, answer | {"text": text.stdout}


def list_figures(answer, result):
    return [row["name"] for row in answer["figures"] if row["result"] == result]


@cache
def create_events(drill, losses):
    return create_record(drill, losses, services=SERVICES).events


def write_record(folder, losses=USUAL, drill="worker-power", until_s=None):
    """With `until_s`, the record ends there, as after a power cut of the computer that ran the drill."""
    events = create_events(drill, losses)
    if until_s:
        events = [one for one in events if not isinstance(one, StoredItem)]
        events = [one for one in events if getattr(one, "at_s", getattr(one, "intended_s", 0)) < until_s]
    (folder := Path(folder)).mkdir(parents=True)
    for event_file in (FILE, "probes.jsonl", "writes.jsonl"):
        names = {ProbeResult: "probes.jsonl", WriteResult: "writes.jsonl"}
        own = (one for one in events if names.get(type(one), FILE) == event_file)
        (folder / event_file).write_text("".join(f"{one.model_dump_json()}\n" for one in own))
    return folder


def write_drill(folder, losses=USUAL, drill="worker-power"):
    """With its verdict. Drawing the timeline would take longer than all else."""
    with mock.patch.object(report, "render_svg", return_value="<svg></svg>"):
        report.write_report(folder := write_record(folder, losses, drill))
    return folder


def write_kept_drill(folder, losses=USUAL):
    """As `chaos run` leaves it."""
    with mock.patch.object(baseline, "Archive") as archive:
        archive.of_user().__enter__().find_slower.return_value = 0, ()
        baseline.keep(folder := write_drill(folder, losses), Setup(versions={"kubelet": "v1.30.1"}))
    return folder


def edit_json(file, edit):
    data = json.loads(Path(file).read_text())
    edit(data)
    Path(file).write_text(json.dumps(data))


def write_certificate(folder, losses=USUAL, checks=({},), figures=None, **changes):
    """A signed one with a drill, and with a scenario for each of `checks`, which change its fields."""
    stored, folder = Record.read(SAMPLES / "certificate-4"), Path(folder)
    write_drill(folder / "drills/worker-power", losses)
    (drill,) = stored.scenarios
    scenarios = (
        drill.model_copy(update={"evidence": ("drills/worker-power/verdict.json",)}),
        *(drill.model_copy(update={"name": f"Check {number}", **one}) for number, one in enumerate(checks)),
    )
    figures = {FRONT_PAGE: 50.0, RECOVERY_TIME: 90.0} if figures is None else figures
    changes |= {"scenarios": scenarios, "figures": collect_scenario_figures(scenarios, folder) | figures}
    write_reports(folder, stored.model_copy(update=changes))
    shutil.copy(SAMPLES / "certificate-4/environment.toml", folder)
    attestation.sign(folder, attestation.ensure_own_key())
    return folder


def create_header(**changes):
    fields = {"environment": "home", "url": "http://127.0.0.1/", "command": "haproof load run", "workers": 1}
    fields |= {"began": "2026-01-01T00:00:00Z", "segments": ((10, 30, 30),), "weights": {"read": 1.0}}
    return record.RecordHeader(**fields | {"objective": OBJECTIVE} | changes)


def write_load_test(folder, kinds=None, failing=(), **header):
    """300 visitors. `kinds` has the seconds of each request, by its name; `failing` has a name and a number."""
    kinds = kinds or {"page": [0.1] * 300, "asset": [0.004] * 9000}
    counters, failing = record.LoadCounters(), dict(failing)
    for number in range(300):
        counters.count_visitor(number / 30)
    for name, times_s in kinds.items():
        for number, took_s in enumerate(times_s):
            at_s = 10 * number / len(times_s)
            counters.count_request(name, at_s, at_s + took_s, "HTTP 500" * (number < failing.get(name, 0)))
    (folder := Path(folder)).mkdir(parents=True)
    record.write(folder / record.FILE, [create_header(**header), *counters.lines(), record.End()])
    return folder


def create_search(rate, *, has_miss=True, hold_s=120.0, **fields):
    times = {"requests_rate": rate, "mean_ms": 50.0, "p95_ms": 90.0, "folder": "01"}
    held = [TrialRecord(rate=rate, misses="", phase=Phase.HOLD, duration_s=hold_s, **times)] if rate else []
    missed = [TrialRecord(rate=1.1 * rate + 0.5, misses="too slow", phase=Phase.CLIMB, **times)] if has_miss else []
    return CapacitySearch(**{"condition": NO_FAULT, "trials": (*missed, *held)} | fields)


def write_capacity(folder, *searches, **fields):
    (folder := Path(folder)).mkdir(parents=True)
    CapacityResult(header=create_header(), searched=searches or (create_search(40),), **fields).keep(folder)
    return folder
