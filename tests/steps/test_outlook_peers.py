"""Faults that wait between machines: a blocked new connection, and a setting that only one peer has."""

import socket
import subprocess
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from environments.load import find_environment, load_environment
from environments.roles import Role
from steps.latent_faults import peers
from steps.latent_faults.connections import Connection, list_connections, open_connections


@pytest.mark.parametrize(
    ("env", "role", "ports"),
    [
        ("lab", Role.WORKER, [2049, 3306, 6443, 6443, 7946, 7946]),
        ("lab", Role.NDB_DATA, [1186, 11860]),
        ("lab", Role.TUNNEL, []),
        ("cached", Role.TUNNEL, [30080, 30080, 30080]),
    ],
)
def test_machine_connects_to_every_server_that_it_needs(env, role, ports):
    environment = load_environment(find_environment(env))
    assert sorted(one.port for one in list_connections(environment, environment.with_role(role)[0])) == ports


def test_only_the_connection_that_fails_is_named():
    shell = SimpleNamespace(check=lambda _, script, **__: subprocess.check_output(["sh", "-c", script], text=True))
    with socket.create_server(("127.0.0.1", 0)) as listening, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        good, bad = Connection(*listening.getsockname(), "NFS"), Connection(*closed.getsockname(), "etcd")
        assert open_connections(SimpleNamespace(shell=shell), None, [good, bad]) == [
            f"expected a new connection to etcd (127.0.0.1:{bad.port}), found: connection refused"
        ]


def test_peer_that_differs_from_the_others_is_named():
    usual = {"eviction": {"memory": "100Mi"}}
    kubelets = {"a": {"resolvConf": "/run/resolv.conf"}, "b": usual, "c": usual}
    assert peers.compare_peers({name: dict(peers.flatten("kubelet ", one)) for name, one in kubelets.items()}) == {
        "a": ["expected kubelet eviction.memory = 100Mi as on b and c, found no value"],
        "b": [],
        "c": [],
    }


def test_flags_and_timers_of_control_plane_nodes_are_compared_without_their_own_addresses(monkeypatch):
    environment, settings = load_environment(find_environment("ha")), {}
    monkeypatch.setattr(peers, "read_kubelet_configuration", lambda *_: {})
    for machine, timer in zip(environment.with_role(Role.CONTROL_PLANE), (1, 1, 9), strict=True):
        urls = f"--listen-client-urls=https://127.0.0.1:2379,https://{environment.address(machine)}:2379"
        flags = ["etcd", f"--name={machine.name}", urls, f"--initial-cluster={timer}", f"--election-timeout={timer}"]
        pod = Mock(**{"spec.containers": [SimpleNamespace(name="etcd", command=flags)]})
        cluster = Mock(**{"core.list_namespaced_pod.return_value.items": [pod]})
        target = Mock(environment=environment, **{"database.nodes": (), "shell.check.return_value": f"  fall {timer}"})
        settings[machine.name] = dict(peers.read_settings(target, cluster, machine))
    found = [[line.partition(" as on")[0] for line in lines] for lines in peers.compare_peers(settings).values()]
    assert found == [[], [], ["expected etcd --election-timeout = 1", "expected keepalived fall = 1"]]


@pytest.mark.parametrize(("second", "differences"), [("srvk8s-master01", 0), ("srvk8s-master02", 1)])
def test_controller_managers_must_name_the_same_endpoint(monkeypatch, second, differences):
    environment, settings = load_environment(find_environment("lab")), {}
    monkeypatch.setattr(peers, "read_kubelet_configuration", lambda *_: {})
    target = Mock(environment=environment, **{"database.nodes": ()})
    for machine, host in zip(environment.with_role(Role.CONTROL_PLANE), ("srvk8s-master01", second), strict=True):
        container = SimpleNamespace(name="kube-controller-manager", command=["", f"--master=https://{host}:6443"])
        cluster = Mock(**{"core.list_namespaced_pod.return_value.items": [Mock(**{"spec.containers": [container]})]})
        settings[machine.name] = dict(peers.read_settings(target, cluster, machine))
    assert [len(lines) for lines in peers.compare_peers(settings).values()] == [0, differences]
