"""Applications that haproof does not know: which one a URL leads to, what it needs, and which remedies it gets."""

import json
import math
import re
import shlex

import pytest

from chaos.existing.eviction import Absence
from chaos.existing.gate import FaultRefused, Gate
from existing.advice.prediction import Predictor
from existing.advice.remedies import Adviser
from existing.cluster.objects import remove_port
from existing.cluster.weak_points import list_weak_points
from tests.existing.test_reported_outages import with_cilium, with_cnpg, with_longhorn, with_mariadb_operator
from tests.support.clusters import ALL, DISK, EMPTY_DIR, HOST, HOST_PATH, NFS, RBD, homelab, k3s, sound

ACME = ["--certificatesresolvers.le.acme.storage=/data/acme.json"]


def from_secret(name="settings", key="url"):
    return {"secretKeyRef": {"name": name, "key": key}}


def predict(cluster, node="n3", **settings):
    session = cluster.open(**settings)
    return Predictor(session.site, session.facts, {}).predict([node])


def advise(cluster, **settings):
    """All remedies as one line each."""
    session = cluster.open(**settings)
    remedies = [*Adviser(Predictor(session.site, session.facts, {})).list_remedies(), *session.facts.pitfalls]
    lines = (" ".join([one.change, *one.commands, one.gain, one.price]).replace("\\\n", "") for one in remedies)
    return "\n".join(" ".join(line.split()) for line in lines)


def with_tunnel():
    config = f"ingress:\n- hostname: {HOST}\n  service: http://web.apps.svc:80\n- service: http_status:404"
    spec = {"volumes": [{"name": "c", "configMap": {"name": "routes"}}]}
    cluster = homelab().workload("apps/web", "own", "n1").workload("net/edge", "cloudflared", "n3", spec=spec)
    return cluster.add("configmaps", "net/routes", data={"config.yaml": config})


def with_paths():
    return homelab().app().workload("apps/api", "own", "n3").ingress("api", "traefik", key="apps/api", path="/api")


@pytest.mark.parametrize(
    ("cluster", "url", "workload"),
    [
        (
            sound().app(key="blog/docs", image="nginx", host="docs.example.org"),
            "https://docs.example.org",
            "blog/deployment/docs",
        ),
        (sound().app(host="photos.example.org"), "https://photos.example.org", "apps/deployment/web"),
        (sound().press(key="shop/press"), f"https://{HOST}", "blog/deployment/press"),
        (homelab().app(host="*.example.org"), f"https://{HOST}", "apps/deployment/web"),
        (homelab().app(host=""), "http://192.0.2.80", "apps/deployment/web"),
        (with_paths(), f"https://{HOST}/apiary", "apps/deployment/web"),
        (with_paths(), f"https://{HOST}/api/v1", "apps/deployment/api"),
        (with_tunnel(), f"https://{HOST}", "apps/deployment/web"),
        (sound().workload("a/b", "own", "n1").balance("a/b", "192.0.2.9"), "http://192.0.2.9", "a/deployment/b"),
    ],
)
def test_three_lines_choose_the_workload_behind_the_url(cluster, url, workload):
    session = cluster.open({"url": url})
    assert session.facts.workload.name == workload
    assert (session.site.site.probe is None) == session.facts.is_wordpress == ("press" in workload)
    assert "database" not in list_weak_points(session.facts)


def with_store(image="own", volume=DISK, key="apps/store", port=7000, **app):
    return homelab().app(**app).workload(key, image, "n3", volume, port=port)


def with_guard():
    url = {"nginx.ingress.kubernetes.io/auth-url": "http://login.auth.svc.cluster.local/verify"}
    return with_store(key="auth/login").edit("ingresses", "apps/web", metadata={"annotations": url})


def with_middleware():
    names = {"traefik.ingress.kubernetes.io/router.middlewares": "auth-all@kubernetescrd"}
    cluster = with_store(key="auth/login").edit("ingresses", "apps/web", metadata={"annotations": names})
    cluster.add("middlewares", "auth/all", spec={"chain": {"middlewares": [{"name": "ask"}]}})
    return cluster.add("middlewares", "auth/ask", spec={"forwardAuth": {"address": "http://login.auth:9091/api"}})


def with_patroni():
    cluster = (
        homelab()
        .app(env={"PGHOST": "pg"})
        .workload("apps/pg", "spilo-17", "n3 n1", DISK, stateful=True, labels={"spilo-role": "x"})
    )
    endpoint = {"addresses": ["10.42.0.9"], "targetRef": {"name": "pg-0"}}
    labels = {"labels": {"kubernetes.io/service-name": "pg"}}
    return cluster.service("apps/pg").add("endpointslices", "apps/pg", labels, endpoints=[endpoint])


def with_gpu():
    cluster = homelab().app("n3", resources={"limits": {"gpu.intel.com/i915": "1"}})
    for node in ALL.split():
        cluster.edit("nodes", node, status={"allocatable": {"cpu": "4", "gpu.intel.com/i915": str(int(node == "n3"))}})
    return cluster


DOWN, NOTHING = "site down until it is back", "visitors notice nothing"
LOSSES = {
    "database by any variable": (with_store(env={"PAPERLESS_DBHOST": "store"}), DOWN),
    "database by a URL": (with_store(env={"X": "postgres://me:a@b/c@store.apps:5432/db"}), DOWN),
    "store with a volume": (with_store(args=["--store", "store:7000"]), DOWN),
    "variable of kubelet": (with_store(env={"DB": "$(STORE_SERVICE_HOST)"}), DOWN),
    "secret of CloudNativePG": (with_cnpg("n3", key="db/web", env={"URI": from_secret("pg-app", "uri")}), DOWN),
    "login before each request": (with_guard(), DOWN),
    "chain of middlewares": (with_middleware(), DOWN),
    "primary of Patroni": (with_patroni(), "site down for about 35 s"),
    "no other node has its device": (with_gpu(), DOWN),
    "tunnel with its own routes": (with_tunnel(), "site down for about 356 s"),
    "other web service": (with_store(key="ml/store", env={"ML": "http://store.ml:7000"}), "unknown"),
    "address in a secret": (with_store(key="data/store", env={"DATABASE_URL": from_secret()}), "unknown"),
    "whole secret": (with_store(key="data/store", envFrom=[{"secretRef": {"name": "all"}}]), "unknown"),
    "default of the image": (with_store("redis", None, port=6379), "unknown"),
    "other path of its host": (with_paths(), "unknown"),
    "public host of another": (
        homelab().app(env={"OIDC": "https://id.example.org/"}).app("n3", key="a/id", host="id.example.org"),
        "unknown",
    ),
    "unknown storage": (homelab().app(volume={"csi": {"driver": "own.example.org"}}), "unknown"),
    "copy of its volume": (with_longhorn("n1"), "unknown"),
    "store of another namespace": (with_store(key="data/store"), NOTHING),
    "name of a user": (with_store(volume=None, env={"ADMIN_USER": "store", "HOME": "/srv/store"}), NOTHING),
}


@pytest.mark.parametrize("name", LOSSES)
def test_loss_of_what_an_application_needs(name):
    cluster, loss = LOSSES[name]
    assert str((prediction := predict(cluster)).loss) == loss
    assert bool(prediction.unknowns or prediction.general or prediction.possible) == (loss == "unknown")
    assert bool(prediction.rules) == (loss != "unknown")


def test_volume_that_is_only_read_is_needed_too():
    cluster = homelab().app(volume={"nfs": {"server": "127.0.0.13"}})
    cluster.objects["pods"]["apps/web-0"]["spec"]["containers"][0]["volumeMounts"][0]["readOnly"] = True
    assert str(predict(cluster).loss) == DOWN


def test_owner_settles_what_is_optional():
    cluster = with_store("redis", None, port=6379, env={"CACHE": "store:6379"})
    assert [str(predict(cluster, optional_services=one).loss) for one in ([], ["apps/store"])] == ["unknown", NOTHING]


def test_no_machine_of_a_sound_cluster_is_unknown():
    assert [predict(sound(), node).unknowns for node in ALL.split()] == [()] * 3


@pytest.mark.parametrize(
    "text",
    [
        "mysql://wp:Secret9@db.example.org:3306/wp",
        "postgres://wp:a/Secret9@b@db.example.org/wp?password=Secret9",
        "jdbc:postgresql://db.example.org:5432/wp?password=a@Secret9",
        "host=db.example.org password=a@Secret9",
        "Password=Secret9;Server=db.example.org",
        "wp:Secret9@tcp(db.example.org:3306)/wp",
    ],
)
def test_only_the_host_of_a_connection_string_is_kept(text):
    assert remove_port(text) == "db.example.org"
    assert "Secret9" not in homelab().app(env={"DATABASE_URL": text}).open().facts.model_dump_json()


def with_envoy():
    route = {
        "hostnames": [HOST],
        "parentRefs": [{"name": "outer", "namespace": "net"}],
        "rules": [{"backendRefs": [{"name": "web"}]}],
    }
    labels = {"gateway.envoyproxy.io/owning-gateway-name": "outer"}
    cluster = homelab().workload("apps/web", "own", "n1 n2").add("httproutes", "apps/web", spec=route)
    cluster.workload("net/envoy", "envoyproxy/envoy:v1", "n3", labels=labels).edit(
        "deployments", "net/envoy", metadata={"labels": labels}
    )
    cluster.add("gateways", "net/outer", spec={"gatewayClassName": "envoy"})
    return cluster.add("gatewayclasses", "envoy", spec={"parametersRef": {"name": "proxy", "namespace": "net"}})


def owned(**metadata):
    return homelab().app("n3").edit("deployments", "apps/web", metadata=metadata)


def on_talos():
    cluster = homelab().app("n3", RBD)
    return cluster.edit("nodes", "n1", status={"nodeInfo": {"kubeletVersion": "v1.36.4", "osImage": "Talos (v1.14.0)"}})


HPA = {"scaleTargetRef": {"kind": "Deployment", "name": "web"}}
# What the remedies must say, and what they must not.
REMEDIES = {
    "no volume": (homelab().app("n3"), 'on two nodes.*"replicas":2', "Recreate"),
    "SQLite on a shared volume": (
        homelab().app("n3", NFS),
        "leave a lost node.*Recreate",
        r"two nodes|patch deployment(?!.*Recreate)",
    ),
    "data in an emptyDir": (
        homelab().app("n3", EMPTY_DIR, path="/var/lib/grafana"),
        "Copy the data",
        "patch deployment|taint",
    ),
    "cache in an emptyDir": (homelab().app("n3", EMPTY_DIR, path="/app/.cache"), "on two nodes", "Copy the data"),
    "Traefik with ACME": (
        homelab().app().workload("kube-system/traefik", "traefik:v3", "n3", EMPTY_DIR, args=ACME),
        "cert-manager",
        "patch deployment/traefik",
    ),
    "Traefik without ACME": (
        homelab().app().workload("kube-system/traefik", "traefik:v3", "n3", EMPTY_DIR),
        "traefik on two nodes",
        "cert-manager",
    ),
    "attached volume": (homelab().app("n3", RBD), "# kubectl .* taint node n3.*about 23 s", "leave a lost node"),
    "taint beside fleeting data": (
        homelab().app("n3", RBD).workload("a/b", "own", "n3", EMPTY_DIR),
        "volumes to a/b",
        "taint node",
    ),
    "Longhorn": (with_longhorn(), "node-down-pod-deletion-policy", "leave a lost node"),
    "share-manager": (with_longhorn("n1 n2"), "rwx-volume-fast-failover", "three nodes"),
    "local disk": (homelab().app("n3", DISK), "ReadWriteMany volume.*about 356 s", "two nodes"),
    "CoreDNS of k3s": (k3s(), r"""patch deployment/coredns \S+ -p '{"spec":{"replicas":2}}'""", "CoreDNS leave"),
    "Envoy Gateway": (with_envoy(), 'EnvoyProxy.*patch envoyproxy/proxy.*"replicas":2', "patch deployment/envoy"),
    "operator": (
        owned(ownerReferences=[{"kind": "Grafana", "name": "main"}]),
        "in the Grafana main",
        "patch deployment",
    ),
    "Flux": (
        owned(labels={"kustomize.toolkit.fluxcd.io/name": "apps"}),
        "source of Flux's",
        "patch deployment(?!.*dry-run)",
    ),
    "Helm": (owned(labels={"app.kubernetes.io/managed-by": "Helm"}), "values of the Helm release", "dry-run"),
    "autoscaler": (
        owned().add("horizontalpodautoscalers", "apps/web", spec=HPA),
        'hpa/web.*"minReplicas":2',
        '"replicas"',
    ),
    "Talos 1.14": (on_talos(), '"kind": "KubeControllerManagerConfig"', '"controllerManager"'),
    "Cilium": (with_cilium("n1", externalTrafficPolicy="Local"), '"externalTrafficPolicy":"Cluster"', "Recreate"),
    "operator of a database": (with_mariadb_operator(), "mariadb-operator leave a lost node", "operator on two nodes"),
    "another part hides the gain": (
        with_store(nodes="n3", env={"DB_HOST": "store"}),
        "None yet, because of apps/store",
        "web on two nodes.*now:",
    ),
}


@pytest.mark.parametrize("name", REMEDIES)
def test_remedy_goes_to_the_owner_of_the_setting_and_does_no_harm(name):
    cluster, wanted, unwanted = REMEDIES[name]
    text = advise(cluster)
    assert re.search(wanted, text), text
    assert not re.search(unwanted, text), text


@pytest.mark.parametrize(
    ("volume", "key", "name"), [(NFS, "multi_writer_volumes", "web"), (EMPTY_DIR, "disposable_volumes", "data")]
)
def test_owner_settles_what_a_volume_holds(volume, key, name):
    cluster = homelab().app("n3 n3", volume)
    assert "on two nodes" not in advise(cluster)
    assert "on two nodes" in advise(cluster, **{key: [f"apps/web/{name}"]})


def test_patch_for_talos_is_a_document():
    (command,) = re.findall(r"talosctl patch .*}'", advise(on_talos()))
    assert json.loads(shlex.split(command)[-1])["extraArgs"] == {"node-monitor-grace-period": "25s"}


def ask(cluster, absence=None, **settings):
    """How long n3 may be down; None if the gate refuses."""
    try:
        return Gate(cluster.open(**settings)).check(["n3"], absence=absence)
    except FaultRefused:
        return None


def test_unknown_empty_dir_bars_a_drill_only_if_that_would_evict_its_pod():
    other = homelab().app().workload("watch/grafana", "grafana", "n3", EMPTY_DIR, "/var/lib/grafana")
    assert ask(other) == ask(other, Absence(hold_s=200)) == 220
    assert [ask(other, one) for one in (Absence(hold_s=221), Absence(is_drain=True), Absence(return_s=math.inf))] == [
        None
    ] * 3
    assert ask(other, Absence(is_drain=True), chaos={"accepted_risks": ["data:watch/grafana"]}) == math.inf
    assert "data:watch/grafana" not in list_weak_points(other.open().facts)
    assert ask(other.app("n3")) == 220, "chaos.stop_after_s ends it first"
    assert ask(other, chaos={"stop_after_s": 480}) is None
    assert ask(homelab().app("n3", EMPTY_DIR)) is None, "its own drill waits for its eviction"
    assert ask(homelab().app("n3", EMPTY_DIR, path="/tmp")) == math.inf


def test_folder_of_a_node_bars_a_drill_whatever_the_image():
    assert ask(homelab().app().workload("a/b", "own", "n3", HOST_PATH)) is None
    pinned = {"nodeSelector": {"kubernetes.io/hostname": "n3"}}
    assert ask(homelab().app().workload("a/b", "own", "n3", HOST_PATH, spec=pinned)) == math.inf


def test_stopped_application_is_not_mistaken_for_another():
    cluster = sound().app("n1", host="photos.example.org")
    del cluster.objects["pods"]["apps/web-0"]
    cluster.objects["deployments"]["apps/web"]["spec"]["template"]["metadata"] = {"labels": {"app": "web"}}
    assert cluster.open({"url": "https://photos.example.org"}).facts.workload.name == "apps/deployment/web"
    assert cluster.survey()["apps/web"].predictions["n3"].loss.kind == "unknown"
