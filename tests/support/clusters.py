"""Clusters of other people, put together from their parts. `SampleCluster` also stands in for a ClusterReader."""

import re
from pathlib import Path

from clients.kubeconfig import ClusterReader, ClusterUnreadable
from environments.site import ExistingSite
from existing.advice.overview import survey_cluster
from existing.cluster.discovery import discover
from existing.cluster.session import SiteSession

PATH = re.compile(r"/(?:api/v1|apis/[^/]+/[^/]+)(?:/namespaces/([^/]+))?/([^/]+)(?:/([^/]+))?")
ALL, HOST = "n1 n2 n3", "blog.example.org"
GALERA, INGRESS = "bitnami/mariadb-galera:11", "ingress-nginx/controller:v1"
EMPTY_DIR, HOST_PATH = {"emptyDir": {}}, {"hostPath": {"path": "/srv/data"}}  # in the Pod; the others get a claim
DISK, NFS = {"local": {"path": "/srv"}}, {"nfs": {"server": "192.0.2.50"}}


def csi(driver, **attributes):
    return {"csi": {"driver": driver, "volumeAttributes": attributes}}


CEPH, LONGHORN = csi("rook-ceph.cephfs.csi.ceph.com", clusterID="rook-ceph"), csi("driver.longhorn.io")
RBD = csi("rook-ceph.rbd.csi.ceph.com", clusterID="rook-ceph")


def list_conditions(**values):
    return [{"type": name, "status": str(value)} for name, value in values.items()]


class SampleCluster:
    """Each method adds objects, replaces those of the same name, and returns the cluster.

    `failing` has the HTTP status of resources that cannot be read; 0 is a timeout.
    """

    server, context, context_name = "https://127.0.0.1:6443", None, "home"
    list_all = ClusterReader.list_all

    def __init__(self, nodes=ALL, version="v1.33.1"):
        self.objects, self.failing, self.version, self.paths = {}, {}, version, []
        self.add("namespaces", "kube-system", {"uid": "0a1b2c3d"})
        for name in nodes.split():
            self.node(name)

    def read(self, path):
        namespace, resource, name = PATH.fullmatch(path).groups()
        self.paths.append(path)
        if resource in self.failing:
            raise ClusterUnreadable(f"GET {path} failed", self.failing[resource])
        items = self.objects.get(resource, {})
        if not name:
            return {"items": list(items.values())}
        if not (item := items.get(f"{namespace}/{name}" if namespace else name)):
            raise ClusterUnreadable("not found", 404)
        return item

    def open(self, site=None, **settings):
        """Discover the site; returns a session that reads this cluster."""
        own = ExistingSite(name="home", kubeconfig="none", site={"url": f"https://{HOST}", **(site or {})}, **settings)
        return type("SampleSession", (SiteSession,), {"reader": self}).of(own, discover(own, self, None))

    def survey(self):
        """What `check --kubeconfig` finds, by application."""
        return {row.name: row for row in survey_cluster(self, Path("kubeconfig")).rows}

    def edit(self, resource, key, **fields):
        """Add to parts of an object, such as its `metadata`."""
        for name, values in fields.items():
            item = self.objects[resource][key]
            item[name] = {**item.get(name, {}), **values}
        return self

    def add(self, resource, key, metadata=None, **fields):
        namespace, _, name = key.rpartition("/")
        metadata = {"name": name, "namespace": namespace, **(metadata or {})}
        self.objects.setdefault(resource, {})[key] = {"metadata": metadata, **fields}
        return self

    def remove(self, key):
        """A workload with its Pods and its Service."""
        for items in self.objects.values():
            for name in [name for name in items if re.fullmatch(rf"{key}(-\d)?", name)]:
                del items[name]
        return self

    def node(self, name, roles="control-plane", address="", cordoned=False, **conditions):
        labels = {"kubernetes.io/hostname": name} | {f"node-role.kubernetes.io/{role}": "" for role in roles.split()}
        status = {
            "addresses": [{"type": "InternalIP", "address": address or f"127.0.0.1{name[1:]}"}],
            "conditions": list_conditions(**{"Ready": True, **conditions}),
            "nodeInfo": {"kubeletVersion": self.version},
        }
        return self.add("nodes", name, {"labels": labels}, spec={"unschedulable": cordoned}, status=status)

    def pod(self, key, node, labels=None, *, ready=True, spec=None, owner=None):
        metadata = {"labels": labels, "ownerReferences": [{**owner, "controller": True}] if owner else []}
        status = {"phase": "Running", "conditions": list_conditions(Ready=ready)}
        spec = {"nodeName": node, "containers": [{"image": "any"}], **(spec or {})}
        return self.add("pods", key, metadata, spec=spec, status=status)

    def workload(self, key, image, nodes, volume=None, path="/data", *, stateful=False, down=0, **more):
        """With a Service. `more` has `claim`, `port`, `labels`, `sidecars`, `spec` and fields of the container."""
        (namespace, name), nodes = key.split("/"), nodes.split()
        self.remove(key).service(key, selector={"app": name}, ports=[{"port": more.pop("port", 80)}])
        labels, claim = {"app": name, "pod-template-hash": "7c9", **more.pop("labels", {})}, more.pop("claim", name)
        owner = {"kind": "StatefulSet", "name": name} if stateful else {"kind": "ReplicaSet", "name": f"{name}-7c9"}
        sidecars, spec = [{"image": one} for one in more.pop("sidecars", ())], more.pop("spec", {})
        mounts = [{"name": "data", "mountPath": path}] if volume else []
        spec = {**spec, "containers": [*sidecars, {"image": image, "volumeMounts": mounts, **more}]}
        for number, node in enumerate(nodes):
            if volume:
                claimed = f"{namespace}/data-{name}-{number}" if stateful else f"{namespace}/{claim}"
                source = self._claim(claimed, volume, is_shared=len(nodes) > 1 and not stateful)
                spec = {**spec, "volumes": [{"name": "data", **source}]}
            own = {**labels, "index": str(number)}
            self.pod(f"{key}-{number}", node, own, ready=number >= down, spec=spec, owner=owner)
        wanted, status = {"replicas": len(nodes), "template": {"spec": spec}}, {"readyReplicas": len(nodes) - down}
        wanted["selector"] = {"matchLabels": {"app": name}}
        return self.add("statefulsets" if stateful else "deployments", key, spec=wanted, status=status)

    def _claim(self, key, source, *, is_shared):
        if source in (EMPTY_DIR, HOST_PATH):
            return source
        name, mode = f"pv-{key.replace('/', '-')}", "ReadWriteMany" if is_shared else "ReadWriteOnce"
        handle = {"csi": {**source["csi"], "volumeHandle": name}} if "csi" in source else {}
        self.add("persistentvolumeclaims", key, spec={"accessModes": [mode], "volumeName": name})
        self.add("persistentvolumes", name, spec=source | handle)
        if source is LONGHORN:
            self.longhorn(name)
        return {"persistentVolumeClaim": {"claimName": key.split("/")[1]}}

    def longhorn(self, name, robustness="healthy", copies=2, state="attached"):
        status = {"state": state, "robustness": robustness}
        return self.add("volumes", f"longhorn-system/{name}", spec={"numberOfReplicas": copies}, status=status)

    def ceph(self, *checks):
        status = {"health": "HEALTH_WARN" if checks else "HEALTH_OK", "details": {check: {} for check in checks}}
        return self.add("cephclusters", "rook-ceph/ceph", status={"ceph": status})

    def etcd(self, nodes=ALL, down=""):
        for node in nodes.split():
            self.pod(f"kube-system/etcd-{node}", node, {"component": "etcd"}, ready=node != down)
        return self

    def controllers(self, *flags, leader="n1", lease_s=40):
        for node in ALL.split():
            spec = {"containers": [{"image": "kube-controller-manager", "command": list(flags)}]}
            self.pod(f"kube-system/kube-controller-manager-{node}", node, spec=spec)
            self.add("leases", f"kube-node-lease/{node}", spec={"leaseDurationSeconds": lease_s})
        lease = {"holderIdentity": f"{leader}_5f1c", "leaseDurationSeconds": 15}
        return self.add("leases", "kube-system/kube-controller-manager", spec=lease)

    def service(self, key, **spec):
        return self.add("services", key, spec=spec)

    def press(self, nodes=ALL, volume=CEPH, host="db", *, key="blog/press", image="wordpress:6.8", **more):
        env = [{"name": "MARIADB_HOST" if "bitnami" in image else "WORDPRESS_DB_HOST", "value": host}] if host else []
        return self.workload(
            key, image, nodes, volume, more.pop("path", "/var/www/html"), claim="files", env=env, **more
        )

    def database(self, nodes=ALL, volume=DISK, *, key="blog/db", **more):
        image, more = GALERA if " " in nodes else "mariadb:11", {"stateful": " " in nodes, **more}
        return self.workload(key, image, nodes, volume, more.pop("path", "/var/lib/mysql"), port=3306, **more)

    def dns(self, nodes):
        return self.workload("kube-system/coredns", "coredns:1", nodes, labels={"k8s-app": "kube-dns"})

    def ingress(self, service="press", name="nginx", *, key="blog/site", host=HOST, path="/"):
        rule = {"host": host, "http": {"paths": [{"path": path, "backend": {"service": {"name": service}}}]}}
        return self.add("ingresses", key, spec={"ingressClassName": name, "rules": [rule]})

    def app(self, nodes="n1 n2", volume=None, *, key="apps/web", image="example/web:1", host=HOST, env=None, **more):
        """An application that haproof does not know, behind Traefik. A variable is a text, or its `valueFrom`."""
        variables = [{"name": k, "value" if isinstance(v, str) else "valueFrom": v} for k, v in (env or {}).items()]
        self.workload(key, image, nodes, volume, env=variables, **more)
        return self.ingress(key.split("/")[1], "traefik", key=key, host=host)

    def balance(self, key, *addresses, **spec):
        """Make a Service a LoadBalancer."""
        status = {"loadBalancer": {"ingress": [{"ip": address} for address in addresses]}}
        return self.edit("services", key, spec={"type": "LoadBalancer", **spec}, status=status)


def sound(version="v1.33.1"):
    """Nothing exists only once."""
    cluster = SampleCluster(version=version).press().database().dns("n1 n2").ingress().ceph()
    return cluster.workload("ingress/ingress-nginx", INGRESS, "n1 n2").workload("rook-ceph/rook-ceph-osd", "ceph", ALL)


def k3s():
    """With its one Pod of CoreDNS and of Traefik."""
    cluster = sound("v1.33.1+k3s1").dns("n1").ingress(name="traefik")
    return cluster.workload("kube-system/traefik", "rancher/mirrored-library-traefik:3", "n1")


def homelab(version="v1.33.1", nodes=ALL):
    """Without an application. Traefik and CoreDNS are on n1 and n2, so that n3 has only what a test puts there."""
    return SampleCluster(nodes, version).dns("n1 n2").workload("kube-system/traefik", "traefik:v3", "n1 n2")
