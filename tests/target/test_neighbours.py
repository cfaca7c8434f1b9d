"""A second site with the same name on the same hypervisor: neither site changes the other.

`make neighbours` runs these tests. The second site has its own machines, bridges and addresses, and no `[edge]`.
Its commands have their own state folder, as if another user ran them.
"""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from certificate.record import Record
from clients.proxmox import ProxmoxClient
from common.poll import NotYet, poll
from environments.load import load_environment
from environments.model import NO_EDGE
from environments.roles import Role
from provisioning.session import Session
from tests.support.live_lab import ROOT, wait_until_healthy
from tests.support.neighbour import write_neighbour
from tests.target.test_variants import find_visit_error

pytestmark = [pytest.mark.lab, pytest.mark.neighbours]
PLANS, REBOOT_BEFORE, DRILL_BEFORE = 10, 4, 7
REMOVAL_TIMEOUT_S = 120
DRILL = "rolling-restart"  # leaves an annotation on a Deployment; a plan must not report it


@dataclass(frozen=True)
class Neighbour:
    """The environment file of the second site; its folder also gets the state and the results of its commands."""

    file: Path
    say: Callable[[str], None]

    def run(self, *words: str) -> int:
        """Run `python -m WORDS` for the second site, and print its output; returns the exit code."""
        folder = self.file.parent
        variables = {"XDG_STATE_HOME": str(folder / "state"), "PYTHONPATH": str(ROOT)}
        return run([*words, f"--env={self.file}"], self.say, folder, variables)

    def remove(self) -> int:
        return self.run("haproof", "remove", f"--confirm={load_environment(self.file).name}")


def run(words: list[str], say: Callable[[str], None], folder: Path = ROOT, variables: Mapping[str, str] = {}) -> int:
    """Run `python -m WORDS` in `folder`, and print each line of its output at once; returns the exit code."""
    with subprocess.Popen(
        [sys.executable, "-m", *words],
        cwd=folder,
        env={**os.environ, "PYTHONUNBUFFERED": "1", **variables},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as process:
        assert process.stdout
        try:
            for line in process.stdout:
                say(f"  {line.rstrip()}")
        except BaseException:  # Ctrl-C: the clean-up needs the environment's lock, which the child process holds
            process.kill()
            process.wait()
            raise
    return process.returncode


def read_vms(hypervisor: ProxmoxClient) -> dict[int, dict[str, Any]]:
    """Return the configurations of all VMs and templates on the hypervisor, by VM ID."""
    return {vmid: hypervisor.config(vmid) for vmid in hypervisor.vms()}


@pytest.fixture
def neighbour(lab_target: Session, tmp_path: Path, say: Callable[[str], None]) -> Iterator[Neighbour]:
    """The second site, before it is built. Its machines are removed afterwards; those of an earlier run, before."""
    second_site = Neighbour(write_neighbour(tmp_path), say)
    vmids = {machine.vmid for machine in load_environment(second_site.file).machines}

    def is_removed() -> bool:
        if vmids & lab_target.hypervisor.vms().keys():
            assert second_site.remove() == 0
            raise NotYet("a clone can be identified, and removed, only when it is complete")
        return True

    poll("the second site is removed", is_removed, timeout_s=REMOVAL_TIMEOUT_S)
    yield second_site
    poll("the second site is removed", is_removed, timeout_s=REMOVAL_TIMEOUT_S)


def test_second_site_with_same_name_does_not_change_first_site(
    lab_target: Session, neighbour: Neighbour, say: Callable[[str], None]
) -> None:
    vms_before = read_vms(lab_target.hypervisor)
    # This builds the second site, too.
    assert neighbour.run("pytest", str(ROOT / "features"), "-v", "-m", "acceptance", "-p", "no:cacheprovider") == 0
    record = Record.read(neighbour.file.parent / "out" / lab_target.environment.name / "latest")
    assert [scenario.name for scenario in record.scenarios if scenario.failed] == []
    public_scenarios = [scenario for scenario in record.scenarios if {"edge", "acceptance"} <= {*scenario.tags}]
    assert {scenario.reason for scenario in public_scenarios} == {NO_EDGE}

    say("the second site restarts its only worker")
    worker = 'role = "worker"\ncores = 2\nmemory_mib = '
    neighbour.file.write_text(neighbour.file.read_text().replace(f"{worker}2048", f"{worker}2304"))
    assert neighbour.run("provisioning", "--yes") == 0
    (machine,) = load_environment(neighbour.file).with_role(Role.WORKER)
    options = lab_target.hypervisor.call("get", f"qemu/{machine.vmid}/pending")
    assert [str(option["value"]) for option in options if option["key"] == "memory"] == ["2304"]

    results: list[str] = []
    with ThreadPoolExecutor(1) as pool:
        removal = pool.submit(neighbour.remove)
        while not removal.done():
            results.append(find_visit_error(lab_target.environment))
    assert removal.result() == 0
    say(f"{len(results)} visits to the first site during the removal")
    assert len(results) > 10
    assert [result for result in results if result] == []
    assert read_vms(lab_target.hypervisor) == vms_before


def test_plan_of_unchanged_target_is_empty(lab_target: Session, say: Callable[[str], None]) -> None:
    """Also after a reboot and a drill."""
    environment = lab_target.environment
    wait_until_healthy(lab_target)
    for number in range(1, PLANS + 1):
        if number == REBOOT_BEFORE:
            worker = environment.with_role(Role.WORKER)[0]
            say(f"rebooting {worker.name}")
            lab_target.hypervisor.reboot(worker.vmid)
            wait_until_healthy(lab_target)
        if number == DRILL_BEFORE:
            assert run(["chaos", "run", DRILL, f"--chaos={environment.name}"], say) == 0
        command = [sys.executable, "-m", "pytest", "--plan"]
        result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=300, check=False)
        say(f"plan {number} of {PLANS}: {result.stdout.strip().splitlines()[-1:]}")
        assert result.returncode == 0, result.stdout + result.stderr
