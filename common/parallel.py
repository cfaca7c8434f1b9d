"""Runs work on several machines at the same time."""

import logging
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextvars import ContextVar
from threading import Event
from typing import Any, TypeVar

from common.background import INTERRUPTED

LOG = logging.getLogger(__name__)

# Whether this thread applies an action. New threads do not inherit it.
CHANGING: ContextVar[bool] = ContextVar("changing", default=False)

Item = TypeVar("Item")


def in_parallel(items: Sequence[Item], work: Callable[[Item], Any]) -> None:
    """Call `work` for all `items` in parallel; when all have finished, raise the first error.

    After Ctrl-C, `work` sends no further command, nor any request to the hypervisor that changes something. The
    KeyboardInterrupt is raised when the current ones have finished, because the caller then releases its lock.
    """
    interrupted, released, is_changing = Event(), Event(), CHANGING.get()

    def work_when_released(item: Item) -> None:
        released.wait()  # the pool does not wait for a thread whose start was interrupted
        CHANGING.set(is_changing)
        if not interrupted.is_set():
            work(item)

    with ThreadPoolExecutor(max(1, len(items)), initializer=INTERRUPTED.set, initargs=(interrupted,)) as pool:
        try:
            waiting = [pool.submit(work_when_released, item) for item in items]
            while not all(future.done() for future in waiting):
                try:
                    released.set()
                    wait(waiting)
                except KeyboardInterrupt:
                    interrupted.set()
                    LOG.warning("interrupted: waiting until the current changes have finished, which may take minutes")
        except BaseException:
            interrupted.set()
            released.set()
            raise
    if interrupted.is_set():
        raise KeyboardInterrupt
    for future in waiting:
        future.result()
