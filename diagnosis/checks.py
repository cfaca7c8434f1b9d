"""Find out which part of a target is broken, and what to type. Nothing is changed."""

import os
import re
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, wait
from dataclasses import replace
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any, NamedTuple

import requests

from chaos.faults.journal import Journal
from chaos.faults.kinds import PendingHeal
from chaos.faults.marks import read_marks
from clients.cloudflare import PROTECTED, Account
from clients.proxmox_transport import HypervisorError
from clients.public import PublicHost, redirects_to_login
from clients.ssh import HostKeyChanged, Unreachable
from common import background
from common.errors import ActionFailed
from common.quotes import select_errors
from common.scripts import read_script
from common.timeouts import is_timeout
from diagnosis.answer import conclude, knows_cause, lacks_required_machines
from diagnosis.cause import API_SERVER, CRASHING, ETCD, MASKED, Checks, Conclusion, Findings, MachineReport, Trace
from diagnosis.rules import CLUSTER_PARTS
from diagnosis.trace import Tracer
from environments.model import Environment, Machine
from environments.roles import Role
from health.built import TargetState, list_moving_addresses, list_parts, run_check
from health.front_page import VISIT_TIMEOUT_S
from health.part_state import HEALTHY_STATE, UNFINISHED, PartState
from provisioning.actions.ndb import DATA_DIRECTORY
from provisioning.disks import build_disk_script, build_stall_script, parse_disks, parse_stall
from provisioning.edge.publish import TunnelDeclared
from provisioning.page_cache.layout import UNIT as CACHE_UNIT
from provisioning.session import Session
from provisioning.target.lock import read_holder
from results.redaction import Redactor

ANSWER_S = 58.0  # from the start of the process to the answer, at most
CHECKS_MIN_S = 40.0  # even if Python took long to start
PROGRESS_S = 5.0  # between lines of progress; each time, the wait ends if the cause is known
REQUEST_MAX_S = 30.0  # for the report of a machine
ATTEMPTS = 3  # of a check without a result, while the cause is unknown
NAMED_MAX = 3  # checks in a line of progress
MARGIN_S = 0.5  # a single request times out so much before all checks do
PORTS = {API_SERVER: 6443, ETCD: 2379}  # of what kubelet runs on a control-plane node
FREE_MIN = 0.01  # of a file system's blocks or inodes; below, it is full for everybody but root
SLOW = "has not reported its state in time"
TRACE, HYPERVISOR, LOCK, READERS = "requests to replicas", "hypervisor", "lock", "readers"  # names of checks
MARKS = "marks of faults"
PUBLIC, ACCESS, ACCOUNT = "public host", "administration", "Cloudflare"
Say = Callable[[str], None]


class Placement(NamedTuple):
    """The power state and the host of each machine; empty if the hypervisor does not respond."""

    power: Mapping[str, str]
    hosts: Mapping[str, str]


def list_units(environment: Environment, role: Role) -> tuple[tuple[str, ...], ...]:
    """The systemd units of a machine, as in `RoleSpec.units`; keepalived only if it must have a virtual address."""
    cache = ((CACHE_UNIT,),) if environment.page_cache and role is Role.TUNNEL else ()
    moving = (("keepalived",),) if role in list_moving_addresses(environment) else ()
    return environment.list_units(role) + cache + moving


def build_report_script(environment: Environment, machine: Machine) -> str:
    """A script that prints the state of a machine's services, their errors, its listening ports and free disk space."""
    journals = "all" if machine.role is Role.TUNNEL else ""  # cloudflared keeps running when it cannot do its work
    services = read_script(__file__, "services.sh", journals, *chain(*list_units(environment, machine.role)))
    stall = f"; {build_stall_script(DATA_DIRECTORY)}" if machine.role is Role.NDB_DATA else ""
    return f"{services}{build_disk_script(environment, machine)}{stall}"


def parse_machine_report(environment: Environment, role: Role, output: str) -> MachineReport:
    """Parse the output of the script from `build_report_script`."""
    states = [dict(re.findall(r"^(\w+)=(.*)$", block, re.MULTILINE)) for block in output.split("\n\n")]
    declared = list_units(environment, role)
    activity = {
        unit: _describe_unit(state)
        for unit, state in zip(chain.from_iterable(declared), states, strict=False)
        if state.get("LoadState") in ("loaded", MASKED)
    }
    stopped = {}
    for alternatives in declared:
        there = [unit for unit in alternatives if unit in activity]
        if there and not any(activity[unit] in ("active", "reloading") for unit in there):
            stopped[there[0]] = activity[there[0]]
    if role is Role.CONTROL_PLANE:
        listening = set(re.findall(r"^LISTEN\s+\d+\s+\d+\s+\S*:(\d+)\s", output, re.MULTILINE))
        stopped |= {name: "down" for name, port in PORTS.items() if str(port) not in listening}
    full = (disk.directory for disk in parse_disks(output) if max(disk.used, disk.inodes_used) > 1 - FREE_MIN)
    journal = [
        f"journal of {unit}: {line}"
        for unit in (stopped or activity)
        for line in select_errors(re.findall(rf"^journal {re.escape(unit)} (.*)$", output, re.MULTILINE))
    ]
    return MachineReport(stopped, tuple(full), journal=tuple(journal), stalled=parse_stall(output))


def _describe_unit(state: Mapping[str, str]) -> str:
    if state["LoadState"] == MASKED and state["ActiveState"] != "active":
        return MASKED
    return CRASHING if state.get("SubState") == "auto-restart" else state["ActiveState"]


def get_process_age_s() -> float:
    """Seconds since this process started."""
    started_ticks = int(Path("/proc/self/stat").read_text().rpartition(")")[2].split()[19])  # proc(5): starttime
    return time.clock_gettime(time.CLOCK_BOOTTIME) - started_ticks / os.sysconf("SC_CLK_TCK")


def diagnose(session: Session, env: str, timeout_s: float, say: Say | None = None) -> tuple[Conclusion, Checks]:
    """Run all checks; returns the answer without secrets, and their results. `env` is as on the command line."""
    checked = run_checks(session, timeout_s, env, say)
    answer, hide = conclude(Findings(session.environment, env, checked)), Redactor.of(session.environment).text
    return replace(answer, sentence=hide(answer.sentence), evidence=tuple(map(hide, answer.evidence))), checked


def run_checks(session: Session, timeout_s: float, env: str = "", say: Say | None = None) -> Checks:
    """Run all checks at once, until the cause is known, for up to `timeout_s`. Changes and locks nothing.

    Checks without a result are repeated: by then, the others no longer compete with them. `say` gets the progress.
    """
    environment, deadline_s = session.environment, time.monotonic() + timeout_s
    results: dict[str, Any] = {}
    for _ in range(ATTEMPTS):
        checks = _create_checks(session, env or environment.name, deadline_s - time.monotonic() - MARGIN_S)
        running = {
            name: background.start(check)
            for name, check in checks.items()
            if name not in results or _is_open(results[name])
        }
        while True:
            wait(running.values(), min(PROGRESS_S, deadline_s - time.monotonic()))
            results |= {name: running.pop(name).result() for name in list(running) if running[name].done()}
            found, left_s = Findings(environment, env, _collect(session, results)), deadline_s - time.monotonic()
            # With a broken control-plane node, Kubernetes may never respond.
            is_known = knows_cause(found) and running.keys() <= {*CLUSTER_PARTS, LOCK}
            if left_s <= 0 or is_known or (lacks_required_machines(found) and READERS not in running):
                return found.checks
            if not running:
                break
            if say:
                say(f"Waiting up to {left_s:.0f} s for: {_name_some(list(running))}")
        if left_s < VISIT_TIMEOUT_S or not any(map(_is_open, results.values())):
            break
    return found.checks


def _create_checks(session: Session, env: str, timeout_s: float) -> Mapping[str, Callable[[], object]]:
    """Every check, by its name in lines of progress."""
    environment, brief = session.environment, replace(session, limit_s=min(timeout_s, REQUEST_MAX_S))
    target = TargetState(replace(session, limit_s=timeout_s)).with_one_listing()
    checks: dict[str, Callable[[], object]] = {
        **{name: partial(run_check, check) for name, check in target.create_checks().items()},
        TRACE: Tracer(target, env, timeout_s).trace,
        HYPERVISOR: partial(_ask_hypervisor, lambda: Placement(target.power(), target.hosts()), Placement({}, {})),
        LOCK: partial(_ask_hypervisor, lambda: read_holder(environment, brief.hypervisor)),
        MARKS: partial(_ask_hypervisor, partial(_read_marked_faults, brief, target), ()),
        **{_name_report(m): partial(_read_machine_report, brief, m) for m in environment.machines},
    }
    if environment.page_cache:
        checks[READERS] = target.readers
    if environment.edge:
        visit = background.start(target.public_host)
        checks[PUBLIC] = visit.result
        checks[ACCESS] = partial(run_check, partial(_check_access, PublicHost.of(environment.edge), VISIT_TIMEOUT_S))
        checks[ACCOUNT] = partial(run_check, partial(_check_cloudflare, environment, visit))
    return checks


def _is_open(result: object) -> bool:
    """Whether a check has ended without saying how its part is."""
    match result:
        case PartState():
            return result.is_unread
        case MachineReport():
            return result.unknown == SLOW
        case Trace():
            return _is_open(result.editors) or not all(cause.certain for cause in (*result.pages, *result.writes))
        case Placement():
            return not result.power
    return False


def _collect(session: Session, results: Mapping[str, Any]) -> Checks:
    """The results so far; all other checks are UNFINISHED."""
    environment, journal = session.environment, Journal(session.state.journal_file)
    placement = results.get(HYPERVISOR, Placement({}, {}))
    states = {name: results.get(name, UNFINISHED) for name in list_parts(environment)}
    reports = {m.name: results.get(_name_report(m), MachineReport(unknown=SLOW)) for m in environment.machines}
    trace = results.get(TRACE, Trace(UNFINISHED))
    if any(report and report.stalled for report in reports.values()):  # the test's writes are undone, and wait for none
        trace = replace(trace, editors=PartState("wait for a disk"))
    outside = UNFINISHED if environment.edge else HEALTHY_STATE
    return Checks(
        states,
        placement.power,
        {name: report for name, report in reports.items() if report is not None},
        # Without a public side, all visitors are inside.
        public=results.get(PUBLIC, UNFINISHED) if environment.edge else states["site"],
        access=results.get(ACCESS, outside),
        account=results.get(ACCOUNT, outside),
        pending=[*dict.fromkeys([*journal.list_pending(), *results.get(MARKS, ())])],
        healer_log=journal.log if journal.log.exists() else None,  # exists only if the healer failed
        holder=session.state.holder(),
        remote_holder=results.get(LOCK),
        trace=trace,
        hosts=placement.hosts,
        readers=results.get(READERS, {}),
    )


def _name_report(machine: Machine) -> str:
    return f"SSH to {machine.name}"


def _name_some(names: Sequence[str]) -> str:
    more = len(names) - NAMED_MAX
    return ", ".join(names[:NAMED_MAX]) + (f" and {more} more" if more > 0 else "")


def _ask_hypervisor(read: Callable[[], object], fallback: object = None) -> object:
    """What `read` returns; `fallback` if the hypervisor does not respond."""
    try:
        return read()
    except HypervisorError:
        return fallback


def _read_marked_faults(session: Session, target: TargetState) -> list[PendingHeal]:
    marks = read_marks(session, target.listing.result() if target.listing else None)
    return [fault for mark in marks for fault in mark.line.faults]


def _read_machine_report(session: Session, machine: Machine) -> MachineReport | None:
    """None if the machine cannot be reached."""
    try:
        output = session.shell.run(machine, build_report_script(session.environment, machine)).stdout
        return parse_machine_report(session.environment, machine.role, output)
    except HostKeyChanged:
        return MachineReport(unknown="shows another SSH host key than before")
    except Unreachable as error:
        if "Permission denied" in error.output:
            return MachineReport(unknown=f"refuses the SSH key of {session.environment.ssh.user}")
        return MachineReport(unknown=SLOW) if is_timeout(error) or not error.output else None


def _check_access(public: PublicHost, timeout_s: float) -> PartState:
    """HEALTHY_STATE if Access protects the administration, otherwise what is wrong."""
    reply = public.get(f"/{PROTECTED[-1]}", timeout_s=timeout_s)
    if redirects_to_login(reply.status, reply.header("Location"), public.name):
        return HEALTHY_STATE
    if reply.status >= requests.codes.bad_request:
        return PartState.unread(f"HTTP {reply.status}")
    return PartState("open to everybody")


def _check_cloudflare(environment: Environment, visit: "Future[PartState]") -> PartState:
    """HEALTHY_STATE if Cloudflare leads from the public host to the site, otherwise what is wrong.

    Its API is asked only if the `visit` of the public host fails: loading its client takes seconds of CPU
    time from the other checks. Raises ActionFailed if the API does not respond or refuses.
    """
    if visit.result().is_healthy:
        return HEALTHY_STATE
    try:
        missing = TunnelDeclared(Account(environment)).pending()
    except ActionFailed as error:
        if error.__cause__:  # Python's link to the API client's error: the API did not respond, or refused
            raise
        return PartState(error.reason.partition(";")[0])
    return PartState.of(*missing, prefix="not as declared: ")
