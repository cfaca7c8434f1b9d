"""The configuration of Proxmox HA: which VMs are restarted, and on which hosts.

Proxmox VE 9 lists the hosts of a VM in a rule, and 8.4 in a group. Each release refuses the other kind.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from clients.proxmox import ProxmoxClient
from clients.proxmox_transport import PARSE_ERRORS, HypervisorError

STARTED = "started"
QUEUED = "queued"  # the manager reads its configuration every 10 s, and has no state for a new resource until then
TRANSITIONAL = frozenset({QUEUED, "request_start", "request_start_balance", "migrate"})  # end as STARTED, without fault
FIRST_WITH_RULES = 9


@dataclass(frozen=True)
class HaManager:
    """Reads and changes the configuration of Proxmox HA. Every method raises HypervisorError."""

    hypervisor: ProxmoxClient

    @cached_property
    def has_rules(self) -> bool:
        """Whether this release has rules instead of groups."""
        return int(self.hypervisor.version().partition(".")[0]) >= FIRST_WITH_RULES

    @property
    def list_kind(self) -> str:
        """What this release calls a list of hosts."""
        return "rule" if self.has_rules else "group"

    def read_resources(self) -> dict[int, dict[str, str]]:
        """The settings of each VM under Proxmox HA, by VM id; `state` is always present."""
        rows = self._read("ha/resources", "sid")
        return {int(sid[3:]): {"state": STARTED, **row} for sid, row in rows.items() if sid.startswith("vm:")}

    def read_states(self) -> dict[int, str]:
        """The manager's own state of each VM, such as `started`, `recovery` or `error`, by VM id."""
        rows = self._read("ha/status/current", "id").values()
        return {int(row["sid"][3:]): row.get("crm_state", "") for row in rows if row.get("sid", "").startswith("vm:")}

    def read_host_lists(self) -> dict[str, dict[str, str]]:
        """The settings of all rules or groups, by name."""
        return self._read(f"ha/{self.list_kind}s", self.list_kind)

    def list_unmigrated_groups(self) -> list[str]:
        """The groups of Proxmox VE 8 that are not rules yet; no rule can be written while such groups exist."""
        try:
            return sorted(self._read("ha/groups", "group")) if self.has_rules else []
        except HypervisorError:  # the usual response: there are no groups any more
            return []

    def list_differences(self, vmid: int, name: str, priorities: Mapping[str, int]) -> list[str]:
        """The settings in which Proxmox HA differs from what `manage` writes; all settings for an unmanaged VM."""
        resource, hosts = self._declare(vmid, name, priorities)
        compared = (self.read_resources().get(vmid, {}), resource), (self.read_host_lists().get(name, {}), hosts)
        return [
            key
            for present, declared in compared
            for key, value in declared.items()
            # The order of hosts has no meaning, and a flag that is off may be left out.
            if {*present.get(key, "0" if key == "disable" else "").split(",")} != {*value.split(",")}
        ]

    def manage(self, vmid: int, name: str, priorities: Mapping[str, int]) -> None:
        """Let Proxmox HA keep a VM running on one of these hosts, in the rule or group `name`.

        Failback is off: moving the VM back when a host returns would interrupt visitors once more, and undo migrations.
        """
        resource, hosts = self._declare(vmid, name, priorities)
        kind = self.list_kind
        changes = [
            ("resources", "sid", f"vm:{vmid}", vmid in self.read_resources(), resource),
            (f"{kind}s", kind, name, name in self.read_host_lists(), hosts),
        ]
        # A rule names resources that exist, and a resource names a group that exists.
        for folder, key, value, exists, settings in changes if self.has_rules else reversed(changes):
            if settings.pop("disable", None) and exists:  # Proxmox VE ignores `disable=0`
                settings["delete"] = "disable"
            if exists:
                self.hypervisor.change_cluster("put", f"ha/{folder}/{value}", **settings)
            else:
                self.hypervisor.change_cluster("post", f"ha/{folder}", **{key: value}, **settings)

    def delete_host_list(self, name: str) -> None:
        """Delete a rule or a group, if present: Proxmox VE deletes a rule together with the rule's last VM."""
        if name in self.read_host_lists():
            self.hypervisor.change_cluster("delete", f"ha/{self.list_kind}s/{name}")

    def _declare(self, vmid: int, name: str, priorities: Mapping[str, int]) -> tuple[dict[str, str], dict[str, str]]:
        """The settings of the resource, and of its rule or group. Other hosts may lack the bridges or the storage."""
        nodes = ",".join(f"{host}:{priority}" for host, priority in priorities.items())
        if self.has_rules:
            rule = {"type": "node-affinity", "resources": f"vm:{vmid}", "nodes": nodes, "strict": "1", "disable": "0"}
            return {"state": STARTED, "failback": "0"}, rule
        return {"state": STARTED, "group": name}, {"nodes": nodes, "restricted": "1", "nofailback": "1"}

    def _read(self, path: str, key: str) -> dict[str, dict[str, str]]:
        rows: Any = self.hypervisor.cluster(path)
        try:
            return {str(row[key]): {name: str(value) for name, value in row.items()} for row in rows}
        except PARSE_ERRORS as error:
            raise HypervisorError(f"{self.hypervisor.api_url} returned an unexpected list at cluster/{path}") from error
