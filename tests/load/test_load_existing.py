"""Load tests on a site that haproof did not build."""

import json
import resource
import subprocess
import sys
import threading

import pytest

from existing.cluster.session import open_site
from load import campaign
from load.results import report
from load.results.samples import NODE_METRICS, Sampler
from load.run import LoadNotStarted, run
from tests.load.test_load_access_log import MIDNIGHT_S, create_line, create_steady_log
from tests.load.test_load_command import run_command
from tests.load.test_load_generator import ROOT
from tests.support.existing_site import serve_by_https, serve_site

pytestmark = pytest.mark.slow
ALLOWED = "chaos.allowed = true\nload.objective.p95_ms = 1000\n"
CEILING = "load.rate_max = 20\n"


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    with serve_site(tmp_path) as served:
        yield served


def test_three_lines_are_enough_for_a_run_that_only_reads(site):
    result = run_command("run", "--env", site.write_file(), "--duration", "1", "--out", "run")
    summary = json.loads((site.folder / "run" / report.DATA).read_text())["summary"]
    assert (summary["kinds"]["front page"]["requests"], summary["kinds"]["front page"]["failed"]) == (10, 0)
    assert "This run only reads." in result.output
    assert {method for method, _ in site.requests} == {"GET"}


def test_site_with_its_own_ca_is_trusted(site):
    with serve_by_https(site) as (url, ca):
        file = site.folder / "home.toml"
        site.write_file(f'site.ca = "{ca}"')
        file.write_text(file.read_text().replace(f'"{site.url}"', f'"{url}"'))
        result = run_command("run", "--env", str(file), "--duration", "1", "--visits", "page", "--out", "run")
    assert "0.00% failed" in result.output


@pytest.mark.parametrize(
    ("keys", "arguments", "message"),
    [
        (ALLOWED, "capacity --chaos home", "set load.rate_max"),
        (ALLOWED, "run --rate 11 --chaos home", "set load.rate_max"),
        (ALLOWED + CEILING, "capacity", "--chaos home"),
        (ALLOWED + CEILING, "run --rate 11", "--chaos home"),
        (CEILING, "run --rate 11 --chaos home", "chaos.allowed is false"),
        (ALLOWED + CEILING, "run --rate 5 --shape spike --chaos home", "reaches 25 visitors per second"),
        (ALLOWED + CEILING, "capacity --degraded --chaos home", "--degraded is only for targets that haproof builds"),
        (ALLOWED, "run --rolling-update --chaos home", "--rolling-update is only for targets that haproof builds"),
        (ALLOWED, "run --visits read,comment --chaos home", "cannot remove what these visits write"),
    ],
)
def test_heavy_or_writing_load_is_refused(site, monkeypatch, keys, arguments, message):
    monkeypatch.setattr(campaign.Campaign, "_inspect_site", lambda *_: pytest.fail("the load has started"))
    result = run_command(*arguments.split(), "--env", site.write_file(keys))
    assert (result.exit_code, message in result.output) == (2, True), result.output


def test_search_with_permission_and_a_ceiling_starts_below_that(site, monkeypatch):
    rates = []

    def note(plan, *_):
        rates.append(plan.peak_rate)
        raise LoadNotStarted("this test sends nothing")

    monkeypatch.setattr(campaign, "run", note)
    run_command("capacity", "--start", "50", "--chaos", "home", "--env", site.write_file(ALLOWED + CEILING))
    assert rates == [20]


def test_cpu_use_comes_from_the_metrics_api_if_there_is_one(site):
    reader, sampler, ended = open_site(site.write_file()).reader, Sampler(), threading.Event()
    ended.set()
    sampler.read_metrics(reader, ended)
    assert sampler.samples == []
    for node in site.objects["/api/v1/nodes"]["items"]:
        node["status"]["capacity"] = {"cpu": "4"}
    figures = {"timestamp": "2026-12-24T18:30:00Z", "window": "1m0.5s", "usage": {"cpu": "3000000000n"}}
    site.objects[NODE_METRICS] = {"items": [{"metadata": {"name": "node1"}, **figures}] * 2}
    sampler.read_metrics(reader, ended)
    assert [(one.machine, one.cpu, one.processors, one.window_s) for one in sampler.samples] == [
        ("node1", 0.75, 4, 80.5)
    ]


@pytest.mark.parametrize("files", ["a --access-log b", "a b"])
def test_all_files_of_a_log_count(site, files):
    (site.folder / "a").write_text(create_steady_log(6))
    (site.folder / "b").write_text(create_steady_log(1))
    result = run_command("run", "--env", site.write_file(), "--access-log", *files.split(), "--dry-run")
    assert (result.exit_code, "a peak of 7 pages" in result.output) == (0, True)


@pytest.mark.parametrize("words", ["a.log", "--log-host example.org"])
def test_parts_of_a_log_need_the_option(site, words):
    result = run_command("run", "--env", site.write_file(), *words.split())
    assert (result.exit_code, "--access-log" in result.output, site.requests) == (2, True, [])


def test_log_counts_the_chosen_host_in_the_whole_folder_of_the_site(site):
    (site.folder / "a").write_text(create_line("http://a.example/post/") + 5 * create_line("http://b.example/"))
    file = site.write_file('site.probe = "/api/health"')
    result = run_command("run", "--env", file, "--access-log", "a", "--log-host", "a.example", "--dry-run")
    assert "1 count as pages of a.example" in result.output


@pytest.mark.parametrize("command", ["run", "capacity"])
def test_refusal_for_want_of_a_ceiling_names_the_peak(site, command):
    (site.folder / "a").write_text(create_steady_log(25))
    result = run_command(command, "--env", site.write_file(ALLOWED), "--access-log", "a", "--dry-run")
    assert (result.exit_code, "peak of 25 " in result.output, "set load.rate_max" in result.output) == (2, True, True)


def test_peak_of_a_small_blog_sends_one_visitor(site):
    (site.folder / "a").write_text("".join(create_line("/", MIDNIGHT_S + at_s) for at_s in range(0, 8000, 200)))
    run_command("run", "--env", site.write_file(), "--access-log", "a", "--duration", "1", "--out", "run")
    assert json.loads((site.folder / "run" / report.DATA).read_text())["summary"]["visitors"] == 1


def test_run_without_a_visitor_does_not_start(site):
    result = run_command("run", "--env", site.write_file(), "--rate", "0.001")
    assert (result.exit_code, "raise --rate or --duration" in result.output) == (2, True)


def test_record_that_cannot_be_saved_exits_with_3(site, monkeypatch):
    def run_with_an_obstacle(plan, header, folder, say, listen_at, _):
        run(plan, header, folder, say, listen_at, lambda: (folder / ".record.jsonl.new").symlink_to("no/folder"))

    monkeypatch.setattr(campaign, "run", run_with_an_obstacle)
    result = run_command("run", "--env", site.write_file(), "--duration", "1", "--visits", "page", "--out", "run")
    assert (result.exit_code, "load was sent, but its record was not saved: run/" in result.output) == (3, True)


def test_full_disk_after_the_load_exits_with_3_and_names_the_file(site, monkeypatch):
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    words = ["load", "run", "--env", site.write_file(), "--duration", "1", "--visits", "page", "--out", "run"]
    done = subprocess.run(
        [sys.executable, "-m", "haproof", *words],
        capture_output=True,
        text=True,
        check=False,
        preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_FSIZE, (8_000, 8_000)),
    )
    assert (done.returncode, done.stderr.endswith("run/report.html: File too large\n")) == (3, True), done.stderr
    assert ("Traceback" in done.stderr, list(site.folder.glob("run/*.html"))) == (False, [])
