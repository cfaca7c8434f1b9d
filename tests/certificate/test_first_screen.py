"""What a reader sees without a click: every loss, each reason once, and which figures are in doubt."""

import re
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from certificate.output.page import render_certificate
from certificate.output.terminal import write_outcome
from certificate.record import TOO_SLOW, MachineRecord, Notice, Record
from certificate.worst_loss import describe_lost_writes
from chaos.evaluation.report import build_verdict, format_result
from common.verdict import Verdict
from results.drill_verdict import summarize_writes
from tests.support.drill_records import DATA, EDITORS, PAGES, READERS, SITE, Loss, create_verdict
from tests.support.planned_records import built, judge

STORED = Record.read(Path(__file__).parents[1] / "samples/certificate-3")


def run_drill(env, name, *losses, services=PAGES, edit=list, recovery_s=60, loss_window_s=0.0):
    plan = replace(built(env, name).changed(recovery_s=recovery_s), loss_window_s=loss_window_s)
    return judge(replace(plan, intervals_s={one: plan.intervals_s[one] for one in services}, edit=edit), *losses)


def overload(events):
    full = {"kind": "pressure", "cpu_wait_percent": 97, "began_s": 10, "at_s": 130}
    return [*events, full, full | {"machine": "srvdbm01"}]


def show(folder, *drills):
    """The text of the page before its promises, with all lines closed; and the last lines in the terminal."""
    scenarios, machines = [], {}
    for drill in drills:
        name, finding = drill.history.header.drill, drill.result.finding
        (folder / name).mkdir()
        build_verdict(drill.history, drill.result).write(folder / name / "verdict.json")
        fields = {"name": name, "tags": ("drill",), "verdict": finding.verdict, "reason": finding.reason}
        fields |= {"promises": tuple(row.promise.id for row in STORED.promises if row.promise.built)}
        scenarios.append(STORED.scenarios[0].model_copy(update=fields | {"evidence": (f"{name}/verdict.json",)}))
        machines |= drill.history.header.roles
    boxes = [MachineRecord(name=name, role=role, addresses={}, state="running") for name, role in machines.items()]
    changes = {"scenarios": scenarios, "machines": boxes, "writes": describe_lost_writes(scenarios, folder)}
    record, terminal = STORED.model_copy(update=changes).with_computed_verdicts(), Mock()
    page = render_certificate(record, folder)
    (folder / "certificate.html").write_text(page)
    closed = re.sub(r"(?s)</summary>.*?</details>|<style.*?</style>", "", page.partition('id="promises"')[0])
    write_outcome(terminal, record)
    lines = " ".join(call.args[0] for call in terminal.write_line.call_args_list)
    return " ".join(re.sub(r"<[^>]+>", " ", closed).split()), " ".join(lines.split()), record


def test_writes_that_an_old_record_excuses_stand_beside_the_verdict(tmp_path):
    writes = ("write/row", "write/post")
    losses = Loss(writes, -1.95, 1.9, how="lost"), Loss((*PAGES, *DATA, *EDITORS), 0.2, 60)
    drill = run_drill("lab", "everything-off", *losses, services=(*PAGES, *writes), loss_window_s=2.0)
    page, terminal, record = show(tmp_path, drill)
    lost = "1 post and 19 database rows lost in everything-off (newer than the last checkpoint)"
    assert drill.word == "passed"
    assert all(lost in text for text in (page, terminal, record.verdict_line))
    assert page.index(lost) < page.index("Fails by design")


@pytest.mark.parametrize(
    ("verdict", "found", "line"),
    [
        ("proven", {}, "none lost in 1 passed drill"),
        ("inconclusive", {}, ""),
        ("refuted", {"lost": ["a"], "unsaved": ["b"]}, "2 posts lost in it"),
        ("refuted", {"corrupted": ["a"], "duplicated": ["b"]}, "1 post changed, 1 post duplicated in it"),
    ],
)
def test_no_loss_is_claimed_only_for_drills_that_passed(verdict, found, line):
    assert summarize_writes([create_verdict(drill="it", verdict=verdict, writes={"post": found})]) == line


def test_slow_computer_is_named_once_and_its_figures_are_in_doubt(tmp_path):
    drill = run_drill("lab", "worker-power", Loss(SITE, 0.2, 100), edit=overload)
    page, terminal, record = show(tmp_path, drill)
    assert record.scenarios[0].verdict is Verdict.INCONCLUSIVE
    assert (page.count(TOO_SLOW), terminal.count(TOO_SLOW)) == (1, 1)
    assert re.search(r"Inconclusive: P\d+, P\d+\. Not tested: M1\.", page)
    assert "in doubt: site down 100 s" in page
    assert "Until the machine is back" not in page
    assert "CPU wait" not in page + terminal


def test_reason_of_several_promises_is_given_once(tmp_path):
    drill = run_drill("lab", "worker-power", Loss(SITE, 0.2, 100))
    head = show(tmp_path, drill)[0].partition("What visitors notice when")[0]
    assert head.count(drill.result.finding.reason) == 1
    assert re.search(r"\(P\d+; also P\d+\)", head)


def test_readers_get_one_line_with_their_worst_case(tmp_path):
    slow = [Loss(READERS, 0.2, 3, how="slow", delay_s=2.5 + number, number=number) for number in (0, 1)]
    drill = run_drill("cached", "data-node-power", *slow, services=(*PAGES, *READERS), recovery_s=10)
    name = drill.result.faults[1].targets[0]
    assert f"cached pages At worst slow pages, 3.5 s, without {name}. The table" in show(tmp_path, drill)[0]


def test_wait_of_editors_is_in_the_summary_and_passes_above_its_limit_with_a_word(tmp_path):
    drill = run_drill("cached", "connector-power", Loss(EDITORS, 0.2, 66, how="wait"), services=(*PAGES, *EDITORS))
    posts = next(one for one in drill.result.services if one.name == "write/post")
    assert (drill.word, posts.down_s > posts.down_allowed_s) == ("passed", True), posts.down_s
    assert "Editors In connector-power, editors could not write for 6" in show(tmp_path, drill)[0]
    assert "s passes, as each outage is measured to ± 1.50 s" in format_result(drill.history, drill.result)
    assert "s passes, as each outage" in (tmp_path / "certificate.html").read_text()


def test_no_result_is_cut_off_in_the_terminal():
    losses = Loss(("origin",), 0.2, 100), Loss(("origin",), 105, 15, (1, 3))
    drill = run_drill("cached", "worker-power", *losses, services=("origin", "api/write"), edit=overload)
    assert "…" not in format_result(drill.history, drill.result)


def test_page_says_where_haproof_helped(tmp_path):
    moved = {"kind": "seen", "subject": "help", "state": "it moved <a> replica", "at_s": 0}
    page = show(tmp_path, run_drill("lab", "worker-power", edit=lambda events: [*events, moved]))[0]
    assert "gets no such help It moved &lt;a&gt; replica. worker-power" in page


def test_page_states_the_resolution_of_the_measurement(tmp_path):
    show(tmp_path, run_drill("lab", "worker-power", services=(*PAGES, "write/post")))
    page = (tmp_path / "certificate.html").read_text()
    assert "<b>1 s</b>: pages, public; pages, LAN</li><li><b>1.5 s</b>: posts by editors" in page


def test_first_screen_has_six_rows_and_the_page_loses_none(tmp_path):
    record = show(tmp_path, run_drill("lab", "worker-power", Loss(SITE, 0.2, 100), services=(*PAGES, *EDITORS)))[2]
    warnings = [Notice(subject=str(number), text=f"disk {number} fills up") for number in range(8)]
    details = {"page_cache": "Two caches.", "nas": "One NAS.", "shared_parts": ("One switch.",), "warnings": warnings}
    page = render_certificate(record.model_copy(update=details), tmp_path)
    head, _, rest = page.partition("</dl>")
    labels = re.findall("<dt>(.*?)</dt>", head)
    assert (len(labels), labels[0], labels[-2:]) == (6, "Broken", ["Takes WordPress down", "Not tested"])
    assert f'<a href="#more">and {rest.count("fills up")} more below</a>' in head
    assert all(page.count(text) == 1 for text in ("Two caches.", "One NAS.", "One switch.", "Disk 7 fills up"))


def test_drill_without_a_fault_has_its_name(tmp_path):
    drill = run_drill("lab", "worker-power", edit=lambda events: [one for one in events if one["kind"] != "fault"])
    assert "worker-power no fault was injected" in show(tmp_path, drill)[0]


def test_page_lists_both_attempts_of_a_repeated_drill(tmp_path):
    first = {"kind": "seen", "subject": "first-attempt", "state": "the probes were late", "at_s": 0}
    page = show(tmp_path, run_drill("lab", "worker-power", edit=lambda events: [*events, first]))[0]
    assert "Repeated worker-power : the first attempt was inconclusive: the probes were late. The second" in page
