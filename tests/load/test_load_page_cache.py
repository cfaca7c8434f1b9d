"""Load on a site with a page cache: what is counted as stored, the three searches, and the benchmark."""

import json
from contextlib import nullcontext

import pytest

from environments.model import Visit
from load import campaign
from load.capacity.result import CapacityResult
from load.capacity.traffic import Traffic
from load.results import report
from load.results.objective import summarize_record
from load.results.record import End, read
from load.run import LoadNotStarted, check_site, run
from tests.benchmarks.page_cache import WrongResponse, compare
from tests.load.test_load import HEADER, LAB_SUBJECT, count_one_minute, create_plan
from tests.load.test_load_command import FakeGenerator, run_command, session  # noqa: F401 - a fixture
from tests.support.drill_records import load
from tests.support.live_cache import run_cache, run_pages

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def servers():
    with run_pages() as pages, run_cache(pages.server_port) as port:
        yield pages, port


@pytest.fixture
def site(servers):
    servers[0].status = 200
    return servers


@pytest.mark.parametrize(("traffic", "least", "most"), [(Traffic.STORED, 0.5, 1), (Traffic.WORDPRESS, 0, 0)])
def test_generator_counts_stored_responses(site, traffic, least, most, tmp_path):
    plan = traffic.adapt(create_plan(f"http://127.0.0.1:{site[1]}/", has_cache=True))
    run(plan, HEADER, tmp_path / "run", lambda _: None)
    summary = report.write(tmp_path / "run")
    assert (summary.requests, summary.failed) == (60, 0)
    assert least <= summary.hit_ratio <= most
    assert "from the page cache" in (tmp_path / "run" / report.PAGE).read_text()


def test_stored_page_does_not_start_a_run_on_a_dead_site(site):
    pages, port = site
    plan = create_plan(f"http://127.0.0.1:{port}/")
    check_site(LAB_SUBJECT, plan)
    pages.status = 500
    check_site(LAB_SUBJECT, plan)
    with pytest.raises(LoadNotStarted, match="returns 500"):
        check_site(LAB_SUBJECT, plan.model_copy(update={"has_cache": True}))


def test_benchmark_counts_only_whole_pages_from_the_expected_source(site):
    pages, port = site
    cache, origin = ("127.0.0.1", port), ("127.0.0.1", pages.server_port)
    assert min(compare(cache, origin, "site", 1)) > 0
    assert compare(origin, cache, "site", 0.2) == (0, 0)
    pages.status = 500
    with pytest.raises(WrongResponse, match="HTTP 500"):
        compare(cache, origin, "site", 1)


@pytest.fixture
def search(session, monkeypatch, tmp_path):  # noqa: F811
    """Runs a search on a site of which WordPress serves 5 visitors per second, and the mix 10."""
    session.environment = session.environment.model_copy(update={"page_cache": load("cached").page_cache})
    monkeypatch.setattr(campaign, "check_site", lambda *_: None)
    monkeypatch.setattr(campaign, "list_pages", lambda *_: ())
    monkeypatch.setattr(campaign, "keep_outage", lambda *_: nullcontext())
    monkeypatch.setattr(report, "write", lambda folder: summarize_record(read(folder)))

    def run_search(shares, *options):
        def create_record(plan):
            rate, is_stored = plan.segments[0].first_rate, plan.weights == {Visit.PAGE: 1}
            traffic = Traffic.STORED if is_stored else Traffic.WORDPRESS if plan.bypass_cache else Traffic.MIX
            is_slow = not is_stored and rate > (5 if plan.bypass_cache else 10)
            counters = count_one_minute(slow_s=3 if is_slow else 0.05, late=100 if rate > 600 else 0)
            return counters, End(stored=round(shares[traffic] * counters.overall.get_total_count()))

        monkeypatch.setattr(campaign, "run", FakeGenerator(create_record))
        return run_command("capacity", "--chaos", "lab", "--out", str(tmp_path / "run"), *options)

    return run_search


SHARES = {Traffic.MIX: 0.8, Traffic.WORDPRESS: 0, Traffic.STORED: 1}


def test_capacity_is_reported_for_each_kind_of_traffic(search, tmp_path):
    result = search(SHARES)
    mix, wordpress, stored = result.output.splitlines()[-4:-1]
    assert result.exit_code == 0, result.output
    assert mix.startswith("the owner's mix, all is well: 9.5 visitors")
    assert mix.endswith("; 80% of the requests got a stored response")
    assert wordpress.startswith("WordPress itself, all is well: 4.8 visitors")
    assert stored.startswith("stored pages, all is well: at least 512.0 visitors")
    assert "at least 512.0 for stored pages" in (tmp_path / "run" / report.PAGE).read_text()
    data = json.loads((tmp_path / "run" / report.DATA).read_text())
    assert data["sizing"][0]["rate"] == data["conditions"][0]["holds"]


@pytest.mark.parametrize(
    ("change", "reason"),
    [({Traffic.WORDPRESS: 0.1}, "requests that were for WordPress"), ({Traffic.STORED: 0.5}, "had stored only")],
)
def test_search_that_measures_the_wrong_source_is_incomplete(search, change, reason, tmp_path):
    assert search(SHARES | change).exit_code == 3
    assert reason in CapacityResult.read(tmp_path / "run").incomplete
