"""A client of the target's Kubernetes API."""

import copy
import json
from base64 import b64decode
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from http import HTTPStatus
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import urllib3
import yaml
from kubernetes import client, config
from kubernetes.dynamic import DynamicClient
from kubernetes.dynamic.exceptions import DynamicApiError, NotFoundError, ResourceNotFoundError

from clients.ssh import Shell
from common import atomic_file
from common.errors import ActionFailed
from common.poll import NotYet
from environments.model import Environment
from environments.roles import Role

FIELD_MANAGER = "haproof"
CONTROLLER_MANAGER = "kube-controller-manager"  # also the name of the lease, the label and the field manager
# Field managers of Kubernetes, MetalLB and haproof. Settings of any other field manager were added manually.
CONTROLLERS = {"kube-apiserver", CONTROLLER_MANAGER, "controller", "speaker", "MetalLB", FIELD_MANAGER}
REQUEST_TIMEOUT_S = 30
FIELDS_NAMED_MAX = 3  # for each object, in the line that says what would change
# Errors while an API server or a webhook is not up yet.
UNAVAILABLE = (urllib3.exceptions.HTTPError, ConnectionError)
_ABSENT = object()


class RepairedApiClient(client.ApiClient):  # type: ignore[misc]
    """The library's client, without two defects of version 36."""

    def call_api(self, *arguments: Any, **options: Any) -> Any:
        """As in the library, which raises AttributeError in place of an ApiException without a response."""
        try:
            return super().call_api(*arguments, **options)
        except AttributeError as error:
            if isinstance(cause := error.__context__, client.ApiException):
                raise cause from cause.__context__
            raise

    def deserialize(self, response: Any, response_type: str) -> Any:
        """As in the library, which returns a text, such as a Pod's log, as `b'…'`."""
        if response_type == "str":
            return response.data.decode(errors="replace")
        return super().deserialize(response, response_type)


@dataclass(frozen=True)
class Cluster:
    """The cluster of one environment, at the address of its control-plane endpoint.

    In a build, `exists` returns False until `kubeadm init` has finished; until then there is nothing to read.
    """

    environment: Environment
    shell: Shell
    exists: Callable[[], bool] = lambda: True

    @cached_property
    def kubeconfig(self) -> dict[str, Any]:
        """The administrator's kubeconfig, read from a control-plane node and saved in the state folder.

        Only the machines can resolve the endpoint's name, so the endpoint's address replaces the name.
        Raises ActionFailed.
        """
        document: dict[str, Any] = yaml.safe_load(self._read_kubeconfig())
        for cluster in document["clusters"]:
            # From the kubeconfig, not the environment: the two addresses differ until a build has moved the endpoint.
            host = str(urlsplit(cluster["cluster"]["server"]).hostname)
            machine = next((machine for machine in self.environment.machines if machine.name == host), None)
            cluster["cluster"]["server"] = f"https://{self.environment.address(machine) if machine else host}:6443"
        path = self.shell.state.kubeconfig
        path.touch(mode=0o600)
        path.write_text(yaml.safe_dump(document))
        return document

    def _read_kubeconfig(self) -> str:
        """From the endpoint's machine; if the endpoint is a virtual address, from any control-plane node."""
        environment, script = self.environment, "cat /etc/kubernetes/admin.conf"
        for machine in environment.with_role(Role.CONTROL_PLANE) if environment.kubernetes.virtual_address else ():
            with suppress(ActionFailed):
                return self.shell.check(machine, script)
        return self.shell.check(environment.first_control_plane, script)

    @cached_property
    def api(self) -> client.ApiClient:
        """A client of the API; raises ActionFailed if the kubeconfig cannot be read."""
        settings = client.Configuration()
        settings.proxy = None  # the library would take HTTP_PROXY, which does not lead to the target's network
        config.load_kube_config_from_dict(with_files(self.kubeconfig, self.shell.state.folder), None, settings)
        return RepairedApiClient(settings)

    @property
    def core(self) -> client.CoreV1Api:
        """Pods, Services, nodes, events."""
        return client.CoreV1Api(self.api)

    @property
    def apps(self) -> client.AppsV1Api:
        """Deployments and DaemonSets."""
        return client.AppsV1Api(self.api)

    @property
    def discovery(self) -> client.DiscoveryV1Api:
        """The endpoints of Services."""
        return client.DiscoveryV1Api(self.api)

    @property
    def coordination(self) -> client.CoordinationV1Api:
        """Leases."""
        return client.CoordinationV1Api(self.api)

    @property
    def dynamic(self) -> DynamicClient:
        """Any resource by its kind; each access discovers the API's resources again."""
        return DynamicClient(self.api)

    def differing(self, documents: list[dict[str, Any]]) -> list[str]:
        """A line for each of `documents` that `apply` would change, with the fields; the API server does a dry run."""
        lines = []
        dynamic = self.dynamic
        for document in documents:
            try:
                current = read_live(dynamic, document)
                wanted = preview(dynamic, document, current)
            except (ResourceNotFoundError, DynamicApiError) as error:
                unread = isinstance(error, DynamicApiError) and error.status >= HTTPStatus.TOO_MANY_REQUESTS
                reason = f": it could not be read (HTTP {error.status})" if unread else ""
                lines.append(f"apply {describe(document)}{reason}")
                continue
            if fields := changed_fields(remove_server_fields(current), remove_server_fields(wanted)):
                lines.append(f"apply {describe(document)}: {', '.join(fields[:FIELDS_NAMED_MAX])}")
        return lines

    def list_manual_settings(self, documents: list[dict[str, Any]]) -> list[str]:
        """Settings that were added manually to objects of `documents`, a line each; `apply` keeps such settings."""
        lines, dynamic = [], self.dynamic
        for document in documents:
            try:
                live = read_live(dynamic, document)
            except (ResourceNotFoundError, NotFoundError):
                continue  # a build creates the object
            except DynamicApiError as error:
                lines.append(f"{describe(document)}: unknown, it could not be read (HTTP {error.status})")
                continue
            if find_manual_settings(document, live):  # most objects need no dry run
                settings = find_manual_settings(document, live, read_defaults(dynamic, document))
                lines += [f"{describe(document)}: {line}" for line in settings]
        return lines

    def apply(self, documents: list[dict[str, Any]]) -> None:
        """Server-side apply; raises NotYet while a kind is not served or a webhook does not respond yet."""
        for document in documents:
            try:
                apply_one(self.dynamic, document)
            except ResourceNotFoundError as error:
                raise NotYet(f"{document['kind']} is not served yet") from error
            except DynamicApiError as error:
                if error.status in (500, 503, 404):
                    raise NotYet(f"{describe(document)}: {error.summary()}") from error
                raise ActionFailed(f"the API rejects {describe(document)}: {error.summary()}") from error


def with_files(kubeconfig: dict[str, Any], folder: Path) -> dict[str, Any]:
    """The same kubeconfig, with certificates and key in private files in `folder`.

    The client library would write these files to /tmp, where a killed process leaves the administrator's key behind.
    """
    document = copy.deepcopy(kubeconfig)
    entries = [entry["cluster"] for entry in document["clusters"]] + [entry["user"] for entry in document["users"]]
    for entry in entries:
        for key in ("certificate-authority", "client-certificate", "client-key"):
            if data := entry.pop(f"{key}-data", None):
                file, content = folder / f"{key}.pem", b64decode(data)
                if not file.exists() or file.read_bytes() != content:
                    atomic_file.write_bytes(file, content, 0o600, is_shared=True)
                entry[key] = str(file)
    return document


def describe(document: dict[str, Any]) -> str:
    """The kind and the name of a manifest's document."""
    return f"{document['kind']} {document['metadata']['name']}"


def resource_of(dynamic: DynamicClient, document: dict[str, Any]) -> Any:
    """The API resource that serves a document; raises ResourceNotFoundError."""
    return dynamic.resources.get(api_version=document["apiVersion"], kind=document["kind"])


def read_live(dynamic: DynamicClient, document: dict[str, Any]) -> dict[str, Any]:
    """The object on the cluster that a document declares; raises ResourceNotFoundError and DynamicApiError."""
    metadata = document["metadata"]
    found = resource_of(dynamic, document).get(name=metadata["name"], namespace=metadata.get("namespace"))
    return dict(found.to_dict())


def apply_one(dynamic: DynamicClient, document: dict[str, Any], *, dry_run: bool = False) -> dict[str, Any]:
    """Server-side apply of one document; returns the resulting object."""
    extra = {"query_params": [("dryRun", "All")]} if dry_run else {}
    applied = dynamic.server_side_apply(
        resource_of(dynamic, document),
        body=document,
        name=document["metadata"]["name"],
        namespace=document["metadata"].get("namespace"),
        field_manager=FIELD_MANAGER,
        force_conflicts=True,
        **extra,
    )
    return dict(applied.to_dict())


def preview(dynamic: DynamicClient, document: dict[str, Any], current: dict[str, Any]) -> dict[str, Any]:
    """What applying `document` would make of `current`; raises DynamicApiError if the API rejects the document.

    A dry run fails while a webhook is unreachable. Such a failure is not drift, so the declared values are compared.
    """
    try:
        return apply_one(dynamic, document, dry_run=True)
    except DynamicApiError as error:
        if error.status < HTTPStatus.INTERNAL_SERVER_ERROR:
            raise
        return dict(_overlay(current, document))


def _overlay(current: Any, declared: Any) -> Any:
    if isinstance(current, dict) and isinstance(declared, dict):
        return current | {key: _overlay(current.get(key), value) for key, value in declared.items()}
    if isinstance(current, list) and isinstance(declared, list) and len(current) == len(declared):
        return list(map(_overlay, current, declared))
    return declared


def remove_server_fields(document: dict[str, Any]) -> dict[str, Any]:
    """A live object without its status, and without metadata that the API server sets."""
    metadata = {
        key: value
        for key, value in document.get("metadata", {}).items()
        if key not in ("managedFields", "resourceVersion", "generation", "uid", "creationTimestamp")
    }
    if annotations := metadata.get("annotations"):
        generation = "deprecated.daemonset.template.generation"
        metadata["annotations"] = {key: value for key, value in annotations.items() if key != generation}
    return {**{key: value for key, value in document.items() if key != "status"}, "metadata": metadata}


def read_defaults(dynamic: DynamicClient, document: dict[str, Any]) -> dict[str, Any]:
    """`document` with the API server's defaults, from a dry run under another name; empty if the dry run fails."""
    metadata = {**document["metadata"], "name": f"{document['metadata']['name']}-defaults"}
    try:
        return apply_one(dynamic, {**document, "metadata": metadata}, dry_run=True)
    except DynamicApiError:
        return {}


def find_manual_settings(
    document: dict[str, Any], live: dict[str, Any], defaults: dict[str, Any] | None = None
) -> list[str]:
    """Settings of a `live` object that neither `document` nor a controller set, with their field manager.

    Values that match `defaults` are ignored: the API server assigns its defaults to the field manager of
    the request, such as a `kubectl patch` that restores a probe.
    """
    specs = [each.get("spec") for each in (document, live, defaults or {})]
    return [
        f"spec.{path}, set by {entry['manager']}"
        for entry in live["metadata"].get("managedFields") or []
        if entry["manager"] not in CONTROLLERS and not entry.get("subresource")
        for path in undeclared(entry.get("fieldsV1", {}).get("f:spec", {}), *specs)
        if "annotations" not in path  # such as the annotation of `kubectl rollout restart`
    ]


def undeclared(fields: dict[str, Any], declared: Any, live: Any = None, defaults: Any = None) -> Iterator[str]:
    """Paths among managed `fields` (FieldsV1 of the Kubernetes API) that are neither declared nor at their default."""
    for key, inner in fields.items():
        kind, _, name = key.partition(":")
        if kind not in ("f", "k"):
            continue
        wanted, value, default = (_select_field(key, each) for each in (declared, live, defaults))
        if wanted is not _ABSENT:
            yield from (f"{name}.{path}" for path in undeclared(inner, wanted, value, default))
        elif default is _ABSENT or value != default:
            yield name


def _select_field(key: str, parent: Any) -> Any:
    """A key `f:NAME` is a field; `k:{…}` is the list item with these values, in JSON."""
    kind, _, name = key.partition(":")
    if kind == "f":
        return parent.get(name, _ABSENT) if isinstance(parent, dict) else _ABSENT
    values, items = json.loads(name).items(), parent if isinstance(parent, list) else ()
    return next((item for item in items if isinstance(item, dict) and values <= item.items()), _ABSENT)


def changed_fields(current: Any, wanted: Any, path: str = "") -> list[str]:
    """The paths of all values that differ, such as `spec.ports[0].port`, without the values."""
    if isinstance(current, dict) and isinstance(wanted, dict):
        keys = sorted({*current, *wanted})
        pairs = [(f"{path}.{key}" if path else key, current.get(key), wanted.get(key)) for key in keys]
    elif isinstance(current, list) and isinstance(wanted, list) and len(current) == len(wanted):
        pairs = [(f"{path}[{index}]", *pair) for index, pair in enumerate(zip(current, wanted, strict=True))]
    else:
        return [path] if current != wanted else []
    return [field for name, here, there in pairs for field in changed_fields(here, there, name)]


def unready_nodes(nodes: list[Any], names: set[str]) -> dict[str, str]:
    """The nodes in `names` that are not Ready, with the Ready condition of each node."""
    conditions = {node.metadata.name: ready_condition(node) for node in nodes}
    return {name: conditions.get(name, "absent") for name in sorted(names) if conditions.get(name) != "True"}


def nodes_under_pressure(nodes: list[Any], names: set[str]) -> dict[str, str]:
    """The nodes in `names` that accept no Pods because of disk, memory or PID pressure, with these conditions."""
    pressures = {}
    for node in nodes:
        reasons = [c.type for c in node.status.conditions or [] if c.type.endswith("Pressure") and c.status == "True"]
        if reasons and node.metadata.name in names:
            pressures[node.metadata.name] = " and ".join(reasons)
    return pressures


def ready_condition(node: Any) -> str:
    """`True`, `False` or `Unknown`: the Ready condition of one node."""
    return next((str(c.status) for c in node.status.conditions or [] if c.type == "Ready"), "Unknown")


def unready_workloads(apps: client.AppsV1Api, namespace: str) -> Iterator[str]:
    """Deployments and DaemonSets of `namespace` that lack Pods, as `kind/name 1 of 5`."""
    for deployment in apps.list_namespaced_deployment(namespace, _request_timeout=REQUEST_TIMEOUT_S).items:
        ready, wanted = deployment.status.ready_replicas or 0, deployment.spec.replicas
        if ready < wanted or (deployment.status.observed_generation or 0) < deployment.metadata.generation:
            yield f"deployment/{deployment.metadata.name} {ready} of {wanted}"
    for daemons in apps.list_namespaced_daemon_set(namespace, _request_timeout=REQUEST_TIMEOUT_S).items:
        ready, wanted = daemons.status.number_ready or 0, daemons.status.desired_number_scheduled
        current = (daemons.status.observed_generation or 0) >= daemons.metadata.generation
        if not wanted or ready < wanted or not current:
            yield f"daemonset/{daemons.metadata.name} {ready} of {wanted}"
