"""Which of the tests that do not run every night are due."""

import math
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import UTC, datetime, timedelta

from certificate.features import list_scenarios
from certificate.history.archive import Archive
from certificate.record import EarlierResult, Record
from certificate.verdict import DURABILITY
from chaos.drills import DRILLS, Drill
from chaos.existing.drills import choose_cutoff, create_machine_drills, select_further_drills
from chaos.faults.cutoff import BY_HAND
from chaos.planning import estimate_fault_times_s, forecast_gaps, may_stop_database
from common.verdict import Gap, NotTested, Verdict
from environments.hours import Hours
from environments.model import Environment
from environments.site import ExistingSite
from environments.target import Target
from existing.cluster.session import recall_site
from steps.forecast import FEATURES

RESTORE_TEST = "One new machine opens the site from its newest backup"
WAIT_TEST = "Every replica confirms a write only when it is on disk"
RESTORE_EVERY = timedelta(days=6, hours=12)  # a week, although the last test began later in its night
ROUND_S = 300  # beyond its fault, a round of a drill needs a baseline and a recovery
NEVER = datetime.min.replace(tzinfo=UTC)


def is_restore_due(environment: Target, archive: Archive, now: datetime) -> bool:
    """Once a week; after a failure every night, so that its repair is noticed."""
    last = archive.get_last_result(environment.name, RESTORE_TEST)
    is_recent = last and last.verdict is Verdict.PROVEN and now - last.began < RESTORE_EVERY
    return bool(environment.backup) and not is_recent


def read_drill_results(environment: Environment | ExistingSite, archive: Archive) -> dict[str, EarlierResult]:
    """The last result of each drill that was ever tested, by a night, a certification or `chaos run`."""
    scenarios = list_scenarios(FEATURES)
    results = {}
    for drill, _ in _estimate_drills(environment, is_durable=True):
        names = [one.name for one in scenarios if any(step.name == drill.when for step in one.steps)]
        runs = [archive.get_last_result(environment.name, name) for name in (drill.description, *names)]
        if last := max(filter(None, runs), key=lambda run: run.began, default=None):
            results[drill.name] = last
    return results


def _list_site_drills(site: ExistingSite) -> Iterator[Drill]:
    """The drills that need no person, of the machines that the last check has found."""
    session = recall_site(site)
    for machine, drill in create_machine_drills(session.facts).items() if session else ():
        with suppress(NotTested):
            if choose_cutoff(site, machine).name != BY_HAND.name:
                yield drill
    yield from select_further_drills(session, is_attended=False).values() if session else ()


def is_seen_durable(record: Record) -> bool:
    """Whether a check has seen all that a target needs to keep its confirmed writes through a power cut."""
    checks = [one for one in record.of(DURABILITY) if "acceptance" in one.tags and one.gap is not Gap.NOT_APPLICABLE]
    return any(one.name == WAIT_TEST for one in checks) and all(one.verdict is Verdict.PROVEN for one in checks)


def list_due_drills(
    environment: Environment | ExistingSite,
    last_run: Mapping[str, datetime],
    now: datetime,
    *,
    is_durable: bool = False,
) -> list[Drill]:
    """The drills that the file permits and that end within its hours; first the one that ran longest ago.

    Without `is_durable`, a drill that stops the database is left out: it would lose the newest writes of visitors.
    """
    declared = environment.nightly.drill_hours
    left = Hours.parse(declared).compute_time_left(now) if declared else timedelta()
    fitting = [drill for drill, need_s in _estimate_drills(environment, is_durable) if need_s <= left.total_seconds()]
    return sorted(fitting, key=lambda drill: last_run.get(drill.name, NEVER))


def _estimate_drills(environment: Environment | ExistingSite, is_durable: bool) -> Iterator[tuple[Drill, float]]:
    """The target's drills, the core ones first, with the seconds that each needs: infinite if no night may run it."""
    if isinstance(environment, ExistingSite):
        yield from ((drill, drill.hold_s + ROUND_S) for drill in _list_site_drills(environment))
        return
    unattended = environment.model_copy(update={"chaos": environment.chaos.model_copy(update={"manual_power": False})})
    prevented = {gap.drill for gap in forecast_gaps(unattended, DRILLS.values())}
    for drill in sorted(DRILLS.values(), key=lambda drill: not drill.core):
        may_run = (
            drill.name not in prevented
            and (is_durable or not may_stop_database(environment, drill))
            and (not drill.splits or drill.name in environment.nightly.extra_drills)
        )
        times_s = estimate_fault_times_s(environment, drill) if may_run else [math.inf]
        yield drill, sum(fault_s + ROUND_S for fault_s in times_s)
