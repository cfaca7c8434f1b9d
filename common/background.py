"""Work in other threads.

`start` and `gather` use daemon threads: one that hangs does not delay the end of this process.
"""

from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future, wait
from contextlib import contextmanager
from contextvars import ContextVar
from threading import Event, Thread
from typing import TypeVar

Value = TypeVar("Value")
# Ctrl-C raises KeyboardInterrupt in the main thread only. If that waits for threads that change something, it gives
# them an event here, and sets it. New threads do not inherit it.
INTERRUPTED: ContextVar[Event | None] = ContextVar("interrupted", default=None)


def raise_if_interrupted() -> None:
    """Raise KeyboardInterrupt if the event of this thread is set; call it before each change."""
    if (interrupted := INTERRUPTED.get()) and interrupted.is_set():
        raise KeyboardInterrupt


def start(work: Callable[[], Value]) -> "Future[Value]":
    """Run `work` in a new thread."""
    future: Future[Value] = Future()

    def run() -> None:
        try:
            future.set_result(work())
        except BaseException as error:  # noqa: BLE001 - raised where the result is read
            future.set_exception(error)

    Thread(target=run, daemon=True).start()
    return future


def gather(work: Mapping[str, Callable[[], Value]], timeout_s: float | None, fallback: Value) -> dict[str, Value]:
    """Run everything at once; returns the results by name, and `fallback` for what takes longer than `timeout_s`.

    After the wait, raises the error of work that failed. Errors of unfinished work are lost.
    """
    futures = {name: start(one) for name, one in work.items()}
    done = wait(futures.values(), timeout_s).done
    return {name: future.result() if future in done else fallback for name, future in futures.items()}


@contextmanager
def repeating(work: Callable[[Event], float | None], first_s: float, name: str) -> Iterator[None]:
    """During the block, call `work` after `first_s`, and again after the seconds that it returns; None ends that.

    Its argument is set when the block ends. The end waits for a call that has begun.
    """
    ended = Event()

    def run() -> None:
        wait_s: float | None = first_s
        while wait_s is not None and not ended.wait(wait_s):
            wait_s = work(ended)

    thread = Thread(target=run, name=name, daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()
