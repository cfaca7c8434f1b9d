"""The backup that comes before each step of a build that has no way back."""

import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Address

from clients.ssh import Unreachable
from common.errors import ActionFailed
from environments.backup_place import NO_CHOICE, lacks_choice
from environments.model import Machine
from environments.roles import Role
from provisioning.action import Remark
from provisioning.actions.sql_node import Database
from provisioning.backup.declared import back_up_now, install_backups
from provisioning.backup.settings import create_backup_files
from provisioning.target.survey import Survey


@dataclass(frozen=True)
class Precaution:
    """An action calls `plan` in `pending`, and `back_up` before its first change. Only a live site needs it."""

    survey: Survey

    def _is_needed(self) -> bool:
        environment = self.survey.environment
        if not self.survey.may_have_visitors():
            return False
        if lacks_choice(environment):
            raise ActionFailed(f"this step has no way back and did not start:\n{NO_CHOICE}")
        return True

    def plan(self, steps: Sequence[str]) -> list[str]:
        """The plan lines `steps`, after that of the backup; raises ActionFailed if the file says nothing of backups."""
        if not (steps and self._is_needed()):
            return [*steps]
        if not self.survey.environment.backup:
            return [Remark('make no backup first: the file has "backup" in `without`'), *steps]
        return ["back up the site", *steps]

    def back_up(self, former_nodes: Sequence[Machine] = ()) -> None:
        """Back up the target as it is now; raises ActionFailed.

        This build may have added [backup], or be about to move the files or to add SQL nodes.
        """
        survey, environment = self.survey, self.survey.environment
        if not (self._is_needed() and environment.backup):
            return
        nodes = [Database(environment, survey.shell, one) for one in environment.with_role(Role.NDB_SQL)]
        nodes = [node for node in nodes if node.machine.name in survey.recorded("machine") or node.ready()]
        machines = [*(node.machine for node in nodes), *former_nodes]
        try:
            survey.refresh(environment.with_role(Role.NFS))
            is_on_nas = any(disk.first("nas") for disk in survey.contents_by_role(Role.NFS).values())
            files = create_backup_files(environment, environment.backup, machines, is_on_nas=is_on_nas)
            install_backups(environment, environment.backup, survey.shell, files, machines)
            back_up_now(environment, environment.backup, survey.shell)
        except ActionFailed as error:
            reason = f"this step has no way back and did not start, because the backup failed: {error.reason}"
            raise ActionFailed(reason, machine=error.machine, output=error.output) from error


@dataclass(frozen=True)
class FormerNodesBackedUp:
    """Backs up the site with the SQL nodes that this build removes.

    It comes before the restart of NDB's management servers, after which a removed SQL node cannot read NDB's tables.
    """

    survey: Survey
    name: str = "removed SQL nodes backed up"

    def _list_former_nodes(self) -> list[Machine]:
        """The SQL nodes that work, and are no longer in the file. The disk of one that is down stays as it is."""
        survey, environment, nodes = self.survey, self.survey.environment, []
        for vm in (vm for vm in survey.removed().values() if vm.status == "running"):
            cards = " ".join(str(value) for key, value in sorted(survey.config(vm.vmid).items()) if "ipconfig" in key)
            addresses = {
                name: address
                for address in map(IPv4Address, re.findall(r"\bip=([\d.]+)", cards))
                for name, network in environment.networks.items()
                if address in network.cidr
            }
            if addresses:
                machine = Machine(name=vm.name, vmid=vm.vmid, role=Role.NDB_SQL, addresses=addresses)
                with suppress(Unreachable):
                    nodes += [machine] if Database(environment, survey.shell, machine).ready() else []
        return nodes

    def pending(self) -> Sequence[str]:
        """The backup, and a line for each such node."""
        lines = [f"there is no way back from the removal of {node.name}" for node in self._list_former_nodes()]
        return Precaution(self.survey).plan(lines)

    def apply(self) -> None:
        """Raises ActionFailed."""
        Precaution(self.survey).back_up(self._list_former_nodes())


@dataclass(frozen=True)
class EndpointMoveBackedUp:
    """Backs up the site before the Kubernetes API moves from a machine's name to a virtual address.

    It comes after the actions that start the database, which an interrupted build may have left stopped.
    """

    survey: Survey
    name: str = "site backed up"

    def pending(self) -> Sequence[str]:
        """The backup and its reason, while a kubelet has the former endpoint."""
        environment = self.survey.environment
        self.survey.read()
        names = {machine.name for machine in environment.with_role(Role.CONTROL_PLANE)}
        has_name = any(disk.first("endpoint") in names for disk in self.survey.contents.values())
        if not (environment.kubernetes.virtual_address and has_name):
            return []
        return Precaution(self.survey).plan(["there is no way back from a virtual address for the Kubernetes API"])

    def apply(self) -> None:
        """Raises ActionFailed."""
        Precaution(self.survey).back_up()
