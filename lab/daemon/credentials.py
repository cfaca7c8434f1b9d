"""Generates the secrets of the lab's target, which users choose themselves for a real one."""

import secrets
from pathlib import Path

from common.atomic_file import write_bytes

NAMES = (
    "wordpress-db-password",
    "wordpress-admin-password",
    "cloudflare-token",
    "mailbox-token",
    "imap-password",
    "backup-password",
    "bmc-password",
)


def ensure_secrets(state: Path) -> None:
    """Create each missing secret as a file of mode 600 in `state`."""
    state.mkdir(parents=True, exist_ok=True)
    for name in NAMES:
        if not (state / name).exists():
            write_bytes(state / name, secrets.token_urlsafe(24).encode() + b"\n", mode=0o600)
