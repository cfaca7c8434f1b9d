"""The folder with the passwords and the SSH key of a new site."""

import os
import secrets
from dataclasses import dataclass
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

PASSWORD_BYTES = 18  # 24 characters


@dataclass(frozen=True)
class SecretsFolder:
    """Only its owner can read it, and git ignores it. Methods return a `file:` reference, and raise OSError."""

    path: Path

    def store(self, name: str, text: str) -> str:
        """Write a secret."""
        self.path.mkdir(mode=0o700, exist_ok=True)
        (self.path / ".gitignore").write_text("*\n")
        with open(
            self.path / name, "w", encoding="utf-8", opener=lambda path, flags: os.open(path, flags, 0o600)
        ) as file:
            file.write(f"{text.strip()}\n")
        return f"file:{self.path / name}"

    def create_password(self, name: str) -> str:
        """A random password; one that exists stays, since a site may have it."""
        return self._keep_or_store(name, secrets.token_urlsafe(PASSWORD_BYTES))

    def create_ssh_key(self, name: str) -> str:
        """A private key; one that exists stays."""
        key = Ed25519PrivateKey.generate().private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption())
        return self._keep_or_store(name, key.decode())

    def _keep_or_store(self, name: str, text: str) -> str:
        return f"file:{self.path / name}" if (self.path / name).exists() else self.store(name, text)
