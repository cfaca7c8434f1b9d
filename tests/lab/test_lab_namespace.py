"""A process that has joined a lab's network finds its way back."""

import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from lab import provider
from lab.daemon import namespace
from lab.paths import Paths

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="network namespaces need root")


def read_network():
    return namespace.CURRENT_NETWORK.readlink()


def call_in_thread(function):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function).result()


@contextmanager
def start_network():
    """Yield the id of a process in a network namespace of its own; it ends with the block."""
    command = ["unshare", "--net", "sh", "-c", "echo; exec cat"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        yield process.pid


@pytest.mark.parametrize("labs", [0, 1, 2])
def test_lab_starts_in_the_network_from_before_any_other_lab(labs, tmp_path, monkeypatch):
    started_in = []

    def build_mirror(*_):
        started_in.append(read_network())
        raise provider.BuildError("enough")

    def start_again():
        for _ in range(labs):
            with start_network() as pid:
                namespace.join_network_of(pid)
            assert read_network() != outside
        with pytest.raises(provider.BuildError, match="enough"):
            provider.up(Paths(tmp_path, tmp_path, tmp_path))

    outside = read_network()
    monkeypatch.setattr(provider, "find_problems", lambda *_: [])
    monkeypatch.setattr(provider.content, "build", build_mirror)
    call_in_thread(start_again)
    assert started_in == [outside]


def stays_in_new_network():
    namespace.enter_new_network()
    isolated = read_network()
    namespace.leave_joined_network()
    return read_network() == isolated


def test_network_that_was_not_joined_is_not_left():
    assert call_in_thread(stays_in_new_network)


def test_network_of_a_stopped_lab_is_not_confused_with_a_new_one():
    """The kernel gives the number of a namespace that has ended to the next one."""

    def join_and_leave():
        with start_network() as pid:
            namespace.join_network_of(pid)
        namespace.leave_joined_network()

    for _ in range(5):
        call_in_thread(join_and_leave)
    time.sleep(0.5)  # the kernel ends namespaces in the background
    assert all(call_in_thread(stays_in_new_network) for _ in range(5))
