"""The work of the commands of `haproof chaos`."""

import random
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext, suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import typer
from rich.console import Console

from certificate.history.archive import Archive
from certificate.history.setup import Setup
from certificate.output.evidence import Evidence, make_private
from certificate.verdict import select_deciding_finding
from chaos import baseline
from chaos.attempts import run_attempts
from chaos.drills import DRILLS, Drill, FaultStep
from chaos.evaluation.command import EXIT, report_evaluation_errors
from chaos.evaluation.drill import DrillResult
from chaos.evaluation.report import print_result, write_report
from chaos.existing.drills import (
    EACH_HOST,
    NO_HOSTS,
    create_drill_groups,
    describe_fault,
    plan_fault,
)
from chaos.existing.report import format_machine_table
from chaos.existing.runner import choose_run
from chaos.faults.heal import heal_target
from chaos.faults.healer import start_healer
from chaos.faults.kinds import get_kind
from chaos.faults.selection import select_machines, suggest_names
from chaos.maintenance import MAINTENANCE, MaintenanceRun, plan_maintenance
from chaos.own.drills import load_own_drills
from chaos.planning import DrillNotStarted, describe_plan
from chaos.record.history import History
from chaos.runner import DrillRun, build_command, plan_drill
from chaos.schedule import create_drill, create_schedule, reduce_schedule
from clients.local_state import EnvironmentLocked
from common.errors import expecting
from common.estimate import Durations, WorkEstimate
from common.statusline import LINE
from common.text import fill
from common.verdict import Finding, NotTested, Verdict
from environments.load import find_environment, is_existing_site, read_settings
from environments.permission import explain_denial
from existing.cluster.session import SiteSession, open_site
from health.built import UNREACHABLE_ERRORS, TargetState
from health.existing import SiteState
from provisioning.any_session import AnySession
from provisioning.session import Session, open_session
from results.redaction import Redactor

ERROR_EXIT = 2
IN_USE_EXIT = 2  # for the timer that heals, this is no failure


def load_drills(env: str) -> Mapping[str, Drill]:
    """The built-in drills and the owner's, by name; exits if a file has an error."""
    with _report_errors():
        built_in = DRILLS
        if is_existing_site(env):
            groups = create_drill_groups(open_site(env))
            built_in = {drill.name: drill for group in groups.values() for drill in group.values()}
        return {**built_in, **{own.drill.name: own.drill for own in load_own_drills(env)}}


def run(
    name: str,
    chaos: str,
    env: str,
    seed: int | None,
    out: Path,
    *,
    verbose: bool,
    dry_run: bool,
    more: Sequence[str] = (),
    runs: int = 1,
) -> None:
    """Run a drill and `more`, `runs` times. Ctrl-C undoes the fault and evaluates what was recorded until then."""
    if dry_run and not chaos:
        chaos = str(read_settings(find_environment(env)).get("name", ""))
    elif not chaos:
        sys.stderr.write("Missing option '--chaos': repeat the environment's name, or use --dry-run.\n")
        raise typer.Exit(ERROR_EXIT)
    names, first_seed = list(dict.fromkeys([name, *more])), _choose_seed(seed)
    series = [(one, first_seed + number) for number in range(runs) for one in names]
    doing = f"the drill{'s' * (len(names) > 1)} {', '.join(names)}"
    if is_existing_site(env):
        raise typer.Exit(_run_on_site(series, doing, chaos, env, out, verbose=verbose, dry_run=dry_run))
    drills = {**(DRILLS if {*names} <= {*DRILLS, *MAINTENANCE} else load_drills(env)), **MAINTENANCE}
    for unknown in (one for one in names if one not in drills):
        sys.stderr.write(f"no drill is called “{unknown}”; {suggest_names(unknown, drills)}\n")
        raise typer.Exit(ERROR_EXIT)
    if dry_run:
        with _report_errors():
            session = _open_target(env, chaos)
            planned = [line for one, its_seed in series for line in _plan_lines(session, drills[one], its_seed)]
        words = [*names, *([f"--runs={runs}"] if runs > 1 else [])]
        command = build_command("run", *words, env=env, chaos=chaos, seed=first_seed)
        sys.stdout.writelines(f"{line}\n" for line in [*planned, f"Nothing was changed. To run it: {command}"])
        return
    with _lock_target(env, chaos, doing) as (session, healer):

        def run_one(one: str, its_seed: int) -> Finding:
            command = build_command("run", one, env=env, chaos=chaos, seed=its_seed)
            return _run_drill(session, healer, drills[one], its_seed, command, out, env=env, verbose=verbose).finding

        code = _run_series(series, run_one)
    raise typer.Exit(code)


def _run_series(series: Sequence[tuple[str, int]], run_one: Callable[[str, int], Finding]) -> int:
    """Run drills by name and seed, until one fails; returns the exit code of the worst result."""
    findings = []
    for name, seed in series:
        try:
            findings.append(run_one(name, seed))
        except NotTested as error:
            sys.stderr.write(f"{f'{name} is ' * (len(series) > 1)}not tested: {error}\n")
            findings.append(Finding(Verdict.NOT_TESTED, str(error)))
        if findings[-1].verdict is Verdict.REFUTED:
            if left := len(series) - len(findings):
                sys.stderr.write(f"{name} has failed, so {left} of {len(series)} runs did not start\n")
            return EXIT[Verdict.REFUTED]
    return max(EXIT[finding.verdict] for finding in findings)


def _plan_lines(session: Session, drill: Drill, seed: int) -> list[str]:
    if drill in MAINTENANCE.values():
        return plan_maintenance(session, drill)
    target = TargetState(session)
    return describe_plan(session.environment, plan_drill(session, drill, target.roles(), target.timers(), seed)[1])


def _run_on_site(
    series: Sequence[tuple[str, int]], doing: str, chaos: str, env: str, out: Path, *, verbose: bool, dry_run: bool
) -> int:
    """Run drills, or groups of them, on a site that haproof did not build; returns the exit code."""
    with _report_errors():
        session = open_site(env, only_recorded=True)
        if why := explain_denial(session.site, chaos):
            raise DrillNotStarted(why)
        groups = create_drill_groups(session)
        drills = {drill.name: drill for group in groups.values() for drill in group.values()}
        drills |= {own.drill.name: own.drill for own in load_own_drills(env)}
        for name, _ in series:
            if name == EACH_HOST and not groups[name]:
                raise NotTested(NO_HOSTS)
            if name not in (names := [*groups, *drills]):
                raise DrillNotStarted(f"this site has no drill called “{name}”; {suggest_names(name, names)}")

        def run_one(drill: Drill, seed: int) -> tuple[Finding, Path | None]:
            command = build_command("run", drill.name, env=env, chaos=chaos, seed=seed)
            if dry_run:
                faults = plan_fault(session, drill, SiteState(session).roles(), seed)
                plan = [fill(line, "", "  ") for line in describe_fault(session, faults)]
                typer.echo("\n".join([*plan, f"Nothing was changed. To run it: {command}"]))
                session.drilled.update(machine.name for machine in faults[0].machines)
                return Finding(Verdict.PROVEN), None
            with start_healer(session.state, env) as healer:
                finding = _run_drill(session, healer, drill, seed, command, out, env=env, verbose=verbose).finding
            return finding, max((out / session.site.name).glob(f"*Z-{drill.name}"))

        def run_named(name: str, seed: int) -> Finding:
            if name not in groups:
                return run_one(drills[name], seed)[0]
            return _run_each_machine(session, groups[name], partial(run_one, seed=seed))

        with nullcontext() if dry_run else session.locked(doing):
            return _run_series(series, run_named)


def _run_each_machine(
    session: SiteSession, drills: Mapping[str, Drill], run_one: Callable[[Drill], tuple[Finding, Path | None]]
) -> Finding:
    """Print a line for each machine. After a drill that failed or was stopped, no other starts."""
    findings, rows, stop = [], dict[str, Path | Finding](), None
    try:
        for machine, drill in drills.items():
            try:
                finding, folder = (stop, None) if stop else run_one(drill)
            except NotTested as error:
                finding, folder = Finding(Verdict.NOT_TESTED, str(error)), None
            findings.append(finding)
            if folder or finding.reason:
                rows[machine] = folder or finding
            if finding.verdict in (Verdict.REFUTED, Verdict.INCONCLUSIVE):
                stop = Finding(Verdict.NOT_TESTED, f"the drill of {machine} did not pass; run this one by its name")
    finally:
        typer.echo("\n".join(["", *format_machine_table(rows, session.facts)]) if rows else "")
    return select_deciding_finding(findings)


def inject_fault(
    fault: str, target: str, chaos: str, env: str, seed: int | None, hold: float, peers: str, out: Path
) -> None:
    """Inject one fault for `hold` seconds; raises typer.Exit with the result."""
    with _lock_target(env, chaos, f"{fault} of {target}") as (session, healer):
        if "partition" in get_kind(fault).name and not peers:
            raise DrillNotStarted("a partition needs --peers: the machines to cut it off from")
        chosen_seed, roles = _choose_seed(seed), TargetState(session).roles()
        words = ["strike", fault, target, "--hold", f"{hold:g}", *(("--peers", peers) if peers else ())]
        repeat_command = build_command(*words, env=env, chaos=chaos, seed=chosen_seed)
        machines = select_machines(target, roles, chosen_seed)
        machines = machines[:1] if get_kind(fault).hits_host else machines  # that hits the others, too
        steps = [FaultStep(fault, machine.name, hold, peers=peers) for machine in machines]
        drill = create_drill(steps, chosen_seed)
        result = _run_drill(session, healer, drill, chosen_seed, repeat_command, out)
    raise typer.Exit(EXIT[result.finding.verdict])


def storm(chaos: str, env: str, seed: int | None, drills: int, duration: float, out: Path, *, shrink: bool) -> None:
    """Inject `drills` random faults within `duration` seconds."""
    with _lock_target(env, chaos, "a schedule of faults") as (session, healer):
        chosen_seed = _choose_seed(seed)
        words = ["storm", "--drills", str(drills), "--duration", f"{duration:g}"]
        repeat_command = build_command(*words, env=env, chaos=chaos, seed=chosen_seed)
        roles = TargetState(session).roles()
        down_max = session.environment.chaos.machines_down_max
        planned = create_schedule(roles, chosen_seed, drills, duration, down_max)
        typer.echo(planned.description, err=True)
        result = _run_drill(session, healer, planned, chosen_seed, repeat_command, out)
        if shrink and result.finding.verdict is Verdict.REFUTED:

            def fails(steps: Sequence[FaultStep]) -> bool:
                part = create_drill(steps, chosen_seed)
                typer.echo(f"trying: {part.description}", err=True)
                finding = _run_drill(session, healer, part, chosen_seed, repeat_command, out).finding
                return finding.verdict is Verdict.REFUTED

            smallest = create_drill(reduce_schedule(planned.steps, fails), chosen_seed)
            typer.echo(f"the smallest schedule that still fails: {smallest.description}", err=True)
    raise typer.Exit(EXIT[result.finding.verdict])


def _choose_seed(seed: int | None) -> int:
    return random.SystemRandom().randrange(10**6) if seed is None else seed


@contextmanager
def _lock_target(env: str, chaos: str, doing: str) -> Iterator[tuple[Session, "subprocess.Popen[str]"]]:
    """Lock a target that may be broken, and start its healer."""
    with _report_errors():
        session = _open_target(env, chaos)
        with session.locked(doing), start_healer(session.state, env) as healer:
            yield session, healer


def _open_target(env: str, chaos: str) -> Session:
    """Open a target that may be broken; raises DrillNotStarted if drills are not allowed on it."""
    session = open_session(env)
    if why := explain_denial(session.environment, chaos):
        raise DrillNotStarted(why)
    return session


@contextmanager
def _report_errors() -> Iterator[None]:
    """Exit as not tested if a drill does not apply. The errors of a target that is partly down are expected."""
    with expecting(*UNREACHABLE_ERRORS):
        try:
            yield
        except NotTested as error:
            sys.stderr.write(f"not tested: {error}\n")
            raise typer.Exit(EXIT[Verdict.NOT_TESTED]) from error


def _run_drill(
    session: Session | SiteSession,
    healer: "subprocess.Popen[str]",
    drill: Drill,
    seed: int,
    repeat_command: str,
    out: Path,
    *,
    env: str = "",
    verbose: bool = False,
) -> DrillResult:
    """With `env`, the run is also kept for comparisons."""
    redactor = Redactor.of(session.environment)
    tested = baseline.read_file(env, redactor) if env else None
    folder = out / session.environment.name / f"{datetime.now(UTC):%Y%m%dT%H%M%SZ}-{drill.name}"
    name, say = f"drill {drill.name}", partial(Console(stderr=True).print, highlight=False, markup=False)
    create_run = choose_run(session, MaintenanceRun if drill in MAINTENANCE.values() else DrillRun)
    first = create_run(healer, drill, seed, folder, repeat_command, say)
    work, started_s = WorkEstimate(name, (name,), Durations(session.state.durations)), time.monotonic()
    with Evidence(folder).recording(redactor), LINE.showing(work.status):
        running = run_attempts(first)
    if running is first and not running.interrupted:
        work.durations.keep({name: time.monotonic() - started_s})
    with report_evaluation_errors():
        result = write_report(folder)
        make_private(folder)
        history = History.read(folder)
        with suppress(OSError), Archive.of_user() as archive:
            archive.store_verdicts(
                history.header.environment, history.header.began, {drill.description: result.finding.verdict}
            )
        print_result(history, result, Console(), verbose=verbose)
    if running.interrupted:
        raise typer.Exit(EXIT[result.finding.verdict])  # start no other drill, such as the next one of --shrink
    if tested:
        _keep_baseline(session, folder, tested, redactor)
    return result


def _keep_baseline(session: AnySession, folder: Path, tested: Setup, redactor: Redactor) -> None:
    """Print what is slower than before. Neither that nor an error changes the drill's result."""
    try:
        versions = redactor.data(baseline.read_versions(session))
        for figure in baseline.keep(folder, tested.model_copy(update={"versions": versions})):
            typer.echo(fill(str(figure), "", "  "))
    except OSError as error:
        sys.stderr.write(f"not compared with earlier runs: {error}\n")


def heal(env: str) -> None:
    """Undo faults that a drill left behind."""
    try:
        with expecting(*UNREACHABLE_ERRORS):
            heal_target(env, typer.echo)
    except EnvironmentLocked as error:
        error.exit_code = IN_USE_EXIT
        raise
