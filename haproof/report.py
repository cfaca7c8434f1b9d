"""`haproof report`: one text file with what a maintainer needs after a failed build or drill."""

import json
import platform
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import redirect_stderr, suppress
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from io import StringIO
from pathlib import Path

import typer
from rich.console import Console

from certificate.output.evidence import OUT
from certificate.versions import list_components, read_software_version, read_version
from common.errors import CommandError, naming_path
from common.scripts import read_script
from environments.load import find_environment, load_without_secrets, read_settings
from environments.model import Environment, Machine
from environments.private import hide_settings
from environments.site import ExistingSite
from existing.cluster.session import open_site, recall_site
from haproof.build_log import create_filter, find_log
from haproof.location import TREE
from nightly import OUT as NIGHTS_OUT
from provisioning.report import ProgressPrinter
from provisioning.session import EXPECTED_ERRORS, Session, open_session
from results.names import VERDICT
from results.redaction import Redactor

LIMIT_S = 30  # for each command on a machine
PART_MAX = 200_000  # characters
UNREADABLE = "why the target cannot be read"
RESULTS = ("certificate.json", VERDICT)


def run(env: str, file: Path | None) -> None:
    """Write the report, and list its parts; raises CommandError and OSError."""
    path = find_environment(env)
    environment = load_without_secrets(path)
    file = file or Path(f"haproof-report-{environment.name}-{datetime.now(UTC):%Y%m%dT%H%M%SZ}.txt")
    if file.exists() or not file.parent.is_dir():
        raise CommandError(f"--out: expected a new file in a folder that exists, found {file}")
    hide, parts = create_filter(environment), {}
    for title, text in _collect(path, environment):
        parts[title] = _shorten(hide(text).strip()) or "none"
        typer.echo(f"- {title}: {parts[title]}" if title == UNREADABLE else f"- {title}")
    parts = {"content": "\n".join(f"- {title}" for title in parts), **parts}
    _create_file(file, "".join(f"===== {title}\n{text}\n\n" for title, text in parts.items()))
    typer.echo(f"Wrote {file}, and sent nothing.")
    typer.echo("Secrets are removed, names and addresses are not: read it before you share it.")


def _create_file(file: Path, text: str) -> None:
    """Write all of it or nothing: a part would look like a report, and block the next attempt."""
    file.touch(mode=0o600, exist_ok=False)
    try:
        with naming_path(file):
            file.write_text(text, encoding="utf-8", errors="replace")
    except BaseException:
        file.unlink()
        raise


def _collect(path: Path, environment: Environment | ExistingSite) -> Iterator[tuple[str, str]]:
    """The title and the text of each part."""
    yield "version of haproof", f"{read_software_version(TREE)}\n{platform.platform()}"
    # Not the file's own text: a comment may hold a password.
    settings = hide_settings(read_settings(path), Redactor.of(environment))
    yield f"settings of {path.name}", json.dumps(settings, indent=1, ensure_ascii=False, default=str)
    if isinstance(environment, ExistingSite):
        yield from _collect_site(path, environment)
    else:
        yield from _collect_target(path, environment)


def _collect_last_run(name: str) -> Iterator[tuple[str, str]]:
    folders = [folder for out in (OUT, NIGHTS_OUT) for folder in (out / name).glob("[0-9]*Z*")]
    for folder in sorted(folders, key=lambda folder: folder.name)[-1:]:
        for result in (file for kind in RESULTS for file in sorted(folder.rglob(kind))):
            yield f"last test run: {result}", _read(result)
        logs = sorted(folder.glob("logs/*.txt"))
        yield f"last test run: logs in {folder}", "\n".join(f"--- {log.name}\n{_read(log)}" for log in logs)


def _collect_site(path: Path, site: ExistingSite) -> Iterator[tuple[str, str]]:
    """What its cluster shows now, or else what the last run has found."""
    yield from _collect_last_run(site.name)
    try:
        facts = open_site(str(path), start=False).facts
    except EXPECTED_ERRORS as error:
        yield UNREADABLE, str(error)
        with suppress(OSError):  # the state folder may be the cause
            if known := recall_site(site):
                yield "parts of the site at the last run", known.facts.model_dump_json(indent=1)
    else:
        yield "parts of the site", facts.model_dump_json(indent=1)


def _collect_target(path: Path, environment: Environment) -> Iterator[tuple[str, str]]:
    yield "last build", _attempt(lambda: _read(find_log(path)))
    yield from _collect_last_run(environment.name)
    try:
        session = replace(open_session(str(path), start=False), limit_s=LIMIT_S, read_only=True)
        vms = session.hypervisor.vms()
    except EXPECTED_ERRORS as error:
        yield UNREADABLE, str(error)
        return
    tagged = {vmid: vm.status for vmid, vm in vms.items() if session.environment.tag in vm.tags}
    states = {machine: tagged.get(machine.vmid, "missing") for machine in environment.machines}
    running = [machine for machine, state in states.items() if state == "running"]
    yield "states of machines", "\n".join(f"{machine.name}: {state}" for machine, state in states.items())
    yield "versions of the target", _attempt(partial(_read_versions, session, is_whole=len(running) == len(states)))
    yield "plan", _plan(session)
    with ThreadPoolExecutor() as pool:
        texts = pool.map(_attempt, (partial(_read_errors, session, machine) for machine in running))
        yield from zip((f"recent errors of {machine.name}" for machine in running), texts, strict=True)


def _attempt(read: Callable[[], str]) -> str:
    try:
        return read()
    except EXPECTED_ERRORS as error:
        return str(error)
    except Exception:  # noqa: BLE001 - a crash may be what the report is about
        return traceback.format_exc()


def _read(file: Path) -> str:
    return _attempt(partial(file.read_text, encoding="utf-8", errors="replace")) if file.exists() else ""


def _read_versions(session: Session, *, is_whole: bool) -> str:
    """The addresses of machines that do not run may be those of others, so only the hypervisor is asked then."""
    components = list_components(session) if is_whole else {"Proxmox VE API": session.hypervisor.version}
    return "\n".join(f"{name}: {read_version(read)}" for name, read in components.items())


def _plan(session: Session) -> str:
    def plan() -> str:
        with session.locked("planning", writes=False):
            return f"changes: {session.build(ProgressPrinter(Console(file=output), plan=True), plan=True).changed}"

    with redirect_stderr(StringIO()) as output:
        end = _attempt(plan)
    return output.getvalue() + end


def _read_errors(session: Session, machine: Machine) -> str:
    done = session.shell.run(machine, read_script(__file__, "recent_errors.sh"))
    return done.stdout + done.stderr


def _shorten(text: str) -> str:
    """Call it after secrets are removed: half of one would not be recognised."""
    return text if len(text) <= PART_MAX else f"{text[: PART_MAX // 2]}\n(shortened)\n{text[-PART_MAX // 2 :]}"
