"""What `haproof compare` could not read or compare stays in its answer, and so does each failure of the later runs."""

import json
import shutil
from pathlib import Path

import pytest

from certificate.record import Record
from common.verdict import Gap, Verdict
from load.capacity.result import WORKER_DOWN
from load.capacity.traffic import Traffic
from load.results.record import VISIT
from results.impact import VisitorLoss
from tests.compare.results import (
    LOST_POSTS,
    SAMPLES,
    SITE,
    USUAL,
    compare,
    create_search,
    edit_json,
    list_figures,
    write_capacity,
    write_certificate,
    write_drill,
    write_kept_drill,
    write_load_test,
    write_record,
)
from tests.support.drill_records import Loss

pytestmark = pytest.mark.usefixtures("in_tmp_path")
SQL = (Loss(("page/vip", "write/post"), 0.2, 18),)
ASSETS = {"asset": [0.004] * 9000}
REFUTED = {"verdict": Verdict.REFUTED, "reason": "the disk is full"}
LEFT_OUT = {"verdict": Verdict.NOT_TESTED, "gap": Gap.LEFT_OUT}
SIDES = ("before", "after")


def test_equal_certificates_take_five_lines_and_all_shows_the_rest():
    for side in SIDES:
        write_certificate(side, checks=[{}] * 100, settings={"wordpress.replicas": "3"})
    code, answer = compare()
    assert (code, len(answer["text"].splitlines()) <= 5, "Check 99" in Path("summary.md").read_text()) == (
        0,
        True,
        False,
    )
    assert "Check 99" in compare("--all")[1]["text"]
    assert "Check 99" in Path("summary.md").read_text()


def test_many_missing_scenarios_are_one_short_list():
    write_certificate("before", checks=[{}] * 100)
    write_certificate("after", checks=[LEFT_OUT] * 100)
    code, answer = compare()
    assert (code, answer["text"].splitlines()[-2:]) == (3, ["  Check 8", "  and 91 more"])


@pytest.mark.parametrize("earlier", ["absent", "inconclusive", "failed too"])
def test_drill_that_loses_writes_fails_whatever_its_baseline(earlier):
    for side in SIDES:
        write_record(f"{side}/1")
    if earlier != "absent":
        write_record("before/2", (*SQL, LOST_POSTS), "sql-power", until_s=15 if earlier == "inconclusive" else None)
    write_record("after/2", (*SQL, LOST_POSTS), "sql-power")
    code, answer = compare()
    assert (code, answer["result"], answer["failures"]) == (1, "failed", ["sql-power in after/2: 4 posts lost"])


@pytest.mark.parametrize(
    ("earlier", "later", "result"),
    [
        (LEFT_OUT, REFUTED, "failed"),
        (REFUTED, REFUTED, "failed"),
        ({}, REFUTED, "worse"),
        (REFUTED, {}, "better"),
        (LEFT_OUT, {}, "not comparable"),
        (LEFT_OUT, LEFT_OUT, "the same"),
        (LEFT_OUT, {"verdict": Verdict.INCONCLUSIVE}, "not comparable"),
    ],
)
def test_scenario_of_a_certificate(earlier, later, result):
    write_certificate("before", checks=[earlier])
    write_certificate("after", checks=[later])
    assert compare()[1]["result"] == result


def test_promise_that_the_new_design_cannot_keep_is_worse():
    promises = Record.read(SAMPLES / "certificate-4").promises
    write_certificate("before")
    write_certificate("after", promises=tuple(one.model_copy(update={"limit": "one worker"}) for one in promises))
    assert list_figures(compare()[1], "worse") == ["promise P2: fails by design, incidents"]


def test_interrupted_certification_is_a_doubt():
    write_certificate("before")
    write_certificate("after", interrupted="Ctrl-C")
    assert compare()[0] == 3


@pytest.mark.parametrize("key", ["unsaved", "oversold"])
@pytest.mark.parametrize(("earlier", "result"), [(0, "worse"), (5, "failed")])
def test_every_kind_of_lost_write_counts(key, earlier, result):
    for side, counts in (("before", [earlier] * 3), ("after", (4, 5, 6))):
        for run, count in enumerate(counts):
            names = {key: [*map(str, range(count))]}
            file = write_drill(f"{side}/{run}") / "verdict.json"
            edit_json(file, lambda verdict, names=names: verdict["writes"]["post"].update(names))
    code, answer = compare()
    assert (code, answer["result"]) == (1, result)


@pytest.mark.parametrize(("side", "code", "key"), [("after", 3, "doubts"), ("before", 0, "notes")])
def test_unfinished_runs_are_a_doubt_after_the_change_and_a_note_before(side, code, key):
    for name in SIDES:
        write_record(f"{name}/1")
    for run in "23":
        write_record(f"{side}/{run}", (Loss(SITE, 0.2, 55, (1, 3)),), until_s=50)
    found, answer = compare()
    assert (found, len(answer[key])) == (code, 2)


def test_drill_that_no_side_has_measured_is_a_doubt():
    for side in SIDES:
        write_record(f"{side}/1")
    write_record("before/2", SQL, "sql-power", until_s=15)
    assert compare()[0] == 3


def test_pages_that_become_slow_in_a_drill_are_worse():
    for run in "123":
        write_drill(f"before/{run}", ())
        write_drill(f"after/{run}", (Loss(("page/vip",), 0.2, 20, (1, 3), how="slow", delay_s=9),))
    assert list_figures(compare()[1], "worse") == ["worker-power: slowest page, s"]


@pytest.mark.parametrize(
    ("key", "create"),
    [
        ("rounds", lambda s: [{"loss": vars(VisitorLoss(lost_s, None, 0, None, 0, False))} for lost_s in (190, s, s)]),
        ("waits", lambda s: [{"subject": "pve1", "people": "shoppers", "seconds": s}]),
    ],
)
def test_shorter_rounds_and_waits_of_shoppers_count(key, create):
    for side, seconds in (("before", 5), ("after", 185)):
        edit_json(write_drill(side) / "verdict.json", lambda verdict, s=seconds: verdict.update({key: create(s)}))
    assert compare()[0] in (1, 3)


def test_service_that_has_a_limit_only_if_the_fault_spares_it_is_no_doubt():
    for name in ("before/1", "after/1", "after/2"):
        write_drill(name)
    for name in ("before/1", "after/1"):
        edit_json(f"{name}/verdict.json", lambda verdict: verdict["layers"]["write/post"].update(allowed_s=None))
    assert compare()[0] == 0
    write_drill("before/2")
    assert compare()[0] == 0


@pytest.mark.parametrize("objective", [{}, {"p95_ms": 1000.0, "failed_max": 0.01}])
def test_slow_pages_are_not_hidden_by_fast_assets(objective):
    for run in "123":
        write_load_test(f"before/{run}", objective=objective)
        write_load_test(f"after/{run}", {"page": [4.0] * 300, **ASSETS}, objective=objective)
    code, answer = compare()
    assert (code, len(answer["failures"])) == (1, 3 * bool(objective))
    assert "load test, page: p95 of response times, ms" in list_figures(answer, "worse")


def test_missed_objective_fails_although_the_difference_is_noise():
    write_load_test("before", {"page": [0.99] * 300})
    write_load_test("after", {"page": [1.01] * 300})
    code, answer = compare()
    assert (code, answer["result"]) == (1, "failed")


def test_visits_that_break_off_are_worse():
    write_load_test("before", objective={})
    write_load_test("after", {"page": [0.1] * 300, VISIT: [0.1] * 30, **ASSETS}, {VISIT: 30}, objective={})
    assert list_figures(compare()[1], "worse") == ["load test: visits that broke off, %"]


@pytest.mark.parametrize("side", SIDES)
@pytest.mark.parametrize(("count", "code"), [(3, 0), (50, 3)])
def test_kind_of_request_on_one_side_is_a_doubt_unless_it_is_rare(side, count, code):
    for name in SIDES:
        write_load_test(name, {"page": [0.1] * 300, "search": [0.1] * count * (name == side)})
    assert compare()[0] == code


@pytest.mark.parametrize("header", [{"access_log": "other.log has a peak"}, {"notes": ("fewer assets",)}])
def test_other_traffic_is_not_comparable(header):
    write_load_test("before")
    write_load_test("after", **header)
    assert compare()[1]["result"] == "not comparable"


def create_bound(rate, **fields):
    return create_search(rate, has_miss=False, whole=False, undelivered_rate=2 * rate, **fields)


@pytest.mark.parametrize(
    ("earlier", "later", "result"),
    [
        (create_bound(900), create_bound(880), "the same"),
        (create_bound(900), create_search(90), "worse"),
        (create_bound(900), create_bound(90), "not comparable"),
        (create_search(90), create_bound(900), "better"),
        (create_search(900, has_miss=False), create_search(900, has_miss=False), "the same"),
        (create_search(900), create_search(900, hold_s=60), "not comparable"),
        (create_search(900), create_search(900, whole=False), "not comparable"),
        (create_search(0), create_search(0), "failed"),
    ],
)
def test_bound_of_a_capacity_is_a_value(earlier, later, result):
    for side, search in (("before", earlier), ("after", later)):
        write_capacity(side, create_search(40), search.model_copy(update={"traffic": Traffic.STORED}))
    answer = compare("--all")[1]
    assert (answer["result"], ">=" in answer["text"]) == (result, earlier.is_lower_bound or later.is_lower_bound)


@pytest.mark.parametrize(
    ("search", "fields", "code"),
    [
        (create_search(40), {"peak_rate": 60}, 1),
        (create_search(40), {"incomplete": "interrupted"}, 3),
        (create_bound(40), {"incomplete": "the generator could not send"}, 0),
    ],
)
def test_equal_searches(search, fields, code):
    for side in SIDES:
        write_capacity(side, search, **fields)
    assert compare()[0] == code


def test_condition_that_only_the_later_search_has_is_not_comparable():
    write_capacity("before")
    write_capacity("after", create_search(40), create_search(2, condition=WORKER_DOWN))
    assert compare()[0] == 3


def test_trials_of_a_killed_search_are_no_load_tests():
    for side in SIDES:
        for trial in ("01", "02"):
            write_load_test(f"{side}/{trial}", command="haproof load capacity --chaos home")
    code, answer = compare()
    assert (code, answer["figures"]) == (3, [])
    assert answer["doubts"] == ["after has the trials of a capacity search, but no result"]


def test_drills_of_a_killed_certification_are_not_all_of_it():
    for side in SIDES:
        write_record(f"{side}/20260101T000000Z/drills/worker-power")
    assert compare()[1]["doubts"] == ["after/20260101T000000Z has files of a run, but no result"]


def test_linked_and_nested_runs_count_once():
    write_record("before")
    write_record("after")
    write_record("after/again")
    Path("after/linked").symlink_to(write_record("elsewhere", (*USUAL, LOST_POSTS)).absolute())
    Path("after/0-latest").symlink_to("again")
    Path("after/again/up").symlink_to("..")
    code, answer = compare()
    assert (code, answer["after"]) == (1, ["after", "after/again", "after/linked"])
    shutil.rmtree("elsewhere")
    assert compare()[1]["doubts"] == ["after/linked is a link to nothing"]


def test_damaged_verdict_is_replaced_by_the_record():
    write_kept_drill("before")
    (write_kept_drill("after") / "verdict.json").write_text("")
    code, answer = compare()
    assert (code, {row["result"] for row in answer["figures"]}, len(answer["doubts"])) == (3, {"the same"}, 1)
    assert "delete that file" in answer["doubts"][0]
    Path("after/verdict.json").unlink()
    assert compare()[0] == 0


def test_baseline_needs_only_the_files_that_its_figures_come_from():
    for side in SIDES:
        write_certificate(side)
    Path("before/drills/worker-power/probes.jsonl").unlink()
    Path("after/notes.txt").write_text("added later")
    assert compare()[0] == 0
    edit_json("before/drills/worker-power/verdict.json", lambda verdict: verdict.update(redundant_s=17))
    assert compare()[0] == 3


@pytest.mark.parametrize("kind", ["request", "second"])
def test_damaged_histogram_is_an_error_in_every_format(kind):
    for side in SIDES:
        write_load_test(side)
    assert compare()[0] == 0
    lines = [json.loads(line) for line in Path("after/record.jsonl").read_text().splitlines()]
    for line in (one for one in lines if one["kind"] == kind):
        line["latencies"] = f"{line['latencies'][:20]}AAAA{line['latencies'][24:]}"
    Path("after/record.jsonl").write_text("".join(f"{json.dumps(line)}\n" for line in lines))
    code, answer = compare()
    assert (code, "after has a result that is damaged" in answer["error"]) == (2, True)
