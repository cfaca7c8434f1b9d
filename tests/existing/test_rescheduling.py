"""What becomes of the Pods of a lost node when they move together, on a mock API."""

import math
import random
import re

import pytest

from chaos.existing.eviction import Absence
from existing.advice.prediction import Predictor
from existing.cluster.objects import ClusterObjects
from existing.cluster.scheduling import bounds, orders, rescheduler
from existing.cluster.scheduling.resources import sum_resources
from existing.cluster.weak_points import list_weak_points
from tests.existing.test_any_application import advise, ask, predict
from tests.existing.test_reported_outages import with_webhook
from tests.support.clusters import ALL, DISK, EMPTY_DIR, SampleCluster, homelab

HOSTNAME, ZONE = "kubernetes.io/hostname", "topology.kubernetes.io/zone"
REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
BACK, DOWN = "site down for about 356 s", "site down until it is back"
WORST, NOTHING = f"{DOWN}, in the worst order of Pods", "visitors notice nothing"


def asking(gib):
    return {"resources": {"requests": {"memory": f"{gib}Gi"}}}


def sized(cluster=None, nodes=ALL, gib=8):
    cluster = cluster or homelab()
    for node in nodes.split():
        cluster.edit("nodes", node, status={"allocatable": {"memory": f"{gib}Gi", "pods": "110"}})
    return cluster


def filled(n1, n2, priority=0):
    spec = {"priority": priority}
    return (
        sized()
        .workload("a/one", "own", "n1", spec=spec, **asking(n1))
        .workload("a/two", "own", "n2", spec=spec, **asking(n2))
    )


def with_rule(kind, app, key=HOSTNAME):
    return {"affinity": {kind: {REQUIRED: [{"topologyKey": key, "labelSelector": {"matchLabels": {"app": app}}}]}}}


def spread(**more):
    selector = {"matchLabels": {"app": "web"}}
    rule = {"maxSkew": 1, "topologyKey": HOSTNAME, "whenUnsatisfiable": "DoNotSchedule", "labelSelector": selector}
    return {"topologySpreadConstraints": [rule | more]}


def in_zones(cluster, **zones):
    for node, zone in zones.items():
        cluster.objects["nodes"][node]["metadata"]["labels"][ZONE] = zone
    return cluster


def tainted(value):
    cluster = homelab().app("n3", spec={"tolerations": [{"key": "dedicated", "value": "web"}]})
    for node in ("n1", "n2"):
        cluster.edit("nodes", node, spec={"taints": [{"key": "dedicated", "value": value, "effect": "NoSchedule"}]})
    return cluster


def with_quota(hard, used=None, **app):
    return homelab().app("n3", **app).add("resourcequotas", "apps/q", spec={"hard": hard}, status={"used": used})


def with_registry(volume=DISK, node="n3", policy="Always"):
    cluster = homelab().app(node, volume, key="images/registry", image="registry:3", host="registry.example.org")
    return cluster.app("n3", image="registry.example.org/web:1", imagePullPolicy=policy)


def with_members(image, nodes, port=7000, volume=DISK, **more):
    cluster = homelab(nodes=f"{ALL} n4").app("n1", env={"STORE": f"store:{port}"})
    return cluster.workload("apps/store", image, nodes, volume, stateful=True, port=port, **more)


def annotate(cluster, resource, key, **annotations):
    values = {f"haproof/{name.replace('_', '-')}": value for name, value in annotations.items()}
    return cluster.edit(resource, key, metadata={"annotations": values})


def with_policy(created):
    rule = {"apiGroups": [""], "operations": ["CREATE"], "resources": ["pods"]}
    cluster = homelab().app("n3").edit("pods", "apps/web-0", metadata={"creationTimestamp": "2026-06-01T00:00:00Z"})
    cluster.add("validatingadmissionpolicies", "p", spec={"matchConstraints": {"resourceRules": [rule]}})
    spec = {"policyName": "p", "validationActions": ["Deny"]}
    return cluster.add("validatingadmissionpolicybindings", "b", {"creationTimestamp": created}, spec=spec)


def with_stuck_webhook():
    spared = {"matchExpressions": [{"key": "kubernetes.io/metadata.name", "operator": "NotIn", "values": ["kyverno"]}]}
    return with_webhook(namespaceSelector=spared).workload("kyverno/admission", "own", "n3", stateful=True)


def with_job():
    spec = {"containers": [{"image": "job", **asking(7)}]}
    return filled(0, 7).app("n3", **asking(2)).pod("a/job", "n1", spec=spec, owner={"kind": "Job", "name": "job"})


def with_pending_daemons():
    cluster = filled(0, 8, 1000).app("n1", **asking(5))
    for node in ("n2", "n1"):
        spec = {"priority": 9, "nodeSelector": {HOSTNAME: node}, "containers": [{"image": "own", **asking(5)}]}
        cluster.pod(f"b/b-{node}", "", spec=spec, owner={"kind": "DaemonSet", "name": "b"})
    return cluster


PORT = {"ports": [{"hostPort": 80}]}
HIGH = {"spec": {"priority": 1000}}
LOSSES = {
    "room for all": (filled(2, 7).app("n3", **asking(2)).workload("b/b", "own", "n3 n3", **asking(2)), BACK),
    "room-for-one-of-three": (filled(5, 7).app("n3", **asking(2)).workload("b/b", "own", "n3 n3", **asking(2)), WORST),
    "no room": (filled(7, 7).app("n3", **asking(2)), DOWN),
    "room taken by a Job": (with_job(), DOWN),
    "init container": (filled(6, 6).app("n3", spec={"initContainers": [asking(3)]}), DOWN),
    "host port": (homelab().app("n3", **PORT).workload("a/b", "own", "n1 n2", **PORT), DOWN),
    "preempted-bystander": (
        filled(0, 5, 1000).app("n1", **asking(5)).workload("b/b", "own", "n3", **HIGH, **asking(5)),
        DOWN,
    ),
    "preempted and back": (
        filled(1, 6, 1000).app("n1", **asking(2)).workload("b/b", "own", "n3", **HIGH, **asking(6)),
        "site down for about 33 s",
    ),
    "own priority makes room": (filled(7, 7).app("n3", **HIGH, **asking(2)), BACK),
    "a higher priority takes the room that it has made": (
        filled(7, 0)
        .workload("a/full", "own", "n2", **HIGH, **asking(8))
        .app("n3", **HIGH, **asking(5))
        .workload("b/b", "own", "n3", spec={"priority": 2000, "preemptionPolicy": "Never"}, **asking(5)),
        WORST,
    ),
    "a Pod that was Pending before preempts": (
        filled(0, 8, 1000)
        .app("n1", **asking(5))
        .pod("b/b", "", spec={"priority": 9, "containers": [{"image": "own", **asking(5)}]}),
        WORST,
    ),
    "each Pending Pod of a DaemonSet has its own node": (with_pending_daemons(), WORST),
    "preempted under a quota that others wait for": (
        filled(1, 6, 1000)
        .app("n1", **asking(2))
        .workload("b/b", "own", "n3", **HIGH, **asking(6))
        .workload("apps/c", "own", "n3")
        .add("resourcequotas", "apps/q", spec={"hard": {"count/pods": "2"}}, status={"used": {"count/pods": "2"}}),
        "site down for about 33 s, or worse",
    ),
    "the new Pod of each victim closes the zone again": (
        in_zones(homelab(), n1="a", n2="a", n3="b")
        .app("n3", **HIGH)
        .workload("apps/b", "own", "n1", spec=with_rule("podAntiAffinity", "web", ZONE)),
        WORST,
    ),
    "never preempts": (filled(7, 7).app("n3", spec={"priority": 9, "preemptionPolicy": "Never"}, **asking(2)), DOWN),
    "anti-affinity-no-node": (
        homelab().app("n3", spec=with_rule("podAntiAffinity", "b")).workload("apps/b", "own", "n1 n2"),
        DOWN,
    ),
    "anti-affinity of the other": (
        homelab().app("n3").workload("apps/b", "own", "n1 n2", spec=with_rule("podAntiAffinity", "web")),
        DOWN,
    ),
    "old Pod closes its zone": (
        in_zones(homelab(), n1="a", n2="a", n3="a").app("n3", spec=with_rule("podAntiAffinity", "web", ZONE)),
        DOWN,
    ),
    "affinity to a Pod that moves": (
        homelab().app("n3", spec=with_rule("podAffinity", "b")).workload("apps/b", "own", "n3"),
        BACK,
    ),
    "affinity to a Job's Pod, which may not be replaced": (
        homelab()
        .app("n3", spec=with_rule("podAffinity", "job"))
        .pod("apps/job", "n3", {"app": "job"}, owner={"kind": "Job", "name": "job"}),
        WORST,
    ),
    "affinity to its old Pod": (homelab().app("n3", spec=with_rule("podAffinity", "web")), DOWN),
    "spread": (homelab().app("n3", spec=spread()), BACK),
    "spread counts the lost node": (
        homelab()
        .app("n3", spec=spread(labelSelector={"matchExpressions": [{"key": "app", "operator": "Exists"}]}))
        .workload("apps/b", "own", "n1 n2"),
        DOWN,
    ),
    "taint-other-value": (tainted("db"), DOWN),
    "taint with its value": (tainted("web"), BACK),
    "tolerates the lost node": (
        homelab().app("n3", spec={"tolerations": [{"operator": "Exists", "effect": "NoSchedule"}]}),
        f"{BACK}, or worse",
    ),
    "other scheduler": (homelab().app("n3", spec={"schedulerName": "volcano"}), f"{BACK}, or worse"),
    "quota-refuses-new-pod": (with_quota({"requests.memory": "8Gi"}), DOWN),
    "quota with room": (with_quota({"pods": "2"}, {"pods": "1"}), BACK),
    "quota counts the old Pod for a while": (with_quota({"pods": "1"}, {"pods": "1"}), "site down for about 1011 s"),
    "quota counts the old Pod forever": (with_quota({"count/pods": "1"}, {"count/pods": "1"}), DOWN),
    "default of a LimitRange": (
        filled(7, 7)
        .app("n3")
        .add("limitranges", "apps/r", spec={"limits": [{"type": "Container", "defaultRequest": {"memory": "2Gi"}}]}),
        DOWN,
    ),
    "Pod security": (
        homelab()
        .app("n3", **PORT)
        .add("namespaces", "apps", {"labels": {"pod-security.kubernetes.io/enforce": "baseline"}}),
        DOWN,
    ),
    "deleted class": (
        homelab().app("n3", spec={"priorityClassName": "gone"}).add("priorityclasses", "a", value=1),
        DOWN,
    ),
    "policy after the Pod": (with_policy("2026-07-01T00:00:00Z"), f"{BACK}, or worse"),
    "policy before the Pod": (with_policy("2026-05-01T00:00:00Z"), BACK),
    "injector-blocks-itself": (with_webhook(), DOWN),
    "webhook that stays away": (with_stuck_webhook(), DOWN),
    "registry-on-same-node": (with_registry(), DOWN),
    "registry that moves": (with_registry(None), f"{BACK}, or worse"),
    "registry on another node": (with_registry(node="n1"), BACK),
    "image is on each node": (
        with_registry(policy="IfNotPresent").workload("a/b", "registry.example.org/web:1", "n1 n2"),
        BACK,
    ),
    "publishes-not-ready": (
        homelab().app("n1 n3").edit("services", "apps/web", spec={"publishNotReadyAddresses": True}),
        "33 % of requests fail until it is back",
    ),
    "postgres-stays": (with_members("postgres:17", "n3", 5432, None), DOWN),
    "etcd-two-on-one-node": (with_members("etcd:3", "n3 n3 n1"), DOWN),
    "sentinel-two-on-one-node": (with_members("redis:8", "n3 n3 n1", sidecars=["redis-sentinel:8"]), DOWN),
    "rabbitmq-two-members": (with_members("rabbitmq:4", "n3 n1"), DOWN),
    "minio-four-nodes": (with_members("minio/minio", f"{ALL} n4"), "25 % of requests fail for about 48 s"),
    "unknown store with two members": (with_members("own", "n3 n1"), DOWN),
    "owner says that one is enough": (
        annotate(with_members("own", "n3 n1"), "statefulsets", "apps/store", members_needed="1"),
        "50 % of requests fail for about 48 s",
    ),
    "mistyped number of members": (
        annotate(with_members("own", ALL), "statefulsets", "apps/store", members_needed="two"),
        "33 % of requests fail for about 48 s, or worse",
    ),
    "a member is down already": (with_members("etcd:3", "n3 n4 n1").node("n4", "", Ready="Unknown"), DOWN),
    "unready-is-no-start-time": (
        homelab()
        .app("n3")
        .edit(
            "pods",
            "apps/web-0",
            status={
                "conditions": [{"type": "Ready", "status": "False", "lastTransitionTime": "2026-01-01T00:01:50Z"}],
                "containerStatuses": [{"state": {"running": {"startedAt": "2026-01-01T00:00:00Z"}}}],
            },
        ),
        BACK,
    ),
}


@pytest.mark.parametrize("name", LOSSES)
def test_loss_of_a_node(name):
    cluster, loss = LOSSES[name]
    assert str(predict(cluster).loss) == loss
    assert str(cluster.survey()["apps/web"].predictions["n3"].loss) == loss


@pytest.mark.parametrize("name", ["etcd-two-on-one-node", "sentinel-two-on-one-node", "rabbitmq-two-members"])
def test_store_without_a_majority_is_a_weak_point(name):
    assert "no majority" in list_weak_points(LOSSES[name][0].open().facts)["service apps/store"]


@pytest.mark.parametrize("resource", ["resourcequotas", "limitranges", "priorityclasses", "namespaces"])
def test_admission_that_may_not_be_read_concerns_only_pods_that_move(resource):
    (cluster := homelab().app("n3").node("n4", "")).failing[resource] = 403
    predictions = cluster.survey()["apps/web"].predictions
    assert [str(predictions[node].loss) for node in ("n3", "n4")] == [f"{BACK}, or worse", NOTHING]


def test_no_pod_is_evicted_while_most_nodes_are_down():
    cluster = SampleCluster("")
    for number in range(1, 6):
        cluster.node(f"n{number}", "")
    scheduler = rescheduler.Rescheduler(ClusterObjects(cluster.workload("a/b", "own", "n1")))
    assert [scheduler.lose(lost.split()).fates["a/deployment/b"].missing for lost in ("n1 n2", ALL)] == [0, 1]


def test_sidecars_add_to_later_init_containers_and_to_the_pod():
    first = [asking(5), asking(1) | {"restartPolicy": "Always"}, asking(5)]
    spec = {"containers": [asking(2)], "initContainers": first, "overhead": {"memory": "1Gi"}}
    assert sum_resources(spec) == {"memory": 7000 * 2**30}


def test_stored_facts_do_not_promise_a_place():
    session = homelab().app("n3").open()
    stored = type(session.facts).model_validate_json(session.facts.model_dump_json())
    assert str(Predictor(session.site, stored, {}).predict(["n3"]).loss) == f"{BACK}, or worse"


def draw_cluster(seed):
    draw, cluster = random.Random(seed), sized(SampleCluster(f"{ALL} n4"), f"{ALL} n4")
    in_zones(cluster, n1="a", n2="a", n3="b", n4="b")
    for number in range(9):
        nodes = " ".join(draw.choices(["n1", "n2", "n4"], k=2) if number > 3 else ["n3"] * draw.choice([1, 1, 2]))
        other, key = f"w{draw.randrange(9)}", draw.choice([HOSTNAME, ZONE])
        own = spread(
            topologyKey=key,
            labelSelector={"matchLabels": {"app": f"w{number}"}},
            nodeTaintsPolicy=draw.choice(["Honor", "Ignore"]),
        )
        spec = draw.choice(
            [{}] * 6 + [with_rule("podAffinity", other, key), with_rule("podAntiAffinity", other, key), own]
        )
        spec = spec | {"priority": draw.choice([0, 0, 5]) * (seed % 2)}
        cluster.workload(
            f"a/w{number}",
            "own",
            nodes,
            spec=spec,
            **asking(draw.choice([1, 1, 2, 3])),
            **draw.choice([{}] * 8 + [PORT]),
        )
    for number, pod in enumerate(cluster.objects["pods"].values()):
        pod["status"]["startTime"] = f"2026-01-01T00:00:{number:02}Z"
    return cluster


def test_bounds_hold_for_the_search_of_all_orders(monkeypatch):
    """Large clusters get only the bounds, and a few orders."""

    def lose(seed):
        return rescheduler.Rescheduler(ClusterObjects(draw_cluster(seed))).lose(["n3"]).fates

    def give_up(*_):
        raise orders.TooMuchWork

    with monkeypatch.context() as patch:
        patch.setattr(orders.Orders, "try_all", give_up)
        bounded = [lose(seed) for seed in range(60)]
    monkeypatch.setattr(bounds.Rivals, "leave_place", lambda *_: False)
    monkeypatch.setattr(bounds.Bounds, "list_relevant", lambda self: {*self.movers})
    proven = found = 0
    for seed, fates in enumerate(bounded):
        for owner, exact in lose(seed).items():
            rough = fates.get(owner, rescheduler.Fate())
            assert exact.missing <= rough.missing_max, (seed, owner)
            assert exact.preempted <= rough.preempted_max, (seed, owner)
            assert rough.missing <= exact.missing_max, (seed, owner)
            assert rough.preempted <= exact.preempted_max, (seed, owner)
            proven, found = proven + (not rough.missing_max), found + bool(rough.missing)
    assert min(proven, found) > 20


def test_drill_ends_before_its_evictions_preempt_a_pod_with_fleeting_data():
    cluster = filled(0, 5, 1000).app().workload("b/b", "own", "n3", **HIGH, **asking(5))
    assert ask(cluster.workload("c/notes", "own", "n1", EMPTY_DIR, **asking(1))) == math.inf
    cluster.workload("c/notes", "own", "n1", EMPTY_DIR, **asking(5))
    assert [ask(cluster, one) for one in (None, Absence(hold_s=221), Absence(is_drain=True))] == [220, None, None]


# Remedies


@pytest.mark.parametrize(
    ("cluster", "wanted", "unwanted"),
    [
        (LOSSES["no room"][0], "^Make a place for a new Pod of apps/deployment/web", "on two nodes"),
        (LOSSES["preempted-bystander"][0], "from being preempted", "API accept"),
        (LOSSES["quota-refuses-new-pod"][0], "Let the API accept", "patch deployment/web"),
        (LOSSES["publishes-not-ready"][0], "without publishNotReadyAddresses", "Make a place"),
        (
            with_members("postgres:17", "n3", 5432).app("n1 n2", env={"DB_HOST": "store"}),
            "^Replicate apps/store",
            "ReadWriteMany",
        ),
        (homelab().app("n3", EMPTY_DIR, path="/home/app"), "Copy the data", "safe"),
        (
            homelab().app("n3").workload("demo/db", "postgres:17", "n1", EMPTY_DIR, "/var/lib/postgresql/data"),
            r"(?s)\ARun apps.*demo/db",
            r"\A.*demo/db",
        ),
        (
            annotate(
                homelab().app("n3", EMPTY_DIR, path="/home/app"), "deployments", "apps/web", disposable_volumes="data"
            ),
            "on two nodes",
            "Copy the data",
        ),
    ],
)
def test_remedy_fits_the_cause(cluster, wanted, unwanted):
    text = advise(cluster)
    assert re.search(wanted, text, re.MULTILINE), text
    assert not re.search(unwanted, text, re.MULTILINE), text
