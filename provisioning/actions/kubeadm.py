"""Creates the Kubernetes cluster with kubeadm: `init` on the first control-plane node, `join` on the others."""

import re
import secrets
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cached_property
from typing import Any

import yaml

from clients.durable import SYNC
from clients.reachability import is_responding
from clients.ssh import Shell, Unreachable
from common.errors import ActionFailed
from common.parallel import in_parallel
from common.scripts import read_script
from environments.model import Environment, Machine
from environments.roles import Role
from provisioning.target.releases import parse_version
from provisioning.target.survey import KUBEADM_MARKER

NODE = "/etc/kubernetes/kubelet.conf"  # without KUBEADM_MARKER, this file shows that the machine is a node
TOKEN_TTL = "15m"
KUBEADM_TIMEOUT_S = 900
CRI_SOCKET = "unix:///run/containerd/containerd.sock"
LAST_WITHOUT_V1BETA4 = 30  # minor version of Kubernetes


def api_version(environment: Environment) -> str:
    """The version of kubeadm's configuration: v1beta4 exists from Kubernetes 1.31 on, and 1.37 has no v1beta3."""
    minor = int(environment.kubernetes.version.removeprefix("1."))
    return "kubeadm.k8s.io/v1beta4" if minor > LAST_WITHOUT_V1BETA4 else "kubeadm.k8s.io/v1beta3"


def select_newer_tags(declared: Iterable[tuple[str, str]], images: str) -> dict[str, str]:
    """The declared tags of etcd and CoreDNS that are newer than those in kubeadm's own list of `images`.

    A file keeps its tags through upgrades, and an older etcd could not join the cluster afterwards.
    """
    defaults = dict(re.findall(r"/(?:core)?(etcd|dns):(\S+)", images))
    return {name: tag for name, tag in declared if parse_version(tag) > parse_version(defaults.get(name, ""))}


def create_server_flag(machine: Machine) -> dict[str, str]:
    """The flag that lets a controller manager use the API server on `machine`."""
    return {"master": f"https://{machine.name}:6443"}


def create_controller_flags(environment: Environment) -> dict[str, str]:
    """The flags of kube-controller-manager, besides kubeadm's own.

    If the endpoint is one node, all heartbeats stop with its API server. A controller manager that used another API
    server, as kubeadm configures it, would then take all replicas out of their Services.
    """
    kubernetes = environment.kubernetes
    server = {} if kubernetes.virtual_address else create_server_flag(environment.first_control_plane)
    return server | kubernetes.controller_manager


def cluster_documents(environment: Environment, version: str, images: str = "") -> list[dict[str, Any]]:
    """The ClusterConfiguration and the KubeletConfiguration: as in the baseline design, plus the Pod subnet.

    `images` is kubeadm's list of images for `version`.
    """
    kubernetes = environment.kubernetes
    flags: Any = create_controller_flags(environment)
    if api_version(environment).endswith("v1beta4"):
        flags = [{"name": name, "value": value} for name, value in flags.items()]
    tags = {name: {"imageTag": tag} for name, tag in select_newer_tags(kubernetes.image_tags.items(), images).items()}
    return [
        {
            "apiVersion": api_version(environment),
            "kind": "ClusterConfiguration",
            "kubernetesVersion": version,
            "controlPlaneEndpoint": f"{kubernetes.control_plane_endpoint}:6443",
            "networking": {
                "podSubnet": str(kubernetes.pod_subnet),
                "serviceSubnet": str(kubernetes.service_subnet),
            },
            **({"controllerManager": {"extraArgs": flags}} if flags else {}),
            **({"etcd": {"local": tags["etcd"]}} if "etcd" in tags else {}),
            **({"dns": tags["dns"]} if "dns" in tags else {}),
        },
        {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            **kubelet_settings(environment),
        },
    ]


def kubelet_settings(environment: Environment) -> Mapping[str, Any]:
    """The settings of every kubelet, besides kubeadm's own."""
    return {"cgroupDriver": "systemd", **environment.kubernetes.kubelet}


def registration(environment: Environment) -> dict[str, Any]:
    """The section `nodeRegistration` of kubeadm's configuration."""
    return {
        "criSocket": CRI_SOCKET,
        "imagePullPolicy": "IfNotPresent",
        "ignorePreflightErrors": list(environment.kubernetes.ignored_preflight_checks),
    }


def init_document(environment: Environment, machine: Machine, certificate_key: str) -> dict[str, Any]:
    """Kubeadm's InitConfiguration for the first control-plane node; contains a secret."""
    return {
        "apiVersion": api_version(environment),
        "kind": "InitConfiguration",
        "bootstrapTokens": [{"ttl": TOKEN_TTL}],
        "certificateKey": certificate_key,
        "localAPIEndpoint": {"advertiseAddress": str(environment.address(machine))},
        "nodeRegistration": registration(environment),
    }


@dataclass(frozen=True)
class JoinSecrets:
    """Credentials with which a node can join for the next minutes; never printed."""

    token: str = field(repr=False)
    ca_hash: str
    certificate_key: str = field(repr=False)


def join_document(environment: Environment, machine: Machine, given: JoinSecrets) -> dict[str, Any]:
    """Kubeadm's JoinConfiguration for `machine`; contains secrets."""
    document: dict[str, Any] = {
        "apiVersion": api_version(environment),
        "kind": "JoinConfiguration",
        "nodeRegistration": registration(environment),
        "discovery": {
            "bootstrapToken": {
                "apiServerEndpoint": f"{environment.kubernetes.control_plane_endpoint}:6443",
                "token": given.token,
                "caCertHashes": [given.ca_hash],
            }
        },
    }
    if machine.role is Role.CONTROL_PLANE:
        document["controlPlane"] = {
            "localAPIEndpoint": {"advertiseAddress": str(environment.address(machine))},
            "certificateKey": given.certificate_key,
        }
    return document


class Progress(StrEnum):
    """The progress of kubeadm on a machine."""

    NOT_STARTED = "not started"
    CUT_OFF = "interrupted"
    FINISHED = "finished"


RESET = read_script(__file__, "reset-kubeadm.sh", KUBEADM_TIMEOUT_S // 2, KUBEADM_MARKER, CRI_SOCKET, NODE)
# The controller manager does the same, but only after its grace period, which begins anew when it starts.
MARK_NOT_READY = """
    export KUBECONFIG=/etc/kubernetes/admin.conf
    kubectl get node NAME --ignore-not-found -o name | xargs -r kubectl patch --subresource status \\
        -p '{"status": {"conditions": [{"type": "Ready", "status": "Unknown", "reason": "NodeStatusUnknown"}]}}'
"""


def kubeadm_script(command: str) -> str:
    """The script that runs `kubeadm COMMAND` on a machine that is no node, with its configuration from standard input.

    The marker is on disk before kubeadm's first file, and stays until its last one is.
    """
    return f"""{RESET}
        mkdir -p $(dirname {KUBEADM_MARKER}) && touch {KUBEADM_MARKER} && {SYNC}
        kubeadm {command} --config /dev/stdin 9>&- && {SYNC} && rm {KUBEADM_MARKER}
    """


@dataclass(frozen=True)
class Kubeadm:
    """Runs kubeadm on the machines of one environment."""

    environment: Environment
    shell: Shell
    _responding: set[Machine] = field(default_factory=set, init=False, compare=False)

    @property
    def first(self) -> Machine:
        """The control-plane node where `kubeadm init` runs.

        With a virtual address as the endpoint, a machine that is already a node comes first: the first one in the file
        may be new, and `init` there would start another cluster.
        """
        first = self.environment.first_control_plane
        if self.environment.kubernetes.virtual_address is None:
            return first
        nodes = self.environment.with_role(Role.CONTROL_PLANE)
        with ThreadPoolExecutor() as pool:
            states = zip(nodes, pool.map(self.progress, nodes), strict=True)
            return next((node for node, progress in states if progress is Progress.FINISHED), first)

    @cached_property
    def version(self) -> str:
        """The installed release, such as `v1.30.4`."""
        return self.shell.check(self.first, "kubeadm version -o short").strip()

    def create_documents(self, machine: Machine, certificate_key: str) -> list[dict[str, Any]]:
        """Kubeadm's whole configuration for a control-plane node; contains a secret."""
        init = init_document(self.environment, machine, certificate_key)
        listing = f"kubeadm config images list --kubernetes-version {self.version}"
        images = self.shell.check(self.first, listing) if self.environment.kubernetes.image_tags else ""
        return [init, *cluster_documents(self.environment, self.version, images)]

    def progress(self, machine: Machine) -> Progress:
        """The progress on `machine`; NOT_STARTED if SSH fails."""
        # The probe saves SSH's timeout for a machine that does not exist. A plan asks dozens of times.
        if machine not in self._responding and not is_responding(str(self.environment.address(machine))):
            return Progress.NOT_STARTED
        self._responding.add(machine)
        try:
            files = self.shell.run(machine, f"ls -d {KUBEADM_MARKER} {NODE} 2>/dev/null").stdout.split()
        except Unreachable:
            return Progress.NOT_STARTED
        if KUBEADM_MARKER in files:
            return Progress.CUT_OFF
        return Progress.FINISHED if files else Progress.NOT_STARTED

    def run(self, machine: Machine, command: str, documents: Sequence[dict[str, Any]]) -> None:
        """Run `kubeadm COMMAND` with `documents`, after a reset if an earlier run was interrupted.

        Does nothing on a machine that is already a node. Raises ActionFailed, also for packages of another version.
        """
        self._require_declared_release(machine)
        self.shell.check(machine, kubeadm_script(command), stdin=as_yaml(documents), timeout_s=KUBEADM_TIMEOUT_S)

    def _require_declared_release(self, machine: Machine) -> None:
        release = self.shell.check(machine, "kubeadm version -o short").strip()
        declared = self.environment.kubernetes.version
        if not release.startswith(f"v{declared}."):
            raise ActionFailed(
                f"kubeadm {release} is installed, and kubernetes.version is {declared}. Let kubernetes.packages name "
                f"a repository of {declared}, delete this machine in Proxmox VE, and build again",
                machine=machine.name,
            )


def as_yaml(documents: Sequence[dict[str, Any]]) -> str:
    """Several documents as one YAML stream."""
    return yaml.safe_dump_all(documents, sort_keys=False)


@dataclass(frozen=True)
class ControlPlaneInitialised:
    """Runs `kubeadm init`, which uploads the certificates for other control-plane nodes for two hours."""

    kubeadm: Kubeadm
    name: str = "first control plane"

    def pending(self) -> Sequence[str]:
        """One line unless `kubeadm init` has finished."""
        first = self.kubeadm.first
        progress = self.kubeadm.progress(first)
        return [] if progress is Progress.FINISHED else [f"kubeadm init on {first.name} ({progress})"]

    def apply(self) -> None:
        """Run `kubeadm init`; neither token nor certificate key is printed."""
        kubeadm = self.kubeadm
        kubeadm.run(
            kubeadm.first,
            "init --upload-certs --skip-token-print --skip-certificate-key-print",
            kubeadm.create_documents(kubeadm.first, secrets.token_hex(32)),
        )


@dataclass(frozen=True)
class NodesJoined:
    """Joins the machines of one role: control-plane nodes one by one, workers all at once."""

    kubeadm: Kubeadm
    role: Role
    name: str

    def _missing(self) -> list[Machine]:
        first = self.kubeadm.first
        others = [machine for machine in self.kubeadm.environment.with_role(self.role) if machine != first]
        return [machine for machine in others if self.kubeadm.progress(machine) is not Progress.FINISHED]

    def pending(self) -> Sequence[str]:
        """A line for each machine that has not joined."""
        return [f"kubeadm join on {machine.name}" for machine in self._missing()]

    def apply(self) -> None:
        """Join them with a token that is valid for minutes and never printed."""
        missing = self._missing()
        given = self._create_secrets()
        try:
            if self.role is Role.CONTROL_PLANE:
                # etcd takes one new member at a time.
                for machine in missing:
                    self._join(machine, given)
            else:
                in_parallel(missing, lambda machine: self._join(machine, given))
        finally:
            self.kubeadm.shell.run(
                self.kubeadm.first,
                "read token; KUBECONFIG=/etc/kubernetes/admin.conf kubeadm token delete ${token%%.*}",
                stdin=given.token + "\n",
            )

    def _create_secrets(self) -> JoinSecrets:
        """Create a token; for control-plane nodes, also upload the certificates again. Raises ActionFailed."""
        kubeadm = self.kubeadm
        key = secrets.token_hex(32)
        if self.role is Role.CONTROL_PLANE:
            kubeadm.shell.check(
                kubeadm.first,
                "kubeadm init phase upload-certs --upload-certs --skip-certificate-key-print --config /dev/stdin",
                stdin=as_yaml(kubeadm.create_documents(kubeadm.first, key)),
            )
        token = kubeadm.shell.check(kubeadm.first, f"kubeadm token create --ttl {TOKEN_TTL}").strip().splitlines()[-1]
        digest = kubeadm.shell.check(
            kubeadm.first,
            "openssl x509 -pubkey -noout -in /etc/kubernetes/pki/ca.crt | openssl pkey -pubin -outform der | sha256sum",
        )
        match = re.match(r"[0-9a-f]{64}", digest)
        if not match:
            raise ActionFailed("the cluster's CA certificate cannot be read", machine=kubeadm.first.name)
        return JoinSecrets(token, f"sha256:{match[0]}", key)

    def _join(self, machine: Machine, given: JoinSecrets) -> None:
        """An interrupted join or a lost machine may have left a Node, and kubeadm refuses to replace a Ready one."""
        kubeadm = self.kubeadm
        kubeadm.shell.check(machine, RESET, timeout_s=KUBEADM_TIMEOUT_S)
        if kubeadm.progress(machine) is not Progress.FINISHED:
            kubeadm.shell.check(kubeadm.first, MARK_NOT_READY.replace("NAME", machine.name))
            kubeadm.run(machine, "join", [join_document(kubeadm.environment, machine, given)])
