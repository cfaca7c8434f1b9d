"""The Services that the settings of a Pod name. Secrets are never read, so they may hide more."""

import re
from collections.abc import Iterator
from dataclasses import dataclass

from clients.kubeconfig import Item
from common.grouping import group_pairs
from existing.cluster.objects import (
    ClusterObjects,
    get_name,
    get_namespace,
    get_owner,
    list_containers,
    list_volume_sources,
    once_per_cluster,
    remove_kind,
)

HOST = re.compile(r"(?<![\w.-])(?<![^/\n]/)(?<!^/)[a-z0-9][a-z0-9.-]*(?![\w.-])", re.MULTILINE)
INJECTED = re.compile(r"\b([A-Z0-9_]+)_SERVICE_HOST\b")  # kubelet sets this variable for each Service
KEY = re.compile(r"""([\w.-]+)["']?\s*(?:[=:]|=>|\s)\s*["'\[\s]*(?:[\w.:-]+,\s*)*$""")
END_OF_VALUE = re.compile(r"""["'\]]*[ \t]*(?:[,;)}#]|$)|\s+\w+=""", re.MULTILINE)
NO_HOST = re.compile(
    r"(?i)((?<!host)(?<!server)(?<!service)(?<!host_)name|user|pass(word|wd)|db|database|schema|"
    r"type|driver|engine|client|id|app|namespace|bucket|mode|role|label|title|icon)$"
)
STORE = re.compile(r"(?i)(?<![a-z])(db|dsn|jdbc|pg)(?![a-z])|dbhost|pghost|database|postgres|mysql|mariadb|mongo")
ADDRESS = re.compile(r"(?i)(host(name)?s?|ur[il]s?|dsn|addr(ess)?|endpoints?|servers?|connection_*(string)?)(_file)?$")
KEYS_ONLY = re.compile(r"(?i)tls|ssl|cert|(?<![a-z])ca(?![a-z])|token|passw|ssh|jwt")  # in the name of a mounted Secret
NO_PROXY = re.compile(r"(?im)(no[_-]?proxy|non[_.-]?proxy[_.-]?hosts).*$")  # hosts that are only exempt from a proxy
CONTEXT_MAX = 120  # characters before a host


@dataclass(frozen=True)
class Reference:
    """A host in a setting. That may call it a database, be a URL for HTTP, or be in a mounted ConfigMap."""

    host: str
    is_database: bool = False
    is_web: bool = False
    is_in_file: bool = False


@once_per_cluster
def list_references(objects: ClusterObjects, owner: str) -> list[Reference]:
    """What the Pods of a workload name: Services, their members, nodes' addresses, and any other host in a URL."""
    pod, namespace = objects.groups[owner][0], owner.partition("/")[0]
    options = INJECTED.sub(lambda name: f"//{name[1].lower().replace('_', '-')}", objects.read_options(pod))
    references = [
        *find_references(objects, options, namespace),
        *find_references(objects, objects.read_files(pod), namespace, is_in_file=True),
        *_list_operator_secrets(objects, pod),
    ]
    return list(dict.fromkeys(references))


def find_references(
    objects: ClusterObjects, text: str, namespace: str, *, is_in_file: bool = False
) -> Iterator[Reference]:
    """A Service of the own namespace may be called `app` or `web`; such a word counts only where a host can stand."""
    text = NO_PROXY.sub("", text) if "proxy" in text.lower() else text
    for match in HOST.finditer(text):
        host, is_in_url = match[0].rstrip("."), text.endswith("//", 0, match.start())
        is_member = "." in host and objects.find_service(host.partition(".")[2], namespace)
        is_node = "." in host and host in objects.node_names
        if not (is_in_url or is_member or is_node or objects.find_service(host, namespace)):
            continue
        before = text[max(0, match.start() - CONTEXT_MAX) : match.start()].rpartition("\n")[2]
        is_marked = "." in host or before.endswith(("//", "@")) or re.match(r":\d", text[match.end() : match.end() + 2])
        key = KEY.search(before)
        if is_marked or (key and not NO_HOST.search(key[1]) and END_OF_VALUE.match(text, match.end())):
            is_web = bool(re.search(r"(https?|wss?)://(\S*@)?$", before))
            yield Reference(host, bool(STORE.search(before)) and not is_web, is_web, is_in_file)


def _list_operator_secrets(objects: ClusterObjects, pod: Item) -> Iterator[Reference]:
    """CloudNativePG puts the address `NAME-rw` into the Secret `NAME-app`."""
    for container in list_containers(pod):
        sources = [one.get("valueFrom", {}).get("secretKeyRef", {}) for one in container.get("env", [])]
        sources = [one for one in sources if ADDRESS.search(one.get("key", ""))]
        for source in (*sources, *(one.get("secretRef", {}) for one in container.get("envFrom", []))):
            host = f"{source.get('name', '').removesuffix('-app')}-rw"
            if objects.find_service(host, get_namespace(pod)):
                yield Reference(host, is_database=True)


def list_secret_addresses(pod: Item) -> list[str]:
    """The variables that, by their names, have an address from a Secret."""
    variables = (one for container in list_containers(pod) for one in container.get("env", []))
    return [
        one["name"]
        for one in variables
        if ADDRESS.search(one["name"]) and ("secretKeyRef" in one.get("valueFrom", {}) or one["name"].endswith("_FILE"))
    ]


def has_secret_settings(pod: Item) -> bool:
    """Whether it gets a whole Secret, as variables or as files, that may name a Service."""
    sources = list_volume_sources(pod)
    files = [one["secret"].get("secretName") or one["secret"].get("name", "") for one in sources if "secret" in one]
    has_variables = any(
        "secretRef" in one for container in list_containers(pod) for one in container.get("envFrom", [])
    )
    return has_variables or any(not KEYS_ONLY.search(name) for name in files)


def list_secret_names(pod: Item) -> set[str]:
    """The Secrets from which it gets variables or files."""
    containers = list_containers(pod)
    sources = [one.get("secret", {}) for one in list_volume_sources(pod)]
    sources += [one.get("secretRef", {}) for container in containers for one in container.get("envFrom", [])]
    sources += [one.get("valueFrom", {}).get("secretKeyRef", {}) for own in containers for one in own.get("env", [])]
    return {name for one in sources if (name := one.get("secretName") or one.get("name"))}


def resolve_members(objects: ClusterObjects, client: str, host: str) -> tuple[str, list[Item] | None]:
    """As `ClusterObjects.resolve`. A client that names several Pods of a headless Service uses all of these."""
    namespace = client.partition("/")[0]
    name, pods = objects.resolve(host, namespace)
    if not pods or client not in objects.groups or objects.find_service(host, namespace):
        return name, pods
    hosts = [one.host for one in list_references(objects, client) if not objects.find_service(one.host, namespace)]
    named = (objects.resolve(one, namespace) for one in (host, *hosts))
    members = {get_name(pod): pod for key, own in named if key == name for pod in own or []}
    return (remove_kind(get_owner(pods[0])), list(members.values())) if len(members) > 1 else (name, pods)


def list_named_services(objects: ClusterObjects, owner: str) -> list[str]:
    """As `NAMESPACE/NAME`."""
    namespace = owner.partition("/")[0]
    services = (objects.find_service(one.host, namespace) for one in list_references(objects, owner))
    return list(dict.fromkeys(filter(None, services)))


@once_per_cluster
def index_clients(objects: ClusterObjects) -> dict[str, list[str]]:
    """The workloads that name each Service."""
    return group_pairs((service, owner) for owner in objects.groups for service in list_named_services(objects, owner))
