"""The jobs for GitHub and GitLab: one for nights, and one for a change. They work on a runner that keeps nothing."""

import re
import shlex
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, time
from pathlib import Path

from jinja2 import Environment as Templates
from jinja2 import FileSystemLoader, StrictUndefined
from pydantic import BaseModel

from chaos.drills import RUNS
from environments.secret import SecretRef
from environments.site import KEY
from environments.target import Target
from environments.validation import secret_references
from nightly import JUNIT, OUT, SUMMARY, NightError

CHANGES = Path("out/changes")
ENCRYPTED = Path("out/encrypted")  # the artifact in a repository that is not private
HEAL_TIMEOUT = "270s"  # GitHub gives a cancelled job five more minutes
STEP_END_S = 180  # of them, for a cancelled drill to delete its posts and to release the target's lock
KEPT = ".haproof-state"  # a CI system's cache is no private place, so these archives are encrypted
ARCHIVES = {
    f"{KEPT}/state.gpg": '"${XDG_STATE_HOME:-$HOME/.local/state}"',
    f"{KEPT}/keys.gpg": '"${XDG_DATA_HOME:-$HOME/.local/share}"',
}
# Without an agent, which would outlive the job.
GPG = "--batch --yes --quiet --no-autostart --no-symkey-cache --s2k-count 8388608 --passphrase-fd 0"
TEMPLATES = Templates(
    loader=FileSystemLoader(Path(__file__).with_name("templates")),
    undefined=StrictUndefined,
    trim_blocks=True,
    keep_trailing_newline=True,
)


def list_variables(environment: Target) -> list[str]:
    """The names of the variables that its secrets refer to."""
    references = (str(reference) for _, reference in secret_references(environment))
    return sorted({reference.removeprefix("env:") for reference in references if reference.startswith("env:")})


def spell_permission(chaos: str) -> tuple[str, ...]:
    """The option that permits drills, if `chaos` names a target."""
    return (f"--chaos={chaos}",) if chaos else ()


@dataclass(frozen=True)
class CiJobs:
    """The jobs of an environment, which is `env` on the command line; `chaos` permits drills."""

    environment: Target
    env: str
    chaos: str = ""

    def render_night(self, system: str) -> str:
        """The configuration for the CI system `gitlab` or `github`; raises NightError."""
        script = shlex.join(["haproof", "night", "run", f"--env={self.env}", *spell_permission(self.chaos)])
        return self._render(system, "night", script, OUT / self.environment.name)

    def render_change(self, system: str) -> str:
        """The same for a job that drills, applies the file, drills again, and compares."""
        out, env = CHANGES / self.environment.name, shlex.quote(f"--env={self.env}")
        script = _render_script("change", env=env, chaos=shlex.join(spell_permission(self.chaos)), out=out)
        return self._render(system, "change", script, out)

    def _render(self, system: str, job: str, script: str, out: Path) -> str:
        settings, files = self.environment.nightly, dict(_list_files(self.environment))
        for text in (one for one in (self.env, *files.values()) if not one.isprintable() or "${{" in one):
            raise NightError(f"a CI job cannot use {text!r}: it has a control character, or an expression")
        local = datetime.combine(datetime.now().date(), time.fromisoformat(settings.at)).astimezone()
        heal = shlex.join(["haproof", "heal", f"--env={self.env}"])  # it fails while the drill or its healer runs
        repeat = f"until {heal}; do sleep 5; done"
        limited = ["timeout", HEAL_TIMEOUT, "sh", "-c"]
        log, encrypted = Path(f"{out}.log"), ENCRYPTED / self.environment.name
        shared = {"files": files, "archives": ARCHIVES, "gpg": GPG, "out": out, "log": log, "encrypted": encrypted}
        return TEMPLATES.get_template(f"{system}.yml.j2").render(
            name=self.environment.name,
            job=job,
            change=job == "change",
            prepare=_render_script("prepare", **shared),
            withhold=_render_script("withhold", log=log),
            script=script,
            heal=shlex.join([*limited, repeat]),
            heal_after_step=shlex.join([*limited, f"flock --wait {STEP_END_S} . true; {repeat}"]),
            keep=_render_script("keep", **shared),
            kept=KEPT,
            earlier=" ".join(map(str, (out / JUNIT, out / SUMMARY, log, encrypted))),
            junit=JUNIT,
            summary=out / SUMMARY,
            cron=f"{local.minute} {local.hour} * * *",
            cron_utc=f"{local.astimezone(UTC).minute} {local.astimezone(UTC).hour} * * *",
            secrets=list_variables(self.environment),
            runs=RUNS,
            keep_days=settings.keep_days,
            **shared,
        )


def _render_script(name: str, **values: object) -> str:
    return TEMPLATES.get_template(f"{name}.sh.j2").render(values).rstrip()


def _list_files(value: object, keys: tuple[str, ...] = ()) -> Iterator[tuple[str, str]]:
    """The secrets in files, the certificates and the kubeconfig: a variable for each, and its path for a shell."""
    if isinstance(value, SecretRef):
        path = value.reference.removeprefix("file:") if value.path else ""
    elif isinstance(value, BaseModel | dict):
        for name, inner in dict(value).items():
            yield from _list_files(inner, (*keys, name))
        return
    else:
        path = str(value or "") if keys[-1] in ("ca", KEY) else ""
    if path:
        quoted = f'"$HOME"/{shlex.quote(path[2:])}' if path.startswith("~/") else shlex.quote(path)
        yield re.sub(r"\W", "_", "_".join(("haproof", *keys)), flags=re.ASCII).upper(), quoted
