"""The systemd units that start nights."""

import getpass
import os
import re
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from common.folders import find_user_folder
from environments.target import Target
from nightly import NightError
from nightly.jobs import TEMPLATES, list_variables, spell_permission

TREE = Path(__file__).parents[1]
SYSTEM_UNITS = Path("/etc/systemd/system")
KEPT_VARIABLES = ("XDG_STATE_HOME", "XDG_DATA_HOME", "XDG_CACHE_HOME")  # else a night would have a history of its own
SUFFIXES = ("night", "send", "heal")  # of the units


def escape(value: object) -> str:
    """A value in which systemd replaces nothing; raises NightError for a line break, which no unit can have."""
    if not str(value).isprintable():
        raise NightError(f"systemd cannot use {value!r}: it has a control character")
    return str(value).replace("%", "%%")


def quote(value: str) -> str:
    """One word of a unit's setting; raises NightError."""
    return escape(value if re.fullmatch(r"[\w/.=-]+", value) else '"' + re.sub(r'(["\\])', r"\\\1", value) + '"')


TEMPLATES.filters |= {"literal": escape, "quote": quote}


@dataclass(frozen=True)
class Job:
    """A service with its timer. `success` has the exit codes besides 0 that are no failure of the service."""

    description: str
    command: tuple[str, ...]
    schedule: tuple[str, ...]
    success: str = ""
    uptime_s: int = 0  # it waits until the computer has run for so long


@dataclass(frozen=True)
class Schedule:
    """The nights of an environment, which is `env` on the command line; `chaos` permits drills.

    With `for_user`, the units are those of the user's own systemd.
    """

    environment: Target
    env: str
    chaos: str = ""
    for_user: bool = False

    @property
    def folder(self) -> Path:
        """Where the units belong."""
        return find_user_folder("CONFIG") / "systemd/user" if self.for_user else SYSTEM_UNITS

    @property
    def secrets_file(self) -> Path:
        """The file with the variables that the environment's secrets refer to."""
        return find_user_folder("CONFIG") / "haproof" / f"{self.environment.name}.env"

    def render_units(self) -> dict[str, str]:
        """The units by name, which run in the current folder; raises NightError."""
        script = Path(sys.executable).with_name("haproof")
        haproof = (str(script),) if TREE.name == "tree" and script.exists() else (sys.executable, "-m", "haproof")
        name, at, env = self.environment.name, self.environment.nightly.at, f"--env={self.env}"
        run = (*haproof, "night", "run", env, *spell_permission(self.chaos))
        jobs = {
            "night": Job(f"Nightly tests of {name}", run, (f"OnCalendar=*-*-* {at}", "Persistent=true"), uptime_s=300),
            "send": Job(f"Undelivered messages about {name}", (*haproof, "night", "send", env), ("OnCalendar=hourly",)),
        }
        if self.chaos:  # exit code 2: a drill is running
            every_minute = ("OnBootSec=1s", "OnActiveSec=1min", "OnUnitInactiveSec=1min")
            jobs["heal"] = Job(f"Undo faults that a drill left on {name}", (*haproof, "heal", env), every_minute, "2")
        variables = {name: os.environ[name] for name in KEPT_VARIABLES if os.environ.get(name)}
        values = {
            "user": "" if self.for_user else getpass.getuser(),
            "folder": Path.cwd(),
            "variables": variables | ({"PYTHONPATH": str(TREE)} if len(haproof) > 1 else {}),
            "secrets": self.secrets_file,
        }
        return {
            f"haproof-{name}-{suffix}.{kind}": TEMPLATES.get_template(f"unit.{kind}.j2").render(job=job, **values)
            for suffix, job in jobs.items()
            for kind in ("service", "timer")
        }

    def install(self, units: Mapping[str, str]) -> list[str]:
        """Make `units` the only ones of the environment, and start their timers; returns a line for each change.

        Raises NightError and OSError.
        """
        self._systemctl("show-environment")  # before any file is written: is there a systemd?
        self._require_secrets_file(units)
        names = [
            f"haproof-{self.environment.name}-{suffix}.{kind}" for suffix in SUFFIXES for kind in ("timer", "service")
        ]
        changes = []
        for file in (self.folder / name for name in names):
            if file.name in units and not (file.exists() and file.read_text() == units[file.name]):
                self.folder.mkdir(parents=True, exist_ok=True)
                file.write_text(units[file.name])
                changes.append(f"wrote {file}")
            elif file.name not in units and file.exists():
                if file.suffix == ".timer":
                    self._systemctl("disable", "--now", file.name)
                file.unlink()
                changes.append(f"deleted {file}")
        self._systemctl("daemon-reload")
        if timers := [name for name in units if name.endswith(".timer")]:
            self._systemctl("enable", "--now", *timers)
        return changes

    def _require_secrets_file(self, units: Mapping[str, str]) -> None:
        file = self.secrets_file
        defined = re.findall(r"^\s*(\w+)=", file.read_text(), re.MULTILINE) if file.exists() else []
        if units and (missing := [name for name in list_variables(self.environment) if name not in defined]):
            raise NightError(
                f"systemd lacks the variables of your shell, and nothing was changed. Write {', '.join(missing)} "
                f"as NAME=value into {file}, with mode 600; or use file:PATH for these secrets"
            )

    def _systemctl(self, *arguments: str) -> None:
        command = ["systemctl", *(["--user"] if self.for_user else []), *arguments]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode:
            raise NightError(f"`{' '.join(command)}` failed: {' '.join(done.stderr.split())}")
