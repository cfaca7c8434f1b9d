"""Operators of databases. Their objects show a member that is missing, or ready and outside its cluster."""

from collections.abc import Callable, Iterator, Mapping

from clients.kubeconfig import Item
from existing.cluster.facts import Danger, Risk
from existing.cluster.objects import ClusterObjects, count_wanted, get_condition, get_namespace

IS_HEALTHY: Mapping[str, Callable[[Item], bool]] = {
    "mariadbs.k8s.mariadb.com": lambda item: get_condition(item, "Ready").get("status") == "True",
    "mysqlclusters.moco.cybozu.com": lambda item: get_condition(item, "Healthy").get("status") == "True",
    "perconaxtradbclusters.pxc.percona.com": lambda item: item["status"].get("state") == "ready",
    "innodbclusters.mysql.oracle.com": lambda item: item["status"].get("cluster", {}).get("status") == "ONLINE",
    "clusters.postgresql.cnpg.io": lambda item: item["status"].get("readyInstances", 0) >= item["spec"]["instances"],
}


def list_risks(objects: ClusterObjects) -> Iterator[Risk]:
    """Of each such object that owns a workload or a Pod."""
    owners = {
        (owner.get("apiVersion", ""), owner["kind"], f"{get_namespace(item)}/{owner['name']}")
        for item in (*filter(count_wanted, objects.workloads.values()), *objects.wanted_pods)
        for owner in item["metadata"].get("ownerReferences") or []
    }
    for version, kind, name in sorted(owners):
        plural = f"{kind.lower()}s"
        if (resource := f"{plural}.{version.partition('/')[0]}") not in IS_HEALTHY:
            continue
        if not (item := objects.find(version, plural, name)).get("status"):
            yield Risk.unseen(f"the {kind} {name}", objects.explain_missing(resource))
        elif not IS_HEALTHY[resource](item):
            yield Risk(danger=Danger.DEGRADED, name=name, text=f"its operator reports the {kind} {name} as degraded")
