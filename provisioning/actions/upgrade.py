"""Upgrades Kubernetes by one minor version, in the order of its guide “Upgrading kubeadm clusters”."""

import shlex
from collections.abc import Sequence
from dataclasses import dataclass

import yaml

from clients.durable import SYNC
from clients.kubernetes import REQUEST_TIMEOUT_S
from common.errors import ActionFailed
from environments.model import Environment, Machine
from environments.roles import Role
from provisioning.action import Action, Interruption
from provisioning.actions.drain import has_one_worker, require_drainable
from provisioning.actions.rolling import APT, Rollout
from provisioning.backup.precaution import Precaution
from provisioning.target.releases import CONTROL_PLANE, KUBELET, list_behind, list_minors
from provisioning.target.survey import UPGRADING

CONFIG_MAP, KEY = "kubeadm-config", "ClusterConfiguration"
RELEASE = "kubeadm version -o short"
UPDATE = "apt-get update || true"  # another source may be down; without that of Kubernetes, the installation fails


def install(prefix: str, *packages: str) -> str:
    """The commands that install the newest version of held packages that starts with `prefix`, such as `1.37.3-`."""
    wanted = " ".join(f"'{package}={prefix}*'" for package in packages)
    return f"{APT} install --allow-change-held-packages {wanted}\napt-mark hold {' '.join(packages)}"


def mark_while(part: str, *commands: str) -> str:
    """A script that leaves a file behind unless all commands succeed, also after a power cut."""
    return "\n".join(
        (f"mkdir -p {UPGRADING}", f"touch {UPGRADING}/{part}", SYNC, *commands, SYNC, f"rm {UPGRADING}/{part}")
    )


def remove_image_tags(configuration: str) -> str:
    """Kubeadm's ClusterConfiguration without tags for etcd and CoreDNS, with which both would keep their versions."""
    document = yaml.safe_load(configuration)
    for section in (document.get("dns"), (document.get("etcd") or {}).get("local")):
        (section or {}).pop("imageTag", None)
    return yaml.safe_dump(document)


@dataclass(frozen=True)
class KubernetesUpgraded:
    """Upgrades the control plane node by node, and then each kubelet; stops at the first node that is not back.

    `target.edits.check_version` has refused versions that cannot be reached this way. `overwritten` are earlier
    actions whose objects kubeadm replaces with its own.
    """

    rollout: Rollout
    name: str = "Kubernetes upgraded"
    overwritten: Sequence[Action] = ()

    @property
    def _environment(self) -> Environment:
        return self.rollout.survey.environment

    def _list_behind(self, part: str) -> list[Machine]:
        self.rollout.survey.read()
        return list_behind(self._environment, self.rollout.survey.contents, part)

    def pending(self) -> Sequence[str]:
        """The backup, and a line for each step on a node."""
        environment, wanted = self._environment, self._environment.kubernetes.version
        steps = [
            *(f"upgrade the control plane on {machine.name}" for machine in self._list_behind(CONTROL_PLANE)),
            *(f"drain {machine.name}, and upgrade its kubelet" for machine in self._list_behind(KUBELET)),
        ]
        if not steps:
            return []
        oldest = list_minors(self.rollout.survey.contents)[0]
        upgrade = f"finish the upgrade to {wanted}" if oldest == wanted else f"upgrade Kubernetes {oldest} to {wanted}"
        effect = "each replica of the site moves"
        if has_one_worker(environment):
            effect = "no site while the only worker is drained"
        effect += ", and there is no way back"
        return [Interruption(upgrade, effect), *Precaution(self.rollout.survey).plan(steps)]

    def apply(self) -> None:
        """Raises ActionFailed; the next build goes on with the step that failed."""
        rollout, environment = self.rollout, self._environment
        rollout.recover()
        for machine in self._list_behind(KUBELET):  # now, while there is still a way back
            require_drainable(rollout.cluster, machine.name)
        Precaution(rollout.survey).back_up()
        release = self._choose_release()
        for machine in self._list_behind(CONTROL_PLANE):
            self._upgrade_control_plane(machine, release)
        for action in self.overwritten:
            if action.pending():
                action.apply()
                rollout.recover()
        for machine in self._list_behind(KUBELET):
            self._upgrade_kubelet(machine, release)
        rollout.survey.refresh(environment.cluster_machines)

    @property
    def _first(self) -> Machine:
        """The node that runs `kubeadm upgrade apply`."""
        return self._environment.first_control_plane

    def _choose_release(self) -> str:
        """The patch release for all nodes: that of the first node's kubeadm, which gets the newest one once."""
        shell, wanted = self.rollout.survey.shell, self._environment.kubernetes.version
        if not shell.check(self._first, RELEASE).startswith(f"v{wanted}."):
            self.rollout.run(self._first, f"{UPDATE}\n{install(f'{wanted}.', 'kubeadm')}")
        release = shell.check(self._first, RELEASE).strip().removeprefix("v")
        if not release.startswith(f"{wanted}."):
            raise ActionFailed(f"kubernetes.packages has kubeadm {release}, not {wanted}", machine=self._first.name)
        return release

    def _kubeadm(self, arguments: str) -> str:
        ignored = ",".join(self._environment.kubernetes.ignored_preflight_checks)
        return f"kubeadm upgrade {arguments}" + (
            f" --ignore-preflight-errors={shlex.quote(ignored)}" if ignored else ""
        )

    def _upgrade_control_plane(self, machine: Machine, release: str) -> None:
        rollout, core = self.rollout, self.rollout.cluster.core
        stored = core.read_namespaced_config_map(CONFIG_MAP, "kube-system", _request_timeout=REQUEST_TIMEOUT_S)
        body = {"data": {KEY: remove_image_tags(stored.data[KEY])}}
        core.patch_namespaced_config_map(CONFIG_MAP, "kube-system", body, _request_timeout=REQUEST_TIMEOUT_S)
        upgrade = self._kubeadm(f"apply v{release} --yes" if machine == self._first else "node")
        with rollout.watch.during("control-plane upgrade", machine):
            rollout.run(machine, mark_while(CONTROL_PLANE, UPDATE, install(f"{release}-", "kubeadm"), upgrade))
        rollout.await_return(machine)

    def _upgrade_kubelet(self, machine: Machine, release: str) -> None:
        rollout = self.rollout
        configure = [install(f"{release}-", "kubeadm"), self._kubeadm("node")] if machine.role is Role.WORKER else []
        replace = (install(f"{release}-", "kubelet", "kubectl"), "systemctl daemon-reload", "systemctl restart kubelet")
        with rollout.watch.during("kubelet upgrade", machine):
            rollout.drain(machine)
            rollout.run(machine, mark_while(KUBELET, UPDATE, *configure, *replace))
        rollout.await_return(machine)
