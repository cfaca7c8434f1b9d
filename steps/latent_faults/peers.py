"""Whether machines of one role run with the same settings. A machine's drill says nothing about a differing peer."""

import re
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any

from pytest_bdd import then

from clients.kubernetes import REQUEST_TIMEOUT_S, Cluster
from common.parallel import in_parallel
from common.quotes import shorten
from common.verdict import NotApplicable
from environments.model import Machine
from environments.roles import Role
from health.built import list_moving_addresses
from provisioning.session import Session
from steps.assertions import assert_no_failures
from steps.cluster.nodes import read_kubelet_configuration

Settings = Iterator[tuple[str, str]]  # names start with the program
# Settings that describe the machine itself, or the cluster at the time when the machine joined.
INDIVIDUAL = re.compile(r"kubelet (resolvConf|providerID)|etcd --initial-cluster.*|NDB (NodeId|HostName|Nodegroup)")
UNSET = "no value"
NDB_SETTINGS = (
    "SELECT param_name, config_value FROM ndbinfo.config_params JOIN ndbinfo.config_values"
    " ON config_param = param_number WHERE node_id = {} AND config_value <> ''"
)
MYSQL_SETTINGS = "SHOW GLOBAL VARIABLES WHERE variable_name REGEXP 'timeout$|^max_|^sql_mode$|read_only$'"
VRRP_TIMER = re.compile(r"^\s*(advert_int|interval|timeout|fall|rise)\s+(\S+)", re.MULTILINE)


def read_settings(target: Session, cluster: Cluster, machine: Machine) -> Settings:
    """The settings that the running programs report; keepalived reports none, so its timers come from its file."""
    if machine in target.environment.cluster_machines:
        yield from flatten("kubelet ", read_kubelet_configuration(cluster, machine.name))
    if machine.role is Role.CONTROL_PLANE:
        yield from _read_flags(cluster, machine)
    if machine.role is Role.NDB_DATA:
        rows = target.database.query(NDB_SETTINGS.format(target.ndb.node_id(machine)))
        yield from ((f"NDB {name}", value) for name, value in rows)
    for node in target.database.nodes:
        if node.machine == machine:
            yield from ((f"MySQL {name}", "".join(value)) for name, *value in node.query(MYSQL_SETTINGS))
    if machine.role in list_moving_addresses(target.environment):
        text = target.shell.check(machine, "cat /etc/keepalived/keepalived.conf")
        yield from ((f"keepalived {name}", value) for name, value in VRRP_TIMER.findall(text))


def flatten(prefix: str, settings: Mapping[str, Any]) -> Settings:
    """Nested settings, with dots in their names."""
    for name, value in settings.items():
        if isinstance(value, Mapping):
            yield from flatten(f"{prefix}{name}.", value)
        else:
            yield f"{prefix}{name}", str(value)


def _read_flags(cluster: Cluster, machine: Machine) -> Settings:
    """The flags of a node's static Pods, with a placeholder for the node's name and addresses."""
    own = "|".join(re.escape(str(word)) for word in (machine.name, *machine.addresses.values()))
    pods = cluster.core.list_namespaced_pod(
        "kube-system",
        label_selector="tier=control-plane",
        field_selector=f"spec.nodeName={machine.name}",
        _request_timeout=REQUEST_TIMEOUT_S,
    )
    for container in (pod.spec.containers[0] for pod in pods.items):
        for name, _, value in (flag.partition("=") for flag in (container.command or [])[1:]):
            is_shared = name == "--master"  # the cluster's endpoint, which may be this node
            yield f"{container.name} {name}", value if is_shared else re.sub(rf"(^|//)({own})(?=$|:)", r"\1NODE", value)


def compare_peers(settings: Mapping[str, Mapping[str, str]]) -> dict[str, list[str]]:
    """For each machine, its settings that differ from the most common value; in a tie, from the first machine's."""
    failures: dict[str, list[str]] = {machine: [] for machine in settings}
    for name in sorted({name for one in settings.values() for name in one if not INDIVIDUAL.fullmatch(name)}):
        values = {machine: one.get(name, UNSET) for machine, one in settings.items()}
        ((usual, _),) = Counter(values.values()).most_common(1)
        peers = " and ".join(machine for machine, value in values.items() if value == usual)
        for machine, value in values.items():
            if value != usual:
                failures[machine].append(f"expected {name} = {shorten(usual)} as on {peers}, found {shorten(value)}")
    return failures


@then("each machine runs with the same settings as the others of its role")
def peers_are_alike(target: Session, cluster: Cluster) -> None:
    """A setting that the owner has changed on all machines of a role is no failure."""
    groups = [group for role in Role if len(group := target.environment.with_role(role)) > 1]
    if not groups:
        raise NotApplicable("no two machines have the same role")
    settings: dict[Machine, dict[str, str]] = {}
    machines = [machine for group in groups for machine in group]
    in_parallel(machines, lambda machine: settings.update({machine: dict(read_settings(target, cluster, machine))}))
    failures: dict[str, list[str]] = {}
    for group in groups:
        failures |= compare_peers({machine.name: settings[machine] for machine in group})
    assert_no_failures(failures)
