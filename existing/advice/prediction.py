"""Predicts what visitors of an existing site lose when machines go down, from its parts and its timers.

A limit adds up the longest that each step may take. A prediction adds up what each takes on average.
"""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import cached_property
from urllib.parse import urlsplit

from environments.site import OTHER, ExistingSite
from existing.advice.effects import NEW_LEADER, Effect, Prediction, Terms
from existing.advice.part_losses import PartLosses
from existing.cluster.facts import Announcement, PartKind, SiteFacts, Takeover, Timer, Unknown
from existing.cluster.neighbours import find_holders
from existing.cluster.weak_points import group_by_host
from existing.rules import Rule
from results.timers import Timers, suspicion_s

DETACH_S = 360.0  # from the end of a Pod until Kubernetes detaches its volume by force (kubernetes/kubernetes#28671)
VRRP_S = 3.6  # keepalived's defaults: three missed advertisements and the skew (RFC 5798, section 6.1)


@dataclass(frozen=True)
class Predictor:
    """`holders` has the machine that has the site's address, or one of `virtual_addresses`, now."""

    site: ExistingSite
    facts: SiteFacts
    holders: Mapping[str, str]

    @classmethod
    def of(cls, site: ExistingSite, facts: SiteFacts) -> "Predictor":
        """Call it after a visit of the site."""
        return cls(site, facts, find_holders({_get_host(site), *site.virtual_addresses}, facts.machines))

    def predict_all(self) -> dict[str, Prediction]:
        """For each machine, and then for each host."""
        return self._all

    @cached_property
    def _all(self) -> dict[str, Prediction]:
        hosts = {f"host {host}": self.predict(names, is_host=True) for host, names in group_by_host(self.facts).items()}
        involved = {*self._losses.machines, *self._unknowns_on, *self.holders.values(), self._entrance}
        involved.update(*(parts.machines for parts in self._possible_losses.values()))
        involved.update(*(one.candidates for one in self._announcements), [self.facts.timers.leader])
        predictions, scheduler, uninvolved = {}, self.facts.scheduler, None
        for name in (machine.name for machine in self.facts.machines):
            if name in involved or self.facts.down or (scheduler and scheduler.lose([name]).bystanders):
                predictions[name] = self.predict([name])
            else:  # most machines of a large cluster have nothing of the site, and share one prediction
                predictions[name] = uninvolved = uninvolved or self.predict([name])
        return predictions | hosts

    def predict(self, down: Collection[str], *, is_host: bool = False) -> Prediction:
        """For the loss of these machines together; with `is_host`, Proxmox HA restarts those that it manages."""
        effects = self._list_effects(down)
        if is_host and {*down} & {*self.facts.managed}:
            left = self._list_effects({*down} - {*self.facts.managed})
            lasting = {(one.subject, one.share) for one in left if not one.terms}
            restart = {
                "Proxmox HA": Timer(length_s=Timers.ha_lock_s + 2 * Timers.ha_round_s),
                "boot": Timer(length_s=Timers.boot_s),
            }
            effects = left + [
                min(one, replace(one, terms=restart, rules=(Rule.PROXMOX_HA,)), key=lambda effect: effect.length_s)
                for one in effects
                if (one.subject, one.share) not in lasting and one not in left
            ]
        certain = Prediction.of(effects)
        if effects and certain.effects[0].is_final:  # nothing is worse
            return certain
        possible, of_needs = self._list_possible(down, certain)
        own, general = [*self._list_unknowns(down, is_host=is_host), *of_needs], self._unknowns_on.get("", [])
        doubts = (*self._doubts, *(one.text for one in (*general, *own) if one.is_minor and effects))

        def list_shown(unknowns: list[Unknown]) -> tuple[str, ...]:
            shown = (one for one in sorted(unknowns, key=lambda one: one.is_minor) if not (one.is_minor and effects))
            return tuple(dict.fromkeys(one.text for one in shown))

        may_last = not all(one.is_minor for one in (*own, *general))
        return Prediction(certain.effects, doubts, list_shown(own), list_shown(general), possible, may_last)

    @cached_property
    def _losses(self) -> PartLosses:
        return PartLosses(self.facts)

    @cached_property
    def _possible_losses(self) -> dict[str, PartLosses]:
        """By the names of what the site may need."""
        return {need.name: PartLosses(self.facts, need) for need in self.facts.possible_needs}

    def _list_possible(
        self, down: Collection[str], certain: Prediction
    ) -> tuple[tuple[tuple[str, Prediction], ...], list[Unknown]]:
        """The losses of possible needs that exceed the certain loss, the worst first; and their unknowns."""
        possible, unknowns = [], []
        for name, parts in (one for one in self._possible_losses.items() if one[1].list_hit(down)):
            loss, own = Prediction.of(parts.list_effects(down)), parts.list_unknowns(down)
            if any(its > known for its, known in zip(loss.lost, certain.lost, strict=True)):
                possible.append((name, loss))
            if own:
                is_minor = all(one.is_minor for one in own)
                unknowns.append(Unknown(text=f"{own[0].text}, if the site needs {name}", is_minor=is_minor))
        return tuple(sorted(possible, key=lambda one: one[1].lost, reverse=True)), unknowns

    def _list_effects(self, down: Collection[str]) -> list[Effect]:
        effects = [*self._lose_addresses(down), *self._losses.list_effects(down)]
        if not self._losses.has_api(down):
            fenced = [(one.name, one.takeover) for one in self.facts.parts if one.is_vital]
            fenced += [(f"the address {one.address}", one.takeover) for one in self.facts.announcements]
            for subject, takeover in fenced:
                if takeover and takeover.stops_without_api:
                    effects.append(Effect(subject, 1, reason="it is given up without the API", rules=(takeover.rule,)))
        return effects

    @cached_property
    def _announcements(self) -> list[Announcement]:
        """The machine that was seen to have the site's address counts, instead of what the cluster shows."""
        if self._entrance:
            return []
        if not (holder := self.holders.get(host := _get_host(self.site))):
            return list(self.facts.announcements)
        rule = Rule.METALLB if self.facts.timers.has_metallb and host not in self.site.virtual_addresses else None
        takeovers = [one.takeover for one in self.facts.announcements if one.takeover and one.takeover.steps]
        takeover = next(iter(takeovers), Takeover(rule=rule or Rule.KEEPALIVED))
        return [Announcement(address=host, candidates=(holder,), takeover=takeover)]

    def _lose_addresses(self, down: Collection[str]) -> Iterator[Effect]:
        if self._entrance in down:
            yield Effect("site.url", 1, reason=f"it leads to {self._entrance} only", rules=(Rule.ONE_ADDRESS,))
        virtual = [
            Announcement(address=address, candidates=(holder,), takeover=Takeover(rule=Rule.KEEPALIVED))
            for address, holder in self.holders.items()
            if address != _get_host(self.site) and holder != self._entrance
        ]
        for one in (*self._announcements, *virtual):
            if len(one.candidates) <= len(down) and {*one.candidates} <= {*down}:
                subject, takeover = f"the address {one.address}", one.takeover or Takeover(rule=Rule.ONE_ADDRESS)
                yield Effect(
                    subject, 1, self._time_move(takeover), "no other machine is known to take it", (takeover.rule,)
                )

    def _time_move(self, takeover: Takeover) -> Terms:
        if takeover.rule is Rule.METALLB:
            speakers = sum(machine.role != OTHER for machine in self.facts.machines)
            return {"MetalLB moves it": Timer(length_s=2 * Timers.probe_s + suspicion_s(Timers(), speakers))}
        if takeover.rule is Rule.KEEPALIVED:
            return {"keepalived moves it": Timer(length_s=VRRP_S)}
        return dict(takeover.steps)

    @cached_property
    def _entrance(self) -> str:
        """The machine whose own address is the site's."""
        host = _get_host(self.site)
        names = [m.name for m in self.facts.machines if host in (m.name, *map(str, m.addresses.values()))]
        return names[0] if len(names) == 1 else ""

    def _list_unknowns(self, down: Collection[str], *, is_host: bool) -> list[Unknown]:
        unknowns = [one for machine in down for one in self._unknowns_on.get(machine, [])]
        unknowns += self._losses.list_unknowns(down, self.site.shared_volumes)
        outside = [
            one for one in self.facts.parts if one.address and one.address not in self._losses.servers and is_host
        ]
        return unknowns + [Unknown(text=f"whether this host serves {one.address}", is_minor=True) for one in outside]

    @cached_property
    def _unknowns_on(self) -> dict[str, list[Unknown]]:
        """By machine; under the empty name, those of any machine."""
        unknowns: dict[str, list[Unknown]] = {}
        everywhere = {machine.name for machine in self.facts.machines}
        for unknown in (*self.facts.unknowns, *self._list_own_unknowns()):
            is_general = everywhere <= {*unknown.machines}
            for machine in ("",) if is_general else unknown.machines or ("",):
                unknowns.setdefault(machine, []).append(unknown)
        return unknowns

    def _list_own_unknowns(self) -> Iterator[Unknown]:
        """Those that follow from the parts, the addresses and the file."""
        yield from self._losses.iterate_unplaced()
        for name, parts in self._possible_losses.items():
            if any(parts.iterate_unplaced()):
                yield Unknown(text=f"whether the site needs {name}, whose storage may be on any machine", is_minor=True)
        for one in (one for one in self._announcements if len(one.candidates) > 1):
            text = f"which machine has the address {one.address}"
            text = text if one.takeover else f"to which machine visitors are sent for the address {one.address}"
            is_quick = bool(one.takeover and self._time_move(one.takeover))
            yield Unknown(text=text, machines=one.candidates, is_minor=is_quick)
        virtual = {*self.site.virtual_addresses, urlsplit(self.facts.server).hostname} - self._losses.servers.keys()
        for address in sorted(virtual & {one.address for one in self.facts.parts} - self.holders.keys(), key=str):
            yield Unknown(text=f"which machine has the address {address}", is_minor=True)
        for volume in (one for one in self.facts.workload.volumes if one.is_on_each_node):
            yield Unknown(text=f"whether the volume {volume.name} pauses", is_minor=True)
        for machine in (one for one in self.facts.machines if one.role == OTHER):
            yield Unknown(text=f"what the site needs of {machine.name}", machines=(machine.name,))

    @cached_property
    def _doubts(self) -> list[str]:
        """What may add to any loss."""
        facts, doubts = self.facts, []
        has_tunnel = any(part.kind is PartKind.TUNNEL for part in facts.parts)
        if not (has_tunnel or self._entrance or self._announcements):
            doubts.append("the move of the site's address, whose machine is unknown")
        if not facts.timers.leader and len(facts.control_planes) > 2:
            doubts.append(f"a {NEW_LEADER}, {facts.timers.leader_lease}")
        outside = [part for part in facts.parts if part.address and part.address not in self._losses.servers]
        return doubts + [f"a failover of the {part.kind} {part.address}" for part in outside]


def _get_host(site: ExistingSite) -> str:
    return urlsplit(site.site.base).hostname or ""
