"""Capacity searches on queues whose capacity is known, and the answers that follow from them."""

import heapq
import json
import time
from contextlib import contextmanager, nullcontext
from itertools import pairwise
from types import SimpleNamespace

import pytest

from environments.model import Objective
from environments.roles import Role
from load import campaign
from load.capacity import report as capacity_report
from load.capacity.demand import MachineDemand, RoleDemand, fit_demand
from load.capacity.result import NO_FAULT, WORKER_DOWN, CapacitySearch, TrialRecord
from load.capacity.search import MARGIN, Phase, RateNotSent, RateSearch, Schedule, Trial
from load.capacity.steadiness import Third, explain_unsteady
from load.results import record, report
from load.results.machine_load import MachineLoad
from load.results.objective import summarize_record
from load.results.samples import Sampler
from load.workers.arrivals import compute_arrivals
from tests.load.test_load import LAB
from tests.load.test_load_command import run_command, session  # noqa: F401 - a fixture
from tests.support import queues

WORKERS = [machine.name for machine in LAB.with_role(Role.WORKER)][:2]
(SQL,) = (machine.name for machine in LAB.with_role(Role.NDB_SQL))
IDLE = 0.05  # CPU use without visitors


@pytest.mark.parametrize(
    ("kind", "truth"),
    [
        ("steady", 38.6),
        ("slow after overload", 38.6),
        ("reserve runs out", 33.0),
        ("slow first minute", 38.6),
        ("two pages, trials of 5 s", 19.0),
    ],
)
def test_search_finds_what_a_site_holds(kind, truth):
    """`python -m tests.support.queues` finds the truths, and tries each kind with 100 seeds."""
    assert 0.85 * truth <= queues.search(queues.KINDS[kind], 1)[0] <= 1.05 * truth


def test_site_recovers_after_each_miss_and_a_missed_hold_is_followed_by_a_longer_one():
    def measure(rate, phase):
        limit = 40 if phase is Phase.CLIMB else 36
        return Trial(rate, "slow" * (rate > limit), phase, p95_share=rate / 40)

    capacity = RateSearch(measure).run(4)
    after_misses = {second.phase for first, second in pairwise(capacity.trials) if first.misses}
    assert (capacity.trials[0].phase, after_misses) == (Phase.WARM_UP, {Phase.RECOVERY})
    assert capacity.held.phase is Phase.LONGER_HOLD
    assert capacity.highest_passing_rate == capacity.held.rate * (1 - MARGIN)


def test_rate_that_cannot_be_sent_for_minutes_is_no_capacity_of_zero():
    def measure(rate, phase):
        if phase is Phase.HOLD:
            raise RateNotSent
        return Trial(rate, "", phase)

    with pytest.raises(RateNotSent):
        RateSearch(measure, rate_max=8).run(4)


def test_trials_are_long_enough_for_their_visits():
    assert Schedule.choose(5, None, 30) == Schedule(90, 300)
    with pytest.raises(ValueError, match="expected a --hold of at least 300 s"):
        Schedule.choose(20, 120, 30)


@pytest.mark.parametrize(
    ("medians_ms", "last_p95_ms", "reason"),
    [
        ((100, 300, 600), 900, "a queue grows: the median rose from 100 to 600 ms"),
        ((100, 110, 120), 900, ""),
        ((100, 700, 400), 900, ""),
        ((100, 100, 100), 1100, "in the last third, p95 is 1100 ms, limit 1000 ms"),
    ],
)
def test_trial_that_gets_worse_misses(medians_ms, last_p95_ms, reason):
    thirds = [Third(100, median_ms, last_p95_ms) for median_ms in medians_ms]
    assert explain_unsteady(thirds, Objective(p95_ms=1000)) == reason


class TwoTiers:
    """Replaces the generator. A visit takes 100 ms of a worker, and then `sql_s` of the SQL node; each has one core."""

    def __init__(self, workers=2, sql_s=0.02, refusal_rate=1e9, unfinished=0, busy_share=1.0):
        self.workers, self.sql_s, self.sampler, self.rates = workers, sql_s, Sampler(), []
        self.refusal_rate, self.unfinished, self.busy_share = refusal_rate, unfinished, busy_share

    def __call__(self, plan, header, folder, *_):
        counters, free, sql_free = record.LoadCounters(), [0.0] * self.workers, 0.0
        rate, duration_s = plan.peak_rate, plan.segments[0].duration_s
        self.rates.append(rate)
        for at_s in compute_arrivals(plan.segments, plan.poisson_seed):
            heapq.heapreplace(free, ended_s := max(at_s, free[0]) + 0.1 / (1 - IDLE))
            sql_free = max(ended_s, sql_free) + self.sql_s / (1 - IDLE)
            counters.count_visitor(at_s)
            counters.count_request("page", at_s, sql_free, "HTTP 429" if rate > self.refusal_rate else "")
        uses = {**dict.fromkeys(WORKERS[: self.workers], 0.1 * rate / self.workers), SQL: self.sql_s * rate}
        zero_s = header.began.timestamp() + time.monotonic() - time.time()
        self.sampler.samples[:] = [
            record.Sample(at_s=zero_s + at_s, machine=name, cpu=cpu, processors=1)
            for at_s in range(1, 2 * int(duration_s), 2)  # the machines are idle while the last visitors read on
            for name, use in uses.items()
            for cpu in [min(1, IDLE + use) * self.busy_share if at_s < duration_s else IDLE]
        ]
        folder.mkdir(parents=True)
        record.write(folder / record.FILE, [header, *counters.lines(), record.End(unfinished=self.unfinished)])


@pytest.fixture
def search(session, monkeypatch, tmp_path_factory):  # noqa: F811
    """Runs `load capacity` on a site, with these keys of [load]."""
    monkeypatch.setattr(campaign, "check_site", lambda *_: b"")
    monkeypatch.setattr(report, "write", lambda folder: summarize_record(record.read(folder)))
    monkeypatch.setattr(capacity_report, "draw_curves", lambda *_: "")
    monkeypatch.setattr(capacity_report, "draw_capacity", lambda *_: "")

    def run_search(site, *options, **keys):
        @contextmanager
        def keep_outage(_session, _env, outage, _seed):
            site.workers -= outage == campaign.CONDITIONS[WORKER_DOWN]
            yield
            site.workers += outage == campaign.CONDITIONS[WORKER_DOWN]

        changes = {
            "load": LAB.load.model_copy(update=keys),
            "wordpress": LAB.wordpress.model_copy(update={"replicas": 2}),
        }
        session.environment = session.environment.model_copy(update=changes)
        monkeypatch.setattr(campaign, "run", site)
        monkeypatch.setattr(campaign, "keep_outage", keep_outage)
        monkeypatch.setattr("load.subject.sample_by_ssh", lambda _: nullcontext(site.sampler))
        folder = tmp_path_factory.mktemp("search") / "run"
        short = ("--visits", "page", "--start", "8", "--duration", "10", "--hold", "60")
        result = run_command("capacity", "--chaos", "lab", *short, "--out", str(folder), *options)
        data = json.loads((folder / report.DATA).read_text())
        texts, holds = [one["text"] for one in data["answers"]], [one["holds"] for one in data["conditions"]]
        return SimpleNamespace(code=result.exit_code, output=result.output, data=data, texts=texts, holds=holds)

    return run_search


def test_answers_follow_from_cpu_time_and_agree_with_measurements(search):
    result = search(TwoTiers(), peak_rate=12)
    peak, limit, cause, remedy = result.data["answers"]
    assert (result.code, peak["text"]) == (1, "Only with all machines: not without one worker, as predicted.")
    assert 15 <= result.holds[0] <= 19
    assert max(trial["requests_rate"] for trial in result.data["conditions"][0]["trials"]) <= 19
    assert "The site held" in limit["details"][0]
    assert result.data["cpu_ms_per_visit"] == pytest.approx({"worker": 100, "ndb-sql": 20}, rel=0.02)
    assert cause["text"].startswith("The CPU of the workers")
    assert result.data["conditions"][0]["machines"][0]["cpu"] >= 0.85
    assert (remedy["text"].endswith("50% more."), "wordpress.replicas" in remedy["change"]) == (True, True)
    assert search(TwoTiers(workers=3)).holds[0] == pytest.approx(1.5 * result.holds[0], rel=0.15)
    assert [size["machines"]["worker"] for size in result.data["sizing"]] == [2, 4, 10, 20]


def test_gain_ends_where_the_next_role_is_the_limit(search):
    remedy = search(TwoTiers(sql_s=0.04)).data["answers"][3]
    assert remedy["text"].endswith("25% more.")
    assert remedy["details"][0] == "The limit is then the CPU of the SQL node."


@pytest.mark.parametrize(
    ("workers", "replicas", "lost", "added"),
    [(2, 2, 1 / 2, 3 / 2), (3, 3, 1 / 2, 4 / 3), (3, 0, 1 / 2, 4 / 3), (3, 6, 2 / 3, 4 / 3), (4, 12, 3 / 4, 5 / 4)],
)
def test_workers_share_the_visits_by_their_replicas(workers, replicas, lost, added):
    role = RoleDemand(Role.WORKER, (MachineDemand("worker", 1, idle=0, per_visit=1),) * workers, replicas)
    assert (role.lose_one().compute_rate(1), role.grow().compute_rate(1)) == pytest.approx((lost, added))


@pytest.mark.parametrize(("limit", "processors"), [("", 4), ("max 100000", 4), ("-1 100000", 4), ("50000 100000", 0.5)])
def test_cpu_use_of_a_container_is_a_share_of_its_limit(limit, processors):
    sampler, process = Sampler(), SimpleNamespace(stdout=[f"0 4 1 {limit}\n", f"1000000 4 1 {limit}\n"])
    sampler.read_samples(LAB.machine(SQL), process)
    (sample,) = sampler.samples
    assert (sample.processors, sample.cpu * sample.window_s) == pytest.approx((processors, 1 / processors))


def test_loss_that_costs_nothing_ends_its_search_at_the_healthy_result(search):
    result = search(TwoTiers(), "--degraded")
    data_node_down = result.data["conditions"][2]
    assert (data_node_down["holds"] <= result.holds[0], data_node_down["at_least"]) == (True, True)
    assert [trial["phase"] for trial in data_node_down["trials"]] == ["climb"] * 2 + ["hold"]


def test_degraded_search_starts_near_the_healthy_result_and_tests_the_prediction(search, monkeypatch):
    conditions = {name: campaign.CONDITIONS[name] for name in (NO_FAULT, WORKER_DOWN)}
    monkeypatch.setattr(campaign, "CONDITIONS", conditions)
    result = search(TwoTiers(), "--degraded", peak_rate=5)
    assert (result.code, result.texts[0]) == (0, "Yes, also without one worker.")
    assert result.data["conditions"][1]["trials"][0]["rate"] == pytest.approx(0.35 * result.holds[0])
    (loss,) = result.data["losses"]
    assert loss["measured"] == pytest.approx(loss["predicted"], rel=0.2)


def test_limit_that_is_not_cpu_gets_no_advice_and_no_prediction(search):
    result = search(TwoTiers(busy_share=0.3), peak_rate=5)
    assert result.texts[0] == "With all machines, yes. It is unknown without one worker."
    assert result.texts[2].startswith("Not the CPU")
    assert result.texts[3].startswith("Unknown")


@pytest.mark.parametrize(("rate", "cpu", "is_cpu_bound"), [(16, 0.93, True), (16, 0.79, False), (27, 0.93, False)])
def test_machine_that_is_saturated_just_above_the_first_miss_is_the_limit(rate, cpu, is_cpu_bound):
    """With less than a core, a worker misses the objective when it is 78 % busy."""
    rows = [(4, 0.27, Phase.CLIMB, ""), (rate, cpu, Phase.HOLD, "slow"), (14.7, 0.78, Phase.HOLD, "slow")]
    figures = {"requests_rate": 1, "mean_ms": 1, "p95_ms": 1, "folder": ""}
    trials = [
        TrialRecord(rate=at, phase=phase, misses=misses, machines=[MachineLoad("worker", Role.WORKER, use)], **figures)
        for at, use, phase, misses in [*rows, (13.5, 0.69, Phase.HOLD, "")]
    ]
    search = CapacitySearch(condition=NO_FAULT, trials=trials, machines=trials[2].machines)
    assert fit_demand(search).is_cpu_bound is is_cpu_bound


def test_no_trial_exceeds_the_ceiling(search):
    site = TwoTiers()
    result = search(site, rate_max=10, peak_rate=12)
    assert (max(site.rates), result.texts[1]) == (10, "At least 36,000 visitors an hour.")
    assert result.texts[0] == "Unknown: the search has not reached it."


@pytest.mark.parametrize(
    ("site", "reason"),
    [(TwoTiers(refusal_rate=10), "a rate limit (HTTP 429)"), (TwoTiers(unfinished=500), "too short for its visits")],
)
def test_rate_limit_or_short_trial_gives_no_figure(search, site, reason):
    result = search(site)
    assert (result.code, reason in result.output) == (3, True)
    assert (result.holds, result.data["sizing"]) == ([0], [])
    assert sum(rate > site.refusal_rate for rate in site.rates) <= 1
