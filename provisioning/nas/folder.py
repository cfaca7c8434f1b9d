"""Creates haproof's folder on a NAS, and tests it as WordPress will use it. Nothing outside of it is touched."""

import logging
import shlex
from contextlib import suppress
from dataclasses import dataclass, replace
from posixpath import basename

from clients.ssh import Shell
from common.errors import ActionFailed
from common.parallel import in_parallel
from common.scripts import read_script
from environments.model import Machine
from environments.roles import Role
from provisioning.nas.jobs import AS_SITE, RESERVE_BYTES, on_files
from provisioning.nas.mounts import DEFINE_PROBLEM, ExportUnfit, run_mounted
from provisioning.nas.place import MARKER, SITE, WRITE_OPTIONS, Place

LOG = logging.getLogger(__name__)
TIMEOUT_S = 180
SCRATCH = "test"
NOTE = "haproof keeps the files of a WordPress site in this folder. Its target has the id on the first line."
USE_FILES = read_script(__file__, "use-files.sh")
READ_FILE = 'test "$(cat b)" = written || problem read; echo more >> more || problem write'
# On two workers at the same time.
AWAIT = "for _ in $(seq 150); do test ! -e {} || break; sleep 0.2; done"
HOLD_LOCK = f"exec 9>> b; flock 9; touch held; {AWAIT.format('tried')}"
TRY_LOCK = f"{AWAIT.format('held')}; ! flock --nonblock 9 9>> b || echo unshared; touch tried"


def as_site(script: str) -> str:
    """The command that runs a script as the user of WordPress; it may call `problem`."""
    return f"{AS_SITE} sh -euc {shlex.quote(f'umask 022; {DEFINE_PROBLEM}; {script}')}"


def require_marker(folder: str, place: Place, identity: str) -> str:
    """The command that fails unless the mounted `folder` belongs to the target."""
    refusal = shlex.quote(f"{place.parent} has no {MARKER} of this target, so it was left alone")
    return f'test "$({AS_SITE} head -n 1 {folder}/{MARKER})" = {identity} || {{ echo {refusal} >&2; exit 1; }}'


def require_room(shell: Shell, server: Machine, size_bytes: int) -> None:
    """Raise ActionFailed unless the mounted NAS can take so much more, and keeps a reserve for its other files."""
    nfs = shell.environment.nfs
    blocks, block_bytes = map(int, shell.check(server, on_files(f"stat -f -c '%a %S' {nfs.export}")).split())
    free_mib, needed_mib = blocks * block_bytes >> 20, (size_bytes * 11 // 10 + RESERVE_BYTES) >> 20
    if free_mib < needed_mib:
        raise ActionFailed(
            f"{nfs.server}:{nfs.path} has {free_mib} MiB free; the files and a reserve need {needed_mib} MiB"
        )


@dataclass(frozen=True)
class NasFolder:
    """The folder of `place`. Methods raise ActionFailed."""

    shell: Shell
    place: Place

    @property
    def _name(self) -> str:
        return basename(self.place.parent.path)

    def _run_in_folder(self, script: str) -> None:
        """As the site's user; root may not be able to enter the export."""
        environment, folder = self.shell.environment, f"export/{self._name}"
        commands = f"{require_marker(folder, self.place, environment.identity)}\n{as_site(f'cd {folder}; {script}')}"
        self._run_on_server(commands)

    def _run_on_server(self, script: str) -> None:
        server = self.shell.environment.with_role(Role.NFS)[0]
        run_mounted(self.shell, server, {"export": self.place.parent.parent}, script, timeout_s=TIMEOUT_S)

    def create(self) -> None:
        """Create it with an empty site, unless an interrupted build has."""
        folder, text = f"export/{self._name}", shlex.quote(f"{self.shell.environment.identity}\n{NOTE}")
        mark = f"test -s {folder}/{MARKER} || echo {text} > {folder}/{MARKER}"
        self._run_on_server(as_site(f"mkdir -p {folder}/{SITE} && {{ {mark}; }} || problem write"))

    def require_marked(self) -> None:
        """It must have the marker of this target."""
        self._run_in_folder("true")

    def discard(self) -> None:
        """Delete it if its site is empty, and if the NAS responds."""
        with suppress(ActionFailed):
            self._run_in_folder(f"rmdir {SITE}; rm -rf {SCRATCH} {MARKER}; cd ..; rmdir {self._name}")

    def test(self) -> None:
        """Use a scratch folder from all workers, with the options of the site's volume; raises ExportUnfit."""
        first, *others = self.shell.environment.with_role(Role.WORKER)
        self._run_in_folder(f"rm -rf {SCRATCH}; mkdir {SCRATCH} && : > {SCRATCH}/first || problem write")
        try:
            self._run_on_worker(first, USE_FILES)
            in_parallel(others, lambda worker: self._run_on_worker(worker, READ_FILE))
            if others:
                self._test_locks(first, others[0])
        finally:
            with suppress(ActionFailed):  # the next test deletes it
                self._run_in_folder(f"rm -rf {SCRATCH}")

    def _test_locks(self, holder: Machine, other: Machine) -> None:
        outputs: list[str] = []
        scripts = {holder: HOLD_LOCK, other: TRY_LOCK}
        in_parallel(list(scripts), lambda worker: outputs.append(self._run_on_worker(worker, scripts[worker])))
        if "unshared" in "".join(outputs):
            LOG.warning("file locks on the NAS do not exclude other workers; WordPress needs none, but a plugin may")

    def _run_on_worker(self, worker: Machine, script: str) -> str:
        scratch = replace(self.place, path=f"{self.place.parent.path}/{SCRATCH}")
        commands = f"cd {SCRATCH} || problem root\n{as_site(script)}"
        try:
            return run_mounted(self.shell, worker, {SCRATCH: scratch}, commands, *WRITE_OPTIONS, timeout_s=TIMEOUT_S)
        except ExportUnfit as error:
            if error.problem != "denied":
                raise
            run_mounted(self.shell, worker, {"export": scratch.parent.parent}, "true", timeout_s=TIMEOUT_S)
            raise ExportUnfit("subfolder", scratch.server, worker, error.output) from error
