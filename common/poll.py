"""Waiting for a condition, with a deadline."""

from collections.abc import Callable
from typing import TypeVar

from tenacity import RetryError, Retrying, retry_if_exception_type, stop_after_delay, wait_fixed

Value = TypeVar("Value")


class NotYet(Exception):
    """Raised by a probe that must be repeated; the message is the state that it saw."""


class DeadlineExceeded(Exception):
    """A wait timed out; the message has the last state."""

    def __init__(self, what: str, waited_s: float, last_state: str) -> None:
        self.last_state = last_state
        super().__init__(f"{what}: timed out after {waited_s:.0f} s; last seen: {last_state}")


def poll(what: str, probe: Callable[[], Value | None], *, timeout_s: float, interval_s: float = 0.5) -> Value:
    """Call `probe` until it returns something other than None or False, and return that.

    The probe is repeated if it returns None or False, or raises NotYet with the state that it saw. Other exceptions
    end the wait. Raises DeadlineExceeded after `timeout_s`.
    """

    def attempt() -> Value:
        value = probe()
        if value is None or value is False:
            raise NotYet("nothing")
        return value

    return repeat(what, attempt, timeout_s=timeout_s, interval_s=interval_s)


def repeat(what: str, attempt: Callable[[], Value], *, timeout_s: float, interval_s: float) -> Value:
    """Like `poll`, but only NotYet repeats `attempt`: None is a result. Raises DeadlineExceeded."""
    retrying = Retrying(
        stop=stop_after_delay(timeout_s), wait=wait_fixed(interval_s), retry=retry_if_exception_type(NotYet)
    )
    try:
        return retrying(attempt)
    except RetryError as error:
        last = error.last_attempt.exception()
        raise DeadlineExceeded(what, timeout_s, str(last)) from last
