"""One night from start to end: the check, the restore test and the drill that are due, messages, metrics, clean-up."""

import os
import shlex
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path

from certificate.history.archive import Archive
from certificate.output.evidence import Evidence
from certificate.record import Record
from chaos.backups import BACKUP
from common.command import spell
from common.verdict import Finding, Verdict
from environments.model import Environment
from environments.permission import explain_denial
from environments.site import ExistingSite
from nightly import OUT, ci_files, delivery, metrics, rotation
from nightly.memory import Problem, Severity, open_memory
from nightly.problems import CHECK, DRILL, Results, compare, write_message
from nightly.runs import Commands
from nightly.thinning import thin_out
from results.redaction import Redactor

DRILLS_TRIED_MAX = 5  # in one night, until the target supports one


@dataclass(frozen=True)
class Summary:
    """The `problems` that are open after a night, and the night's `errors`, such as an undelivered message."""

    problems: dict[str, Problem]
    errors: list[str]

    @property
    def has_failed(self) -> bool:
        """Whether a problem is more than a warning."""
        return any(problem.severity is not Severity.WARNING for problem in self.problems.values())


@dataclass
class Night:
    """`chaos` is the name on the command line that permits drills. `read_clock` returns the local time."""

    environment: Environment | ExistingSite
    commands: Commands
    chaos: str = ""
    read_clock: Callable[[], datetime] = lambda: datetime.now().astimezone()
    _errors: list[str] = field(default_factory=list, init=False)
    _findings: dict[str, Finding] = field(default_factory=dict, init=False)  # of what no certificate has

    def run(self) -> Summary:
        """Test, tell and clean up; raises NightError and OSError."""
        settings, results = self.environment.nightly, Results(self.read_clock())
        with self._writing_ci_files():
            ci_files.remove_files(self.commands.folder)
        with open_memory(self.environment) as memory:
            before, tried = dict(memory.problems), dict(memory.tried)
        record = self._check(results, before)
        try:
            self._drill(results, before, tried, record)
        except OSError as error:
            self._errors.append(f"no drill ran: {error}")
        hide = Redactor.of(self.environment).text
        for problem in results.wrong.values():
            problem.text = hide(problem.text)
        is_worse = any(one.severity is not Severity.WARNING for one in compare(before, results).new.values())
        notes = [hide(self.commands.status()) if is_worse else ""]
        if record:
            folder = Evidence.of(OUT, self.environment.name, record.began).folder
            notes.append(f"The certificate: {folder.resolve()}/certificate.html")
        # Saved before anything is sent: a night that is killed afterwards loses no message.
        with open_memory(self.environment) as memory:
            changes = compare(memory.problems, results)
            memory.problems, memory.tried = changes.open, tried
            if message := write_message(self.environment.name, changes, results.now, notes):
                delivery.queue(memory, message, settings.notify)
        with open_memory(self.environment) as memory:
            self._errors += delivery.deliver(memory, settings.notify)
        try:
            if settings.metrics_file:
                file = Path(os.path.expanduser(settings.metrics_file))
                metrics.write(file, self.environment.name, memory, record, results.now, self.read_clock())
        except OSError as error:
            self._errors.append(f"nightly.metrics_file cannot be written: {error}")
        with self._writing_ci_files():
            findings = {name: Finding(one.verdict, hide(one.reason)) for name, one in self._findings.items()}
            ci_files.write_junit(self.commands.folder, results.now, record, findings)
            ci_files.write_summary(self.commands.folder, changes.open)
        self._errors += thin_out(self.commands.folder, results.now, settings.keep_days)
        self._errors += delivery.call_heartbeat(settings.heartbeat)
        return Summary(changes.open, self._errors)

    @contextmanager
    def _writing_ci_files(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            self._errors.append(f"the results for CI cannot be written: {error}")

    def _check(self, results: Results, before: dict[str, Problem]) -> Record | None:
        try:
            with Archive.of_user() as archive:
                is_due = rotation.is_restore_due(self.environment, archive, results.now)
        except OSError as error:
            self._errors.append(f"no restore test ran: {error}")
            is_due = False
        # A test that a later certification has passed is open here until a night has seen it pass.
        outcome = self.commands.check(restore_test=is_due or rotation.RESTORE_TEST in before)
        if isinstance(outcome, Finding):
            results.add(CHECK, outcome)
            self._findings[CHECK] = outcome
            return None
        results.add_record(outcome, before)
        return outcome

    def _drill(
        self, results: Results, before: dict[str, Problem], tried: dict[str, datetime], record: Record | None
    ) -> None:
        """Run the drill that is due, unless the check has found a fault; updates `tried`. Raises OSError."""
        environment = self.environment
        is_well = all(problem.severity is Severity.WARNING for problem in results.wrong.values())
        with Archive.of_user() as archive:
            last = rotation.read_drill_results(environment, archive)
        for name, result in last.items():  # the owner may have repeated a drill that failed
            problem = before.get(f"{DRILL}{name}")
            if problem and result.verdict is Verdict.PROVEN and result.began > problem.since:
                results.well.add(f"{DRILL}{name}")
        if not is_well or explain_denial(environment, self.chaos):
            return
        times = tried | {name: max(one.began, tried.get(name, one.began)) for name, one in last.items()}
        is_durable = record is not None and rotation.is_seen_durable(record)
        due = rotation.list_due_drills(environment, times, self.read_clock(), is_durable=is_durable)
        for drill in due[:DRILLS_TRIED_MAX]:
            began, finding = self.read_clock(), self.commands.drill(drill.name)
            results.add_refusal(drill.name, finding)
            self._findings[f"{DRILL}{drill.name}"] = finding
            if finding.verdict is Verdict.NOT_TESTED and BACKUP in finding.reason:
                return  # no other drill could start either, and this one stays due
            tried[drill.name] = began
            if finding.verdict is Verdict.PROVEN:
                results.add_slower(drill.name, self.commands.read_slower(drill.name))
            if finding.verdict is not Verdict.NOT_TESTED:
                words = ["run", drill.name, "--env", self.commands.env, "--chaos", environment.name]
                when = "After a repair" if finding.verdict is Verdict.REFUTED else "To repeat it"
                repeat = f"{when}: {spell('haproof chaos')} {shlex.join(words)}"
                results.well.discard(f"{DRILL}{drill.name}")
                results.add(f"{DRILL}{drill.name}", Finding(finding.verdict, f"{finding.reason}\n{repeat}"))
                return
