"""The file system as libfuse calls it. Most of this client's CPU time is the cost of these calls themselves."""

import ctypes
import threading
from functools import partial
from typing import Any

from .filesystem import FileSystem
from .protocol import Server
from .queries import SharedQueries

# fusepy has defaults for these that do nothing. Without them, libfuse responds by itself.
UNUSED = ("opendir", "releasedir", "fsyncdir")
# Each write has reached the server's disk. The kernel stops sending an operation that a file system does not have.
UNUSED_WITH_SYNC = ("flush", "fsync")
READING = frozenset({"access", "getattr", "open", "read", "readdir", "readlink", "release", "statfs"})


class _ThreadState(threading.local):
    """Keeps Python's state of each thread of libfuse, which ctypes would allocate and free in every call.

    The state outlives its thread. libfuse ends threads only while more than ten are idle, as after an outage.
    """

    is_kept = False

    def keep(self) -> None:
        if not self.is_kept:
            ctypes.pythonapi.PyGILState_Ensure()
            self.is_kept = True


class MountedFileSystem(FileSystem):
    """A `FileSystem` without the operations that have nothing to do, and without repeated questions."""

    def __init__(self, server: Server, *, sync: bool = False, asks_access: bool = False) -> None:
        super().__init__(server, sync=sync, asks_access=asks_access)
        self._thread_state = _ThreadState()
        self._attributes = SharedQueries[dict[str, int]]()
        for operation in UNUSED + (UNUSED_WITH_SYNC if sync else ()):
            setattr(self, operation, None)

    def __call__(self, operation: str, *arguments: Any) -> Any:
        """Run an operation in a thread of libfuse."""
        self._thread_state.keep()
        try:
            return super().__call__(operation, *arguments)
        finally:
            if operation not in READING:
                self._attributes.outdate()

    def getattr(self, path: str | None, fi: Any = None) -> dict[str, int]:
        """The kernel asks once for each process that finds a name expired, and a busy Apache has dozens in step."""
        query = partial(super().getattr, path, fi)
        return self._attributes.ask(path, query) if path and fi is None else query()
