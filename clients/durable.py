"""Flushes the writes of each build command to the machine's disks, before the next command relies on the data."""

from collections.abc import Iterator
from contextlib import contextmanager

from common.parallel import CHANGING

# Local file systems only: a plain `sync` would also wait for an NFS server that is down.
SYNC = r"sync -f / $(findmnt -rn -t ext4,xfs,btrfs -O rw -o FSROOT,TARGET | grep -oP '^/ \K[^\\]*$')"
SYNC_TIMEOUT_S = 300  # for gigabytes on a hard disk; added to the timeout of the command
EX_IOERR = 74


@contextmanager
def changing() -> Iterator[None]:
    """During the block, `Shell` passes each command of this thread through `make_durable`."""
    token = CHANGING.set(True)
    try:
        yield
    finally:
        CHANGING.reset(token)


def make_durable(script: str) -> str:
    """A script that runs `script`, and succeeds only if the changes are on disk.

    The script also syncs twice a second while `script` runs. kubeadm syncs nothing, and lets other nodes depend on
    files written a few seconds before, such as the files of a new etcd member.
    """
    return f"""while sleep 0.5 && kill -0 $$; do {SYNC}; done > /dev/null 2>&1 &
(
{script}
)
code=$?
kill $! 2> /dev/null
{SYNC} || test $code != 0 || code={EX_IOERR}
exit $code"""
