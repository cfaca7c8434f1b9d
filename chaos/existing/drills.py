"""The drills of a site that haproof did not build: each machine or host is down once, each node is drained."""

import math
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace

from certificate.output.evidence import slug
from chaos.budgets import BudgetContext
from chaos.drills import Drill, FaultStep
from chaos.existing import eviction
from chaos.existing.eviction import Absence
from chaos.existing.gate import FOR_MORE, Gate, advise_acceptance, find_runner, select_open
from chaos.faults import scripts
from chaos.faults.cutoff import BY_HAND, ISOLATION
from chaos.faults.drain import DRAIN
from chaos.faults.kinds import KINDS, FaultKind, FaultTarget, HypervisorFault, ShellFault, get_kind
from chaos.faults.marks import explain_missing_mark, explain_unseen_tasks
from chaos.faults.selection import TargetUnavailable
from chaos.own.sentences import match_sentence
from chaos.planning import PlannedFault, count_machines_down, describe_plan, select_targets
from clients.ssh import Unreachable
from common.verdict import NotTested
from environments.site import OTHER, ExistingSite, SiteMachine
from environments.target import get_hosts
from existing.advice.prediction import DETACH_S, Predictor
from existing.cluster.facts import Danger, PartKind, Risk, SiteFacts
from existing.cluster.objects import ClusterObjects, list_nodes, remove_kind
from existing.cluster.session import SiteSession
from existing.cluster.weak_points import explain_weak_control_plane, group_by_host
from health.roles import RoleSnapshot
from provisioning.any_session import ONLY_BUILT
from results.services import EDITORS
from results.timers import (
    Budget,
    Timers,
    endpoints_dropped,
    full_recovery,
    longest,
    outage_until_restart,
    restarted_by_ha,
)

EACH_MACHINE = "each-machine"  # this and the next two are the names of groups of drills
EACH_HOST, EACH_DRAIN = "hypervisor-lost", "drain"
POWER, HOST_POWER = KINDS["power cut"], KINDS["hypervisor lost"]
VISITORS, API = ("public", "page/public"), "api/read"
HOLD_MIN_S, SERVED_S = eviction.HOLD_MIN_S, eviction.SERVED_S
POD_START_S = 120.0
MARGIN_S = 10.0  # between the end of the budget and the end of the fault
NO_USER = "set site.user, with application_password or password"
NO_HOSTS = "declare the hosts of its machines in [hypervisor.hosts], each with a bmc, or set chaos.manual_power"
NO_WAY = "add [hypervisor] or [ssh], or set chaos.manual_power"


def compute_takeover(facts: SiteFacts) -> Budget:
    """How long Kubernetes may take to run the Pods of a lost node on other nodes."""
    is_released = any(part.mobility and part.mobility.is_released for part in facts.parts)  # else it is never detached
    parts = {
        **endpoints_dropped(Timers(node_grace_s=facts.node_grace_s)).parts,
        "toleration": facts.toleration_s,
        "Pods start": POD_START_S - MARGIN_S,
        **({"volume detached": DETACH_S} if is_released else {}),
    }
    return Budget(parts, takeover=True)


def _compute_budgets(facts: SiteFacts, takeover: Budget, down: Collection[str] = ()) -> dict[str, Budget]:
    """When the machines return, the site may be down for no longer than Pods take to start."""
    takeover = replace(takeover, down_again=Budget({"Pods start": POD_START_S}))
    visitors = replace(takeover, is_remote=True)
    if share := _compute_lost_share(facts, down):
        exempt_s = endpoints_dropped(Timers(node_grace_s=facts.node_grace_s)).total_s + POD_START_S
        visitors = replace(visitors, failing_share=share, share_exempt_s=exempt_s)
    budgets = dict.fromkeys(VISITORS, visitors) | dict.fromkeys(EDITORS, replace(takeover, takeover=False))
    return budgets if explain_weak_control_plane(facts) else budgets | {API: takeover}


def _compute_lost_share(facts: SiteFacts, down: Collection[str]) -> float | None:
    """The share of requests that need these machines; None unless all that they run is known to have running peers."""
    counts = [(part, count) for part in facts.parts if (count := sum(node in down for node in part.nodes))]
    is_unknown = any({*one.machines} & {*down} for one in facts.unknowns)
    if is_unknown or any(part.unknown for part in facts.parts):
        return None
    if any(part.fails_without(count) or part.primary or part.takeover or part.flaw for part, count in counts):
        return None
    return 1 - math.prod(1 - count / len(part.nodes) for part, count in counts) or None


def _create_drill(name: str, title: str, kind: FaultKind, target: str, budgets: dict[str, Budget]) -> Drill:
    """Its fault ends early if the site does without the target."""
    step = FaultStep(kind.name, target, longest(*budgets.values()).total_s + MARGIN_S)
    return Drill(f"{name}-{slug(target)}", f"{title} {target}", (step,), lambda _: budgets, core=True)


def create_machine_drills(facts: SiteFacts) -> dict[SiteMachine, Drill]:
    """A drill for each machine."""
    takeover = compute_takeover(facts)
    return {
        one: _create_drill("machine", "The loss of", POWER, one.name, _compute_budgets(facts, takeover, [one.name]))
        for one in facts.machines
    }


def create_drill_groups(session: SiteSession) -> dict[str, dict[str, Drill]]:
    """The drills of each group, by their names in the table of machines."""
    site, facts = session.site, session.facts
    restart = restarted_by_ha(Timers(), Pods_start=POD_START_S)
    of_host = _compute_budgets(facts, longest(compute_takeover(facts), *[restart] * bool(facts.managed)))
    drained = Budget({"chaos.drain_timeout_s": site.chaos.drain_timeout_s, "Pods start": POD_START_S}, takeover=True)
    of_drain = _compute_budgets(facts, drained)
    hosts = [host for host in group_by_host(facts) if host in get_hosts(site)]
    nodes = [machine.name for machine in facts.machines if machine.role != OTHER]
    return {
        EACH_MACHINE: {machine.name: drill for machine, drill in create_machine_drills(facts).items()},
        EACH_HOST: {
            f"host {one}": _create_drill("host", "The loss of the host", HOST_POWER, one, of_host) for one in hosts
        },
        EACH_DRAIN: {f"drain {one}": _create_drill("drain", "The drain of", DRAIN, one, of_drain) for one in nodes},
    }


def select_further_drills(session: SiteSession, *, is_attended: bool = True) -> dict[str, Drill]:
    """The drills of hosts and the drains that the file asks for."""
    groups, chaos, hosts = create_drill_groups(session), session.site.chaos, get_hosts(session.site)
    by_hand = is_attended and chaos.manual_power
    switched = {name: one for name, one in groups[EACH_HOST].items() if by_hand or hosts[one.steps[0].selector].bmc}
    return switched | (groups[EACH_DRAIN] if chaos.drain else {})


def choose_cutoff(site: ExistingSite, machine: SiteMachine) -> FaultKind:
    """The hardest way to take a machine away that the file allows; raises NotTested with the line to add.

    With [hypervisor], a VM without the tag is left alone.
    """
    if machine.vmid:
        return POWER
    if machine.is_barred or not (site.ssh or site.chaos.manual_power):
        raise NotTested(machine.no_vm or NO_WAY)
    return ISOLATION if site.ssh else replace(BY_HAND, machine=machine.name)


def plan_fault(session: SiteSession, drill: Drill, roles: RoleSnapshot, seed: int) -> Sequence[PlannedFault]:
    """What a drill does to which machines; raises NotTested if that is impossible, unsafe or not permitted."""
    step = drill.steps[0]
    if step.fault in (DRAIN.name, HOST_POWER.name) and not drill.scenario:
        fault = _aim_drain(session, step, roles) if step.fault == DRAIN.name else _aim_at_host(session, step, roles)
    else:
        fault = _aim_at_machines(session, drill, roles, seed)
    if (down := count_machines_down([fault])) > session.site.chaos.machines_down_max:
        raise NotTested(f"it takes down {down} at once; to allow it, in [chaos]: machines_down_max = {down}")
    Gate(session).check_fault(fault, ends_early=not drill.scenario)
    return [fault]


def _aim_drain(session: SiteSession, step: FaultStep, roles: RoleSnapshot) -> PlannedFault:
    (machine,) = roles.named(step.selector)
    if reason := DRAIN.unsupported_reason(session, machine):
        raise NotTested(f"drain of {machine.name}: {reason}")
    return PlannedFault(step, DRAIN, (FaultTarget(machine),))


def _aim_at_host(session: SiteSession, step: FaultStep, roles: RoleSnapshot) -> PlannedFault:
    host, kind, hypervisor = step.selector, HOST_POWER.on(step.selector), session.hypervisor
    machines = [machine for machine in session.facts.machines if machine in roles.hosts[host]]
    if not machines:
        reason = "it has no machine of the site now"
    elif barred := [machine.no_vm for machine in machines if machine.is_barred]:
        reason = barred[0]
    elif 2 * (len(hypervisor.nodes()) - 1) <= hypervisor.count_nodes():
        reason = "the other hosts would have no quorum, and Proxmox HA would reset them"
    elif len(roles.hosts) < 2:
        reason = "add another host to hypervisor.hosts, whose API answers while this one is off"
    elif not (reason := kind.unsupported_reason(session, machines[0]) or _explain_no_restart(session, machines)):
        return PlannedFault(step, kind, tuple(map(FaultTarget, machines)))
    raise NotTested(f"the loss of {host}: {reason}")


def _explain_no_restart(session: SiteSession, machines: Sequence[SiteMachine]) -> str:
    """The heal only switches the host on."""
    unmanaged = (one for one in machines if one.name not in session.facts.managed)
    if not (off := [one for one in unmanaged if str(session.hypervisor.config(one.vmid).get("onboot")) != "1"]):
        return ""
    commands = "; ".join(f"qm set {one.vmid} --onboot 1" for one in off)
    return f"{', '.join(one.name for one in off)} would not start again with the host; run there: {commands}"


def _aim_at_machines(session: SiteSession, drill: Drill, roles: RoleSnapshot, seed: int) -> PlannedFault:
    try:
        (fault,) = select_targets(drill, roles, seed)
    except TargetUnavailable as error:
        raise NotTested(str(error)) from error
    machines = [machine for machine in session.facts.machines if machine in fault.affected_machines]
    if not drill.scenario:
        fault = replace(fault, kind=choose_cutoff(session.site, machines[0]))
    elif len(machines) == 1 and not machines[0].vmid:
        fault = replace(fault, kind=_substitute(session.site, fault.kind, machines[0]))
    peers = {peer for target in fault.targets for peer in target.peers}
    for machine in (machine for machine in session.facts.machines if machine in {*machines, *peers}):
        if reason := _explain_unsupported(session, fault.kind, machine, needs_vm=bool(peers)):
            raise NotTested(f"{fault.kind.name} of {machine.name}: {reason}")
    return fault


def describe_fault(session: SiteSession, faults: Sequence[PlannedFault]) -> list[str]:
    """The plan, with the other applications on its machines; raises ClusterUnreadable."""
    machines = {machine.name for fault in faults for machine in fault.machines}
    own = {name for part in session.facts.parts for name in (part.name, remove_kind(part.name))}
    groups = ClusterObjects(session.reader).groups.items()
    hit = {remove_kind(owner) for owner, pods in groups if machines & {*list_nodes(pods)}}
    lines = [f"Cluster: {session.facts.origin}.", *describe_plan(session.site, [faults])]
    if others := sorted(name for name in hit - own if not name.startswith(("kube-system/", "kube-flannel/"))):
        lines.append(f"It also hits {', '.join(others)}. Have a backup of their data.")
    pending = [one for fault in faults for one in fault.pending_heals]
    lines += filter(None, [explain_missing_mark(session, pending), explain_unseen_tasks(session, pending)])
    return lines + [f"Not examined: {risk.text}." for risk in session.facts.risks if risk.danger is Danger.UNSEEN]


def _substitute(site: ExistingSite, kind: FaultKind, machine: SiteMachine) -> FaultKind:
    """What does the same to a machine without a VM. A network fault is no power cut."""
    if kind is POWER and site.chaos.manual_power:
        return replace(BY_HAND, machine=machine.name)
    return ISOLATION if kind.name == "network down" and site.ssh else kind


def _explain_unsupported(session: SiteSession, kind: FaultKind, machine: SiteMachine, *, needs_vm: bool) -> str:
    if (needs_vm or machine.is_barred or isinstance(kind, HypervisorFault)) and not machine.vmid:
        return machine.no_vm or "add [hypervisor]"
    if isinstance(kind, ShellFault) and not session.site.ssh:
        return "add [ssh]"
    is_general = isinstance(kind, ShellFault) and not any(
        key in kind.inject_script for key in (scripts.EXPORT, scripts.NAS)
    )
    if not (is_general or isinstance(kind, HypervisorFault) or kind.name == BY_HAND.name):
        return ONLY_BUILT
    try:
        return kind.unsupported_reason(session, machine)
    except Unreachable as error:
        return error.reason


def fit_own_drill(drill: Drill, facts: SiteFacts, services: Collection[str]) -> Drill:
    """An owner's drill with limits for what is probed here; raises NotTested if it demands something else."""
    sentences = [found[0] for line in drill.scenario.splitlines() if (found := match_sentence(_remove_keyword(line)))]
    for sentence in sentences:
        needed = EDITORS if sentence.keeps_writes else sentence.services
        if needed and not {*needed} & {*services}:
            advice = (
                explain_no_writer(facts)
                if needed == EDITORS
                else "haproof does not probe that on a site that it did not build"
            )
            raise NotTested(f"“{sentence.text}”: {advice}")
    limits_s = tuple((service, limit_s) for service, limit_s in drill.limits_s if service in services)
    budget = outage_until_restart(drill.hold_s, recovery=full_recovery(Timers(node_grace_s=facts.node_grace_s)).total_s)
    budgets = dict.fromkeys((*VISITORS, *EDITORS, *dict(limits_s)), budget)

    def compute_budgets(context: BudgetContext) -> dict[str, Budget]:
        """While one machine is down, the limits of its built-in drill apply too."""
        is_alike = len(context.targets) == 1 and get_kind(drill.steps[0].fault).takes_down
        names = [machine.name for machine in context.targets]
        built_in = _compute_budgets(facts, compute_takeover(facts), names) if is_alike else {}
        return budgets | {name: min(own, budget, key=lambda one: one.total_s) for name, own in built_in.items()}

    return replace(drill, budgets=compute_budgets, limits_s=limits_s)


def _remove_keyword(line: str) -> str:
    return line.strip().partition(" ")[2]


def explain_no_writer(facts: SiteFacts) -> str:
    """Why a drill without `site.user` writes nothing."""
    return NO_USER if facts.is_wordpress else "haproof writes only to WordPress"


def explain_untested_store(session: SiteSession, item_type: str) -> str:
    """Why the drills of all machines may miss what stores each `post` or `upload`; empty if they hit it."""
    site, facts = session.site, session.facts
    if item_type == "upload" and not facts.workload.volumes:
        return "the site has no volume, so the cluster does not show where its uploads are"
    for store in facts.list_stores(PartKind.DATABASE if item_type == "post" else PartKind.WORKLOAD):
        if store.unknown:
            return store.unknown
        if (host := store.address) and host not in site.virtual_addresses and not facts.find_machine(host):
            return (
                f"{host} is none of the machines; add it to other_machines, or if they serve that address: "
                f'virtual_addresses = ["{host}"]'
            )
    return ""


def describe_drills(session: SiteSession) -> Iterator[str]:
    """What drills would do to each machine, and what the file lacks; a paragraph each."""
    site, longest_s = session.site, compute_takeover(session.facts).total_s + MARGIN_S
    names: dict[str, list[str]] = {}
    facts = session.facts
    risks = select_open([*find_runner(facts.machines), *facts.risks], site.chaos)
    for machine in facts.machines:
        names.setdefault(_describe_way(session, machine, risks), []).append(machine.name)
    yield from (f"{way}: {', '.join(machines)}" for way, machines in names.items())
    if any(risk.danger is Danger.UNSEEN for risk in risks):
        yield f"one machine a run, as the health of a store was not examined ({FOR_MORE})"
    no_writes = f"lost writes are not tested ({explain_no_writer(facts)})"
    yield f"drafts and uploads: by {site.site.user}" if site.site.user else no_writes
    for item_type, noun in (("post", "drafts"), ("upload", "uploads")) if site.site.user else ():
        if reason := explain_untested_store(session, item_type):
            yield f"lost {noun} are not tested ({reason})"
    predictor = Predictor(site, facts, {})
    losses = {machine.name: predictor.predict([machine.name]).loss for machine in facts.machines}
    if stuck := [name for name, loss in losses.items() if loss.down_s is None and not loss.may_be_shorter]:
        yield f"nothing takes over from {', '.join(stuck)}, however long a drill waits"
    if site.chaos.stop_after_s < longest_s and (
        any(one.down_s or one.may_be_shorter for one in losses.values()) or not stuck
    ):
        yield (
            f"a drill stops without a result when the site is down for {site.chaos.stop_after_s:g} s (to wait for "
            f"Kubernetes, in [chaos]: stop_after_s = {longest_s + MARGIN_S:g})"
        )
    if further := select_further_drills(session):
        yield f"also: {', '.join(further)}"
    allow = "" if site.chaos.allowed else "chaos.allowed = true and "
    yield (
        f"With {allow}--chaos {site.name}, each machine in turn is down for {HOLD_MIN_S:g} to {longest_s:g} s, until "
        f"the site has done without it for {SERVED_S:g} s. So is everything else on it: have backups."
    )


def _describe_way(session: SiteSession, machine: SiteMachine, risks: Sequence[Risk]) -> str:
    certain = [one for one in risks if one.danger is not Danger.UNSEEN and one.concerns([machine.name])]
    if certain := certain and Absence().select_run(session.site, session.facts, certain, [machine.name]):
        runner = "haproof runs on it; " if certain[0].danger is Danger.RUNNER else ""
        return f"refused ({runner}{advise_acceptance(certain, session.site.chaos)})"
    try:
        return choose_cutoff(session.site, machine).name
    except NotTested as error:
        has_ssh = session.facts.distribution != "Talos" or machine.role == OTHER
        return f"not tested ({error if has_ssh else str(error).replace(' or [ssh]', '')})"
