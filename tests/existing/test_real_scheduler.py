"""Kubernetes judges the predictions: a seeded cluster loses a node or a zone beside the real scheduler."""

import json
import math
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial

import pytest
from tenacity import Retrying, retry_if_exception_type, stop_after_attempt

from clients.kubeconfig import ClusterReader
from existing.advice.overview import survey_cluster
from existing.cluster.objects import ClusterObjects, get_owner
from existing.cluster.scheduling.fates import Fate
from existing.cluster.scheduling.rescheduler import create_rescheduler
from tests.support.control_plane import MINORS, ControlPlane, Refused, Starved, is_running
from tests.support.seeded_clusters import FEATURES, RESOURCES, SeededCluster

QUIET_S, QUOTA_QUIET_S = 3, 12  # a ReplicaSet waits up to 10 s here before it asks a quota again
LATE_S = 45  # the scheduler looks at all Pending Pods every 30 s
NOTHING, ERRORS, DOWN, LASTING_ERRORS, LASTING = range(5)
PLANES = 10  # at once; they mostly wait


@dataclass
class Tally:
    """`missed`: reality was worse than a prediction. `wrong`: it was better, although the prediction was definite."""

    counts: Counter = field(default_factory=Counter)
    features: set = field(default_factory=set)
    missed: list = field(default_factory=list)
    wrong: list = field(default_factory=list)


say = partial(print, flush=True)


def list_serving(pods, lost):
    """The running Pods of each workload on nodes that are not lost."""
    serving = {}
    for pod in (one for one in pods if is_running(one) and one["spec"]["nodeName"] not in lost):
        serving.setdefault(get_owner(pod), set()).add(pod["metadata"]["uid"])
    return serving


def grade(prediction):
    down_s, failing_s = prediction.lost
    if math.isinf(failing_s):
        return LASTING if math.isinf(down_s) else LASTING_ERRORS
    return DOWN if down_s else ERRORS if failing_s else NOTHING


def observe(plane, owner, before, after):
    """What visitors have lost, how many Pods are missing, and how many were preempted."""
    spared, now = list_serving(before, plane.lost).get(owner, set()), list_serving(after, plane.lost).get(owner, set())
    all_before = list_serving(before, ())[owner]
    slices = [
        one
        for one in plane.list_all("endpointslices")
        if one["metadata"]["labels"]["kubernetes.io/service-name"] == owner.split("/")[2]
    ]
    is_stale = any(
        one["conditions"]["ready"] and one["nodeName"] in plane.lost for own in slices for one in own["endpoints"] or []
    )
    loss = (
        LASTING
        if not now
        else LASTING_ERRORS
        if is_stale
        else DOWN
        if not spared & now
        else ERRORS
        if all_before - now
        else NOTHING
    )
    return loss, len(all_before) - len(now), len(spared - now)


def compare(plane, rows, fates, before, after):
    """Yields a result and a description for each application that had a Pod."""
    for owner, prediction in (one for one in rows.items() if one[0] in list_serving(before, ())):
        (loss, missing, preempted), fate = observe(plane, owner, before, after), fates.get(owner, Fate())
        is_pulling = any("registry" in text for text in prediction.list_reasons()) or is_pulled(owner, before)
        is_worse = loss > grade(prediction) or (missing > fate.missing and not is_pulling) or preempted > fate.preempted
        is_doubted = fate.doubts or fate.missing_max > fate.missing or fate.preempted_max > fate.preempted
        if prediction.loss.may_be_worse or (is_worse and is_doubted and loss <= grade(prediction)):
            result = "unknown"
        elif is_worse:
            result = "missed"
        elif prediction.loss.depends_on_order:
            result = "worst order" if loss == grade(prediction) else "better order"
        else:
            result = "right" if loss == grade(prediction) else "wrong"
        yield (
            result,
            f"{owner}: found {(loss, missing, preempted)}; {prediction.loss}; {prediction.list_reasons()}; {fate}",
            loss,
        )


def is_pulled(owner, pods):
    """The fates of Pods leave registries out."""
    return any(get_owner(pod) == owner and pod["spec"]["containers"][0]["imagePullPolicy"] == "Always" for pod in pods)


def check_drains(plane, overview, pods):
    """Each Pod whose eviction the API refuses now has a budget that is named for its node."""
    blockers = {column.name: column.blockers for column in overview.columns}
    for pod in (one for one in pods if is_running(one) and "/daemonset/" not in get_owner(one)):
        namespace, name = pod["metadata"]["namespace"], pod["metadata"]["name"]
        eviction = {
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": {"name": name},
            "deleteOptions": {"dryRun": ["All"]},
        }
        try:
            plane.request("POST", "pods", namespace, f"{name}/eviction?dryRun=All", eviction)
        except Refused as refusal:
            if f"{namespace}/{pod['metadata']['labels']['app']}" not in blockers[pod["spec"]["nodeName"]]:
                yield f"no blocked drain was predicted for {name}: {refusal}"


def judge(plane, seed, tally):
    cluster = SeededCluster(plane, seed)
    try:
        lost = cluster.build()
        before, reader = plane.settle(1.5), ClusterReader(plane.kubeconfig, None, plane.folder)
        overview = survey_cluster(reader, plane.kubeconfig)
        column = next(one.name for one in overview.columns if {*one.nodes} == lost)
        rows = {row.application.workload: row.predictions[column] for row in overview.rows}
        fates = create_rescheduler(ClusterObjects(reader)).lose(lost).fates
        tally.missed += [f"seed {seed}: {text}" for text in check_drains(plane, overview, before)]
        plane.lost = lost
        plane.await_taints({"NoSchedule", "NoExecute"})
        after, deadline_s = (
            plane.settle(QUOTA_QUIET_S if "quota" in cluster.features else QUIET_S, may_circle=True),
            time.monotonic() + LATE_S,
        )
        results = list(compare(plane, rows, fates, before, after))
        while any(one[0] in ("missed", "wrong") for one in results) and time.monotonic() < deadline_s:
            results = list(compare(plane, rows, fates, before, plane.settle(QUIET_S, may_circle=True)))
            tally.counts["late"] += 1
        plane.list_nodes()
        if any(one[0] in ("missed", "wrong") for one in results):
            evidence = {"lost": sorted(lost), "before": before, **{name: plane.list_all(name) for name in RESOURCES}}
            (plane.folder / f"seed-{seed}.json").write_text(json.dumps(evidence))
    finally:
        cluster.clear()
    tally.features |= cluster.features
    for result, text, loss in results:
        tally.counts.update([result, f"loss {loss}"])
        if result in ("missed", "wrong"):
            getattr(tally, result).append(f"seed {seed}: {text}")
        if result in ("missed", "wrong", "unknown"):
            say(f"{result}, seed {seed}: {text}")
    tally.counts.update(rule for one in rows.values() for rule in one.rules)


def judge_all(folder, seeds, minors):
    tally, waiting = Tally(), iter(seeds)

    def work(number):
        (own := folder / str(number)).mkdir()
        with ControlPlane(own).run(minors[number]) as plane:
            for seed in waiting:
                for attempt in Retrying(retry=retry_if_exception_type(Starved), stop=stop_after_attempt(3)):
                    with attempt:
                        judge(plane, seed, tally)
                say(f"seed {seed} was judged")

    with ThreadPoolExecutor(len(minors)) as pool:
        list(pool.map(work, range(len(minors))))
    say(dict(tally.counts))
    return tally


def test_few_clusters(tmp_path):
    tally = judge_all(tmp_path, [1, 2, 3], MINORS[:1])
    assert (tally.missed, tally.wrong) == ([], [])
    assert tally.counts["right"]


@pytest.mark.scheduler
def test_three_hundred_clusters(tmp_path, pytestconfig):
    first = pytestconfig.getoption("seed") or 0
    tally = judge_all(tmp_path, range(first, first + 300), [MINORS[number % 2] for number in range(PLANES)])
    right = sum(tally.counts[result] for result in ("right", "worst order", "better order"))
    assert (tally.missed, FEATURES - tally.features) == ([], set())
    assert right >= 0.95 * (right + tally.counts["wrong"] + tally.counts["unknown"])
