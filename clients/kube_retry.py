"""Retries of requests to the Kubernetes API, following the Kubernetes API conventions and client-go."""

import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from tenacity import RetryCallState, Retrying, retry_if_exception_type, retry_if_result, stop_before_delay
from urllib3 import BaseHTTPResponse
from urllib3.exceptions import ProtocolError

from common.text import escape_line

TOO_MANY_REQUESTS = 429  # the API has not processed the request, so even a write can be retried
TEMPORARY = (TOO_MANY_REQUESTS, 500, 503, 504)
REPEAT_MAX_S = 15.0
FIRST_PAUSE_S, PAUSE_MAX_S = 0.25, 4.0
SILENT_MAX_S = 3.0


def repeat_request(request: Callable[[], BaseHTTPResponse], *, is_read: bool, timeout_s: float) -> BaseHTTPResponse:
    """The first response that is not a temporary failure, or else the last response. Raises the errors of `request`.

    No attempt starts later than `timeout_s`, or REPEAT_MAX_S, after the first attempt.
    """
    statuses, errors = (TEMPORARY, (ProtocolError,)) if is_read else ((TOO_MANY_REQUESTS,), ())
    retrying = Retrying(
        retry=retry_if_result(lambda reply: reply.status in statuses) | retry_if_exception_type(errors),
        wait=_compute_pause_s,
        stop=stop_before_delay(min(timeout_s, REPEAT_MAX_S)),
        retry_error_callback=lambda state: state.outcome and state.outcome.result(),
    )
    return retrying(request)


def _compute_pause_s(state: RetryCallState) -> float:
    asked = state.outcome.result().headers.get("Retry-After", "") if state.outcome and not state.outcome.failed else ""
    backoff_s = min(FIRST_PAUSE_S * 2.0 ** (state.attempt_number - 1), PAUSE_MAX_S)
    return max(backoff_s, float(asked) if asked.isdecimal() else 0)


@contextmanager
def announcing_delay(request: str) -> Iterator[None]:
    """Name the request on standard error if the block takes long."""
    timer = threading.Timer(SILENT_MAX_S, lambda: sys.stderr.write(f"Waiting for {escape_line(request)}\n"))
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
