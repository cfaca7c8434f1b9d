"""Small, tight clusters for a real control plane, drawn by a seed. Each workload is published as an application."""

import random
from contextlib import suppress

from tests.support.control_plane import Refused, is_running

NAMESPACES, HOSTNAME, ZONE = ("one", "two"), "kubernetes.io/hostname", "topology.kubernetes.io/zone"
REQUIRED, REGISTRY = "requiredDuringSchedulingIgnoredDuringExecution", "localhost:30500"
CLASSES = {"low": (-10, "PreemptLowerPriority"), "high": (100, "PreemptLowerPriority"), "patient": (200, "Never")}
RESOURCES = (
    *("validatingwebhookconfigurations", "deployments", "statefulsets", "daemonsets", "jobs", "replicasets", "pods"),
    *("controllerrevisions", "poddisruptionbudgets", "services", "endpointslices", "resourcequotas"),
    *(
        "limitranges",
        "persistentvolumeclaims",
        "persistentvolumes",
        "serviceaccounts",
        "priorityclasses",
        "nodes",
        "leases",
    ),
)
FEATURES = {
    *("init container", "sidecar", "device", "host port", "taint", "node affinity", "anti-affinity", "affinity"),
    *("spread", "zonal volume", "local volume", "priority", "budget", "statefulsets", "daemonsets", "jobs"),
    *("unready", "registry", "other scheduler", "quota", "limit range", "pod security", "account", "class"),
    *("webhook", "cordon", "zone"),
}


class SeededCluster:
    """`features` has those of FEATURES that it uses, and `workloads` each resource with its object."""

    def __init__(self, plane, seed):
        self.plane, self.seed, self.random = plane, seed, random.Random(seed)
        self.features, self.workloads, self.zones = set(), [], {}

    def has(self, feature, chance):
        if is_drawn := self.random.random() < chance:
            self.features.add(feature)
        return is_drawn

    def name(self, word):
        return f"{word}-s{self.seed}"

    def build(self):
        """Returns the nodes to lose."""
        plane, pick = self.plane, self.random.choice
        for namespace in NAMESPACES:
            with suppress(Refused):
                plane.create("namespaces", {"metadata": {"name": namespace}})
            labels = {"team": namespace, "pod-security.kubernetes.io/enforce": None}
            plane.request("PATCH", "namespaces", name=namespace, body={"metadata": {"labels": labels}})
            plane.create("serviceaccounts", {"metadata": {"name": self.name("account"), "namespace": namespace}})
        for name, (value, policy) in CLASSES.items():
            plane.create(
                "priorityclasses", {"metadata": {"name": self.name(name)}, "value": value, "preemptionPolicy": policy}
            )
        for number in range(self.random.randint(3, 5)):
            self._add_node(number)
        plane.await_taints(set())
        self._has_priorities, self._has_registry = self.has("priority", 0.5), self.has("registry", 0.12)
        for number in range(self.random.randint(5, 9)):
            self._add_workload(number)
        pods = self._keep_running(plane.settle(1.5, 30, may_circle=True))
        lost = {pick([pod["spec"]["nodeName"] for pod in pods if is_running(pod)])}
        if self.has("zone", 0.15):
            lost = {node for node, zone in self.zones.items() if zone == self.zones[min(lost)]}
        self._change_rules(pods, lost)
        plane.can_start = self._can_pull
        return lost

    def clear(self):
        plane = self.plane
        plane.nodes, plane.lost, plane.can_start = [], set(), lambda pod, pods: True
        for resource in (*RESOURCES, "replicasets", "pods"):
            for item in plane.list_all(resource):
                if f"-s{self.seed}" in item["metadata"]["name"]:
                    plane.delete(resource, item)

    def _add_node(self, number):
        name, pick = self.name(f"n{number}"), self.random.choice
        self.zones[name] = self.name("ab"[number] if number < 2 else pick("abc"))  # the controller remembers a zone
        labels = {HOSTNAME: name, ZONE: self.zones[name], "disk": pick(["ssd", "ssd", "hdd"]), "speed": str(number)}
        taints = (
            [{"key": "dedicated", "value": pick(["db", "web"]), "effect": "NoSchedule"}]
            if number > 1 and self.has("taint", 0.2)
            else []
        )
        capacity = {
            "cpu": pick(["2", "4"]),
            "memory": pick(["4Gi", "4Gi", "6Gi", "8Gi"]),
            "pods": pick(["4", "20", "20"]),
        }
        capacity["example.org/gpu"] = pick(["0", "1", "1"])
        status = {
            "capacity": capacity,
            "addresses": [{"type": "InternalIP", "address": f"127.0.1.{number + 1}"}],
            "nodeInfo": {"kubeletVersion": "v1.30.0"},
        }
        self.plane.add_node(
            {"metadata": {"name": name, "labels": labels}, "spec": {"taints": taints}, "status": status}
        )

    def _add_workload(self, number):
        name, namespace, pick = self.name(f"app{number}"), self.random.choice(NAMESPACES), self.random.choice
        resource = next(
            (one for one in ("statefulsets", "daemonsets", "jobs") if number and self.has(one, 0.07)), "deployments"
        )
        metadata, labels = {"name": name, "namespace": namespace}, {"app": name, "app.kubernetes.io/instance": name}
        template = {"metadata": {"labels": labels | {"tier": pick("xyz")}}, "spec": self._draw_pod(metadata, number)}
        spec, replicas = {"template": template, "selector": {"matchLabels": labels}}, pick([1, 1, 1, 2, 2, 3])
        if resource == "jobs":
            template["spec"]["restartPolicy"], spec = "Never", {"template": template, "backoffLimit": 100}
            spec["podFailurePolicy"] = {
                "rules": [{"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget"}]}]
            }
        elif resource == "daemonsets":
            template["spec"]["containers"][0]["resources"] = {"requests": {"memory": "256Mi"}}
        else:
            spec["replicas"] = 1 if "volumes" in template["spec"] else replicas
        self.workloads.append((resource, self.plane.create(resource, {"metadata": metadata, "spec": spec})))
        if resource == "jobs":
            return
        service = {
            "type": "NodePort",
            "selector": labels,
            "ports": [{"port": 80}],
            "publishNotReadyAddresses": self.has("unready", 0.04),
        }
        if number == 0 and self._has_registry:
            service["ports"][0]["nodePort"] = int(REGISTRY.partition(":")[2])
        self.plane.create("services", {"metadata": metadata, "spec": service})
        if resource != "daemonsets" and self.has("budget", 0.15):
            budget = {"selector": {"matchLabels": labels}, pick(["minAvailable", "maxUnavailable"]): 1}
            self.plane.create("poddisruptionbudgets", {"metadata": metadata, "spec": budget})

    def _draw_container(self, name):
        pick = self.random.choice
        requests = {
            "cpu": pick(["100m", "250m", "500m", "1"]),
            "memory": pick(["256Mi", "512Mi", "1Gi", "1Gi", "2Gi", "3Gi"]),
        }
        return {
            "name": name,
            "image": "example.org/app:1",
            "resources": pick([{"requests": requests}] * 6 + [{"limits": requests}, {}]),
        }

    def _draw_pod(self, metadata, number):
        pick, container = self.random.choice, self._draw_container("main")
        spec = {
            "containers": [container],
            "terminationGracePeriodSeconds": 1,
            "serviceAccountName": self.name("account"),
            "affinity": {},
        }
        spec["initContainers"] = [self._draw_container("side") | {"restartPolicy": "Always"}] * self.has(
            "sidecar", 0.07
        )
        spec["initContainers"] += [self._draw_container("init")] * self.has("init container", 0.12)
        if self.has("device", 0.05):
            container["resources"] = {"limits": {"example.org/gpu": "1"}}
        if self.has("host port", 0.12):
            container["ports"] = [{"containerPort": 80, "hostPort": 80, "protocol": pick(["TCP", "TCP", "UDP"])}]
        if self._has_registry and number and self.random.random() < 0.5:
            container |= {"image": f"{REGISTRY}/app:1", "imagePullPolicy": "Always"}
        if self._has_priorities and (name := pick([*CLASSES, "high", "", ""])):
            spec["priorityClassName"] = self.name(name)
        if self.has("other scheduler", 0.01):
            spec["schedulerName"] = "other"
        spec["tolerations"] = pick(
            [[], [], [{"key": "dedicated", "value": "web"}], [{"key": "dedicated", "operator": "Exists"}]]
        )
        if self.has("node affinity", 0.2):
            rule = pick(
                [
                    ("disk", "In", ["ssd"]),
                    (ZONE, "NotIn", [self.name("c")]),
                    ("speed", "Gt", ["1"]),
                    ("speed", "Lt", ["2"]),
                ]
            )
            spec["affinity"]["nodeAffinity"] = {REQUIRED: _select_nodes(*rule)}
        self._draw_rules(spec, metadata["name"])
        if self.has("zonal volume", 0.07):
            spec |= self._add_volume(
                metadata, {"nfs": {"server": "127.0.0.50", "path": "/a"}}, ZONE, self.name(pick("ab"))
            )
        elif self.has("local volume", 0.3 if self._has_registry and not number else 0.05):
            spec |= self._add_volume(metadata, {"local": {"path": "/srv"}}, HOSTNAME, pick(sorted(self.zones)))
        if "volumes" in spec:
            container["volumeMounts"] = [{"name": "data", "mountPath": "/data"}]
        return spec

    def _draw_rules(self, spec, name):
        pick, own = self.random.choice, {"matchLabels": {"app": name}}

        def draw_term(selectors):
            scope = pick([{}, {}, {"namespaceSelector": {}}, {"namespaceSelector": {"matchLabels": {"team": "one"}}}])
            return [{"topologyKey": pick([HOSTNAME, HOSTNAME, ZONE]), "labelSelector": pick(selectors), **scope}]

        tier = {"matchExpressions": [{"key": "tier", "operator": "In", "values": [pick("xyz")]}]}
        if self.has("anti-affinity", 0.2):
            spec["affinity"]["podAntiAffinity"] = {REQUIRED: draw_term([own, own, tier])}
        if self.has("affinity", 0.12):
            spec["affinity"]["podAffinity"] = {REQUIRED: draw_term([own, tier, tier])}
        if self.has("spread", 0.2):
            spread = {
                "maxSkew": pick([1, 1, 2]),
                "topologyKey": pick([HOSTNAME, ZONE]),
                "whenUnsatisfiable": "DoNotSchedule",
                "labelSelector": pick([own, own, tier]),
            }
            options = [
                {},
                {},
                {"nodeTaintsPolicy": "Honor"},
                {"nodeAffinityPolicy": "Ignore"},
                {"nodeTaintsPolicy": "Honor", "minDomains": 3},
                {"matchLabelKeys": ["pod-template-hash"]},
            ]
            spec["topologySpreadConstraints"] = [spread | pick(options)]

    def _add_volume(self, metadata, source, key, value):
        shared = {"accessModes": ["ReadWriteOnce"], "storageClassName": ""}
        volume = {
            "capacity": {"storage": "1Gi"},
            "claimRef": metadata,
            "nodeAffinity": {"required": _select_nodes(key, "In", [value])},
        }
        self.plane.create(
            "persistentvolumes", {"metadata": {"name": metadata["name"]}, "spec": shared | volume | source}
        )
        self.plane.create(
            "persistentvolumeclaims",
            {"metadata": metadata, "spec": shared | {"resources": {"requests": {"storage": "1Gi"}}}},
        )
        return {"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": metadata["name"]}}]}

    def _keep_running(self, pods):
        """Bind the Pods of the other scheduler, and take away most Pods that have found no node."""
        for pod in (one for one in pods if one["spec"]["schedulerName"] == "other"):
            binding = {"metadata": {"name": pod["metadata"]["name"]}, "target": {"name": min(self.zones)}}
            self.plane.request(
                "POST", "pods", pod["metadata"]["namespace"], f"{binding['metadata']['name']}/binding", binding
            )
        for _ in range(5):
            pods, stuck = self.plane.settle(1.2, 30, may_circle=True), False
            for resource, item in self.workloads:
                own = [pod for pod in pods if pod["metadata"]["labels"]["app"] == item["metadata"]["name"]]
                running = sum(map(is_running, own))
                if (
                    running < len(own)
                    and resource in ("deployments", "statefulsets")
                    and (self.seed % 5 or not running)
                ):
                    self.plane.patch(resource, item, {"spec": {"replicas": running}})
                    stuck = True
            if not stuck:
                return pods
        return self.plane.settle(1.2)

    def _change_rules(self, pods, lost):
        """What was added after the Pods had started."""
        plane, pick, namespace = self.plane, self.random.choice, self.random.choice(NAMESPACES)
        metadata = {"name": self.name("rule"), "namespace": namespace}
        if self.has("quota", 0.12):
            count = sum(pod["metadata"]["namespace"] == namespace for pod in pods)
            hard = pick(
                [
                    {"pods": str(max(0, count + pick([-1, 0, 3])))},
                    {"count/pods": str(count + pick([0, 1]))},
                    {"requests.memory": pick(["6Gi", "40Gi"])},
                    {"limits.cpu": "40"},
                ]
            )
            plane.create("resourcequotas", {"metadata": metadata, "spec": {"hard": hard}})
        if self.has("limit range", 0.1):
            limit = pick([{"max": {"memory": "1Gi"}}, {"min": {"cpu": "300m"}}, {"default": {"memory": "2Gi"}}])
            plane.create("limitranges", {"metadata": metadata, "spec": {"limits": [{"type": "Container", **limit}]}})
        if self.has("pod security", 0.08):
            labels = {"pod-security.kubernetes.io/enforce": pick(["baseline", "baseline", "restricted"])}
            plane.request("PATCH", "namespaces", name=namespace, body={"metadata": {"labels": labels}})
        if self.has("account", 0.03):
            plane.delete("serviceaccounts", {"metadata": metadata | {"name": self.name("account")}})
        if self._has_priorities and self.has("class", 0.08):
            plane.delete("priorityclasses", {"metadata": {"name": self.name("low")}})
        if self.has("cordon", 0.1):
            plane.request("PATCH", "nodes", name=pick(sorted(self.zones)), body={"spec": {"unschedulable": True}})
        places = {}
        for pod in (one for one in pods if is_running(one) and one["spec"]["restartPolicy"] == "Always"):
            places.setdefault((pod["metadata"]["namespace"], pod["metadata"]["labels"]["app"]), set()).add(
                pod["spec"]["nodeName"]
            )
        if (servers := sorted(key for key, nodes in places.items() if nodes <= lost)) and self.has("webhook", 0.06):
            self._add_webhook(*servers[0])

    def _add_webhook(self, namespace, name):
        """Its server is lost, so the API's call fails for the right reason."""
        hook = {
            "name": "check.example.org",
            "clientConfig": {"service": {"namespace": namespace, "name": name, "port": 80}},
            "namespaceSelector": {"matchLabels": {"team": namespace}},
            "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}],
            "sideEffects": "None",
            "admissionReviewVersions": ["v1"],
            "timeoutSeconds": 1,
        }
        self.plane.create(
            "validatingwebhookconfigurations", {"metadata": {"name": self.name("hook")}, "webhooks": [hook]}
        )

    def _can_pull(self, pod, pods):
        servers = [one for one in pods if one["metadata"]["labels"]["app"] == self.name("app0") and is_running(one)]
        is_up = any(one["spec"]["nodeName"] not in self.plane.lost for one in servers)
        return is_up or not pod["spec"]["containers"][0]["image"].startswith(REGISTRY)


def _select_nodes(key, operator, values):
    return {"nodeSelectorTerms": [{"matchExpressions": [{"key": key, "operator": operator, "values": values}]}]}
