"""Takes the nodes to the declared minor version of containerd."""

from collections.abc import Sequence
from dataclasses import dataclass

from environments.model import Machine
from environments.roles import Role
from provisioning.action import Interruption
from provisioning.actions.drain import has_one_worker
from provisioning.actions.rolling import APT, Rollout, restart_order
from provisioning.actions.upgrade import UPDATE, mark_while
from provisioning.backup.precaution import Precaution
from provisioning.nodes.packages import CONTAINERD_PACKAGE
from provisioning.target.releases import CONTAINERD, read_containerd

# Of kubelet too: its next report then shows that it works with the new runtime. Containers keep running.
RESTART = ("systemctl daemon-reload", "systemctl restart containerd", "systemctl restart kubelet")


@dataclass(frozen=True)
class ContainerdUpgraded:
    """Drains one node after another, and replaces its containerd; stops at the first node that is not back.

    `target.edits.check_runtime` has refused versions that cannot be reached this way.
    """

    rollout: Rollout
    name: str = "containerd upgraded"

    @property
    def _wanted(self) -> str:
        runtime = self.rollout.survey.environment.kubernetes.containerd
        return runtime.version if runtime else ""

    def _list_behind(self) -> list[Machine]:
        """The nodes with another version, or half upgraded; workers come first."""
        survey = self.rollout.survey
        if not self._wanted:
            return []
        survey.read()
        return [
            machine
            for machine in sorted(survey.environment.cluster_machines, key=restart_order)
            if (disk := survey.contents.get(machine))
            and disk.first("endpoint")
            and (CONTAINERD in disk.all("upgrading") or read_containerd(survey.shell, machine) != self._wanted)
        ]

    def pending(self) -> Sequence[str]:
        """The backup, and a line for each node."""
        lines = []
        for machine in self._list_behind():
            line = f"drain {machine.name}, and upgrade its containerd to {self._wanted}"
            is_outage = machine.role is Role.WORKER and has_one_worker(self.rollout.survey.environment)
            lines.append(Interruption(line, "no site while the only worker is drained") if is_outage else line)
        return Precaution(self.rollout.survey).plan(lines)

    def apply(self) -> None:
        """Raises ActionFailed; the next build goes on with the node that failed."""
        rollout, install = self.rollout, f"{APT} install '{CONTAINERD_PACKAGE}={self._wanted}.*'"
        rollout.recover()
        Precaution(rollout.survey).back_up()
        for machine in self._list_behind():
            rollout.run(machine, f"{UPDATE}\n{install} --download-only")  # no drain for a version that the source lacks
            with rollout.watch.during("containerd upgrade", machine):
                rollout.drain(machine)
                rollout.run(machine, mark_while(CONTAINERD, install, *RESTART))
            rollout.await_return(machine)
        rollout.survey.refresh(rollout.survey.environment.cluster_machines)
