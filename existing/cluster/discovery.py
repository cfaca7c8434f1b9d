"""Asks a cluster what a site consists of, and Proxmox VE which VM each machine is."""

import re
from collections.abc import Sequence
from urllib.parse import urlsplit

from clients.kubeconfig import SYSTEM_NAMESPACE, ClusterReader, Item
from clients.proxmox import ProxmoxClient
from environments.roles import Role
from environments.site import KEY, ExistingSite, SiteMachine
from existing.cluster.applications import find_routed_workloads, list_applications
from existing.cluster.database import LOOPBACK, add_database, find_database_host, is_voting, read_database_host
from existing.cluster.dependencies import Dependencies, is_address
from existing.cluster.entrance import Entrance
from existing.cluster.facts import Part, PartKind, Pods, SiteFacts, Unknown
from existing.cluster.machines import SiteUnclear, list_machines, list_managed, match_vms
from existing.cluster.needs import describe_need, list_registries
from existing.cluster.objects import (
    CONTROL_PLANE_LABELS,
    MICROK8S_SERVER,
    ClusterObjects,
    count_wanted,
    explain_failed_reads,
    get_labels,
    get_owner,
    has_image,
    list_nodes,
    list_unready,
    mentions,
    once_per_cluster,
    remove_port,
)
from existing.cluster.parts import PartCollector
from existing.cluster.pitfalls import list_pitfalls
from existing.cluster.products import etcd
from existing.cluster.products.programs import PROXIES, WORDPRESS, recognise, runs
from existing.cluster.risks import list_risks
from existing.cluster.routes import list_published_workloads
from existing.cluster.scheduling.nodes import TOLERATION_S, list_down_nodes, read_toleration_s
from existing.cluster.scheduling.rescheduler import create_rescheduler
from existing.cluster.timing import read_timers
from existing.cluster.volumes import read_volume

LISTED_MAX = 5  # workloads in an error
SIGNS_OF_WORDPRESS = r"wordpress|wp-content|\bWP_(HOME|ENV|SITEURL)\b"


def discover(site: ExistingSite, cluster: ClusterReader, hypervisor: ProxmoxClient | None) -> SiteFacts:
    """Read the site; raises SiteUnclear, ClusterUnreadable and HypervisorError."""
    identity, objects = cluster.read(SYSTEM_NAMESPACE)["metadata"]["uid"], ClusterObjects(cluster)
    machines = list_machines(site, objects.nodes)
    name = _choose_workload(site, objects)
    if hypervisor:
        uuids = {node["metadata"]["name"]: node["status"]["nodeInfo"].get("systemUUID", "") for node in objects.nodes}
        machines = match_vms(site, machines, uuids, hypervisor)
    facts = describe_workload(objects, site, name, machines)
    more = {
        "identity": identity,
        "managed": list_managed(machines, hypervisor) if hypervisor else (),
        "hypervisor_node": hypervisor.description.node if hypervisor else "",
        "risks": list_risks(objects, site, facts),
    }
    facts = facts.model_copy(update=more)
    pitfalls = list_pitfalls(objects, site, facts)
    return facts.model_copy(update={"pitfalls": pitfalls, "unread": (*objects.unread.items(),)})


def describe_workload(
    objects: ClusterObjects, site: ExistingSite, name: str, machines: Sequence[SiteMachine], *, is_given: bool = True
) -> SiteFacts:
    """The parts of the site whose workload is `name`, without its risks. `is_given`: the owner has named its URL."""
    pods = objects.groups.get(name, [])
    template = {
        "metadata": {},
        **(objects.workloads[name]["spec"]["template"] if name in objects.workloads else pods[0]),
    }
    containers = template["spec"]["containers"]
    container = next((one for one in containers if recognise(one) is WORDPRESS), containers[0])
    is_wordpress = not site.site.probe and _is_wordpress(site, template)
    host = remove_port(site.site.database or "")
    host = host or read_database_host(objects, name.partition("/")[0], container, is_wordpress=is_wordpress)
    host = host or find_database_host(objects, name)

    collector = PartCollector(objects)
    workload = collector.add_pods(
        PartKind.WORKLOAD, name, pods, needs_majority=is_voting(pods) and "/deployment/" not in name
    )
    if host or is_wordpress:
        collector.link(workload, add_database(collector, host, workload))
    entrance = Entrance(collector, workload, urlsplit(site.site.base).hostname or "", is_given=is_given)
    entrance.add_parts()
    dependencies = Dependencies(collector, workload, site.optional_services)
    dependencies.add_parts(entrance.doubtful)
    is_on_the_way = any(part.kind in (PartKind.TUNNEL, PartKind.PROXY) for part in collector.parts.values())
    needs_dns = dependencies.uses_names or is_on_the_way or (not is_address(host) if host else is_wordpress)
    dns_pods = objects.select({"k8s-app": "kube-dns"}) or objects.select({"k8s-app": "coredns"})
    if needs_dns or is_wordpress:
        collector.link(workload, collector.add_pods(PartKind.DNS, "CoreDNS", dns_pods))
    if dns_pods and not (needs_dns or dependencies.is_settled) and (collector.suspects or not host):
        collector.suspect(get_owner(dns_pods[0]), dns_pods)
    dependencies.ask()
    _add_control_plane(collector, machines)

    parts = sorted(collector.parts.values(), key=lambda part: list(PartKind).index(part.kind))
    toleration_s = read_toleration_s(template["spec"])
    facts = SiteFacts(
        **_describe_cluster(objects),
        identity="",
        context=site.context or "",
        machines=tuple(machines),
        workload=workload.pods,
        replicas=count_wanted(objects.workloads[name]) if name in objects.workloads else len(pods),
        image=container["image"],
        is_wordpress=is_wordpress,
        database_host=host,
        database=next((part.pods for part in parts if part.kind is PartKind.DATABASE and part.nodes), None),
        dns=Pods(name="CoreDNS", nodes=list_nodes(dns_pods)),
        needs_dns=needs_dns,
        wordpress_volumes=_list_own_volumes(objects, pods) if is_wordpress and host not in ("", *LOOPBACK) else (),
        toleration_s=TOLERATION_S if toleration_s is None else toleration_s,
        shared_volumes=site.shared_volumes,
        parts=tuple(parts),
        announcements=tuple(entrance.announcements),
        unexamined=tuple(collector.unexamined),
        possible_needs=tuple(describe_need(objects, one) for one in collector.suspects.values()),
        registries=list_registries(objects, parts),
        questions=tuple(dict.fromkeys(collector.questions)),
    )
    unknowns = [*collector.unknowns, *(Unknown(text=text) for text in objects.describe_unread())]
    return facts.model_copy(update={"unknowns": tuple(unknowns)})


def _is_wordpress(site: ExistingSite, template: Item) -> bool:
    has_signs = site.site.workload and mentions(template, SIGNS_OF_WORDPRESS)
    return bool(site.site.user or runs(template, WORDPRESS) or has_signs)


@once_per_cluster
def _describe_cluster(objects: ClusterObjects) -> Item:
    """The facts that all its applications share."""
    info, server, timers = objects.nodes[0]["status"]["nodeInfo"], objects.reader.server, read_timers(objects)
    system, api_host = f"{info['kubeletVersion']} {info.get('osImage')}", urlsplit(server).hostname or ""
    system += " MicroK8s" * any(MICROK8S_SERVER in get_labels(node) for node in objects.nodes)
    talos = re.search(r"Talos \(v1\.(\d+)", system)
    return {
        "distribution": next((one for one in ("k3s", "rke2", "Talos", "MicroK8s") if one in system), "Kubernetes"),
        "talos_minor": int(talos[1]) if talos else 0,
        "version": info["kubeletVersion"].removeprefix("v").partition("+")[0],
        "server": server,
        "api_node": objects.node_names.get(api_host, ""),
        "api_is_local": api_host in LOOPBACK,
        "node_grace_s": timers.grace.length_s,
        "timers": timers,
        "scheduler": create_rescheduler(objects),
        "down": tuple(sorted(list_down_nodes(objects))),
        "unready": tuple(list_unready(objects.workloads)),
        "cordoned": tuple(
            node["metadata"]["name"] for node in objects.nodes if node.get("spec", {}).get("unschedulable")
        ),
    }


def _list_own_volumes(objects: ClusterObjects, pods: Sequence[Item]) -> tuple[str, ...]:
    """Those of WordPress itself, and not of a sidecar."""
    volumes = [
        volume
        for pod in pods[:1]
        for container in [one for one in pod["spec"]["containers"] if recognise(one) is WORDPRESS]
        or pod["spec"]["containers"][:1]
        for mount in container.get("volumeMounts", [])
        if (volume := read_volume(objects, pod, mount))
    ]
    return tuple(volume.name for volume in volumes)


def _add_control_plane(collector: PartCollector, machines: Sequence[SiteMachine]) -> None:
    """Where etcd is not visible, each control-plane node is taken to run a member."""
    nodes = tuple(machine.name for machine in machines if machine.role == Role.CONTROL_PLANE)
    members = etcd.list_members(collector.objects)
    if len(nodes) > 1 and not members:
        collector.unexamined.append("the members of etcd: a node that is Ready counts as a healthy one")
    roles = CONTROL_PLANE_LABELS - {etcd.ROLE}
    servers = tuple(node["metadata"]["name"] for node in collector.objects.nodes if roles & {*get_labels(node)})
    api = Part(kind=PartKind.CONTROL_PLANE, name="the API", nodes=servers, member="server", is_stuck=True)
    store = {"name": "etcd", "nodes": members or nodes, "member": "member", "needs_majority": True}
    if nodes:
        collector.link(api, collector.add(api.model_copy(update=store)))


def _choose_workload(site: ExistingSite, objects: ClusterObjects) -> str:
    """The one of the file; or that behind the route of its URL; or the only WordPress."""
    if site.site.workload in objects.workloads:
        return str(site.site.workload)
    running = [name for name, item in objects.workloads.items() if "/daemonset/" not in name and count_wanted(item)]
    blogs = [name for name in running if runs(objects.workloads[name]["spec"]["template"], WORDPRESS)]
    routed, is_own_route = find_routed_workloads(objects, site.site.base)
    if not (is_own_route or site.site.workload) and (failure := explain_failed_reads(objects.unread.items())):
        raise SiteUnclear(KEY, f"it is unknown where site.url leads: {failure}")
    if len(routed) == 1 and routed[0] not in blogs and _may_hide_wordpress(site, objects, routed[0]):
        unrouted = [name for name in blogs if name not in list_published_workloads(objects)]
        routed = [
            name for name in unrouted if site.site.user or name.split("/")[0] == routed[0].split("/")[0]
        ] or routed
    choices = routed if is_own_route and routed else blogs or routed
    if len(choices) == 1 and not site.site.workload:
        return choices[0]
    problem = f"site.url may lead to {len(choices)} workloads" if choices else "no route of site.url was found"
    if site.site.workload:
        problem = f"the cluster has no {site.site.workload}"
    elif not choices and (unread := objects.describe_unread()):
        problem += f", and it may be in {unread[0]}"
    published = [one.workload for one in list_applications(objects) if one.workload in running]
    choices = choices or published or sorted(running, key=lambda name: name.startswith("kube-"))
    lines = tuple(f'site.workload = "{name}"' for name in choices[:LISTED_MAX])
    raise SiteUnclear("site.workload", f"{problem}; add a line that names the site's{', such as' * bool(lines)}", lines)


def _may_hide_wordpress(site: ExistingSite, objects: ClusterObjects, workload: str) -> bool:
    """A web server may have the name of its backend in its image."""
    return bool(site.site.user) or any(has_image(pod, PROXIES) for pod in objects.groups.get(workload, [])[:1])
