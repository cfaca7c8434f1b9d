"""Starts and restarts the nodes of the NDB cluster, and reads their state."""

import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from functools import cached_property

from clients.ssh import Shell, Unreachable
from common.errors import ActionFailed
from common.poll import DeadlineExceeded, NotYet, poll
from environments.model import Environment, Machine
from environments.roles import ROLES, Role
from provisioning.action import Interruption

# The first start formats the redo logs. A restart replays all changes since the last checkpoint.
START_TIMEOUT_S = 600
SHOW_TIMEOUT_S = 10
RESTARTS_MAX = 5
UNITS = {role: ROLES[role].units[0][0] for role in Role if ROLES[role].group == "Database"}
DATA_DIRECTORY = "/var/lib/mysql-cluster"
SECTION = re.compile(r"^\[(?P<program>\w+)\(\w+\)\]")
MEMBER = re.compile(
    r"^id=(?P<id>\d+)\s+(?:@(?P<address>\S+)\s+\((?P<details>.*)\)|"
    r"\(not connected(?:, accepting connect from (?P<accepted>.*))?\))\s*$"
)
# The names of the members' programs in the output of `show`.
PROGRAMS = {Role.NDB_MANAGEMENT: "ndb_mgmd", Role.NDB_DATA: "ndbd", Role.NDB_SQL: "mysqld"}


@dataclass(frozen=True)
class MemberState:
    """The state of a member, by the management server: `group` is the node group of a started data node.

    `host` is the address from which it is, or can be, connected.
    """

    address: str | None
    starting: bool
    group: int | None
    program: str = ""
    host: str = ""

    @property
    def connected(self) -> bool:
        """Whether it is connected and has started."""
        return self.address is not None and not self.starting


def parse_show(text: str) -> dict[int, MemberState]:
    """Parse the output of `ndb_mgm -e show`; returns states by node id."""
    states = {}
    program = ""
    for line in text.splitlines():
        if section := SECTION.match(line.strip()):
            program = section["program"]
        if match := MEMBER.match(line.strip()):
            details = match["details"] or ""
            group = re.search(r"Nodegroup: (\d+)", details)
            states[int(match["id"])] = MemberState(
                match["address"],
                "starting" in details or "no nodegroup" in details,
                int(group[1]) if group else None,
                program,
                match["address"] or match["accepted"] or "",
            )
    return states


def find_node_id(states: Mapping[int, MemberState], machine: Machine) -> int | None:
    """A machine's node id, by its program and its name or addresses; None if the server does not list it."""
    own = {machine.name, *map(str, machine.addresses.values())}
    program = PROGRAMS[machine.role]
    return next((id_ for id_, state in sorted(states.items()) if state.program == program and state.host in own), None)


class Running(StrEnum):
    """Whether a member's program runs, and with an outdated or the current configuration."""

    STOPPED = "stopped"
    OUTDATED = "outdated"
    CURRENT = "current"


class NdbCluster:
    """The NDB cluster of one environment."""

    def __init__(self, environment: Environment, shell: Shell) -> None:
        self.environment = environment
        self.shell = shell
        self.management = environment.with_role(Role.NDB_MANAGEMENT)
        self.data = environment.with_role(Role.NDB_DATA)
        self.sql = environment.with_role(Role.NDB_SQL)

    @property
    def members(self) -> tuple[Machine, ...]:
        """All members, in the order in which they start."""
        return (*self.management, *self.data, *self.sql)

    @cached_property
    def _first_states(self) -> dict[int, MemberState]:
        """The first result of `show`, cached because node ids do not change while a cluster runs."""
        return self.show()

    def node_id(self, machine: Machine, states: Mapping[int, MemberState] | None = None) -> int:
        """The member's node id, from `states` or else from `show`; if it is not there, its position in `members`.

        A cluster that was built by other means may have other ids than `actions.preparation.ndb_members` gives.
        Raises ActionFailed if the management server does not respond.
        """
        number = find_node_id(self._first_states if states is None else states, machine)
        return self.members.index(machine) + 1 if number is None else number

    def show(self) -> dict[int, MemberState]:
        """The members' states by node id; raises ActionFailed if no management server responds."""
        # ndb_mgm hangs forever if the management server stops during the request.
        script = (
            f"timeout -s KILL {SHOW_TIMEOUT_S} "
            "ndb_mgm --ndb-connectstring=localhost --connect-retries=1 --connect-retry-delay=1 -e show"
        )
        states: dict[int, MemberState] = {}
        failure: ActionFailed | None = None
        for machine in self.management:
            try:
                seen = parse_show(self.shell.check(machine, script, timeout_s=30))
            except ActionFailed as error:
                failure = error
                continue
            # Data nodes connect to a new management server only after their next restart: until then others see them.
            states |= {number: state for number, state in seen.items() if number not in states or state.connected}
            if all(state.connected for state in states.values() if state.program == PROGRAMS[Role.NDB_DATA]):
                break
        if failure and not states:
            raise failure
        return states

    def running(self, machine: Machine, declared: str) -> Running:
        """Whether the member runs, and with the configuration of digest `declared`; raises ActionFailed."""
        # Each unit passes the digest of its configuration to the program as HAPROOF_CONFIG.
        script = (
            f"pid=$(systemctl show -p MainPID --value {UNITS[machine.role]}); "
            "test $pid = 0 || tr '\\0' '\\n' < /proc/$pid/environ | sed -n s/^HAPROOF_CONFIG=//p"
        )
        actual = self.shell.check(machine, script, timeout_s=30).strip()
        if not actual:
            return Running.STOPPED
        return Running.CURRENT if actual == declared else Running.OUTDATED

    def restart(self, machine: Machine) -> None:
        """Start or restart a member; returns when systemd has started it.

        An SQL node that shares a virtual address gives it to another one first.
        """
        if machine.role in self.environment.virtual_addresses:
            self.shell.check(machine, "systemctl stop keepalived", timeout_s=30)
        self.shell.check(machine, f"systemctl restart {UNITS[machine.role]}", timeout_s=120)
        if machine.role in self.environment.virtual_addresses:
            self.shell.check(machine, "systemctl start keepalived", timeout_s=30)

    def stop(self, machine: Machine) -> None:
        """Shut down a member cleanly; raises ActionFailed."""
        self.shell.check(machine, f"systemctl stop {UNITS[machine.role]}", timeout_s=120)

    def await_members(self, machines: Sequence[Machine]) -> None:
        """Wait until `machines` have joined the cluster; raises ActionFailed with the log of one that has not.

        Does not wait for the deadline if a member's program keeps crashing.
        """
        before = {machine: self._restarts(machine) for machine in machines}

        def joined() -> bool:
            try:
                states = self.show()
            except Unreachable:
                raise
            except ActionFailed as error:
                raise NotYet(f"the management server does not answer: {error.reason}") from error
            missing = [machine for machine in machines if not has_joined(states, find_node_id(states, machine))]
            for machine in missing:
                if self._restarts(machine) - before[machine] >= RESTARTS_MAX:
                    raise self._failure(machine, f"the unit {UNITS[machine.role]} keeps crashing")
            if missing:
                raise NotYet(f"{', '.join(machine.name for machine in missing)} not connected")
            return True

        try:
            poll("members of the NDB cluster", joined, timeout_s=START_TIMEOUT_S, interval_s=0.5)
        except DeadlineExceeded as error:
            machine = next((m for m in machines if m.name in error.last_state), machines[0])
            raise self._failure(machine, str(error)) from error

    def _restarts(self, machine: Machine) -> int:
        """How often systemd has restarted the member after a crash."""
        return int(
            self.shell.check(machine, f"systemctl show -p NRestarts --value {UNITS[machine.role]}", timeout_s=30)
        )

    def _failure(self, machine: Machine, cause: str) -> ActionFailed:
        log = f"journalctl -u {UNITS[machine.role]} -n 20 --no-pager -o cat"
        output = self.shell.run(machine, log, timeout_s=30).stdout
        return ActionFailed(cause, machine=machine.name, command=log, output=output)


def has_joined(states: Mapping[int, MemberState], node_id: int | None) -> bool:
    """Whether a member is connected and has started; False for None, the id of an unknown member."""
    return node_id is not None and node_id in states and states[node_id].connected


def format_plan_line(machine: Machine, state: Running, replicas: int) -> str:
    """The plan line for a member that does not run with its current configuration."""
    if state is Running.STOPPED:
        return f"start {machine.name}"
    step = f"restart {machine.name}: configuration changed"
    if machine.role is Role.NDB_SQL:
        return Interruption(step, "no database", 10)
    if machine.role is Role.NDB_DATA and replicas == 1:
        return Interruption(step, "no database", 30)
    return step


@dataclass(frozen=True)
class NdbStarted:
    """Starts and restarts members, so that all run with the current configuration.

    `declared` returns the digest of a member's current configuration.
    """

    ndb: NdbCluster
    running_machines: Callable[[], Collection[Machine]]
    declared: Callable[[Machine], str]
    name: str = "NDB cluster started"

    def _behind(self, machines: Iterable[Machine]) -> dict[Machine, Running]:
        """Members that are stopped or run with an outdated configuration."""
        states = {machine: self.ndb.running(machine, self.declared(machine)) for machine in machines}
        return {machine: state for machine, state in states.items() if state is not Running.CURRENT}

    def _find_not_joined(self) -> list[Machine]:
        """Members that have not joined the cluster; all of them if no management server responds."""
        try:
            states = self.ndb.show()
        except Unreachable:
            raise
        except ActionFailed:
            return list(self.ndb.members)
        members = self.ndb.members
        return [machine for machine in members if not has_joined(states, find_node_id(states, machine))]

    def pending(self) -> Sequence[str]:
        """A line for each member that does not run with its current configuration."""
        running = self.running_machines()
        new = {machine: Running.STOPPED for machine in self.ndb.members if machine not in running}
        behind = self._behind(machine for machine in self.ndb.members if machine in running) | new
        behind = {machine: state for machine, state in behind.items() if not self._restarts_later(machine, state)}
        waiting = [] if behind else [f"wait for {machine.name}" for machine in self._find_not_joined()]
        replicas = self.ndb.environment.ndb.replicas
        return [format_plan_line(machine, state, replicas) for machine, state in behind.items()] + waiting

    def apply(self) -> None:
        """Start or restart members: management, data, then SQL nodes. Outdated data nodes restart one at a time.

        Raises ActionFailed with the member that did not join.
        """
        behind = self._behind(self.ndb.members)
        for machine in self.ndb.management:
            if machine in behind:
                self.ndb.restart(machine)
        stopped = [m for m in self.ndb.data if behind.get(m) is Running.STOPPED]
        for machine in stopped:
            self.ndb.restart(machine)
        # At a first start data nodes wait for each other, so none may restart before all have joined.
        self.ndb.await_members(self.ndb.data)
        for machine in self.ndb.data:
            if behind.get(machine) is Running.OUTDATED:
                self.ndb.restart(machine)
                self.ndb.await_members(self.ndb.data)
        for machine in self.ndb.sql:
            if machine in behind and not self._restarts_later(machine, behind[machine]):
                self.ndb.restart(machine)
        self.ndb.await_members(self.ndb.members)

    def _restarts_later(self, machine: Machine, state: Running) -> bool:
        """Whether `sql_node.SqlNodesRestarted` restarts the machine, when another SQL node can serve the site."""
        return machine.role is Role.NDB_SQL and state is Running.OUTDATED and len(self.ndb.sql) > 1
