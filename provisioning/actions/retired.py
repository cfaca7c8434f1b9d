"""Removes machines from the cluster that are no longer in the file, and shuts them down; it never deletes them."""

from collections.abc import Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address

from clients.kubernetes import REQUEST_TIMEOUT_S, Cluster, ready_condition
from clients.proxmox import Vm
from common.errors import ActionFailed
from environments.model import Machine
from environments.roles import Role
from provisioning.action import Action, Interruption
from provisioning.actions.drain import delete_node, drain
from provisioning.actions.kubeadm import CRI_SOCKET
from provisioning.actions.machines import REMOVED_TAG
from provisioning.target.survey import Survey

CONTROL_PLANE_LABEL = "node-role.kubernetes.io/control-plane"


@dataclass(frozen=True)
class FormerMachine:
    """A machine that was removed from the file; `node` and what follows describe its Kubernetes node."""

    name: str
    vm: Vm | None = None
    node: bool = False
    control_plane: bool = False
    ready: bool = False
    address: str = ""

    def lines(self, *, replicas: int, connector_moves: bool) -> list[str]:
        """The plan lines for it.

        `replicas` is the site's number of Pods; with `connector_moves`, only a new machine will have the tunnel client.
        """
        lines: list[str] = []
        if self.node:
            step = f"remove {self.name} from the cluster"
            # The line goes on: “for about 30 s”.
            interruption = Interruption(step, "no site while its Pod moves,", 30)
            lines.append(interruption if replicas == 1 else f"{step}; its Pods move first")
        if self.vm:
            step = f"shut down VM {self.vm.vmid} ({self.name}): delete it in Proxmox VE when you no longer need it"
            lines.append(Interruption(step, "no public host", 60) if connector_moves and not self.node else step)
        return lines


@dataclass(frozen=True)
class MachinesRemoved:
    """Removes machines that are no longer in the file; `target.edits` rejects that for machines with data.

    `recoveries` run after each drain, and wait until the moved Pods are Ready. `address_settings` runs at the end: it
    removes the addresses of these machines from the settings of the file server and of keepalived.
    """

    survey: Survey
    cluster: Cluster
    recoveries: Sequence[Action]
    address_settings: Action
    name: str = "removed machines stopped"

    def _former(self) -> list[FormerMachine]:
        declared = {machine.name for machine in self.survey.environment.machines}
        vms = self.survey.removed()
        ours = (vms.keys() | set(self.survey.recorded("machine"))) - declared
        machines = {name: FormerMachine(name, vm) for name, vm in sorted(vms.items())}
        nodes = self.cluster.core.list_node(_request_timeout=REQUEST_TIMEOUT_S).items if self.cluster.exists() else []
        for node in (node for node in nodes if node.metadata.name in ours):
            name = node.metadata.name
            machines[name] = FormerMachine(
                name,
                vms.get(name),
                node=True,
                control_plane=CONTROL_PLANE_LABEL in node.metadata.labels,
                ready=ready_condition(node) == "True",
                address=next((a.address for a in node.status.addresses or () if a.type == "InternalIP"), ""),
            )
        return list(machines.values())

    def pending(self) -> Sequence[str]:
        """The plan lines for each removed machine."""
        environment, known = self.survey.environment, self.survey.recorded("machine")
        # The new tunnel machine serves only at the end of this build.
        connector_moves = bool(self.survey.recorded("host")) and not any(
            m.name in known for m in environment.with_role(Role.TUNNEL)
        )
        replicas = environment.wordpress.replicas
        return [
            line
            for former in self._former()
            for line in former.lines(replicas=replicas, connector_moves=connector_moves)
        ]

    def apply(self) -> None:
        """Remove them one by one; raises ActionFailed if their Pods cannot move."""
        for former in self._former():
            if former.node:
                self._remove_node(former)
            if former.vm:
                self._switch_off(former.vm)
        self.address_settings.apply()

    def _remove_node(self, former: FormerMachine) -> None:
        if former.ready:
            drain(self.cluster, former.name)
            for action in self.recoveries:
                if action.pending():
                    action.apply()
        if former.control_plane:
            if not former.ready:
                raise ActionFailed(
                    f"{former.name} is still a member of etcd and does not respond; docs/edits.md says how to remove it"
                )
            # kubeadm removes its etcd member, which would otherwise count as lost.
            # SSH uses only the name and the address of this machine; `Machine` requires the other values.
            network = next(iter(self.survey.environment.machines[0].addresses))
            machine = Machine(
                name=former.name,
                vmid=former.vm.vmid if former.vm else 100,
                role=Role.CONTROL_PLANE,
                addresses={network: IPv4Address(former.address)},
            )
            self.survey.shell.check(machine, f"kubeadm reset --force --cri-socket {CRI_SOCKET}", timeout_s=300)
        delete_node(self.cluster, former.name)

    def _switch_off(self, vm: Vm) -> None:
        hypervisor = self.survey.hypervisor
        if vm.status == "running":
            hypervisor.shutdown(vm.vmid)
        tags = ";".join(sorted(vm.tags | {REMOVED_TAG}))
        hypervisor.call("put", f"qemu/{vm.vmid}/config", onboot="0", tags=tags)
