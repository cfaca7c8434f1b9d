"""Promises that the design of a target cannot keep even if all of its machines work, and those that it leaves out."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from certificate.promises import Promise
from common.text import join_words
from environments.backup_place import explain_site_device, list_site_devices
from environments.model import Environment
from environments.placement import explain_weak_design, list_needed_roles, select_managed
from environments.roles import Role

AVAILABILITY = "P3"  # the promise that a machine without a substitute breaks
OF_NAS = "M5"  # the promise that only a design with a NAS makes
THE_NAS = "the NAS"


@dataclass(frozen=True)
class Limit:
    """Why a promise fails by design, and the service whose longest outage in drills shows it, if any."""

    reason: str
    service: str


def mark_unbuilt(promises: Iterable[Promise], environment: Environment) -> tuple[Promise, ...]:
    """The promises as they apply to an environment: those that need a part which it does not declare are not built."""
    hypervisor = environment.hypervisor
    lacking = {
        **dict.fromkeys(("M1", OF_NAS), "" if hypervisor.hosts else "the target has one host (hypervisor.hosts)"),
        "M2": "" if hypervisor.shared_storage else "the target has no shared storage (hypervisor.shared_storage)",
    }
    return tuple(
        promise.model_copy(update={"built": False, "reason": reason})
        if (reason := lacking.get(promise.id))
        else promise
        for promise in promises
        if promise.id != OF_NAS or environment.nfs.server
    )


def list_shared_parts(environment: Environment) -> tuple[str, ...]:
    """What all hosts depend on and no drill cuts off, a sentence each; empty for one host."""
    if not environment.hypervisor.hosts:
        return ()
    names = join_words([machine.name for machine in select_managed(environment)])
    stops = f"{names} and the backups" if environment.nfs.server else f"{names} and the site"
    storage = f"The shared storage “{environment.hypervisor.shared_storage}”: without it, {stops} stop."
    nas = [f"The NAS at {server}, which has the site's files."] if (server := environment.nfs.server) else []
    return (
        *nas,
        *([storage] if names else []),
        "The switch and the router between the hosts, unless they are redundant.",
    )


def describe_page_cache(environment: Environment) -> str:
    """How a page cache changes the way of visitors, and what P4 is tested at; empty without one."""
    if not environment.page_cache:
        return ""
    names = join_words([machine.name for machine in environment.cache_machines])
    return (
        f"Visitors reach the replicas through a page cache on {names}, not through MetalLB. P4 is tested at MetalLB's "
        f"own address, {environment.service_address}. No cached page counts as a response of WordPress."
    )


def describe_nas(environment: Environment) -> str:
    """What no test shows about a NAS and about M5; empty without one."""
    nfs = environment.nfs
    if not nfs.server:
        return ""
    sentences = [
        f"The site's files are on {nfs.server}:{nfs.path}. No test shows whether it confirms writes before they are on "
        "its disks (async), or how long a failover of its own takes."
    ]
    if not environment.wordpress.test_shop:
        sentences.append("No order was placed: editors stand in for shoppers (wordpress.test_shop).")
    if environment.page_cache:
        sentences.append("A firewall between a LAN visitor and a lost cache may drop the reset of an open request.")
    return " ".join(sentences)


def find_design_limits(environment: Environment) -> Mapping[str, Limit]:
    """The limits of an environment, by the id of the promise."""
    workers = len(environment.with_role(Role.WORKER))
    limits = {
        "P1": Limit(_describe_control_plane_limit(environment), "api/write"),
        "P2": Limit("there is one worker" if workers == 1 else "", "vip"),
        AVAILABILITY: _find_availability_limit(environment),
        "M1": Limit("; ".join(explain_weak_design(environment)) if environment.hypervisor.hosts else "", "vip"),
        "P5": Limit("the database has one replica of its data" if environment.ndb.replicas == 1 else "", "sql"),
        "M3": Limit(_describe_backup_limit(environment), ""),
    }
    return {promise: limit for promise, limit in limits.items() if limit.reason}


def list_irreplaceable(environment: Environment) -> list[str]:
    """What WordPress needs and has no running peer: machines, whether or not Proxmox HA restarts them, and a NAS."""
    roles = {role for role in list_needed_roles(environment) if len(environment.with_role(role)) == 1}
    if environment.ndb.replicas == 1:
        roles.add(Role.NDB_DATA)
    if not (environment.edge or environment.page_cache):
        roles.discard(Role.TUNNEL)
    return [*(m.name for m in environment.machines if m.role in roles), *([THE_NAS] if environment.nfs.server else [])]


def describe_irreplaceable(names: Sequence[str]) -> str:
    """What the loss of any one of these machines means."""
    return f"without {join_words(names, 'or')}, WordPress is down until it is back"


def _find_availability_limit(environment: Environment) -> Limit:
    """The drills of this promise hit nodes of Kubernetes, so they do not show the outage of any other machine."""
    reasons = [describe_irreplaceable(names)] if (names := list_irreplaceable(environment)) else []
    if environment.wordpress.replicas == 1:
        return Limit("; ".join([*reasons, "the site has one replica"]), "vip")
    return Limit("".join(reasons), "")


def _describe_backup_limit(environment: Environment) -> str:
    """Why the site would not come back from an outside system; empty if it would."""
    if environment.backup is None:
        return "the file has no [backup], and backups of machines give no consistent database"
    why = explain_site_device(environment.backup.repository, list_site_devices(environment))
    return why and f"backup.repository {why}"


def _describe_control_plane_limit(environment: Environment) -> str:
    """Why the loss of one control-plane node stops the Kubernetes API; empty if it does not.

    Etcd needs a majority of its members for writes, and kubelets know the API by one name.
    """
    count = len(environment.with_role(Role.CONTROL_PLANE))
    if count == 1:
        return "there is one control-plane node"
    if count == 2:
        return "two control-plane nodes have no majority without each other"
    endpoint = environment.kubernetes.control_plane_endpoint
    if endpoint in {machine.name for machine in environment.machines}:
        return f"all nodes reach the Kubernetes API through {endpoint}"
    return ""
