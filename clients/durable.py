"""Flushes the writes of each build command to the machine's disks, before the next command relies on the data."""

from collections.abc import Iterator
from contextlib import contextmanager

from common.parallel import CHANGING
from common.scripts import read_script

# Local file systems only: a plain `sync` would also wait for an NFS server that is down.
SYNC = r"sync -f / $(findmnt -rn -t ext4,xfs,btrfs -O rw -o FSROOT,TARGET | grep -oP '^/ \K[^\\]*$')"
SYNC_TIMEOUT_S = 300  # for gigabytes on a hard disk; added to the timeout of the command


@contextmanager
def changing() -> Iterator[None]:
    """During the block, `Shell` passes each command of this thread through `make_durable`."""
    token = CHANGING.set(True)
    try:
        yield
    finally:
        CHANGING.reset(token)


def make_durable(script: str) -> str:
    """A script that runs `script`, and succeeds only if the changes are on disk."""
    return f"change() (\n{script}\n)\nflush() {{ {SYNC}; }}\n{read_script(__file__, 'durable.sh')}"
