"""What the loss of machines does to the parts of a site, and how long Kubernetes needs to replace their Pods."""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from functools import cached_property

from existing.advice.effects import NEW_LEADER, Effect, Prediction, Terms
from existing.cluster.facts import Mobility, Need, Part, PartKind, SiteFacts, Start, Takeover, Tie, Timer, Unknown
from existing.cluster.scheduling.fates import Fate
from existing.rules import Rule
from results.timers import Timers

ELECTION_S = 4.0  # a candidate's next attempt to get the lease, and the start of its controllers
RULES_S = 1.0  # until every node has the new endpoints
NO_POD = Effect("a Pod of that registry", 1)
TIES = {
    Tie.DISK: Rule.LOCAL_DISK,
    Tie.NODE: Rule.BOUND,
    Tie.TOLERATION: Rule.BOUND,
    Tie.IDENTITY: Rule.STATEFULSET,
    Tie.VOLUME: Rule.ATTACHED,
    Tie.CONTROLLER: Rule.NO_TIME,
}


class PartLosses:
    """For the site's own parts, or for those of a `need`."""

    def __init__(self, facts: SiteFacts, need: Need | None = None) -> None:
        self._facts, self._registries = facts, () if need else facts.registries
        self._control_plane = [one for one in facts.parts if one.kind is PartKind.CONTROL_PLANE]
        self.parts: Sequence[Part] = need.parts if need else facts.parts
        machines = {part.address: facts.find_machine(part.address) for part in self.parts}
        self.servers = {address: machine.name for address, machine in machines.items() if machine}
        self._on: dict[str, dict[str, Part]] = {}  # by machine, and by workload
        for part in self.parts:
            for key in (*part.nodes, self.servers.get(part.address, ""), part.mobility.owner if part.mobility else ""):
                self._on.setdefault(key, {})[part.key] = part
        self._failed = {one.key: one for one in self.parts if facts.down and self._is_lost(one, facts.down)}

    def _is_lost(self, part: Part, down: Collection[str]) -> bool:
        return self.servers.get(part.address) in down or part.fails_without(sum(node in down for node in part.nodes))

    def has_api(self, down: Collection[str]) -> bool:
        """Whether the control plane works without these machines."""
        return not any(self._is_lost(one, {*down, *self._facts.down}) for one in self._control_plane)

    def is_noticed(self, part: Part) -> bool:
        """Whether requests need it."""
        if part.kind is PartKind.DNS:
            return self._facts.needs_dns
        return part.is_vital and part.kind not in (PartKind.CONTROL_PLANE, PartKind.OPERATOR)

    @property
    def machines(self) -> Collection[str]:
        """At least all those that have a part."""
        return self._on.keys()

    def list_hit(self, down: Collection[str]) -> list[tuple[Part, int]]:
        """The parts that lose something, each with the number of its members on machines that are down."""
        scheduler = self._facts.scheduler
        bystanders = scheduler.lose(down).bystanders if scheduler else []
        keys = (*down, *bystanders) if bystanders and self.has_api(down) else down
        parts = self._failed | {name: part for key in keys for name, part in self._on.get(key, {}).items()}
        return [(part, sum(map(part.nodes.count, {*down, *self._facts.down}))) for part in parts.values()]

    def list_effects(self, down: Collection[str]) -> list[Effect]:
        """Of all parts that requests need."""
        return [
            replace(effect, part=part.name, rules=(*effect.rules, *[Rule.DNS] * (part.kind is PartKind.DNS)))
            for part, count in self.list_hit(down)
            if self.is_noticed(part)
            for effect in self._iterate_effects(part, count, down)
        ]

    def _iterate_effects(self, part: Part, count: int, down: Collection[str]) -> Iterator[Effect]:
        fate = self._find_fate(part, down)
        if part.address or part.fails_without(count):
            yield self._lose_part(part, down)
        elif part.primary in down:
            yield self._take_over(part, f"the primary of {part.name}", down)
        elif any(node in down for node in part.nodes) and part.kind is not PartKind.STORAGE and not part.primary:
            yield self._lose_members(part, count, down)
        if part.keeps_unready and count and not part.primary:
            share = count / (len(part.nodes) + max(0, count - fate.missing) * (not part.is_stuck))
            if share < 1:
                yield Effect(
                    part.name, share, reason="its Service keeps Pods that are not ready", rules=(Rule.UNREADY,)
                )
        if fate.preempted:
            yield self._preempt(part, count, fate, down)

    def _find_fate(self, part: Part, down: Collection[str]) -> Fate:
        """An empty one if nothing happens to its Pods, or if the scheduler cannot be asked about them."""
        scheduler, mobility = self._facts.scheduler, part.mobility
        fate = (
            scheduler.lose(down).fates.get(mobility.owner) if scheduler and mobility and not mobility.is_freed else None
        )
        return fate if fate and self.has_api(down) else Fate()

    def _lose_part(self, part: Part, down: Collection[str]) -> Effect:
        subject, fate = f"the {part.kind} at {part.address}" if part.address else part.name, self._find_fate(part, down)
        if obstacle := self._find_obstacle(part, down):
            return Effect(subject, 1, reason=obstacle[0], rules=(obstacle[1],))
        if part.fails_without(fate.missing):
            return Effect(subject, 1, reason=fate.reason, rules=(fate.rule,), depends_on_order=fate.depends_on_order)
        if stopped := self._find_stopped_registry(part, down):
            return stopped
        start = {"the quota is free again, at the latest": Timer(length_s=fate.wait_s)} if fate.wait_s else {}
        start |= {"Pod starts": part.mobility.start} if part.mobility else {}
        if part.takeover and not part.primary:
            effect = self._take_over(part, part.name, down)
            return replace(effect, terms={**effect.terms, **start}) if effect.terms else effect
        rules = (Rule.EVICTION, *[Rule.ADMISSION] * bool(fate.wait_s))
        return Effect(part.name, 1, {**self._evict(part, down), **start}, rules=rules)

    def _find_obstacle(self, part: Part, down: Collection[str]) -> tuple[str, Rule] | None:
        """Why nothing replaces a part that is lost, whatever other Pods move."""
        mobility = part.mobility
        if part.address:
            return "no other machine has its address", Rule.ONE_ADDRESS
        if part.is_stuck and mobility and (tie := mobility.tie):
            verb = "may never move" if tie is Tie.CONTROLLER else "never moves"
            return f"its Pod {verb} by itself, as {tie}", TIES[tie]
        if part.is_stuck:
            return "too few members are left", Rule.MEMBERS
        if not self.has_api(down):
            return "without the control plane, no Pod moves", Rule.NO_CONTROL_PLANE
        if mobility and (mobility.is_freed or not self._facts.scheduler) and {*mobility.destinations} <= {*down}:
            return "no other node accepts its Pod", Rule.BOUND
        return None

    def _find_stopped_registry(self, part: Part, down: Collection[str]) -> Effect | None:
        """The effect on a part whose new Pods never get their image."""
        for need, (effect, *_) in ((need, loss.effects) for need, loss in self._list_lost_registries(part, down)):
            if need.is_certain and effect.is_final:
                reason = f"a new Pod cannot pull its image from {need.name} without {effect.subject}"
                return replace(effect, subject=part.name, reason=reason, rules=(Rule.REGISTRY,))
        return None

    @cached_property
    def _registry_losses(self) -> list[tuple[Need, "PartLosses"]]:
        return [(need, PartLosses(self._facts, need)) for need in self._registries]

    def _list_lost_registries(self, part: Part, down: Collection[str]) -> list[tuple[Need, Prediction]]:
        """Those of its images that are down with these machines."""
        used = (one for one in self._registry_losses if part.mobility and part.mobility.owner in one[0].clients)
        losses = [(need, Prediction.of(parts.list_effects(down) if need.parts else [NO_POD])) for need, parts in used]
        return [(need, loss) for need, loss in losses if loss.lost[0]]

    def _preempt(self, part: Part, count: int, fate: Fate, down: Collection[str]) -> Effect:
        """A Pod that is deleted leaves its Service at once."""
        mobility, subject = part.mobility or Mobility(), f"{part.name}, when a Pod of higher priority takes its place"
        effect = Effect(subject, 1, rules=(Rule.PREEMPTION,), depends_on_order=fate.depends_on_order)
        if part.fails_without(fate.missing):
            return replace(effect, subject=part.name, reason=fate.reason, rules=(fate.rule,))
        if part.primary or part.fails_without(count + fate.preempted):
            if stopped := self._find_stopped_registry(part, down):
                return replace(stopped, depends_on_order=stopped.depends_on_order or fate.depends_on_order)
            end = Timer(length_s=mobility.termination_s, is_assumed=False)
            return replace(effect, terms={"terminationGracePeriodSeconds": end, "Pod starts": mobility.start})
        terms = {"the nodes get the new endpoints": Timer(length_s=RULES_S)}
        return replace(effect, share=fate.preempted / len(part.nodes), terms=terms)

    def _take_over(self, part: Part, subject: str, down: Collection[str]) -> Effect:
        takeover = part.takeover or Takeover(rule=Rule.NO_TIME)
        if not self.has_api(down):
            return Effect(subject, 1, reason="without the control plane, nothing moves", rules=(Rule.NO_CONTROL_PLANE,))
        starts = {Start.FAULT: {}, Start.NOT_READY: self._detect(down) or {}, Start.EVICTION: self._evict(part, down)}
        waits, rules, reason = starts[takeover.start], [takeover.rule], "whether another member takes over is unknown"
        for operator, count in self.list_hit(down):
            if operator.key == takeover.operator and operator.fails_without(count):
                lost = self._lose_part(operator, down)
                if not lost.terms:
                    return replace(lost, subject=f"{subject}, and its operator {operator.name}")
                waits, rules = lost.terms, [*rules, *lost.rules]
                subject = f"{subject}, after its operator"
                reason = f"that is back after {lost.length_s:.0f} s; {reason}"
        return Effect(subject, 1, {**waits, **dict(takeover.steps)} if takeover.steps else None, reason, tuple(rules))

    def _lose_members(self, part: Part, count: int, down: Collection[str]) -> Effect:
        """Their Service sends them requests until their node is NotReady."""
        subject, share = f"{count} of {len(part.nodes)} Pods of {part.name}", count / len(part.nodes)
        if part.kind is PartKind.TUNNEL:
            terms = {"the provider notices": Timer(length_s=Timers.tunnel_failover_s)}
            return Effect(subject, share, terms, rules=(Rule.TUNNEL,))
        share *= share if part.kind is PartKind.DNS else 1  # the resolver makes two attempts
        rule = Rule.ENDPOINTS if (detection := self._detect(down)) else Rule.NO_CONTROL_PLANE
        return Effect(subject, share, detection, "without the control plane, they stay in their Service", (rule,))

    def _evict(self, part: Part, down: Collection[str]) -> Terms:
        terms = {
            "node-monitor-period": self._facts.timers.monitor,
            "tolerationSeconds": (part.mobility or Mobility()).toleration,
        }
        return {**(self._detect(down) or {}), **terms}

    def _detect(self, down: Collection[str]) -> Terms | None:
        """Until the nodes are NotReady; None if nothing can notice that. A new leader starts the period again."""
        if not self.has_api(down):
            return None
        timers = self._facts.timers
        terms = {"node-monitor-grace-period": timers.grace}
        if timers.leader in down:
            return {NEW_LEADER: Timer(length_s=timers.leader_lease.length_s + ELECTION_S, is_assumed=False), **terms}
        # The period counts from when the controller saw the last heartbeat.
        age_s = round((timers.heartbeat.length_s - timers.monitor.length_s) / 2 - RULES_S)
        age = Timer(length_s=-age_s, is_assumed=timers.heartbeat.is_assumed)
        return terms | ({"age of the last heartbeat": age} if age_s > 0 else {})

    def list_unknowns(self, down: Collection[str], shared_volumes: Collection[str] = ()) -> list[Unknown]:
        """What may add to the effects of these machines."""
        unknowns = []
        for part, count in self.list_hit(down):
            is_spare = count and (part.kind is PartKind.STORAGE or (part.primary and part.primary not in down))
            if (is_spare or (part.address and not part.is_vital)) and not (part.is_vital and part.fails_without(count)):
                unknowns.append(Unknown(text=f"whether {part.name} pauses", is_minor=True))
            if part.mobility and self.is_noticed(part):
                unknowns += [Unknown(text=text) for text in self._iterate_doubts(part, count, down, shared_volumes)]
        return unknowns

    def _iterate_doubts(self, part: Part, count: int, down: Collection[str], shared: Collection[str]) -> Iterator[str]:
        """About the new Pods of a part."""
        fate = self._find_fate(part, down)
        if fate.preempted_max and not fate.preempted:
            yield f"whether a Pod of {part.name} is preempted: there are too many orders of Pods to try"
        if part.fails_without(fate.missing_max) and not part.fails_without(fate.missing):
            yield f"whether a new Pod of {part.name} finds a node: there are too many orders of Pods to try"
        if not part.fails_without(count + fate.preempted):
            return
        yield from (f"for {part.name}, {text}" for text in fate.doubts)
        if not self._facts.scheduler:
            yield f"whether a new Pod of {part.name} finds a node: the cluster was not read again"
        for need, _ in self._list_lost_registries(part, down):
            yield f"how long a new Pod of {part.name} waits for the registry {need.name}"
        for volume in (one for one in part.volumes if one.is_on_each_node and one.name not in shared):
            yield f"whether {part.name} finds the data of {volume.name} on another node"

    def iterate_unplaced(self) -> Iterator[Unknown]:
        """For the parts that may be on any machine."""
        for part in (one for one in self.parts if not one.is_vital or self.is_noticed(one)):
            if not (part.nodes or part.address):
                text = part.unknown or f"the cluster does not show the machines of {part.name}"
                yield Unknown(text=text, is_minor=part.is_replicated or not part.is_vital)
