"""Whether a fault would evict a Pod, and how long it may last so that it does not."""

import math
from collections.abc import Collection, Sequence
from dataclasses import dataclass

from chaos.faults.cutoff import BY_HAND
from chaos.faults.drain import DRAIN
from chaos.planning import PlannedFault
from environments.site import ExistingSite
from existing.advice.prediction import Predictor
from existing.cluster.facts import Eviction, Risk, SiteFacts
from existing.cluster.objects import remove_kind
from results.timers import Timers

HOLD_MIN_S, SERVED_S = 90.0, 30.0  # a machine is down for at least so long, and until nothing has failed for so long
NODE_BACK_S = 2 * Timers.boot_s  # from the end of a fault until its node is Ready


@dataclass(frozen=True)
class Absence:
    """Machines are down for `hold_s`, or without it until the site works again; they then need `return_s`.

    That is infinite if it is not known, or if the fault evicts Pods in another way.
    """

    hold_s: float | None = None
    return_s: float = NODE_BACK_S
    is_drain: bool = False

    @classmethod
    def of(cls, fault: PlannedFault, *, ends_early: bool) -> "Absence":
        """A person may take any time, and a full disk makes kubelet evict Pods at once."""
        kind, return_s = fault.kind, NODE_BACK_S + Timers.host_boot_s * fault.kind.hits_host
        is_known = (kind.takes_down or "network" in kind.name) and kind.name != BY_HAND.name
        return cls(None if ends_early else fault.step.hold_s, return_s if is_known else math.inf, kind is DRAIN)

    def compute_limit_s(self, facts: SiteFacts, risk: Risk) -> float:
        """The longest fault after which the Pod of this risk is still there."""
        if not risk.eviction or (self.is_drain and risk.eviction.is_drained):
            return -math.inf
        if self.is_drain or risk.eviction.toleration_s is None:
            return math.inf
        return (
            facts.timers.grace.length_s - facts.timers.heartbeat.length_s + risk.eviction.toleration_s - self.return_s
        )

    def select_run(
        self, site: ExistingSite, facts: SiteFacts, risks: Sequence[Risk], down: Collection[str]
    ) -> list[Risk]:
        """The risks that this fault runs. A drill waits for the eviction of a part of the site, and of no other."""
        own = {remove_kind(part.mobility.owner) for part in facts.parts if part.mobility}
        down_s, failing_s = Predictor(site, facts, {}).predict(down).lost
        stopped_s = site.chaos.stop_after_s if down_s > site.chaos.stop_after_s else failing_s

        def is_run(risk: Risk) -> bool:
            outage_s = failing_s if risk.name in own and math.isfinite(failing_s) else stopped_s
            return (self.hold_s or max(HOLD_MIN_S, outage_s + SERVED_S)) > self.compute_limit_s(facts, risk)

        return list(filter(is_run, risks))


def list_preempted(facts: SiteFacts, risks: Sequence[Risk], down: Collection[str]) -> list[Risk]:
    """Of these risks on other machines, those whose Pod may have to make room for the Pods that the fault evicts."""
    if not facts.scheduler:
        return []
    outcome = facts.scheduler.lose(down)
    names, eviction = set(map(remove_kind, outcome.bystanders)), Eviction(toleration_s=outcome.toleration_s)
    return [
        one.model_copy(update={"text": f"{one.text}, and may be preempted", "eviction": eviction})
        for one in risks
        if one.name in names
    ]
