"""What a site consists of, and the parts of it that exist only once, in words."""

from collections.abc import Collection, Iterator

from environments.site import OTHER
from existing.cluster.facts import Danger, Part, PartKind, Pods, SiteFacts, Volume
from existing.cluster.objects import remove_kind

SUBJECTS = {PartKind.WORKLOAD: "replicas", PartKind.DATABASE: "database", PartKind.DNS: "CoreDNS"}
UNNOTICED = (PartKind.CONTROL_PLANE, PartKind.OPERATOR)  # no request needs them


def describe_site(facts: SiteFacts) -> Iterator[tuple[str, str]]:
    """Each part with its name."""
    yield "cluster", f"{facts.distribution} {facts.version}"
    if facts.server:
        yield "context", facts.origin
    for role, label in (("control-plane", "control plane"), ("worker", "workers"), (OTHER, "other machines")):
        if names := [machine.name for machine in facts.machines if machine.role == role]:
            yield label, ", ".join(names)
    yield from (("host", f"{host}: {', '.join(names)}") for host, names in group_by_host(facts).items())
    yield from describe_parts(facts)


def group_by_host(facts: SiteFacts) -> dict[str, list[str]]:
    """The machines of each hypervisor that is known."""
    hosts = sorted({machine.host for machine in facts.machines if machine.host})
    return {host: [machine.name for machine in facts.machines if machine.host == host] for host in hosts}


def describe_parts(facts: SiteFacts) -> Iterator[tuple[str, str]]:
    """The parts on a visitor's way, each followed by its volumes."""
    listed: set[Volume] = set()
    for part in facts.parts:
        if part.address:
            machine = facts.find_machine(part.address)
            yield part.kind.value, f"{part.address}, {machine.name if machine else 'outside the cluster'}"
        elif part.nodes and part.kind is not PartKind.CONTROL_PLANE:
            yield part.kind.value, f"{part.name}: {part}"
        elif part.kind in SUBJECTS:
            yield part.kind.value, part.name
        yield from (("volume", str(volume)) for volume in part.volumes if volume not in listed)
        listed.update(part.volumes)


def explain_weak_control_plane(facts: SiteFacts) -> str:
    """Why the loss of one control-plane node stops the API at the kubeconfig's address; empty if it does not."""
    count = len(facts.control_planes)
    if count == 1:
        return "there is one control-plane node"
    if count == 2:
        return "two control-plane nodes have no majority without each other"
    for part in (part for part in facts.parts if part.kind is PartKind.CONTROL_PLANE):
        if reason := _explain_single(part):
            return reason
    return f"the kubeconfig reaches the API through {facts.api_node}" if facts.api_node else ""


def explain_one_node(pods: Pods) -> str:
    """Why one node takes all of these Pods with it; empty if they are on several."""
    if len({*pods.nodes}) != 1:
        return ""
    unshared = (one for one in pods.volumes if one.is_exclusive or not one.is_on_each_node)
    local = next((volume.name for volume in unshared if volume.is_local), "")
    exclusive = next((f"{volume.name} is {volume.access}" for volume in pods.volumes if volume.is_exclusive), "")
    stuck = f", and its volume {local} is on that node's disk" if local else f", and its volume {exclusive}"
    return f"{pods.name} has only {pods}{stuck if local or exclusive else ''}"


def _explain_single(part: Part) -> str:
    """Why the loss of one node stops a part; empty if it does not."""
    fatal = [node for node in sorted({*part.nodes}) if part.fails_without(part.nodes.count(node))]
    majority = f"{part.name} has {part}, and no majority without {' or '.join(fatal)}" if fatal else ""
    return explain_one_node(part) or majority


def _name_outside(part: Part) -> str:
    """What is at a part's address, with its verb."""
    if part.kind is PartKind.DATABASE:
        return "the database is"
    names = ", ".join(volume.name for volume in part.volumes)
    return f"the volumes {names} are" if len(part.volumes) > 1 else f"the volume {names} is"


def explain_dependence(facts: SiteFacts, machine: str) -> str:
    """What the site has only on this machine; empty if nothing is known."""
    parts = [part for part in facts.list_lost_parts([machine]) if part.kind not in UNNOTICED]
    outside = [f"{_name_outside(part)} reached only at {machine}" for part in parts if part.address]
    return "; ".join([*filter(None, map(_explain_single, parts)), *outside])


def _explain_unshared(workload: Pods, shared: Collection[str]) -> str:
    """Why an upload may not reach all replicas; empty if it does, or if they are on one node."""
    if len({*workload.nodes}) < 2 or any(not one.is_local and not one.is_exclusive for one in workload.volumes):
        return ""
    folders = [one.name for one in workload.volumes if one.is_on_each_node]
    if folder := next((name for name in folders if name not in shared), ""):
        return f"the volume {folder} is a folder of each node; the replicas share it only if it is a network mount"
    return "" if folders else "the replicas share no volume, so an upload may exist on one of them only"


def list_weak_points(facts: SiteFacts) -> dict[str, str]:
    """Each weak point by a subject that stays the same from run to run.

    The worst is first: lost data, degraded stores, outages until a machine is back, outages until Pods have moved.
    """
    own = {remove_kind(part.mobility.owner) for part in facts.parts if part.mobility}
    known = [risk for risk in facts.risks if risk.danger is not Danger.UNSEEN]
    risks = {risk.key: risk.text for risk in known if not risk.eviction or risk.name in own}
    parts = [part for part in facts.parts if part.is_vital and part.kind is not PartKind.CONTROL_PLANE]
    parts.sort(key=lambda part: (not (part.is_stuck or part.address), not part.volumes))
    unready = [name for name in facts.unready if f"{Danger.DEGRADED}:{remove_kind(name)}" not in risks]
    has_uploads = facts.is_wordpress and f"{Danger.DATA}:{remove_kind(facts.workload.name)}" not in risks
    is_one_server = facts.api_is_local and facts.distribution in ("k3s", "rke2")
    points = {
        **risks,
        "uploads": _explain_unshared(facts.workload, facts.shared_volumes) if has_uploads else "",
        **dict(map(explain_part, parts)),
        **dict(_explain_hosts(facts)),
        "cordoned": f"no Pod can move to a cordoned node: {', '.join(facts.cordoned)}" if facts.cordoned else "",
        "control plane": explain_weak_control_plane(facts)
        or ("the kubeconfig reaches the API of one server only, at 127.0.0.1" if is_one_server else ""),
        "workloads": f"not all Pods are ready of {', '.join(unready)}" if unready else "",
    }
    return {subject: text for subject, text in points.items() if text}


def explain_part(part: Part) -> tuple[str, str]:
    """Its subject, and its weak point if it has one."""
    if not part.address:
        return SUBJECTS.get(part.kind, part.key), _explain_single(part) or part.flaw
    if part.kind is PartKind.DATABASE:
        return (
            "database address",
            f"the database has one address, {part.address}; only a drill shows if it is redundant",
        )
    volume = part.volumes[0]
    return f"volume {volume.name}", f"{_name_outside(part)} on one {volume.protocol} server, {part.address}"


def _explain_hosts(facts: SiteFacts) -> Iterator[tuple[str, str]]:
    """What stops with a hypervisor, although it can do without any one machine."""
    hosts = group_by_host(facts)
    single = [part for machine in facts.machines if hosts for part in facts.list_lost_parts([machine.name])]
    for host, machines in hosts.items():
        if len(machines) == len(facts.machines) > 1:
            yield f"host {host}", f"all machines run on one host, {host}"
        elif lost := [part.name for part in facts.list_lost_parts(machines) if part not in single]:
            yield f"host {host}", f"the host {host} runs {', '.join(machines)}; its loss stops {', '.join(lost)}"


def list_unexamined(facts: SiteFacts) -> list[str]:
    """What may hide more weak points."""
    texts = [part.unknown for part in facts.parts if part.unknown != part.flaw]
    texts += [*(risk.text for risk in facts.risks if risk.danger is Danger.UNSEEN), *facts.unexamined]
    texts += [f"whether the site needs {need.name}: {need.parts[0]}" for need in facts.possible_needs]
    unread = [f"{resource}: {reason}" for resource, reason in facts.unread]
    if unnamed := [one for one in unread if not any(one in text for text in texts)]:
        texts.append(f"what the API did not show ({', '.join(unnamed)})")
    if homeless := [machine.name for machine in facts.machines if not machine.host]:
        known = facts.hypervisor_node
        texts.append(
            f"the hosts of {', '.join(homeless)}" if known else "whether machines share a host; add [hypervisor]"
        )
    return list(dict.fromkeys(filter(None, texts)))
