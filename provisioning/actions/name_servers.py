"""Restarts machines that have no software yet when their name servers have changed.

Proxmox VE gives cloud-init's settings to a machine only at its next start. Without a restart, a build that has failed
because apt could not resolve names would fail again.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from common.parallel import in_parallel
from environments.model import Machine
from provisioning.actions.machines import AWAIT_CLOUD_INIT, BOOT_TIMEOUT_S, CLOUD_INIT_TIMEOUT_S, format_name_servers
from provisioning.nodes.texts import KEEP_HOST_KEYS, KEEP_HOST_KEYS_FILE
from provisioning.target.survey import Contents, Survey

# With other name servers, cloud-init takes the machine for a new one, and would replace its pinned host keys.
SAVE_HOST_KEYS = f"! command -v cloud-init > /dev/null || printf %s '{KEEP_HOST_KEYS}' > {KEEP_HOST_KEYS_FILE}"


def is_unprepared(disk: Contents) -> bool:
    """Whether a machine serves nothing, so that its restart interrupts no visitor."""
    return not (disk.roles or disk.first("page cache") or disk.first("site"))


@dataclass(frozen=True)
class NameServersApplied:
    """Restarts unprepared machines that have booted with other name servers than the declared ones."""

    survey: Survey
    name: str = "name servers applied"

    def _list_outdated(self) -> list[Machine]:
        self.survey.read()
        disks = self.survey.contents
        machines = (one for one in self.survey.environment.machines if one in disks and is_unprepared(disks[one]))
        return [machine for machine in machines if self._is_outdated(machine)]

    def _is_outdated(self, machine: Machine) -> bool:
        # A `value` is that of the last start. A setting that was deleted since then is listed without it.
        rows = self.survey.hypervisor.call("get", f"qemu/{machine.vmid}/cloudinit")
        row: dict[str, object] = next((row for row in rows if row["key"] == "nameserver"), {})
        return bool(row.get("delete")) or row.get("value", "") != format_name_servers(self.survey.environment, machine)

    def pending(self) -> Sequence[str]:
        """A line for each such machine."""
        return [f"restart {one.name}, which serves nothing yet, for its name servers" for one in self._list_outdated()]

    def apply(self) -> None:
        """Restart them in parallel, and wait for cloud-init; raises ActionFailed."""
        outdated = self._list_outdated()
        in_parallel(outdated, self._restart)
        self.survey.refresh(outdated)

    def _restart(self, machine: Machine) -> None:
        shell = self.survey.shell
        shell.check(machine, SAVE_HOST_KEYS)
        self.survey.hypervisor.reboot(machine.vmid)
        shell.wait(machine, BOOT_TIMEOUT_S)
        shell.check(machine, AWAIT_CLOUD_INIT, timeout_s=CLOUD_INIT_TIMEOUT_S)
