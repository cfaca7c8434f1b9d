"""Backups of whole machines: the hypervisor's job, and one backup that is made, restored and started."""

import secrets
from collections.abc import Iterator, Mapping

import pytest
from pytest_bdd import given, then, when

from clients.proxmox import ProxmoxClient
from clients.proxmox_transport import HypervisorError
from common.poll import DeadlineExceeded, NotYet, poll
from common.verdict import NotApplicable
from environments.model import Environment, Machine, MachineBackups
from environments.roles import Role
from provisioning.backup.machines import MachineBackup, back_up, read_jobs, restore_isolated
from steps.assertions import assert_no_failures, failure_unless
from steps.cluster.growth import delete_vm

BOOT_TIMEOUT_S = 300


@given("an environment with backups of its machines", target_fixture="machine_backups")
def declared_machine_backups(environment: Environment) -> MachineBackups:
    """Raises NotApplicable if the environment declares none."""
    if environment.machine_backups is None:
        raise NotApplicable("the environment declares no [machine_backups]")
    return environment.machine_backups


def list_saved_vms(jobs: Mapping[str, Mapping[str, str]]) -> set[str]:
    """The VM ids in enabled jobs."""
    enabled = (job for job in jobs.values() if job.get("enabled", "1") == "1")
    return {vmid for job in enabled for vmid in job.get("vmid", "").split(",")}


@then("an enabled backup job of the hypervisor contains each machine")
def every_machine_is_saved(environment: Environment, hypervisor: ProxmoxClient) -> None:
    """Reads all jobs, also those that haproof did not create."""
    saved = list_saved_vms(read_jobs(hypervisor))
    assert_no_failures(
        {
            machine.name: failure_unless(str(machine.vmid) in saved, "expected an enabled backup job, found none")
            for machine in environment.machines
        }
    )


@pytest.fixture
def copied_machine(environment: Environment) -> Machine:
    """A management node: nobody notices that it is frozen for a moment."""
    return environment.with_role(Role.NDB_MANAGEMENT)[0]


@pytest.fixture
def restored_machine(environment: Environment, hypervisor: ProxmoxClient, copied_machine: Machine) -> Iterator[Machine]:
    """The machine that a backup is restored as; deleted after the scenario."""
    vmid = max({*hypervisor.vms(), *(machine.vmid for machine in environment.machines)}) + 1
    machine = copied_machine.model_copy(update={"name": f"restored-{secrets.token_hex(2)}", "vmid": vmid})
    yield machine
    delete_vm(environment, machine, hypervisor)


@when("a machine is backed up and restored as another one without network", target_fixture="machine_backup")
def back_up_and_restore(
    environment: Environment,
    hypervisor: ProxmoxClient,
    machine_backups: MachineBackups,
    copied_machine: Machine,
    restored_machine: Machine,
) -> MachineBackup:
    """Deletes this backup afterwards; those of the hypervisor's job are kept."""
    try:
        backup = back_up(hypervisor, copied_machine.vmid, machine_backups.storage)
        try:
            restore_isolated(hypervisor, environment, backup, copied_machine, restored_machine)
        finally:
            hypervisor.task("delete", f"storage/{machine_backups.storage}/content/{backup.volume}")
    except HypervisorError as error:
        raise AssertionError(f"expected {copied_machine.name} to be backed up and restored, found: {error}") from error
    return backup


@then("its file systems were frozen for the backup")
def was_frozen(machine_backup: MachineBackup) -> None:
    """Without a freeze, Proxmox VE reports success, too, but files can be as incomplete as after a power cut."""
    assert not machine_backup.freeze_problem, (
        f"expected a freeze by the guest agent, found: {machine_backup.freeze_problem}"
    )


@then("the restored machine boots")
def boots(hypervisor: ProxmoxClient, restored_machine: Machine) -> None:
    """Starts it and waits for its guest agent, since it has no network."""
    hypervisor.start(restored_machine.vmid)

    def responds() -> bool:
        try:
            hypervisor.call("get", f"qemu/{restored_machine.vmid}/agent/get-host-name")
        except HypervisorError as error:
            raise NotYet(str(error)) from error
        return True

    try:
        poll("the guest agent", responds, timeout_s=BOOT_TIMEOUT_S, interval_s=2)
    except DeadlineExceeded as error:
        raise AssertionError(f"expected {restored_machine.name} to boot, found: {error}") from error
