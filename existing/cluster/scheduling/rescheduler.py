"""Evicts the Pods of lost nodes together, creates their replacements, and finds the worst outcome for each workload."""

import re
from collections import Counter, defaultdict
from collections.abc import Collection, Hashable, Iterator, Sequence
from functools import cached_property

from clients.kubeconfig import Item
from common.grouping import group_pairs
from existing.cluster.disruption import list_budgets
from existing.cluster.objects import ClusterObjects, get_labels, get_name, get_owner, list_nodes, once_per_cluster
from existing.cluster.products.storage import read_takeover
from existing.cluster.scheduling.admission import Admission
from existing.cluster.scheduling.bounds import Bounds
from existing.cluster.scheduling.fates import Fate, Outcome
from existing.cluster.scheduling.nodes import (
    BARRING,
    REGION,
    ZONE,
    list_down_nodes,
    list_taints,
    read_toleration_s,
    tolerates_all,
)
from existing.cluster.scheduling.orders import Step
from existing.cluster.scheduling.placement import Layout, Placement
from existing.cluster.scheduling.preemption import Preemptor
from existing.cluster.scheduling.quotas import COMPUTE, iterate_shortfalls
from existing.cluster.scheduling.shapes import Resident, Shape
from existing.cluster.scheduling.worst_order import WorstOrder
from existing.cluster.volumes import is_on_one_node, list_persistent_volumes, list_volumes
from existing.rules import Rule

REPLACING = ("deployment", "replicaset", "replicationcontroller")  # kinds that replace a Pod which cannot end
WAITING = ("statefulset", "daemonset", "pod")  # kinds that do not; a Job or an operator may do either
# The node controller evicts nothing in a zone of up to 50 nodes in which 3 or more, and 55 %, are down, but not all.
LARGE_ZONE, DISRUPTED_MIN, DISRUPTED_SHARE = 50, 3, 0.55


class Rescheduler:
    """Reads all that it needs when it is created, and computes each outcome once."""

    def __init__(self, objects: ClusterObjects) -> None:
        self.objects, self.admission, self.budgets = objects, Admission(objects), list_budgets(objects)
        self.down = list_down_nodes(objects)
        self._shapes: dict[Hashable, Shape] = {}
        self._renewed: dict[Shape, Shape] = {}
        self._outcomes: dict[Hashable, Outcome] = {}
        pods = [pod for pod in objects.all_pods if pod["status"].get("phase") not in ("Succeeded", "Failed")]
        pods = [
            pod
            for pod in pods
            if "deletionTimestamp" not in pod["metadata"] or pod["spec"].get("nodeName") in self.down
        ]
        # Pods that differ only in labels which nothing selects are alike.
        rules = [[pod["spec"].get(field) for field in ("affinity", "topologySpreadConstraints")] for pod in pods]
        texts = {*map(repr, rules), *(repr(one.get("spec")) for one in self.budgets), self.admission.webhooks.selectors}
        self._selected = {word for text in texts for word in re.findall(r"'([^']+)'", text)}
        self.layout = Layout(
            objects, (Resident.read(self._intern(pod), pod) for pod in pods if pod["spec"].get("nodeName"))
        )
        self.unscheduled = [self._intern(pod) for pod in pods if not pod["spec"].get("nodeName")]
        for shape in self.unscheduled:
            claims = [
                one for one in shape.spec.get("volumes", []) if one.keys() & {"persistentVolumeClaim", "ephemeral"}
            ]
            is_unbound = len(claims) > len(list_persistent_volumes(objects, shape.pod))
            shape.preempts &= not (is_unbound or shape.spec.get("schedulingGates"))  # no victim would help it
        firsts = {owner: pods[:1] for owner, pods in objects.groups.items() if "/statefulset/" in owner}
        firsts = {owner: pods for owner, pods in firsts.items() if list_persistent_volumes(objects, pods[0])}
        # Their storage deletes a Pod of a lost node by force.
        self.released = {
            owner for owner, pods in firsts.items() if read_takeover(objects, pods[0], list_volumes(objects, pods))
        }

    def _intern(self, pod: Item) -> Shape:
        spec, owner = pod["spec"], get_owner(pod)
        claims = [one.get("persistentVolumeClaim") for one in spec.get("volumes", [])]
        resources = [one.get("resources") for one in spec["containers"]]
        place = get_name(pod) if "/daemonset/" in owner else bool(spec.get("nodeName"))  # each has its own affinity
        labels = [label for label in get_labels(pod).items() if label[0] in self._selected]
        key = (owner, place, spec.get("priority"), repr((labels, claims, resources)))
        if key not in self._shapes:
            self._shapes[key] = self._create_shape(pod)
        return self._shapes[key]

    def _create_shape(self, pod: Item) -> Shape:
        return Shape(self.objects, pod, list_persistent_volumes(self.objects, pod))

    def lose(self, nodes: Collection[str]) -> Outcome:
        """For the loss of these machines, beside the nodes that are down now."""
        lost = self.down.union(node for node in nodes if node in self.layout.labels)
        if lost not in self._outcomes:
            self._outcomes[lost] = _Loss(self, lost).conclude()
        return self._outcomes[lost]

    def list_destinations(self, pod: Item) -> tuple[str, ...]:
        """The Pod's own node, and those that have a free place for one more such Pod now, its local volumes apart."""
        volumes = [one for one in list_persistent_volumes(self.objects, pod) if not is_on_one_node(one["spec"])]
        shape, own = Shape(self.objects, pod, volumes), pod["spec"]["nodeName"]
        return tuple(dict.fromkeys((own, *Placement(self.layout, self.down).iterate_nodes(shape))))

    def renew(self, shape: Shape) -> Shape:
        """The shape of a Pod's replacement."""
        if shape not in self._renewed:
            pod = self.admission.renew(shape.pod)
            self._renewed[shape] = new = shape if pod is shape.pod else self._create_shape(pod)
            self._renewed[new] = new
        return self._renewed[shape]

    @cached_property
    def spreading(self) -> dict[str, list[Shape]]:
        """The shapes with a topology spread, by namespace."""
        return group_pairs((shape.namespace, shape) for shape in self._shapes.values() if shape.spreads)

    @cached_property
    def open_nodes(self) -> frozenset[str]:
        """The nodes that take Pods without tolerations."""
        return frozenset(get_name(node) for node in self.objects.nodes if not list_taints(node))


@once_per_cluster
def create_rescheduler(objects: ClusterObjects) -> Rescheduler:
    """All applications of a cluster share one."""
    return Rescheduler(objects)


class _Loss:
    """The work for one set of lost nodes."""

    def __init__(self, cluster: Rescheduler, lost: frozenset[str]) -> None:
        self._cluster, self._layout, self._lost = cluster, cluster.layout, lost
        self._fates: dict[str, Fate] = defaultdict(Fate)
        self._optional = {*cluster.unscheduled}
        self._full_quotas: dict[str, str] = {}  # by namespace
        self._preemptor = Preemptor(cluster.budgets)
        self._waiting_for: dict[Shape, list[tuple[str, list[Item]]]] = {}  # lost webhooks, with their servers

    def conclude(self) -> Outcome:
        """Call it once."""
        evictions = [(one, self._replace(one)) for one in self._evict()]
        new = Counter(shape for _, shape in evictions if shape)
        self._apply_quotas([one.shape for one, _ in evictions], new)
        waiting = frozenset((one, shape if shape in new else None) for one, shape in evictions if self._is_counted(one))
        pending = new - Counter(shape for _, shape in waiting if shape)
        start = Step(Placement(self._layout, self._lost), waiting, (*pending.elements(), *self._cluster.unscheduled))
        evicted = start.evict(waiting)
        bounds = Bounds(evicted.placement, evicted.pending, self._preemptor, self._replace_victim)
        search = WorstOrder(self._preemptor, self._replace_victim, self._optional, self._cluster.unscheduled)
        if bounds.victims or not {*bounds.doubtful} <= {*self._cluster.unscheduled}:
            self._add(search.find(start, bounds))
        self._wait_for_webhooks(new)
        toleration_s = min((read_toleration_s(one.shape.spec) or 0.0 for one, shape in evictions if shape), default=0.0)
        return Outcome(dict(self._fates), self._sum_room(new), search.pending, toleration_s)

    def _evict(self) -> Iterator[Resident]:
        paused = self._list_paused()
        for one in (one for node in sorted(self._lost) for one in self._layout.on[node] if not one.is_leaving):
            fate = self._fates[one.shape.owner]
            if one.node in paused:
                fate.miss(1, "Kubernetes evicts no Pod while most nodes of its zone are down", Rule.MANY_NODES)
            elif read_toleration_s(one.shape.spec) is None:
                fate.miss(1, "its Pod tolerates an unreachable node forever", Rule.BOUND)
            else:
                yield one

    def _list_paused(self) -> set[str]:
        zones = defaultdict(set)
        for node, labels in self._layout.labels.items() if len(self._lost) >= DISRUPTED_MIN else ():
            zones[labels.get(REGION), labels.get(ZONE)].add(node)
        return {
            node
            for nodes in zones.values()
            if max(DISRUPTED_MIN, DISRUPTED_SHARE * len(nodes)) <= len(nodes & self._lost) < len(nodes) <= LARGE_ZONE
            for node in nodes
        }

    def _is_counted(self, resident: Resident) -> bool:
        """Whether the moment of its eviction matters, which it does only to a topology spread."""
        shapes = self._cluster.spreading.get(resident.shape.namespace, [])
        return any(spread.matches(resident.shape) for shape in shapes for spread in shape.spreads)

    def _replace(self, old: Resident) -> Shape | None:
        """The new Pod for one that was evicted, if any is created."""
        owner, shape = old.shape.owner, self._cluster.renew(old.shape)
        fate, kind = self._fates[owner], owner.split("/")[1]
        if kind in WAITING and owner not in self._cluster.released:
            rule = Rule.STATEFULSET if kind == "statefulset" else Rule.BOUND
            fate.miss(1, "its controller waits for the node's return", rule)
            return None
        if refusal := self._find_refusal(shape):
            fate.miss(1, *refusal)
            return None
        doubts = [*self._cluster.admission.iterate_doubts(shape.pod)]
        if tolerates_all(shape.spec, [BARRING]) and not shape.nodes.isdisjoint(self._lost):
            doubts.append("how often a new Pod, which tolerates the taint of a lost node, is put on that node again")
        if doubts or kind not in (*REPLACING, *WAITING):
            self._optional.add(shape)
        fate.doubts += [one for one in doubts if one not in fate.doubts]
        return shape

    def _replace_victim(self, old: Shape) -> Shape | None:
        shape = self._cluster.renew(old)
        return None if "/pod/" in old.owner or self._find_refusal(shape) else shape

    def _find_refusal(self, shape: Shape) -> tuple[str, Rule] | None:
        admission = self._cluster.admission
        if reason := admission.explain_refusal(shape.pod):
            return f"the API refuses a new Pod: {reason}", Rule.ADMISSION
        self._waiting_for[shape] = []
        closed = admission.webhooks.list_closed(shape.pod)
        for hook in (one for one in closed if self._lost >= {*list_nodes(one.servers)}):
            if hook.blocks_itself:
                return f"the webhook {hook.service} refuses all new Pods, also its own", Rule.WEBHOOK
            if not (hook.servers or hook.is_conditional):
                return f"the webhook {hook.service} has no Pod, and refuses all new Pods", Rule.WEBHOOK
            self._waiting_for[shape].append((hook.service, [] if hook.is_conditional else hook.servers))
            self._optional.add(shape)
        return None

    def _wait_for_webhooks(self, new: Counter[Shape]) -> None:
        """A webhook that is lost holds new Pods back until one of its own is back."""
        for shape, hooks in self._waiting_for.items():
            for service, servers in hooks if shape.owner in self._fates else ():
                fate = self._fates[shape.owner]
                own = [(self._fates[owner], count) for owner, count in Counter(map(get_owner, servers)).items()]
                if own and all(one.missing >= count for one, count in own):
                    reason = f"the webhook {service} does not come back, and refuses all new Pods"
                    fate.miss(new[shape] + fate.preempted, reason, Rule.WEBHOOK)
                    fate.depends_on_order |= any(one.depends_on_order for one, _ in own)
                else:
                    fate.doubts.append(f"how long a new Pod waits for the webhook {service}")

    def _apply_quotas(self, old: Sequence[Shape], new: Counter[Shape]) -> None:
        """Takes the Pods out of `new` that no order admits."""
        for namespace in {shape.namespace for shape in new}:
            quotas = self._cluster.admission.list_quotas(namespace)
            own = {shape: count for shape, count in new.items() if shape.namespace == namespace} if quotas else {}
            leaving, refused = [shape for shape in old if quotas and shape.namespace == namespace], Counter[Shape]()
            for shape, one in (found for quota in quotas for found in iterate_shortfalls(quota, leaving, own)):
                fate = self._fates[shape.owner]
                fate.wait_s, self._full_quotas[namespace] = max(fate.wait_s, one.wait_s), one.quota
                if one.refused > refused[shape]:
                    fate.miss(one.refused - refused[shape], f"the quota {one.quota} is used up", Rule.ADMISSION)
                    fate.depends_on_order, refused[shape] = one.depends_on_order, one.refused
                    self._optional.add(shape)
                    if one.refused == own[shape] and not one.depends_on_order:
                        del new[shape]

    def _add(self, found: dict[str, Fate]) -> None:
        for owner, one in found.items():
            fate = self._fates[owner]
            fate.miss(one.missing, one.reason, one.rule)
            fate.missing_max += one.missing_max - one.missing
            fate.preempted, fate.preempted_max = one.preempted, one.preempted_max
            fate.depends_on_order |= one.depends_on_order
            if one.preempted and (quota := self._full_quotas.get(namespace := owner.partition("/")[0])):
                # A Pod that the quota has refused may take the share of a victim.
                fate.doubts.append(f"whether the quota {quota} admits a new Pod")
                for name, other in self._fates.items():
                    other.depends_on_order |= other.rule is Rule.ADMISSION and name.startswith(f"{namespace}/")

    def _sum_room(self, new: Counter[Shape]) -> dict[str, int]:
        nodes = self._cluster.open_nodes - self._lost
        offers, free = self._layout.offers, self._layout.free
        return {
            name: sum(max(0, free[node][name]) for node in nodes if name in offers[node])
            - sum(
                count * shape.requests.get(name, 0) for shape, count in new.items() if not nodes.isdisjoint(shape.nodes)
            )
            for name in COMPUTE
            if any(name in offers[node] for node in nodes)
        }
