"""NFS version 3 and its MOUNT protocol (RFC 1813): a method for each procedure that a file system needs."""

import errno
import os
import struct
import threading
from collections.abc import Iterator
from dataclasses import dataclass, replace

from .rpc import Caller, Client
from .xdr import Reader, Writer, encode_opaque

NFS_PORT = 2049
MOUNT, MOUNT_VERSION, MNT = 100005, 3, 1
NFS, NFS_VERSION = 100003, 3
(
    GETATTR, SETATTR, LOOKUP, ACCESS, READLINK, READ, WRITE, CREATE, MKDIR, SYMLINK, MKNOD,
    REMOVE, RMDIR, RENAME, LINK, READDIR, READDIRPLUS, FSSTAT, FSINFO, PATHCONF, COMMIT,
) = range(1, 22)  # fmt: skip
MAY_READ, MAY_LOOK_UP, MAY_MODIFY, MAY_EXECUTE = 0x01, 0x02, 0x04, 0x20  # bits of ACCESS
UNSTABLE, FILE_SYNC = 0, 2
UNCHECKED, EXCLUSIVE = 0, 2
REGULAR, DIRECTORY, BLOCK, CHARACTER, LINK_TYPE, SOCKET, FIFO = range(1, 8)
MODE_OF = {
    REGULAR: 0o100000,
    DIRECTORY: 0o040000,
    BLOCK: 0o060000,
    CHARACTER: 0o020000,
    LINK_TYPE: 0o120000,
    SOCKET: 0o140000,
    FIFO: 0o010000,
}
JUKEBOX = 10008  # the server asks to retry later
# The statuses that differ from the errno of the same number (RFC 1813, section 2.6).
ERRNO_OF = {
    63: errno.ENAMETOOLONG,
    66: errno.ENOTEMPTY,
    69: errno.EDQUOT,
    70: errno.ESTALE,
    71: errno.EREMOTE,
    10001: errno.ESTALE,  # invalid handle
    10002: errno.EIO,  # SETATTR synchronisation mismatch
    10003: errno.EIO,  # stale READDIR cookie
    10004: errno.EOPNOTSUPP,
    10005: errno.EIO,  # buffer too small
    10006: errno.EIO,  # SERVERFAULT
    10007: errno.EINVAL,  # unsupported file type
}
JUKEBOX_WAIT_S = 1.0
# Type, mode, links, owners; size and use; device; numbers of file system and file; three times.
FATTR3 = struct.Struct(">5I2Q2I2Q6I")
DIRECTORY_BYTES = 65536
ENCODING = "latin-1"  # names are bytes, and latin-1 maps every byte to a character and back


@dataclass(slots=True, unsafe_hash=True)  # a frozen one takes several times as long to create
class Attributes:
    """A file's attributes; times in nanoseconds since 1970, sizes in bytes."""

    kind: int
    mode: int
    links: int
    uid: int
    gid: int
    size: int
    used: int
    device: tuple[int, int]
    number: int
    atime_ns: int
    mtime_ns: int
    ctime_ns: int


@dataclass(slots=True, unsafe_hash=True)
class Node:
    """A file's handle, and its attributes as last read from the server."""

    handle: bytes
    attributes: Attributes


@dataclass(frozen=True)
class Space:
    """The result of FSSTAT, in bytes and in files."""

    total: int
    free: int
    available: int
    files: int
    files_free: int
    files_available: int


@dataclass(frozen=True)
class Changes:
    """Attributes to set; None leaves one unchanged. Size in bytes, times in nanoseconds; -1 is the server's time."""

    mode: int | None = None
    uid: int | None = None
    gid: int | None = None
    size: int | None = None
    atime_ns: int | None = None
    mtime_ns: int | None = None

    def encode(self) -> bytes:
        """As sattr3."""
        out = Writer()
        for value in (self.mode, self.uid, self.gid):
            out.uint(0) if value is None else out.uint(1, value)
        out.uint(0) if self.size is None else out.uint(1).hyper(self.size)
        for time_ns in (self.atime_ns, self.mtime_ns):
            if time_ns is None:
                out.uint(0)
            elif time_ns == -1:
                out.uint(1)
            else:
                out.uint(2, *divmod(time_ns, 10**9))
        return out.bytes()


def to_os_error(status: int) -> OSError:
    """Convert an NFS status to an OSError."""
    number = ERRNO_OF.get(status, status if status < 10000 else errno.EIO)
    return OSError(number, f"NFS status {status}")


def read_attributes(reply: Reader) -> Attributes:
    """A fattr3."""
    kind, mode, links, uid, gid, size, used, major, minor, _, number, *times = FATTR3.unpack(reply.fixed(FATTR3.size))
    atime_ns, mtime_ns, ctime_ns = times[0] * 10**9 + times[1], times[2] * 10**9 + times[3], times[4] * 10**9 + times[5]
    return Attributes(kind, mode, links, uid, gid, size, used, (major, minor), number, atime_ns, mtime_ns, ctime_ns)


def optional_attributes(reply: Reader) -> Attributes | None:
    """A post_op_attr."""
    return read_attributes(reply) if reply.uint() else None


def skip_weak_cache_data(reply: Reader) -> Attributes | None:
    """Skip a wcc_data, and return its attributes after the change."""
    if reply.uint():
        reply.fixed(24)
    return optional_attributes(reply)


class Server:
    """One export of one server; every call is made with a caller's credentials.

    Methods raise OSError with the errno for the server's status, and ServerUnreachable.
    """

    def __init__(self, client: Client, root: bytes) -> None:
        self.client = client
        self.root = root

    def _call(self, procedure: int, arguments: bytes, caller: Caller) -> Reader:
        """Call a procedure and return its result; retries while the server asks to try again later."""
        while True:
            reply = self.client.call(NFS, NFS_VERSION, procedure, arguments, caller)
            status = reply.uint()
            if status == 0:
                return reply
            if status != JUKEBOX:
                raise to_os_error(status)
            threading.Event().wait(JUKEBOX_WAIT_S)

    def attributes(self, handle: bytes, caller: Caller) -> Attributes:
        """Read a file's current attributes."""
        return read_attributes(self._call(GETATTR, encode_opaque(handle), caller))

    def change(self, handle: bytes, changes: Changes, caller: Caller) -> None:
        """Set a file's attributes."""
        self._call(SETATTR, Writer().opaque(handle).fixed(changes.encode()).uint(0).bytes(), caller)

    def access(self, handle: bytes, wanted: int, caller: Caller) -> int:
        """Those of the `wanted` bits that the server grants."""
        reply = self._call(ACCESS, Writer().opaque(handle).uint(wanted).bytes(), caller)
        optional_attributes(reply)
        return reply.uint()

    def lookup(self, parent: bytes, name: str, caller: Caller) -> Node:
        """The file of that name in a directory."""
        reply = self._call(LOOKUP, encode_opaque(parent) + encode_opaque(encode_name(name)), caller)
        handle = reply.opaque()
        return Node(handle, optional_attributes(reply) or self.attributes(handle, caller))

    def read_link(self, handle: bytes, caller: Caller) -> str:
        """The target of a symbolic link."""
        reply = self._call(READLINK, Writer().opaque(handle).bytes(), caller)
        optional_attributes(reply)
        return reply.opaque().decode(ENCODING)

    def read(self, handle: bytes, offset: int, size: int, caller: Caller) -> bytes:
        """Read up to `size` bytes."""
        parts = []
        while size:
            reply = self._call(READ, Writer().opaque(handle).hyper(offset).uint(size).bytes(), caller)
            optional_attributes(reply)
            _, at_end = reply.uints(2)
            data = reply.opaque()
            parts.append(data)
            if at_end or not data:
                break
            offset, size = offset + len(data), size - len(data)
        return b"".join(parts)

    def write(self, handle: bytes, offset: int, data: bytes, caller: Caller, *, sync: bool = False) -> bytes:
        """Send data; returns the verifier, which changes when the server restarts.

        Without `sync`, the server may lose the data until `commit`.
        """
        verifier, stability = b"", FILE_SYNC if sync else UNSTABLE
        while data:
            arguments = Writer().opaque(handle).hyper(offset).uint(len(data), stability).opaque(data).bytes()
            reply = self._call(WRITE, arguments, caller)
            skip_weak_cache_data(reply)
            count, _ = reply.uints(2)
            now = reply.fixed(8)
            # The server restarted during this write: what it stored before is unknown.
            verifier = now if verifier in (b"", now) else b"?"
            offset, data = offset + count, data[count:]
        return verifier

    def commit(self, handle: bytes, caller: Caller) -> bytes:
        """Make the server write the file to disk; returns the verifier, which changes when it restarts."""
        reply = self._call(COMMIT, Writer().opaque(handle).hyper(0).uint(0).bytes(), caller)
        skip_weak_cache_data(reply)
        return reply.fixed(8)

    def create(self, parent: bytes, name: str, changes: Changes, caller: Caller, *, exclusive: bool) -> Node:
        """Create a regular file; an existing one is used, unless `exclusive`."""
        arguments = Writer().opaque(parent).opaque(encode_name(name))
        if not exclusive:
            arguments.uint(UNCHECKED).fixed(changes.encode())
            return self._made(self._call(CREATE, arguments.bytes(), caller), parent, name, caller)
        # The server stores the verifier with the file, so a retried call recognises its own file.
        arguments.uint(EXCLUSIVE).fixed(os.urandom(8))
        made = self._made(self._call(CREATE, arguments.bytes(), caller), parent, name, caller)
        self.change(made.handle, replace(changes, atime_ns=-1, mtime_ns=-1), caller)
        return Node(made.handle, self.attributes(made.handle, caller))

    def make_directory(self, parent: bytes, name: str, changes: Changes, caller: Caller) -> Node:
        """Create a directory."""
        arguments = Writer().opaque(parent).opaque(encode_name(name)).fixed(changes.encode()).bytes()
        return self._made(self._call(MKDIR, arguments, caller), parent, name, caller)

    def make_link(self, parent: bytes, name: str, target: str, changes: Changes, caller: Caller) -> Node:
        """Create a symbolic link."""
        arguments = (
            Writer().opaque(parent).opaque(encode_name(name)).fixed(changes.encode()).opaque(encode_name(target))
        )
        return self._made(self._call(SYMLINK, arguments.bytes(), caller), parent, name, caller)

    def make_special(
        self, parent: bytes, name: str, kind: int, device: tuple[int, int], changes: Changes, caller: Caller
    ) -> Node:
        """Create a FIFO, a socket or a device."""
        arguments = Writer().opaque(parent).opaque(encode_name(name)).uint(kind).fixed(changes.encode())
        if kind in (BLOCK, CHARACTER):
            arguments.uint(*device)
        return self._made(self._call(MKNOD, arguments.bytes(), caller), parent, name, caller)

    def _made(self, reply: Reader, parent: bytes, name: str, caller: Caller) -> Node:
        handle = reply.opaque() if reply.uint() else None
        attributes = optional_attributes(reply)
        if handle is None:
            return self.lookup(parent, name, caller)
        return Node(handle, attributes or self.attributes(handle, caller))

    def remove(self, parent: bytes, name: str, caller: Caller) -> None:
        """Remove a file that is not a directory."""
        self._call(REMOVE, Writer().opaque(parent).opaque(encode_name(name)).bytes(), caller)

    def remove_directory(self, parent: bytes, name: str, caller: Caller) -> None:
        """Remove an empty directory."""
        self._call(RMDIR, Writer().opaque(parent).opaque(encode_name(name)).bytes(), caller)

    def rename(self, parent: bytes, name: str, new_parent: bytes, new_name: str, caller: Caller) -> None:
        """Rename a file; an existing target is replaced."""
        source = Writer().opaque(parent).opaque(encode_name(name))
        self._call(RENAME, source.opaque(new_parent).opaque(encode_name(new_name)).bytes(), caller)

    def link(self, handle: bytes, parent: bytes, name: str, caller: Caller) -> None:
        """Give a file another name."""
        self._call(LINK, Writer().opaque(handle).opaque(parent).opaque(encode_name(name)).bytes(), caller)

    def entries(self, handle: bytes, caller: Caller) -> Iterator[tuple[str, Node | None]]:
        """The names in a directory, each with its file if the server returns that."""
        cookie, verifier, ended = 0, bytes(8), False
        while not ended:
            arguments = Writer().opaque(handle).hyper(cookie).fixed(verifier)
            reply = self._call(READDIRPLUS, arguments.uint(DIRECTORY_BYTES // 8, DIRECTORY_BYTES).bytes(), caller)
            optional_attributes(reply)
            verifier = reply.fixed(8)
            while reply.uint():
                reply.hyper()
                name = reply.opaque().decode(ENCODING)
                cookie = reply.hyper()
                attributes = optional_attributes(reply)
                file = reply.opaque() if reply.uint() else None
                yield name, Node(file, attributes) if file and attributes else None
            ended = bool(reply.uint())

    def space(self, caller: Caller) -> Space:
        """Size and free space of the export."""
        reply = self._call(FSSTAT, Writer().opaque(self.root).bytes(), caller)
        optional_attributes(reply)
        return Space(*(reply.hyper() for _ in range(6)))


def encode_name(name: str) -> bytes:
    """The bytes of a name as they came from the kernel."""
    return name.encode(ENCODING)


def root_handle(host: str, port: int, path: str, caller: Caller, patience_s: float) -> bytes:
    """The root handle of an export, from the server's MOUNT service; raises OSError."""
    client = Client(host, port, patience_s)
    try:
        reply = client.call(MOUNT, MOUNT_VERSION, MNT, Writer().opaque(encode_name(path)).bytes(), caller)
        if status := reply.uint():
            raise to_os_error(status)
        return reply.opaque()
    finally:
        client.close()
