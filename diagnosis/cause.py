"""Derive an answer from the states of a target's parts: does the site work, what is broken, what to type."""

import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from functools import cached_property, partial
from ipaddress import IPv4Network
from pathlib import Path

from chaos.faults.journal import PendingHeal
from clients.local_state import LockHolder
from clients.proxmox import OFFLINE
from clients.public_name import MISSING_REMEMBERED_MIN
from common.command import spell
from environments.model import Environment, Machine
from environments.placement import list_needed_roles, select_managed
from environments.roles import Role
from health.built import CACHES, METALLB, NAS
from health.part_state import HEALTHY_STATE, Kind, PartState, to_state
from provisioning.actions.ndb import DATA_DIRECTORY, UNITS
from provisioning.actions.site import RECOVERY
from provisioning.disks import STALL_S, Stall
from provisioning.edge.connector import UNIT as CLOUDFLARED
from provisioning.target import manual
from results.names import name_role

API_SERVER, ETCD = "kube-apiserver", "etcd"  # kubelet runs them, not systemd
CLUSTER_PARTS = ("nodes", "add-ons", "restarts", "endpoints", "replicas")
NAMED_MAX = 2  # causes in the first line; the commands repair all of them
RUNS_WITHOUT_FAULTS = ("building", "healing", "planning", "removing")  # what these runs write into the lock
CRASHING, MASKED = "exiting at each start", "masked"  # states of a service
EVIDENCE_MAX = 8  # lines
SHELL_LOOP_MIN = 3  # from so many machines on, one loop starts all


class SiteState(Enum):
    """Whether visitors can use the site; the value is the exit code."""

    HEALTHY = 0
    DOWN = 1
    UNKNOWN = 2
    REDUCED = 3


@dataclass(frozen=True)
class MachineReport:
    """What a machine reports over SSH: services that do not run, with their state, and full directories.

    `unknown` is why it reports nothing although it runs: it refuses the login, or is too slow. `journal` has the last
    errors of its services. `stalled` is the disk of a data node, if a small write to it has not finished.
    """

    stopped: Mapping[str, str] = field(default_factory=dict)
    full: tuple[str, ...] = ()
    unknown: str = ""
    journal: tuple[str, ...] = ()
    stalled: Stall | None = None

    def __str__(self) -> str:
        services = [f"{service} {state}" for service, state in self.stopped.items()]
        disks = [
            *(f"{directory} full" for directory in self.full),
            f"{self.stalled.device} stalls" if self.stalled else "",
        ]
        return ", ".join(filter(None, (*services, *disks, self.unknown)))


@dataclass(frozen=True)
class Cause:
    """A fault that is not the consequence of another; `commands` repair it.

    It is not `certain` if the only sign is a check without a result: the machine may just be busy. Then it is not
    named as the cause, and its commands are not shown. `evidence` has what the part itself said.
    """

    what: str
    commands: tuple[str, ...]
    machine: Machine | None = None
    certain: bool = True
    evidence: tuple[str, ...] = ()


@dataclass(frozen=True)
class Trace:
    """What became of the requests of people (see `diagnosis.trace`).

    `editors` is their state. `pages` and `writes` say where the requests of visitors and editors fail. `events` are
    what Kubernetes says about nodes that are not well, its recent warnings, and the logs of replicas that do not run.
    """

    editors: str = HEALTHY_STATE
    pages: tuple[Cause, ...] = ()
    writes: tuple[Cause, ...] = ()
    events: tuple[str, ...] = ()


@dataclass(frozen=True)
class Checks:
    """What the checks returned.

    `states` are those of `TargetState.states`. `power` is empty if the hypervisor does not respond; `inside` lacks
    machines that cannot be reached. `public` is the public host as a visitor sees it, `access` says whether Access
    protects the administration, `account` whether Cloudflare has the tunnel and the DNS record as declared. `holder` is
    the run of this user that has locked the target, `remote_holder` the run that the hypervisor reports. `hosts` has
    the host of each machine, if there are several. With a page cache, all of these are about WordPress itself, and
    `readers` has what visitors without cookies get `inside` and at the `public` host.
    """

    states: Mapping[str, str]
    power: Mapping[str, str]
    inside: Mapping[str, MachineReport]
    public: str
    access: str
    account: str
    pending: Sequence[PendingHeal] = ()
    healer_log: Path | None = None
    holder: LockHolder | None = None
    remote_holder: LockHolder | None = None
    trace: Trace = Trace()
    hosts: Mapping[str, str] = field(default_factory=dict)
    readers: Mapping[str, str] = field(default_factory=dict)

    def get_state(self, part: str) -> PartState:
        """The state of one of `states`."""
        return to_state(self.states[part])


@dataclass(frozen=True)
class Conclusion:
    """Whether the site works, the sentence that says why, what to type, and what the parts themselves said.

    Without `is_certain`, no cause was found, and `evidence` says what the checks waited for.
    """

    site: SiteState
    sentence: str
    commands: tuple[str, ...] = ()
    evidence: tuple[str, ...] = ()
    is_certain: bool = True


def spell_build(env: str) -> tuple[str, ...]:
    """The commands that show what a build would change, and build."""
    command = spell(f"haproof build --env {shlex.quote(env)}")
    return (f"{command} --plan", command)


@dataclass(frozen=True)
class Analysis:
    """Evaluates what the checks returned; `env` is what the user calls the environment on the command line."""

    environment: Environment
    env: str
    checks: Checks

    @property
    def _site(self) -> PartState:
        return self.checks.get_state("site")

    @property
    def _public(self) -> PartState:
        return to_state(self.checks.public)

    @property
    def _account(self) -> PartState:
        return to_state(self.checks.account)

    def answer(self) -> Conclusion:
        """Name the causes, not their consequences: a service on a machine without power is no cause."""
        checks = self.checks
        works_inside = self._site.is_healthy
        # Without a network, a computer cannot resolve names either.
        offline = self._account.is_unread and not self._account.is_late
        offline = offline and (self._public.is_unread or self._public.kind is Kind.NO_ADDRESS)
        if not (checks.power or checks.inside or works_inside):
            return self._conclude_unreachable(offline=offline)
        if len(self._stopped_machines) == len(self.environment.machines):
            commands = self._heal_commands if checks.pending else self._list_start_commands(self._stopped_machines)
            return Conclusion(SiteState.DOWN, "The site is down: every machine is off.", commands)
        machines, edge = list(self._find_machine_causes()), list(self._find_public_causes())
        reported = [*self._find_database_causes(), *self._find_cluster_causes(), *self._find_cache_causes()]
        if self._public.is_healthy:
            return self._conclude_readable(_select_certain([*machines, *edge]) or _select_certain(reported))
        if self._public.kind is Kind.UNFINISHED and self._site.kind in (Kind.HEALTHY, Kind.UNFINISHED):
            return self._conclude_unclear(SiteState.UNKNOWN, "Unknown whether the site works", machines)
        if works_inside:
            return self._conclude_down_outside(machines, edge, offline=offline)
        return self._conclude_down_inside(machines, reported)

    @property
    def lacks_required_machines(self) -> bool:
        """Whether visitors get no page, and the hypervisor has said why. No other check can change that answer."""
        checks = self.checks
        off = {name for name, power in checks.power.items() if power not in ("running", "starting")}
        return (
            Kind.UNFINISHED not in (self._public.kind, self._site.kind)
            and not self._public.is_healthy
            and any(group and off.issuperset(m.name for m in group) for group in self._list_required_groups())
        )

    @property
    def knows_cause(self) -> bool:
        """Whether a fault was found; if visitors get no page, one that explains it."""
        if self._public.is_healthy:
            answer = self.answer()
            return answer.site is SiteState.REDUCED and answer.is_certain
        machines = list(self._find_machine_causes())
        return bool(self._select_deciding(machines) or _select_certain(self.checks.trace.pages))

    def _select_deciding(self, machines: Sequence[Cause]) -> list[Cause]:
        """Groups without a working machine explain why the site is down; broken machines of other groups do not."""
        broken = {cause.machine for cause in _select_certain(machines)}
        deciding = [machine for group in self._list_required_groups() if broken.issuperset(group) for machine in group]
        return [
            *self._find_nas_cause(),
            *(cause for machine in deciding for cause in machines if cause.machine == machine),
        ]

    def _conclude_down_outside(self, machines: Sequence[Cause], edge: Sequence[Cause], *, offline: bool) -> Conclusion:
        """The site responds at its virtual address, and not at the public host."""
        if offline:
            sentence = "The site works on the LAN; unknown for visitors: this computer does not reach Cloudflare."
            return Conclusion(
                SiteState.UNKNOWN, sentence, (f"curl -v https://{self.environment.public_side.public_host}/",)
            )
        tunnel = [cause for cause in _select_certain(machines) if cause.machine and cause.machine.role is Role.TUNNEL]
        is_cut_off = len(tunnel) == len(self.environment.with_role(Role.TUNNEL))
        causes = tunnel if is_cut_off else _select_certain(self.checks.trace.pages) or edge
        return self._conclude_down("The site is down for visitors, and works on the LAN", causes, machines)

    def _conclude_down_inside(self, machines: Sequence[Cause], reported: Sequence[Cause]) -> Conclusion:
        """The site does not respond at its virtual address either."""
        vip = self.environment.wordpress.vip
        if not self.environment.edge and any(vip in network for network in self._unreached_networks):
            sentence = f"Unknown whether the site works: {_join_causes(_select_certain(machines))}."
            return Conclusion(SiteState.UNKNOWN, sentence, _list_commands(machines))
        causes = self._select_deciding(machines)
        # The database's own report says more than the error that the site gets from it.
        database, traced = _select_certain(list(self._find_database_causes())), self.checks.trace.pages
        is_lost = any(
            group and {c.machine for c in database}.issuperset(group) for group in self._list_required_groups()
        )
        others = [*machines, *reported]
        causes = causes or (database if is_lost else _select_certain(traced)) or _select_certain(others)
        is_read = {to_state(state).kind for state in self.checks.readers.values()} == {Kind.HEALTHY}
        start = "The site is down, apart from cached pages" if is_read else "The site is down"
        return self._conclude_down(start, causes or [*traced, *others], machines)

    def _conclude_down(self, start: str, causes: Sequence[Cause], others: Sequence[Cause]) -> Conclusion:
        if certain := _select_certain(causes):
            return _conclude(SiteState.DOWN, start, certain, _select_certain(others))
        got = self._site if self._public.kind is Kind.UNFINISHED else self._public
        start = f"{start} ({got.reason}). No cause was found"
        return self._conclude_unclear(SiteState.DOWN, start, [*causes, *others])

    def _conclude_readable(self, causes: Sequence[Cause]) -> Conclusion:
        """Visitors get the front page; `causes` are the faults of parts."""
        trace = self.checks.trace
        stalled = {name for name, report in self.checks.inside.items() if report.stalled}
        if stalls := [cause for cause in causes if cause.machine and cause.machine.name in stalled]:
            return _conclude(SiteState.REDUCED, "The site works for readers, but all writers wait", stalls, causes)
        if writes := _select_certain(trace.writes):
            # A full disk is the cause of the error that an editor gets.
            full = [c for c in causes if c.machine and self.checks.inside.get(c.machine.name, MachineReport()).full]
            start = f"The site works for visitors, but editors {trace.editors}"
            return _conclude(SiteState.REDUCED, start, [*writes, *full], causes)
        return self._conclude_working(causes or _select_certain(trace.pages) or list(self._find_failed_visit()))

    def _find_failed_visit(self) -> Iterator[Cause]:
        """An error page is a result, even if no part explains it: only some requests may get it."""
        if _is_fault(state := self._site):
            yield Cause(f"a request to {self.environment.wordpress.vip} failed ({state}), and no cause was found", ())

    def _conclude_working(self, causes: Sequence[Cause]) -> Conclusion:
        if causes:
            start = "The site works, without redundancy" if causes[0].machine else "The site works, with a fault"
            return _conclude(SiteState.REDUCED, start, causes)
        doubts = [*self.checks.trace.pages, *self.checks.trace.writes]
        if self._list_unclear() or doubts:
            return self._conclude_unclear(SiteState.REDUCED, "The site works", doubts)
        return Conclusion(SiteState.HEALTHY, "The site works; every part is healthy.")

    def _conclude_unclear(self, site: SiteState, start: str, doubts: Sequence[Cause]) -> Conclusion:
        """Name the checks without a result. What they waited for is evidence, and no cause."""
        trace = self.checks.trace
        unclear = self._list_unclear() or (["requests to replicas"] if trace.pages or trace.writes else [])
        sentence = f"{start}; these checks did not finish: {', '.join(unclear)}." if unclear else f"{start}."
        evidence = (*_list_whats(doubts)[:EVIDENCE_MAX], *_list_evidence(doubts))
        return Conclusion(site, sentence, _list_commands(doubts), evidence, is_certain=False)

    def _list_unclear(self) -> list[str]:
        checks = self.checks
        checked = {
            **checks.states,
            "editors": checks.trace.editors,
            "Cloudflare": checks.account,
            "administration": checks.access,
        }
        states = {name: to_state(state) for name, state in checked.items()}
        if not self._public.is_healthy:  # the errors of an outage are results
            states = {name: state for name, state in states.items() if state.is_late}
        unclear = [name for name, state in states.items() if not state.is_healthy]
        return unclear + [name for name, inside in checks.inside.items() if inside.unknown]

    def _conclude_unreachable(self, *, offline: bool) -> Conclusion:
        """Neither the hypervisor nor any machine responds."""
        address, node = manual.host(self.environment), self.environment.hypervisor.node
        network = ("ip -brief address", f"ip route get {address}")
        if self._public.is_healthy:
            return Conclusion(
                SiteState.REDUCED, "The site works, but this computer does not reach the target's network.", network
            )
        if offline:
            reason = "this computer has no network: it reaches neither the target nor Cloudflare"
            return Conclusion(SiteState.UNKNOWN, f"Unknown whether the site works: {reason}.", network)
        if not self.environment.edge:  # only the public host shows whose network is down
            reason = (
                f"neither the hypervisor {node} nor any machine responds; check this computer's network, then {node}"
            )
            return Conclusion(
                SiteState.UNKNOWN, f"Unknown whether the site works: {reason}.", (*network, f"ping {address}")
            )
        reason = f"neither the hypervisor {node} nor any machine responds; switch {node} on, or repair its network"
        return Conclusion(SiteState.DOWN, f"The site is down: {reason}.", (f"ping {address}",))

    @property
    def _build_commands(self) -> tuple[str, ...]:
        return spell_build(self.env)

    @property
    def _heal_commands(self) -> tuple[str, ...]:
        """The commands that stop a drill that still runs, and undo its faults."""
        holder = self.checks.holder
        end = (f"kill -INT {holder.pid}",) if holder and holder.doing not in RUNS_WITHOUT_FAULTS else ()
        return (*end, spell(f"haproof heal --env {shlex.quote(self.env)}"))

    def _list_required_groups(self) -> Iterator[tuple[Machine, ...]]:
        """Groups of machines of which the site needs at least one each; first those that others depend on."""
        data, replicas = self.environment.with_role(Role.NDB_DATA), self.environment.ndb.replicas
        yield from (data[at : at + replicas] for at in range(0, len(data), replicas))
        for role in (Role.NDB_SQL, Role.NFS, Role.WORKER, Role.TUNNEL):
            if role in list_needed_roles(self.environment):
                yield self.environment.with_role(role)

    @cached_property
    def _unreached_networks(self) -> Mapping[IPv4Network, Machine]:
        """Networks in which several machines run and none responds, each with one of these machines.

        This computer probably has no route to them. The machines may be healthy, so a reset is no remedy.
        """
        running: dict[str, list[Machine]] = {}
        for machine in self.environment.machines:
            if self.checks.power.get(machine.name, "running") == "running":
                running.setdefault(next(iter(machine.addresses)), []).append(machine)
        return {
            self.environment.networks[name].cidr: machines[0]
            for name, machines in running.items()
            if len(machines) > 1 and not any(machine.name in self.checks.inside for machine in machines)
        }

    # What can be broken, each with its commands

    def _find_nas_cause(self) -> list[Cause]:
        """The NAS, if it has the site's files and does not respond."""
        if not (server := self.environment.nfs.server) or not _is_fault(state := self.checks.get_state(NAS)):
            return []
        evidence = ("replicas wait for it, and go on by themselves when it is back",)
        return [Cause(f"the NAS at {server} {state}", (f"ping {server}",), evidence=evidence)]

    def _find_machine_causes(self) -> Iterator[Cause]:
        """At most one cause per machine; first the NAS, the hypervisor's API and the networks."""
        environment, checks = self.environment, self.checks
        yield from (nas := self._find_nas_cause())
        if (machines := checks.get_state("machines")).kind is Kind.TOKEN_REJECTED:
            yield Cause(f"the hypervisor's API rejects the token in {environment.hypervisor.token}", ())
        elif not checks.power and machines.is_unread:
            restart = manual.restart_api(environment)
            yield Cause("the hypervisor's API does not respond", (restart,), certain=not machines.is_late)
        if unreached := self._unreached_networks:
            routes = tuple(f"ip route get {environment.address(machine)}" for machine in unreached.values())
            yield Cause(f"this computer reaches no machine in {' and '.join(map(str, unreached))}", routes)
        pending = {heal.vmid: heal.fault for heal in checks.pending}
        for machine in environment.machines:
            # The file server mounts the NAS, and may have its disks there.
            cause = None if nas and machine.role is Role.NFS else self._find_machine_cause(machine)
            if machine.vmid in pending:
                left = f"a drill has left “{pending[machine.vmid]}” on the {name_role(machine.role)} {machine.name}"
                cause = Cause(cause.what if cause and cause.certain else left, self._heal_commands, machine)
            if cause:
                yield cause

    @property
    def _stopped_machines(self) -> list[Machine]:
        return [m for m in self.environment.machines if self.checks.power.get(m.name) == "stopped"]

    def _find_machine_cause(self, machine: Machine) -> Cause | None:
        """What is wrong with a machine: first its power, then what needs power."""
        environment, checks = self.environment, self.checks
        name, power = f"the {name_role(machine.role)} {machine.name}", checks.power.get(machine.name, "running")
        if power in ("running", "starting") and machine.name in checks.inside:
            return self._find_service_cause(machine, name, checks.inside[machine.name])
        if power == "running" and any(environment.address(machine) in network for network in self._unreached_networks):
            return None
        if power == OFFLINE:
            return self._describe_lost_host(machine)
        on_host = partial(manual.on_hypervisor, environment, node=checks.hosts.get(machine.name, ""))
        resume = on_host(f"qm resume {machine.vmid}")
        causes: Mapping[str, tuple[str, tuple[str, ...]]] = {
            "stopped": ("has no power", self._list_start_commands(self._stopped_machines)),
            "paused": ("is paused", (resume,)),
            # QEMU pauses a machine when its disk returns an error, as with a full thin pool.
            "io-error": (
                "is paused after a disk error: its storage may be full",
                (on_host("pvesm status"), resume),
            ),
            "starting": ("is still starting", ()),  # a reset would start its boot again
            # Without the hypervisor's answer, it may as well be off, or booting.
            "running": ("does not respond", (on_host(f"qm reset {machine.vmid}"),) if checks.power else ()),
        }
        what, commands = causes.get(power, (f"is {power}", self._build_commands))
        return Cause(f"{name} {what}", commands, machine)

    def _describe_lost_host(self, machine: Machine) -> Cause:
        """The same words for each machine of the host, so that it is named once."""
        environment, hosts = self.environment, self.checks.hosts
        host = hosts.get(machine.name, "")
        what = f"the host {host} is offline" if host else "a host is offline"
        if managed := [m.name for m in select_managed(environment) if self.checks.power.get(m.name) == OFFLINE]:
            what += f" (Proxmox HA restarts {' and '.join(managed)} on another one within four minutes)"
        if any(heal.host == host for heal in self.checks.pending):
            return Cause(what, self._heal_commands, machine)
        return Cause(what, (f"ping {manual.host(environment, host)}",), machine)

    def _find_service_cause(self, machine: Machine, name: str, report: MachineReport) -> Cause | None:
        """What is wrong on a machine that runs."""
        if report.unknown:
            return Cause(f"{name} {report.unknown}", (), certain=False)
        if report.stalled:
            return self._describe_stall(machine, name, report.stalled)
        stopped = {service: state for service, state in report.stopped.items() if not self._is_consequence(service)}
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
        ssh_commands = tuple(manual.on_machine(self.environment, machine, command) for command in commands)
        return Cause(what, ssh_commands, machine, evidence=report.journal) if stopped or report.full else None

    def _describe_stall(self, machine: Machine, name: str, stall: Stall) -> Cause:
        """NDB completes no checkpoint until every running data node has saved it."""
        environment = self.environment
        look = manual.on_hypervisor(environment, "pvesm status", node=self.checks.hosts.get(machine.name, ""))
        thaw = manual.on_machine(environment, machine, f"fsfreeze --unfreeze {stall.mount_point}")
        evidence = (
            f"a write of 4 KiB to {DATA_DIRECTORY} was not on the disk after {STALL_S} s",
            "the first command shows the host's storages; the second helps if a backup has left the disk frozen",
        )
        return Cause(f"the disk {stall.device} of {name} stalls", (look, thaw), machine, evidence=evidence)

    def _is_consequence(self, service: str) -> bool:
        """Whether a service is down because of others: an API server exits when etcd loses its quorum."""
        members, inside = self.environment.with_role(Role.CONTROL_PLANE), self.checks.inside
        running = [m for m in members if m.name in inside and ETCD not in inside[m.name].stopped]
        return service == API_SERVER and len(running) <= len(members) // 2

    def _list_start_commands(self, machines: Sequence[Machine]) -> tuple[str, ...]:
        commands = []
        for host in dict.fromkeys(self.checks.hosts.get(machine.name, "") for machine in machines):
            on_host = partial(manual.on_hypervisor, self.environment, node=host)
            ids = [str(machine.vmid) for machine in machines if self.checks.hosts.get(machine.name, "") == host]
            loop = f"for id in {' '.join(ids)}; do\n  {on_host('qm start $id')}\ndone"
            commands += [on_host(f"qm start {vmid}") for vmid in ids] if len(ids) < SHELL_LOOP_MIN else [loop]
        return tuple(commands)

    def _find_database_causes(self) -> Iterator[Cause]:
        """Members of the NDB cluster that run but have not joined; if all have, tables that are missing."""
        if (state := self.checks.get_state("database")).is_healthy:
            if self._site.kind is Kind.NO_TABLES:
                yield Cause(f"{self._site}; {RECOVERY} says how to restore them", ())
            return
        members = self.environment.with_role(*UNITS)
        for machine in members:
            if machine.name in state.starting:  # a restart would start the replay of its log again
                yield Cause(f"the {name_role(machine.role)} {machine.name} is still starting", (), machine)
        missing = [member for member in members if member.name in state.machines]
        for machine in missing if state.kind is Kind.DOWN else self.environment.with_role(Role.NDB_MANAGEMENT):
            restart = manual.on_machine(self.environment, machine, f"systemctl restart {UNITS[machine.role]}")
            what = (
                "has not joined the database cluster" if missing else "does not report the database cluster's members"
            )
            yield Cause(
                f"the {name_role(machine.role)} {machine.name} {what}", (restart,), machine, certain=bool(missing)
            )

    def _find_cluster_causes(self) -> Iterator[Cause]:
        """What Kubernetes reports; first its API, as nothing is reported without it."""
        states = {part: state for part in CLUSTER_PARTS if not (state := self.checks.get_state(part)).is_healthy}
        if states and all(state.is_unread for state in states.values()):
            machine = self.environment.first_control_plane
            yield Cause(f"the Kubernetes API on {machine.name} does not respond", (), machine, certain=False)
            return
        trace = self.checks.trace
        for part, state in states.items():
            certain = not state.is_unread
            # Of these, a build repairs only objects that differ from the file, which the trace has compared.
            commands = _list_commands([cause for cause in trace.pages if cause.commands == self._build_commands])
            said = state.reason if certain else state
            yield Cause(f"Kubernetes reports of its {part}: {said}", commands, certain=certain, evidence=trace.events)

    def _find_cache_causes(self) -> Iterator[Cause]:
        """The page caches and MetalLB lead to the same replicas: if one of them reaches these, the other is broken."""
        environment = self.environment
        if not environment.page_cache:
            return
        states = {part: self.checks.get_state(part) for part in (CACHES, METALLB, "site")}
        is_well = {part: state.is_healthy for part, state in states.items()}
        if is_well[METALLB] and not is_well[CACHES]:
            what = f"replicas respond at MetalLB's address, but not through the page cache on {states[CACHES]}"
            yield Cause(what, self._build_commands, certain=not states[CACHES].is_unread)
        elif is_well[CACHES] and not is_well[METALLB]:
            what = f"MetalLB's address {environment.service_address} fails ({states[METALLB]}); visitors do not use it"
            yield Cause(what, self._build_commands, certain=not states[METALLB].is_late)
        elif is_well[CACHES] and not is_well["site"] and self._public.is_healthy:
            restarts = (
                manual.on_machine(environment, m, "systemctl restart keepalived") for m in environment.cache_machines
            )
            what = f"the page caches work, but the virtual address {environment.wordpress.vip} fails ({states['site']})"
            yield Cause(what, tuple(restarts), certain=not states["site"].is_late)

    def _find_public_causes(self) -> Iterator[Cause]:
        """The public side, as Cloudflare's API reports it and as a visitor sees it."""
        environment, checks = self.environment, self.checks
        if not environment.edge:
            return
        host = environment.edge.public_host
        running = [machine for machine in environment.with_role(Role.TUNNEL) if machine.name in checks.inside]
        journal = tuple(line for machine in running for line in checks.inside[machine.name].journal)
        if _is_fault(self._account):
            yield Cause(f"Cloudflare is not set up as declared ({checks.account})", self._build_commands)
        elif self._public.kind is Kind.NO_TUNNEL:
            restart = f"systemctl restart {CLOUDFLARED}"
            commands = tuple(manual.on_machine(environment, machine, restart) for machine in running)
            yield Cause(f"Cloudflare has {self._public}, though {CLOUDFLARED} runs", commands, evidence=journal)
        elif self._public.kind is Kind.NO_ADDRESS and self._account.is_healthy:
            what = (
                f"https://{host}/ fails ({self._public}), though Cloudflare has its record; resolvers remember a "
                f"missing name for up to {MISSING_REMEMBERED_MIN} minutes"
            )
            yield Cause(what, (f"curl -v https://{host}/",))
        elif not self._public.is_healthy:
            what, look = f"https://{host}/ fails ({checks.public})", f"curl -v https://{host}/"
            yield Cause(what, (look,), certain=not self._public.is_late, evidence=journal)
        if _is_fault(to_state(checks.access)):
            yield Cause(f"the administration is {checks.access}", self._build_commands)


def _is_fault(state: PartState) -> bool:
    return not (state.is_healthy or state.is_unread)


def _select_certain(causes: Sequence[Cause]) -> list[Cause]:
    return [cause for cause in causes if cause.certain]


def _conclude(site: SiteState, start: str, causes: Sequence[Cause], others: Sequence[Cause] = ()) -> Conclusion:
    """Name `causes`; the commands repair `others`, too."""
    every = [*causes, *others]
    return Conclusion(site, f"{start}: {_join_causes(causes)}.", _list_commands(every), _list_evidence(every))


def _join_causes(causes: Sequence[Cause]) -> str:
    what = _list_whats(causes)
    more = len(what) - NAMED_MAX
    return ", and ".join(what) if more <= 0 else f"{', '.join(what[:NAMED_MAX])}, and {more} more"


def _list_whats(causes: Sequence[Cause]) -> list[str]:
    return list(dict.fromkeys(cause.what for cause in causes))


def _list_evidence(causes: Sequence[Cause]) -> tuple[str, ...]:
    """Of the first one of equal causes: all replicas say the same."""
    first = {cause.what: cause for cause in reversed(causes)}
    lines = (line for what in _list_whats(causes) for line in first[what].evidence)
    return tuple(dict.fromkeys(lines))[:EVIDENCE_MAX]


def _list_commands(causes: Sequence[Cause]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(command for cause in _select_certain(causes) for command in cause.commands))
