"""The CI jobs, on runners that start empty, with a `haproof` that notes its calls and counts them in its state."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml
from typer.testing import CliRunner

from common.poll import poll
from haproof.commands.night import app
from nightly.jobs import KEPT
from nightly.runs import KILL_AFTER_S, TIMEOUT_S
from tests.support.ci_jobs import GITLAB_GRACE_S, SYSTEMS, Pipeline, commit

pytestmark = pytest.mark.slow
HAPROOF = """#!/bin/sh
. "$(dirname "$0")/settings"
call="$1 $(cat edition)"
echo "$call" >> calls
echo "$@" >> arguments
for kept in state share; do mkdir -p ~/.local/$kept/haproof; echo "private $1" >> ~/.local/$kept/haproof/calls; done
if [ "$call" = "$HANGING" ]; then  # it stops more slowly than GitHub waits, and then reports a success
  trap 'sleep 0.7; echo stopped >> calls; exit 0' INT TERM
  touch hangs
  for _ in $(seq 600); do sleep 0.1 || true; done
fi
if [ "$1" = plan ] && [ "$call" != "$FAILING" ]; then cat "$(dirname "$0")/plan"; exit 7; fi
if [ -n "${RESULTS:-}" ]; then
  mkdir -p "$RESULTS" && echo "weak point" | tee "$RESULTS/summary.md" "$RESULTS/junit.xml" && echo "weak point" >&2
fi
if [ "$call" = "$FAILING" ]; then exit 1; fi
if [ "$1" = heal ] && [ "$(grep -c heal calls)" -le "${BUSY:-0}" ]; then exit 2; fi
"""
# As `python3 -m venv FOLDER`, whose pip installs the folder that it is given.
PYTHON = """#!/bin/sh
if [ "$2" != venv ]; then exec /usr/bin/python3 "$@"; fi
mkdir -p "$3/bin" && echo 'cp "$3"/* "$(dirname "$0")"' > "$3/bin/pip" && chmod +x "$3/bin/pip"
"""
SITE = """name = "home"
kubeconfig = "~/.kube/my config"
site = { url = "https://blog.example.org", user = "author", password = "file:~/it's secret/password" }
chaos.allowed = true
nightly.heartbeat = "env:HOOK_URL"
"""
CALLS = ["plan new", "chaos old", "build new", "chaos new", "compare new"]
KUBECONFIG, CHANGE = "clusters:\n- name: $HOME `id`", ("--env=site.toml", "--chaos=lab", "--change")


def print_job(*words):
    return CliRunner().invoke(app, ["setup", *words])


@pytest.fixture(params=SYSTEMS)
def create_pipeline(request, site_file, tmp_path):
    Path("home.toml").write_text(SITE)
    for edition in ("old", "new"):
        commit(tmp_path / "repository", {"edition": edition})
    for name, text in {"source/haproof": HAPROOF, "bin/python3": PYTHON, "bin/sleep": ""}.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o700)

    def create(*words, settings="", plan=None):
        (tmp_path / "source/settings").write_text(f"{settings}\nPATH=/usr/bin:/bin")
        (tmp_path / "source/plan").write_text(json.dumps(plan))
        variables = {"HAPROOF_SOURCE": str(tmp_path / "source"), "HAPROOF_STATE_KEY": "a long passphrase"}
        variables |= {"HAPROOF_KUBECONFIG": KUBECONFIG, "HAPROOF_SITE_PASSWORD": "the password"}
        printed = print_job(f"--ci={request.param}", *(words or ["--env=home.toml"]))
        assert printed.exit_code == 0, printed.output
        path = f"{tmp_path}/bin:/usr/bin:/bin"
        return Pipeline(request.param, printed.stdout, tmp_path / "repository", tmp_path, variables, path)

    return create


def list_calls(pipeline):
    return (pipeline.work / "calls").read_text().splitlines()


def test_job_installs_haproof_and_writes_its_secrets_to_private_files(create_pipeline):
    pipeline = create_pipeline()
    assert (pipeline.run(), list_calls(pipeline)) == (0, ["night new", "heal new"]), pipeline.log.read_text()
    for name, text in {".kube/my config": KUBECONFIG, "it's secret/password": "the password"}.items():
        file = pipeline.home / name
        assert (file.read_text(), file.stat().st_mode & 0o777) == (f"{text}\n", 0o600)
    assert "the password" not in pipeline.log.read_text()
    assert "HOOK_URL" in pipeline.text


def test_variable_of_the_type_file_gives_its_content(create_pipeline, tmp_path):
    pipeline = create_pipeline()
    (tmp_path / "variable").write_text(KUBECONFIG)
    pipeline.variables |= {"HAPROOF_KUBECONFIG": str(tmp_path / "variable"), "HAPROOF_SITE_PASSWORD": "edition"}
    assert pipeline.run() == 0, pipeline.log.read_text()
    assert (pipeline.home / ".kube/my config").read_text() == KUBECONFIG
    assert (pipeline.home / "it's secret/password").read_text() == "edition\n", "the repository has such a file"


def test_state_and_keys_reach_the_next_runner_encrypted(create_pipeline, tmp_path):
    pipeline = create_pipeline()
    assert [pipeline.run(), pipeline.run()] == [0, 0]
    for kept in ("state", "share"):
        assert (pipeline.home / f".local/{kept}/haproof/calls").read_text() == "private night\nprivate heal\n" * 2
    archives = {file: file.read_bytes() for file in (tmp_path / KEPT).iterdir()}
    assert [b"private" in content for content in archives.values()] == [False, False]
    pipeline.variables["HAPROOF_STATE_KEY"] = "another passphrase"
    assert pipeline.run() != 0
    assert {file: file.read_bytes() for file in archives} == archives, "a wrong key loses nothing"


def test_job_without_a_key_says_that_its_state_stays_on_the_runner(create_pipeline, tmp_path):
    pipeline = create_pipeline()
    del pipeline.variables["HAPROOF_STATE_KEY"]
    assert (pipeline.run(), (tmp_path / KEPT).exists()) == (0, False)
    assert "Without HAPROOF_STATE_KEY" in pipeline.log.read_text()


@pytest.mark.parametrize("calls", [["night new"], CALLS[:1], CALLS[:2], CALLS[:3], CALLS[:4]], ids=lambda one: one[-1])
def test_cancelled_job_starts_nothing_more_and_waits_for_a_healer_that_still_runs(create_pipeline, calls):
    words, settings = CHANGE if calls[0] in CALLS else (), f'HANGING="{calls[-1]}" BUSY=1'
    pipeline = create_pipeline(*words, settings=settings, plan={"drills": ["worker-power"]})
    pipeline.github_waits_s = (0.3, 0.1)
    assert pipeline.run(lambda _: poll("the command", (pipeline.work / "hangs").exists, timeout_s=60, interval_s=0.05))
    edition = calls[-1].split()[1]
    assert list_calls(pipeline) == [*calls, "stopped", f"heal {edition}", f"heal {edition}"], pipeline.log.read_text()
    assert pipeline.killed == []


def test_cache_of_a_target_with_a_longer_name_is_not_restored(site_file):
    caches = {}
    for name in ("shop", "shop-1", "shop-test"):
        Path("home.toml").write_text(SITE.replace("home", name))
        steps = yaml.safe_load(print_job("--env=home.toml", "--ci=github").stdout)["jobs"]["night"]["steps"]
        caches[name] = next(step["with"] for step in steps if "cache/restore" in step.get("uses", ""))
    for name, cache in caches.items():
        assert [other for other in caches if caches[other]["key"].startswith(cache["restore-keys"])] == [name]


def test_gitlab_job_blocks_no_pipeline_and_has_time_to_heal(site_file):
    (job,) = yaml.safe_load(print_job(*CHANGE, "--ci=gitlab").stdout).values()
    assert [(rule["when"], rule["allow_failure"]) for rule in job["rules"]] == [("manual", True)] * 2

    def parse_s(text):
        return sum(int(number) * {"h": 3600, "m": 60}[unit] for number, unit in re.findall(r"(\d+)(\w)", text))

    script_s, after_s = (parse_s(job["variables"][f"RUNNER_{name}_TIMEOUT"]) for name in ("SCRIPT", "AFTER_SCRIPT"))
    assert 2 * (TIMEOUT_S + KILL_AFTER_S) < script_s < parse_s(job["timeout"]) - after_s - GITLAB_GRACE_S


@pytest.mark.parametrize(
    ("failing", "code", "count"),
    [("", 0, 5), ("plan new", 1, 1), ("chaos old", 1, 2), ("build new", 1, 3), ("chaos new", 1, 5), (CALLS[4], 1, 5)],
)
def test_job_drills_with_the_old_file_and_applies_nothing_after_a_failure(create_pipeline, failing, code, count):
    pipeline = create_pipeline(*CHANGE, settings=f"FAILING='{failing}'", plan={"drills": ["worker-power", "sql-power"]})
    assert pipeline.run() == code, pipeline.log.read_text()
    *calls, last = list_calls(pipeline)
    assert (calls, last.split()[0]) == (CALLS[:count], "heal")
    drills = [line for line in (pipeline.work / "arguments").read_text().splitlines() if line.startswith("chaos")]
    assert all(line.startswith("chaos run worker-power sql-power --runs=3 --seed=1 --env=site") for line in drills)


def test_job_for_a_change_takes_the_number_of_runs(create_pipeline):
    pipeline = create_pipeline(*CHANGE, plan={"drills": ["worker-power"]})
    pipeline.variables["RUNS"] = "5"
    assert pipeline.run() == 0, pipeline.log.read_text()
    assert (pipeline.work / "arguments").read_text().count(" --runs=5 ") == 2


def test_change_that_affects_no_drill_is_only_applied(create_pipeline):
    pipeline = create_pipeline(*CHANGE, plan={"changes": {}})
    assert (pipeline.run(), list_calls(pipeline)) == (0, ["plan new", "build new", "heal new"])
    assert "affects no drill" in (pipeline.summary if pipeline.system == "github" else pipeline.log).read_text()


def test_gitlab_gets_only_the_junit_file_of_this_night(site_file):
    job = yaml.safe_load(print_job("--env=site.toml", "--ci=gitlab").stdout)["haproof-night"]
    file = job["artifacts"]["reports"]["junit"].replace("$HAPROOF_ARTIFACT", "out/nights/lab")
    assert job["rules"][0]["variables"]["HAPROOF_ARTIFACT"] == "out/nights/lab"
    assert (file, job["before_script"][0].split()[:3]) == ("out/nights/lab/junit.xml", ["rm", "-rf", file])


def read_published(pipeline):
    """The content of the log, the summary and the artifacts, by file."""
    uploaded = [
        file for path in pipeline.uploaded for file in (pipeline.work / path, *(pipeline.work / path).glob("*"))
    ]
    return {file: file.read_bytes() for file in (pipeline.log, pipeline.summary, *uploaded) if file.is_file()}


@pytest.mark.parametrize("visibility", ["private", "internal", "public"])
@pytest.mark.parametrize(("words", "out"), [((), "out/nights/home"), (CHANGE, "out/changes/lab")])
def test_only_a_private_repository_gets_results_in_clear_text(create_pipeline, words, out, visibility):
    pipeline = create_pipeline(*words, settings=f"RESULTS={out} FAILING='night new'", plan={"drills": ["sql-power"]})
    pipeline.visibility = visibility
    assert pipeline.run() == (0 if words else 1), pipeline.log.read_text()
    published = read_published(pipeline)
    readable = {file.name for file, content in published.items() if b"weak point" in content}
    if visibility == "private":
        assert readable >= {"log", "summary.md", "junit.xml"}
        return
    assert readable == set()
    (archive,) = (file for file in published if file.suffix == ".gpg")
    decrypt = f"gpg --batch --no-autostart --passphrase 'a long passphrase' --decrypt {archive} | tar -x"
    subprocess.run(decrypt, shell=True, cwd=pipeline.home, env={"HOME": str(pipeline.home)}, check=True)
    assert ["weak point" in (pipeline.home / f"{out}{name}").read_text() for name in (".log", "/junit.xml")] == [
        True
    ] * 2


def test_public_repository_without_a_key_gets_no_artifact(create_pipeline):
    pipeline = create_pipeline(settings="RESULTS=out/nights/home")
    pipeline.visibility = "public"
    del pipeline.variables["HAPROOF_STATE_KEY"]
    assert (pipeline.run(), list(read_published(pipeline))) == (0, [pipeline.log])
    assert "weak point" not in pipeline.log.read_text()
    assert "out/nights/home.log on the runner" in pipeline.log.read_text()


@pytest.mark.parametrize("words", [("--ci=github",), ("--chaos=lab",)])
def test_job_for_a_change_needs_a_system_and_the_permission_for_drills(site_file, words):
    result = print_job("--env=site.toml", "--change", *words)
    assert (result.exit_code, "--change needs" in result.stderr) == (2, True)


@pytest.mark.skipif(not shutil.which("actionlint"), reason="actionlint is not installed")
@pytest.mark.parametrize("words", [CHANGE, CHANGE[:1], ("--env=home.toml",)])
def test_actionlint_accepts_the_jobs(site_file, words):
    Path("home.toml").write_text(SITE)
    text = print_job("--ci=github", *words).stdout
    result = subprocess.run(["actionlint", "-"], input=text, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout
