"""Keeps Python from losing Ctrl-C."""

import signal
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from queue import SimpleQueue

DELAY_S = 0.05  # in which the main thread leaves the hook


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

    def repeat() -> None:
        while lost.get():
            time.sleep(DELAY_S)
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
