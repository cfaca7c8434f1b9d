"""Runs the steps of copy.sh on the file server."""

import shlex
from dataclasses import dataclass
from pathlib import Path

from clients.ssh import Shell
from common.errors import ActionFailed
from environments.roles import Role
from provisioning.nas.folder import require_marker
from provisioning.nas.jobs import AS_JOB, RESERVE_BYTES
from provisioning.nas.mounts import MOUNTS, run_mounted
from provisioning.nas.place import SITE, Place
from provisioning.nodes.job import SITE_OWNER

SCRIPT = Path(__file__).with_name("copy.sh")
TIMEOUT_S = 24 * 3600


def _create_step(*arguments: str) -> str:
    return shlex.join(["env", f"RESERVE_BYTES={RESERVE_BYTES}", "sh", "-c", SCRIPT.read_text("utf-8"), "-", *arguments])


@dataclass(frozen=True)
class FileCopy:
    """A copy of the site's files; `origin` is only read. Methods raise ActionFailed."""

    shell: Shell
    origin: Place
    destination: Place

    def _run(self, script: str, *, only_origin: bool = False) -> str:
        environment = self.shell.environment
        places = {"from": self.origin} | ({} if only_origin else {"to": self.destination})
        mounts = {name: place for name, place in places.items() if place.is_on_nas}
        checks = [require_marker(name, place, environment.identity) for name, place in mounts.items()]
        folders = {name: place.parent for name, place in mounts.items()}
        server = environment.with_role(Role.NFS)[0]
        return run_mounted(self.shell, server, folders, "\n".join([*checks, script]), timeout_s=TIMEOUT_S)

    @property
    def _directories(self) -> list[str]:
        places = {"from": self.origin, "to": self.destination}
        return [f"{MOUNTS}/{name}/{SITE}" if place.is_on_nas else place.path for name, place in places.items()]

    def _run_step(self, step: str, *arguments: str) -> str:
        return self._run(f"{AS_JOB} {_create_step(step, *self._directories, *arguments)}")

    def require_site(self) -> None:
        """An empty origin is a lost disk or a missing mount, and its copy would hide that."""
        script = f"{AS_JOB} find {self._directories[0]}/ -maxdepth 1 -name wp-config.php || true"
        if not self._run(script, only_origin=True).strip():
            raise ActionFailed(f"{self.origin} has no wp-config.php, so it is not the site; nothing was moved")

    def empty_destination(self, aside: str) -> None:
        """Of the file server's own directory: move what it has to `aside`."""
        path = self.destination.path
        self._run(f"mkdir -p {path}\n{_create_step('set-aside', path, aside)}\nchown {SITE_OWNER}: {path}")

    def copy_live_site(self) -> str:
        """Copy all files, and compare their content; returns the times after which files have changed."""
        if not self.origin.is_on_nas:
            self._run(f"mkdir -p {self.origin.path}")  # a file server that was given up has none
        since = self._run_step("copy", str(self.destination)).strip().splitlines()[-1]
        self._run_step("compare")
        return since

    def finish(self, since: str) -> None:
        """Copy what has changed, and verify the result; the site must be stopped."""
        for step in ("finish", "verify"):
            self._run_step(step, *since.split())
