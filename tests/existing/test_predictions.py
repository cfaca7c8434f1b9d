"""What `check` predicts for other people's clusters, and what it advises."""

import json
import shlex
import subprocess
from dataclasses import replace

import pytest
import yaml

from chaos.existing.drills import describe_drills
from existing.advice.page import write_site_page
from existing.advice.prediction import Predictor
from existing.advice.remedies import Adviser
from existing.advice.text import format_predictions, format_remedies
from existing.cluster import neighbours
from existing.cluster.products import distributions, longhorn
from existing.cluster.scheduling.nodes import UNREACHABLE
from existing.cluster.weak_points import list_weak_points
from results.impact import Impact, VisitorLoss
from results.prediction import PredictedLoss
from tests.support.clusters import DISK, EMPTY_DIR, HOST, LONGHORN, NFS, SampleCluster, k3s, sound

FOREVER = "site down until it is back"


@pytest.fixture(autouse=True)
def state(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))


def small(nodes="n2", volume=NFS, **more):
    """Only WordPress is in the cluster."""
    return SampleCluster().controllers().dns("n1 n3").press(nodes, volume, "192.0.2.20", **more)


def tolerating(**toleration):
    return {"tolerations": [{"operator": "Exists", **toleration}]}


def open_predictor(cluster, hosts="", managed=(), **settings):
    session = cluster.open(**settings)
    placed = enumerate(zip(session.facts.machines, hosts.split(), strict=False), 101)
    machines = tuple(machine.model_copy(update={"host": host, "vmid": vmid}) for vmid, (machine, host) in placed)
    facts = session.facts.model_copy(update={"machines": machines or session.facts.machines, "managed": managed})
    return Predictor(session.site, facts, {})


def find_remedy(cluster, words, **settings):
    predictor = open_predictor(cluster, **settings)
    remedies = [*Adviser(predictor).list_remedies(), *predictor.facts.pitfalls]
    return next((remedy for remedy in remedies if words in remedy.change), None)


def read_patch(remedy):
    return json.loads(shlex.split(remedy.commands[0])[-1])


def with_policy(cluster):
    return cluster.add("settings", "longhorn-system/node-down-pod-deletion-policy", value=longhorn.DELETE_BOTH)


@pytest.mark.parametrize(
    ("cluster", "loss", "reason"),
    [
        (small("n3"), "visitors notice nothing", ""),
        (small("n2 n3"), "50 % of requests fail for about 48 s", "node-monitor-grace-period 50 s - age"),
        (small("n2 n3").controllers(leader="n2"), "50 % of requests fail for about 69 s", "new leader"),
        (small("n1 n2 n3").controllers("--node-monitor-grace-period=16s", lease_s=16), "33 % of", "period 16 s"),
        (small(), "site down for about 356 s", "tolerationSeconds 300 s (assumed)"),
        (small(spec=tolerating(key=UNREACHABLE, tolerationSeconds=20)), "site down for about 76 s", "Seconds 20 s +"),
        (small(readinessProbe={"initialDelaySeconds": 30}), "site down for about 396 s", "Pod starts 43 s"),
        (small(volume=LONGHORN), FOREVER, "its volume stays attached"),
        (with_policy(small(volume=LONGHORN, stateful=True)), "site down for about 476 s", "terminationGrace"),
        (small(stateful=True), FOREVER, "never moves by itself, as a StatefulSet"),
        (small(volume=DISK), FOREVER, "never moves by itself, as its volume"),
        (small(spec=tolerating()), FOREVER, "tolerates an unreachable node forever"),
        (small().node("n1", cordoned=True).node("n3", cordoned=True), FOREVER, "no other node accepts"),
        (small().node("n1", "").node("n3", ""), FOREVER, "without the control plane"),
        (small("n2 n3").node("n3", ""), "50 % of requests fail until it is back", "stay in their Service"),
        (k3s().dns("n2"), "site down for about 356 s", "CoreDNS: node-monitor-grace-period 50 s (assumed)"),
    ],
)
def test_loss_of_a_node(cluster, loss, reason):
    prediction = open_predictor(cluster).predict(["n2"])
    assert str(prediction.loss).startswith(loss)
    assert reason in " ".join(map(str, prediction.deciding))


def test_no_long_drill_is_advised_for_a_pod_that_never_moves():
    assert "stop_after_s" in " ".join(describe_drills(small().open()))
    assert "stop_after_s" not in " ".join(describe_drills(small(stateful=True).open()))


def test_machine_with_the_address_takes_the_site_down_first():
    predictor = open_predictor(small("n2 n3"))
    assert "whose machine is unknown" in predictor.predict(["n2"]).doubts[0]
    loss = replace(predictor, holders={HOST: "n2"}).predict(["n2"]).loss
    assert str(loss) == "site down for about 4 s; 50 % of requests fail for about 48 s"
    assert str(open_predictor(small(), site={"url": "http://127.0.0.13"}).predict(["n3"]).loss) == FOREVER


@pytest.mark.parametrize(("macs", "holders"), [("a b c b", {"127.0.0.14": "n2"}), ("a b c d", {}), ("a a a a", {})])
def test_holder_of_an_address_has_its_mac(tmp_path, monkeypatch, macs, holders):
    rows = [f"127.0.0.1{number} 0x1 0x2 {mac} * eth0" for number, mac in enumerate(macs.split(), 1)]
    (tmp_path / "arp").write_text("\n".join(["IP address", *rows]))
    monkeypatch.setattr(neighbours, "TABLE", tmp_path / "arp")
    monkeypatch.setattr(neighbours, "is_responding", lambda *_: True)
    assert neighbours.find_holders(["127.0.0.14"], small().open().facts.machines) == holders


def test_host_takes_its_machines_with_it_unless_proxmox_restarts_them():
    assert str(open_predictor(small(), "a a b").predict_all()["host a"].loss) == FOREVER
    predictions = open_predictor(small(volume=DISK), "a b c", managed=("n2",)).predict_all()
    assert [str(predictions[name].loss) for name in ("n2", "host b")] == [FOREVER, "site down for about 200 s"]


@pytest.mark.parametrize(
    ("predicted", "down_s", "partial_s", "is_right"),
    [
        (PredictedLoss(), 0, 0, True),
        (PredictedLoss(), 3, 0, False),
        (PredictedLoss(0, 38, 0.5), 0, 47, True),
        (PredictedLoss(0, 38, 0.5), 0, 59, False),
        (PredictedLoss(4, 38, 0.5), 38, 0, False),
        (PredictedLoss(None, None), 130, 0, True),
        (PredictedLoss(None, None), 40, 0, False),
        (PredictedLoss(350, 350), 120, 0, True),  # the fault ended first
    ],
)
def test_miss_is_named(predicted, down_s, partial_s, is_right):
    loss = VisitorLoss(down_s, None, partial_s, None, 0, False, 0.5)
    assert (not predicted.explain_miss(Impact("worker", ("n2",), False, ("power cut",), 90, loss, None))) is is_right


def test_toleration_gives_what_it_promises_and_keeps_the_others():
    own = tolerating(key="it's, a: key")
    remedy = find_remedy(small(spec=own), "leave a lost node")
    spec = read_patch(remedy)["spec"]["template"]["spec"]
    assert own["tolerations"][0] in spec["tolerations"]
    assert remedy.gain.startswith(f"Without n2: {open_predictor(small(spec=spec)).predict(['n2']).loss} (now")
    assert not find_remedy(small(spec=spec), "leave a lost node")


def test_flag_is_set_once_and_gives_what_it_promises(tmp_path):
    remedy, manifest = find_remedy(small(), "notice a lost node"), tmp_path / "manifest"
    manifest.write_text("- command:\n  - kube-controller-manager\n  - --a\n  name: kube-controller-manager\n")
    for _ in range(2):
        command = remedy.commands[0].removeprefix("sudo").replace(distributions.MANIFEST, str(manifest))
        subprocess.run(["sh", "-c", command], check=True)
    flags = yaml.safe_load(manifest.read_text())[0]["command"]
    assert flags == ["kube-controller-manager", "--node-monitor-grace-period=25s", "--a"]
    assert f": {open_predictor(small().controllers(*flags)).predict(['n2']).loss} (now" in remedy.gain
    assert "/etc/rancher/k3s/config.yaml.d/" in find_remedy(k3s(), "notice a lost node").commands[1]


def test_no_pasted_remedy_destroys_data():
    fleeting = open_predictor(small(volume=EMPTY_DIR))
    assert "patch" not in str([one.commands for one in (*Adviser(fleeting).list_remedies(), *fleeting.facts.pitfalls)])
    database = sound().database("n2", NFS)
    assert not find_remedy(database, "on two nodes")
    assert read_patch(find_remedy(database, "leave a lost node"))["spec"]["strategy"]["type"] == "Recreate"
    assert not shlex.split(find_remedy(small(stateful=True), "has lost its power").commands[0], comments=True)


def test_machine_is_moved_to_a_host_that_ends_the_weak_point():
    hosts = {name: {"api_url": "https://127.0.0.1"} for name in "abc"}
    hypervisor = {"api_url": "https://127.0.0.1", "token_id": "a@pve!b", "token": "env:TOKEN", "hosts": hosts}
    assert find_remedy(sound(), "Move", hosts="a a b", hypervisor=hypervisor).commands[0].startswith("qm migrate 101 c")
    assert not find_remedy(sound(), "Move", hosts="a a b").commands


def test_findings_are_looked_for():
    cluster = small().workload("lb/speaker", "metallb/speaker", "n1").workload("net/flannel", "flannel/flannel", "n1")
    cluster.add("poddisruptionbudgets", "blog/keep", status={"expectedPods": 1, "desiredHealthy": 1})
    for words in ("option sync", "DNS timeout", "CPU time", "wait for flannel", "budget blog/keep"):
        assert read_patch(find_remedy(cluster, words))["spec"]
    resolver = read_patch(find_remedy(cluster, "DNS timeout"))["spec"]["template"]["spec"]
    assert not small(volume={**NFS, "mountOptions": ["sync"]}, spec=resolver).open().facts.pitfalls


@pytest.mark.parametrize(
    "cluster",
    [
        k3s().database("n3").node("n2", cordoned=True),
        small(volume=EMPTY_DIR).node("n3", ""),
        sound().press("n1 n2", DISK, host="").database(down=1).workload("a/b", "game", "n1", down=1),
        small(volume=LONGHORN).longhorn("pv-blog-files", "degraded", copies=1),
    ],
)
def test_each_weak_point_has_a_remedy_that_fits_the_screen(cluster, tmp_path):
    predictor = open_predictor(cluster, "a a b", context="<b>mine")
    predictor = replace(predictor, site=predictor.site.model_copy(update={"kubeconfig": "/home/me/.kube/config"}))
    remedies = Adviser(predictor).list_remedies()
    assert {remedy.subject for remedy in remedies} - {""} == list_weak_points(predictor.facts).keys()
    text = "\n".join([*format_remedies(remedies), *format_predictions(predictor.predict_all())])
    assert max(map(len, text.splitlines())) <= 80
    page = write_site_page(tmp_path, predictor).read_text()
    assert ("&lt;b&gt;mine" in page, "<b>mine" in page) == (True, False)
