"""Deploys the site: the baseline design's Service, volume and Deployment, and the installation of WordPress."""

import base64
import hashlib
import re
import shlex
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import requests
from kubernetes import client
from kubernetes.client.exceptions import ApiException

from clients.kubernetes import REQUEST_TIMEOUT_S, UNAVAILABLE, Cluster
from clients.private_route import SshRoute, explain_failure
from clients.ssh import Shell
from clients.wordpress import NO_DATABASE, WordPressClient, WordPressError
from common.errors import ActionFailed
from common.poll import DeadlineExceeded, NotYet, poll
from common.scripts import read_script
from environments.layout import LABELS, NAME, NAMESPACE, PROBE_PATH, SELECTOR
from environments.model import Environment
from environments.roles import Role
from provisioning.actions.addons import replace_pods, retry_until_done
from provisioning.actions.site_files import (
    create_config_map,
    delete_unused_config_maps,
    list_mail_items,
    read_mail_secrets,
)
from provisioning.actions.sql_node import PORT, Database
from provisioning.nas.place import Place
from provisioning.php import FOLDER, MAIL_FOLDER, SOURCES, count_processes, extra_configuration, read_code

NOT_ENDED = "status.phase!=Failed,status.phase!=Succeeded"
VOLUME, CLAIM, SECRET = "wp-pv", "wp-pvc", "wordpress-db"
# The first replica pulls the image and copies WordPress to the file server, which syncs its disk several times for each
# of about 3000 files. On a hard disk that can take ten minutes.
READY_TIMEOUT_S, INSTALLED_TIMEOUT_S = 1200, 120
MOUNT_OPTIONS = Place("", "").mount_options  # for the file server
PROBE = {"httpGet": {"path": PROBE_PATH, "port": 80}, "timeoutSeconds": 5}
READINESS_PROBE = {**PROBE, "periodSeconds": 3, "failureThreshold": 3}
# An interrupted copy starts again from the beginning: kubelet must not stop the container before its end.
STARTUP_PROBE = {**PROBE, "periodSeconds": 2, "failureThreshold": READY_TIMEOUT_S // 2}
WARM_UP = read_code(SOURCES / "warm-up.php")
# PHP's default of 2 MB refuses most photos. Values in .htaccess override these.
UPLOAD_LIMITS = ("php_value upload_max_filesize 16M", "php_value post_max_size 20M")
FAILURE_REASONS = {"FailedMount", "FailedScheduling", "Failed", "BackOff", "FailedCreatePodSandBox"}
REVISION = "deployment.kubernetes.io/revision"  # an annotation of Deployments and their ReplicaSets
# A page that sends a request to another host waits for the resolver whatever the request's timeout is: 20 s with the
# defaults of resolv.conf(5) while CoreDNS is down. With ndots 1, names with a dot are not searched in the cluster's
# domains, which the site does not need.
RESOLVER = {
    "options": [
        {"name": "timeout", "value": "1"},
        {"name": "attempts", "value": "2"},
        {"name": "ndots", "value": "1"},
    ]
}
RECOVERY = "docs/edits.md"
# Prints STALE if the file server has another directory now than the one that a Pod has mounted, for example because the
# directory moved to another disk. `stat -f` always queries the server, and waits for it while it boots.
CHECK_FILES = (
    "LC_ALL=C timeout --signal=KILL 30 "
    f"stat -f /var/lib/kubelet/pods/{{uid}}/volumes/kubernetes.io~nfs/{VOLUME} 2>&1 || true"
)
STALE = "Stale file handle"
# An error that does not go away: the registry has no such image.
NO_SUCH_IMAGE = re.compile(r"Failed to pull image .*: not found")


def create_secret(environment: Environment) -> dict[str, Any]:
    """The Secret with the passwords of database and mail server, in clear text; raises ActionFailed."""
    values = {"password": environment.wordpress.database_password.reveal().encode(), **read_mail_secrets(environment)}
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": SECRET, "namespace": NAMESPACE},
        "data": {key: base64.b64encode(value).decode() for key, value in values.items()},
    }


def create_manifests(
    environment: Environment, secret_version: str, place: Place | None = None, name_servers: Sequence[str] = ()
) -> list[dict[str, Any]]:
    """The baseline design's Service, PV, PVC and Deployment.

    Without a `place`, the files are on the file server. Replicas ask `name_servers` when CoreDNS does not respond.
    """
    site, place = environment.wordpress, place or Place.of_file_server(environment)
    variables = {
        "WORDPRESS_DB_HOST": f"{environment.sql_address}:{PORT}",
        "WORDPRESS_DB_NAME": site.database,
        "WORDPRESS_DB_USER": site.database_user,
        "WORDPRESS_CONFIG_EXTRA": extra_configuration(environment),
        "PHP_INI_SCAN_DIR": f":{FOLDER}",  # the empty entry stands for the image's own folder
        "HAPROOF_HOST": environment.edge.public_host if environment.edge else str(site.vip),  # for scheduler.php
    }
    directives = [f"MaxRequestWorkers {count_processes(environment)}", *UPLOAD_LIMITS]
    directives.append(f"Include {FOLDER}/apache.conf")
    volumes: list[dict[str, Any]] = [
        {"name": "wordpress-persistent-storage", "persistentVolumeClaim": {"claimName": CLAIM}},
        {"name": "haproof", "configMap": {"name": create_config_map(NAMESPACE)["metadata"]["name"]}},
    ]
    mounts: list[dict[str, Any]] = [
        {"name": "wordpress-persistent-storage", "mountPath": "/var/www/html"},
        {"name": "haproof", "mountPath": FOLDER, "readOnly": True},
    ]
    if items := list_mail_items(environment):
        volumes.append({"name": "mail", "secret": {"secretName": SECRET, "items": items}})
        mounts.append({"name": "mail", "mountPath": MAIL_FOLDER, "readOnly": True})
    container = {
        "name": NAME,
        "image": site.image,
        "imagePullPolicy": "IfNotPresent",
        "command": ["sh", f"{FOLDER}/start.sh"],
        "args": ["apache2-foreground", *(word for directive in directives for word in ("-c", directive))],
        "env": [
            *({"name": name, "value": value} for name, value in variables.items()),
            {"name": "WORDPRESS_DB_PASSWORD", "valueFrom": {"secretKeyRef": {"name": SECRET, "key": "password"}}},
            {"name": "HAPROOF_NODE", "valueFrom": {"fieldRef": {"apiVersion": "v1", "fieldPath": "spec.nodeName"}}},
            {"name": "HAPROOF_ADDRESS", "valueFrom": {"fieldRef": {"apiVersion": "v1", "fieldPath": "status.podIP"}}},
        ],
        "ports": [{"containerPort": 80, "protocol": "TCP", "name": "wordpress"}],
        "startupProbe": STARTUP_PROBE,
        "readinessProbe": READINESS_PROBE,
        "lifecycle": {
            "postStart": {"exec": {"command": ["php", "-r", WARM_UP, "--", str(site.vip)]}},
            # Keep serving until all nodes have removed the replica from their routing rules.
            "preStop": {"exec": {"command": ["sleep", "5"]}},
        },
        "volumeMounts": mounts,
    }
    # A request to an SQL node that has died would wait for minutes. PHP keeps connections to MySQL alive with these
    # settings, and closes them after six seconds without a response.
    settings = {"time": "3", "intvl": "1", "probes": "3"} if environment.ndb.sql_address else {}
    sysctls = [{"name": f"net.ipv4.tcp_keepalive_{name}", "value": value} for name, value in settings.items()]
    connections = {"sysctls": sysctls} if sysctls else {}
    spread = {
        "maxSkew": 1,
        "topologyKey": "kubernetes.io/hostname",
        "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": LABELS},
        "matchLabelKeys": ["pod-template-hash"],
        "nodeTaintsPolicy": "Honor",
    }
    # Pods read the Secret and mount the volume only when they start: these values replace them after a change.
    annotations = {"haproof/secret": secret_version, "haproof/mount-options": ",".join(place.mount_options)}
    return [
        {
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {"name": NAME, "namespace": NAMESPACE, "labels": {"app": "wordpress"}},
            "spec": {
                "type": "LoadBalancer",
                "loadBalancerIP": str(environment.service_address),
                **({"loadBalancerSourceRanges": list(map(str, site.vip_clients))} if site.vip_clients else {}),
                "selector": LABELS,
                "ports": [{"name": "http", "port": 80, "targetPort": 80, "protocol": "TCP"}],
                # Kubernetes' defaults, declared so that a build restores them: all replicas serve all visitors.
                "externalTrafficPolicy": "Cluster",
                "sessionAffinity": "None",
                "publishNotReadyAddresses": False,
            },
        },
        {
            "apiVersion": "v1",
            "kind": "PersistentVolume",
            "metadata": {"name": VOLUME},
            "spec": {
                "storageClassName": "manual",
                "capacity": {"storage": "1Gi"},
                "accessModes": ["ReadWriteMany"],
                "persistentVolumeReclaimPolicy": "Retain",
                "mountOptions": list(place.mount_options),
                "nfs": {"server": place.server, "path": place.path},
            },
        },
        {
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": {"name": CLAIM, "namespace": NAMESPACE},
            "spec": {
                "storageClassName": "manual",
                "volumeName": VOLUME,
                "accessModes": ["ReadWriteMany"],
                "resources": {"requests": {"storage": "1Gi"}},
            },
        },
        {
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": {"name": NAME, "namespace": NAMESPACE, "labels": {"app": "wordpress"}},
            "spec": {
                "replicas": site.replicas,
                "selector": {"matchLabels": LABELS},
                # Kubernetes' default, declared so that a build restores it. It never stops all replicas at once.
                "strategy": {
                    "type": "RollingUpdate",
                    "rollingUpdate": {"maxSurge": "25%", "maxUnavailable": "25%"},
                },
                "template": {
                    "metadata": {"labels": LABELS, "annotations": annotations},
                    "spec": {
                        "enableServiceLinks": False,
                        "automountServiceAccountToken": False,
                        "securityContext": {"seccompProfile": {"type": "RuntimeDefault"}, **connections},
                        "topologySpreadConstraints": [spread],
                        "dnsConfig": {**RESOLVER, **({"nameservers": list(name_servers)} if name_servers else {})},
                        "containers": [container],
                        "volumes": volumes,
                    },
                },
            },
        },
    ]


def create_private_route(shell: Shell) -> SshRoute:
    """The way of passwords to the site's replicas."""
    labels = (f"--label={key}={value}" for key, value in LABELS.items())
    relay = read_script(__file__, "relay.sh", shell.environment.wordpress.vip, *labels)
    script = f"exec bash -c {shlex.quote(relay)}"
    workers = shell.environment.with_role(Role.WORKER)
    return SshRoute(commands={worker.name: tuple(shell.command(worker, script)) for worker in workers})


def call_if_there(call: Callable[..., Any], *arguments: object) -> Any:
    """The result of a call of the API; None if its object does not exist. Raises ApiException."""
    try:
        return call(*arguments, _request_timeout=REQUEST_TIMEOUT_S)
    except ApiException as error:
        if error.status != requests.codes.not_found:
            raise
        return None


def read_place(cluster: Cluster) -> Place | None:
    """What the site's volume mounts; None if there is no such volume. Raises ApiException."""
    volume = call_if_there(cluster.core.read_persistent_volume, VOLUME)
    if not (volume and volume.spec.nfs):
        return None
    versions = re.findall(r"vers=([\d.]+)", ",".join(volume.spec.mount_options or ()))
    return Place(volume.spec.nfs.server, volume.spec.nfs.path, *versions[-1:])


@dataclass(frozen=True)
class SiteDeclared:
    """Applies the Secret, the ConfigMap, the Service, the volume and the Deployment.

    The volume stays where `provisioning.nas.move` has put it. `find_name_server` returns that of the workers; without
    one, the replicas keep theirs.
    """

    cluster: Cluster
    name: str = "site declared"
    find_name_server: Callable[[], str] = lambda: ""

    def _list_name_servers(self) -> Sequence[str]:
        if server := self.find_name_server():
            return [server]
        deployment = call_if_there(self.cluster.apps.read_namespaced_deployment, NAME, NAMESPACE)
        resolver = deployment and deployment.spec.template.spec.dns_config
        return (resolver and resolver.nameservers) or ()

    def _version(self) -> str:
        """A digest that identifies the Secret's version on the cluster; empty if there is none."""
        if not (stored := call_if_there(self.cluster.core.read_namespaced_secret, SECRET, NAMESPACE)):
            return ""
        return hashlib.sha256(f"{stored.metadata.uid} {stored.metadata.resource_version}".encode()).hexdigest()[:16]

    def _documents(self) -> list[dict[str, Any]]:
        environment, place = self.cluster.environment, read_place(self.cluster)
        place = place and place.follow(environment)
        manifests = create_manifests(environment, self._version(), place, self._list_name_servers())
        return [create_config_map(NAMESPACE), *manifests]

    def pending(self) -> Sequence[str]:
        """A line for each object that differs."""
        if not self.cluster.exists():
            return ["apply the site's Secret, ConfigMap, Service, volume, claim and Deployment"]
        return self.cluster.differing([create_secret(self.cluster.environment), *self._documents()])

    def list_manual_settings(self) -> Sequence[str]:
        """Settings that the build does not declare."""
        return self.cluster.list_manual_settings(self._documents()) if self.cluster.exists() else []

    def apply(self) -> None:
        """Apply them, the Secret first; raises ActionFailed."""
        first = create_secret(self.cluster.environment)
        if self.cluster.differing([first]):
            retry_until_done("the site's Secret accepted", lambda: self.cluster.apply([first]))
        retry_until_done("the site's objects accepted", lambda: self.cluster.apply(self._documents()))
        with suppress(ApiException, *UNAVAILABLE):  # they do no harm, and the next change deletes them
            delete_unused_config_maps(self.cluster, NAMESPACE)


def site_pods(cluster: Cluster) -> list[client.V1Pod]:
    """The site's Pods in any state, except for finished and evicted ones; raises ApiException."""
    listed = cluster.core.list_namespaced_pod(
        NAMESPACE, label_selector=SELECTOR, field_selector=NOT_ENDED, _request_timeout=REQUEST_TIMEOUT_S
    )
    return list(listed.items)


def replace_stale_pods(cluster: Cluster, *, unready_only: bool = False) -> None:
    """Replace replicas whose directory is no longer on the file server: an NFS client never finds the new one.

    Raises ApiException.
    """
    machines, stale = {machine.name: machine for machine in cluster.environment.cluster_machines}, []
    for pod in site_pods(cluster):
        containers = pod.status.container_statuses or ()
        started = any(container.started and not (unready_only and container.ready) for container in containers)
        if not started or pod.metadata.deletion_timestamp or pod.spec.node_name not in machines:
            continue
        with suppress(ActionFailed):  # without a response from the worker, nothing is known
            script = CHECK_FILES.format(uid=pod.metadata.uid)
            if STALE in cluster.shell.run(machines[pod.spec.node_name], script, timeout_s=45).stdout:
                stale.append(pod)
    replace_pods(cluster.core, stale)


def pods_of(cluster: Cluster, deployment: client.V1Deployment) -> list[client.V1Pod]:
    """The Pods of a Deployment's current template; none until its controller has seen it."""
    revision = (deployment.metadata.annotations or {}).get(REVISION)
    if revision is None:
        return []
    sets = cluster.apps.list_namespaced_replica_set(
        NAMESPACE, label_selector=SELECTOR, _request_timeout=REQUEST_TIMEOUT_S
    )
    current = {each.metadata.uid for each in sets.items if each.metadata.annotations.get(REVISION) == revision}
    return [
        pod for pod in site_pods(cluster) if any(owner.uid in current for owner in pod.metadata.owner_references or [])
    ]


def unready_replicas(cluster: Cluster) -> list[str]:
    """Why replicas are not Ready, a line each: from the Deployment's conditions and its Pods' events.

    Raises ApiException.
    """
    deployment = cluster.apps.read_namespaced_deployment(NAME, NAMESPACE, _request_timeout=REQUEST_TIMEOUT_S)
    wanted, status = deployment.spec.replicas, deployment.status
    current = (status.observed_generation or 0) >= deployment.metadata.generation
    done = (status.ready_replicas or 0, status.updated_replicas or 0, status.replicas or 0)
    if current and done == (wanted, wanted, wanted):
        return []
    lines = [f"{done[0]} of {wanted} replicas are Ready"]
    if not current:
        return lines
    # A Pod that cannot be created, for example because of a quota, has no events.
    failures = [c for c in status.conditions or [] if c.type == "ReplicaFailure" and c.status == "True"]
    lines += [f"{failure.reason}: {failure.message}" for failure in failures]
    names = {pod.metadata.name: pod.spec.node_name for pod in pods_of(cluster, deployment)}
    events = cluster.core.list_namespaced_event(NAMESPACE, _request_timeout=REQUEST_TIMEOUT_S).items
    # An error shows the last lines only, and a node's last boot has left many events.
    for event in sorted(events, key=lambda event: event.last_timestamp or event.metadata.creation_timestamp):
        name = event.involved_object.name
        if name in names and event.reason in FAILURE_REASONS:
            lines.append(f"Pod {name} on {names[name] or 'no node'}: {event.reason}: {event.message}")
    return lines


def select_pods_to_move(nodes: Mapping[str, str | None], workers: Collection[str]) -> dict[str, str]:
    """Pods to move, with their nodes, so that no worker is without a Pod while another one has two.

    `nodes` has the node of each Pod. Kubernetes spreads Pods only when it places them, and does not move them when a
    worker comes back.
    """
    by_worker: dict[str, list[str]] = {worker: [] for worker in sorted(workers)}
    for pod, node in sorted(nodes.items()):
        if node in by_worker:
            by_worker[node].append(pod)
    empty = sum(not pods for pods in by_worker.values())
    spare = {pod: worker for worker, pods in by_worker.items() for pod in pods[1:]}
    return dict(list(spare.items())[:empty])


@dataclass(frozen=True)
class SiteRunning:
    """Waits until every replica is Ready, and spreads them over the workers."""

    cluster: Cluster
    timeout_s: float = READY_TIMEOUT_S
    name: str = "site running"

    def pending(self) -> Sequence[str]:
        """Why replicas are not Ready, or the Pods to move to another worker."""
        if not self.cluster.exists():
            return ["wait for every replica"]
        try:
            if unready := unready_replicas(self.cluster):
                return [f"wait: {line}" for line in unready]
            return [f"move Pod {pod} off {node}, which has another one" for pod, node in self._crowded().items()]
        except ApiException as error:
            if error.status != requests.codes.not_found:
                raise
            return ["wait for every replica"]

    def _crowded(self) -> dict[str, str]:
        deployment = self.cluster.apps.read_namespaced_deployment(NAME, NAMESPACE, _request_timeout=REQUEST_TIMEOUT_S)
        pods = [pod for pod in pods_of(self.cluster, deployment) if pod.metadata.deletion_timestamp is None]
        nodes = {pod.metadata.name: pod.spec.node_name for pod in pods}
        cluster_nodes = self.cluster.core.list_node(_request_timeout=REQUEST_TIMEOUT_S).items
        cordoned = {node.metadata.name for node in cluster_nodes if node.spec.unschedulable}
        workers = {worker.name for worker in self.cluster.environment.with_role(Role.WORKER)}
        return select_pods_to_move(nodes, workers - cordoned)

    def apply(self) -> None:
        """Wait, then move Pods one by one; raises ActionFailed with the Pods' events at the deadline."""
        self._await_ready()
        for pod in self._crowded():
            self.cluster.core.delete_namespaced_pod(pod, NAMESPACE, _request_timeout=REQUEST_TIMEOUT_S)
            self._await_ready(without=pod)

    def _await_ready(self, without: str = "") -> None:
        """Wait until every replica is Ready and the Pod `without` is gone; raises ActionFailed."""
        lines: list[str] = []

        def ready() -> bool:
            try:
                lines[:] = unready_replicas(self.cluster)
                if without in {pod.metadata.name for pod in site_pods(self.cluster)}:
                    raise NotYet(f"Pod {without} is still there")
                if lines:
                    replace_stale_pods(self.cluster, unready_only=True)
            except UNAVAILABLE as error:
                raise NotYet(f"the API does not answer: {error}") from error
            if final := next((line for line in lines if NO_SUCH_IMAGE.search(line)), ""):
                raise ActionFailed(f"the registry has no such image; correct wordpress.image: {final}")
            if lines:
                raise NotYet(lines[0])
            return True

        try:
            poll("every replica of the site", ready, timeout_s=self.timeout_s, interval_s=1)
        except DeadlineExceeded as error:
            raise ActionFailed(
                f"{error}; the Pods' events say why", command="kubectl get events", output="\n".join(lines)
            ) from error


@dataclass(frozen=True)
class SiteInstalled:
    """Runs WordPress's installer, which creates its tables and its administrator."""

    cluster: Cluster
    database: Database
    timeout_s: float = INSTALLED_TIMEOUT_S
    find_site_evidence: Callable[[], str] = lambda: ""
    name: str = "site installed"

    @property
    def _site(self) -> WordPressClient:
        """The site under its public name, which the installer stores in its content."""
        environment = self.cluster.environment
        host = environment.edge.public_host if environment.edge else ""
        route = create_private_route(self.cluster.shell)
        return WordPressClient(f"http://{environment.wordpress.vip}", host, route=route)

    def pending(self) -> Sequence[str]:
        """One line unless it is installed."""
        doing = "wait for the site" if self.find_site_evidence() else "install WordPress"
        line = f"{doing} at {self.cluster.environment.wordpress.vip}"
        if not self.cluster.exists():
            return [line]
        try:
            return [] if self._site.installed() else [line]
        except (requests.RequestException, WordPressError):
            return [line]

    def apply(self) -> None:
        """Wait for the VIP and run the installer; raises ActionFailed.

        Installs nothing if `find_site_evidence` returns signs of an earlier site: then its database was lost.
        """
        settings = self.cluster.environment.wordpress

        def installed() -> bool:
            try:
                if not self._site.installed():
                    if evidence := self.find_site_evidence():
                        raise ActionFailed(
                            f"{evidence}, but the database is empty now: nothing was installed over it. {RECOVERY} "
                            "says how to restore it",
                            machine=self.database.machine.name,
                        )
                    self._site.install(
                        settings.title, settings.admin_user, settings.admin_password.reveal(), settings.admin_email
                    )
            except WordPressError as error:
                raise NotYet(self._without_database() if NO_DATABASE in str(error) else str(error)) from error
            except requests.RequestException as error:
                raise NotYet(f"{settings.vip} does not answer: {explain_failure(error)}") from error
            return True

        try:
            poll("WordPress installed", installed, timeout_s=self.timeout_s, interval_s=2)
        except DeadlineExceeded as error:
            raise ActionFailed(str(error), machine=self.database.machine.name) from error

    def _without_database(self) -> str:
        """Why WordPress cannot connect to its database, as far as the SQL node shows it."""
        where = f"{self.database.address}:{PORT} on {self.database.machine.name}"
        try:
            admitted = self.database.admits(self.cluster.environment.wordpress.database_password.reveal())
        except ActionFailed as error:
            return f"WordPress cannot connect to its database at {where}: {error.reason}"
        if not admitted:
            return (
                f"WordPress cannot connect to its database at {where}: the account there does not have the password "
                f"of the Secret {SECRET}"
            )
        return (
            f"WordPress cannot connect to its database at {where}, but its account can log in on that machine: check "
            "the network between workers and SQL node"
        )
