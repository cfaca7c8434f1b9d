"""Runs a drill on a site that haproof did not build: the steps of `chaos.runner` that depend on the site's parts."""

import json
import math
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from http.client import HTTPException
from typing import cast
from urllib.parse import quote, urlsplit

from certificate.output.evidence import Evidence
from chaos.budgets import BudgetContext
from chaos.evaluation.outages import explain_unsteady
from chaos.existing import drills
from chaos.existing.gate import FaultRefused, Gate
from chaos.existing.ledger import SiteData
from chaos.existing.watch import aim_probe, plan_watch
from chaos.faults.drain import DRAIN, evict_pods
from chaos.limits import read_promised_limits
from chaos.monitor import DrillStopped
from chaos.planning import DrillNotStarted, PlannedFault
from chaos.record import services
from chaos.record.history import PREDICTION, StoredItem
from chaos.record.logs import Events
from chaos.record.probe import AnyProbe, ClusterProbe, ProbePlan, UrlProbe
from chaos.record.workload import AnyWriter, PostWriter, UploadWriter, WritePlan, write_item
from chaos.runner import CHECK_INTERVAL_S, DrillEngine, DrillRun, TargetFailed, WrittenData
from chaos.traffic import WRITTEN_WITHIN_S
from common.poll import DeadlineExceeded, NotYet, poll
from environments.model import Machine
from existing.advice.prediction import Predictor
from existing.cluster.session import SiteSession
from health.built import UNREACHABLE_ERRORS
from health.existing import SiteState
from health.existing_front_page import visit
from health.part_state import HEALTHY_STATE
from health.roles import RoleSnapshot
from provisioning.any_session import AnySession
from results.impact import NOT_DRAINED
from results.prediction import PredictedLoss
from results.redaction import Redactor
from results.timers import EDITOR_TIMEOUT_S, Timers

READ_TIMEOUT_S = 60.0  # for reading the drill's writes at its end
REBUILD_TIMEOUT_S, REBUILD_INTERVAL_S = 900.0, 5.0  # for stores to have all copies again; chaos.settle_s may be longer


def plan_site_probes(session: SiteSession) -> ProbePlan:
    """Visitors and the Kubernetes API; raises OSError and DeadlineExceeded. No probe writes."""
    site, reader = session.site.site, session.reader
    url, front_page = urlsplit(site.base), visit(site)[0]
    path = front_page if site.probe else f"{url.path}{services.PATH}"
    small = aim_probe("public", site.base, site.ca).model_copy(update={"path": path})
    probes: list[AnyProbe] = [small] if site.probe or _opens(small) else []  # hardened sites refuse the small file
    if not site.probe:
        times = {"timeout_s": services.PAGE_TIMEOUT_S, "interval_s": services.PAGE_INTERVAL_S}
        page = small.model_copy(update={"service": "page/public", "path": front_page, "whole_page": True, **times})
        probes.append(services.learn_content(page))
    probes.append(
        ClusterProbe(
            service=drills.API,
            kubeconfig=reader.kubeconfig,
            context=reader.context,
            folder=reader.folder,
            interval_s=services.SLOW_INTERVAL_S,
        )
    )
    return ProbePlan(probes=tuple(services.limit_rate(one, session.site.chaos.probes_per_second) for one in probes))


def _opens(probe: UrlProbe) -> bool:
    try:
        probe.check()
    except (OSError, HTTPException):
        return False
    return True


@dataclass
class SiteDrillRun(DrillEngine[SiteData]):
    """A drill that needs to know nothing of the site's database, storage or ingress."""

    session: SiteSession
    _data: SiteData = field(init=False)
    _probes: ProbePlan = field(init=False)
    _writes: WritePlan | None = field(default=None, init=False)
    _limited_s: Mapping[str, float] = field(default_factory=dict, init=False)  # intervals of services with a limit

    def __post_init__(self) -> None:
        super().__post_init__()
        self._target = SiteState(self.session)
        self._gate = Gate(self.session)
        self._predicted: PredictedLoss | None = None
        self._reasons: list[str] = []  # of the prediction
        self._refusal: FaultRefused | None = None
        self._safe_s = math.inf  # how long the fault may last without the eviction of a Pod with data

    def run(self) -> None:
        """As any drill; raises FaultRefused also if the site became unsafe while the probes started."""
        super().run()
        if self._refusal:
            Evidence(self.folder).redact(Redactor.of(self.session.site))
            raise self._refusal

    def _prepare_target(self) -> tuple[RoleSnapshot, Timers]:
        if self._journal.list_pending():
            self._gate.note_fault(())
        try:
            prepared = super()._prepare_target()
        except DrillNotStarted:
            if [part for part, state in self._target.states().items() if state != HEALTHY_STATE] == ["workloads"]:
                self._gate.check(())  # names the store, and the line that accepts it
            raise
        if not (wait_s := self._gate.compute_wait_s()):
            return prepared
        self.say(f"waiting {wait_s:.0f} s after the last fault (chaos.settle_s)")
        with suppress(DeadlineExceeded):  # the wall clock was set back
            poll("chaos.settle_s", lambda: not self._gate.compute_wait_s(), timeout_s=wait_s)
        return super()._prepare_target()

    def _describe(self, rounds: Sequence[Sequence[PlannedFault]]) -> Sequence[str]:
        predicted = [f"Predicted: {self._predicted}.", *self._reasons] if self._predicted else []
        return [*drills.describe_fault(self.session, rounds[0]), *predicted]

    def _describe_target(self, roles: RoleSnapshot) -> Mapping[str, str]:
        return {PREDICTION: json.dumps(self._predicted.to_record())} if self._predicted else {}

    def _inject(self, fault: PlannedFault) -> float | None:
        """Minutes may have passed since the plan."""
        try:
            self._safe_s = self._gate.check_fault(fault, ends_early=not self.drill.scenario)
        except FaultRefused as refusal:
            self._refusal = refusal
            raise
        self._gate.note_fault([machine.name for machine in fault.machines])
        checked_s = time.monotonic()
        return super()._inject(fault) or checked_s

    def _heal(self) -> None:
        super()._heal()
        if self._injector.first_fault_at_s and not self._refusal:
            with suppress(OSError):  # the start of the fault is noted already
                self._gate.note_fault(())

    def _await_healthy(self) -> None:
        """Stores rebuild their copies while all Pods are ready. One that cannot be read leaves no result."""
        super()._await_healthy()
        gate = Gate(replace(self.session, repeats_reads=False))
        timeout_s, last_reason = max(REBUILD_TIMEOUT_S, self.session.site.chaos.settle_s or 0), ""

        def is_rebuilt() -> bool:
            nonlocal last_reason
            self._monitor.wait()
            try:
                reason = gate.explain_degraded()
            except FaultRefused as refusal:
                reason = refusal.reason
            if reason and reason != last_reason:
                self.say(f"waiting up to {timeout_s:g} s: {reason}")
            last_reason = reason
            return not reason

        try:
            poll("healthy stores", is_rebuilt, timeout_s=timeout_s, interval_s=REBUILD_INTERVAL_S)
        except DeadlineExceeded as error:
            if reason := self._gate.explain_degraded():
                raise TargetFailed(f"expected healthy stores within {timeout_s:g} s, but {reason}") from error

    def _plan(self, roles: RoleSnapshot, timers: Timers) -> Sequence[Sequence[PlannedFault]]:
        faults = drills.plan_fault(self.session, self.drill, roles, self.seed)
        self._data = SiteData(self.session, f"{int(time.time()) % 10**8:08d}")
        self._probes, self._writes = plan_site_probes(self.session), self._try_writers()
        intervals_s = {probe.service: probe.interval_s for probe in self._probes.probes}
        intervals_s |= {f"write/{one.kind}": one.interval_s for one in (self._writes.writers if self._writes else ())}
        drill = drills.fit_own_drill(self.drill, self.session.facts, intervals_s) if self.drill.scenario else self.drill
        allowed = drill.budgets(BudgetContext(timers, roles, faults[0].machines, drill.hold_s))
        budgets = {service: budget for service, budget in allowed.items() if service in intervals_s}
        self.drill = replace(drill, budgets=lambda _: budgets)
        self._limited_s = {service: intervals_s[service] for service in budgets}
        if (kind := faults[0].kind).takes_down and not drill.scenario:
            predictor = Predictor.of(self.session.site, self.session.read_facts())
            prediction = predictor.predict([m.name for m in faults[0].machines], is_host=kind.hits_host)
            self._predicted, self._reasons = prediction.loss, [f"- {line}" for line in prediction.list_reasons()]
            self.say(
                f"After {drills.HOLD_MIN_S:g} s, the fault ends when nothing has failed for {drills.SERVED_S:g} s."
            )
        self._target = cast("SiteState", self._target).without_repeats()  # from here on, it measures
        return [faults]

    def _try_writers(self) -> WritePlan | None:
        """Write one draft and one upload, and read them back; raises DrillNotStarted if the draft is not found."""
        if not (login := self._data.login):
            return None
        # Of drills that were killed. `_delete_leftovers` would repeat a wrong login until a plugin bans this computer.
        SiteData(self.session).delete()
        prefix = self._data.prefix
        posts = PostWriter(
            prefix=prefix, interval_s=services.POST_INTERVAL_S, timeout_s=EDITOR_TIMEOUT_S, is_draft=True
        )
        uploads = UploadWriter(prefix=prefix, interval_s=services.UPLOAD_INTERVAL_S, timeout_s=EDITOR_TIMEOUT_S)
        writers: list[AnyWriter] = []
        try:
            for writer in (posts, uploads):
                writer.set_login(login)
                write = write_item(writer, 0.0)
                if StoredItem(item_type=writer.kind, name=write.name, digest=write.digest) in self._data.read():
                    writers.append(writer)
                elif writer is posts:
                    raise DrillNotStarted(f"site.user cannot save a draft: {write.error or 'it is not found again'}")
                else:
                    self.say(f"uploads are not tested: {write.error or 'the site changes or moves images'}")
        finally:
            self._data.delete()
        return WritePlan(editor=login, writers=tuple(writers))

    def _create_data(self) -> SiteData:
        return self._data

    def _plan_probes(self, roles: RoleSnapshot, targets: Sequence[Machine]) -> ProbePlan:
        site = self.session.site
        watched = {url: plan_watch(url, site.site.ca) for url in map(str, site.watch)}
        for url in (url for url, probe in watched.items() if not probe):
            self.say(f"{url} is not watched: it fails before the fault, or a cache answers for it")
        return ProbePlan(probes=(*self._probes.probes, *filter(None, watched.values())))

    def _plan_writes(
        self, drill_data: WrittenData, uploads_wait_s: float, rounds: Sequence[Sequence[PlannedFault]]
    ) -> WritePlan | None:
        return self._writes

    def _read_promised_limits(self, services: Collection[str]) -> Mapping[str, float]:
        group = drills.EACH_HOST if self.drill.steps[0].fault == drills.HOST_POWER.name else drills.EACH_MACHINE
        drill = self.drill if self.drill.scenario else replace(self.drill, name=group)
        return read_promised_limits(self.session.environment, drill, services)

    def _list_events(self, selector: str) -> Events:
        return self.session.reader.list_all(f"events?fieldSelector={quote(selector)}")

    def _read_written_data(self, drill_data: WrittenData) -> Sequence[StoredItem]:
        def read() -> Sequence[StoredItem]:
            try:
                return drill_data.read()
            except UNREACHABLE_ERRORS as error:
                raise NotYet(str(error)) from error

        return poll("the drill's writes", read, timeout_s=READ_TIMEOUT_S, interval_s=CHECK_INTERVAL_S)

    def _hold(self, began_s: float, until_s: float) -> None:
        """End early when all services with a limit work without the machine. Pages alone may come from a cache."""
        if self.drill.scenario:
            super()._hold(began_s, until_s)
            return

        def is_served() -> bool:
            self._monitor.wait()
            if time.monotonic() - began_s > self._safe_s:
                raise DrillStopped("Kubernetes would evict a Pod that may have data, if the fault lasted any longer")
            now_s = time.monotonic() - WRITTEN_WITHIN_S
            results = self._traffic.read_results()
            return not explain_unsteady(results, (now_s - drills.SERVED_S, now_s), self._limited_s)

        if (step := self.drill.steps[0]).fault == DRAIN.name:
            self._await_drained(step.selector)
            self._monitor.wait(drills.SERVED_S)
        else:
            self._monitor.wait(min(began_s + drills.HOLD_MIN_S, until_s) - time.monotonic())
        with suppress(DeadlineExceeded):  # the record shows what failed
            poll("the site", is_served, timeout_s=until_s - time.monotonic(), interval_s=1)

    def _await_drained(self, node: str) -> None:
        """Raises TargetFailed with what blocks the drain."""
        cluster, timeout_s = self.session.writer, self.session.site.chaos.drain_timeout_s

        def is_empty() -> bool:
            self._monitor.wait()
            if reasons := evict_pods(cluster, node):
                raise NotYet("; ".join(reasons))
            return True

        try:
            poll(f"the drain of {node}", is_empty, timeout_s=timeout_s, interval_s=CHECK_INTERVAL_S)
        except DeadlineExceeded as error:
            raise TargetFailed(f"{node} {NOT_DRAINED} within {timeout_s:g} s: {error.last_state}") from error
        self.say(f"{node} is drained")


def choose_run(session: AnySession, built: type[DrillRun] = DrillRun) -> Callable[..., SiteDrillRun | DrillRun]:
    """The kind of run for this target, without its first argument."""
    return (
        partial(SiteDrillRun, session) if isinstance(session, SiteSession) else partial(built, session.require_built())
    )
