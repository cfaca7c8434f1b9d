"""Runs a suite or a part, continues an unfinished run of the same code, and stores results and traces."""

import os
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from datetime import UTC, datetime
from pathlib import Path

import typer

from certificate.output.evidence import LATEST, OUT
from certificate.versions import read_software_version
from lab.paths import Paths
from tests.suites.pages import write_pages
from tests.suites.process import run_process
from tests.suites.results import FAILED, PASSED, NoResult, Result, add_result, describe_computer, read_certification
from tests.suites.table import DELETE, Part, Step
from tests.suites.trace import TRACER, Trace
from tests.support.unfinished_run import PassedTests, identify_code

LAB_USER = "the run that used the lab last"


@dataclass
class Progress:
    """How far a part has come in all attempts of one run."""

    steps: int = 0
    passed: bool = False
    failures: int = 0
    duration_s: float = 0


class Run:
    """A suite, or one part under its own name. It stops at the first failure, so that the lab stays as it is."""

    def __init__(
        self,
        root: Path,
        name: str,
        parts: Sequence[Part],
        variables: Mapping[str, str],
        execute: Callable[[Step, Mapping[str, str]], int] = run_process,
    ) -> None:
        self._root, self._name, self._parts, self._variables, self._execute = root, name, parts, variables, execute
        self._software, self._code = read_software_version(root), identify_code(root)
        self._options = os.environ.get("PYTEST_ADDOPTS", "")
        self._key = repr((name, sorted(variables.items()), self._options))
        self._store = PassedTests(root, Paths.default().cache / "unfinished-suites.json")
        stored = self._store.results.get(self._key, {})
        self._progress = {part.name: Progress(**stored.get(part.name, {})) for part in parts}
        self._is_suite, self._is_new = name not in self._progress, not stored
        # A trace is complete only if it has the build of the lab.
        self._is_traced = self._is_suite or parts[0].begins_empty
        self._notes = Paths.default().cache / "traces" / name

    def run(self, *, restart: bool = False, keep: bool = False) -> int:
        """Return the exit code of the step that failed, or 0.

        With `restart`, the unfinished part begins again. With `keep`, the part that ends the run does not clean up.
        """
        code = 0
        if self._is_new:
            self._notes.parent.mkdir(parents=True, exist_ok=True)
            self._notes.write_text("")
        if restart or self._store.results.get(LAB_USER) != self._key:
            for progress in self._progress.values():
                progress.steps = 0
            self._save()
            if self._is_suite and (code := self._execute(DELETE, {})):
                return code
            self._store.add(LAB_USER, self._key)
        for part in self._parts:
            if self._progress[part.name].passed:
                typer.echo(f"{part.name}: passed earlier in this run")
            elif code := self._run_part(part, keep=keep):
                break
        if not code:
            self._store.forget([self._key, LAB_USER])
        return code

    def _run_part(self, part: Part, *, keep: bool) -> int:
        progress, is_last = self._progress[part.name], True
        try:
            code = self._run_all(part, part.before) or self._run_remaining(part)
            is_last = bool(code) or part is self._parts[-1]
        finally:
            cleanup_code = 0 if keep and is_last else self._run_all(part, part.after)
        code = code or cleanup_code
        progress.passed = not code
        progress.failures += bool(code)
        self._report(part, progress)
        self._save()
        return code

    def _run_all(self, part: Part, steps: Sequence[Step]) -> int:
        for step in steps:
            if code := self._run_step(part, step):
                return code
        return 0

    def _run_remaining(self, part: Part) -> int:
        progress = self._progress[part.name]
        for step in part.steps[progress.steps :]:
            if code := self._run_step(part, step):
                return code
            progress.steps += 1
            self._save()
        return 0

    def _run_step(self, part: Part, step: Step) -> int:
        step = replace(step, command=step.command.format_map(self._variables))
        exports = {name: value.format_map(self._variables) for name, value in part.exports.items()}
        if self._is_traced:
            exports |= {"PYTHONPATH": str(TRACER), "HAPROOF_TRACE": str(self._notes)}
        latest = self._root / OUT / step.certifies / LATEST
        earlier_certificate, started_s = latest.resolve(), time.monotonic()
        typer.echo(f"{part.name}: {step.command}")
        try:
            code = self._execute(step, exports | {"HAPROOF_SUITE": self._name})
        finally:
            self._progress[part.name].duration_s += time.monotonic() - started_s
            self._save()
        if step.certifies and latest.resolve() != earlier_certificate:
            try:
                self._add(read_certification(latest.resolve()))
            except NoResult as error:
                typer.echo(str(error), err=True)
                return code or 1
        return code

    def _save(self) -> None:
        self._store.add(self._key, {name: asdict(progress) for name, progress in self._progress.items()})

    def _report(self, part: Part, progress: Progress) -> None:
        result = Result(
            kind="part",
            name=part.name,
            commit=self._software.commit,
            changed=self._software.changed or identify_code(self._root) != self._code,
            ended=datetime.now(UTC),
            computer=describe_computer(),
            verdict=PASSED if progress.passed else FAILED,
            minutes=round(progress.duration_s / 60),
            failures=progress.failures - (not progress.passed),
        )
        typer.echo(f"{part.name}: {result.verdict} after {result.minutes} min")
        if progress.passed and self._is_traced and part.is_traced and not self._options:
            Trace.read_notes(self._notes).write(self._root, part.name)
        self._add(result)

    def _add(self, result: Result) -> None:
        if self._options:
            typer.echo("The result is not stored: PYTEST_ADDOPTS may have left out tests.")
            return
        add_result(self._root, result)
        write_pages(self._root)
