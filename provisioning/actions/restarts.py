"""Restarts machines one at a time when their cores, memory or disks have changed in the environment file."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from clients.kubernetes import Cluster
from environments.model import Environment, Machine
from environments.roles import ROLES, Role
from provisioning.action import Action, Interruption
from provisioning.actions.drain import NodesUncordoned, has_one_worker, uncordon_all
from provisioning.actions.machines import BOOT_TIMEOUT_S, COPY_TIMEOUT_S
from provisioning.actions.rolling import Rollout, restart_order
from provisioning.target.survey import Survey

# A file system is smaller than its disk, which also contains metadata and other partitions. It has at least this share.
FILE_SYSTEM_SHARE_MIN = 0.9
MOVES = "moves to its own disk, which takes longer with many files"  # they are copied before SSH starts


def format_restart(environment: Environment, machine: Machine, reasons: Sequence[str]) -> str:
    """The plan line for the restart of a machine."""
    step, spec = f"restart {machine.name}: {', '.join(reasons)}", ROLES[machine.role]
    effect, seconds = spec.restart_effect, spec.restart_outage_s
    if seconds and len(environment.with_role(machine.role)) > 1:
        return f"{step}; another {spec.label} serves"
    if machine.role is Role.NFS and environment.nfs.server:
        return f"{step}; the site stays up"
    if machine in environment.cache_machines:
        effect = "no site"
    if machine.role is Role.NDB_DATA and environment.ndb.replicas == 1:
        effect, seconds = "no database", 60
    if machine.role is Role.WORKER and has_one_worker(environment):
        effect, seconds = "no site", 60
    elif machine.role is Role.WORKER and environment.wordpress.replicas == 1:
        effect, seconds = "no site while its Pod moves,", 30  # the line goes on: “for about 30 s”
    return Interruption(step, effect, seconds) if seconds else f"{step}; {effect}"


def find_restart_reasons(
    machine: Machine, vm_options: Sequence[Mapping[str, object]], mounted_gib: Mapping[str, float]
) -> list[str]:
    """Describe the declared values that the machine will only use after a restart.

    `vm_options` is Proxmox VE's response for `qemu/VMID/pending`: the `value` of each `key` that the running VM uses.
    `mounted_gib` has the sizes of the machine's file systems by mount point; it is empty if they are unknown.
    """
    current = {str(option["key"]): str(option.get("value", "")).removeprefix("current=") for option in vm_options}
    declared = {"cores": str(machine.cores), "memory": str(machine.memory_mib)}
    reasons = [f"{key} {current[key]} → {value}" for key, value in declared.items() if current.get(key, value) != value]
    if not mounted_gib:
        return reasons
    root_gib = sum(gib for directory, gib in mounted_gib.items() if directory not in machine.disks_gib)
    if root_gib < machine.disk_gib * FILE_SYSTEM_SHARE_MIN:
        reasons.append(f"file system {root_gib:.0f} → {machine.disk_gib} GiB")
    for directory, gib in machine.disks_gib.items():
        if directory not in mounted_gib:
            reasons.append(f"{directory} {MOVES}")
        elif mounted_gib[directory] < gib * FILE_SYSTEM_SHARE_MIN:
            reasons.append(f"{directory} {mounted_gib[directory]:.0f} → {gib} GiB")
    return reasons


@dataclass(frozen=True)
class MachinesRestarted:
    """Restarts machines that do not use their declared values yet.

    After each restart, the actions `recoveries` wait until the machine's services are back.
    """

    survey: Survey
    cluster: Cluster
    recoveries: Sequence[Action]
    name: str = "machines restarted"

    def _find_reasons(self) -> dict[Machine, list[str]]:
        """The reasons for each machine that needs a restart, in the order of the restarts."""
        outdated = self._compare(self.survey.running())
        if outdated:
            # The preparation of a machine may have mounted its disks since the survey.
            self.survey.refresh(outdated)
        return self._compare(outdated)

    def _compare(self, machines: Collection[Machine]) -> dict[Machine, list[str]]:
        reasons = {}
        for machine in sorted(machines, key=restart_order):
            vm_options = self.survey.hypervisor.call("get", f"qemu/{machine.vmid}/pending")
            contents = self.survey.contents.get(machine)
            mounted_gib = contents.mounted_gib if contents else {}
            if machine_reasons := find_restart_reasons(machine, vm_options, mounted_gib):
                reasons[machine] = machine_reasons
        return reasons

    def pending(self) -> Sequence[str]:
        """A line for each machine, with the reason and what visitors notice."""
        environment = self.survey.environment
        restarts = [format_restart(environment, *restart) for restart in self._find_reasons().items()]
        # With one worker, an earlier action uncordons the nodes.
        return restarts if has_one_worker(environment) else [*restarts, *NodesUncordoned(self.cluster).pending()]

    def apply(self) -> None:
        """Restart them one by one; raises ActionFailed if the services of a machine are not back in time."""
        rollout = Rollout(self.survey, self.cluster, self.recoveries)
        for machine, reasons in self._find_reasons().items():
            moves = any(reason.endswith(MOVES) for reason in reasons)
            rollout.restart(machine, COPY_TIMEOUT_S if moves else BOOT_TIMEOUT_S)
        uncordon_all(self.cluster)  # left by a build that was interrupted
