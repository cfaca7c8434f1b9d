"""Changes the control plane of an existing cluster: where nodes reach its API, and flags of its controller manager.

kubeadm reads both only when it makes the cluster.
"""

import secrets
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from clients.kubernetes import REQUEST_TIMEOUT_S, Cluster
from common.scripts import read_script
from environments.model import Machine
from environments.roles import Role
from provisioning.actions.addons import retry_until_done
from provisioning.actions.kubeadm import Kubeadm, Progress, as_yaml, create_controller_flags, create_server_flag

PKI = "/etc/kubernetes/pki"
MANIFEST = "/etc/kubernetes/manifests/kube-controller-manager.yaml"
# Prints the name or address at which the node reaches the API, and on a control-plane node the flags of its controller
# manager.
READ_SETTINGS = rf"""
    sed -n 's|^ *server: https://\(.*\):6443|endpoint \1|p' /etc/kubernetes/kubelet.conf
    sed -n 's|^ *server: https://\(.*\):6443|endpoint \1|p' /etc/kubernetes/admin.conf 2>/dev/null
    sed -n 's|^ *- --|flag |p' {MANIFEST} 2>/dev/null || true
"""
CONFIGURE = read_script(__file__, "configure-controller-manager.sh")
# Stores kubeadm's configuration in the cluster, where nodes that join read it.
RECORD = "kubeadm init phase upload-config kubeadm --config /dev/stdin"
# Replaces the endpoint in a node's kubeconfigs and restarts kubelet. Files without the old endpoint are not written: if
# the scheduler's kubeconfig is newer than the scheduler, a test reports an outdated certificate.
USE_ENDPOINT = (
    "grep -l 'https://{old}:6443' /etc/kubernetes/*.conf | xargs -r sed -i 's|https://{old}:6443|https://{new}:6443|' "
    "&& systemctl restart kubelet"
)
# Namespace, name and key of the ConfigMaps with a kubeconfig: for nodes that join, and for kube-proxy.
KUBECONFIGS = (("kube-public", "cluster-info", "kubeconfig"), ("kube-system", "kube-proxy", "kubeconfig.conf"))
ENDPOINT = "haproof/endpoint"  # annotation in kube-proxy's Pod template: a change of it replaces the Pods


@dataclass(frozen=True)
class NodeSettings:
    """Where a node reaches the API, and the flags of its controller manager."""

    endpoint: str
    flags: frozenset[str]


def parse_settings(output: str, node_address: str = "") -> NodeSettings:
    """Parse what `READ_SETTINGS` prints.

    The node's `node_address` is no endpoint: later versions of kubeadm give it to the kubelet of a control-plane node.
    """
    rows = [line.strip().partition(" ") for line in output.splitlines()]
    endpoint = next((value for key, _, value in rows if key == "endpoint" and value != node_address), "")
    return NodeSettings(endpoint, frozenset(value for key, _, value in rows if key == "flag"))


def _format_flags(*groups: Mapping[str, str]) -> set[str]:
    return {f"{name}={value}" for flags in groups for name, value in flags.items()}


@dataclass(frozen=True)
class ControlPlaneConfigured:
    """Moves the API's endpoint from a machine's name to the virtual address, node by node, and sets declared flags.

    `recorded` returns what the last build recorded for a key. Flags that were removed from the file since then are
    removed.
    """

    kubeadm: Kubeadm
    cluster: Cluster
    recorded: Callable[[str], Sequence[str]] = lambda _: ()
    name: str = "control plane configured"

    @property
    def _endpoint(self) -> str:
        return self.kubeadm.environment.kubernetes.control_plane_endpoint

    @property
    def _flags(self) -> set[str]:
        return _format_flags(create_controller_flags(self.kubeadm.environment))

    @property
    def _former_flags(self) -> set[str]:
        """Flags that are no longer wanted: those that the last build recorded, and that of a former endpoint."""
        environment = self.kubeadm.environment
        servers = map(create_server_flag, environment.with_role(Role.CONTROL_PLANE))
        former = {*self.recorded("controller manager"), *_format_flags(*servers)}
        wanted = create_controller_flags(environment)
        return {flag for flag in former if flag.partition("=")[0] not in wanted}

    def _settings(self) -> Mapping[Machine, NodeSettings]:
        """The settings of nodes that have joined, control planes first; others get theirs when they join."""
        if not self.cluster.exists():
            return {}
        nodes = [
            machine
            for machine in self.kubeadm.environment.cluster_machines
            if self.kubeadm.progress(machine) is Progress.FINISHED
        ]
        shell, address = self.kubeadm.shell, self.kubeadm.environment.address
        return {node: parse_settings(shell.check(node, READ_SETTINGS), str(address(node))) for node in nodes}

    def _changes(self, settings: Mapping[Machine, NodeSettings]) -> dict[Machine, list[str]]:
        """The plan lines for each control-plane node whose flags differ."""
        changes = {}
        for machine, found in settings.items():
            missing, removed = sorted(self._flags - found.flags), sorted(self._former_flags & found.flags)
            lines = [
                *(f"set {flag} of kube-controller-manager on {machine.name}" for flag in missing),
                *(f"remove {flag} from kube-controller-manager on {machine.name}" for flag in removed),
            ]
            if machine.role is Role.CONTROL_PLANE and lines:
                changes[machine] = lines
        return changes

    def pending(self) -> Sequence[str]:
        """A line for each node that differs."""
        settings = self._settings()
        return [
            *(line for lines in self._changes(settings).values() for line in lines),
            *(
                f"let {machine.name} reach the Kubernetes API at {self._endpoint} instead of {found.endpoint}"
                for machine, found in settings.items()
                if found.endpoint != self._endpoint
            ),
        ]

    def apply(self) -> None:
        """Change the nodes one after another; Pods keep running. Raises ActionFailed."""
        settings = self._settings()
        former = {found.endpoint for found in settings.values()} - {self._endpoint}
        if former:
            for machine in (machine for machine in settings if machine.role is Role.CONTROL_PLANE):
                self._renew_certificate(machine)
        self._run(self.kubeadm.first, RECORD)  # first: if the build is killed, the next one finds nodes without flags
        for machine in self._changes(settings):
            self._run(machine, CONFIGURE)
        for endpoint in former:
            retry_until_done("kubeconfigs of the cluster changed", partial(self._replace, endpoint))
            for machine in settings:
                self.kubeadm.shell.check(machine, USE_ENDPOINT.format(old=endpoint, new=self._endpoint))

    def _documents(self, machine: Machine, **more: str) -> list[dict[str, Any]]:
        """Kubeadm's configuration for one of its phases, with `more` settings of the cluster.

        None of these phases uses the certificate key.
        """
        init, configuration, _ = self.kubeadm.create_documents(machine, secrets.token_hex(32))
        return [init, {**configuration, **more}]

    def _run(self, machine: Machine, script: str) -> None:
        self.kubeadm.shell.check(machine, script, stdin=as_yaml(self._documents(machine)))

    def _renew_certificate(self, machine: Machine) -> None:
        """Let the API server's certificate name the endpoint, and wait until the server uses it."""
        address = self.kubeadm.environment.address(machine)
        script = read_script(__file__, "renew-certificate.sh", PKI, self._endpoint, address)
        self.kubeadm.shell.check(machine, script, stdin=as_yaml(self._documents(machine, certificatesDir=PKI)))

    def _replace(self, endpoint: str) -> None:
        """Replace a former endpoint in the kubeconfigs of nodes that join and of kube-proxy."""
        core, timeout = self.cluster.core, {"_request_timeout": REQUEST_TIMEOUT_S}
        for namespace, name, key in KUBECONFIGS:
            text = core.read_namespaced_config_map(name, namespace, **timeout).data[key]
            text = text.replace(f"https://{endpoint}:6443", f"https://{self._endpoint}:6443")
            core.patch_namespaced_config_map(name, namespace, {"data": {key: text}}, **timeout)
        template = {"metadata": {"annotations": {ENDPOINT: self._endpoint}}}
        body = {"spec": {"template": template}}
        self.cluster.apps.patch_namespaced_daemon_set("kube-proxy", "kube-system", body, **timeout)
