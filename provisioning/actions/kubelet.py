"""Kubelet settings, also for nodes that joined before a setting was declared."""

import json
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import yaml

from clients.kubernetes import REQUEST_TIMEOUT_S, Cluster
from clients.systemd import started_before
from common.duration import parse_duration_s
from common.parallel import in_parallel
from environments.model import Machine
from provisioning.actions.kubeadm import Kubeadm, Progress, kubelet_settings

CONFIG = "/var/lib/kubelet/config.yaml"
MAP = "kubelet-config"  # kubeadm's ConfigMap with the settings for nodes that join
KEY = "kubelet"
# Prints two YAML documents: the settings, and the file's name if the file is newer than the running kubelet.
READ_SETTINGS = f"""
    echo ---; cat {CONFIG}
    echo ---; {started_before("kubelet", CONFIG)}
"""
# How kubeadm applies its current ConfigMap to a joined node.
APPLY_CONFIG_MAP = "kubeadm upgrade node phase kubelet-config && systemctl restart kubelet"


def matches_declared(declared: object, found: object) -> bool:
    """Whether `found` has all declared settings; it may have others.

    Durations are compared by their length: kubeadm writes "1m0s" for "60s".
    """
    if isinstance(declared, Mapping):
        return isinstance(found, Mapping) and all(
            matches_declared(value, found.get(key)) for key, value in declared.items()
        )
    if isinstance(declared, str) and isinstance(found, str):
        with suppress(ValueError):
            return parse_duration_s(declared) == parse_duration_s(found)
    return declared == found


def find_leftovers(former: Mapping[str, Any], declared: Mapping[str, Any], found: Mapping[str, Any]) -> set[str]:
    """Settings that still have a `former` value, or a part of it, that is no longer declared."""
    return {
        key
        for key, value in former.items()
        if matches_declared(value, found.get(key)) and not matches_declared(value, declared.get(key))
    }


@dataclass(frozen=True)
class KubeletsConfigured:
    """Applies kubelet settings to all nodes; kubeadm alone applies them only when a node joins.

    `recorded` returns what the last build recorded for a key. Settings that were removed from the file since then get
    their default; others that the file does not have stay.
    """

    cluster: Cluster
    kubeadm: Kubeadm
    recorded: Callable[[str], Sequence[str]] = lambda _: ()
    name: str = "kubelet settings"

    @property
    def _declared(self) -> Mapping[str, Any]:
        return kubelet_settings(self.cluster.environment)

    @property
    def _former(self) -> Mapping[str, Any]:
        """The settings that the last build recorded."""
        return dict(json.loads(next(iter(self.recorded("kubelet")), "{}")))

    def _list_differences(self, found: Mapping[str, Any], whose: str) -> list[str]:
        """A line for each setting that differs, or that is no longer declared."""
        declared, leftovers = self._declared, find_leftovers(self._former, self._declared, found)
        lines = []
        for key in (*declared, *sorted(leftovers - declared.keys())):
            if key in leftovers or not matches_declared(declared[key], found.get(key)):
                step = f"set {key} = {json.dumps(declared[key])}" if key in declared else f"set {key} to its default"
                lines.append(f"{step} for {whose}; it is {json.dumps(found.get(key))}")
        return lines

    def _read_config_map(self) -> dict[str, Any]:
        """The KubeletConfiguration for nodes that join."""
        stored = self.cluster.core.read_namespaced_config_map(MAP, "kube-system", _request_timeout=REQUEST_TIMEOUT_S)
        document: dict[str, Any] = yaml.safe_load(stored.data[KEY])
        return document

    def _find_outdated_nodes(self) -> Mapping[Machine, Sequence[str]]:
        """The plan lines for each joined node that differs."""

        def look(machine: Machine) -> Sequence[str]:
            if self.kubeadm.progress(machine) is not Progress.FINISHED:
                return []
            settings, outdated = yaml.safe_load_all(self.kubeadm.shell.check(machine, READ_SETTINGS))
            differing = self._list_differences(settings or {}, machine.name)  # the file may be empty
            return differing or ([f"restart kubelet on {machine.name}: settings changed"] if outdated else [])

        machines = self.cluster.environment.cluster_machines
        with ThreadPoolExecutor() as pool:
            return {machine: lines for machine, lines in zip(machines, pool.map(look, machines), strict=True) if lines}

    def pending(self) -> Sequence[str]:
        """A line for each setting that differs, in kubeadm's ConfigMap and on each joined node."""
        if not self.cluster.exists():
            return []  # nodes get all settings when they join
        return [
            *self._list_differences(self._read_config_map(), "nodes that join"),
            *(line for lines in self._find_outdated_nodes().values() for line in lines),
        ]

    def apply(self) -> None:
        """Update kubeadm's ConfigMap and the nodes that differ; Pods keep running. Raises ActionFailed."""
        document = self._read_config_map()
        if self._list_differences(document, ""):
            # kubeadm sets its defaults for fields that are missing.
            for key in find_leftovers(self._former, self._declared, document):
                del document[key]
            text = yaml.safe_dump({**document, **self._declared}, sort_keys=False)
            self.cluster.core.patch_namespaced_config_map(MAP, "kube-system", {"data": {KEY: text}})
        in_parallel(
            list(self._find_outdated_nodes()), lambda machine: self.kubeadm.shell.check(machine, APPLY_CONFIG_MAP)
        )
