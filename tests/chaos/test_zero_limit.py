"""A limit of 0 s that an owner wrote has no tolerance. Made-up records, and the real judge."""

from math import inf

import pytest

from common.verdict import Verdict
from tests.support.drill_records import ADDRESSES, EDITORS, PAGES, STEADY_S, Loss, create_record, evaluate

ZERO = (("vip", 0.0), ("public", 0.0), ("write/post", 0.0))
NOTICED = {
    "one page at each address": (Loss(PAGES, 1, 1), "1 of 40 requests failed, 0 s allowed by chaos.promises_s"),
    "one small file": (Loss(ADDRESSES[:1], 1, 0.1), "requests failed"),
    "a request after the repair": (Loss(ADDRESSES[1:], 40, 0.1, number=0), "requests failed"),
    "one post": (Loss(EDITORS[:1], 2, 1.5), "requests failed"),
    "all pages hang": (Loss(PAGES, 1, 8, how="wait"), "took up to 8.0 s, 2 s allowed"),
    "all pages hang briefly": (Loss(PAGES, 1, 2.5, how="wait"), "took up to 2.5 s"),
    "some pages hang": (Loss(PAGES, 1, 9, (1, 3), how="slow", delay_s=5), "took up to 5.0 s"),
    "a page in flight hangs": (Loss(PAGES, -0.5, 6, (1, 10), how="wait"), "took up to 5.5 s"),
}


def judge(losses, promised_s):
    return evaluate(create_record("data-node-power", losses, "ha", promised_s)).finding


@pytest.mark.parametrize(("loss", "reason"), NOTICED.values(), ids=NOTICED)
def test_only_a_limit_of_zero_fails_on_what_the_tolerances_forgive(loss, reason):
    finding = judge((loss,), ZERO)
    assert (finding.verdict, reason in finding.reason) == (Verdict.REFUTED, True), finding
    assert judge((loss,), (("vip", 1.0), ("public", 1.0))).verdict is Verdict.PROVEN


@pytest.mark.parametrize(
    "losses",
    [(), (Loss(PAGES, 1, 1.5, how="wait"),), (Loss(PAGES, -STEADY_S, inf, how="slow", delay_s=3),)],
    ids=["nothing", "latency", "pages that are always slow"],
)
def test_limit_of_zero_can_be_kept(losses):
    finding = judge(losses, ZERO)
    assert finding.verdict is Verdict.PROVEN, finding
