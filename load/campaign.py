"""Load tests and capacity searches against a target.

Not part of the command line, because `load report` needs no target and should not wait seconds for these imports.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import cached_property
from pathlib import Path
from urllib.parse import urljoin, urlsplit

from kubernetes.client.exceptions import ApiException
from pydantic import ValidationError

from chaos.faults.journal import HealFailed
from chaos.record.ledger import PREFIX
from clients.kubernetes import UNAVAILABLE
from common.errors import describe_error
from common.poll import DeadlineExceeded, NotYet, poll
from common.text import escape_line
from common.verdict import NotTested
from environments.load import is_existing_site
from environments.model import Environment, Visit
from environments.permission import explain_denial
from environments.site import ExistingSite
from existing.cluster.session import AnySession, SiteSession, open_site
from health.built import UNREACHABLE_ERRORS
from load.access_log import AccessLog, read_access_log
from load.brake import FAULT_PATIENCE_S, OVERLOAD_PATIENCE_S
from load.capacity.result import NO_FAULT, CapacityResult
from load.capacity.search import DECISIVE, HOLD_S, ORDER_RATE_MIN, RATE_MAX, RATE_MIN, WARM_UP_S, Schedule
from load.capacity.traffic import Traffic
from load.capacity.trials import GeneratorLimit, InvalidTrial, Trials
from load.disruptions import CONDITIONS, HEALTHY_TIMEOUT_S, RollingUpdate, keep_condition
from load.leftovers import delete_written_content
from load.locustfile import inspect_locustfile
from load.plan import LOGGED_IN, REQUEST_RATE_MAX, WRITING, Plan
from load.results import report
from load.results.objective import LoadSummary
from load.results.record import INTERRUPTED, EventMark, Locustfile, RecordError, read_header
from load.results.samples import sample_machines
from load.run import (
    SITE_ADDRESSES,
    CoordinatorAddress,
    LoadIncomplete,
    LoadNotStarted,
    check_site,
    create_editor,
    create_header,
    create_redactor,
    insert_lines,
    list_pages,
    resolve_target,
    run,
)
from load.shop import check_shop, open_shop
from load.workers.arrivals import Segment, Shape, build_segments, compute_arrivals, duration_s
from load.workers.visit import find_assets
from provisioning.session import EXPECTED_ERRORS as TARGET_ERRORS
from provisioning.session import Session, open_session

MARK = f"{PREFIX}load-"  # load's posts and files are removed by the same mark as those of drills
READ_RATE_MAX = 10.0  # visitors per second without permission; more could overload a site
START, ORDER_START = 4.0, 0.5  # visitors, and orders, per second in the first trial at most
SITE_BACK_S = 60  # for a shop to work off its queue before the clean-up
STEPS_USUAL, HOLDS_USUAL = 10, 2  # numbers of short and long trials in a capacity search
TRIAL_OVERHEAD_S = 8  # to start the generator, end the last visits and clean up
# Errors that prevent a load test or invalidate its result; each message says what to do.
EXPECTED_ERRORS = (
    *TARGET_ERRORS,
    LoadNotStarted,
    RecordError,
    NotTested,
    HealFailed,
    DeadlineExceeded,
    ValueError,
    *UNAVAILABLE,
)


@dataclass(frozen=True)
class RunOptions:
    """The options of a command, and whether they permit a run.

    `chaos` repeats the environment's name, `visits` is comma-separated, and `host` repeats the name of a host that is
    not part of the environment. `log_hosts` are the hosts of `log_files` that count.
    """

    command: str
    env: str
    to: str
    chaos: str
    workers: int
    visits: str
    out: Path | None
    host: str = ""
    contact: str = ""
    dry_run: bool = False
    locustfile: Path | None = None
    log_files: tuple[Path, ...] = ()
    log_hosts: tuple[str, ...] = ()
    log: AccessLog | None = None

    def read_log(self, session: AnySession, say: Callable[[str], None]) -> "RunOptions":
        """These options with the `log` of `log_files`. Prints its peak; raises LogUnreadable and LoadNotStarted."""
        if not self.log_files:
            return self
        if self.visits or self.locustfile:
            raise LoadNotStarted("--access-log takes the place of --visits and --locustfile: give only one of them")
        environment, url = session.environment, resolve_target(session, self.to).url
        if isinstance(environment, ExistingSite) and self.to in SITE_ADDRESSES:
            url = f"{environment.site.base}/"  # site.probe may be in a folder
        host, folder = urlsplit(url).hostname or "", urlsplit(urljoin(url, ".")).path
        own_hosts = _list_own_hosts(environment) if _is_own_host(environment, host) else (host,)
        log = read_access_log(*self.log_files, folder=folder, own_hosts=own_hosts, chosen_hosts=self.log_hosts)
        options = replace(self, log=log)
        say(f"Visits: {options.describe_log()}")
        return options

    def describe_log(self) -> str:
        """The access log in a sentence; empty if there is none."""
        return escape_line(self.log.describe()) if self.log else ""

    @cached_property
    def _inspected(self) -> Locustfile | None:
        """The locustfile as it was at first: all trials of a search must run the same one."""
        if self.locustfile and self.visits:
            raise LoadNotStarted("--locustfile takes the place of --visits: give only one of them")
        return inspect_locustfile(self.locustfile) if self.locustfile else None

    def folder(self, session: AnySession, what: str) -> Path:
        """The folder for the results."""
        now = datetime.now(UTC).strftime("%Y%m%dT%H%M%SZ")
        return self.out or Path("out") / session.environment.name / f"{what}-{now}"

    def announce_run(
        self, session: AnySession, plan: Plan, what: str, effects: Sequence[str], say: Callable[[str], None]
    ) -> bool:
        """Print what a run will do; False for a dry run. Raises LoadNotStarted if it is not permitted."""
        effects = [*([f"writes on the site ({', '.join(plan.writes)})"] if plan.writes else []), *effects]
        if plan.locustfile and not plan.denial:
            effects.insert(0, "may write on the site, and removes nothing that the locustfile writes")
        if plan.peak_rate > READ_RATE_MAX:
            effects.append(f"may overload the site ({plan.peak_rate:g} visitors per second)")
        say(f"Load: {what} to {plan.url} (worker processes: {plan.workers}, User-Agent: {plan.user_agent})")
        if file := plan.locustfile:
            say(f"Visits: {', '.join(file.users)} of {file.name} (SHA-256 {file.sha256[:12]})")
        limit = f", with at most {REQUEST_RATE_MAX:g} requests per second" if file else ""
        say(f"This run {'; '.join(effects or [f'only reads{limit}'])}.")
        self._check_permission(session.environment, plan, effects)
        return not self.dry_run

    def _check_permission(self, environment: Environment | ExistingSite, plan: Plan, effects: Sequence[str]) -> None:
        host = plan.url.host or ""
        if _is_own_host(environment, host):
            if effects and (reason := explain_denial(environment, self.chaos)):
                hint = "; without permission, use --visits read,search" if len(effects) == 1 and plan.writes else ""
                raise LoadNotStarted(f"this run {'; '.join(effects)}: {reason}{hint}")
            return
        refusal = f"{host} is not an address of the environment {environment.name}"
        if effects:
            raise LoadNotStarted(
                f"{refusal}, so load may only read there, with at most {READ_RATE_MAX:g} visitors per second, but this "
                f"run {'; '.join(effects)}"
            )
        if self.host != host:
            raise LoadNotStarted(f"{refusal}; if its owner agrees to this load, add --confirm-host {host}")
        if not (self.contact or environment.load.contact):
            raise LoadNotStarted(
                f"{refusal}; give its owner a contact: --contact, or load.contact in the environment file"
            )

    def _require_test_shop(self, environment: Environment) -> None:
        if not environment.wordpress.test_shop:
            raise LoadNotStarted(
                f"orders are placed only in a test shop: set wordpress.test_shop = true if {environment.name} is one, "
                "and never for a real shop"
            )
        if self.to not in SITE_ADDRESSES:
            raise LoadNotStarted("orders are placed only in the environment's own shop: use --to vip or --to public")

    def plan(self, session: AnySession, segments: Sequence[Segment], seed: int | None) -> Plan:
        """The plan of a run; raises LoadNotStarted if the options do not fit together."""
        environment = session.environment
        target, settings = resolve_target(session, self.to), environment.load
        built = environment if not isinstance(environment, ExistingSite) else None
        is_wordpress = not (isinstance(environment, ExistingSite) and environment.site.probe)
        weights = dict(settings.weights) if self.to in SITE_ADDRESSES and is_wordpress else {Visit.PAGE: 1.0}
        log, locustfile = self.log, self._inspected
        if log or locustfile:
            weights = {}
        try:
            if self.visits:
                weights = {Visit(name.strip()): 1.0 for name in self.visits.split(",")}
            if not built and (writing := sorted(visit for visit in WRITING if weights.get(visit))):
                raise LoadNotStarted(
                    f"haproof cannot remove what these visits write on an existing site: {', '.join(writing)}; use "
                    "page, read and search, or a --locustfile"
                )
            if built and weights.get(Visit.ORDER):
                self._require_test_shop(built)
            log_in = any(weights.get(visit) for visit in LOGGED_IN)
            if log_in and self.to not in SITE_ADDRESSES:
                raise LoadNotStarted(
                    f"{', '.join(sorted(LOGGED_IN))} need the administrator's password, which is sent to the"
                    " environment's own site only: use --to vip or --to public"
                )
            plan = Plan(
                url=target.url,  # type: ignore[arg-type]
                segments=tuple(segments),
                poisson_seed=seed,
                weights=weights,
                think_s=settings.think_s,
                workers=self.workers,
                resolve=target.resolve,
                ca=target.ca,
                editor=create_editor(session, target) if log_in and not isinstance(session, SiteSession) else None,
                contact=self.contact or settings.contact or (built.wordpress.admin_email if built else ""),
                checks_pages=is_wordpress,
                mark=MARK,
                locustfile=locustfile,
                replay=log.replay if log else None,
            )
        except ValidationError as error:
            first = error.errors(include_url=False)[0]
            raise LoadNotStarted(f"{'.'.join(map(str, first['loc']))}: {first['msg']}") from error
        except ValueError as error:
            raise LoadNotStarted(f"{error}; expected some of {', '.join(Visit)}") from error
        if built and built.page_cache and _is_own_host(environment, plan.url.host or ""):
            plan = plan.model_copy(update={"has_cache": True})
        denial = f"{plan.url.host} is not an address of the environment {environment.name}"
        if _is_own_host(environment, plan.url.host or ""):
            denial = explain_denial(environment, self.chaos)
        return plan.model_copy(
            update={"denial": denial, "headers": target.headers if locustfile and not denial else {}}
        )


def _open_target(options: RunOptions) -> AnySession:
    """Either kind of target. A permission holds only for the cluster that was recorded."""
    if is_existing_site(options.env):
        return open_site(options.env, start=not options.dry_run, only_recorded=bool(options.chaos))
    return open_session(options.env, start=not options.dry_run)


def _require_built(session: AnySession, option: str) -> Session:
    if isinstance(session, SiteSession):
        raise LoadNotStarted(f"{option} is only for targets that haproof builds; use drills on an existing site")
    return session


def _require_ceiling(session: AnySession) -> None:
    """For load that may overload the site."""
    if isinstance(session, SiteSession) and session.environment.load.rate_max is None:
        raise LoadNotStarted(
            f"more than {READ_RATE_MAX:g} visitors per second on an existing site need the permission of drills and a "
            "ceiling: set load.rate_max to the highest rate that it may get"
        )


def _list_own_hosts(environment: Environment | ExistingSite) -> tuple[str, ...]:
    if isinstance(environment, ExistingSite):
        return (environment.site.url.host or "",)
    edge = environment.edge
    return (str(environment.wordpress.vip), *((edge.public_host, *edge.former_hosts) if edge else ()))


def _is_own_host(environment: Environment | ExistingSite, host: str) -> bool:
    return host in _list_own_hosts(environment)


def run_load_test(
    options: RunOptions,
    segments: Sequence[Segment],
    seed: int | None,
    listen_at: CoordinatorAddress,
    description: str,
    say: Callable[[str], None],
    *,
    rolling_update: bool,
    at_peak: bool = False,
) -> tuple[Path, LoadSummary] | None:
    """Run one load test and write its report; returns the results' folder and summary. Raises EXPECTED_ERRORS.

    `description` describes the load for the user. With `at_peak`, the rates of `segments` are multiples of the access
    log's peak. Returns None after a dry run.
    """
    session = _open_target(options)
    options = options.read_log(session, say)
    if at_peak and options.log:
        one_visitor_rate = 1 / sum(part.arrivals for part in segments)
        if options.log.peak.rate < one_visitor_rate:
            description += ", raised to one visitor,"
        segments = [part.scale(max(options.log.peak.rate, one_visitor_rate)) for part in segments]
    if next(compute_arrivals(segments, seed), None) is None:
        raise LoadNotStarted("no visitor would arrive in this run: raise --rate or --duration")
    plan, folder = options.plan(session, segments, seed), options.folder(session, "load")
    update = None
    if rolling_update:
        update = RollingUpdate(_require_built(session, "--rolling-update"), after_s=duration_s(segments) / 4)
    if plan.peak_rate > READ_RATE_MAX:
        _require_ceiling(session)
    if (rate_max := session.environment.load.rate_max) and plan.peak_rate > rate_max:
        raise LoadNotStarted(f"this run reaches {plan.peak_rate:g} visitors per second; load.rate_max is {rate_max:g}")
    if not options.announce_run(session, plan, description, ["replaces every replica"] if rolling_update else [], say):
        return None
    if update or plan.peak_rate > READ_RATE_MAX:
        plan = plan.model_copy(update={"patience_s": FAULT_PATIENCE_S if update else OVERLOAD_PATIENCE_S})
    # The clean-up removes everything that drills have marked, so no drill may run at the same time.
    with session.locked("load"), _prepare_site(session, options, plan, say) as plan:
        return folder, _run_and_report(session, options, plan, folder, say, listen_at, update)


def search_capacity(
    options: RunOptions,
    start: float | None,
    trial_s: float,
    seed: int,
    say: Callable[[str], None],
    *,
    degraded: bool,
    hold_s: float | None = None,
) -> Path | None:
    """Find the highest rate that meets the objective. Raises EXPECTED_ERRORS before anything is sent.

    `start` is the first rate in visitors per second, by default one that suits the visits. `trial_s` is the length of
    short trials, and `hold_s` that of long ones. With `degraded`, the search is repeated with a worker, then with a
    data node, powered off. With a page cache, the healthy site is searched for each kind of `Traffic`, unless all
    visitors order. Returns the results' folder; None after a dry run.
    """
    build_segments(Shape.CONSTANT, START if start is None else start, trial_s)  # raises ValueError if one is invalid
    session = _open_target(options)
    if degraded:
        _require_built(session, "--degraded")
    settings = session.environment.load
    if (objective := settings.objective) is None:
        raise LoadNotStarted(
            f"the environment {session.environment.name} has no load.objective; a capacity search needs one"
        )
    options = options.read_log(session, say)
    _require_ceiling(session)
    conditions = tuple(CONDITIONS) if degraded else (NO_FAULT,)
    rate_max = min(settings.rate_max or RATE_MAX, RATE_MAX)

    def create_trial_plan(rate: float, number: int, seconds: float) -> Plan:
        return options.plan(session, build_segments(Shape.CONSTANT, rate, seconds), seed + number)

    share = create_trial_plan(START, 0, trial_s).order_share
    rate_min = ORDER_RATE_MIN if share else RATE_MIN
    if start is None:
        start = min(START, ORDER_START / share) if share else START
    if not rate_min <= start <= RATE_MAX:
        raise LoadNotStarted(f"expected a --start from {rate_min:g}/s to {RATE_MAX:g}/s, got {start:g}/s")
    start = min(start, rate_max)
    plan = create_trial_plan(start, 0, trial_s)
    schedule = Schedule.choose(trial_s, hold_s, _estimate_pauses_s(plan))
    kinds = tuple(Traffic) if plan.has_cache and options.to in SITE_ADDRESSES and share < 1 else (None,)
    minutes = estimate_search_s(schedule.step_s, conditions, len(kinds), schedule.hold_s) / 60
    description = (
        f"from {start:g} visitors per second {f'up to {rate_max:g}' if settings.rate_max else 'upwards'}, in trials of "
        f"{schedule.step_s:g} s, and the result for {schedule.hold_s:g} s (about {minutes:.0f} min)"
    )
    if len(kinds) > 1:
        description += f", for {Traffic.MIX}, {Traffic.WORDPRESS} and {Traffic.STORED},"
    effects = ["raises the rate until the site fails", *(["powers off a worker, then a data node"] if degraded else [])]
    if not options.announce_run(session, plan, description, effects, say):
        return None
    header = create_header(session, plan, options.command, options.describe_log())
    folder = options.folder(session, "capacity")

    def run_trial(condition: str, rate: float, number: int, trial_folder: Path) -> LoadSummary:
        marks = () if condition == NO_FAULT else (EventMark(what=condition, began_s=0, ended_s=trials.duration_s),)
        learned = {"pages": plan.pages, "front_pages": plan.front_pages, "shop": plan.shop}
        stop = {"stop_p95_ms": objective.p95_ms} if trials.phase in DECISIVE else {}
        trial_plan = create_trial_plan(rate, number, trials.duration_s).model_copy(update={**learned, **stop})
        trial_plan = trials.traffic.adapt(trial_plan) if trials.traffic else trial_plan
        if number > 1:
            _wait_for_site(session, trial_plan)
        return _run_and_report(session, options, trial_plan, trial_folder, lambda _: None, marks=marks)

    trials = Trials(
        session.environment, objective, folder, run_trial, say, schedule=schedule, rate_max=rate_max, rate_min=rate_min
    )
    peak_rate = None if options.visits and share == 1 else settings.peak_rate  # the owner's peak has other visits
    # Once: all trials must visit the same pages.
    with session.locked("capacity"), _prepare_site(session, options, plan, say) as plan:
        folder.mkdir(parents=True, mode=0o700)
        incomplete = _search_all(session, options.env, trials, conditions, kinds, start, seed)
        if not any(folder.iterdir()):
            folder.rmdir()
            raise LoadNotStarted(incomplete)
        CapacityResult(
            header=header,
            searched=tuple(trials.searched),
            incomplete=create_redactor(session, plan).text(incomplete),
            peak_rate=options.log.peak.rate if options.log else peak_rate,
            peak_source="the access log" if options.log else "load.peak_rate",
            is_existing_site=isinstance(session, SiteSession),
        ).keep(folder)
    return folder


def estimate_search_s(trial_s: float, conditions: Sequence[str], kinds: int, hold_s: float = HOLD_S) -> float:
    """How long the searches take for so many kinds of traffic, with the waits after power cuts."""
    settled_s = sum(outage.usual_s for condition in conditions if (outage := CONDITIONS[condition]))
    search_s = STEPS_USUAL * (trial_s + TRIAL_OVERHEAD_S) + HOLDS_USUAL * (hold_s + TRIAL_OVERHEAD_S)
    return settled_s + WARM_UP_S + TRIAL_OVERHEAD_S + (len(conditions) + kinds - 1) * search_s


def _estimate_pauses_s(plan: Plan) -> float:
    """How long the longest kind of visit pauses on average; haproof cannot know that of a locustfile."""
    pauses = {Visit.READ: 1, Visit.COMMENT: 1, Visit.EDIT: 2, Visit.ORDER: 3}
    return plan.think_s * max((pauses.get(visit, 0) for visit, weight in plan.weights.items() if weight), default=0)


def _search_all(
    session: AnySession,
    env: str,
    trials: Trials,
    conditions: Sequence[str],
    kinds: Sequence[Traffic | None],
    start: float,
    seed: int,
) -> str:
    """The searches under each condition; returns why they are incomplete, or an empty string."""
    incomplete = ""
    try:
        for condition in conditions:
            if outage := CONDITIONS[condition]:
                trials.say(f"{condition}: the first trial starts about {outage.usual_s:g} s after the power cut")
            with nullcontext() if isinstance(session, SiteSession) else keep_condition(session, env, condition, seed):
                for traffic in kinds[:1] if outage else kinds:
                    limit = _search(trials, condition, start, traffic)
                    incomplete = incomplete or limit
    except ApiException as error:  # its own message has all headers of the response
        return f"the Kubernetes API returned {error.status} {error.reason}"
    except (InvalidTrial, *EXPECTED_ERRORS, *UNREACHABLE_ERRORS) as error:
        return describe_error(error)
    except KeyboardInterrupt:
        return INTERRUPTED
    return incomplete


def _search(trials: Trials, condition: str, start: float, traffic: Traffic | None) -> str:
    """One search; returns why it is incomplete if the generator was its limit: the next one may need less."""
    try:
        trials.search(condition, traffic.scale_start(start) if traffic else start, traffic)
    except GeneratorLimit as error:
        # For stored pages, “at least” is the expected result.
        found = [one for one in trials.searched if (one.condition, one.traffic) == (condition, Traffic.STORED)]
        return "" if found and found[0].capacity.highest_passing_rate else str(error)
    return ""


@contextmanager
def _prepare_site(session: AnySession, options: RunOptions, plan: Plan, say: Callable[[str], None]) -> Iterator[Plan]:
    """The plan for the site as it is; with orders, the run's product exists in the block. Raises EXPECTED_ERRORS.

    Orders stay until the block ends, as do those of customers: their scheduled work is a part of later trials.
    """
    if isinstance(session, SiteSession) or not plan.order_share:
        yield _inspect_site(session, options, plan)
        return
    check_shop(session, plan.mark)
    plan = _inspect_site(session, options, plan)
    try:
        say("warming up the test shop")
        yield plan.model_copy(update={"shop": open_shop(session, plan.mark)})
    finally:
        say("removing the orders and the products")
        with suppress(DeadlineExceeded):
            _wait_for_site(session, plan, SITE_BACK_S)
        _delete_content(session, "orders, products, posts, files and comments", say)


def _inspect_site(session: AnySession, options: RunOptions, plan: Plan) -> Plan:
    """The plan with what the site serves before the load; raises LoadNotStarted. Only its own is searched for pages."""
    copies = [check_site(session.environment, plan) for _ in range(2)]  # what differs is not the page's content
    front_pages = tuple(copy.decode("latin-1") for copy in copies if copy)
    pages = list_pages(session.environment, plan) if options.to in SITE_ADDRESSES else ()
    plan = plan.model_copy(update={"front_pages": front_pages, "pages": pages})
    assets = find_assets("".join(front_pages), urlsplit(str(plan.url)).netloc) if plan.weights.get(Visit.READ) else []
    assets_max = int(REQUEST_RATE_MAX / plan.peak_rate) - 2  # a reader also opens two pages
    count = plan.replay.assets_per_page if plan.replay else len(assets)
    return plan.model_copy(update={"assets_max": assets_max}) if plan.denial and count > assets_max else plan


def _wait_for_site(session: AnySession, plan: Plan, timeout_s: float = HEALTHY_TIMEOUT_S) -> None:
    """Wait until the site responds again after a trial that overloaded it; raises DeadlineExceeded."""

    def responds() -> bool:
        try:
            check_site(session.environment, plan)
        except LoadNotStarted as error:
            raise NotYet(str(error)) from error
        return True

    poll("the site after the last trial", responds, timeout_s=timeout_s, interval_s=1)


def _run_and_report(
    session: AnySession,
    options: RunOptions,
    plan: Plan,
    folder: Path,
    say: Callable[[str], None],
    listen_at: CoordinatorAddress = CoordinatorAddress(),  # noqa: B008 - frozen
    update: RollingUpdate | None = None,
    marks: Sequence[EventMark] = (),
) -> LoadSummary:
    """Run one load test, sample the machines, and evaluate the record even if the run stopped early.

    Raises LoadNotStarted.

    `marks` are known before the run; those of the update are added after it.
    """
    header = create_header(session, plan, options.command, options.describe_log())
    try:
        # If the run stops early, its record has the reason, and the verdict names it.
        with (
            sample_machines(session) as sampler,
            update.during() if update else nullcontext(),
            suppress(LoadIncomplete),
        ):
            run(plan, header, folder, say, listen_at, update.begin if update else lambda: None)
        # The start of the load on the monotonic clock: the samples and the update have their times from that clock.
        load_started_s = read_header(folder).began.timestamp() + time.monotonic() - time.time()
        update_failure = f"the rolling update failed: {update.failure}" if update and update.failure else ""
        events = [*marks, *(update.marks(load_started_s) if update else ())]
        insert_lines(folder, [*events, *sampler.since(load_started_s)], update_failure, create_redactor(session, plan))
        summary = report.write(folder)
    except (RecordError, OSError):
        _clean_up(session, plan, say)
        raise
    _clean_up(session, plan, say)
    return summary


def _clean_up(session: AnySession, plan: Plan, say: Callable[[str], None]) -> None:
    """Remove what the run wrote. With a shop, `_prepare_site` does so later: the next trial needs the product."""
    if plan.writes and not plan.shop and not isinstance(session, SiteSession):
        _delete_content(session, "posts, files and comments", say)


def _delete_content(session: Session, what: str, say: Callable[[str], None]) -> None:
    """If that fails, the result stays valid and the next run cleans up."""
    try:
        delete_written_content(session)
    except UNREACHABLE_ERRORS as error:
        say(f"could not remove this run's {what}; the next run will try again: {describe_error(error)}")
