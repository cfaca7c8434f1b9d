"""The commands that send load: a load test, a capacity search, and the workers of another machine."""

import shlex
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import cached_property
from itertools import dropwhile
from pathlib import Path
from urllib.parse import urljoin, urlsplit

import typer
from kubernetes.client.exceptions import ApiException
from pydantic import ValidationError
from rich.console import Console

from certificate.output.evidence import make_private
from chaos.faults.journal import HealFailed
from chaos.record.ledger import PREFIX
from clients.kubernetes import UNAVAILABLE
from common.command import spell
from common.errors import CommandError, describe_error
from common.poll import DeadlineExceeded, NotYet, poll
from common.redaction.filter import SecretFilter
from common.text import escape_line
from common.verdict import NotTested
from environments.load import is_existing_site
from environments.model import Environment, Visit
from environments.permission import explain_denial
from existing.cluster.session import open_site
from health.built import UNREACHABLE_ERRORS
from load.access_log import AccessLog, read_access_log
from load.brake import FAULT_PATIENCE_S, OVERLOAD_PATIENCE_S
from load.capacity.result import NO_FAULT, CapacityResult
from load.capacity.search import DECISIVE, HOLD_S, ORDER_RATE_MIN, RATE_MAX, RATE_MIN, WARM_UP_S, Schedule
from load.capacity.traffic import Traffic
from load.capacity.trials import GeneratorLimit, InvalidTrial, Trials
from load.disruptions import CONDITIONS, HEALTHY_TIMEOUT_S, RollingUpdate, keep_outage
from load.leftovers import delete_written_content
from load.locustfile import inspect_locustfile
from load.outcome import choose_exit, exit_on, report_capacity
from load.plan import LOGGED_IN, REQUEST_RATE_MAX, WRITING, LoadNotStarted, Plan
from load.results import report
from load.results.objective import LoadSummary
from load.results.record import INTERRUPTED, EventMark, Locustfile, RecordError, RecordHeader, read_header
from load.run import (
    CoordinatorAddress,
    LoadIncomplete,
    check_site,
    create_editor,
    create_header,
    create_redactor,
    insert_lines,
    list_pages,
    read_secret,
    resolve_target,
    run,
    start_generator,
)
from load.shop import check_shop, open_shop
from load.subject import SITE_ADDRESSES, Subject, create_subject
from load.workers.arrivals import Segment, Shape, build_segments, compute_arrivals, duration_s
from load.workers.visit import find_assets
from provisioning.session import EXPECTED_ERRORS as TARGET_ERRORS
from provisioning.session import open_session

MARK = f"{PREFIX}load-"  # load's posts and files are removed by the same mark as those of drills
READ_RATE_MAX = 10.0  # visitors per second without permission; more could overload a site
START, ORDER_START = 4.0, 0.5  # visitors, and orders, per second in the first trial at most
SITE_BACK_S = 60  # for a shop to work off its queue before the clean-up
STEPS_USUAL, HOLDS_USUAL = 10, 2  # numbers of short and long trials in a capacity search
DEFAULT_RATE = 10.0
ONLY_BUILT = "{} is only for targets that haproof builds; use drills on an existing site"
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


def _say(text: str) -> None:
    Console(stderr=True, highlight=False, soft_wrap=True, markup=False, emoji=False).print(text)


def list_log_files(first: list[Path] | None, more: list[Path] | None, hosts: list[str] | None) -> list[Path]:
    """A shell expands `--access-log access.log*` to one option and further arguments. Raises CommandError."""
    if more and not first:
        raise CommandError(f"unexpected argument “{more[0]}”; the files of a log follow --access-log")
    if hosts and not first:
        raise CommandError("--log-host needs --access-log")
    return [*(first or ()), *(more or ())]


@dataclass
class Planner:
    """The options that load tests and capacity searches share, their plan, and whether they permit a run."""

    env: str
    to: str
    chaos: str  # repeats the environment's name
    workers: int
    visits: str  # comma-separated
    out: Path | None = None
    contact: str = ""
    dry_run: bool = False
    locustfile: Path | None = None
    log_files: Sequence[Path] = ()
    log_hosts: Sequence[str] | None = None  # whose visitors count
    host: str = ""  # repeats the name of a host that is not part of the environment
    _log: AccessLog | None = field(default=None, init=False)

    @cached_property
    def subject(self) -> Subject:
        """The target, opened at its first use. A permission holds only for the cluster that was recorded."""
        if is_existing_site(self.env):
            return create_subject(open_site(self.env, start=not self.dry_run, only_recorded=bool(self.chaos)))
        return create_subject(open_session(self.env, start=not self.dry_run))

    def _read_log(self) -> None:
        """Read the access log, if there is one, and print its peak; raises LogUnreadable and LoadNotStarted."""
        if not self.log_files:
            return
        if self.visits or self.locustfile:
            raise LoadNotStarted("--access-log takes the place of --visits and --locustfile: give only one of them")
        target = resolve_target(self.subject.session, self.to)
        url = target.home or target.url  # site.probe may be in a folder
        host, folder = urlsplit(url).hostname or "", urlsplit(urljoin(url, ".")).path
        hosts = self.subject.hosts if host in self.subject.hosts else (host,)
        self._log = read_access_log(*self.log_files, folder=folder, site_hosts=hosts, chosen_hosts=self.log_hosts or ())
        _say(f"Visits: {escape_line(self._log.describe())}")

    def _create_header(self, plan: Plan) -> RecordHeader:
        words = map(SecretFilter().text, dropwhile(lambda word: word == "load", sys.argv[1:]))
        log = escape_line(self._log.describe()) if self._log else ""
        return create_header(self.subject.session, plan, spell(shlex.join(["haproof", "load", *words])), log)

    @cached_property
    def _inspected(self) -> Locustfile | None:
        """The locustfile as it was at first: all trials of a search must run the same one."""
        if self.locustfile and self.visits:
            raise LoadNotStarted("--locustfile takes the place of --visits: give only one of them")
        return inspect_locustfile(self.locustfile) if self.locustfile else None

    def _choose_folder(self, what: str) -> Path:
        now = datetime.now(UTC).strftime("%Y%m%dT%H%M%SZ")
        return self.out or Path("out") / self.subject.environment.name / f"{what}-{now}"

    def _announce_run(self, plan: Plan, what: str, effects: Sequence[str]) -> bool:
        """Print what a run will do; False for a dry run. Raises LoadNotStarted if it is not permitted."""
        effects = [*([f"writes on the site ({', '.join(plan.writes)})"] if plan.writes else []), *effects]
        if plan.locustfile and not plan.why_not_permitted:
            effects.insert(0, "may write on the site, and removes nothing that the locustfile writes")
        if plan.peak_rate > READ_RATE_MAX:
            effects.append(f"may overload the site ({plan.peak_rate:g} visitors per second)")
        _say(f"Load: {what} to {plan.url} (worker processes: {plan.workers}, User-Agent: {plan.user_agent})")
        if file := plan.locustfile:
            _say(f"Visits: {', '.join(file.users)} of {file.name} (SHA-256 {file.sha256[:12]})")
        limit = f", with at most {REQUEST_RATE_MAX:g} requests per second" if file else ""
        _say(f"This run {'; '.join(effects or [f'only reads{limit}'])}.")
        self._check_permission(plan, effects)
        return not self.dry_run

    def _check_permission(self, plan: Plan, effects: Sequence[str]) -> None:
        environment, host, refusal = self.subject.environment, plan.url.host, plan.why_not_permitted
        if host in self.subject.hosts:
            if effects and refusal:
                hint = "; without permission, use --visits read,search" if len(effects) == 1 and plan.writes else ""
                raise LoadNotStarted(f"this run {'; '.join(effects)}: {refusal}{hint}")
            return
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

    def plan(self, segments: Sequence[Segment], seed: int | None) -> Plan:
        """The plan of a run; raises LoadNotStarted if the options do not fit together."""
        target, settings = resolve_target(self.subject.session, self.to), self.subject.environment.load
        log, locustfile, is_site = self._log, self._inspected, self.to in SITE_ADDRESSES
        usual = dict(settings.weights) if is_site and self.subject.is_wordpress else {Visit.PAGE: 1.0}
        weights = {} if log or locustfile else usual
        try:
            if self.visits:
                weights = {Visit(name.strip()): 1.0 for name in self.visits.split(",")}
            if writing := sorted(visit for visit in WRITING if weights.get(visit)):
                self.subject.require_built(
                    f"haproof cannot remove what these visits write on an existing site: {', '.join(writing)}; use "
                    "page, read and search, or a --locustfile"
                )
            if weights.get(Visit.ORDER):
                self._require_test_shop(self.subject.require_built().environment)
            log_in = any(weights.get(visit) for visit in LOGGED_IN)
            if log_in and not is_site:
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
                editor=create_editor(self.subject.require_built(), target) if log_in else None,
                contact=self.contact or settings.contact or self.subject.contact,
                checks_pages=self.subject.is_wordpress,
                name_prefix=MARK,
                locustfile=locustfile,
                replay=log.replay if log else None,
            )
        except ValidationError as error:
            first = error.errors(include_url=False)[0]
            raise LoadNotStarted(f"{'.'.join(map(str, first['loc']))}: {first['msg']}") from error
        except ValueError as error:
            raise LoadNotStarted(f"{error}; expected some of {', '.join(Visit)}") from error
        if plan.url.host not in self.subject.hosts:
            refusal = f"{plan.url.host} is not an address of the environment {self.subject.environment.name}"
            return plan.model_copy(update={"why_not_permitted": refusal})
        refusal = explain_denial(self.subject.environment, self.chaos)
        headers, has_cache = target.headers if locustfile and not refusal else {}, self.subject.has_cache
        return plan.model_copy(update={"why_not_permitted": refusal, "headers": headers, "has_cache": has_cache})

    def _require_ceiling(self) -> None:
        """For load that may overload the site."""
        if self.subject.environment.load.rate_max is None:
            self.subject.require_built(
                f"more than {READ_RATE_MAX:g} visitors per second on an existing site need the permission of drills "
                "and a ceiling: set load.rate_max to the highest rate that it may get"
            )


class Campaign(Planner):
    """Sends the load of a command, and prints the result."""

    def run_test(
        self,
        shape: str,
        rate: float | None,
        seconds: float,
        seed: int | None,
        listen_at: CoordinatorAddress,
        *,
        rolling_update: bool,
        as_json: bool,
    ) -> None:
        """Run one load test, and print its result; raises CommandError, and typer.Exit with the result."""
        with exit_on(*EXPECTED_ERRORS):
            if listen_at.remote_workers and not self.dry_run:
                listen_at = replace(listen_at, secret=read_secret())
            segments, description = self._choose_load(Shape(shape), rate, seconds)
            if next(compute_arrivals(segments, seed), None) is None:
                raise LoadNotStarted("no visitor would arrive in this run: raise --rate or --duration")
            plan, folder = self.plan(segments, seed), self._choose_folder("load")
            built = self.subject.require_built(ONLY_BUILT.format("--rolling-update")) if rolling_update else None
            update = RollingUpdate(built, after_s=duration_s(segments) / 4) if built else None
            if plan.peak_rate > READ_RATE_MAX:
                self._require_ceiling()
            if (rate_max := self.subject.environment.load.rate_max) and plan.peak_rate > rate_max:
                raise LoadNotStarted(
                    f"this run reaches {plan.peak_rate:g} visitors per second; load.rate_max is {rate_max:g}"
                )
            if not self._announce_run(plan, description, ["replaces every replica"] if update else []):
                return
            if update or plan.peak_rate > READ_RATE_MAX:
                patience_s = FAULT_PATIENCE_S if update else OVERLOAD_PATIENCE_S
                plan = plan.model_copy(update={"stop_after_down_s": patience_s})
            # The clean-up removes everything that drills have marked, so no drill may run at the same time.
            with self.subject.session.locked("load"), self._prepare_site(plan) as plan:
                summary = self._run_and_report(plan, folder, _say, listen_at, update)
            header = read_header(folder)
            verdict = report.describe_result(header, summary)
            make_private(folder)
        figures = f"{report.describe_p95(summary)}, {summary.failed_share:.2%} failed"
        figures += f", {summary.throughput:.1f} successful per second"
        if summary.hit_ratio is not None:
            figures += f", {summary.hit_ratio:.0%} from the page cache"
        for line in filter(None, (*report.list_warnings(header, summary), report.describe_orders(summary))):
            _say(line)
        _say(f"{verdict}; {figures}\n{folder / report.PAGE}")
        if as_json:
            typer.echo((folder / report.DATA).read_text(), nl=False)
        raise choose_exit(invalid=bool(summary.invalid_reason), missed=verdict.startswith(report.MISSED))

    def _choose_load(self, shape: Shape, rate: float | None, seconds: float) -> tuple[Sequence[Segment], str]:
        """The load and its description. The default `rate` is the peak of the access log, if there is a log."""
        at_peak = rate is None and bool(self.log_files)
        if rate is None:
            rate = 1.0 if at_peak else DEFAULT_RATE
        segments = build_segments(shape, rate, seconds)
        course = f"({shape}) for {seconds:g} s" if seconds < 60 else f"({shape}) for {seconds / 60:.3g} min"
        self._read_log()
        if not (at_peak and self._log):
            return segments, f"{rate:g} visitors per second {course}"
        peak_rate, one_visitor_rate = self._log.peak.rate, 1 / sum(part.arrivals for part in segments)
        raised = ", raised to one visitor," if peak_rate < one_visitor_rate else ""
        scaled = [part.scale(max(peak_rate, one_visitor_rate)) for part in segments]
        return scaled, f"the peak of the log {course}{raised}"

    def find_capacity(
        self, start: float | None, trial_s: float, hold_s: float | None, seed: int, *, degraded: bool, orders: bool
    ) -> None:
        """Search the capacity, and print the result; raises CommandError, and typer.Exit with the result."""
        if orders and (self.visits or self.locustfile or self.log_files):
            raise CommandError(
                "--orders takes the place of --visits, --locustfile and --access-log: give only one of them"
            )
        if orders:
            self.visits = "order"
        with exit_on(*EXPECTED_ERRORS):
            if not (folder := self._search_capacity(start, trial_s, hold_s, seed, degraded=degraded)):
                return
            incomplete, end = report_capacity(folder, _say)
            make_private(folder)
        if incomplete:
            typer.echo(f"incomplete: {incomplete}", err=True)
        raise end

    def _search_capacity(
        self, start: float | None, trial_s: float, hold_s: float | None, seed: int, *, degraded: bool
    ) -> Path | None:
        """Find the highest rate that meets the objective. Raises EXPECTED_ERRORS before anything is sent.

        `start` is the first rate in visitors per second, by default one that suits the visits. `trial_s` is the length
        of short trials, and `hold_s` that of long ones. With `degraded`, the search is repeated with a worker, then
        with a data node, powered off. With a page cache, the healthy site is searched for each kind of `Traffic`,
        unless all visitors order. Returns the results' folder; None after a dry run.
        """
        build_segments(Shape.CONSTANT, START if start is None else start, trial_s)  # raises ValueError if invalid
        if degraded:
            self.subject.require_built(ONLY_BUILT.format("--degraded"))
        name, settings = self.subject.environment.name, self.subject.environment.load
        if (objective := settings.objective) is None:
            raise LoadNotStarted(f"the environment {name} has no load.objective; a capacity search needs one")
        self._read_log()
        self._require_ceiling()
        conditions = tuple(CONDITIONS) if degraded else (NO_FAULT,)
        rate_max = min(settings.rate_max or RATE_MAX, RATE_MAX)

        def create_trial_plan(rate: float, number: int, seconds: float) -> Plan:
            return self.plan(build_segments(Shape.CONSTANT, rate, seconds), seed + number)

        share = create_trial_plan(START, 0, trial_s).order_share
        rate_min = ORDER_RATE_MIN if share else RATE_MIN
        if start is None:
            start = min(START, ORDER_START / share) if share else START
        if not rate_min <= start <= RATE_MAX:
            raise LoadNotStarted(f"expected a --start from {rate_min:g}/s to {RATE_MAX:g}/s, got {start:g}/s")
        start = min(start, rate_max)
        plan = create_trial_plan(start, 0, trial_s)
        schedule = Schedule.choose(trial_s, hold_s, _estimate_pauses_s(plan))
        kinds = tuple(Traffic) if plan.has_cache and self.to in SITE_ADDRESSES and share < 1 else (None,)
        minutes = estimate_search_s(schedule.step_s, conditions, len(kinds), schedule.hold_s) / 60
        description = (
            f"from {start:g} visitors per second {f'up to {rate_max:g}' if settings.rate_max else 'upwards'}, "
            f"in trials of {schedule.step_s:g} s, and the result for {schedule.hold_s:g} s (about {minutes:.0f} min)"
        )
        if len(kinds) > 1:
            description += f", for {Traffic.MIX}, {Traffic.WORDPRESS} and {Traffic.STORED},"
        effects = ["raises the rate until the site fails", *["powers off a worker, then a data node"] * degraded]
        if not self._announce_run(plan, description, effects):
            return None
        header = self._create_header(plan)
        folder = self._choose_folder("capacity")

        def run_trial(condition: str, rate: float, number: int, trial_folder: Path) -> LoadSummary:
            marks = [] if condition == NO_FAULT else [EventMark(what=condition, began_s=0, ended_s=trials.duration_s)]
            learned = {"pages": plan.pages, "front_pages": plan.front_pages, "shop": plan.shop}
            stop = {"stop_p95_ms": objective.p95_ms} if trials.phase in DECISIVE else {}
            trial_plan = create_trial_plan(rate, number, trials.duration_s).model_copy(update={**learned, **stop})
            trial_plan = trials.traffic.adapt(trial_plan) if trials.traffic else trial_plan
            if number > 1:
                self._wait_for_site(trial_plan)
            return self._run_and_report(trial_plan, trial_folder, lambda _: None, marks=marks)

        trials = Trials(self.subject, objective, folder, run_trial, _say, schedule, rate_max, rate_min)
        peak_rate = None if self.visits and share == 1 else settings.peak_rate  # that peak has other visits
        # Once: all trials must visit the same pages.
        with self.subject.session.locked("capacity"), self._prepare_site(plan) as plan:
            folder.mkdir(parents=True, mode=0o700)
            incomplete = self._search_all(trials, conditions, kinds, start, seed)
            if not any(folder.iterdir()):
                folder.rmdir()
                raise LoadNotStarted(incomplete)
            CapacityResult(
                header=header,
                searched=tuple(trials.searched),
                incomplete=create_redactor(self.subject.session, plan).text(incomplete),
                peak_rate=self._log.peak.rate if self._log else peak_rate,
                peak_source="the access log" if self._log else "load.peak_rate",
                is_existing_site=self.subject.is_existing_site,
            ).keep(folder)
        return folder

    def _search_all(
        self, trials: Trials, conditions: Sequence[str], kinds: Sequence[Traffic | None], start: float, seed: int
    ) -> str:
        """The searches under each condition; returns why they are incomplete, or an empty string."""
        incomplete = ""
        try:
            for condition in conditions:
                if outage := CONDITIONS[condition]:
                    _say(f"{condition}: the first trial starts about {outage.usual_s:g} s after the power cut")
                with keep_outage(self.subject.require_built(), self.env, outage, seed) if outage else nullcontext():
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

    @contextmanager
    def _prepare_site(self, plan: Plan) -> Iterator[Plan]:
        """The plan for the site as it is; with orders, the run's product exists in the block.

        Orders stay until the block ends, as do those of customers: their scheduled work is a part of later trials.
        """
        if not plan.order_share:
            yield self._inspect_site(plan)
            return
        check_shop(self.subject.require_built(), plan.name_prefix)
        plan = self._inspect_site(plan)
        try:
            _say("warming up the test shop")
            yield plan.model_copy(update={"shop": open_shop(self.subject.require_built(), plan.name_prefix)})
        finally:
            _say("removing the orders and the products")
            with suppress(DeadlineExceeded):
                self._wait_for_site(plan, SITE_BACK_S)
            self._delete_content("orders, products, posts, files and comments")

    def _inspect_site(self, plan: Plan) -> Plan:
        """The plan with what the site serves before the load; raises LoadNotStarted."""
        copies = [check_site(self.subject, plan) for _ in range(2)]  # what differs is not the page's content
        front_pages = tuple(copy.decode("latin-1") for copy in copies if copy)
        pages = list_pages(self.subject, plan) if self.to in SITE_ADDRESSES else ()
        host = urlsplit(str(plan.url)).netloc
        assets = find_assets("".join(front_pages), host) if plan.weights.get(Visit.READ) else []
        assets_max = int(REQUEST_RATE_MAX / plan.peak_rate) - 2  # a reader also opens two pages
        count = plan.replay.assets_per_page if plan.replay else len(assets)
        limit = assets_max if plan.why_not_permitted and count > assets_max else None
        return plan.model_copy(update={"front_pages": front_pages, "pages": pages, "assets_max": limit})

    def _wait_for_site(self, plan: Plan, timeout_s: float = HEALTHY_TIMEOUT_S) -> None:
        """Wait until the site responds again after a trial that overloaded it; raises DeadlineExceeded."""

        def responds() -> bool:
            try:
                check_site(self.subject, plan)
            except LoadNotStarted as error:
                raise NotYet(str(error)) from error
            return True

        poll("the site after the last trial", responds, timeout_s=timeout_s, interval_s=1)

    def _run_and_report(
        self,
        plan: Plan,
        folder: Path,
        say: Callable[[str], None],
        listen_at: CoordinatorAddress = CoordinatorAddress(),  # noqa: B008 - frozen
        update: RollingUpdate | None = None,
        marks: Sequence[EventMark] = (),
    ) -> LoadSummary:
        """Run one load test, sample the machines, and evaluate the record even if the run stopped early.

        `marks` are known before the run; those of the update are added after it. Raises LoadNotStarted.
        """
        header = self._create_header(plan)
        try:
            # If the run stops early, its record has the reason, and the verdict names it.
            with (
                self.subject.sample_machines() as sampler,
                update.during() if update else nullcontext(),
                suppress(LoadIncomplete),
            ):
                run(plan, header, folder, say, listen_at, update.begin if update else lambda: None)
            # The start of the load on the monotonic clock, from which the samples and the update have their times.
            load_started_s = read_header(folder).began.timestamp() + time.monotonic() - time.time()
            update_failure = f"the rolling update failed: {update.failure}" if update and update.failure else ""
            lines = (*marks, *(update.marks(load_started_s) if update else ()), *sampler.since(load_started_s))
            insert_lines(folder, lines, update_failure, create_redactor(self.subject.session, plan))
            summary = report.write(folder)
        except (RecordError, OSError):
            self._clean_up(plan)
            raise
        self._clean_up(plan)
        return summary

    def _clean_up(self, plan: Plan) -> None:
        """Remove what the run wrote. With a shop, `_prepare_site` does that: the next trial needs the product."""
        if plan.writes and not plan.shop:
            self._delete_content("posts, files and comments")

    def _delete_content(self, what: str) -> None:
        """If that fails, the result stays valid and the next run cleans up."""
        try:
            delete_written_content(self.subject.require_built())
        except UNREACHABLE_ERRORS as error:
            _say(f"could not remove this run's {what}; the next run will try again: {describe_error(error)}")


def estimate_search_s(trial_s: float, conditions: Sequence[str], kinds: int, hold_s: float = HOLD_S) -> float:
    """How long the searches take for so many kinds of traffic, with the waits after power cuts."""
    settled_s = sum(outage.usual_s for condition in conditions if (outage := CONDITIONS[condition]))
    search_s = STEPS_USUAL * (trial_s + TRIAL_OVERHEAD_S) + HOLDS_USUAL * (hold_s + TRIAL_OVERHEAD_S)
    return settled_s + WARM_UP_S + TRIAL_OVERHEAD_S + (len(conditions) + kinds - 1) * search_s


def _estimate_pauses_s(plan: Plan) -> float:
    """How long the longest kind of visit pauses on average; haproof cannot know that of a locustfile."""
    pauses = {Visit.READ: 1, Visit.COMMENT: 1, Visit.EDIT: 2, Visit.ORDER: 3}
    return plan.think_s * max((pauses.get(visit, 0) for visit, weight in plan.weights.items() if weight), default=0)


def _search(trials: Trials, condition: str, start: float, traffic: Traffic | None) -> str:
    """One search; returns why it is incomplete if the generator was its limit: the next one may need less."""
    try:
        trials.search(condition, traffic.scale_start(start) if traffic else start, traffic)
    except GeneratorLimit as error:
        # For stored pages, “at least” is the expected result.
        found = [one for one in trials.searched if (one.condition, one.traffic) == (condition, Traffic.STORED)]
        return "" if found and found[0].capacity.highest_passing_rate else str(error)
    return ""


def work(master: str, workers: int) -> None:
    """Run worker processes for the coordinator at `master`; raises CommandError."""
    host, _, port = master.rpartition(":")
    if not host or not port.isdigit():
        raise CommandError(f"“{master}” is not the address of a coordinator: expected HOST:PORT")
    with exit_on(LoadNotStarted), ExitStack() as ending:
        secret = read_secret()
        processes = [ending.enter_context(start_generator(["worker", host, port], secret)) for _ in range(workers)]
        codes = [process.wait() for process in processes]
    if any(codes):
        raise CommandError(f"a worker exited with code {max(codes)}: is `load run --bind` running at {master}?")
