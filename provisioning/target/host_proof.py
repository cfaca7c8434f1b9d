"""Proof that a new machine is the one that the build created.

SSH trusts the first host key that it sees, so another host at the machine's address could get passwords. An API token
cannot give host keys to a machine, but it can set a password hash by cloud-init. The build sets a random one, and the
machine proves that it knows it. No password has that hash, so nobody can log in with it.
"""

import secrets
import string
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path

from clients.ssh import Shell
from common.errors import ActionFailed
from environments.model import Machine

ALPHABET = f"./{string.ascii_letters}{string.digits}"  # crypt(5)
SALT_LENGTH, DIGEST_LENGTH = 16, 86


@dataclass(frozen=True)
class HostProofs:
    """The hashes of new machines, one file each in `folder`, until the machine has proven that it knows its own."""

    folder: Path

    def _file(self, machine: Machine) -> Path:
        return self.folder / str(machine.vmid)

    def create_hash(self, machine: Machine) -> str:
        """The password hash for a new machine; the same one until `check` succeeds."""
        file = self._file(machine)
        if not file.exists():
            salt, digest = (
                "".join(map(secrets.choice, [ALPHABET] * length)) for length in (SALT_LENGTH, DIGEST_LENGTH)
            )
            self.folder.mkdir(parents=True, exist_ok=True, mode=0o700)
            file.touch(mode=0o600)
            file.write_text(f"$6${salt}${digest}")
        return file.read_text()

    def renew_hash(self, machine: Machine) -> str:
        """Replace the hash of a machine that has not proven its identity yet."""
        self._file(machine).unlink()
        return self.create_hash(machine)

    def is_pending(self, machine: Machine) -> bool:
        """Whether a new machine must still prove its identity."""
        return self._file(machine).exists()

    def check(self, shell: Shell, machine: Machine) -> None:
        """Let a new machine prove its identity, once; raises ActionFailed, and forgets the host key, if it cannot.

        The machine sends a digest of its hash and a random number: an impostor does not see the hash itself.
        """
        if not self.is_pending(machine):
            return
        nonce, user = secrets.token_hex(16), shell.environment.ssh.user
        script = f"{{ getent shadow {user} | cut -d: -f2; echo {nonce}; }} | sha256sum"
        expected = sha256(f"{self.create_hash(machine)}\n{nonce}\n".encode()).hexdigest()
        if shell.check(machine, script).split()[:1] != [expected]:
            shell.forget(machine)
            raise ActionFailed(
                f"the host at {shell.environment.address(machine)} is not the new machine {machine.name}: it does not "
                "know the secret from that machine's cloud-init settings, so it got no password. Find out which host "
                "has this address",
                machine=machine.name,
            )
        self._file(machine).unlink()
