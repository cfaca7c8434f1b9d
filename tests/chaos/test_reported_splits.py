"""Records with the course of publicly reported failures. None of them may pass."""

import pytest

from chaos.record.history import History
from common.verdict import Verdict
from tests.chaos.test_splits import own, write_row
from tests.support.drill_records import DATA, PAGES, SITE, Loss, create_record, evaluate

ONE_WAY, SPLIT, LOSSY = "sql-one-way-partition", "hypervisor-partition", "worker-packet-loss"
CASES = {
    # acassen/keepalived#2387
    "both stay masters": (ONE_WAY, (), own((-5, "a"), (2, "a and b")), "still both have"),
    # acassen/keepalived#166: one owner again, but the neighbours keep the address of the other card
    "no ARP after the split": (ONE_WAY, (Loss(DATA, 30, 45),), own((-5, "a"), (2, "a and b"), (31, "a")), "database"),
    # GitHub's incident of October 2018: each side had writes that the other lacked
    "one side's writes are gone": (SPLIT, (), write_row("b", 20, is_kept=False), "acknowledged and lost"),
    # Cloudflare, “A Byzantine failure in the real world”: a switch that half works takes the database down too
    "bad link reaches the database": (LOSSY, (Loss(DATA, 20, 15),), (), "database"),
    # Bronson and others, “Metastable Failures in Distributed Systems”: retries keep it slow after the trigger has gone
    "slow for good": (LOSSY, (Loss(PAGES, 5, 9000, how="slow", delay_s=6),), (), "pages"),
    "down again after the recovery": (SPLIT, (Loss(SITE, 1, 60), Loss(SITE, 150, 100)), (), "site"),
}


@pytest.mark.parametrize(("drill", "losses", "events", "reason"), CASES.values(), ids=CASES)
def test_reported_failure_is_found(drill, losses, events, reason):
    finding = evaluate(History([*create_record(drill, losses, "cluster", round_s=300).events, *events])).finding
    assert (finding.verdict, reason in finding.reason) == (Verdict.REFUTED, True), finding.reason


@pytest.mark.parametrize("drill", [ONE_WAY, SPLIT, LOSSY])
def test_the_same_drill_passes_without_it(drill):
    finding = evaluate(create_record(drill, (), "cluster", round_s=300)).finding
    assert finding.verdict is Verdict.PROVEN, finding.reason
