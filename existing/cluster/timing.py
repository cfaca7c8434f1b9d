"""Reads the timers that decide how long an outage lasts, and what keeps a Pod from moving."""

import json
import re
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime

from clients.kubeconfig import Item
from clients.kubernetes import CONTROLLER_MANAGER
from common.duration import parse_duration_s
from existing.cluster.annotations import DISPOSABLE_VOLUMES, MULTI_WRITER_VOLUMES, read_words
from existing.cluster.facts import ClusterTimers, Mobility, Tie, Timer, Volume
from existing.cluster.objects import ClusterObjects, get_condition, get_name, get_owner, has_image, once_per_cluster
from existing.cluster.ownership import read_ownership
from existing.cluster.products.programs import explain_single
from existing.cluster.products.storage import read_takeover
from existing.cluster.scheduling.nodes import (
    EVICTING,
    NOT_READY,
    TOLERATION_S,
    UNREACHABLE,
    read_toleration_s,
    tolerates,
)
from existing.cluster.scheduling.rescheduler import create_rescheduler

CREATION_S = 3.0  # from the scheduling of a Pod to the start of its container, if the node has the image
START_MAX_S = 120.0  # beyond the probe's delay; a Pod that became ready later was probably ready once before
LEASES = "coordination.k8s.io/v1"
REPLACING = ("deployment", "statefulset", "replicaset", "replicationcontroller")  # kinds whose behaviour is known


@once_per_cluster
def read_leases(objects: ClusterObjects) -> dict[str, Item]:
    """Their specs by `NAMESPACE/NAME`; none if they may not be read."""
    return {get_name(one): one.get("spec", {}) for one in objects.list_optional(LEASES, "leases", is_needed=False)}


@once_per_cluster
def read_timers(objects: ClusterObjects) -> ClusterTimers:
    """From the flags of the controller manager or of k3s, and from the leases."""
    texts = [
        str(pod["spec"]["containers"]) for pod in objects.pods if pod["metadata"]["name"].startswith(CONTROLLER_MANAGER)
    ]
    has_manifest = bool(texts)
    for node in objects.nodes:
        arguments = (node["metadata"].get("annotations") or {}).get("k3s.io/node-args", "")
        texts += [arguments] if "server" in arguments or "node-monitor" in arguments else []

    def read_flag(name: str, default_s: float) -> Timer:
        """The longest of all nodes: any may be the leader."""
        values_s = []
        for found in (re.findall(rf"{name}=([\w.]+)", text) for text in texts):
            with suppress(ValueError):
                values_s.append(parse_duration_s(found[-1]) if found else default_s)
        return Timer(length_s=max(values_s, default=default_s), is_assumed=not texts)

    minor = re.match(r"v?1\.(\d+)", objects.nodes[0]["status"]["nodeInfo"]["kubeletVersion"])
    leases = read_leases(objects)
    of_nodes = [
        spec.get("leaseDurationSeconds", 0) for name, spec in leases.items() if name.startswith("kube-node-lease/")
    ]
    leader, lease_s = leases.get(f"kube-system/{CONTROLLER_MANAGER}", {}), max(of_nodes, default=0)
    return ClusterTimers(
        grace=read_flag("node-monitor-grace-period", 40.0 if minor and int(minor[1]) < 32 else 50.0),
        monitor=read_flag("node-monitor-period", 5.0),
        heartbeat=Timer(length_s=(lease_s or 40) / 4, is_assumed=not lease_s),
        leader_lease=Timer(length_s=leader.get("leaseDurationSeconds", 15), is_assumed=not leader),
        leader=(leader.get("holderIdentity") or "").rpartition("_")[0],
        has_manifest=has_manifest,
        has_metallb=any(has_image(pod, "metallb.speaker") for pod in objects.pods),
    )


def read_mobility(objects: ClusterObjects, pods: Sequence[Item], volumes: Sequence[Volume]) -> Mobility:
    """How Kubernetes replaces these Pods of one workload when their node is down."""
    owner, spec = get_owner(pods[0]), pods[0]["spec"]
    workload = objects.workloads.get(owner, {}).get("spec", {})
    declared = workload.get("template", {}).get("spec", {}).get("tolerations", [])
    is_attached = any(one.is_attached for one in volumes)
    is_released = read_takeover(objects, pods[0], volumes) is not None
    toleration_s = read_toleration_s(spec)
    ties = {
        Tie.DISK: any(one.is_local and not one.is_on_each_node for one in volumes),
        Tie.NODE: all(map(objects.is_pinned, pods)),
        Tie.TOLERATION: toleration_s is None,
        Tie.IDENTITY: "/statefulset/" in owner and not is_released,  # kubernetes/kubernetes#54368
        Tie.VOLUME: is_attached and not is_released,  # kubernetes/kubernetes#65392
        Tie.CONTROLLER: owner.split("/")[1] not in REPLACING,
    }
    scheduler = create_rescheduler(objects)
    is_declared = any(tolerates(one, EVICTING) for one in spec.get("tolerations", []))
    return Mobility(
        owner=owner,
        tie=next((tie for tie, holds in ties.items() if holds), None),
        destinations=scheduler.list_destinations(pods[0]),
        toleration=Timer(length_s=TOLERATION_S if toleration_s is None else toleration_s, is_assumed=not is_declared),
        start=_read_start(pods[0]),
        termination_s=spec.get("terminationGracePeriodSeconds", 30),
        is_attached=is_attached,
        is_released=is_released,
        selector=json.dumps(workload.get("selector", {})),
        other_tolerations=json.dumps([one for one in declared if one.get("key") not in (UNREACHABLE, NOT_READY)]),
        single=explain_single(objects, pods[0], workload),
        refusal=scheduler.admission.explain_refusal(scheduler.admission.renew(pods[0])),
        shareable_volumes=tuple(
            name for key in (MULTI_WRITER_VOLUMES, DISPOSABLE_VOLUMES) for name in read_words(objects, owner, key) or ()
        ),
        ownership=read_ownership(objects, owner),
    )


def _read_start(pod: Item) -> Timer:
    """How long the Pod took to become ready; or else what its probes allow at best."""
    probes = [one[key] for one in pod["spec"]["containers"] for key in ("startupProbe", "readinessProbe") if key in one]
    delay_s = max((one.get("initialDelaySeconds", 0) + one.get("periodSeconds", 10) for one in probes), default=0)
    with suppress(LookupError, TypeError, ValueError):
        started = min(one["state"]["running"]["startedAt"] for one in pod["status"]["containerStatuses"])
        ready = get_condition(pod, "Ready")
        took_s = (datetime.fromisoformat(ready["lastTransitionTime"]) - datetime.fromisoformat(started)).total_seconds()
        if ready["status"] == "True" and 0 <= took_s <= delay_s + START_MAX_S:
            return Timer(length_s=CREATION_S + took_s, is_assumed=False)
    return Timer(length_s=CREATION_S + delay_s)
