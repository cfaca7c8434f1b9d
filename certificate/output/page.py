"""The HTML page of a run, in one file: the verdict, what each failure means for visitors, then all evidence."""

import base64
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from jinja2 import Environment, PackageLoader, StrictUndefined

from certificate.history.figures import read_drills
from certificate.history.trend import EARLIER_RUNS_MIN
from certificate.limits import AVAILABILITY
from certificate.output.problems import ROWS_MAX, list_problems
from certificate.record import MachineRecord, PromiseRecord, Record, ScenarioRecord
from certificate.verdict import DRILL, TESTED, Outcome, select_deciding_finding
from common.verdict import Gap, Verdict
from environments.roles import ROLES
from results.drill_verdict import DrillVerdict, summarize_writes
from results.impact import DRAIN, TICKS_S, Impact, VisitorLoss, format_seconds
from results.names import RESULTS, SERVICES, WRITE_NAMES, name_figure, name_role, name_service
from results.waits import describe_waits

LOG_MAX_CHARS = 6000
MEDIA_TYPES = {".svg": "image/svg+xml", ".png": "image/png"}
# The CSS class of a verdict; its name is always printed next to it.
CLASSES = {
    Outcome.CERTIFIED: "good",
    Outcome.LIMITED: "good",
    Outcome.CHECKED: "missing",
    Outcome.NOT_CERTIFIED: "bad",
    Outcome.INCONCLUSIVE: "unknown",
    Verdict.PROVEN: "good",
    Verdict.REFUTED: "bad",
    Verdict.INCONCLUSIVE: "unknown",
    Verdict.NOT_TESTED: "missing",
}
ICONS = {
    "good": "M9 16.5l5 5 9-11",
    "bad": "M10.5 10.5l11 11m0-11l-11 11",
    "missing": "M9 16h14",
    "unknown": "M16 8v10m0 5.5v.1",
}
SIGNS = {"good": "✓", "bad": "✗", "missing": "·", "unknown": "?"}
NAMED_MAX = 3  # untested promises whose text is shown
HOST_LOST, HOST_COLUMNS = "hypervisor lost", 2  # the name of that fault; machines in a row of a host
NO_HOST = "no host was tested"
PROBLEM_VERDICTS = (Verdict.REFUTED, Verdict.INCONCLUSIVE)


@dataclass(frozen=True)
class EvidenceView:
    """A scenario's evidence on the page: images as data URLs, a drill's verdict, and the end of the log.

    `command` repeats the scenario.
    """

    log: str
    cut: bool
    pictures: tuple[str, ...]
    drill: DrillVerdict | None
    command: str


@dataclass(frozen=True)
class DrillView:
    """A drill of this run with the scenarios that are about it."""

    data: DrillVerdict
    scenarios: tuple[ScenarioRecord, ...]

    @property
    def name(self) -> str:
        """The name of the drill."""
        return self.data.drill

    @property
    def impact(self) -> Impact | None:
        """None if an earlier version of haproof evaluated the drill."""
        return self.data.visitors

    @property
    def reason(self) -> str:
        """Why the drill or one of its scenarios failed; a scenario may demand more than the drill's own limits."""
        return next((self.data.reason or one.reason for one in self.scenarios if one.failed), "")

    @property
    def is_in_doubt(self) -> bool:
        """Whether its figures may be wrong."""
        return self.data.verdict is Verdict.INCONCLUSIVE

    @property
    def verdict(self) -> Verdict:
        """The deciding verdict of its scenarios."""
        return select_deciding_finding(one.finding for one in self.scenarios).verdict

    @property
    def is_own(self) -> bool:
        """Whether the owner wrote it."""
        return self.scenarios[0].is_own

    @property
    def loss(self) -> VisitorLoss | None:
        """The effect on the visitors who lost most."""
        return self.impact.worst if self.impact else None

    @property
    def lost(self) -> tuple[float, ...]:
        """The seconds that visitors lost, for sorting; negative if unknown."""
        return self.loss.lost if self.loss else (-1.0,)

    @property
    def badness(self) -> tuple[bool, tuple[float, ...]]:
        """The sort key: highest for failed drills, then for those in which visitors lost most."""
        return self.verdict in PROBLEM_VERDICTS, self.lost


@dataclass(frozen=True)
class MachineBox:
    """A machine on the page. Of the drills in which only one machine failed, `failure` cost visitors most.

    If this machine had no such drill, `failure` is that of `like`, a machine with the same role.
    """

    machine: MachineRecord
    failure: DrillView | None
    like: str = ""


@dataclass(frozen=True)
class Group:
    """Machines that work together or share a host, in rows; in the drill `failure`, all of them failed at once.

    `loss` is what visitors noticed of that.
    """

    name: str
    rows: tuple[tuple[MachineBox, ...], ...]
    failure: DrillView | None
    loss: VisitorLoss | None = None

    @property
    def width(self) -> int:
        """The number of machines in the longest row."""
        return max(map(len, self.rows))


@dataclass(frozen=True)
class Scale:
    """The common scale of all bars on a page."""

    length_s: float

    @classmethod
    def of(cls, losses: Iterable[VisitorLoss | None]) -> "Scale":
        """A scale for the longest outage, and for its limit if that is not much longer."""
        known = [one for one in losses if one]
        longest_s = max([1.0, *(one.length_s for one in known)])
        return cls(1.05 * max([longest_s, *(one.allowed_s for one in known if one.allowed_s < 1.5 * longest_s)]))

    def percent(self, length_s: float) -> float:
        """The length as a percentage of the bar's width."""
        return round(min(100.0, 100 * length_s / self.length_s), 2)

    @property
    def ticks_s(self) -> Sequence[int]:
        """Round seconds to label, at most five."""
        return range(0, int(self.length_s) + 1, next((s for s in TICKS_S if self.length_s / s < 5), TICKS_S[-1]))


def capitalize_first(text: str) -> str:
    """The text with a capital first letter; unlike `str.capitalize`, it keeps those of names."""
    return text[:1].upper() + text[1:]


@cache
def templates() -> Environment:
    """The Jinja environment of all pages."""
    loader = PackageLoader("certificate")
    made = Environment(loader=loader, autoescape=True, undefined=StrictUndefined, trim_blocks=True, lstrip_blocks=True)
    made.filters |= {"seconds": format_seconds, "service": name_service, "figure": name_figure, "role": name_role}
    made.filters |= {"capitalize_first": capitalize_first, "waits": describe_waits}
    made.globals |= {"classes": CLASSES, "icons": ICONS, "signs": SIGNS, "results": RESULTS, "write_names": WRITE_NAMES}
    return made


def render_drill(drill: DrillVerdict, picture: Path) -> str:
    """The page of one drill."""
    loss = drill.visitors.worst if drill.visitors else None
    template = templates().get_template("drill.html.j2")
    return template.render(drill=drill, loss=loss, scale=Scale.of([loss]), pictures=[_embed_image(picture)])


def render_certificate(record: Record, folder: Path) -> str:
    """The page of a run; reads the evidence that the record names below `folder`."""
    evidence = {one.name: _load_evidence(one, folder) for one in record.scenarios}
    failures = list_drills(record, folder)
    # The owner's fault may be too short or too mild to show what the loss of a machine costs.
    built_in = [failure for failure in failures if not failure.is_own]
    boxes = list(_assign_failures(record.machines, built_in))
    if record.not_applicable:  # on a site that haproof did not build, machines of one role may run different things
        boxes = [MachineBox(box.machine, None) if box.like else box for box in boxes]
    ids = [row.promise.id for row in record.promises]
    own_summary = f" {capitalize_first(record.own_summary)}." if record.own_summary else ""
    own_summary += f" {capitalize_first(record.scope)}." if record.scope else ""
    template = templates().get_template("certificate.html.j2")
    return template.render(
        record=record,
        verdict=summarize_tested_promises(record.promises) + own_summary,
        problems=list_problems(record, [promise for promise in ids if _is_unnoticed(promise, failures)]),
        rows_max=ROWS_MAX,
        readers=_summarize_readers(built_in),
        writes=summarize_writes(failure.data for failure in failures),
        editors=max((one for one in built_in if one.impact and one.impact.editors), key=_get_editors_s, default=None),
        intervals_s=_list_intervals_s(failures),
        helped=_list_help(failures),
        untested=[*_describe_untested_hosts(record, built_in), *_describe_untested(record, boxes)],
        shown=evidence,
        failures=failures,
        left_out=[one for one in record.scenarios if _is_left_out(one)],
        scale=Scale.of(failure.loss for failure in failures),
        groups=list(_group_by_host(boxes, built_in)) or list(_group_machines(boxes, built_in)),
        everything=_find_common_failure([box.machine.name for box in boxes], built_in),
        hit=[box for box in boxes if box.failure and not box.like],
        untested_spots=[box for box in boxes if box.like or not box.failure],
        places=_get_anchors(record, failures),
        first={one.name: next((i for i in ids if i in one.promises), "") for one in record.scenarios},
        earlier_min=EARLIER_RUNS_MIN,
    )


def summarize_tested_promises(promises: Sequence[PromiseRecord]) -> str:
    """How many of all promises were tested, how many hold, and the ids of those that have no result."""
    tested = [row for row in promises if row.verdict in TESTED]
    proven = sum(row.verdict is Verdict.PROVEN for row in tested)
    by_design = sum(row.evaluated.by_design for row in tested)
    broken = len(tested) - proven - by_design
    parts = [f"{proven} hold{'s' if proven == 1 else ''}"]
    parts += [f"{by_design} cannot hold with this design"] if by_design else []
    parts += [f"{broken} {'is' if broken == 1 else 'are'} broken"] if broken else []
    if len(tested) == len(promises):
        return f"All {len(promises)} promises were tested: {', '.join(parts)}."
    others = [
        f" {verdict.capitalize()}: {ids}."
        for verdict in (Verdict.INCONCLUSIVE, Verdict.NOT_TESTED)
        if (ids := ", ".join(row.promise.id for row in promises if row.verdict is verdict))
    ]
    return f"{len(tested)} of {len(promises)} promises were tested: {', '.join(parts)}.{''.join(others)}"


def _list_intervals_s(failures: Sequence[DrillView]) -> Mapping[float, Sequence[str]]:
    """Services, by the longest time between two of their requests in any drill."""
    services = defaultdict[float, list[str]](list)
    for name in SERVICES:
        if known_s := [one.data.intervals_s[name] for one in failures if name in one.data.intervals_s]:
            services[round(max(known_s), 2)].append(name)
    return dict(sorted(services.items()))


def _list_help(failures: Sequence[DrillView]) -> Mapping[str, Sequence[str]]:
    """Each way in which haproof has helped the target or avoided a failure, with the names of its drills."""
    drills = defaultdict[str, list[str]](list)
    for failure in failures:
        for text in failure.data.help:
            drills[text].append(failure.name)
    return drills


def _get_editors_s(failure: DrillView) -> tuple[bool, float]:
    return not failure.is_in_doubt, failure.impact.editors_s if failure.impact else 0.0


def _summarize_readers(failures: Sequence[DrillView]) -> str:
    """The worst that readers of cached pages noticed of one machine or host; empty if no drill has measured that."""
    rounds = [
        (not failure.is_in_doubt, loss, one.single, readers.is_emulated and loss is readers.public)
        for failure in failures
        for one in failure.data.rounds
        if one.single and (readers := one.readers) and readers.inside and (loss := readers.worst)
    ]
    if not rounds:
        return ""
    is_certain, loss, name, is_emulated = max(rounds, key=lambda one: (one[0], one[1].lost))
    way = " through the emulated Cloudflare" if is_emulated else ""
    worst = f"At worst {loss}{way}, without {name}" if any(loss.lost) else "They noticed no failure of one machine"
    return f"{worst}{'' if is_certain else ' (in doubt)'}. The table has all drills."


def _is_unnoticed(promise: str, failures: Sequence[DrillView]) -> bool:
    """Whether the promise has drills, and visitors have noticed none of them."""
    losses = [one.loss for one in failures if any(promise in scenario.promises for scenario in one.scenarios)]
    return promise != AVAILABILITY and bool(losses) and all(one and not any(one.lost) for one in losses)


def _describe_untested(record: Record, boxes: Sequence[MachineBox]) -> Iterator[str]:
    """What this run did not test, in a few words each."""
    promises = [row.promise for row in record.promises if row.promise.built and row.verdict is Verdict.NOT_TESTED]
    if len(promises) > NAMED_MAX:
        yield f"{len(promises)} promises, {', '.join(promise.id for promise in promises)}"
    else:
        yield from (f"{promise.text} ({promise.id})" for promise in promises)
    if unbuilt := [
        row.promise for row in record.promises if not row.promise.built and row.verdict is Verdict.NOT_TESTED
    ]:
        yield f"{' and '.join(promise.id for promise in unbuilt)}, which the target is not built for"
    tested = any(box.failure for box in boxes)
    if tested and (names := [box.machine.name for box in boxes if not box.failure]):
        yield f"the failure of {', '.join(names)}"
    if count := sum(map(_is_left_out, record.scenarios)):
        yield f"{count}{' other' if tested else ''} failures, listed below"
    if count := sum(one.gap is Gap.EMULATED for one in record.scenarios):
        yield f"{count} check{'s' * (count > 1)} that an emulated part prevents"


def _describe_untested_hosts(record: Record, failures: Sequence[DrillView]) -> Iterator[str]:
    """Of a site that haproof did not build; for other targets, a promise says that."""
    tested = {host for one in failures if one.impact and HOST_LOST in one.impact.faults for host in one.impact.hosts}
    if record.not_applicable and not tested:
        yield NO_HOST
    elif record.not_applicable and (others := {machine.host for machine in record.machines} - {"", *tested}):
        yield f"the loss of {', '.join(sorted(others))}"


def _is_left_out(one: ScenarioRecord) -> bool:
    """Whether this is a built-in drill that was not selected."""
    return DRILL in one.tags and one.gap is Gap.LEFT_OUT and not one.is_own


def _get_anchors(record: Record, failures: Sequence[DrillView]) -> Mapping[str, str]:
    """The anchor of each scenario's evidence by name: its drill's, or its own."""
    own = {one.name: f"scenario-{number}" for number, one in enumerate(record.scenarios, 1)}
    return own | {one.name: failure.name for failure in failures for one in failure.scenarios}


def list_drills(record: Record, folder: Path) -> Sequence[DrillView]:
    """The drills of a run, the worst first. Several scenarios may read one drill; it is listed once."""
    failures = [
        DrillView(drill, tuple(one for one in record.scenarios if name in one.evidence))
        for name, drill in read_drills(record.scenarios, folder).items()
    ]
    return sorted(failures, key=lambda failure: failure.badness, reverse=True)


def _assign_failures(machines: Sequence[MachineRecord], failures: Sequence[DrillView]) -> Iterator[MachineBox]:
    worst: dict[str, DrillView] = {}
    for failure in failures:
        if failure.impact and not failure.impact.together and DRAIN not in failure.impact.faults:
            for name in failure.impact.machines:
                worst[name] = max(failure, worst.get(name, failure), key=lambda one: (not one.is_in_doubt, one.lost))
    for machine in machines:
        if machine.name in worst:
            yield MachineBox(machine, worst[machine.name])
        else:
            peers = [other.name for other in machines if other.role == machine.role and other.name in worst]
            # The mildest: that machine had no second role, such as announcing the site's address.
            like = min(peers, key=lambda name: worst[name].badness, default="")
            yield MachineBox(machine, worst.get(like), like)


def _group_machines(boxes: Sequence[MachineBox], failures: Sequence[DrillView]) -> Iterator[Group]:
    for name in dict.fromkeys(spec.group for spec in ROLES.values()):
        rows = defaultdict[int, list[MachineBox]](list)
        for box in boxes:
            if (spec := ROLES.get(box.machine.role)) and spec.group == name:
                rows[spec.row].append(box)
        if rows:
            ordered = tuple(tuple(rows[row]) for row in sorted(rows))
            machines = [box.machine.name for row in ordered for box in row]
            failure = _find_common_failure(machines, failures)
            yield Group(name, ordered, failure, failure.loss if failure else None)
    if others := tuple(box for box in boxes if box.machine.role not in ROLES):
        yield Group("Other machines", (others,), None)


def _group_by_host(boxes: Sequence[MachineBox], failures: Sequence[DrillView]) -> Iterator[Group]:
    """Each host with the machines that it had when it was lost, or else at the end; nothing if there is one host."""
    lost = {
        host: (failure, one)
        for failure in failures
        if failure.impact and HOST_LOST in failure.impact.faults
        for one in failure.data.rounds
        for host in one.hosts
    }
    hosts = {box.machine.name: box.machine.host for box in boxes}
    hosts |= {name: host for host, (_, one) in lost.items() for name in one.machines}
    for host in sorted({*hosts.values()}) if all(hosts.values()) else ():
        here = sorted((box for box in boxes if hosts[box.machine.name] == host), key=_get_role_order)
        rows = tuple(tuple(here[at : at + HOST_COLUMNS]) for at in range(0, len(here), HOST_COLUMNS))
        failure, one = lost.get(host, (None, None))
        yield Group(host, rows, failure, one.loss if one else None)


def _get_role_order(box: MachineBox) -> int:
    return [*ROLES, box.machine.role].index(box.machine.role)


def _find_common_failure(names: Sequence[str], failures: Sequence[DrillView]) -> DrillView | None:
    """The drill in which exactly these machines failed at the same time."""
    together = (one for one in failures if one.impact and one.impact.together and not one.impact.hosts)
    return next((one for one in together if one.impact and {*one.impact.machines} == {*names}), None)


def _load_evidence(one: ScenarioRecord, folder: Path) -> EvidenceView:
    files = [folder / name for name in one.evidence]
    logs = [file for file in files if file.suffix == ".txt"]
    log = logs[-1].read_text(encoding="utf-8") if logs else ""
    pictures = tuple(_embed_image(file) for file in files if file.suffix in MEDIA_TYPES)
    drill = next(reversed(read_drills([one], folder).values()), None)
    return EvidenceView(
        log[-LOG_MAX_CHARS:], len(log) > LOG_MAX_CHARS, pictures, drill, drill.command if drill else one.command
    )


def _embed_image(picture: Path) -> str:
    encoded = base64.b64encode(picture.read_bytes()).decode()
    return f"data:{MEDIA_TYPES[picture.suffix]};base64,{encoded}"
