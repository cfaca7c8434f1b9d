"""The results of a run as `certificate.json` keeps them; the page and all other files are made from it."""

import re
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from pathlib import Path
from typing import Annotated, Any

from pydantic import BaseModel, ConfigDict, Field, ValidationError, model_validator

from certificate.promises import Promise
from certificate.verdict import (
    CURRENT_RULES,
    DURABILITY,
    LOST,
    OWN_DRILL,
    EvaluatedPromise,
    Outcome,
    Rules,
    decide_outcome,
    evaluate,
    summarize_promises,
)
from common.errors import CommandError
from common.formats import Versioned
from common.verdict import Finding, Gap, Verdict
from results.names import VERDICT, name_figure, name_verdict

FILE, ATTESTATION = "certificate.json", "attestation.json"
# In the reasons of `chaos.evaluation.doubt`.
OVERLOAD = re.compile(
    r"(?:wait|steal) \d+ % on this computer|the probes were sent late|took CPU time from this computer"
    r"|the cores were full"
)
TOO_SLOW = "This computer was too slow to measure the target. Repeat the run while it is idle, or on a faster one."


class CertificateUnreadable(CommandError):
    """A folder holds no certificate that can be read; the message says what is wrong with it."""


class CertificateModel(BaseModel):
    """Immutable, and without unknown fields."""

    model_config = ConfigDict(frozen=True, extra="forbid", defer_build=True)


class EarlierResult(CertificateModel):
    """The last run that tested a scenario or promise which this run left out, and the verdict of that run."""

    began: datetime
    verdict: Verdict


class ScenarioRecord(CertificateModel):
    """One scenario of a run: its text, its verdict, and its evidence files, relative to the folder.

    `command` runs it again. `gap` is the kind of reason why it has no result, with details in `reason`. `earlier` is
    the last result of a drill that this run left out. `breaks` are the promises that its failed drill is about;
    if there are none, it has one verdict for all of `promises`. Old certificates lack `command`, `tags` and `gap`.
    """

    feature: str
    name: str
    text: str
    promises: tuple[str, ...]
    tags: tuple[str, ...] = ()
    verdict: Verdict
    reason: str
    gap: Gap | None = None
    duration_s: Annotated[float, Field(ge=0)]
    evidence: tuple[str, ...] = ()
    command: str = ""
    earlier: EarlierResult | None = None
    breaks: tuple[str, ...] = ()

    @property
    def finding(self) -> Finding:
        """Verdict and reason."""
        return Finding(self.verdict, self.reason, self.gap)

    @property
    def steps(self) -> tuple[str, ...]:
        """The steps of the scenario, without Given, When and Then."""
        return tuple(line.split(maxsplit=1)[1] for line in self.text.splitlines()[1:] if len(line.split()) > 1)

    @property
    def failed(self) -> bool:
        """Whether it was refuted or inconclusive."""
        return self.verdict in (Verdict.REFUTED, Verdict.INCONCLUSIVE)

    @property
    def is_own(self) -> bool:
        """Whether this is a drill that the owner wrote."""
        return OWN_DRILL in self.tags

    def list_evidence(self, file_name: str = VERDICT) -> list[str]:
        """The paths of the evidence files with that name; by default, of the verdicts of the scenario's drills."""
        return [name for name in self.evidence if Path(name).name == file_name]

    def for_promise(self, promise: str) -> "ScenarioRecord | None":
        """The scenario as evidence about a promise; None unless it has that tag, or breaks that promise."""
        has_lost = self.verdict is Verdict.REFUTED and LOST in self.reason
        if promise in self.breaks or (promise == DURABILITY and has_lost):
            return self
        if promise not in self.promises:
            return None
        reason = f"its drill has failed by a rule of {', '.join(self.breaks)}"
        untested = {"verdict": Verdict.NOT_TESTED, "reason": reason, "gap": Gap.IMPOSSIBLE}
        return self.model_copy(update=untested) if self.breaks else self


def select_evidence(scenarios: Iterable[ScenarioRecord], promise: str) -> tuple[ScenarioRecord, ...]:
    """The scenarios that test a promise, each with its verdict about that promise."""
    return tuple(filter(None, (scenario.for_promise(promise) for scenario in scenarios)))


class SlowerFigure(CertificateModel):
    """A figure that is worse than usual in earlier runs.

    `low` and `high` are the limits of the prediction interval of `difference`. `since_edit`: those runs had another
    environment file.
    """

    name: str
    value: float
    usual: float
    difference: float
    low: float
    high: float
    since_edit: bool = False

    def __str__(self) -> str:
        interval = f"{self.difference:+.1f} ({self.low:+.1f} to {self.high:+.1f})"
        when = "before the file was edited" if self.since_edit else "before"
        return f"slower than {when}: {name_figure(self.name)}: {self.value:.1f}, usually {self.usual:.1f}; {interval}"


class Usage(CertificateModel):
    """The `share` that is used of something that can run out, such as a disk. At `limit`, it has."""

    name: str
    share: float
    limit: float = 1.0
    remedy: str = ""


class Notice(CertificateModel):
    """A warning. Its `subject` stays the same from run to run, whereas its `text` has figures and dates."""

    subject: str
    text: str


class PromiseRecord(CertificateModel):
    """A promise and its verdict.

    `limit` is why the design of the target cannot keep it; `outage_s` is the longest outage of `service` in this run's
    drills. `tested` is when the last run that tested it began: this one, or an earlier one. `by_design`: it is
    refuted by `limit` alone.
    """

    promise: Promise
    verdict: Verdict
    reason: str
    limit: str = ""
    outage_s: float | None = None
    service: str = ""
    tested: datetime | None = None
    by_design: bool = False

    @model_validator(mode="before")
    @classmethod
    def _of_an_earlier_version(cls, row: Any) -> Any:
        """In earlier versions, `limit` was part of the promise, and it was the reason of one that failed by design."""
        if not isinstance(row, dict):
            return row
        if isinstance(row.get("promise"), dict) and "limit" in row["promise"]:
            promise = {key: value for key, value in row["promise"].items() if key != "limit"}
            row = {**row, "promise": promise, "limit": row["promise"]["limit"]}
        by_design = row.get("verdict") == Verdict.REFUTED and row.get("reason") == (row.get("limit") or None)
        return {"by_design": by_design, **row}

    @property
    def evaluated(self) -> EvaluatedPromise:
        """The promise with its verdict, for the rules in `certificate.verdict`."""
        return EvaluatedPromise(self.promise, Finding(self.verdict, self.reason, by_design=self.by_design), self.limit)


def with_verdicts(
    promises: Iterable[PromiseRecord], scenarios: Sequence[ScenarioRecord], rules: Rules = CURRENT_RULES
) -> tuple[PromiseRecord, ...]:
    """The promises with the verdicts that follow from the scenarios."""
    rows = []
    for row in promises:
        finding = evaluate(row.promise, select_evidence(scenarios, row.promise.id), row.limit, rules).finding
        changes = {"verdict": finding.verdict, "reason": finding.reason, "by_design": finding.by_design}
        rows.append(row.model_copy(update=changes))
    return tuple(rows)


class MachineRecord(CertificateModel):
    """A machine and its state at the end of the run: `running`, or another state that the hypervisor reported.

    `host` is where it was then; empty if the target has one host.
    """

    name: str
    role: str
    addresses: Mapping[str, str]
    state: str
    host: str = ""


class Software(CertificateModel):
    """The version of haproof: its commit if that is known, whether files differed from it, and its release."""

    commit: str
    changed: bool
    python: str
    release: str = ""


class Record(CertificateModel, Versioned):
    """A run. `versions` are those of the target's components; `sha256` is the digest of the environment file.

    `figures` are measurements, such as response times, by name. `compared_with` is the number of earlier runs of the
    environment, and `figures_compared` the number of figures with enough earlier values. `slower` lists
    those that became worse. `changes` are verdicts that differ from the last run that tested the same promise or
    scenario. `rules` judge the run, and `tolerances` say what its drills forgave. `warnings` change no verdict.
    `shared_parts` are what all hosts of a cluster depend on. `not_applicable` are the ids of the promises that a
    site does not make because haproof did not build it. `page_cache` says which way visitors take, if there is one.
    `worst_loss` is the most that the failure of one machine or host costs them. `writes` says which acknowledged
    writes the drills have lost. `settings` are those of the environment file, by their dotted keys.
    `nas` says what is not tested about the NAS, if that has the site's files.
    """

    environment: str
    sha256: Annotated[str, Field(pattern=r"^[0-9a-f]{64}$")]
    began: datetime
    ended: datetime
    command: str
    software: Software
    versions: Mapping[str, str]
    emulated: tuple[str, ...]
    outcome: Outcome
    reasons: tuple[str, ...]
    promises: tuple[PromiseRecord, ...]
    scenarios: tuple[ScenarioRecord, ...]
    interrupted: str = ""
    figures: Mapping[str, float] = {}
    compared_with: int = 0
    figures_compared: int = 0
    slower: tuple[SlowerFigure, ...] = ()
    machines: tuple[MachineRecord, ...] = ()
    changes: tuple[str, ...] = ()
    rules: Rules = CURRENT_RULES
    tolerances: tuple[str, ...] = ()
    usage: tuple[Usage, ...] = ()
    warnings: tuple[Notice, ...] = ()
    shared_parts: tuple[str, ...] = ()
    not_applicable: tuple[str, ...] = ()
    page_cache: str = ""
    worst_loss: str = ""
    writes: str = ""
    settings: Mapping[str, str] = {}
    nas: str = ""

    @property
    def certified_loss(self) -> str:
        """The worst loss of a certified target; any other run may have missed a worse one."""
        return self.worst_loss if self.outcome in (Outcome.CERTIFIED, Outcome.LIMITED) else ""

    @property
    def verdict_line(self) -> str:
        """The outcome, the worst loss, lost writes, and the summary."""
        loss = self.certified_loss.replace("\N{NO-BREAK SPACE}", " ")
        writes = self.writes and f"acknowledged writes: {self.writes}"
        return f"{self.outcome}: {'; '.join(filter(None, (loss, writes, self.summary)))}"

    @property
    def overloaded(self) -> tuple[ScenarioRecord, ...]:
        """The scenarios that are inconclusive because this computer was too slow."""
        return tuple(
            one for one in self.scenarios if one.verdict is Verdict.INCONCLUSIVE and OVERLOAD.search(one.reason)
        )

    @property
    def summary(self) -> str:
        """How many promises were tested, and which failed or were left out, in one sentence."""
        promises = summarize_promises([row.evaluated for row in self.promises])
        promises += f"; {self.scope}" if self.scope else ""
        return f"{promises}; {self.own_summary}" if self.own_summary else promises

    @property
    def scope(self) -> str:
        """Which promises do not apply; empty if all do."""
        return f"only for targets that haproof builds: {', '.join(self.not_applicable)}" if self.not_applicable else ""

    @property
    def own_drills(self) -> tuple[ScenarioRecord, ...]:
        """The drills that the owner wrote."""
        return tuple(scenario for scenario in self.scenarios if scenario.is_own)

    @property
    def own_summary(self) -> str:
        """How many of the owner's drills had which result; empty without any."""
        verdicts = [scenario.verdict for scenario in self.own_drills]
        parts = [f"{verdicts.count(one)} {name_verdict(one)}" for one in Verdict if one in verdicts]
        return f"own drills: {', '.join(parts)}" if parts else ""

    @property
    def other_failures(self) -> tuple[ScenarioRecord, ...]:
        """Failed scenarios that test no promise, such as a missing update: they do not change the outcome."""
        return tuple(one for one in self.scenarios if one.failed and not one.promises and not one.is_own)

    @classmethod
    def read(cls, folder: Path) -> "Record":
        """Read the certificate in `folder`; raises CertificateUnreadable."""
        try:
            record = cls.model_validate_json((folder / FILE).read_bytes())
        except OSError as error:
            raise CertificateUnreadable(f"{folder} has no certificate: {error.strerror or error}") from error
        except ValidationError as error:
            first = error.errors(include_url=False)[0]
            where = ".".join(map(str, first["loc"])) or "the file"
            advice = "; a later version wrote it: upgrade haproof" if where == "rules" else ""
            raise CertificateUnreadable(f"{folder / FILE}: {where}: {first['msg']}{advice}") from error
        return record if "rules" in record.model_fields_set else record.model_copy(update={"rules": Rules.STEPS_DECIDE})

    def of(self, promise: str) -> tuple[ScenarioRecord, ...]:
        """The scenarios that test a promise, in the order of the features."""
        return select_evidence(self.scenarios, promise)

    def with_computed_verdicts(self) -> "Record":
        """The same run, with the verdict of each promise and the run's outcome computed from its scenarios."""
        promises = with_verdicts(self.promises, self.scenarios, self.rules)
        reasons = [self.interrupted] if self.interrupted else []
        for row in promises:
            if row.evaluated.by_design:
                continue
            reasons += [
                f"{row.promise.id}: {scenario.name}: {scenario.reason}"
                for scenario in self.of(row.promise.id)
                if scenario.failed
            ]
        reasons += [f"{scenario.name}: {scenario.reason}" for scenario in self.own_drills if scenario.failed]
        outcome = decide_outcome(
            [row.evaluated for row in promises],
            interrupted=bool(self.interrupted),
            own_drills=[scenario.verdict for scenario in self.own_drills],
        )
        is_lacking = self.rules >= Rules.EXCUSES_SEEN and any(one.gap is Gap.IMPOSSIBLE for one in self.own_drills)
        if is_lacking and outcome in (Outcome.CERTIFIED, Outcome.LIMITED):
            outcome = Outcome.CHECKED
        if self.not_applicable and outcome is Outcome.INCONCLUSIVE and not reasons:
            # Each promise of such a site needs a drill, so a run that only looks at it tests none.
            outcome = Outcome.CHECKED if any(one.verdict is Verdict.PROVEN for one in self.scenarios) else outcome
        return self.model_copy(update={"outcome": outcome, "reasons": tuple(reasons), "promises": promises})
