"""Set-ups from public reports of outages, and what `check --kubeconfig` says of the node that was lost."""

import re

import pytest

from tests.support.clusters import ALL, DISK, EMPTY_DIR, LONGHORN, NFS, RBD, csi, homelab

UNTIL_BACK = "site down until it is back"


def with_webhook(nodes="n3", **selectors):
    rule = {"apiGroups": ["*"], "operations": ["CREATE", "UPDATE"], "resources": ["pods", "deployments"]}
    service = {"service": {"namespace": "kyverno", "name": "admission"}}
    hook = {"name": "mutate.kyverno.svc-fail", "failurePolicy": "Fail", "rules": [rule], "clientConfig": service}
    cluster = homelab().app("n3").workload("kyverno/admission", "kyverno/kyverno:v1.7.3", nodes, port=443)
    return cluster.add("mutatingwebhookconfigurations", "kyverno", webhooks=[hook | selectors])


def with_redis():
    cluster = homelab().app(env={"REDIS_URL": "redis://redis-master:6379"})
    return cluster.workload("apps/redis-master", "redis:8", "n3", EMPTY_DIR, stateful=True, port=6379)


def with_nfs_provisioner():
    cluster = homelab().app(volume={"nfs": {"server": "10.43.7.7"}})
    cluster.workload("nfs/server", "quay.io/kubernetes_incubator/nfs-provisioner:v2", "n3", RBD, stateful=True)
    return cluster.edit("services", "nfs/server", spec={"clusterIP": "10.43.7.7"})


def with_metallb():
    cluster = homelab("v1.19.2").workload("metallb-system/speaker", "metallb/speaker:v0.9.3", ALL)
    return cluster.workload("apps/web", "nginx:1", "n3").balance("apps/web", "192.0.2.184")


def with_klipper():
    cluster = homelab("v1.22.2+k3s1").app().node("n2", "").node("n3", "")
    return cluster.balance("kube-system/traefik", "127.0.0.11", "127.0.0.12", "127.0.0.13")


def with_kube_vip():
    cluster = homelab("v1.30.6+k3s1").app().workload("kube-system/kube-vip", "ghcr.io/kube-vip/kube-vip:v0.8.6", ALL)
    cluster.balance("kube-system/traefik", "192.0.2.80")
    return cluster.edit("services", "kube-system/traefik", metadata={"annotations": {"kube-vip.io/vipHost": "n3"}})


def with_cnpg(instances="n3 n1 n2", operator="n1", **app):
    cluster = homelab("v1.31.4").app(**{"env": {"DB_HOSTNAME": "pg-rw.db.svc"}, **app})
    cluster.workload(
        "db/pg",
        "cloudnative-pg/postgresql:17",
        instances,
        DISK,
        "/var/lib/postgresql/data",
        stateful=True,
        labels={"cnpg.io/cluster": "pg"},
    )
    cluster.service("db/pg-rw", selector={"app": "pg", "index": "0"}, ports=[{"port": 5432}])
    return cluster.workload("cnpg/operator", "ghcr.io/cloudnative-pg/cloudnative-pg:1.27", operator)


def with_mariadb_operator():
    cluster = homelab().app(
        env={"WORDPRESS_DB_HOST": "db-primary"}, image="wordpress:6.8", volume=NFS, path="/var/www/html"
    )
    cluster.workload("apps/db", "mariadb:11", "n3 n1 n2", DISK, "/var/lib/mysql", stateful=True)
    cluster.edit("statefulsets", "apps/db", metadata={"ownerReferences": [{"kind": "MariaDB", "name": "db"}]})
    cluster.service("apps/db-primary", selector={"app": "db", "index": "0"})
    return cluster.workload("operators/mariadb-operator", "ghcr.io/mariadb-operator/mariadb-operator:26.6", "n3")


def with_cilium(holder, **spec):
    cluster = homelab().app().node("n1", "").node("n2", "").balance("kube-system/traefik", "192.0.2.80", **spec)
    lease = {"holderIdentity": holder, "leaseDurationSeconds": 15}
    return cluster.add("leases", "kube-system/cilium-l2announce-kube-system-traefik", spec=lease)


def with_longhorn(nodes="n3", version="v1.30.6", spec=None, **settings):
    cluster = homelab(version).app(nodes, LONGHORN, spec=spec or {})
    for node in ALL.split():
        cluster.add("replicas", f"longhorn-system/r-{node}", spec={"volumeName": "pv-apps-web", "nodeID": node})
    for name, value in settings.items():
        cluster.add("settings", f"longhorn-system/{name.replace('_', '-')}", value=value)
    return cluster.pod("longhorn-system/share", "n3", {"longhorn.io/share-manager": "pv-apps-web"})


def with_piraeus():
    cluster = homelab().app("n3", csi("linstor.csi.linbit.com"), stateful=True)
    return cluster.workload("piraeus/ha-controller", "quay.io/piraeusdatastore/piraeus-ha-controller:v1.3", ALL)


def with_microk8s():
    cluster = homelab().app("n3").node("n1", "").node("n2", "").node("n3", "")
    return cluster.edit("nodes", "n3", metadata={"labels": {"node.kubernetes.io/microk8s-controlplane": "true"}})


DELETE = {"node_down_pod_deletion_policy": "delete-both-statefulset-and-deployment-pod"}
AT_ONCE = {"tolerations": [{"operator": "Exists", "tolerationSeconds": 0}], "terminationGracePeriodSeconds": 2}
# Each loses n3. The cluster does not show what an application needs Redis for, or where a router sends visitors.
# A pattern for what visitors lose; or the least and the most seconds for which the site is down.
REPORTS = {
    "kyverno/kyverno#4686": (with_webhook(), UNTIL_BACK),
    "CloudPirates-io/helm-charts#1019": (with_redis(), "unknown down until back, if it needs apps/redis-master"),
    "helm/charts#23514": (with_nfs_provisioner(), UNTIL_BACK),
    "metallb/metallb#733": (with_metallb(), (270, 375)),
    "k3s-io/klipper-lb#27": (with_klipper(), "unknown to which machine visitors are sent"),
    "kube-vip/kube-vip#997": (with_kube_vip(), f"{UNTIL_BACK}, unless"),
    "longhorn/longhorn#9687": (with_longhorn(), f"{UNTIL_BACK}$"),
    "longhorn/longhorn#2947": (with_longhorn(**DELETE), (330, 480)),
    "longhorn/longhorn#2178": (with_longhorn(spec=AT_ONCE, **DELETE), (120, 200)),
    "Longhorn's share-manager": (with_longhorn("n1 n2"), (60, 240)),
    "Longhorn's fast failover": (with_longhorn("n1 n2", rwx_volume_fast_failover="true"), (30, 70)),
    "ceph/ceph-csi#740": (homelab().app("n3", RBD), f"{UNTIL_BACK}$"),
    "piraeus-ha-controller": (with_piraeus(), (10, 30)),
    "cloudnative-pg/cloudnative-pg#6154": (with_cnpg(), (40, 80)),
    "CloudNativePG beside its operator": (with_cnpg(operator="n3"), (340, 400)),
    "Immich with one instance": (with_cnpg("n3"), f"{UNTIL_BACK}$"),
    "mariadb-operator/mariadb-operator#1409": (with_mariadb_operator(), f"{UNTIL_BACK}, unless"),
    "cilium/cilium#40735": (with_cilium("n1"), f"{UNTIL_BACK}$"),
    "Cilium's holder": (with_cilium("n3").node("n1").node("n2"), (15, 20)),
    "MicroK8s with one server": (with_microk8s(), f"{UNTIL_BACK}$"),
    "k3s-io/k3s#3092": (with_cnpg("n1").dns("n3"), (300, 600)),
    "k3s-io/k3s#5299": (homelab().app("n1 n3").node("n1", "").node("n2", ""), "50 % of requests fail until it is back"),
}


@pytest.mark.parametrize("report", REPORTS)
def test_prediction_agrees_with_the_report(report):
    cluster, expected = REPORTS[report]
    prediction = cluster.survey()["apps/web"].predictions["n3"]
    if isinstance(expected, str):
        assert re.match(
            expected, " ".join([str(prediction.loss), *prediction.list_possibilities(), *prediction.general])
        )
    else:
        assert expected[0] <= prediction.loss.down_s <= expected[1]


def test_webhook_that_spares_its_own_namespace_only_delays():
    spared = {"key": "kubernetes.io/metadata.name", "operator": "NotIn", "values": ["kyverno"]}
    prediction = with_webhook(namespaceSelector={"matchExpressions": [spared]}).survey()["apps/web"].predictions["n3"]
    assert (str(prediction.loss), "webhook" in prediction.unknowns[0]) == ("site down for about 356 s, or worse", True)
    for harmless in (with_webhook("n1 n3"), with_webhook(failurePolicy="Ignore")):
        assert str(harmless.survey()["apps/web"].predictions["n3"].loss) == "site down for about 356 s"
