"""Finds a site's database: from the variables of its Pods, through aliases and proxies, to the servers."""

import re
from collections.abc import Sequence

from clients.kubeconfig import Item
from common.grouping import group_pairs
from existing.cluster.annotations import MEMBERS_NEEDED
from existing.cluster.facts import Part, PartKind, Question
from existing.cluster.objects import (
    ClusterObjects,
    get_labels,
    get_namespace,
    get_owner,
    has_image,
    list_nodes,
    mentions,
    once_per_cluster,
    remove_kind,
    remove_port,
)
from existing.cluster.parts import PartCollector
from existing.cluster.products import primaries
from existing.cluster.products.programs import (
    DATABASE_PROXIES,
    DATABASE_VARIABLES,
    INDEPENDENT,
    MYSQL,
    has_voting_members,
    is_store,
)
from existing.cluster.references import (
    has_secret_settings,
    list_named_services,
    list_references,
    list_secret_addresses,
    resolve_members,
)
from existing.cluster.releases import get_release
from existing.cluster.volumes import list_volumes

DEFAULT_HOST = "mysql"  # of the official image
LOOPBACK = ("localhost", "127.0.0.1", "::1")
CLUSTER_LABELS = ("app.kubernetes.io/instance", "mysql.oracle.com/cluster", "cnpg.io/cluster", "cluster-name")
VARIABLE = re.compile(r"(?i)(.*_)?(db|database|pg|postgres\w*|mysql|mariadb|mongo\w*)_*(host(name)?|ur[il]|dsn)")
OFFERED_MAX = 3


def read_database_host(objects: ClusterObjects, namespace: str, container: Item, *, is_wordpress: bool = True) -> str:
    """Without its port; empty if it is in a Secret, which haproof does not read, or in a file."""
    values = objects.read_variables(namespace, container)
    may_be_set = container.get("envFrom") or any(name.startswith(DATABASE_VARIABLES) for name in values)
    has_default = is_wordpress and f"{namespace}/{DEFAULT_HOST}" in objects.services and not may_be_set
    names = (*DATABASE_VARIABLES, "DB_HOST", *filter(VARIABLE.fullmatch, values))
    addresses = [values[name] for name in names if not values.get(name, "/").startswith(("/", "file:", "sqlite"))]
    address = next(filter(None, addresses), DEFAULT_HOST if has_default else "")
    return "" if "$(" in address.rpartition("@")[2].partition(":")[0] else remove_port(address)


def find_database_host(objects: ClusterObjects, workload: str) -> str:
    """The first Service that a setting of any kind calls a database, or else that of its release; empty if none is."""
    namespace = workload.partition("/")[0]
    for reference in list_references(objects, workload) if workload in objects.groups else ():
        name, pods = objects.resolve(reference.host, namespace)
        is_own = not reference.is_in_file or name.startswith(f"{namespace}/")
        if reference.is_database and is_own and pods and get_owner(pods[0]) != workload:
            return reference.host
    return _find_own_database(objects, workload) if workload in objects.groups else ""


def _find_own_database(objects: ClusterObjects, workload: str) -> str:
    """A workload with settings in a Secret uses the only database that was installed with it."""
    pod = objects.groups[workload][0]
    own = _index_databases(objects).get(get_release(pod), []) if get_release(pod) else []
    if len(own) != 1 or own == [workload] or not (has_secret_settings(pod) or list_secret_addresses(pod)):
        return ""
    services = sorted(
        objects.services_of[own[0]],
        key=lambda one: (objects.services[one]["spec"].get("clusterIP") == "None", len(one)),
    )
    return services[0].partition("/")[2]


@once_per_cluster
def _index_databases(objects: ClusterObjects) -> dict[str, list[str]]:
    """The workloads of known database servers that have a Service, by their release."""
    pods = {owner: objects.groups[owner][0] for owner in objects.services_of}
    return group_pairs((get_release(pod), owner) for owner, pod in pods.items() if is_store(pod))


def add_database(collector: PartCollector, host: str, workload: Part) -> Part:
    """Add the parts behind `host`; returns the one to which the site connects."""
    objects, namespace = collector.objects, workload.name.partition("/")[0]
    if not host:
        return _add_unknown(collector, "the Pods do not show where the database is", namespace)
    if host in LOOPBACK:
        return _add_sidecar(collector, host, workload)
    name, pods = resolve_members(objects, workload.name, host)
    if pods is None:
        return collector.add(Part(kind=PartKind.DATABASE, name=name, address=name))
    return add_server(collector, PartKind.DATABASE, name, pods)


def add_server(collector: PartCollector, kind: PartKind, name: str, pods: Sequence[Item]) -> Part:
    """Add the Service `name`. If it is a proxy, or a database without data of its own, also what is behind it."""
    objects, is_database = collector.objects, kind is PartKind.DATABASE
    is_proxy = bool(pods) and all(map(_is_proxy, pods))
    may_be_proxy = is_proxy or (is_database and pods and not _keeps_data(objects, pods[0]))
    servers = _find_servers(objects, pods[0]) if may_be_proxy else []
    if servers or (is_proxy and is_database):
        proxy = collector.add_pods(PartKind.DATABASE_PROXY if is_database else kind, name, pods)
        if servers:
            return collector.link(proxy, _add_members(collector, kind, remove_kind(get_owner(servers[0])), servers))
        reason = f"{name} is a proxy, and the database behind it is unknown"
        return collector.link(proxy, _add_unknown(collector, reason, name.partition("/")[0]))
    if may_be_proxy and is_database:
        collector.doubt(f"whether {name}, which has no volume, is a proxy of another database")
    return _add_members(collector, kind, name, [pod for pod in pods if is_store(pod)] or pods)


def _add_sidecar(collector: PartCollector, host: str, workload: Part) -> Part:
    objects, namespace = collector.objects, workload.name.partition("/")[0]
    if not any(map(is_store, objects.groups.get(workload.name, []))):
        return _add_unknown(collector, f"the database behind {host} is unknown", namespace)
    flaw = f"each Pod of {workload.name} has a database of its own" if len(workload.nodes) > 1 else ""
    sidecar = {"kind": PartKind.DATABASE, "name": "in the site's Pods", "flaw": flaw, "is_vital": bool(flaw)}
    return collector.add(workload.model_copy(update=sidecar))


def _is_proxy(pod: Item) -> bool:
    """Percona has released its proxies as tags of its operator's image."""
    return (has_image(pod, DATABASE_PROXIES) or mentions(pod, "haproxy|proxysql")) and not is_store(pod)


def _keeps_data(objects: ClusterObjects, pod: Item) -> bool:
    return is_store(pod) or any(not volume.is_read_only for volume in list_volumes(objects, [pod]))


def _add_members(collector: PartCollector, kind: PartKind, name: str, pods: Sequence[Item]) -> Part:
    """A Service that selects one of several members leads to their primary."""
    objects = collector.objects
    members = objects.groups[get_owner(pods[0])] if pods else []
    is_selected = len(pods) == 1 < len(members) and list(pods) == objects.list_backends(name)
    labelled = [pod for pod in pods if primaries.is_primary(pod)] if len(pods) > 1 else []
    primary = pods[0] if is_selected else labelled[0] if len(labelled) == 1 else None
    pods = members if is_selected else pods
    votes = is_voting(pods)
    is_assumed = not (votes or primary) and _has_own_data_in_each_pod(objects, pods)
    part = collector.add_pods(kind, name, pods, needs_majority=votes or is_assumed)
    if kind is PartKind.DATABASE and not all(map(is_store, pods)):
        collector.unexamined.append(f"where {name} keeps its data: haproof does not know its image")
    if primary:
        return _add_failover(collector, part, primary)
    if is_assumed and not part.members_needed:
        collector.doubt(f"whether the {len(pods)} Pods of {name} have the same data", list_nodes(pods))
        instruction = f"Say how many of the {len(pods)} Pods of {name} have to run"
        question = Question(
            target=get_owner(pods[0]), annotation=MEMBERS_NEEDED, value=str(len(pods) // 2 + 1), instruction=instruction
        )
        collector.questions.append(question)
    return part


def is_voting(pods: Sequence[Item]) -> bool:
    """Whether they are the members of a store that is known to need their majority."""
    return len(pods) > 1 and has_voting_members(pods[0]) and not has_image(pods[0], DATABASE_PROXIES)


def _has_own_data_in_each_pod(objects: ClusterObjects, pods: Sequence[Item]) -> bool:
    """Pods that only share a volume are no members of a store."""
    if len(pods) < 2 or has_image(pods[0], INDEPENDENT):
        return False
    first, second = ({one for one in list_volumes(objects, [pod]) if not one.is_read_only} for pod in pods[:2])
    return is_store(pods[0]) or first != second or any(one.is_on_each_node for one in first)


def _add_failover(collector: PartCollector, part: Part, primary: Item) -> Part:
    takeover, operator = primaries.find_failover(collector.objects, primary)
    if not takeover.steps:
        collector.unexamined.append(f"whether {part.name}, one primary of {len(part.nodes)}, moves to another member")
    if operator:
        key = collector.add_pods(PartKind.OPERATOR, operator, collector.objects.groups[operator]).key
        takeover = takeover.model_copy(update={"operator": key})
    return collector.change(part, primary=primary["spec"]["nodeName"], takeover=takeover)


def _find_servers(objects: ClusterObjects, proxy: Item) -> list[Item]:
    """Those that the proxy's settings name, or else those of its release."""
    named = {
        get_owner(pod) for name in list_named_services(objects, get_owner(proxy)) for pod in objects.list_backends(name)
    }
    labels = {(key, value) for key, value in get_labels(proxy).items() if key in CLUSTER_LABELS}
    release = remove_kind(get_owner(proxy)).rpartition("-")[0]

    def is_related(owner: str) -> bool:
        name, pod = remove_kind(owner), objects.groups[owner][0]
        is_namesake = "/" in release and release in (name, name.rpartition("-")[0])
        return is_namesake or (get_namespace(pod) == get_namespace(proxy) and bool(labels & get_labels(pod).items()))

    stores = [owner for owner in _list_stores(objects) if owner != get_owner(proxy)]
    owners = [owner for owner in stores if owner in named] or list(filter(is_related, stores))
    known = [owner for owner in owners if is_store(objects.groups[owner][0])]
    return [pod for owner in known or owners for pod in objects.groups[owner]]


@once_per_cluster
def _list_stores(objects: ClusterObjects) -> list[str]:
    """Workloads that may be database servers: known ones, and those whose Pods each have a volume of their own."""
    return [
        owner
        for owner, (pod, *_) in objects.groups.items()
        if is_store(pod) or ("/deployment/" not in owner and "/daemonset/" not in owner and _keeps_data(objects, pod))
    ]


def _add_unknown(collector: PartCollector, reason: str, namespace: str) -> Part:
    services = [
        name.split("/")
        for name, service in collector.objects.services.items()
        if any(port.get("port") == MYSQL.port for port in service["spec"].get("ports", []))
        and not any(map(_is_proxy, collector.objects.list_backends(name)))
    ]
    hosts = [f'"{name}.{its}"' for its, name in sorted(services, key=lambda one: one[0] != namespace)[:OFFERED_MAX]]
    text = f"{reason}; name its host in site.database{', such as ' * bool(hosts)}{' or '.join(hosts)}"
    return collector.add(Part(kind=PartKind.DATABASE, name="unknown", unknown=text, flaw=text))
