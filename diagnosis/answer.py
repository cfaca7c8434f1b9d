"""Derives an answer from the causes: whether the site works, what is broken, and what to type."""

from collections.abc import Sequence

from diagnosis import rules
from diagnosis.cause import Cause, Conclusion, Findings, MachineReport, SiteState, list_commands
from environments.roles import Role
from health.part_state import Kind
from provisioning.target import manual

NAMED_MAX = 2  # causes in the first line; the commands repair all of them
EVIDENCE_MAX = 8  # lines


def conclude(found: Findings) -> Conclusion:
    """Name the causes, not their consequences: a service on a machine without power is no cause."""
    checks, site, public = found.checks, found.site, found.checks.public
    # Without a network, a computer cannot resolve names either.
    offline = checks.account.is_unread and not checks.account.is_late
    offline = offline and (public.is_unread or public.kind is Kind.NO_ADDRESS)
    if not (checks.power or checks.inside or site.is_healthy):
        return _conclude_unreachable(found, offline=offline)
    if len(found.stopped_machines) == len(found.environment.machines):
        commands = found.heal_commands if checks.pending else found.start_commands
        return Conclusion(SiteState.DOWN, "The site is down: every machine is off.", commands)
    machines, edge = rules.find_causes(found, rules.MACHINE_RULES), list(rules.find_public_causes(found))
    reported = rules.find_causes(found, rules.PART_RULES)
    if public.is_healthy:
        return _conclude_readable(found, _select_certain([*machines, *edge]) or _select_certain(reported))
    if public.kind is Kind.UNFINISHED and site.kind in (Kind.HEALTHY, Kind.UNFINISHED):
        return _conclude_unclear(found, SiteState.UNKNOWN, "Unknown whether the site works", machines)
    if site.is_healthy:
        return _conclude_down_outside(found, machines, edge, offline=offline)
    return _conclude_down_inside(found, machines, reported)


def lacks_required_machines(found: Findings) -> bool:
    """Whether visitors get no page, and the hypervisor has said why. No other check can change that answer."""
    checks = found.checks
    off = {name for name, power in checks.power.items() if power not in ("running", "starting")}
    return (
        Kind.UNFINISHED not in (checks.public.kind, found.site.kind)
        and not checks.public.is_healthy
        and any(group and off.issuperset(m.name for m in group) for group in found.list_required_groups())
    )


def knows_cause(found: Findings) -> bool:
    """Whether a fault was found; if visitors get no page, one that explains it."""
    if found.checks.public.is_healthy:
        answer = conclude(found)
        return answer.site is SiteState.REDUCED and answer.is_certain
    machines = rules.find_causes(found, rules.MACHINE_RULES)
    return bool(_select_deciding(found, machines) or _select_certain(found.checks.trace.pages))


def _select_deciding(found: Findings, machines: Sequence[Cause]) -> list[Cause]:
    """Groups without a working machine explain why the site is down; broken machines of other groups do not."""
    broken = {cause.machine for cause in _select_certain(machines)}
    deciding = [machine for group in found.list_required_groups() if broken.issuperset(group) for machine in group]
    return [
        *rules.find_nas_cause(found),
        *(cause for machine in deciding for cause in machines if cause.machine == machine),
    ]


def _conclude_down_outside(
    found: Findings, machines: Sequence[Cause], edge: Sequence[Cause], *, offline: bool
) -> Conclusion:
    """The site responds at its virtual address, and not at the public host."""
    if offline:
        sentence = "The site works on the LAN; unknown for visitors: this computer does not reach Cloudflare."
        host = found.environment.public_side.public_host
        return Conclusion(SiteState.UNKNOWN, sentence, (f"curl -v https://{host}/",))
    tunnel = [cause for cause in _select_certain(machines) if cause.machine and cause.machine.role is Role.TUNNEL]
    is_cut_off = len(tunnel) == len(found.environment.with_role(Role.TUNNEL))
    causes = tunnel if is_cut_off else _select_certain(found.checks.trace.pages) or edge
    return _conclude_down(found, "The site is down for visitors, and works on the LAN", causes, machines)


def _conclude_down_inside(found: Findings, machines: Sequence[Cause], reported: Sequence[Cause]) -> Conclusion:
    """The site does not respond at its virtual address either."""
    vip = found.environment.wordpress.vip
    if not found.environment.edge and any(vip in network for network in found.unreached_networks):
        sentence = f"Unknown whether the site works: {_join_causes(_select_certain(machines))}."
        return Conclusion(SiteState.UNKNOWN, sentence, list_commands(machines))
    causes = _select_deciding(found, machines)
    # The database's own report says more than the error that the site gets from it.
    database, traced = _select_certain(list(rules.find_database_causes(found))), found.checks.trace.pages
    is_lost = any(group and {c.machine for c in database}.issuperset(group) for group in found.list_required_groups())
    others = [*machines, *reported]
    causes = causes or (database if is_lost else _select_certain(traced)) or _select_certain(others)
    is_read = {state.kind for state in found.checks.readers.values()} == {Kind.HEALTHY}
    start = "The site is down, apart from cached pages" if is_read else "The site is down"
    return _conclude_down(found, start, causes or [*traced, *others], machines)


def _conclude_down(found: Findings, start: str, causes: Sequence[Cause], others: Sequence[Cause]) -> Conclusion:
    if certain := _select_certain(causes):
        return _conclude(SiteState.DOWN, start, certain, _select_certain(others))
    got = found.site if found.checks.public.kind is Kind.UNFINISHED else found.checks.public
    start = f"{start} ({got.reason}). No cause was found"
    return _conclude_unclear(found, SiteState.DOWN, start, [*causes, *others])


def _conclude_readable(found: Findings, causes: Sequence[Cause]) -> Conclusion:
    """Visitors get the front page; `causes` are the faults of parts."""
    trace = found.checks.trace
    stalled = {name for name, report in found.checks.inside.items() if report.stalled}
    if stalls := [cause for cause in causes if cause.machine and cause.machine.name in stalled]:
        return _conclude(SiteState.REDUCED, "The site works for readers, but all writers wait", stalls, causes)
    if writes := _select_certain(trace.writes):
        # A full disk is the cause of the error that an editor gets.
        full = [c for c in causes if c.machine and found.checks.inside.get(c.machine.name, MachineReport()).full]
        start = f"The site works for visitors, but editors {trace.editors}"
        return _conclude(SiteState.REDUCED, start, [*writes, *full], causes)
    return _conclude_working(found, causes or _select_certain(trace.pages))


def _conclude_working(found: Findings, causes: Sequence[Cause]) -> Conclusion:
    # An error page is a result, even if no part explains it: only some requests may get it.
    if not causes and found.site.is_fault:
        vip = found.environment.wordpress.vip
        causes = [Cause(f"a request to {vip} failed ({found.site}), and no cause was found", ())]
    if causes:
        start = "The site works, without redundancy" if causes[0].machine else "The site works, with a fault"
        return _conclude(SiteState.REDUCED, start, causes)
    doubts = [*found.checks.trace.pages, *found.checks.trace.writes]
    if _list_unclear(found) or doubts:
        return _conclude_unclear(found, SiteState.REDUCED, "The site works", doubts)
    return Conclusion(SiteState.HEALTHY, "The site works; every part is healthy.")


def _conclude_unclear(found: Findings, site: SiteState, start: str, doubts: Sequence[Cause]) -> Conclusion:
    """Name the checks without a result. What they waited for is evidence, and no cause."""
    trace = found.checks.trace
    unclear = _list_unclear(found) or (["requests to replicas"] if trace.pages or trace.writes else [])
    sentence = f"{start}; these checks did not finish: {', '.join(unclear)}." if unclear else f"{start}."
    evidence = (*_list_whats(doubts)[:EVIDENCE_MAX], *_list_evidence(doubts))
    return Conclusion(site, sentence, list_commands(doubts), evidence, is_certain=False)


def _list_unclear(found: Findings) -> list[str]:
    checks = found.checks
    further = {"editors": checks.trace.editors, "Cloudflare": checks.account, "administration": checks.access}
    states = {**checks.states, **further}
    if not checks.public.is_healthy:  # the errors of an outage are results
        states = {name: state for name, state in states.items() if state.is_late}
    unclear = [name for name, state in states.items() if not state.is_healthy]
    return unclear + [name for name, inside in checks.inside.items() if inside.unknown]


def _conclude_unreachable(found: Findings, *, offline: bool) -> Conclusion:
    """Neither the hypervisor nor any machine responds."""
    address, node = manual.host(found.environment), found.environment.hypervisor.node
    network = ("ip -brief address", f"ip route get {address}")
    if found.checks.public.is_healthy:
        sentence = "The site works, but this computer does not reach the target's network."
        return Conclusion(SiteState.REDUCED, sentence, network)
    if offline:
        reason = "this computer has no network: it reaches neither the target nor Cloudflare"
        return Conclusion(SiteState.UNKNOWN, f"Unknown whether the site works: {reason}.", network)
    reason, ping = f"neither the hypervisor {node} nor any machine responds", f"ping {address}"
    if not found.environment.edge:  # only the public host shows whose network is down
        sentence = f"Unknown whether the site works: {reason}; check this computer's network, then {node}."
        return Conclusion(SiteState.UNKNOWN, sentence, (*network, ping))
    return Conclusion(SiteState.DOWN, f"The site is down: {reason}; switch {node} on, or repair its network.", (ping,))


def _select_certain(causes: Sequence[Cause]) -> list[Cause]:
    return [cause for cause in causes if cause.certain]


def _conclude(site: SiteState, start: str, causes: Sequence[Cause], others: Sequence[Cause] = ()) -> Conclusion:
    """Name `causes`; the commands repair `others`, too."""
    every = [*causes, *others]
    return Conclusion(site, f"{start}: {_join_causes(causes)}.", list_commands(every), _list_evidence(every))


def _join_causes(causes: Sequence[Cause]) -> str:
    what = _list_whats(causes)
    more = len(what) - NAMED_MAX
    return ", and ".join(what) if more <= 0 else f"{', '.join(what[:NAMED_MAX])}, and {more} more"


def _list_whats(causes: Sequence[Cause]) -> list[str]:
    return list(dict.fromkeys(cause.what for cause in causes))


def _list_evidence(causes: Sequence[Cause]) -> tuple[str, ...]:
    """Of the first one of equal causes: all replicas say the same."""
    first = {cause.what: cause for cause in reversed(causes)}
    lines = (line for what in _list_whats(causes) for line in first[what].evidence)
    return tuple(dict.fromkeys(lines))[:EVIDENCE_MAX]
