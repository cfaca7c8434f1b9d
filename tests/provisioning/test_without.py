"""Runners without root, disk space or a network: each part that cannot run reports the problem and what to do."""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from lab.daemon.doctor import find_problems
from lab.daemon.supervisor import ensure_ssh_key
from tests.lab.test_lab_doctor import SUITABLE_HOST

pytestmark = pytest.mark.slow
ROOT = Path(__file__).parents[2]
NOBODY_UID = 65534
# Runs a command with a file system of 64 KiB, which is mounted for that process only.
FULL = 'mount -t tmpfs -o size=64k none "$0" && exec "$@"'


def is_sentence_with_advice(message: str) -> bool:
    return message.endswith(".") and "\n" not in message and (":" in message or "`" in message)


@pytest.mark.parametrize(
    ("changes", "word"),
    [
        ({"is_root": False}, "sudo"),
        ({"go": None}, "Go 1.22"),
        ({"devices": SUITABLE_HOST.devices - {"/dev/fuse"}}, "/dev/fuse"),
        ({"state_free_mib": 10}, "delete files"),
    ],
)
def test_missing_requirement_is_reported_in_one_sentence(changes: dict[str, object], word: str) -> None:
    (message,) = find_problems(replace(SUITABLE_HOST, **changes))  # type: ignore[arg-type]
    assert is_sentence_with_advice(message)
    assert word in message


def test_find_problems_without_root_skips_checks_that_need_root() -> None:
    assert len(find_problems(replace(SUITABLE_HOST, is_root=False, link_kinds=frozenset()))) == 1


# Without root


@pytest.fixture
def run_as_nobody(tmp_path: Path) -> Callable[..., "subprocess.CompletedProcess[str]"]:
    """Return a function that runs a Python module as a user who can read all files and change none."""
    if os.geteuid() != 0 or not shutil.which("setpriv"):
        pytest.skip("Becoming nobody takes root and setpriv: run this with sudo, and install util-linux.")
    home = tmp_path / "home"
    home.mkdir()
    os.chown(home, NOBODY_UID, NOBODY_UID)
    capabilities = [f"--{kind}=-all,+dac_read_search" for kind in ("inh-caps", "bounding-set")]
    setpriv = ["setpriv", f"--reuid={NOBODY_UID}", f"--regid={NOBODY_UID}", "--clear-groups", *capabilities]
    variables = {name: str(home / name.lower()) for name in ("HAPROOF_LAB_STATE", "HAPROOF_LAB_RUN", "XDG_STATE_HOME")}

    def run(*arguments: str) -> "subprocess.CompletedProcess[str]":
        return subprocess.run(
            [*setpriv, "--ambient-caps=+dac_read_search", sys.executable, "-m", *arguments],
            cwd=ROOT,
            env={**os.environ, "HOME": str(home), "PYTHONDONTWRITEBYTECODE": "1", **variables},
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )

    return run


def test_lab_tests_are_skipped_without_root(
    run_as_nobody: Callable[..., "subprocess.CompletedProcess[str]"], tmp_path: Path
) -> None:
    tests = ["tests/lab/test_lab_doctor.py", "tests/target/test_refusals.py::test_a_plan_changes_nothing"]
    result = run_as_nobody("pytest", *tests, "-p", "no:cacheprovider", "-rs", f"--basetemp={tmp_path}/home/t")
    assert result.returncode == 0, result.stdout + result.stderr
    assert "1 skipped" in result.stdout
    assert "so it needs root: run this with sudo." in result.stdout
    assert "Traceback" not in result.stdout + result.stderr


def test_features_are_inconclusive_without_root(
    run_as_nobody: Callable[..., "subprocess.CompletedProcess[str]"], tmp_path: Path
) -> None:
    arguments = ["features", "-p", "no:cacheprovider", "-k", "every_control", f"--basetemp={tmp_path}/home/t"]
    result = run_as_nobody("pytest", *arguments)
    assert result.returncode == 2, result.stdout + result.stderr
    assert "this machine cannot run the lab:\n- The lab makes network namespaces and mounts, so it" in result.stderr
    assert "cannot open the target" in result.stdout
    assert "Traceback" not in result.stdout + result.stderr


# With a full disk


@pytest.fixture
def run_on_full_disk(tmp_path: Path) -> Callable[..., "subprocess.CompletedProcess[str]"]:
    """Return a function that runs Python code; its `folder` is on a file system of 64 KiB."""
    folder = tmp_path / "full"
    folder.mkdir()
    if subprocess.run(["unshare", "--mount", "true"], capture_output=True, check=False).returncode:
        pytest.skip("A full disk of its own takes a mount namespace: run this with sudo.")

    def run(code: str) -> "subprocess.CompletedProcess[str]":
        header = f"from pathlib import Path\nfolder = Path({str(folder)!r})\n(folder / 'big').touch()\n"
        command = ["unshare", "--mount", "bash", "-c", FULL, str(folder), sys.executable, "-c", header + code]
        return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)

    return run


def test_full_disk_stops_history_with_one_message(
    run_on_full_disk: Callable[..., "subprocess.CompletedProcess[str]"],
) -> None:
    result = run_on_full_disk(
        "from chaos.record.history import EventWriter, HistoryError, Phase\n"
        "event_writer = EventWriter.into(folder / 'history.jsonl')\n"
        "try:\n"
        "    for at in range(10000): event_writer.record(Phase(name='steady', at_s=at), durable=True)\n"
        "except HistoryError as error: print(error)\n"
    )
    assert result.stdout.endswith("No space left on device; earlier lines are kept\n"), result.stderr
    assert result.stdout.count("\n") == 1


def test_full_disk_leaves_no_incomplete_certificate(
    run_on_full_disk: Callable[..., "subprocess.CompletedProcess[str]"],
) -> None:
    result = run_on_full_disk(
        "(folder / 'filler').write_bytes(bytes(50000))\n"
        "from certificate.output.evidence import write_reports\n"
        "from tests.certificate.test_certificate import record\n"
        "complete = record()\n"
        "scenario = complete.scenarios[0].model_copy(update={'evidence': (), 'text': 'x' * 50000})\n"
        "large = complete.model_copy(update={'scenarios': (scenario,)})\n"
        "try: write_reports(folder, large)\n"
        "except OSError as error: print(error.strerror)\n"
        "print((folder / 'certificate.json').exists())\n"
    )
    assert result.stdout == "No space left on device\nFalse\n", result.stdout + result.stderr


def test_full_disk_for_build_cache_is_reported_in_one_sentence(
    run_on_full_disk: Callable[..., "subprocess.CompletedProcess[str]"],
) -> None:
    result = run_on_full_disk(
        "import os\n"
        "os.environ |= {'HAPROOF_LAB_STATE': str(folder), 'XDG_CACHE_HOME': str(folder)}\n"
        "from lab.daemon import doctor\n"
        "from lab.paths import Paths\n"
        "for message in doctor.find_problems(doctor.examine(Paths.default(), False)):\n"
        "    if 'are free for' in message: print(message)\n"
    )
    (message,) = result.stdout.splitlines()
    assert message.startswith("0 MiB are free for ")
    assert is_sentence_with_advice(message)


# Without a network


def test_unreachable_hypervisor_is_reported_without_network(tmp_path: Path) -> None:
    if subprocess.run(["unshare", "--net", "true"], capture_output=True, check=False).returncode:
        pytest.skip("A machine without network takes a network namespace: run this with sudo.")
    text = (ROOT / "environments/lab.toml").read_text().replace('provider = "lab"\n', "")
    lines = [line for line in text.splitlines() if not line.startswith(("provider_options", "ca = "))]
    file = tmp_path / "alone.toml"
    file.write_text("\n".join(lines).replace("file:/var/lib/haproof-lab/", f"file:{tmp_path}/secret#"))
    ensure_ssh_key(tmp_path / "secret#id_ed25519")
    for name in re.findall(r'"file:\S*secret#([a-z-]+)"', file.read_text()):
        (tmp_path / f"secret#{name}").write_text("not-a-real-secret")
    result = subprocess.run(
        ["unshare", "--net", sys.executable, "-m", "provisioning", "--env", str(file), "--plan"],
        cwd=ROOT,
        env={**os.environ, "XDG_STATE_HOME": str(tmp_path / "state")},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert result.returncode != 0
    assert "does not answer" in result.stderr
    assert "check hypervisor.api_url, and that it is up" in result.stderr
    assert "Traceback" not in result.stderr
