"""The lab's NFS client opens the file that the server has now, whatever the kernel has cached of its path."""

import errno
import importlib
import os
import sys
from types import SimpleNamespace
from unittest.mock import Mock

import pytest


@pytest.fixture
def mount(monkeypatch):
    """`put` changes the server's only file; `open` returns the reply to the kernel, or the error's number."""
    monkeypatch.setitem(sys.modules, "fusepy", SimpleNamespace(Operations=object))  # only machines have it
    module = importlib.import_module("lab.nfs.filesystem")
    monkeypatch.setattr(module, "fusepy", SimpleNamespace(fuse_get_context=lambda: (0, 0, os.getpid())))
    monkeypatch.setattr(module, "to_stat", Mock())
    files = module.FileSystem(server := Mock())

    def put(handle, size):
        server.attributes.return_value = SimpleNamespace(size=size, mtime_ns=1, ctime_ns=1)
        server.lookup.return_value = module.Node(handle, server.attributes.return_value)

    def open_file():
        try:
            files.open("/a", reply := SimpleNamespace(flags=os.O_RDONLY))
        except OSError as error:
            return error.errno
        return {"keep_cache": reply.keep_cache, "direct_io": reply.direct_io}

    put(b"first", 1)
    files.getattr("/a")
    assert [open_file()["keep_cache"] for _ in range(2)] == [0, 1]
    return SimpleNamespace(put=put, open=open_file, look_up=lambda: files.getattr("/a"), server=server)


def test_kernel_must_look_again_at_a_file_that_has_grown_but_only_once(mount):
    mount.put(b"first", 2)
    assert mount.open() == errno.ESTALE
    mount.look_up()
    mount.put(b"first", 3)
    assert mount.open() == {"keep_cache": 0, "direct_io": 1}


def test_kernel_must_look_again_at_a_deleted_file(mount):
    mount.server.attributes.side_effect = OSError(errno.ESTALE, "deleted")
    mount.server.lookup.side_effect = FileNotFoundError(errno.ENOENT, "deleted")
    assert mount.open() == errno.ESTALE


def test_file_that_is_moved_back_does_not_get_the_pages_of_its_substitute(mount):
    for handle in (b"second", b"first"):
        mount.put(handle, 1)
        mount.look_up()
        assert mount.open() == {"keep_cache": 0, "direct_io": 0}
