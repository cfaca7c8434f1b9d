"""A remedy for each weak point and each long timer of an existing site. A second prediction gives its gain."""

import json
import math
import shlex
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from functools import cached_property

from environments.target import get_hosts
from existing.advice.effects import Effect, Prediction
from existing.advice.placement_remedies import measure_distance, mend_placement
from existing.advice.prediction import Predictor
from existing.cluster.annotations import DISPOSABLE_VOLUMES, NEEDS
from existing.cluster.facts import Danger, Distance, Mobility, Part, PartKind, Remedy, Risk, Takeover, Tie, Timer
from existing.cluster.kubectl import build_kubectl, build_patch
from existing.cluster.objects import WORKLOAD_KINDS, remove_kind
from existing.cluster.patches import Patcher
from existing.cluster.products import distributions, longhorn
from existing.cluster.scheduling.nodes import NOT_READY, UNREACHABLE
from existing.cluster.weak_points import explain_part, group_by_host, list_weak_points
from existing.rules import Rule

LONG_S, TOLERATION_S = 30.0, 5  # a timer above the first gets a remedy
NO_GAIN = "By itself, it changes no prediction."
HEARTBEATS = 2.5  # in the shortest grace period that forgives a late one
# The Pod garbage collector looks every 20 s; then the volume is detached, and attached to another node.
RELEASE = Takeover(rule=Rule.OUT_OF_SERVICE, steps=(("the Pod is deleted, and its volume moves", Timer(length_s=20)),))
STATELESS = (
    PartKind.TUNNEL,
    PartKind.INGRESS,
    PartKind.PROXY,
    PartKind.WORKLOAD,
    PartKind.DATABASE_PROXY,
    PartKind.DNS,
)


def rank_remedy(remedy: Remedy) -> tuple[int, float]:
    """Sort key: the application's own remedies first, and then the longest outage."""
    return remedy.distance, -remedy.outage_s


class Adviser:
    """Finds the remedies for the site of a predictor."""

    def __init__(self, predictor: Predictor) -> None:
        self._predictor, self._facts = predictor, predictor.facts
        self._site = predictor.facts.pin_context(predictor.site)
        self._patcher = Patcher(self._site, self._facts)
        self._weak_points = list_weak_points(self._facts)

    def list_remedies(self) -> list[Remedy]:
        """In the order of `rank_remedy`; then the commands that settle doubts."""
        own = {*self._list_own_risks()}
        others = self._select(self._mend_risk(risk) for risk in self._facts.risks if risk not in own)
        others = [one.model_copy(update={"distance": Distance.OTHER}) for one in others]
        remedies = sorted((*self.list_site_remedies(), *self.list_cluster_remedies(), *others), key=rank_remedy)
        return [*remedies, *self.list_questions()]

    def list_site_remedies(self) -> list[Remedy]:
        """For the site's parts."""
        risks = map(self._mend_risk, self._list_own_risks())
        remedies = self._select((*risks, *self._mend_parts(), *mend_placement(self._site, self._facts, self._outages)))
        return sorted(remedies, key=rank_remedy)

    def list_cluster_remedies(self) -> list[Remedy]:
        """For its hosts, its nodes and its timers."""
        return self._select((*self._mend_hosts(), *self._mend_cluster(), *self._shorten_grace()))

    def list_questions(self) -> list[Remedy]:
        """The annotations that settle doubts. An operator's Pods have to get theirs from the operator's object."""
        remedies, predictions = [], self._predictor.predict_all().values()
        has_doubts = any(one.loss.may_be_worse for one in predictions)
        for one in (one for one in self._facts.questions if has_doubts or one.annotation != NEEDS):
            namespace, kind, name = one.target.split("/")
            words = (f"{kind}/{name}", f"--namespace={namespace}", "--overwrite", f"{one.annotation}={one.value}")
            is_known = kind in (*WORKLOAD_KINDS, "service", "pod")
            remedies.append(
                Remedy(
                    change=one.instruction + f", in the annotation {one.annotation} of its Pods" * (not is_known),
                    commands=self._kubectl("annotate", *words) if is_known else (),
                    gain="The predictions have one doubt less.",
                    price="haproof cannot verify the annotation. No Pod restarts.",
                )
            )
        return remedies

    def _select(self, remedies: Iterable[Remedy | None]) -> list[Remedy]:
        """Those whose weak point the site has, in the order of the weak points."""
        order = [*self._weak_points, ""]
        found = dict.fromkeys(one for one in remedies if one and one.subject in order)
        return sorted(found, key=lambda one: order.index(one.subject))

    def _list_own_risks(self) -> list[Risk]:
        own = {remove_kind(part.mobility.owner) for part in self._facts.parts if part.mobility}
        return [risk for risk in self._facts.risks if risk.name in own]

    @cached_property
    def _outages(self) -> dict[str, tuple[str, Effect]]:
        """For each part, its worst effect, with the machine whose loss has that."""
        effects = [(name, one) for name, loss in self._predictor.predict_all().items() for one in loss.effects]
        effects.sort(key=lambda item: (item[1].length_s, item[1].share))
        return {effect.part: (name, effect) for name, effect in effects}

    def _kubectl(self, *words: str) -> tuple[str]:
        return (build_kubectl(self._site, *words),)

    def _mend_risk(self, risk: Risk) -> Remedy | None:
        """Lost data count as an outage that never ends."""
        namespace = risk.name.rpartition("/")[0]
        if risk.danger is Danger.DEGRADED:
            remedy = self._repair(risk.key, risk.name, f"--namespace={namespace}" if namespace else "--all-namespaces")
        elif risk.danger is Danger.DATA:
            remedy = Remedy(
                subject=risk.key,
                change=f"Copy the data of {risk.name} to a PersistentVolumeClaim",
                commands=self._kubectl("get", "storageclasses"),
                gain="They outlast a power cut.",
                price="Copy them first: any change of the Pod deletes them. "
                f"If they may be lost, name the volume in the annotation {DISPOSABLE_VOLUMES}.",
            )
        else:
            return None
        return remedy.model_copy(
            update={"outage_s": 0 if risk.eviction else math.inf, "distance": measure_distance(self._facts, risk.name)}
        )

    def _repair(self, subject: str, name: str, scope: str) -> Remedy:
        return Remedy(
            subject=subject,
            change=f"Repair {name}; the warnings may say how",
            commands=self._kubectl("get", "events", scope, "--field-selector=type=Warning"),
            gain="The predictions hold: they assume that all Pods work.",
            price="None; the command only reads.",
        )

    def _mend_parts(self) -> Iterator[Remedy]:
        for part in (one for one in self._facts.parts if one.is_vital and one.kind is not PartKind.CONTROL_PLANE):
            subject, text = explain_part(part)
            is_single = part.mobility and len({*part.nodes}) == 1
            remedies = [*filter(None, self._mend_pods(part, part.mobility))] if part.mobility and is_single else []
            for remedy in (remedies or [self._replicate(part)]) if text else ():
                outage_s = self._outages[part.name][1].length_s if part.name in self._outages else 0.0
                distance = Distance.OWN if part.address else measure_distance(self._facts, part.name)
                yield remedy.model_copy(update={"subject": subject, "outage_s": outage_s, "distance": distance})

    def _mend_pods(self, part: Part, mobility: Mobility) -> Iterator[Remedy | None]:
        """Of a workload whose Pods are all on one node."""
        others = [node for node in mobility.destinations if node not in part.nodes]
        if mobility.tie in (Tie.DISK, Tie.NODE) or not others:
            return
        if mobility.owner.split("/")[1] in ("deployment", "statefulset"):
            if part.kind in STATELESS:
                yield self._add_replica(part, mobility, others[0])
            is_slow = not mobility.tie and mobility.toleration.length_s > LONG_S
            is_held = (mobility.is_attached or "/statefulset/" in mobility.owner) and not mobility.is_released
            waits_for_eviction = not part.takeover or part.takeover.rule is Rule.LONGHORN_POLICY
            if (is_slow or mobility.tie is Tie.TOLERATION) and waits_for_eviction and not is_held:
                yield self._shorten_toleration(part, mobility)
        if mobility.tie in (Tie.IDENTITY, Tie.VOLUME) and not self._facts.loses_data(mobility.owner):
            yield self._release(part, mobility)

    def _add_replica(self, part: Part, mobility: Mobility, node: str) -> Remedy | None:
        spread = {
            "maxSkew": 1,
            "topologyKey": "kubernetes.io/hostname",
            "whenUnsatisfiable": "DoNotSchedule",
            "nodeTaintsPolicy": "Honor",
            "labelSelector": json.loads(mobility.selector),
            "matchLabelKeys": ["pod-template-hash"],
        }
        nodes = (*(part.nodes[1:] or part.nodes), node)
        folders = sorted({one.name for one in part.volumes if one.is_on_each_node} - {*self._site.shared_volumes})
        remedy = Remedy(
            change=f"Run {part.name} on two nodes",
            gain=self._compare(part, nodes=nodes),
            price="The memory of one more Pod." * (len(part.nodes) == 1),
        )
        return (
            None if folders else self._patcher.change(part, remedy, {"topologySpreadConstraints": [spread]}, len(nodes))
        )

    def _shorten_toleration(self, part: Part, mobility: Mobility) -> Remedy | None:
        rule = {"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": TOLERATION_S}
        tolerations = [
            {"key": UNREACHABLE, **rule},
            {"key": NOT_READY, **rule},
            *json.loads(mobility.other_tolerations),
        ]
        price = "It also moves when its node only restarts."
        if any(not one.is_attached for one in self._patcher.list_single_writer_volumes(part)):
            price += " If its node is only cut off from the API, the old Pod still writes: switch that node off."
        remedy = Remedy(
            change=f"Let {part.name} leave a lost node after {TOLERATION_S} s",
            gain=self._compare_freed(part, part.takeover, toleration=Timer(length_s=TOLERATION_S)),
            price=price,
        )
        return self._patcher.change(part, remedy, {"tolerations": tolerations})

    def _release(self, part: Part, mobility: Mobility) -> Remedy:
        attached = [one for one in part.volumes if one.is_attached]
        if attached and all(map(longhorn.stores, attached)) and mobility.owner.split("/")[1] in WORKLOAD_KINDS:
            return Remedy(
                change=f"Let Longhorn delete the Pod of {part.name} from a lost node",
                commands=(build_patch(self._site, longhorn.POLICY, {"value": longhorn.DELETE_BOTH}, "merge"),),
                gain=self._compare_freed(part, longhorn.describe_release(mobility.termination_s)),
                price="It applies to all volumes, and also if the node is only cut off from the network.",
            )
        node = part.nodes[0]
        price = "If the node still runs, a taint can corrupt data, so the command is a comment. Remove the taint later."
        risks = [one for one in self._facts.risks if one.danger is Danger.DATA and one.concerns([node])]
        if others := [one.name for one in risks if not one.eviction or one.eviction.is_drained]:
            change = f"Before a taint can release {part.name} from a lost node, give volumes to {', '.join(others)}"
            return Remedy(change=change, gain=NO_GAIN, price="Storage for their data.")
        (taint,) = self._kubectl("taint", "node", node, "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute")
        return Remedy(
            change=f"Only when {node} has lost its power, release {part.name} with a taint",
            commands=("\n".join(f"# {line}" for line in taint.splitlines()),),
            gain=f"{self._compare_freed(part, RELEASE)} The time counts from the command.",
            price=price,
        )

    def _replicate(self, part: Part) -> Remedy:
        """Where no setting of the Pods helps."""
        mobility, commands = part.mobility or Mobility(), tuple[str, ...]()
        gain, price = "The site outlasts the loss of one machine; a drill measures the takeover.", "More machines."
        if volume := longhorn.find_volume(self._facts.parts, part):
            change, price = f"Keep three replicas of {part.name}", "Three times its disk space, and slower writes."
            commands = (build_patch(self._site, volume, {"spec": {"numberOfReplicas": 3}}, "merge"),)
        elif part.takeover and part.takeover.rule is Rule.SHARE_MANAGER:
            return self._speed_up_share(part)
        elif part.unknown and part.kind is PartKind.DATABASE:
            change, gain, price = "Name the database in site.database", "The predictions include it.", "None."
        elif part.address in self._site.virtual_addresses:
            change, price = f"Drill the machines that serve {part.address}", "Each is down for some minutes."
            gain = "The time of its takeover is known."
        elif part.address:
            change = f"Serve {part.address} from several machines; once they do, add it to virtual_addresses"
        elif mobility.tie is Tie.DISK and part.kind in (PartKind.DATABASE, PartKind.SERVICE) and len(part.nodes) == 1:
            change = f"Replicate {part.name} to other nodes, with the program's own failover or an operator"
            price = "Two more copies of its data. A store must not share its files with a second Pod."
        elif mobility.tie is Tie.DISK and not part.needs_majority:
            change = f"Copy the data of {part.name} to a ReadWriteMany volume"
            commands, gain = self._kubectl("get", "storageclasses"), self._compare_shared(part, mobility)
            price = "A shared storage that the program supports, and an outage while the data are copied. Keep one Pod."
        elif not part.needs_majority and part.mobility and (change := self._explain_single(part, mobility)):
            gain = "Further remedies become possible. Only the program's documents can say whether two Pods may run."
            price = "That depends on the program."
        else:
            change = f"Let {part.name} run on three nodes"
        return Remedy(change=change, commands=commands, gain=gain, price=price)

    def _explain_single(self, part: Part, mobility: Mobility) -> str:
        """What to do first for a workload that must not simply get more Pods; empty if it may."""
        if "ACME" in mobility.single:
            return f"Let cert-manager get the certificates, as {mobility.single}"
        if self._facts.loses_data(mobility.owner):
            return f"First give the data of {part.name} a lasting volume"
        if part.kind in STATELESS and (volumes := self._patcher.list_single_writer_volumes(part)):
            key = f"{remove_kind(mobility.owner)}/{volumes[0].name}"
            return f'Keep one Pod of {part.name}, unless several may write its volume: multi_writer_volumes = ["{key}"]'
        if reason := self._patcher.explain_single(part):
            return f"Use the program's own replication for {part.name}, as {reason}"
        return ""

    def _speed_up_share(self, part: Part) -> Remedy:
        if part.takeover == longhorn.FAST_SHARE:
            change = "Longhorn runs one share-manager for a volume; for no pause, use a storage such as CephFS"
            return Remedy(change=change, gain="No single Pod serves the volume.", price="Another storage.")
        return Remedy(
            change=f"Switch on the fast failover of {part.name}",
            commands=(build_patch(self._site, longhorn.FAST_FAILOVER, {"value": "true"}, "merge"),),
            gain=self._compare(part, takeover=longhorn.FAST_SHARE) if part.nodes else "Its Pod was not found.",
            price="It needs Longhorn 1.7, and is experimental. It applies to volumes that are attached afterwards.",
        )

    def _mend_hosts(self) -> Iterator[Remedy]:
        hosts = group_by_host(self._facts)
        for host, names in hosts.items():
            others = {*hosts, *get_hosts(self._site)} - {host}
            moves = [(self._move(name, other), name, other) for name in names for other in others]
            change, commands = f"Move machines from {host} to another host; etcd needs three", tuple[str, ...]()
            gain, price = "The loss of a host costs what that of a machine does.", "More hosts."
            for moved, name, other in sorted(moves, key=lambda move: move[1:]):
                machine = self._facts.find_machine(name)
                if (
                    machine
                    and machine.vmid
                    and not {f"host {host}", f"host {other}"} & {*list_weak_points(moved.facts)}
                ):
                    change, price = f"Move {name} to {other}; on {host}", f"Its memory and disks on {other}."
                    commands = (
                        shlex.join(["qm", "migrate", str(machine.vmid), other, "--online", "--with-local-disks"]),
                    )
                    gain = _describe_gain(self._predictor.predict_all(), moved.predict_all())
                    break
            yield Remedy(subject=f"host {host}", change=change, commands=commands, gain=gain, price=price)

    def _move(self, name: str, host: str) -> Predictor:
        machines = [m.model_copy(update={"host": host}) if m.name == name else m for m in self._facts.machines]
        return self._change(machines=tuple(machines))

    def _mend_cluster(self) -> Iterator[Remedy]:
        yield self._repair("workloads", ", ".join(self._facts.unready), "--all-namespaces")
        yield distributions.advise_control_plane(self._facts)
        yield Remedy(
            subject="cordoned",
            change="Let Pods move to all nodes",
            commands=self._kubectl("uncordon", *self._facts.cordoned),
            gain="The Pods of a lost node have more nodes to go to.",
            price="None, if the work on those nodes is finished.",
        )
        yield Remedy(
            subject="uploads",
            change="List a network mount in shared_volumes, or copy the uploads to a ReadWriteMany volume of a class",
            commands=self._kubectl("get", "storageclasses"),
            gain="Each replica has every upload.",
            price="A shared storage, which needs redundancy of its own.",
        )

    def _shorten_grace(self) -> Iterator[Remedy]:
        timers = self._facts.timers
        grace_s = round(max(20, HEARTBEATS * timers.heartbeat.length_s))
        changed = self._change(timers=timers.model_copy(update={"grace": Timer(length_s=grace_s)}))
        gain = _describe_gain(self._predictor.predict_all(), changed.predict_all())
        if timers.grace.length_s > max(LONG_S, grace_s) and self._facts.control_planes and gain != NO_GAIN:
            where, commands = distributions.set_controller_flag(self._facts, "node-monitor-grace-period", f"{grace_s}s")
            yield Remedy(
                change=f"Let Kubernetes notice a lost node after {grace_s} s; {where}",
                commands=commands,
                gain=gain,
                price=f"A node that cannot reach the API for {grace_s} s gets no requests, although it works.",
            )

    def _change(self, **facts: object) -> Predictor:
        return replace(self._predictor, facts=self._facts.model_copy(update=facts))

    def _compare_freed(self, part: Part, takeover: Takeover | None, **mobility: object) -> str:
        """The gain if its Pods could move, with these settings."""
        changed = (part.mobility or Mobility()).model_copy(update={"tie": None, "is_freed": part.is_stuck, **mobility})
        return self._compare(part, mobility=changed, is_stuck=False, takeover=takeover)

    def _compare_shared(self, part: Part, mobility: Mobility) -> str:
        """The gain of a volume that all nodes can mount. A StatefulSet or an operator still holds the Pod."""
        if "/deployment/" not in mobility.owner:
            return "Its Pod can then be released from a lost node by hand."
        return self._compare_freed(part, None)

    def _compare(self, part: Part, **fields: object) -> str:
        """The gain for the whole site; if another part on that node hides it, also the gain for this part alone."""
        node, changed = part.nodes[0], part.model_copy(update=fields)

        def predict(parts: Iterable[Part]) -> Prediction:
            return self._change(parts=tuple(parts)).predict([node])

        before = self._predictor.predict([node])
        after = predict(changed if one.key == part.key else one for one in self._facts.parts)
        if after.lost < before.lost or not after.effects:
            return _describe_gain({node: before}, {node: after})
        control_plane = [one for one in self._facts.parts if one.kind is PartKind.CONTROL_PLANE]
        if (alone := predict([changed, *control_plane])).lost < predict([part, *control_plane]).lost:
            return f"None yet, because of {after.effects[0].subject}. With only this part on {node}: {alone.loss}."
        return NO_GAIN


def _describe_gain(before: Mapping[str, Prediction], after: Mapping[str, Prediction]) -> str:
    """For the worst loss that becomes smaller."""
    if not (better := [name for name in before if name in after and after[name].lost < before[name].lost]):
        return NO_GAIN
    name = max(better, key=lambda name: before[name].lost)
    return f"Without {name}: {after[name].loss} (now: {before[name].loss})."
