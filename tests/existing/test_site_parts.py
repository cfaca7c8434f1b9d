"""The parts and the weak points of clusters as people build them."""

import re

import pytest

from chaos.existing.drills import describe_drills, explain_untested_store
from existing.advice.text import format_check
from existing.cluster.facts import SiteFacts
from existing.cluster.machines import SiteUnclear
from existing.cluster.weak_points import describe_parts, list_unexamined, list_weak_points
from tests.support.clusters import (
    ALL,
    CEPH,
    DISK,
    EMPTY_DIR,
    HOST_PATH,
    INGRESS,
    LONGHORN,
    NFS,
    SampleCluster,
    csi,
    k3s,
    sound,
)

BITNAMI, CUSTOM = "bitnami/wordpress:6.8", "example/site:3"
SECRET = [{"secretRef": {"name": "press"}}]


@pytest.fixture(autouse=True)
def own_state(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))


def shared_longhorn():
    return (
        sound()
        .press(volume=LONGHORN)
        .pod("longhorn-system/share", "n3", {"longhorn.io/share-manager": "pv-blog-files"})
    )


def behind_proxy(server):
    cluster = sound().remove("blog/db").press(host="db-haproxy").database("n3", key=server)
    return cluster.workload("blog/db-haproxy", "percona/haproxy:2", "n1 n2", port=3306)


def behind_gateway():
    route = {"parentRefs": [{"name": "public"}], "rules": [{"backendRefs": [{"name": "press"}]}]}
    cluster = sound().remove("blog/site").add("httproutes", "blog/site", spec=route)
    return cluster.workload("net/public", "envoy", "n2", labels={"gateway.envoyproxy.io/owning-gateway-name": "public"})


# A cluster, a pattern for its parts, and one for each of its weak points, in their order.
CASES = {
    "sound": (sound(), "ingress-nginx: 2 Pods.*press: 3 Pods.*blog/db: 3 Pods"),
    "tutorial-one-node": (
        SampleCluster("n1").press("n1", DISK).database("n1").dns("n1"),
        "blog/db: 1 Pod",
        "press.*disk",
        "blog/db.*disk",
        "CoreDNS",
        "one control-plane node",
    ),
    "bitnami-k3s": (
        k3s().node("n2", "").node("n3", "").press("n2", DISK, image=BITNAMI).database("n3"),
        "blog/db: 1 Pod on n3",
        "press.*disk",
        "blog/db.*disk",
        "traefik",
        "CoreDNS",
        "one control-plane node",
    ),
    "bitnami-memcached": (
        sound()
        .press(host="db.data.svc", image=BITNAMI)
        .database(key="data/db")
        .workload("blog/cache", "memcached", "n2"),
        "^(?!.*cache).*data/db: 3 Pods",
    ),
    "bitnami-external": (sound().press(host="192.0.2.20", image=BITNAMI), "outside the cluster", "192.0.2.20"),
    "longhorn-rwx": (shared_longhorn(), "share-manager", "share-manager.*n3"),
    "longhorn-one-copy": (shared_longhorn().longhorn("pv-blog-files", copies=1), "", "only 1 replica", "share-manager"),
    "longhorn-degraded": (shared_longhorn().longhorn("pv-blog-files", "degraded"), "", "degraded", "share-manager"),
    "longhorn-rwo-galera": (
        sound().press("n2", LONGHORN, "db.data.svc.cluster.local:3306").database(key="data/db"),
        "data/db: 3 Pods",
        "press has only 1 Pod",
    ),
    "one-copy-under-a-member": (sound().database(volume=LONGHORN).longhorn("pv-blog-data-db-0", copies=1), ""),
    "rook-cephfs": (sound().database("n2", CEPH), "rook-ceph-osd: 3 Pods", "blog/db has only 1 Pod"),
    "rook-one-monitor": (sound().workload("rook-ceph/rook-ceph-mon", "ceph", "n1"), "", "rook-ceph-mon has only 1 Pod"),
    "nfs-subdir": (sound().press(volume=NFS).database("n2", NFS), "", "files, db .*192.0.2.50", "blog/db"),
    "democratic-nfs": (sound().press(volume=csi("democratic", server="192.0.2.50")), "", "files.*192.0.2.50"),
    "smb": (sound().press(volume=csi("smb.csi.k8s.io", source="//nas/files")), "", "one SMB server, nas"),
    "iscsi": (sound().database(volume={"iscsi": {"targetPortal": "nas:3260"}}), "", "one iSCSI server, nas$"),
    "nfs-in-a-pod": (
        sound().press(volume={"nfs": {"server": "nfs.store.svc"}}).workload("store/nfs", "nfs-server", "n2", DISK),
        "",
        "store/nfs has only 1 Pod on n2.*disk",
    ),
    "galera-on-one-nfs": (sound().database(volume=NFS), "data-db-0", "192.0.2.50"),
    "galera-two-on-one-node": (sound().database("n1 n1 n2"), "", "blog/db.*no majority without n1$"),
    "galera-of-two": (sound().database("n1 n2"), "", "no majority without n1 or n2"),
    "operator-primary": (
        sound().press(host="primary").service("blog/primary", selector={"app": "db", "index": "0"}),
        "blog/primary: 3 Pods",
    ),
    "percona-proxy": (behind_proxy("blog/db-pxc"), "db-haproxy: 2 Pods.*db-pxc: 1 Pod", "db-pxc"),
    "proxy-to-nowhere": (behind_proxy("shop/db"), "database unknown", "behind it is unknown"),
    "one-ingress": (sound().workload("ingress/ingress-nginx", INGRESS, "n3"), "", "ingress-nginx.*n3"),
    "one-gateway": (behind_gateway(), "ingress net/deployment/public", "public has only 1 Pod"),
    "one-tunnel": (sound().workload("net/tunnel", "cloudflared", "n1"), "^tunnel", "tunnel has only 1 Pod"),
    "tunnel-of-another": (
        sound().workload("net/tunnel", "cloudflared", "n1", args=["--url", "http://shop"]),
        "^ingress",
    ),
    "k3s-kube-vip": (
        k3s().workload("kube-system/kube-vip", "kube-vip", ALL),
        "",
        "traefik",
        "CoreDNS",
        "one server only",
    ),
    "k3s-one-etcd": (sound().node("n1", "etcd"), "", "etcd has only 1 member on n1"),
    "etcd-member-down": (sound().etcd(down="n3"), "", "etcd-n3 is not ready"),
    "fpm-sidecar": (sound().press(sidecars=["nginx:1"]), "blog/db: 3 Pods"),
    "fpm-one-nginx": (
        sound().workload("blog/web", "nginx:1", "n2", CEPH, claim="files").press().ingress("web"),
        "ingress.*proxy blog/deployment/web",
        "blog/deployment/web",
    ),
    "varnish": (
        sound().workload("blog/front", "varnish", "n2", args=["-b", "press:80"]),
        "proxy",
        "front has only 1 Pod",
    ),
    "nginx-of-another": (sound().workload("blog/docs", "nginx", "n2", args=["/srv/press"]), ""),
    "custom-image": (sound().press(image=CUSTOM), "blog/deployment/press"),
    "host-in-secret": (sound().press(host="", envFrom=SECRET), "database unknown", 'site.database, such as "db.blog"'),
    "default-host": (sound().press(host="").database(key="blog/mysql"), "blog/mysql: 3 Pods"),
    "external-name": (
        sound().remove("blog/db").service("blog/db", externalName="db.data.svc").database("n3", key="data/db"),
        "^(?!.*outside)",
        "data/db has only 1 Pod",
    ),
    "database-in-emptydir": (sound().database("n3", EMPTY_DIR), "", "blog/db.*emptyDir", "only 1 Pod"),
    "database-in-hostpath": (sound().database("n3", HOST_PATH), "", "blog/db.*starts empty", "only 1 Pod"),
    "database-sidecar": (
        sound().press("n2", host="127.0.0.1", sidecars=["mariadb:11"]),
        "database in the site's Pods",
        "no volume for its database",
        "only 1 Pod",
    ),
    "cordoned": (sound().node("n2", cordoned=True).node("n3", cordoned=True), "", "cordoned.*n2, n3"),
    "dual-stack": (sound().press(host="[2001:db8::20]:3306"), "2001:db8::20, outside", "one address"),
    "unrelated-broken": (sound().workload("games/server", "game", "n2", down=1), "", "not all Pods.*games"),
}


@pytest.mark.parametrize("name", CASES)
def test_each_weak_point_is_named_once_and_none_is_invented(name):
    cluster, parts, *expected = CASES[name]
    facts = cluster.open().facts
    points = list(list_weak_points(facts).values())
    assert re.search(parts, " ".join(map(" ".join, describe_parts(facts))))
    assert len(points) == len(expected), points
    assert all(map(re.search, expected, points)), points
    lines = "\n".join(format_check(facts, ())).splitlines()
    assert lines[0].startswith("weak point: " if points else "Weak points: none found")
    assert max(map(len, lines)) <= 80
    assert {key for part in facts.parts for key in part.needs} <= {part.key for part in facts.parts}


@pytest.mark.parametrize(
    ("cluster", "error"),
    [
        (sound().remove("blog/site").press(key="shop/press"), "(?s)blog/deployment/press.*shop/deployment/press"),
        (sound().remove("blog/site").press(image=CUSTOM).press(key="test/press"), "(?s)blog/deployment/press.*test/"),
        (sound().node("n1", address="2001:db8::1"), "no internal IPv4 address"),
    ],
)
def test_unclear_cluster_is_an_error(cluster, error):
    with pytest.raises(SiteUnclear, match=error):
        cluster.open()


@pytest.mark.parametrize(
    ("hosts", "points"),
    [
        ("a b c", []),
        ("a b b", ["the host b runs n2, n3; its loss stops blog/db, etcd"]),
        ("a a a", ["all machines run on one host, a"]),
    ],
)
def test_host_with_a_majority_is_a_weak_point(hosts, points):
    facts = sound().open().facts
    machines = [one.model_copy(update={"host": host}) for one, host in zip(facts.machines, hosts.split(), strict=True)]
    assert list(list_weak_points(facts.model_copy(update={"machines": machines})).values()) == points
    assert "whether machines share a host; add [hypervisor]" in list_unexamined(facts)


@pytest.mark.parametrize(
    ("name", "untested"),
    [
        ("sound", []),
        ("longhorn-rwx", []),
        ("nfs-in-a-pod", []),
        ("percona-proxy", []),
        ("smb", ["upload"]),
        ("galera-on-one-nfs", ["post"]),
        ("proxy-to-nowhere", ["post"]),
        ("nfs-subdir", ["post", "upload"]),
    ],
)
def test_writes_are_tested_only_if_drills_reach_their_store(name, untested):
    session = CASES[name][0].open()
    assert [kind for kind in ("post", "upload") if explain_untested_store(session, kind)] == untested


@pytest.mark.parametrize(("stateful", "advice"), [(False, "stop_after_s"), (True, "nothing takes over from n3")])
def test_long_drill_is_advised_only_for_pods_that_move(stateful, advice):
    text = " ".join(describe_drills(sound().database("n3", NFS, stateful=stateful).open()))
    assert re.findall("stop_after_s|nothing takes over from n3", text) == [advice]


def test_object_cache_is_listed_as_not_examined():
    env = [{"name": "WP_REDIS_HOST", "value": "cache"}]
    cluster = sound().workload("blog/press", "wordpress", ALL, env=env).workload("blog/cache", "redis", "n2")
    assert "whether the site needs blog/cache: 1 Pod on n2" in list_unexamined(cluster.open().facts)


def test_facts_of_an_earlier_version_keep_their_weak_points():
    facts = sound().press(volume=NFS).database("n3").open().facts
    stored = facts.model_dump_json(exclude={"parts", "risks", "unexamined", "unread", "cordoned", "api_is_local"})
    assert list_weak_points(SiteFacts.model_validate_json(stored)) == list_weak_points(facts)
