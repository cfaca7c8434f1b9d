"""Interrupted builds: the next build completes the target, and the one after it changes nothing.

`make faults` runs these tests, from a lab without machines. They take up to two hours: each build checks all earlier
actions again. The tests depend on their order and leave a complete target.
"""

import os
import random
import re
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from unittest import mock

import pytest

from clients.local_state import State
from common.poll import poll
from environments.load import find_environment, load_environment
from lab import provider
from lab.daemon.lock import find_running_daemon
from lab.paths import Paths
from provisioning import bringup
from provisioning.target.survey import KUBEADM_MARKER
from tests.support.live_lab import ROOT, build, create_api_client, run_in_lab
from tests.support.processes import list_children

pytestmark = [pytest.mark.lab, pytest.mark.faults]


def list_actions():
    """Return the names of the actions of a build; needs no lab."""
    with mock.patch.object(bringup, "ProxmoxClient"):
        actions = bringup.create_actions(load_environment(find_environment("lab")), State(Path("/nonexistent")))
    return tuple(action.name for action in actions)


ACTIONS = list_actions()  # builds are interrupted at each of these, once by Ctrl-C and once by kill -9


@pytest.fixture(scope="module", autouse=True)
def _lab() -> None:
    """Start the lab."""
    # Background jobs of a shell ignore SIGINT, and their child processes inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    provider.up(Paths.default())


def interrupt_build(action: str, signal_number: signal.Signals, log: Path) -> tuple[int, str]:
    """Start a build that prints to `log`, and send it a signal as soon as it reaches `action`.

    Returns its exit code, and what it had printed when the signal was sent.
    """
    command = [sys.executable, "-m", "provisioning", "--env", "lab"]
    with log.open("w") as file, subprocess.Popen(command, cwd=ROOT, stderr=file, start_new_session=True) as process:

        def has_reached_action():
            return process.poll() is not None or f"… {action}" in log.read_text().splitlines()

        poll(action, has_reached_action, timeout_s=900, interval_s=0.02)
        # A random moment during the action or shortly after it; repeated test runs use the same moment.
        with suppress(subprocess.TimeoutExpired):
            process.wait(random.Random(f"{action} {signal_number}").uniform(0, 4))
        # As in a terminal: Ctrl-C reaches the process group, `kill` only one process.
        if process.poll() is None:
            (os.killpg if signal_number is signal.SIGINT else os.kill)(process.pid, signal_number)
        printed = log.read_text()
        return process.wait(), printed


def test_list_of_actions_is_complete() -> None:
    output = build("lab", "--plan").stderr
    assert tuple(re.findall(r"^… (.*)$", output, re.MULTILINE)) == ACTIONS


@pytest.mark.parametrize("signal_number", [signal.SIGINT, signal.SIGKILL], ids=["ctrl-c", "kill"])
@pytest.mark.parametrize("action", ACTIONS)
def test_interrupted_build_exits_without_traceback(action: str, signal_number: signal.Signals, tmp_path: Path) -> None:
    log = tmp_path / "build.txt"
    exit_code, before_signal = interrupt_build(action, signal_number, log)
    output = log.read_text()
    assert "build stopped at" not in output, output
    # At one of the last actions, the build may finish before the signal arrives, or receive it while it exits.
    finished = re.search(r"^(changes made: \d+|nothing changed)$", output, re.MULTILINE) is not None
    assert not finished or f"✓ {ACTIONS[-1]}" in before_signal, f"the signal was ignored after:\n{before_signal}"
    stopped = 130 if signal_number is signal.SIGINT else -signal_number
    assert exit_code in ({0, stopped, -signal_number} if finished else {stopped}), output
    assert "Traceback" not in output, output
    # The build of the next parameter continues from here; the next test checks the result.


def test_build_after_interruptions_completes_target() -> None:
    first = build()
    assert first.returncode == 0, first.stderr
    second = build()
    assert second.returncode == 0, second.stderr
    assert re.search(r"^nothing changed$", second.stderr, re.MULTILINE), second.stderr


def _remove_worker() -> None:
    """Remove the third worker from the cluster and the hypervisor; a build must create it again."""
    run_in_lab(_cut_power)
    kubectl = [sys.executable, "-m", "lab", "kubectl", "delete", "node", "srvk8s-worker03"]
    subprocess.run(kubectl, cwd=ROOT, check=True, timeout=60, capture_output=True)
    run_in_lab(_delete_worker)


def run_build_with_callback(action: str, callback: Callable[[], object]) -> tuple[int, str]:
    """Run a complete build and call `callback` when it reaches `action`; returns its exit code and output."""
    command = [sys.executable, "-m", "provisioning", "--env", "lab"]
    with subprocess.Popen(command, cwd=ROOT, stderr=subprocess.PIPE, text=True) as process:
        assert process.stderr
        lines = []
        for line in process.stderr:
            lines.append(line)
            if line.strip() == f"… {action}":
                callback()
    return process.returncode, "".join(lines)


def _kill_mirror() -> None:
    """Kill the process that serves packages; the lab's daemon starts it again."""
    daemon = find_running_daemon(Paths.default())
    assert daemon
    (mirror,) = [pid for pid in list_children(daemon.pid) if b"lab.mirror" in Path(f"/proc/{pid}/cmdline").read_bytes()]
    os.kill(mirror, signal.SIGKILL)


def test_build_succeeds_or_can_be_repeated_after_mirror_crash() -> None:
    _remove_worker()
    exit_code, output = run_build_with_callback("machines prepared", _kill_mirror)
    assert exit_code == 0 or "stopped at “machines prepared”" in output, output
    next_build = build()
    assert next_build.returncode == 0, next_build.stderr


def test_build_names_node_that_fails_to_join_and_next_build_completes() -> None:
    _remove_worker()
    exit_code, output = run_build_with_callback("workers joined", lambda: run_in_lab(_cut_power_during_kubeadm))
    assert exit_code == 1, output
    assert "stopped at “workers joined”" in output
    assert "machine: srvk8s-worker03" in output
    next_build = build()
    assert next_build.returncode == 0, next_build.stderr


def _cut_power() -> object:
    return create_api_client().nodes("pve").qemu(123).status.stop.post()


def _delete_worker() -> str:
    worker = create_api_client().nodes("pve").qemu(123)
    poll("worker off", lambda: worker.status.current.get()["status"] == "stopped", timeout_s=30)
    worker.delete()
    machines = create_api_client().nodes("pve").qemu
    return str(poll("worker gone", lambda: 123 not in {row["vmid"] for row in machines.get()}, timeout_s=30))


def _cut_power_during_kubeadm() -> str:
    """Cut the power of the third worker while kubeadm runs on it."""
    root = Paths.default().run / "roots" / "123"
    daemon = find_running_daemon(Paths.default())
    assert daemon
    marker = Path(f"/proc/{daemon.pid}/root{root}{KUBEADM_MARKER}")
    poll("kubeadm's start", marker.exists, timeout_s=120, interval_s=0.05)
    return str(_cut_power())


def test_target_can_be_tested_without_state_of_its_build(tmp_path: Path) -> None:
    """As on another computer, or for a target that haproof did not build."""
    command = [sys.executable, "-m", "pytest", "--no-build", "-q", "-m", "acceptance"]
    env = {**os.environ, "XDG_STATE_HOME": str(tmp_path)}
    result = subprocess.run(command, cwd=ROOT, env=env, capture_output=True, text=True, timeout=900, check=False)
    assert result.returncode == 0, result.stdout
    assert re.search(r"\d+ passed", result.stdout)
    assert "failed" not in result.stdout
