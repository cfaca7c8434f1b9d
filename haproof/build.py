"""Runs a build or its plan, for all commands that have one."""

import json
from collections.abc import Collection
from contextlib import nullcontext
from dataclasses import dataclass
from pathlib import Path

import typer
from rich.console import Console

from chaos.affected import describe_affected_drills, list_affected_drills
from chaos.own.feature import FeatureInvalid, list_feature_files
from common.formats import FORMAT
from environments.load import EnvironmentInvalid, find_environment, load_environment, load_without_secrets
from haproof.build_log import keep_log
from haproof.location import TREE
from provisioning.report import ProgressPrinter, create_prompt, print_build_result
from provisioning.session import EXPECTED_ERRORS, Session, open_session
from results.redaction import Redactor

FAILED, INTERRUPTED = 1, 130  # exit codes


@dataclass(frozen=True)
class Build:
    """A build with the options of its command.

    A plan ends with the promises that a test run with `--chaos chaos` leaves untested; by default, one with drills.
    """

    env: str
    plan: bool = False
    yes: bool = False
    give_up: Collection[str] = ()
    restore: str = ""
    update: bool = False
    as_json: bool = False
    report: Path | None = None
    chaos: str | None = None

    def run(self, *, stderr: bool = True) -> int:
        """Print the progress and the result; returns the exit code. Errors always go to standard error."""
        with nullcontext() if self.plan else keep_log(self.env):
            console = Console(stderr=stderr, record=bool(self.report))
            try:
                own_drills = self._describe_own_drills()
                session = open_session(self.env, restore=self.restore)
                code = self._build(session, console, own_drills)
                last_line = f"Proxmox VE {session.hypervisor.version()}" if self.report else ""
            except (FeatureInvalid, *EXPECTED_ERRORS) as error:
                code, last_line = FAILED, str(error)
                self._print_error(last_line)
            except KeyboardInterrupt:
                code, last_line = INTERRUPTED, "stopped; run the same command again to continue"
                self._print_error(last_line)
        try:
            if self.report:
                _write_report(self.report, self.env, f"{console.export_text()}{last_line}\n")
        except OSError as error:
            typer.echo(f"--report: cannot write {self.report}: {error.strerror}", err=True)
            return FAILED
        return code

    def _build(self, session: Session, console: Console, own_drills: list[str]) -> int:
        with session.locked("planning" if self.plan else "building", writes=not self.plan):
            printer, ask = ProgressPrinter(console, plan=self.plan), create_prompt(console, yes=self.yes)
            result = session.build(printer, plan=self.plan, given_up=self.give_up, ask=ask, update=self.update)
        code = print_build_result(console, result, plan=self.plan)
        is_edit = self.plan and not (self.restore or self.update)
        drills = list_affected_drills(session.environment, result.changes) if is_edit else []
        if self.as_json:
            changes = {action: lines for action, lines in result.changes.items() if lines}
            values = {"changes": changes, "manual_settings": result.manual_settings}
            typer.echo(json.dumps({"format": FORMAT, **values, **({"drills": drills} if drills else {})}))
        elif self.plan and not self.update:
            from steps.forecast import describe_run

            lines = ["", describe_run(session.environment, self.env, self.chaos), *own_drills]
            lines += ["", *describe_affected_drills(session.environment, self.env, drills)] if drills else []
            console.print("\n".join(lines), highlight=False, markup=False, soft_wrap=True)
        return code

    def _describe_own_drills(self) -> list[str]:
        """Raises FeatureInvalid, except in a restore or an update, which must not wait for a correction."""
        path = find_environment(self.env)
        if self.restore or self.update or not (files := list_feature_files(path)):
            return []
        from chaos.own.drills import describe_own_drills, read_own_drills

        environment = load_environment(path)
        return list(describe_own_drills(read_own_drills(files, environment), environment))

    def _print_error(self, message: str) -> None:
        Console(stderr=True).print(message, style="red", highlight=False, markup=False, soft_wrap=True)
        if self.as_json:
            typer.echo(json.dumps({"format": FORMAT, "error": message}))


def _write_report(file: Path, env: str, text: str) -> None:
    from certificate.versions import read_software_version

    try:
        redactor = Redactor.of(load_without_secrets(find_environment(env)))
    except EnvironmentInvalid:
        redactor = Redactor()
    file.write_text(redactor.text(f"{read_software_version(TREE)}\n{text}"))
