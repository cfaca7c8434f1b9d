"""Settings that drills have shown to do harm (docs/concepts/findings.md), looked for in an existing site."""

from collections.abc import Iterator

from clients.kubeconfig import Item
from environments.site import ExistingSite
from existing.cluster.addresses import read_l2_lease
from existing.cluster.disruption import is_lifted_by_operator, list_budgets
from existing.cluster.facts import PartKind, Remedy, SiteFacts
from existing.cluster.kubectl import build_patch
from existing.cluster.objects import ClusterObjects, get_name, has_image
from existing.cluster.parts import PartCollector
from existing.cluster.patches import Patcher

FLANNEL = "/run/flannel"


def list_pitfalls(objects: ClusterObjects, site: ExistingSite, facts: SiteFacts) -> tuple[Remedy, ...]:
    """Each with its remedy."""
    speakers = {owner: pods[0] for owner, pods in objects.groups.items() if has_image(pods[0], "metallb.speaker")}
    patcher = Patcher(site, facts)
    remedies = (
        *_check_mounts(objects, site, facts),
        *_check_budgets(objects, site),
        *_check_traffic_policy(objects, site, facts),
        _check_resolver(objects, patcher),
        *(remedy for owner, pod in speakers.items() for remedy in _check_speaker(objects, patcher, owner, pod)),
    )
    return tuple(filter(None, remedies))


def _check_mounts(objects: ClusterObjects, site: ExistingSite, facts: SiteFacts) -> Iterator[Remedy]:
    volumes = [one for one in facts.workload.volumes if facts.is_wordpress and not one.is_read_only]
    for volume in (one for one in volumes if one.server and one.protocol == "NFS" and one.bound_to):
        spec = objects.find("v1", "persistentvolumes", volume.bound_to).get("spec", {})
        if spec and "sync" not in (options := spec.get("mountOptions", [])):
            patch = {"spec": {"mountOptions": [*(one for one in options if one != "async"), "sync"]}}
            yield Remedy(
                change=f"Mount {volume.name} with the option sync",
                commands=(build_patch(site, f"/pv/{volume.bound_to}", patch),),
                gain="WordPress no longer confirms uploads that a full file server has lost.",
                price="Writes are slower. It applies to Pods that start afterwards.",
            )


def _check_budgets(objects: ClusterObjects, site: ExistingSite) -> Iterator[Remedy]:
    for budget in list_budgets(objects):
        status, name = budget.get("status", {}), get_name(budget)
        is_managed = budget["metadata"].get("ownerReferences") or is_lifted_by_operator(budget)
        if not is_managed and 0 < status.get("expectedPods", 0) <= status.get("desiredHealthy", 0):
            patch = {"spec": {"minAvailable": None, "maxUnavailable": 1}}
            yield Remedy(
                change=f"Let the disruption budget {name} permit one eviction",
                commands=(build_patch(site, name.replace("/", "/pdb/"), patch, "merge"),),
                gain="A drain of its nodes ends; now it waits forever.",
                price="One of its Pods is missing during a drain.",
            )


def _check_traffic_policy(objects: ClusterObjects, site: ExistingSite, facts: SiteFacts) -> Iterator[Remedy]:
    """Cilium also announces from a node without a Pod, which then drops all requests (cilium/cilium#27800)."""
    owners = (part.mobility.owner for part in facts.parts if part.mobility)
    for name in dict.fromkeys(name for owner in owners for name in objects.services_of.get(owner, [])):
        if objects.services[name]["spec"].get("externalTrafficPolicy") == "Local" and read_l2_lease(objects, name):
            yield Remedy(
                change=f"Give {name} the externalTrafficPolicy Cluster; Cilium's announcements do not work with Local",
                commands=(
                    build_patch(site, name.replace("/", "/service/"), {"spec": {"externalTrafficPolicy": "Cluster"}}),
                ),
                gain="The address also works when it moves to a node without one of its Pods.",
                price="The Pods no longer see the addresses of visitors.",
            )


def _check_resolver(objects: ClusterObjects, patcher: Patcher) -> Remedy | None:
    name = patcher.facts.workload.name
    part = next(one for one in patcher.facts.parts if one.kind is PartKind.WORKLOAD)
    options = objects.groups[name][0]["spec"].get("dnsConfig", {}).get("options", []) if part.mobility else None
    if options is None or "timeout" in (option["name"] for option in options):
        return None
    remedy = Remedy(
        change=f"Give {name} a short DNS timeout",
        gain="A query that goes to a lost DNS server delays a page by 1 s instead of 5 s.",
        price="A name server that needs more than 1 s is asked again.",
    )
    return patcher.change(part, remedy, {"dnsConfig": {"options": [*options, {"name": "timeout", "value": "1"}]}})


def _check_speaker(objects: ClusterObjects, patcher: Patcher, owner: str, pod: Item) -> Iterator[Remedy | None]:
    part = PartCollector(objects).add_pods(PartKind.SERVICE, owner, objects.groups[owner])
    container = next(one for one in pod["spec"]["containers"] if "speaker" in one["image"])
    if "cpu" not in container.get("resources", {}).get("requests", {}):
        request = {"name": container.get("name"), "resources": {"requests": {"cpu": "100m"}}}
        remedy = Remedy(
            change="Request CPU time for MetalLB's speakers",
            gain="A busy node keeps the site's address.",
            price="A tenth of a core on each node. The address moves during the change.",
        )
        yield patcher.change(part, remedy, {"containers": [request]})
    if any(has_image(one, "flannel") for one in objects.pods) and FLANNEL not in str(pod["spec"].get("volumes")):
        wait = {
            "name": "wait-for-flannel",
            "image": "busybox:1.36",
            "command": ["sh", "-c", f"until test -e {FLANNEL}/subnet.env; do sleep 1; done"],
            "volumeMounts": [{"name": "flannel", "mountPath": FLANNEL, "readOnly": True}],
        }
        volume = {"name": "flannel", "hostPath": {"path": FLANNEL, "type": "DirectoryOrCreate"}}
        remedy = Remedy(
            change="Let MetalLB's speakers wait for flannel",
            gain="A node that boots does not take the site's address before it can reach the Pods.",
            price="One more image. The address moves during the change.",
        )
        yield patcher.change(part, remedy, {"initContainers": [wait], "volumes": [volume]})
