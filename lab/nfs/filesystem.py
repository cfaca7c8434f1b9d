"""The FUSE file system: maps the kernel's paths to NFS handles."""

import errno
import os
import stat
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, TypeVar

import fusepy  # Debian's name for the module

from .permissions import require_access
from .protocol import BLOCK, CHARACTER, ENCODING, FIFO, MODE_OF, SOCKET, Attributes, Changes, Node, Server
from .rpc import Caller, RpcRejected, ServerUnreachable

Result = TypeVar("Result")

UTIME_NOW, UTIME_OMIT = (1 << 30) - 1, (1 << 30) - 2
KEPT_S = 10.0  # how long a name's handle is cached: no longer than the kernel caches names
GROUPS_KEPT_S = 5.0
CACHED_MAX = 100_000  # files
PENDING_MAX = 16 << 20  # uncommitted bytes of a file; more trigger a commit
NEEDED_TO_OPEN = {os.O_RDONLY: os.R_OK, os.O_WRONLY: os.W_OK, os.O_RDWR: os.R_OK | os.W_OK}
KIND_OF = {stat.S_IFIFO: FIFO, stat.S_IFSOCK: SOCKET, stat.S_IFBLK: BLOCK, stat.S_IFCHR: CHARACTER}

_get_caller = lru_cache(Caller)  # each encodes its credential once


def to_stat(found: Attributes) -> dict[str, int]:
    """Convert attributes for fusepy; times in nanoseconds."""
    return {
        "st_mode": MODE_OF[found.kind] | found.mode & 0o7777,
        "st_ino": found.number,
        "st_nlink": found.links,
        "st_uid": found.uid,
        "st_gid": found.gid,
        "st_rdev": os.makedev(*found.device),
        "st_size": found.size,
        "st_blocks": -(-found.used // 512),
        "st_blksize": 131072,
        "st_atime": found.atime_ns,
        "st_mtime": found.mtime_ns,
        "st_ctime": found.ctime_ns,
    }


def time_to_set(value_ns: int) -> int | None:
    """Convert a time of utimensat for `Changes`: nanoseconds, -1 for now, None for unchanged."""
    return {UTIME_NOW: -1, UTIME_OMIT: None}.get(value_ns, value_ns)


def parse_groups(status: str) -> tuple[int, ...]:
    """The supplementary groups in the text of /proc/PID/status."""
    line = f"\n{status}".partition("\nGroups:")[2].partition("\n")[0]
    return tuple(map(int, line.split()))


@dataclass
class OpenFile:
    """An open file, with the uncommitted writes that the server may still lose, and their verifiers.

    `bypasses_cache`: reads go past the kernel's cache, because the kernel has a wrong size of the file. `failed` is the
    error of a write, which the program has not got yet.
    """

    handle: bytes
    caller: Caller
    bypasses_cache: bool = False
    pending: list[tuple[int, bytes]] = field(default_factory=list)
    verifiers: set[bytes] = field(default_factory=set)
    failed: OSError | None = None
    lock: threading.Lock = field(default_factory=threading.Lock)

    @property
    def pending_bytes(self) -> int:
        """The size of the uncommitted writes."""
        return sum(len(data) for _, data in self.pending)


class NameCache:
    """A cache of the files that names in directories refer to."""

    def __init__(self) -> None:
        self._found: dict[tuple[bytes, str], tuple[float, Node]] = {}
        self._lock = threading.Lock()

    def get(self, parent: bytes, name: str) -> Node | None:
        """The cached file, unless it has expired."""
        until, node = self._found.get((parent, name), (0.0, None))
        return node if time.monotonic() < until else None

    def put(self, parent: bytes, name: str, node: Node) -> None:
        """Cache a file."""
        with self._lock:
            if len(self._found) > CACHED_MAX:
                self._found.clear()
            self._found[parent, name] = (time.monotonic() + KEPT_S, node)

    def drop(self, parent: bytes, name: str) -> None:
        """Remove a name from the cache."""
        with self._lock:
            self._found.pop((parent, name), None)

    def clear(self) -> None:
        """Empty the cache."""
        with self._lock:
            self._found.clear()


class KernelCache:
    """What the kernel has cached: each file's size, and the file's version when its pages were read.

    The kernel caches by path, also after another client has put another file there.
    """

    def __init__(self) -> None:
        self._handles: dict[str, bytes] = {}
        self._sizes: dict[bytes, int] = {}
        self._versions: dict[bytes, tuple[int, int, int]] = {}

    def told(self, path: str, node: Node) -> None:
        """Record the attributes that the kernel has received."""
        if max(len(self._sizes), len(self._handles)) > CACHED_MAX:
            self._sizes.clear()
            self._handles.clear()
        if self._handles.get(path) != node.handle:
            self._versions.pop(node.handle, None)
        self._handles[path] = node.handle
        self._sizes[node.handle] = node.attributes.size

    def wrote(self, handle: bytes, end: int) -> None:
        """Record a write: the kernel now assumes that the file has at least `end` bytes."""
        self._sizes[handle] = max(end, self._sizes.get(handle, 0))

    def has_size(self, path: str, handle: bytes, now: Attributes) -> bool:
        """Whether the kernel's size of the file is current."""
        return self._handles.get(path) == handle and self._sizes.get(handle) == now.size

    def opened(self, handle: bytes, now: Attributes) -> bool:
        """Whether the kernel's cached pages of the file are current."""
        version = (now.size, now.mtime_ns, now.ctime_ns)
        if len(self._versions) > CACHED_MAX:
            self._versions.clear()
        same = self._versions.get(handle) == version
        self._versions[handle] = version
        return same


class FileSystem(fusepy.Operations):  # type: ignore[misc]  # the module has no types
    """The operations of FUSE. Paths are absolute within the mount; every failure is an OSError.

    `sync` is the option of nfs(5): each write waits for the server's disk. With `asks_access`, the server decides who
    may open a file; otherwise the kernel has checked the modes.
    """

    use_ns = True
    flag_utime_omit_ok = 1

    def __init__(self, server: Server, *, sync: bool = False, asks_access: bool = False) -> None:
        self._server = server
        self._asks_access = asks_access
        self._sync = sync
        self._names = NameCache()
        self._cached = KernelCache()
        self._open: dict[int, OpenFile] = {}
        self._next = 0
        self._lock = threading.Lock()
        self._callers: dict[int, tuple[float, Caller]] = {}
        self._repeated: set[tuple[int, str]] = set()  # the thread and the path of each `open` that the kernel repeats

    def __call__(self, operation: str, *arguments: Any) -> Any:
        """Run an operation; errors without an errno become EIO."""
        try:
            return getattr(self, operation)(*arguments)
        except (ServerUnreachable, RpcRejected, ValueError) as error:
            raise OSError(errno.EIO, str(error)) from error

    # -- callers and paths

    def _caller(self) -> Caller:
        uid, gid, pid = fusepy.fuse_get_context()
        now_s = time.monotonic()
        until_s, caller = self._callers.get(pid, (0.0, None))
        if caller is None or until_s < now_s or (caller.uid, caller.gid) != (uid, gid):
            try:
                with open(f"/proc/{pid}/status", "rb", buffering=0) as status:
                    groups = parse_groups(status.read().decode(ENCODING))
            except OSError:
                groups = ()  # the kernel itself, or a process that has exited
            if len(self._callers) > 1000:
                self._callers.clear()
            caller = _get_caller(uid, gid, groups)
            self._callers[pid] = (now_s + GROUPS_KEPT_S, caller)
        return caller

    def _at(self, path: str, caller: Caller, *, fresh: bool = False) -> Node:
        """The file at `path`; with `fresh`, its attributes are read again."""
        handle, node = self._server.root, None
        words = path.strip("/").split("/") if path != "/" else []
        for index, word in enumerate(words):
            node = None if fresh and index == len(words) - 1 else self._names.get(handle, word)
            if node is None:
                try:
                    node = self._server.lookup(handle, word, caller)
                except OSError:
                    self._names.drop(handle, word)
                    raise
                self._names.put(handle, word, node)
            handle = node.handle
        return node or Node(handle, self._server.attributes(handle, caller))

    def _with(self, path: str, work: Callable[[Node], Result], caller: Caller) -> Result:
        """Call `work` with the file at `path`; retries once when a cached name refers to a deleted file."""
        try:
            return work(self._at(path, caller))
        except OSError as error:
            if error.errno != errno.ESTALE:
                raise
        self._names.clear()
        return work(self._at(path, caller))

    def _in(self, path: str, work: Callable[[bytes, str], Result], caller: Caller) -> Result:
        """Call `work` with the parent directory of `path`, and the name in it."""
        folder, _, name = path.rstrip("/").rpartition("/")
        return self._with(folder or "/", lambda node: work(node.handle, name), caller)

    def _made(self, path: str, make: Callable[[bytes, str], Node], caller: Caller) -> Node:
        def made(parent: bytes, name: str) -> Node:
            node = make(parent, name)
            self._names.put(parent, name, node)
            return node

        return self._in(path, made, caller)

    def _gone(self, path: str, remove: Callable[[bytes, str], None], caller: Caller) -> None:
        def gone(parent: bytes, name: str) -> None:
            self._names.drop(parent, name)
            remove(parent, name)

        self._in(path, gone, caller)

    # -- attributes

    def getattr(self, path: str | None, fi: Any = None) -> dict[str, int]:
        """Read the attributes from the server each time: the kernel has its own cache."""
        caller, path = self._caller(), path or "/"
        if fi is not None and (opened := self._open.get(fi.fh)):
            return self._told(path, Node(opened.handle, self._server.attributes(opened.handle, caller)))
        try:
            return self._told(path, self._at(path, caller, fresh=True))
        except OSError as error:
            if error.errno != errno.ESTALE:
                raise
        self._names.clear()
        return self._told(path, self._at(path, caller, fresh=True))

    def _told(self, path: str, node: Node) -> dict[str, int]:
        self._cached.told(path, node)
        return to_stat(node.attributes)

    def access(self, path: str, amode: int) -> None:
        """Ask the server; the kernel calls this only if it does not check the modes itself."""
        caller = self._caller()
        self._with(path, lambda node: require_access(self._server, node, amode, caller), caller)

    def _change(self, path: str, changes: Changes) -> None:
        caller = self._caller()
        self._with(path, lambda node: self._server.change(node.handle, changes, caller), caller)

    def chmod(self, path: str, mode: int) -> None:
        """Set the permission bits."""
        self._change(path, Changes(mode=stat.S_IMODE(mode)))

    def chown(self, path: str, uid: int, gid: int) -> None:
        """Set user and group; -1 leaves one unchanged."""
        self._change(path, Changes(uid=None if uid == -1 else uid, gid=None if gid == -1 else gid))

    def truncate(self, path: str, length: int, fi: Any = None) -> None:
        """Set the size; an open file keeps the permissions that it was opened with."""
        opened = self._open.get(fi.fh) if fi is not None else None
        if opened:
            self._server.change(opened.handle, Changes(size=length), opened.caller)
        else:
            self._change(path, Changes(size=length))

    def utimens(self, path: str, times: tuple[int, int] | None = None) -> None:
        """Set the times, to the nanosecond."""
        atime_ns, mtime_ns = times or (UTIME_NOW, UTIME_NOW)
        self._change(path, Changes(atime_ns=time_to_set(atime_ns), mtime_ns=time_to_set(mtime_ns)))

    def readlink(self, path: str) -> str:
        """The target of a symbolic link."""
        caller = self._caller()
        return self._with(path, lambda node: self._server.read_link(node.handle, caller), caller)

    def statfs(self, path: str) -> dict[str, int]:
        """Size and free space of the export."""
        space, block = self._server.space(self._caller()), 4096
        return {
            "f_bsize": block,
            "f_frsize": block,
            "f_blocks": space.total // block,
            "f_bfree": space.free // block,
            "f_bavail": space.available // block,
            "f_files": space.files,
            "f_ffree": space.files_free,
            "f_favail": space.files_available,
            "f_namemax": 255,
        }

    def getxattr(self, path: str, name: str, position: int = 0) -> bytes:
        """Not supported by NFS version 3. After ENOSYS, the kernel does not call this again."""
        raise OSError(errno.ENOSYS, "no extended attributes")

    # -- directories

    def readdir(self, path: str, fh: int) -> Iterator[tuple[str, dict[str, int] | None, int]]:
        """The names in a directory with their attributes; their files are cached."""
        caller = self._caller()
        folder = self._at(path, caller)
        for name, node in self._server.entries(folder.handle, caller):
            if node and name not in (".", ".."):
                self._names.put(folder.handle, name, node)
            yield name, to_stat(node.attributes) if node else None, 0

    def mkdir(self, path: str, mode: int) -> None:
        """Create a directory."""
        caller, changes = self._caller(), Changes(mode=stat.S_IMODE(mode))
        self._made(path, lambda parent, name: self._server.make_directory(parent, name, changes, caller), caller)

    def mknod(self, path: str, mode: int, device: int) -> None:
        """Create a FIFO, a socket, a device, or an empty file."""
        caller, changes, kind = self._caller(), Changes(mode=stat.S_IMODE(mode)), KIND_OF.get(stat.S_IFMT(mode))

        def make(parent: bytes, name: str) -> Node:
            if kind is None:
                return self._server.create(parent, name, changes, caller, exclusive=True)
            numbers = (os.major(device), os.minor(device))
            return self._server.make_special(parent, name, kind, numbers, changes, caller)

        self._made(path, make, caller)

    def symlink(self, path: str, target: str) -> None:
        """Create a symbolic link at `path`."""
        caller, changes = self._caller(), Changes(mode=0o777)
        self._made(path, lambda parent, name: self._server.make_link(parent, name, target, changes, caller), caller)

    def link(self, path: str, existing: str) -> None:
        """Give the file `existing` the name `path` as well."""
        caller = self._caller()
        node = self._at(existing, caller)
        self._in(path, lambda parent, name: self._server.link(node.handle, parent, name, caller), caller)

    def unlink(self, path: str) -> None:
        """Remove a file that is not a directory."""
        caller = self._caller()
        self._gone(path, lambda parent, name: self._server.remove(parent, name, caller), caller)

    def rmdir(self, path: str) -> None:
        """Remove an empty directory."""
        caller = self._caller()
        self._gone(path, lambda parent, name: self._server.remove_directory(parent, name, caller), caller)

    def rename(self, old: str, new: str) -> None:
        """Rename a file; an existing target is replaced."""
        caller = self._caller()

        def rename(parent: bytes, name: str, new_parent: bytes, new_name: str) -> None:
            self._names.drop(parent, name)
            self._names.drop(new_parent, new_name)
            self._server.rename(parent, name, new_parent, new_name, caller)

        self._in(old, lambda p, n: self._in(new, lambda q, m: rename(p, n, q, m), caller), caller)

    # -- file content

    def _opened(self, handle: bytes, caller: Caller, fi: Any, *, bypasses_cache: bool = False) -> None:
        with self._lock:
            self._next += 1
            fi.fh = self._next
            self._open[fi.fh] = OpenFile(handle, caller, bypasses_cache)

    def open(self, path: str, fi: Any) -> None:
        """Open a file with its current content (close-to-open).

        FUSE's reply cannot correct the kernel's size of the file, or tell it that the name is gone. After ESTALE, the
        kernel looks the path up again and repeats the call. If the size is wrong again, its cache is bypassed.
        """
        caller, attempt = self._caller(), (fusepy.fuse_get_context()[2], path)
        is_repeated = attempt in self._repeated
        self._repeated.discard(attempt)

        def opened(node: Node) -> bool:
            if self._asks_access:
                require_access(self._server, node, NEEDED_TO_OPEN[fi.flags & os.O_ACCMODE], caller)
            now = self._server.attributes(node.handle, caller)
            sized = self._cached.has_size(path, node.handle, now)
            if not sized and not is_repeated:
                self._repeated.add(attempt)
                return False
            same = self._cached.opened(node.handle, now)
            fi.keep_cache, fi.direct_io = int(sized and same), int(not sized)
            self._opened(node.handle, caller, fi, bypasses_cache=not sized)
            return True

        with suppress(FileNotFoundError):
            if self._with(path, opened, caller):
                return
        raise OSError(errno.ESTALE, "the kernel's cache is out of date")

    def create(self, path: str, mode: int, fi: Any) -> None:
        """Create and open a file; with O_EXCL, it must not exist yet."""
        caller, exclusive = self._caller(), bool(fi.flags & os.O_EXCL)
        changes = Changes(mode=stat.S_IMODE(mode))
        node = self._made(
            path, lambda parent, name: self._server.create(parent, name, changes, caller, exclusive=exclusive), caller
        )
        self._opened(node.handle, caller, fi)

    def read(self, path: str | None, size: int, offset: int, fi: Any) -> bytes:
        """Read up to `size` bytes of an open file."""
        opened = self._open[fi.fh]
        return self._server.read(opened.handle, offset, size, opened.caller)

    def write(self, path: str | None, data: bytes, offset: int, fi: Any) -> int:
        """Send data to the server, and keep it until the server has committed it to disk.

        Linux's own client sends it later: without `sync`, a program learns only at the close that the disk is full.
        """
        opened = self._open[fi.fh]
        with opened.lock:
            self._cached.wrote(opened.handle, offset + len(data))
            if opened.bypasses_cache and fi.flags & os.O_APPEND:
                offset = self._server.attributes(opened.handle, opened.caller).size
            if self._sync:
                self._server.write(opened.handle, offset, data, opened.caller, sync=True)
                return len(data)
            try:
                opened.verifiers.add(self._server.write(opened.handle, offset, data, opened.caller))
            except OSError as error:
                opened.failed = error
                return len(data)
            opened.pending.append((offset, data))
            if opened.pending_bytes > PENDING_MAX:
                self._commit(opened)
        return len(data)

    def _commit(self, opened: OpenFile) -> None:
        """Commit all writes to the server's disk; repeats those that a restarted server has lost."""
        while opened.pending:
            committed = self._server.commit(opened.handle, opened.caller)
            if opened.verifiers == {committed}:
                opened.pending.clear()
                opened.verifiers.clear()
                return
            opened.verifiers = {
                self._server.write(opened.handle, offset, data, opened.caller) for offset, data in opened.pending
            }

    def fsync(self, path: str | None, datasync: int, fi: Any) -> None:
        """Commit all writes to the server's disk; raises the error of a write that failed."""
        opened = self._open[fi.fh]
        with opened.lock:
            self._commit(opened)
            failed, opened.failed = opened.failed, None
            if failed:
                raise failed

    def flush(self, path: str | None, fi: Any) -> None:
        """Commit at every close, so that every client that opens the file afterwards reads what was written."""
        self.fsync(path, 0, fi)

    def release(self, path: str | None, fi: Any) -> None:
        """Forget the file after its last close."""
        with self._lock:
            self._open.pop(fi.fh, None)
