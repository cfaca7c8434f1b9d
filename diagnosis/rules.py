"""The rules that find causes. A rule yields each fault of its parts, with the commands that repair the fault.

To add a rule, write a function and list it in MACHINE_RULES or PART_RULES.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial

from clients.proxmox import OFFLINE
from clients.public_name import MISSING_REMEMBERED_MIN
from diagnosis.cause import API_SERVER, CRASHING, ETCD, MASKED, Cause, Findings, MachineReport, list_commands
from environments.model import Machine
from environments.placement import select_managed
from environments.roles import Role
from health.built import CACHES, METALLB, NAS
from health.part_state import Kind
from provisioning.actions.ndb import DATA_DIRECTORY, UNITS
from provisioning.actions.site import RECOVERY
from provisioning.disks import STALL_S, Stall
from provisioning.edge.connector import UNIT as CLOUDFLARED
from provisioning.target import manual
from results.names import name_role

CLUSTER_PARTS = ("nodes", "add-ons", "restarts", "endpoints", "replicas")


def find_nas_cause(found: Findings) -> list[Cause]:
    """The NAS, if it has the site's files and does not respond."""
    if not (server := found.environment.nfs.server) or not (state := found.checks.states[NAS]).is_fault:
        return []
    evidence = ("replicas wait for it, and go on by themselves when it is back",)
    return [Cause(f"the NAS at {server} {state}", (f"ping {server}",), evidence=evidence)]


def _find_access_causes(found: Findings) -> Iterator[Cause]:
    """The hypervisor's API, and networks that this computer does not reach."""
    environment, checks = found.environment, found.checks
    if (machines := checks.states["machines"]).kind is Kind.TOKEN_REJECTED:
        yield Cause(f"the hypervisor's API rejects the token in {environment.hypervisor.token}", ())
    elif not checks.power and machines.is_unread:
        restart = manual.restart_api(environment)
        yield Cause("the hypervisor's API does not respond", (restart,), certain=not machines.is_late)
    if unreached := found.unreached_networks:
        routes = tuple(f"ip route get {environment.address(machine)}" for machine in unreached.values())
        yield Cause(f"this computer reaches no machine in {' and '.join(map(str, unreached))}", routes)


def _find_broken_machines(found: Findings) -> Iterator[Cause]:
    """At most one cause per machine."""
    nas, pending = find_nas_cause(found), {heal.vmid: heal.fault for heal in found.checks.pending}
    for machine in found.environment.machines:
        # The file server mounts the NAS, and may have its disks there.
        cause = None if nas and machine.role is Role.NFS else _find_machine_cause(found, machine)
        if machine.vmid in pending:
            left = f"a drill has left “{pending[machine.vmid]}” on the {name_role(machine.role)} {machine.name}"
            cause = Cause(cause.what if cause and cause.certain else left, found.heal_commands, machine)
        if cause:
            yield cause


def _find_machine_cause(found: Findings, machine: Machine) -> Cause | None:
    """What is wrong with a machine: first its power, then what needs power."""
    environment, checks = found.environment, found.checks
    name, power = f"the {name_role(machine.role)} {machine.name}", checks.power.get(machine.name, "running")
    if power in ("running", "starting") and machine.name in checks.inside:
        return _find_service_cause(found, machine, name, checks.inside[machine.name])
    if power == "running" and any(environment.address(machine) in network for network in found.unreached_networks):
        return None
    if power == OFFLINE:
        return _describe_lost_host(found, machine)
    on_host = partial(manual.on_hypervisor, environment, node=checks.hosts.get(machine.name, ""))
    resume = on_host(f"qm resume {machine.vmid}")
    causes: Mapping[str, tuple[str, tuple[str, ...]]] = {
        "stopped": ("has no power", found.start_commands),
        "paused": ("is paused", (resume,)),
        # QEMU pauses a machine when its disk returns an error, as with a full thin pool.
        "io-error": ("is paused after a disk error: its storage may be full", (on_host("pvesm status"), resume)),
        "starting": ("is still starting", ()),  # a reset would start its boot again
        # Without the hypervisor's answer, it may as well be off, or booting.
        "running": ("does not respond", (on_host(f"qm reset {machine.vmid}"),) if checks.power else ()),
    }
    what, commands = causes.get(power, (f"is {power}", found.build_commands))
    return Cause(f"{name} {what}", commands, machine)


def _describe_lost_host(found: Findings, machine: Machine) -> Cause:
    """The same words for each machine of the host, so that it is named once."""
    environment, hosts = found.environment, found.checks.hosts
    host = hosts.get(machine.name, "")
    what = f"the host {host} is offline" if host else "a host is offline"
    if managed := [m.name for m in select_managed(environment) if found.checks.power.get(m.name) == OFFLINE]:
        what += f" (Proxmox HA restarts {' and '.join(managed)} on another one within four minutes)"
    if any(heal.host == host for heal in found.checks.pending):
        return Cause(what, found.heal_commands, machine)
    return Cause(what, (f"ping {manual.host(environment, host)}",), machine)


def _find_service_cause(found: Findings, machine: Machine, name: str, report: MachineReport) -> Cause | None:
    """What is wrong on a machine that runs."""
    if report.unknown:
        return Cause(f"{name} {report.unknown}", (), certain=False)
    if report.stalled:
        return _describe_stall(found, machine, name, report.stalled)
    stopped = {service: state for service, state in report.stopped.items() if not _is_consequence(found, service)}
    # systemd already restarts a service that crashes: that helps only after its disk has room again.
    restarted = [service for service, state in stopped.items() if state != CRASHING or report.full]
    units = dict.fromkeys("kubelet" if service in (API_SERVER, ETCD) else service for service in restarted)
    commands = [f"systemctl unmask {service}" for service, state in stopped.items() if state == MASKED]
    commands += [f"systemctl restart {' '.join(units)}"] if units else []
    what = f"{' and '.join(f'{service} is {state}' for service, state in stopped.items())} on {name}"
    if report.full:
        what = f"{name} has no room left in {' and '.join(report.full)}"
        # With -x, du stays on the disk of its directory.
        sizes = (f"du -xh --threshold=200M {directory}" for directory in report.full)
        commands = ["journalctl --vacuum-size=50M", *sizes, *commands]
    ssh_commands = tuple(manual.on_machine(found.environment, machine, command) for command in commands)
    return Cause(what, ssh_commands, machine, evidence=report.journal) if stopped or report.full else None


def _describe_stall(found: Findings, machine: Machine, name: str, stall: Stall) -> Cause:
    """NDB completes no checkpoint until every running data node has saved it."""
    environment = found.environment
    look = manual.on_hypervisor(environment, "pvesm status", node=found.checks.hosts.get(machine.name, ""))
    thaw = manual.on_machine(environment, machine, f"fsfreeze --unfreeze {stall.mount_point}")
    evidence = (
        f"a write of 4 KiB to {DATA_DIRECTORY} was not on the disk after {STALL_S} s",
        "the first command shows the host's storages; the second helps if a backup has left the disk frozen",
    )
    return Cause(f"the disk {stall.device} of {name} stalls", (look, thaw), machine, evidence=evidence)


def _is_consequence(found: Findings, service: str) -> bool:
    """Whether a service is down because of others: an API server exits when etcd loses its quorum."""
    members, inside = found.environment.with_role(Role.CONTROL_PLANE), found.checks.inside
    running = [m for m in members if m.name in inside and ETCD not in inside[m.name].stopped]
    return service == API_SERVER and len(running) <= len(members) // 2


def find_database_causes(found: Findings) -> Iterator[Cause]:
    """Members of the NDB cluster that run but have not joined; if all have, tables that are missing."""
    if (state := found.checks.states["database"]).is_healthy:
        if found.site.kind is Kind.NO_TABLES:
            yield Cause(f"{found.site}; {RECOVERY} says how to restore them", ())
        return
    members = found.environment.with_role(*UNITS)
    for machine in members:
        if machine.name in state.starting:  # a restart would start the replay of its log again
            yield Cause(f"the {name_role(machine.role)} {machine.name} is still starting", (), machine)
    missing = [member for member in members if member.name in state.machines]
    for machine in missing if state.kind is Kind.DOWN else found.environment.with_role(Role.NDB_MANAGEMENT):
        restart = manual.on_machine(found.environment, machine, f"systemctl restart {UNITS[machine.role]}")
        what = "has not joined the database cluster" if missing else "does not report the database cluster's members"
        yield Cause(f"the {name_role(machine.role)} {machine.name} {what}", (restart,), machine, certain=bool(missing))


def _find_cluster_causes(found: Findings) -> Iterator[Cause]:
    """What Kubernetes reports; first its API, as nothing is reported without it."""
    states = {part: state for part in CLUSTER_PARTS if not (state := found.checks.states[part]).is_healthy}
    if states and all(state.is_unread for state in states.values()):
        machine = found.environment.first_control_plane
        yield Cause(f"the Kubernetes API on {machine.name} does not respond", (), machine, certain=False)
        return
    trace = found.checks.trace
    for part, state in states.items():
        certain = not state.is_unread
        # Of these, a build repairs only objects that differ from the file, which the trace has compared.
        commands = list_commands([cause for cause in trace.pages if cause.commands == found.build_commands])
        said = state.reason if certain else str(state)
        yield Cause(f"Kubernetes reports of its {part}: {said}", commands, certain=certain, evidence=trace.events)


def _find_cache_causes(found: Findings) -> Iterator[Cause]:
    """The page caches and MetalLB lead to the same replicas: if one of them reaches these, the other is broken."""
    environment = found.environment
    if not environment.page_cache:
        return
    caches, metallb, site = found.checks.states[CACHES], found.checks.states[METALLB], found.site
    if metallb.is_healthy and not caches.is_healthy:
        what = f"replicas respond at MetalLB's address, but not through the page cache on {caches}"
        yield Cause(what, found.build_commands, certain=not caches.is_unread)
    elif caches.is_healthy and not metallb.is_healthy:
        what = f"MetalLB's address {environment.service_address} fails ({metallb}); visitors do not use it"
        yield Cause(what, found.build_commands, certain=not metallb.is_late)
    elif caches.is_healthy and not site.is_healthy and found.checks.public.is_healthy:
        restart = "systemctl restart keepalived"
        commands = tuple(manual.on_machine(environment, machine, restart) for machine in environment.cache_machines)
        what = f"the page caches work, but the virtual address {environment.wordpress.vip} fails ({site})"
        yield Cause(what, commands, certain=not site.is_late)


def find_public_causes(found: Findings) -> Iterator[Cause]:
    """The public side, as Cloudflare's API reports it and as a visitor sees it."""
    environment, checks = found.environment, found.checks
    if not environment.edge:
        return
    url = f"https://{environment.edge.public_host}/"
    fails, look = f"{url} fails ({checks.public})", f"curl -v {url}"
    running = [machine for machine in environment.with_role(Role.TUNNEL) if machine.name in checks.inside]
    journal = tuple(line for machine in running for line in checks.inside[machine.name].journal)
    if checks.account.is_fault:
        yield Cause(f"Cloudflare is not set up as declared ({checks.account})", found.build_commands)
    elif checks.public.kind is Kind.NO_TUNNEL:
        restart = f"systemctl restart {CLOUDFLARED}"
        commands = tuple(manual.on_machine(environment, machine, restart) for machine in running)
        yield Cause(f"Cloudflare has {checks.public}, though {CLOUDFLARED} runs", commands, evidence=journal)
    elif checks.public.kind is Kind.NO_ADDRESS and checks.account.is_healthy:
        memory = f"resolvers remember a missing name for up to {MISSING_REMEMBERED_MIN} minutes"
        yield Cause(f"{fails}, though Cloudflare has its record; {memory}", (look,))
    elif not checks.public.is_healthy:
        yield Cause(fails, (look,), certain=not checks.public.is_late, evidence=journal)
    if checks.access.is_fault:
        yield Cause(f"the administration is {checks.access}", found.build_commands)


Rule = Callable[[Findings], Iterable[Cause]]
# In the order in which causes are named. What parts report may be a consequence of the causes of MACHINE_RULES.
MACHINE_RULES: Sequence[Rule] = (find_nas_cause, _find_access_causes, _find_broken_machines)
PART_RULES: Sequence[Rule] = (find_database_causes, _find_cluster_causes, _find_cache_causes)


def find_causes(found: Findings, rules: Sequence[Rule]) -> list[Cause]:
    """The causes that `rules` find."""
    return [cause for rule in rules for cause in rule(found)]
