"""Explains why requests to the virtual address do not reach replicas that respond on their own nodes."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from common.quotes import group_by_kind, shorten
from common.scripts import read_script
from diagnosis.cause import Cause
from diagnosis.replicas import Replica
from environments.model import Environment, Machine
from provisioning.nodes.job import SYSCTLS
from provisioning.session import Session
from provisioning.target import manual

CONNECT_TIMEOUT_S = 4  # with the start of bash on a busy node, and two repeated packets
RULES_MAX = 3  # that are quoted of each node


@dataclass(frozen=True)
class NodeNetwork:
    """The kernel `settings` of a node that the Pod network needs, and the replicas that it does not reach.

    `obstacles` are packet filters and links that may be in the way.
    """

    settings: Mapping[str, str]
    unreached: tuple[str, ...] = ()
    obstacles: tuple[str, ...] = ()


def read_node(session: Session, node: Machine, replicas: Sequence[Replica]) -> NodeNetwork:
    """Connect to each replica from `node`; raises Unreachable."""
    places = (f"{replica.node}={replica.address}" for replica in replicas)
    script = read_script(__file__, "network.sh", CONNECT_TIMEOUT_S, " ".join(SYSCTLS), *places)
    return parse_node(session.shell.run(node, script).stdout)


def parse_node(output: str) -> NodeNetwork:
    """Parse the output of network.sh."""
    rows = group_by_kind(output.splitlines())
    return NodeNetwork(
        {name: value for name, _, value in (row.partition(" = ") for row in rows.get("setting", ()))},
        tuple(sorted({*rows.get("unreached", ())})),
        tuple(map(shorten, rows.get("rule", ()))),
    )


def explain_network(environment: Environment, nodes: Mapping[str, NodeNetwork], announcers: int | None) -> Cause:
    """The first layer between the virtual address and the replicas that fails; not certain if none is seen to.

    `announcers` is the number of network cards that reply to ARP for that address; None if it is unknown.
    """
    start, vip = "replicas respond on their nodes, and not through them", environment.service_address
    obstacles = tuple(f"{name}: {rule}" for name, node in nodes.items() for rule in node.obstacles[:RULES_MAX])
    for key, value in SYSCTLS.items():
        if names := [name for name, node in nodes.items() if node.settings.get(key, str(value)) != str(value)]:
            repair = f"sysctl -w {key}={value}"
            commands = tuple(manual.on_machine(environment, environment.machine(name), repair) for name in names)
            return Cause(f"{start}: {key} is {nodes[names[0]].settings[key]} on {', '.join(names)}", commands)
    if announcers and announcers > 1:
        what = f"several nodes announce {vip}, or another machine has this address"
        return Cause(what, (), evidence=obstacles)
    if announcers == 0:
        return Cause(f"replicas respond on their nodes, but no node announces {vip}", (), evidence=obstacles)
    if lost := sorted({name for node in nodes.values() for name in node.unreached}):
        what = f"{start}: the Pod network loses packets to {', '.join(lost)}"
        return Cause(what, (), evidence=(*obstacles, *_list_unreached(nodes)))
    what = f"replicas respond to all nodes, but requests to {vip} fail"
    return Cause(what, (), certain=False, evidence=obstacles)


def _list_unreached(nodes: Mapping[str, NodeNetwork]) -> Iterator[str]:
    for name, node in nodes.items():
        if node.unreached:
            yield f"{name} does not reach the replica on {', '.join(node.unreached)}"
