"""Kubelet settings are applied to nodes that joined before the settings were declared."""

import json
from typing import Any
from unittest import mock

import pytest
import yaml

from common.duration import parse_duration_s
from environments.model import Environment, Machine
from provisioning.actions.kubeadm import Progress
from provisioning.actions.kubelet import (
    APPLY_CONFIG_MAP,
    CONFIG,
    KEY,
    READ_SETTINGS,
    KubeletsConfigured,
    matches_declared,
)

OLD = {
    "cgroupDriver": "systemd",
    "evictionPressureTransitionPeriod": "5m0s",
    "staticPodPath": "/etc/kubernetes/manifests",
}
NEW = {**OLD, "evictionPressureTransitionPeriod": "30s"}


class JoinedNodes:
    """Nodes that have joined, each with its kubelet settings. `new_settings` are for nodes that join later."""

    def __init__(
        self, environment: Environment, settings: dict[str, dict[str, Any]], new_settings: dict[str, Any]
    ) -> None:
        self.settings, self.outdated, self.new_settings = settings, set[str](), new_settings
        self.former: dict[str, Any] = {}
        cluster, kubeadm = mock.Mock(environment=environment), mock.Mock()
        cluster.core.read_namespaced_config_map = lambda *_, **__: mock.Mock(
            data={KEY: yaml.safe_dump(self.new_settings)}
        )
        cluster.core.patch_namespaced_config_map = self.patch
        kubeadm.progress = lambda m: Progress.FINISHED if m.name in self.settings else Progress.NOT_STARTED
        kubeadm.shell.check = self.check
        self.action = KubeletsConfigured(cluster, kubeadm, lambda _: [json.dumps(self.former)])

    def patch(self, name: str, namespace: str, body: dict[str, Any]) -> None:
        assert (name, namespace) == ("kubelet-config", "kube-system")
        self.new_settings = yaml.safe_load(body["data"][KEY])

    def check(self, machine: Machine, script: str) -> str:
        if script == APPLY_CONFIG_MAP:
            self.settings[machine.name] = self.new_settings
            self.outdated -= {machine.name}
            return ""
        assert script == READ_SETTINGS
        settings = self.settings[machine.name]
        outdated = CONFIG if machine.name in self.outdated else ""
        return f"---\n{yaml.safe_dump(settings) if settings else ''}---\n{outdated}\n"


@pytest.mark.parametrize(
    ("settings", "new_settings", "pending"),
    [
        ({}, NEW, []),
        ({"srvk8s-master01": NEW, "srvk8s-worker01": {**NEW, "maxPods": 50}}, NEW, []),
        (
            {"srvk8s-master01": NEW, "srvk8s-worker02": OLD},
            OLD,
            [
                'set evictionPressureTransitionPeriod = "30s" for nodes that join; it is "5m0s"',
                'set evictionPressureTransitionPeriod = "30s" for srvk8s-worker02; it is "5m0s"',
            ],
        ),
        ({"srvk8s-worker02": {}}, NEW, None),
    ],
)
def test_new_and_existing_nodes_get_declared_settings(
    environment: Environment,
    settings: dict[str, dict[str, Any]],
    new_settings: dict[str, Any],
    pending: list[str] | None,
) -> None:
    nodes = JoinedNodes(environment, settings, new_settings)
    lines = nodes.action.pending()
    assert lines == pending if pending is not None else len(lines) == 2
    nodes.action.apply()
    assert nodes.action.pending() == []
    assert nodes.new_settings == NEW, "new nodes do not get the declared settings"


def test_settings_removed_from_file_get_their_default(environment: Environment) -> None:
    """Settings that were never in the file stay."""
    declared = {"evictionHard": {"memory.available": "50Mi"}}
    former = {"evictionHard": {"memory.available": "50Mi", "nodefs.available": "5%"}, "maxPods": 50}
    kubernetes = environment.kubernetes.model_copy(update={"kubelet": declared})
    settings = {**OLD, **former, "podPidsLimit": 9}
    nodes = JoinedNodes(
        environment.model_copy(update={"kubernetes": kubernetes}), {"srvk8s-worker01": settings}, settings
    )
    assert nodes.action.pending() == []
    nodes.former = former
    assert [line.partition("; ")[0] for line in nodes.action.pending()] == [
        'set evictionHard = {"memory.available": "50Mi"} for nodes that join',
        "set maxPods to its default for nodes that join",
        'set evictionHard = {"memory.available": "50Mi"} for srvk8s-worker01',
        "set maxPods to its default for srvk8s-worker01",
    ]
    nodes.action.apply()
    assert nodes.action.pending() == []
    assert nodes.settings["srvk8s-worker01"] == {**OLD, **declared, "podPidsLimit": 9}


def test_kubelet_with_outdated_settings_is_restarted(environment: Environment) -> None:
    """An interrupted build may have written the settings without a restart."""
    nodes = JoinedNodes(environment, {"srvk8s-worker01": NEW}, NEW)
    nodes.outdated = {"srvk8s-worker01"}
    assert nodes.action.pending() == ["restart kubelet on srvk8s-worker01: settings changed"]
    nodes.action.apply()
    assert nodes.action.pending() == []


def test_without_a_cluster_no_request_is_sent(environment: Environment) -> None:
    cluster = mock.Mock(environment=environment, **{"exists.return_value": False})
    assert KubeletsConfigured(cluster, mock.Mock()).pending() == []


@pytest.mark.parametrize(("text", "seconds"), [("1m0s", 60), ("60s", 60), ("1h1.5s", 3601.5), ("20ms", 0.02)])
def test_go_durations_are_parsed(text: str, seconds: float) -> None:
    assert parse_duration_s(text) == pytest.approx(seconds)


@pytest.mark.parametrize("text", ["1m x", "", "systemd", "0", "-5s", "1d", "1w"])
def test_invalid_durations_are_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="Invalid duration"):
        parse_duration_s(text)


@pytest.mark.parametrize(
    ("declared", "actual", "matches"),
    [
        ("60s", "1m0s", True),
        ("60s", "2m0s", False),
        ({"a": "1s"}, {"a": "1s", "b": 2}, True),
        ({"a": {"b": 1}}, {"a": {"b": 2}}, False),
        ({"a": 1}, None, False),
        ([1, 2], [2, 1], False),
        ("text", 5, False),
        (60, "1m0s", False),
    ],
)
def test_matches_declared_ignores_undeclared_fields(declared: object, actual: object, matches: bool) -> None:
    assert matches_declared(declared, actual) is matches
