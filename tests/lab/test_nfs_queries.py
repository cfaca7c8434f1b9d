"""The lab's NFS client asks its server once for all processes that look at a file at the same time."""

import importlib
import sys
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

TIMEOUT_S = 30


class SlowMount:
    """A mount whose server has `answers`, and holds back the first."""

    def __init__(self, monkeypatch, *answers):
        monkeypatch.setitem(sys.modules, "fusepy", SimpleNamespace(Operations=object))  # only machines have it
        binding = importlib.import_module("lab.nfs.binding")
        self.answers, self.asked, self.released = list(answers), threading.Event(), threading.Event()
        monkeypatch.setattr(binding._ThreadState, "keep", Mock())
        monkeypatch.setattr(binding.FileSystem, "chmod", Mock())
        monkeypatch.setattr(binding.FileSystem, "getattr", self._answer)
        wait = Future.exception
        monkeypatch.setattr(Future, "exception", lambda future: self.released.set() or wait(future, TIMEOUT_S))
        self.call = binding.MountedFileSystem(Mock())

    def _answer(self, *_):
        answer = self.answers.pop(0)
        if not self.asked.is_set():
            self.asked.set()
            assert self.released.wait(TIMEOUT_S)
        if isinstance(answer, OSError):
            raise answer
        return answer

    @contextmanager
    def while_asking(self, path):
        """The first answer comes when another caller waits for it, or at the end of the block."""
        with ThreadPoolExecutor(1) as pool:
            first = pool.submit(self.call, "getattr", path)
            assert self.asked.wait(TIMEOUT_S)
            yield first
            self.released.set()


def test_callers_share_an_answer_that_is_not_kept(monkeypatch):
    mount = SlowMount(monkeypatch, "first", "second")
    with mount.while_asking("/a") as first:
        assert mount.call("getattr", "/a") == "first"
    assert (first.result(), mount.call("getattr", "/a")) == ("first", "second")


@pytest.mark.parametrize("arguments", [("/b",), ("/a", "an open file, which may have lost that name")])
def test_other_files_are_asked_for(monkeypatch, arguments):
    mount = SlowMount(monkeypatch, "first", "second")
    with mount.while_asking("/a"):
        assert mount.call("getattr", *arguments) == "second"


def test_caller_sees_its_own_change(monkeypatch):
    mount = SlowMount(monkeypatch, "before", "after")
    with mount.while_asking("/a"):
        mount.call("chmod", "/a", 0o600)
        assert mount.call("getattr", "/a") == "after"


def test_refusal_of_one_user_is_not_that_of_another(monkeypatch):
    mount = SlowMount(monkeypatch, PermissionError(), "allowed")
    with mount.while_asking("/a") as first:
        assert mount.call("getattr", "/a") == "allowed"
    assert isinstance(first.exception(), PermissionError)
