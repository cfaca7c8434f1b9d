"""Works on the machines of a live site one at a time, and waits until each is back before the next one."""

import shlex
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass

from kubernetes.client.exceptions import ApiException

from clients.kubernetes import REQUEST_TIMEOUT_S, Cluster
from common.errors import ActionFailed
from common.poll import NotYet
from environments.model import Machine
from environments.roles import ROLES, Role
from provisioning.action import Action
from provisioning.actions.addons import retry_until_done
from provisioning.actions.drain import can_spare, drain, uncordon_all
from provisioning.actions.machines import BOOT_TIMEOUT_S
from provisioning.actions.site import replace_stale_pods
from provisioning.target.survey import MAINTENANCE_LOCK, Survey
from results.names import DRAIN, RESTART

LOG = "/var/log/haproof-maintenance.log"
COMMAND_TIMEOUT_S = 1800
NODE_TIMEOUT_S = 300
# Keeps edited configuration files. With SYSTEMD_OFFLINE, packages restart no service: each step does that itself.
APT = (
    "DEBIAN_FRONTEND=noninteractive SYSTEMD_OFFLINE=1 "
    "apt-get --yes --no-install-recommends -o Dpkg::Options::=--force-confold"
)
KUBELET_STARTED = "systemctl show --timestamp=unix --property=ActiveEnterTimestamp --value kubelet"
# Asks this node's own API server, which is ready only if its member of etcd is.
NODE_API_READY = "kubectl --kubeconfig /etc/kubernetes/admin.conf --server https://{}:6443 get --raw /readyz"


class Watch:
    """Follows the steps of a rollout. This one does nothing; that of a drill measures them."""

    def during(self, step: str, machine: Machine) -> AbstractContextManager[object]:
        """The context in which a step runs that visitors may notice."""
        return nullcontext()

    def settle(self) -> None:
        """The target is whole again after a step."""


UNWATCHED = Watch()


def restart_order(machine: Machine) -> tuple[int, int]:
    """The sort key: by the rank of the role, then by VM id."""
    return ROLES[machine.role].restart_rank, machine.vmid


def outlive_runner(script: str, lock: str = MAINTENANCE_LOCK, log: str = LOG) -> str:
    """A script that runs to its end, or to its first error, even if the build is killed.

    Its output goes to a file: written to a closed SSH connection, it would kill apt or kubeadm half-way.
    """
    return (
        f"flock --close {lock} sh -ec {shlex.quote(script)} < /dev/null > {log} 2>&1 "
        f"|| {{ code=$?; tail -n 20 {log} >&2; exit $code; }}"
    )


@dataclass(frozen=True)
class CommandsEnded:
    """Waits for the scripts of `outlive_runner` that a killed build has left running."""

    survey: Survey
    name: str = "earlier commands ended"

    def _find_busy(self) -> list[Machine]:
        self.survey.read()
        return [machine for machine, disk in self.survey.contents.items() if disk.first("busy")]

    def pending(self) -> Sequence[str]:
        """A line for each machine on which one runs."""
        return [f"wait for the command that an earlier build started on {one.name}" for one in self._find_busy()]

    def apply(self) -> None:
        """Wait, and read these machines again; raises ActionFailed."""
        busy = self._find_busy()
        for machine in busy:
            self.survey.shell.check(machine, f"flock {MAINTENANCE_LOCK} true", timeout_s=COMMAND_TIMEOUT_S)
        self.survey.refresh(busy)


@dataclass(frozen=True)
class Rollout:
    """The steps that restarts, updates and upgrades share; each raises ActionFailed.

    The actions `recoveries` wait until all services of the target are back.
    """

    survey: Survey
    cluster: Cluster
    recoveries: Sequence[Action]
    watch: Watch = UNWATCHED

    def run(self, machine: Machine, script: str) -> None:
        """Run a script that must not be cut off."""
        try:
            self.survey.shell.check(machine, outlive_runner(script), timeout_s=COMMAND_TIMEOUT_S)
        except ActionFailed as error:
            error.command = f"see {LOG}"
            raise

    def recover(self) -> None:
        """Wait until the target is whole."""
        for action in self.recoveries:
            if action.pending():
                action.apply()

    def drain(self, machine: Machine) -> None:
        """Evict the Pods of a node. If other nodes can take its place, wait until they have."""
        drain(self.cluster, machine.name)
        if can_spare(self.survey.environment, machine):
            self.recover()

    def restart(self, machine: Machine, timeout_s: float = BOOT_TIMEOUT_S) -> None:
        """Restart a machine, and wait until it serves again; `timeout_s` is for its boot."""
        if machine.role is Role.WORKER:
            with self.watch.during(DRAIN, machine):
                self.drain(machine)
        with self.watch.during(RESTART, machine):
            self.survey.hypervisor.reboot(machine.vmid)
        self.survey.shell.wait(machine, timeout_s)
        if machine.role is Role.NFS and self.cluster.exists():
            replace_stale_pods(self.cluster)  # its export may have moved to a new disk
        self.await_return(machine)

    def await_return(self, machine: Machine) -> None:
        """Wait until a machine and all other parts serve again; a drained node gets Pods only after it is Ready."""
        if machine.role in (Role.CONTROL_PLANE, Role.WORKER):
            retry_until_done(
                f"{machine.name} back in the cluster",
                lambda: self._require_node(machine),
                NODE_TIMEOUT_S,
                hint="; no further machine was changed",
                machine=machine.name,
                command="journalctl -u kubelet",
            )
            uncordon_all(self.cluster)
        self.recover()
        self.watch.settle()

    def _require_node(self, machine: Machine) -> None:
        """Raises NotYet. A node that restarts quickly stays Ready throughout, so its new kubelet must have said so."""
        shell = self.survey.shell
        if machine.role is Role.CONTROL_PLANE:
            reply = shell.run(machine, NODE_API_READY.format(self.survey.environment.address(machine)))
            if reply.exit_code:
                raise NotYet(f"its API server is not ready: {reply.stderr.strip()[-200:]}")
        started = shell.check(machine, KUBELET_STARTED).strip().removeprefix("@")
        try:
            node = self.cluster.core.read_node(machine.name, _request_timeout=REQUEST_TIMEOUT_S)
        except ApiException as error:
            raise NotYet(f"the API returned {error.status} {error.reason}") from error
        ready = next((one for one in node.status.conditions or () if one.type == "Ready"), None)
        if not started.isdigit() or ready is None or ready.last_heartbeat_time.timestamp() < int(started):
            raise NotYet("its kubelet has not reported since its start")
        if ready.status != "True":
            raise NotYet(f"it is not Ready: {ready.message}")
