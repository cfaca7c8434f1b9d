"""Decompresses a layer for containerd 1.6, and ends only when its files are on disk: `unpack.py FOLDER`.

That version cannot sync what it unpacks. It reads the output of a stream processor to its end before it records the
layer (diff/apply/apply.go), and reads the end of an archive only after it has written the last file.

It runs on the node, with the standard library only.
"""

import fcntl
import select
import subprocess
import sys
import termios

PAUSE_MS = 5
NO_BYTES = bytes(4)


def main() -> None:
    """Raises CalledProcessError. zstd also reads gzip, and copies what is not compressed."""
    subprocess.run(["zstd", "--decompress", "--stdout", "--force", "--quiet"], check=True)
    closed = select.poll()
    closed.register(sys.stdout, select.POLLERR)
    while fcntl.ioctl(sys.stdout, termios.FIONREAD, NO_BYTES) != NO_BYTES:
        if closed.poll(PAUSE_MS):
            return
    subprocess.run(["sync", "--file-system", sys.argv[1]], check=True)


if __name__ == "__main__":
    main()
