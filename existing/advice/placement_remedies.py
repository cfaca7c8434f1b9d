"""Remedies for Pods that could move, but get no place, no admission or no image."""

from collections.abc import Iterator, Mapping

from environments.site import ExistingSite
from existing.advice.effects import Effect
from existing.cluster.facts import Distance, Remedy, SiteFacts
from existing.cluster.kubectl import build_kubectl
from existing.rules import Rule

# The change, the words of a command that shows what to change, and the price.
REMEDIES = {
    Rule.NO_ROOM: (
        "Make a place for a new Pod of {part}: add a node, lower requests, or relax its rules",
        ("describe", "nodes"),
        "Another machine, or less reserved for each Pod.",
    ),
    Rule.PREEMPTION: (
        "Keep {part} from being preempted: add a node, or raise its PriorityClass",
        ("get", "priorityclasses"),
        "Another machine; or else other Pods lose their places.",
    ),
    Rule.ADMISSION: (
        "Let the API accept a new Pod of {part}",
        ("get", "resourcequotas,limitranges", "--namespace={namespace}"),
        "A change of the Pod or of the namespace. A quota needs room for the old Pod and the new one.",
    ),
    Rule.WEBHOOK: (
        "Run the admission webhooks of {part} on two nodes, and exempt their own namespace",
        ("get", "mutatingwebhookconfigurations,validatingwebhookconfigurations"),
        "One more Pod of each.",
    ),
    Rule.REGISTRY: (
        "Pull the images of {part} from a registry that does not need the same node",
        (),
        "A second registry, or a mirror.",
    ),
    Rule.UNREADY: (
        "Send the requests for {part} through a Service without publishNotReadyAddresses",
        ("get", "services", "--namespace={namespace}"),
        "Members that find each other before they are ready need a second, headless Service.",
    ),
}


def measure_distance(facts: SiteFacts, name: str) -> Distance:
    """Of something that the site needs, and whose name begins with its namespace."""
    return Distance.OWN if name.partition("/")[0] == facts.workload.name.partition("/")[0] else Distance.SHARED


def mend_placement(site: ExistingSite, facts: SiteFacts, outages: Mapping[str, tuple[str, Effect]]) -> Iterator[Remedy]:
    """`outages` has the worst effect of each part, after its machine."""
    for part in (one for one in facts.parts if one.name in outages and one.mobility):
        machine, effect = outages[part.name]
        if rule := next((one for one in effect.rules if one in REMEDIES), None):
            change, words, price = REMEDIES[rule]
            namespace = part.mobility.owner.partition("/")[0] if part.mobility else ""
            yield Remedy(
                outage_s=effect.length_s,
                distance=measure_distance(facts, part.name),
                change=change.format(part=part.name),
                commands=(build_kubectl(site, *(one.format(namespace=namespace) for one in words)),) if words else (),
                gain=f"This no longer happens without {machine}: {effect}.",
                price=price,
            )
