"""The gate before each fault on a site that haproof did not build."""

import os
import re
import tomllib
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from chaos.existing import gate
from chaos.existing.gate import FaultRefused, Gate
from common.verdict import Finding, Verdict
from existing.cluster.weak_points import list_unexamined, list_weak_points
from nightly.problems import Results, compare
from tests.support.clusters import ALL, CEPH, DISK, EMPTY_DIR, HOST_PATH, LONGHORN, NFS, csi, sound

NODES = ALL.split()
SEEDED = settings(derandomize=True, deadline=None, max_examples=40, database=None)
DATABASES = {
    "mysql:8": "/var/lib/mysql",
    "bitnami/mariadb:11": "/bitnami/mariadb",
    "postgres:17-alpine": "/var/lib/postgresql/data",
    "mongo@sha256:00": "/data/db",
    "couchdb:3": "/opt/couchdb/data",
}
STATELESS = ("redis:7", "memcached", "nginx", "prom/mysqld-exporter", "mariadb-operator", "mongo-express", "phpmyadmin")
OPERATOR = {"apiVersion": "postgresql.cnpg.io/v1", "kind": "Cluster", "name": "pg"}
DEGRADATIONS = {
    "pv-other": lambda cluster: cluster.longhorn("pv-other", "degraded"),
    "PG_DEGRADED": lambda cluster: cluster.ceph("RECENT_CRASH", "PG_DEGRADED"),
    "etcd-n3 is not ready": lambda cluster: cluster.etcd(down="n3"),
    "etcd-n3 is missing": lambda cluster: cluster.etcd("n1 n2"),
    "etcd on n2": lambda cluster: cluster.node("n2", EtcdIsVoter=False),
    "data/statefulset/db": lambda cluster: cluster.database(key="data/db", down=1),
    "rook-ceph-osd": lambda cluster: cluster.workload("rook-ceph/rook-ceph-osd", "ceph", ALL, down=1),
    "instance-manager": lambda cluster: cluster.pod("longhorn-system/instance-manager", "n1", ready=False),
    "shop/pg": lambda cluster: cluster.pod("shop/pg-1", "n1", owner=OPERATOR).add(
        "clusters", "shop/pg", spec={"instances": 2}, status={"readyInstances": 1}
    ),
}
nodes, databases = st.sampled_from(NODES), st.sampled_from(list(DATABASES))


@pytest.fixture(autouse=True, scope="module")
def own_state(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_STATE_HOME", str(tmp_path_factory.mktemp("state")))
        yield


@st.composite
def safe_clusters(draw):
    """They may have weak points, but all data come back with their machine."""
    places, lasting = (
        st.lists(nodes, min_size=1, max_size=3).map(" ".join),
        st.sampled_from([DISK, NFS, CEPH, LONGHORN]),
    )
    cluster = sound().press(draw(places), draw(lasting)).database(draw(places), draw(lasting))
    for number, image in enumerate(draw(st.lists(databases, max_size=3))):
        cluster.workload(f"app{number}/db", image, draw(places), draw(lasting), DATABASES[image], sidecars=[image])
    for number, image in enumerate(draw(st.lists(st.sampled_from(STATELESS), max_size=3))):
        scratch, down = draw(st.sampled_from([None, EMPTY_DIR])), draw(st.integers(0, 1))
        cluster.workload(f"app{number}/other", image, draw(places), scratch, down=down)
    return cluster.longhorn("pv-unused", "unknown", state="detached").ceph(*draw(st.sets(st.just("RECENT_CRASH"))))


def ask(session, *machines):
    """The reason of the refusal; without one, the machines count as drilled."""
    try:
        Gate(session).check(machines)
    except FaultRefused as refusal:
        return str(refusal)
    Gate(session).note_fault(machines)
    return ""


def paste(refusal):
    return tomllib.loads(refusal.partition("in [chaos]: ")[2])


@SEEDED
@given(safe_clusters())
def test_safe_cluster_is_never_refused(cluster):
    session = cluster.open()
    assert [ask(session, node) for node in NODES] == [""] * 3


@SEEDED
@given(safe_clusters(), databases, nodes, st.sampled_from([None, EMPTY_DIR, HOST_PATH, DISK]), st.booleans())
def test_database_without_a_lasting_volume_bars_only_its_machine(cluster, image, node, volume, stateful):
    session = cluster.open(chaos={"settle_s": 1, "accepted_risks": ["degraded:shop/db", "data:blog/db"]})
    cluster.workload(
        "shop/db", image, node, volume, "/backup" if volume is DISK else DATABASES[image], stateful=stateful
    )
    assert [one for one in NODES if "shop/db" in ask(session, one)] == [node]
    assert not ask(cluster.open(chaos=paste(ask(session, node))), node)


@SEEDED
@given(safe_clusters(), st.sampled_from(list(DEGRADATIONS)), nodes)
def test_degraded_store_bars_every_machine_also_if_it_was_so_before(cluster, name, node):
    earlier = cluster.open(chaos={"settle_s": 1})
    DEGRADATIONS[name](cluster)
    assert name in ask(earlier, node)
    assert name in Gate(earlier).explain_degraded()
    assert name in (refusal := ask(cluster.open(), node))
    assert not ask(cluster.open(chaos=paste(refusal)), node)


@pytest.mark.slow
@SEEDED
@given(
    safe_clusters(),
    st.sampled_from(["volumes", "cephclusters", "persistentvolumes", "persistentvolumeclaims"]),
    st.sampled_from([403, 500, 0]),
)
def test_unreadable_store_is_reported_and_allows_one_machine(cluster, resource, status):
    earlier = cluster.workload("a/a", "any", "n1", LONGHORN).workload("b/b", "any", "n1", CEPH).open()
    cluster.failing[resource] = status
    session, reason = cluster.open(), rf"{resource}\S*: {f'HTTP {status}' if status else 'no answer'}"
    assert re.search(reason, ask(earlier, "n1"))
    assert re.search(reason, " ".join(list_unexamined(session.facts)))
    assert ask(session, "n1", "n2")
    assert not ask(session, "n1")
    assert re.search(f"{reason}.*one machine a run", ask(session, "n2"))


@pytest.mark.parametrize("status", [403, 0])
@pytest.mark.parametrize("resource", ["nodes", "pods", "statefulsets"])
def test_unreadable_cluster_is_refused(resource, status):
    session = (cluster := sound()).open()
    cluster.failing[resource] = status
    assert f"{resource} failed" in ask(session, "n1")


@pytest.mark.parametrize(
    ("cluster", "is_refused"),
    [
        (sound().press(volume=None), True),
        (sound().press(volume=EMPTY_DIR), True),
        (sound().press(path="/var/www/html/wp-content/themes"), True),
        (sound().press("n1", HOST_PATH), True),
        (sound().press(path="/var/www/html/wp-content/uploads"), False),
        (sound().press(image="example/bedrock", path="/srv/web/app/uploads"), False),
        (sound().database("n1", HOST_PATH, spec={"nodeSelector": {"kubernetes.io/hostname": "n1"}}), False),
        (sound().database("n1", path="/config"), True),
        (sound().workload("shop/db", "linuxserver/mariadb", "n1", DISK, "/config"), False),
        (sound().database("n1", None, command=["/entrypoint.sh"]), True),
        (sound().database("n1", path="/data", args=["--datadir=/data/mysql"]), False),
        (sound().database("n1", args=["--datadir=/data/mysql"]), True),
        (sound().workload("shop/db", "example/own", "n1", ports=[{"containerPort": 5432}]), True),
        (sound().workload("shop/shell", "mysql:8", "n1", command=["sleep", "infinity"]), False),
    ],
)
def test_only_the_volume_under_the_data_counts(cluster, is_refused):
    assert bool(ask(cluster.open(), "n1")) == is_refused


def test_folder_that_is_declared_as_shared_lasts_but_has_unknown_health():
    cluster = sound().press("n1", HOST_PATH)
    name = cluster.open().facts.workload.volumes[0].name
    assert f'shared_volumes = ["{name}"]' in ask(cluster.open(shared_volumes=["other"]), "n1")
    session = cluster.open(shared_volumes=[name])
    assert [bool(ask(session, node)) for node in NODES] == [False, True, True]
    assert list_weak_points(session.facts)["replicas"].endswith("has only 1 Pod on n1")
    assert "blog/db" in ask(cluster.database("n1", HOST_PATH).open(shared_volumes=[name]), "n1")
    assert "uploads" not in list_weak_points(sound().press(volume=HOST_PATH).open(shared_volumes=[name]).facts)


def test_shared_folder_does_not_hide_another():
    facts = sound().press(volume=HOST_PATH).open().facts
    (first,) = facts.workload.volumes
    workload = facts.workload.model_copy(update={"volumes": (first, first.model_copy(update={"name": "second"}))})
    facts = facts.model_copy(update={"workload": workload, "shared_volumes": (first.name,)})
    assert list_weak_points(facts)["uploads"].startswith("the volume second is a folder of each node")


@pytest.mark.parametrize("chaos", [{}, {"health_command": "true"}, {"settle_s": 60}])
@pytest.mark.parametrize(
    "cluster",
    [sound().press(volume=csi("linstor.csi.linbit.com")), sound().press(volume=HOST_PATH), sound().press(host="vip")],
)
def test_unseen_store_needs_a_command_or_a_time_for_a_second_machine(cluster, chaos):
    session = cluster.open(chaos=chaos)
    assert [bool(ask(session, node)) for node in NODES] == [False, not chaos, not chaos]


def test_waiting_time_counts_from_the_last_fault_of_any_run():
    ask(sound().open(), "n1")
    session = sound().open(chaos={"settle_s": 3600})
    assert Gate(session).compute_wait_s() > 1800
    os.utime(session.state.folder / "last-fault", (0, 0))
    assert Gate(session).compute_wait_s() == 0


def test_health_command_that_fails_or_hangs_refuses(monkeypatch):
    monkeypatch.setenv("PASSWORD", "a-long-password")
    login, command = {"user": "me", "password": "env:PASSWORD"}, "echo healing $PASSWORD; exit 4"
    assert "exited with 4: healing" in (refusal := ask(sound().open(login, chaos={"health_command": command}), "n1"))
    assert "a-long-password" not in refusal
    monkeypatch.setattr(gate, "COMMAND_TIMEOUT_S", 0.01)
    assert "did not end" in ask(sound().open(chaos={"health_command": "sleep 600"}), "n1")


@pytest.mark.parametrize("sign", ["name", "address", "kernel"])
def test_machine_that_runs_haproof_is_refused(sign, monkeypatch):
    cluster = sound().node("n2", address="192.0.2.2")
    if sign == "name":
        monkeypatch.setattr(gate.socket, "gethostname", lambda: "N2.example.org")
    elif sign == "address":
        monkeypatch.setattr(gate.psutil, "net_if_addrs", lambda: {"eth0": [SimpleNamespace(address="192.0.2.2")]})
    else:
        cluster.objects["nodes"]["n2"]["status"]["nodeInfo"]["bootID"] = gate.BOOT_ID.read_text().strip()
    assert [node for node in NODES if "haproof runs on" in ask(cluster.open(), node)] == ["n2"]


def test_night_reports_a_refusal_once_and_its_end():
    def run_night(before, finding):
        (results := Results(datetime.now(UTC))).add_refusal("machine-n1", finding)
        return compare(before, results)

    refused = Finding(Verdict.NOT_TESTED, f"not tested: {ask(sound().etcd(down='n3').open(), 'n1')}")
    first = run_night({}, refused)
    assert ["etcd-n3" in problem.text for problem in first.new.values()] == [True]
    assert not run_night(first.open, refused).new
    assert run_night(first.open, Finding(Verdict.PROVEN)).repaired == first.open
