"""Readable names for the ids of services, kinds of writes and roles of machines."""

from collections.abc import Collection, Mapping

from common.text import join_words
from common.verdict import Verdict
from environments.roles import ROLES

SERVICES: Mapping[str, str] = {
    "reader/public": "cached pages, public",
    "reader/vip": "cached pages, LAN",
    "public": "site, public",
    "vip": "site, LAN",
    "public/patient": "site, public, within 20 s",
    "page/public": "pages, public",
    "page/vip": "pages, LAN",
    "origin": "site, MetalLB's address",
    "write/post": "posts by editors",
    "write/upload": "uploads by editors",
    "sql": "database reads",
    "write/row": "database writes",
    "nfs": "file server",
    "nfs/read": "file reads",
    "nfs/write": "file writes",
    "api/read": "Kubernetes API reads",
    "api/write": "Kubernetes API writes",
    "dns": "names in the cluster",
}
# Services that exist once per machine, by the part of the id before the slash.
OF_MACHINES: Mapping[str, str] = {"pod": "replica on", "ndb": "data node"}
WATCHED = "watch/"  # prefix of another application's URL; such a service has no limit, and changes no verdict
WRITE_NAMES: Mapping[str, str] = {
    "row": "database rows",
    "post": "posts",
    "upload": "uploaded files",
    "update": "updates",
    "order": "orders",
}
RESULTS = {Verdict.PROVEN: "passed", Verdict.REFUTED: "failed"}


def name_verdict(verdict: Verdict) -> str:
    """The word for the verdict of a drill or a scenario."""
    return RESULTS.get(verdict, str(verdict))


def name_service(service: str) -> str:
    """The readable name of a service; an unknown id stays as it is."""
    if service.startswith(WATCHED):
        return service.removeprefix(WATCHED)
    kind, _, machine = service.partition("/")
    return SERVICES.get(service) or (f"{OF_MACHINES[kind]} {machine}" if kind in OF_MACHINES else service)


def name_role(role: str) -> str:
    """The readable name of a role; “machine” for an unknown role."""
    return ROLES[role].label if role in ROLES else "machine"


def name_component(machines: Collection[str], roles: Mapping[str, str]) -> str:
    """A name for machines that fail together, such as “worker” or “the whole database”; `roles` has all machines."""
    if len(roles) > 1 and {*machines} >= {*roles}:
        return "all machines"
    for group in dict.fromkeys(spec.group for spec in ROLES.values()):
        members = {name for name, role in roles.items() if role in ROLES and ROLES[role].group == group}
        if len(members) > 1 and members == {*machines}:
            return f"all of {group}" if group == "Kubernetes" else f"the whole {group.lower()}"
    names = [name_role(roles.get(name, "")) for name in machines]
    counts = {kind: names.count(kind) for kind in names}
    return join_words([kind if count == 1 else f"{count} {kind}s" for kind, count in counts.items()])


def name_figure(name: str) -> str:
    """The readable name of a figure that `certificate.history.figures` has named by a service's id."""
    drill, _, service_figure = name.partition(": ")
    service = service_figure.removesuffix(" away, s")
    return name if service == service_figure else f"{drill}: {name_service(service)} unavailable, s"


def get_service_order(service: str) -> tuple[int, str]:
    """Sort key of services: first the services that visitors use, last the services of single machines."""
    return [*SERVICES, service].index(service), service


VERDICT = "verdict.json"  # the result of a drill, in the folder of its record

DRAIN, RESTART = "drain", "planned restart"  # the steps of an upgrade, as faults in its record
