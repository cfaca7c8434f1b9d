"""Files about each target, on the runner.

All files can be recreated, except the files about injected faults: the journal, and the healer's report.
"""

import hashlib
import json
import os
import re
import shutil
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from fcntl import LOCK_EX, LOCK_NB, flock
from pathlib import Path

from common.errors import ActionFailed, CommandError
from common.folders import find_user_folder
from common.formats import FORMAT, explain_newer
from common.interrupts import repeating_lost_interrupts


def base() -> Path:
    """The folder with the state of all targets."""
    return find_user_folder("STATE") / "haproof"


class EnvironmentLocked(CommandError):
    """Another run has locked the environment; the message names that run."""


class StateTooNew(ActionFailed):
    """A later version of haproof has used the state folder."""


@dataclass(frozen=True)
class LockHolder:
    """The process that has locked an environment: working directory, activity, and start of the lock (ISO 8601).

    `owner` is the user and host of the process. `lock_file` identifies the locked file in the process's state folder.
    """

    pid: int
    folder: str
    doing: str
    started: str
    owner: str = ""
    lock_file: str = ""

    def __str__(self) -> str:
        return f"{self.doing} (process {self.pid} of {self.owner} in {self.folder}, since {self.started})"


@dataclass(frozen=True)
class State:
    """The folder of one target under the XDG state folder, named by the target's id."""

    folder: Path

    @classmethod
    def of(cls, identity: str, *, former: str | None = None) -> "State":
        """The state of the target with this id; creates the folder, which only this user can read.

        `former`: the folder's name in an earlier version; the old files are copied over. Raises StateTooNew.
        """
        folder = base() / identity
        if former and not folder.exists() and (base() / former).is_dir():
            shutil.copytree(base() / former, folder)
        folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        marker = folder / "format"
        version = marker.read_text(errors="replace").strip() if marker.is_file() else ""
        if why := explain_newer(version):
            raise StateTooNew(f"{folder} cannot be read: {why}")
        if version != str(FORMAT):
            with suppress(OSError):  # faults must heal on a full disk too
                marker.write_text(f"{FORMAT}\n")
        return cls(folder)

    @staticmethod
    def identity_at(place: str) -> str:
        """The last known id of the target at `place` (see `identity.hash_placement`); empty if there is none."""
        file = base() / "places" / place
        identity = file.read_text(errors="replace").strip() if file.is_file() else ""
        return identity if re.fullmatch(r"[\w-]{1,64}", identity) else ""  # the file may be damaged

    @staticmethod
    def keep_identity(place: str, identity: str) -> None:
        """Save the id for `identity_at`; an empty `identity` clears the saved id."""
        file = base() / "places" / place
        file.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        file.write_text(identity)

    def remove(self) -> None:
        """Delete the folder."""
        shutil.rmtree(self.folder)

    @property
    def known_hosts(self) -> Path:
        """Host keys, pinned at the first connection."""
        return self.folder / "known_hosts"

    @property
    def package_keys(self) -> Path:
        """The accepted key of each apt source by URL, pinned at the first build."""
        return self.folder / "package-keys.json"

    @property
    def manifests(self) -> Path:
        """The folder with the pinned manifests, each named by its SHA-256."""
        return self.folder / "manifests"

    @property
    def kubeconfig(self) -> Path:
        """The administrator's kubeconfig, for haproof and for kubectl."""
        return self.folder / "kubeconfig"

    @property
    def service_token(self) -> Path:
        """The service token with which tests pass Cloudflare Access."""
        return self.folder / "service-token.json"

    @property
    def journal_file(self) -> Path:
        """The faults that are injected at the moment (see `chaos.faults.journal`)."""
        return self.folder / "broken.json"

    @property
    def heal_report(self) -> Path:
        """Faults that the healer undid after a drill's process had died; `haproof heal` reports them."""
        return self.folder / "healed.txt"

    @property
    def durations(self) -> Path:
        """The last durations of builds and drills (see `common.estimate`)."""
        return self.folder / "durations.json"

    @contextmanager
    def locked(self, doing: str) -> Iterator[LockHolder]:
        """Lock the target against other runs that use this folder; raises EnvironmentLocked, which names such a run.

        `Session.locked` also locks the target against other users and computers. See also `repeating_lost_interrupts`.
        """
        self.folder.mkdir(parents=True, exist_ok=True, mode=0o700)  # the folder may have been deleted meanwhile
        with (self.folder / "lock").open("a+") as lock:
            try:
                flock(lock, LOCK_EX | LOCK_NB)
            except BlockingIOError:
                raise EnvironmentLocked(
                    f"this environment is in use by {self.holder() or 'another run'}; wait until it ends"
                ) from None
            lock.truncate(0)
            started = datetime.now(UTC).isoformat(timespec="seconds")
            owner = describe_user()
            holder = LockHolder(os.getpid(), str(Path.cwd()), doing, started, owner, _identify_open_file(lock.fileno()))
            json.dump(asdict(holder), lock)
            lock.flush()
            with repeating_lost_interrupts():
                yield holder

    def holder(self) -> LockHolder | None:
        """The run that has locked the environment, read without taking the lock."""
        file = self.folder / "lock"
        try:
            inode, text = file.stat().st_ino, file.read_text()
        except FileNotFoundError:
            return None
        # As in proc(5): "1: FLOCK ADVISORY WRITE PID MAJOR:MINOR:INODE START END".
        locks = [line.split() for line in Path("/proc/locks").read_text().splitlines()]
        locked = any(words[1] == "FLOCK" and words[5].endswith(f":{inode}") for words in locks if len(words) == 8)
        return LockHolder(**json.loads(text)) if locked and text else None


def describe_user() -> str:
    """The user and the host of this process, as USER@HOST."""
    return f"{os.environ.get('USER') or os.getuid()}@{socket.gethostname()}"


def hash_with_boot_id(text: str) -> str:
    """A short digest that differs on another computer, and after a reboot of this computer."""
    boot = Path("/proc/sys/kernel/random/boot_id").read_text()
    return hashlib.sha256(f"{boot}{text}".encode()).hexdigest()[:12]


def _identify_open_file(descriptor: int) -> str:
    """An id of an open file that no file on another computer has; the id changes when this computer reboots."""
    file = os.fstat(descriptor)
    return hash_with_boot_id(f"{file.st_dev}:{file.st_ino}")
