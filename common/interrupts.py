"""Keeps Python from losing Ctrl-C."""

import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from queue import SimpleQueue
from types import FrameType

from common.poll import poll


@contextmanager
def repeating_lost_interrupts() -> Iterator[None]:
    """Send SIGINT again if it arrived during a finalizer or the callback of a weak reference.

    Python cannot raise KeyboardInterrupt out of those: it prints a traceback and goes on. Only the main thread gets
    signals, so this does nothing in other threads.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    lost: SimpleQueue[bool] = SimpleQueue()  # unlike an Event, it cannot deadlock in a finalizer
    main_thread, former_hook = threading.get_ident(), sys.unraisablehook

    def notice(unraisable: "sys.UnraisableHookArgs") -> None:
        if issubclass(unraisable.exc_type, KeyboardInterrupt):
            lost.put(True)
        else:
            former_hook(unraisable)

    def has_left_hook() -> bool:
        """An interrupt of the hook itself would be lost for good."""
        return sys._current_frames()[main_thread].f_code is not notice.__code__

    def repeat() -> None:
        while lost.get():
            poll("the end of the hook", has_left_hook, timeout_s=60, interval_s=0.01)
            signal.pthread_kill(main_thread, signal.SIGINT)

    repeater = threading.Thread(target=repeat, name="interrupts", daemon=True)
    repeater.start()
    sys.unraisablehook = notice
    try:
        yield
    finally:
        sys.unraisablehook = former_hook
        lost.put(False)
        repeater.join()


@contextmanager
def noticing_interrupts(notice: Callable[[KeyboardInterrupt], None]) -> Iterator[None]:
    """Call `notice` when SIGINT raises KeyboardInterrupt in the block, before anything can discard or replace it.

    Some libraries catch all exceptions, and Python's finalizers of sockets and files discard them without a report.
    """
    former = signal.getsignal(signal.SIGINT)
    if threading.current_thread() is not threading.main_thread() or not callable(former):
        yield
        return

    def handle(number: int, frame: FrameType | None) -> None:
        try:
            former(number, frame)
        except KeyboardInterrupt as interrupt:
            notice(interrupt)
            raise

    try:
        signal.signal(signal.SIGINT, handle)
        yield
    finally:
        signal.signal(signal.SIGINT, former)


@contextmanager
def raising_discarded_interrupts() -> Iterator[None]:
    """End with KeyboardInterrupt if SIGINT raised one in the block, even if it was discarded or replaced."""
    raised: list[KeyboardInterrupt] = []
    try:
        with noticing_interrupts(raised.append):
            yield
    finally:
        if raised:
            raise raised[-1]
