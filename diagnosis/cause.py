"""What the checks of `status` return, and the causes and the conclusion that rules derive from these results."""

import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from functools import cached_property, partial
from ipaddress import IPv4Network
from pathlib import Path

from chaos.faults.kinds import PendingHeal
from clients.local_state import LockHolder
from common.command import spell
from environments.model import Environment, Machine
from environments.placement import list_needed_roles
from environments.roles import Role
from health.part_state import HEALTHY_STATE, PartState
from provisioning.disks import Stall
from provisioning.target import manual

API_SERVER, ETCD = "kube-apiserver", "etcd"  # kubelet runs them, not systemd
RUNS_WITHOUT_FAULTS = ("building", "healing", "planning", "removing")  # what these runs write into the lock
CRASHING, MASKED = "exiting at each start", "masked"  # states of a service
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

    editors: PartState = HEALTHY_STATE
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

    states: Mapping[str, PartState]
    power: Mapping[str, str]
    inside: Mapping[str, MachineReport]
    public: PartState
    access: PartState
    account: PartState
    pending: Sequence[PendingHeal] = ()
    healer_log: Path | None = None
    holder: LockHolder | None = None
    remote_holder: LockHolder | None = None
    trace: Trace = Trace()
    hosts: Mapping[str, str] = field(default_factory=dict)
    readers: Mapping[str, PartState] = field(default_factory=dict)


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
class Findings:
    """The input of all rules: what the checks returned. `env` is the environment's name on the command line."""

    environment: Environment
    env: str
    checks: Checks

    @property
    def site(self) -> PartState:
        """The state of the site at its virtual address."""
        return self.checks.states["site"]

    @property
    def stopped_machines(self) -> list[Machine]:
        """The machines without power."""
        return [m for m in self.environment.machines if self.checks.power.get(m.name) == "stopped"]

    @cached_property
    def unreached_networks(self) -> Mapping[IPv4Network, Machine]:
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

    def list_required_groups(self) -> Iterator[tuple[Machine, ...]]:
        """Groups of machines of which the site needs at least one each; first those that others depend on."""
        data, replicas = self.environment.with_role(Role.NDB_DATA), self.environment.ndb.replicas
        yield from (data[at : at + replicas] for at in range(0, len(data), replicas))
        for role in (Role.NDB_SQL, Role.NFS, Role.WORKER, Role.TUNNEL):
            if role in list_needed_roles(self.environment):
                yield self.environment.with_role(role)

    @property
    def build_commands(self) -> tuple[str, ...]:
        """See `spell_build`."""
        return spell_build(self.env)

    @property
    def heal_commands(self) -> tuple[str, ...]:
        """The commands that stop a drill that still runs, and undo its faults."""
        holder = self.checks.holder
        end = (f"kill -INT {holder.pid}",) if holder and holder.doing not in RUNS_WITHOUT_FAULTS else ()
        return (*end, spell(f"haproof heal --env {shlex.quote(self.env)}"))

    @property
    def start_commands(self) -> tuple[str, ...]:
        """The commands that start all machines without power."""
        commands, machines = [], self.stopped_machines
        for host in dict.fromkeys(self.checks.hosts.get(machine.name, "") for machine in machines):
            on_host = partial(manual.on_hypervisor, self.environment, node=host)
            ids = [str(machine.vmid) for machine in machines if self.checks.hosts.get(machine.name, "") == host]
            loop = f"for id in {' '.join(ids)}; do\n  {on_host('qm start $id')}\ndone"
            commands += [on_host(f"qm start {vmid}") for vmid in ids] if len(ids) < SHELL_LOOP_MIN else [loop]
        return tuple(commands)


def list_commands(causes: Sequence[Cause]) -> tuple[str, ...]:
    """The commands of the certain causes, each once."""
    return tuple(dict.fromkeys(command for cause in causes if cause.certain for command in cause.commands))
