"""A real API server with etcd, its scheduler and its controllers, on loopback and with short timers. No container runs.

This process stands in for the kubelets: a node that is not `lost` sends heartbeats, and starts its Pods at once.
`python -m tests.support.control_plane` builds the programs, which needs a network.
"""

import json
import re
import secrets
import subprocess
import threading
import time
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime
from itertools import count, product

import urllib3

from common.poll import NotYet, poll
from lab.mirror import content
from lab.mirror.store import builds
from lab.paths import Paths
from tests.support.live_ndb import find_free_port

MINORS = content.MINORS[:2]
GRACE_S, HEARTBEAT_S, TICK_S = 5, 1.0, 0.3
GROUPS = {
    "apps/v1": ("deployments", "statefulsets", "daemonsets", "replicasets", "controllerrevisions"),
    "batch/v1": ("jobs",),
    "policy/v1": ("poddisruptionbudgets",),
    "scheduling.k8s.io/v1": ("priorityclasses",),
    "discovery.k8s.io/v1": ("endpointslices",),
    "coordination.k8s.io/v1": ("leases",),
    "admissionregistration.k8s.io/v1": ("validatingwebhookconfigurations",),
}
PREFIXES = {resource: f"/apis/{version}" for version, resources in GROUPS.items() for resource in resources}
CONTROLLERS = "deployment,replicaset,statefulset,daemonset,job,nodelifecycle,taint-eviction-controller,disruption,"
CONTROLLERS += "resourcequota,serviceaccount,endpointslice,persistentvolume-binder"
API_OPTIONS = """
    --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --endpoint-reconciler-type=none --allow-privileged
    --tls-cert-file=tls.crt --tls-private-key-file=tls.key --token-auth-file=tokens --authorization-mode=RBAC
    --service-account-key-file=tls.crt --service-account-signing-key-file=tls.key
    --service-account-issuer=https://kubernetes.default.svc --service-cluster-ip-range=127.96.0.0/16
    --disable-admission-plugins=StorageObjectInUseProtection --default-unreachable-toleration-seconds=1
"""
CONTROLLER_OPTIONS = f"""
    --kubeconfig=kubeconfig --secure-port=0 --leader-elect=false --kube-api-qps=200 --kube-api-burst=400
    --node-monitor-grace-period={GRACE_S}s --node-monitor-period=250ms --node-eviction-rate=100
    --resource-quota-sync-period=2s --pvclaimbinder-sync-period=1s
"""
SCHEDULER = """\
apiVersion: kubescheduler.config.k8s.io/v1
kind: KubeSchedulerConfiguration
clientConnection: {kubeconfig: kubeconfig, qps: 200, burst: 400}
leaderElection: {leaderElect: false}
podMaxBackoffSeconds: 1
"""


class Starved(Exception):
    """A node was lost only because the computer was too busy to send its heartbeats."""


class Refused(Exception):
    def __init__(self, status, message):
        super().__init__(f"{status}: {message}")
        self.status = status


def find_program(name, minor):
    """From the lab's mirror for this version of Kubernetes."""
    pattern = rf"{'etcd' if name == 'etcd' else 'kubernetes'}(-[\d.]+)?"
    recipe = [one for one in content.recipes(kubernetes=minor) if re.fullmatch(pattern, one.name)][-1]
    return builds(Paths.default()).ensure(recipe, {}, print) / "bin" / name


def format_now(pattern="%Y-%m-%dT%H:%M:%SZ"):
    return datetime.now(UTC).strftime(pattern)


def describe_renewal():
    return {"spec": {"renewTime": format_now("%Y-%m-%dT%H:%M:%S.%fZ")}}


def is_running(pod):
    conditions = pod["status"].get("conditions", [])
    is_ready = any(one["type"] == "Ready" and one["status"] == "True" for one in conditions)
    return is_ready and "deletionTimestamp" not in pod["metadata"]


class ControlPlane:
    """`can_start(pod, pods)` says whether a node gets a Pod's images."""

    def __init__(self, folder):
        self.folder, self.kubeconfig, self._token = folder, folder / "kubeconfig", secrets.token_hex(16)
        self._port, self._addresses = find_free_port(), count(1)
        self._pool = urllib3.HTTPSConnectionPool("127.0.0.1", self._port, ca_certs=str(folder / "tls.crt"), maxsize=4)
        self.nodes, self.lost, self.can_start = [], set(), lambda pod, pods: True

    def request(self, method, resource, namespace="", name="", body=None):
        path = f"{PREFIXES.get(resource, '/api/v1')}{f'/namespaces/{namespace}' * bool(namespace)}/{resource}"
        kind = "merge-patch+json" if method == "PATCH" else "json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": f"application/{kind}"}
        url = f"{path}{'/' * (name[:1] not in ('', '?'))}{name}"
        reply = self._pool.request(
            method, url, body=body and json.dumps(body), headers=headers, retries=False, timeout=30
        )
        if reply.status >= 300:
            raise Refused(reply.status, reply.data.decode())
        return json.loads(reply.data)

    def list_all(self, resource):
        return self.request("GET", resource)["items"]

    def create(self, resource, item):
        return self.request("POST", resource, item["metadata"].get("namespace", ""), body=item)

    def patch(self, resource, item, changes, subresource=""):
        namespace, name = item["metadata"].get("namespace", ""), item["metadata"]["name"]
        return self.request("PATCH", resource, namespace, f"{name}{subresource}", changes)

    def delete(self, resource, item):
        namespace, name = item["metadata"].get("namespace", ""), item["metadata"]["name"]
        with suppress(Refused):
            self.request("DELETE", resource, namespace, f"{name}?gracePeriodSeconds=0")

    def add_node(self, node):
        ready = {"type": "Ready", "status": "True", "lastHeartbeatTime": format_now()}
        self.create("nodes", node | {"status": node["status"] | {"conditions": [ready]}})
        metadata = {"name": node["metadata"]["name"], "namespace": "kube-node-lease"}
        self.create("leases", {"metadata": metadata, **describe_renewal()})
        self.nodes = [*self.nodes, node["metadata"]["name"]]

    def run_kubelets(self):
        """One pass over all Pods, which it returns."""
        pods = self.list_all("pods")
        for pod in (one for one in pods if one["spec"].get("nodeName") in {*self.nodes} - self.lost):
            if "deletionTimestamp" in pod["metadata"]:
                with suppress(Refused):  # a Job keeps its Pod until that has ended
                    self.patch("pods", pod, {"status": {"phase": "Failed"}}, "/status")
                self.delete("pods", pod)
            elif not is_running(pod) and self.can_start(pod, pods):
                address = pod["status"].get("podIP") or "10.244.{}.{}".format(
                    *divmod(next(self._addresses) % 2**16, 256)
                )
                status = {"phase": "Running", "podIP": address, "podIPs": [{"ip": address}], "startTime": format_now()}
                with suppress(Refused):
                    self.patch(
                        "pods",
                        pod,
                        {"status": {**status, "conditions": [{"type": "Ready", "status": "True"}]}},
                        "/status",
                    )
        return pods

    def settle(self, quiet_s, timeout_s=120, *, may_circle=False):
        """Run the kubelets until no Pod has changed for `quiet_s`; returns the Pods.

        Pods that preempt each other without end never settle. With `may_circle`, they are returned at the timeout.
        """
        state, changed_s, deadline_s = None, time.monotonic(), time.monotonic() + timeout_s
        while time.monotonic() - changed_s < quiet_s:
            pods = self.run_kubelets()
            if time.monotonic() > deadline_s:
                assert may_circle, "the Pods keep changing"
                break
            now = {
                (
                    pod["metadata"]["uid"],
                    pod["spec"].get("nodeName"),
                    is_running(pod),
                    "deletionTimestamp" in pod["metadata"],
                    pod["status"].get("nominatedNodeName"),
                )
                for pod in pods
            }
            if now != state:
                state, changed_s = now, time.monotonic()
            time.sleep(TICK_S)
        return pods

    def list_nodes(self):
        nodes = self.list_all("nodes")
        for node in (one for one in nodes if one["metadata"]["name"] not in self.lost):
            if any(one["status"] == "Unknown" for one in node["status"]["conditions"]):
                raise Starved(node["metadata"]["name"])
        return nodes

    def await_taints(self, effects):
        """Until the node controller has put taints with exactly these effects on the lost nodes, and none on others."""

        def check():
            self.run_kubelets()
            for node in self.list_nodes():
                own = {
                    one["effect"]
                    for one in node["spec"].get("taints", [])
                    if one["key"].endswith(("/unreachable", "/not-ready"))
                }
                if own != (effects if node["metadata"]["name"] in self.lost else set()):
                    raise NotYet(f"{node['metadata']['name']} has {own}")
            return True

        poll("the taints of the nodes", check, timeout_s=120, interval_s=TICK_S)

    def _send_heartbeats(self, stop):
        while not stop.wait(HEARTBEAT_S):
            for name in {*self.nodes} - self.lost:
                with suppress(Refused):
                    self.request("PATCH", "leases", "kube-node-lease", name, describe_renewal())

    def _write_files(self):
        command = "openssl req -x509 -newkey rsa:2048 -nodes -keyout tls.key -out tls.crt -subj /CN=api -days 2 -addext"
        subprocess.run(
            [*command.split(), "subjectAltName=IP:127.0.0.1"], cwd=self.folder, check=True, capture_output=True
        )
        (self.folder / "tokens").write_text(f"{self._token},admin,1,system:masters\n")
        (self.folder / "scheduler.yaml").write_text(SCHEDULER)
        cluster = {"server": f"https://127.0.0.1:{self._port}", "certificate-authority": str(self.folder / "tls.crt")}
        kubeconfig = {
            "current-context": "home",
            "contexts": [{"name": "home", "context": {"cluster": "home", "user": "me"}}],
            "clusters": [{"name": "home", "cluster": cluster}],
            "users": [{"name": "me", "user": {"token": self._token}}],
        }
        self.kubeconfig.write_text(json.dumps(kubeconfig))

    def _is_up(self):
        """The controller manager waits only for 10 s."""
        with suppress(urllib3.exceptions.HTTPError):
            if self._pool.request("GET", "/readyz", retries=False, timeout=30).status == 200:
                return True
        raise NotYet((self.folder / "kube-apiserver.log").read_text()[-500:])

    @contextmanager
    def run(self, minor=MINORS[0]):
        """Services get loopback addresses, so that the API's calls of a webhook reach nothing else."""
        self._write_files()
        store, peers = (f"http://127.0.0.1:{find_free_port()}" for _ in range(2))
        with ExitStack() as stack:

            def start(name, options):
                log = stack.enter_context((self.folder / f"{name}.log").open("w"))
                process = subprocess.Popen(
                    [find_program(name, minor), *options.split()], cwd=self.folder, stdout=log, stderr=log
                )
                stack.enter_context(process)
                stack.callback(process.kill)

            urls = f"--listen-client-urls={store} --advertise-client-urls={store} --listen-peer-urls={peers}"
            start("etcd", f"--unsafe-no-fsync {urls}")
            start("kube-apiserver", f"--etcd-servers={store} --secure-port={self._port} {API_OPTIONS}")
            poll("the API", self._is_up, timeout_s=120)
            start("kube-controller-manager", f"--controllers={CONTROLLERS} {CONTROLLER_OPTIONS}")
            start(
                "kube-scheduler", "--config=scheduler.yaml --secure-port=0 --pod-max-in-unschedulable-pods-duration=1s"
            )
            heartbeats = threading.Thread(target=self._send_heartbeats, args=(stop := threading.Event(),))
            heartbeats.start()
            stack.callback(heartbeats.join)
            stack.callback(stop.set)
            yield self


if __name__ == "__main__":
    for name, version in product(("etcd", "kube-apiserver"), MINORS):
        find_program(name, version)
