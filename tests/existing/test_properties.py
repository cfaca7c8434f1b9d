"""Over generated clusters of applications that haproof does not know: no remedy does harm, and no loss is missed."""

import copy
import json
import re
import shlex
from dataclasses import dataclass

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from existing.advice.prediction import Predictor
from existing.advice.remedies import Adviser
from existing.cluster.machines import SiteUnclear
from tests.support.clusters import DISK, EMPTY_DIR, HOST, HOST_PATH, LONGHORN, NFS, RBD, SampleCluster, csi, homelab

pytestmark = pytest.mark.slow
SEEDED = settings(derandomize=True, deadline=None, max_examples=120, database=None)
NODES = ["n1", "n2", "n3", "n4", "n5", "n6"]
SECRET = {"secretKeyRef": {"name": "settings", "key": "a"}}
VOLUMES = [
    None,
    EMPTY_DIR,
    HOST_PATH,
    DISK,
    NFS,
    LONGHORN,
    RBD,
    csi("disk.example.org"),
    csi("f.example", server="nas"),
]
OPTIONAL = [
    "configmaps",
    "persistentvolumeclaims",
    "persistentvolumes",
    "ingresses",
    "ingressclasses",
    "endpointslices",
    "leases",
    "volumes",
    "replicas",
    "settings",
    "csidrivers",
    "horizontalpodautoscalers",
    "mutatingwebhookconfigurations",
]
places = st.lists(st.sampled_from(NODES), min_size=1, max_size=2).map(" ".join)


@dataclass(frozen=True)
class Workload:
    """The truth about one, which haproof has to find."""

    key: str
    nodes: str
    volume: dict | None
    path: str
    stateful: bool

    @property
    def has_data(self):
        return bool(self.volume) and self.path not in ("/tmp", "/var/cache/app")

    @property
    def loses_data_with_its_pod(self):
        return self.has_data and self.volume in (EMPTY_DIR, HOST_PATH)


def workloads(key):
    paths = st.sampled_from(["/data", "/config", "/var/lib/app", "/etc/app", "/tmp", "/var/cache/app"])
    return st.builds(Workload, st.just(key), places, st.sampled_from(VOLUMES), paths, st.booleans())


def name_service(draw, cluster, client, server):
    """The fields of a container that names a Service in one of the usual ways."""
    namespace, name = server.key.split("/")
    host = draw(
        st.sampled_from(
            [f"{name}.{namespace}", f"{name}.{namespace}.svc.cluster.local"] + [name] * (namespace == "apps")
        )
    )
    value = draw(st.sampled_from([host, f"{host}:7000", f"http://{host}/v1", f"custom://me:secret@{host}:7000/a"]))
    variable = draw(st.sampled_from(["DB_HOSTNAME", "BACKEND", "STORE_URL", "UPSTREAM_ADDR"]))
    cluster.add("configmaps", f"{client}-map", data={variable: value, "app.yaml": f"server: {value}\n"})
    source = {"name": f"{client.split('/')[1]}-map"}
    ways = [
        {"env": [{"name": variable, "value": value}]},
        {"args": [f"--store={value}"]},
        {"args": ["--store", value]},
        {"envFrom": [{"configMapRef": source}]},
        {"env": [{"name": variable, "valueFrom": {"configMapKeyRef": {**source, "key": variable}}}]},
        {"env": [{"name": "STORE_URL", "valueFrom": SECRET}]},
    ]
    return draw(st.sampled_from(ways))


@st.composite
def clusters(draw):
    """A chain of workloads, each of which needs the next; and the machines on a visitor's way."""
    chain = [
        draw(workloads("apps/web")),
        *(draw(workloads(key)) for key in draw(st.sampled_from([[], ["apps/store"], ["apps/api", "data/store"]]))),
    ]
    ingress, tunnel = draw(places), draw(st.none() | places)
    cluster = SampleCluster(" ".join(NODES)).dns(draw(places)).workload("kube-system/traefik", "traefik:v3", ingress)
    for number, one in enumerate(chain):
        fields = name_service(draw, cluster, one.key, chain[number + 1]) if chain[number + 1 :] else {}
        image = draw(st.sampled_from(["example/one:1", "registry.example.org/a/b", "postgres:17" if number else "own"]))
        cluster.workload(one.key, image, one.nodes, one.volume, one.path, stateful=one.stateful, **fields)
    if tunnel:
        cluster.workload("net/edge", "cloudflare/cloudflared", tunnel, args=["tunnel", "run"])
    needed = {*" ".join([ingress, tunnel or "", *(one.nodes for one in chain)]).split()}
    return cluster.ingress("web", "traefik", key="apps/web"), chain, needed


def open_predictor(cluster):
    session = cluster.open()
    return Predictor(session.site, session.facts, {})


def list_patches(predictor):
    """Each remedy with the `NAMESPACE/NAME` of a workload that it patches, and the patch of its spec."""
    for remedy in (*Adviser(predictor).list_remedies(), *predictor.facts.pitfalls):
        for words in (shlex.split(command.replace("\\\n", "")) for command in remedy.commands):
            if target := re.search(r" patch (?:deployment|statefulset)/(\S+) .*?--namespace=(\S+)", " ".join(words)):
                yield remedy, f"{target[2]}/{target[1]}", json.loads(words[-1])["spec"]


@SEEDED
@given(clusters())
def test_no_patch_adds_a_writer_or_restarts_a_pod_whose_data_would_go(drawn):
    cluster, chain, _ = drawn
    truths = {one.key: one for one in chain}
    for _, key, spec in list_patches(open_predictor(cluster)):
        if truth := truths.get(key):
            assert not truth.loses_data_with_its_pod
            if truth.has_data:
                assert "replicas" not in spec
                assert truth.stateful or spec["strategy"]["type"] == "Recreate"


def test_patches_are_found():
    cluster = homelab().app("n3")
    assert [key for _, key, _ in list_patches(open_predictor(cluster))] == ["apps/web"] * 3


def apply(cluster, key, spec, lost):
    """As Kubernetes does, for tolerations and replicas."""
    changed = copy.deepcopy(cluster)
    pods = {name: pod for name, pod in changed.objects["pods"].items() if re.fullmatch(rf"{key}-\d", name)}
    for pod in pods.values():
        pod["spec"] |= spec["template"]["spec"]
    if "replicas" in spec:
        second = changed.objects["pods"][f"{key}-1"] = copy.deepcopy(pods[f"{key}-0"])
        second["metadata"]["name"] = f"{key.split('/')[1]}-1"
        second["spec"]["nodeName"] = next(node for node in NODES if node != lost)
    return changed


@SEEDED
@given(clusters())
def test_gain_is_the_prediction_for_the_patched_cluster(drawn):
    cluster = drawn[0]
    for remedy, key, spec in list_patches(open_predictor(cluster)):
        if gain := re.match(r"Without (\w+): (.*?) \(now", remedy.gain):
            loss = open_predictor(apply(cluster, key, spec, gain[1])).predict([gain[1]]).loss
            assert str(loss).removesuffix(", or worse") == gain[2].removesuffix(", or worse")


def list_unnoticed(cluster):
    """The nodes of which `check` says that visitors notice nothing, with the file or without one."""
    row = cluster.survey().get("apps/web")
    predictions = [*row.predictions.items()] if row else []
    try:
        predictions += open_predictor(cluster).predict_all().items()
    except SiteUnclear:  # it asks for the workload, whose route it may not read
        assert "ingresses" in cluster.failing
        session = cluster.open(
            {
                "workload": next(
                    f"apps/{kind}/web"
                    for kind in ("deployment", "statefulset")
                    if "apps/web" in cluster.objects.get(f"{kind}s", {})
                )
            }
        )
        predictions += Predictor(session.site, session.facts, {}).predict_all().items()
    return {node for node, one in predictions if one.loss.kind == "nothing"}


def list_losses(cluster):
    return {node for node, one in open_predictor(cluster).predict_all().items() if one.effects}


@SEEDED
@given(clusters())
def test_machine_with_a_needed_part_is_never_unnoticed(drawn):
    cluster, _, needed = drawn
    assert not list_unnoticed(cluster) & needed


@SEEDED
@given(clusters(), st.sampled_from(OPTIONAL), st.sampled_from([403, 0]))
def test_denied_access_never_turns_a_loss_into_nothing(drawn, resource, status):
    cluster, _, needed = drawn
    losses = list_losses(cluster)
    cluster.failing[resource] = status
    assert not list_unnoticed(cluster) & (losses | needed)
    assert not [path for path in cluster.paths if "secrets" in path]


@SEEDED
@given(clusters(), st.data())
def test_renamed_image_never_turns_a_loss_into_nothing(drawn, data):
    cluster, _, needed = drawn
    losses, text = list_losses(cluster), json.dumps(cluster.objects)
    for image in data.draw(st.sets(st.sampled_from(sorted({*re.findall(r'"image": "[^"]*"', text)})), min_size=1)):
        text = text.replace(image, '"image": "mirror.example.org/x1"')
    cluster.objects = json.loads(text)
    assert not list_unnoticed(cluster) & (losses | needed)


def test_machine_without_any_part_is_unnoticed():
    cluster = SampleCluster(" ".join(NODES)).dns("n1").workload("kube-system/traefik", "traefik:v3", "n2")
    cluster.app("n3", NFS, env={"DB_HOST": "store"}, host=HOST).workload("apps/store", "own", "n4", DISK)
    assert list_unnoticed(cluster.workload("other/job", "own", "n5", DISK)) == {"n5", "n6"}
