"""Tells an error that only means "haproof stopped waiting" from one that says something about the target."""

import re
from subprocess import TimeoutExpired

from urllib3.exceptions import ConnectTimeoutError, ReadTimeoutError

from common.errors import list_causes

# What OpenSSH prints when it gives up on a machine that has accepted the connection.
SSH_GAVE_UP = re.compile(r"timed out during banner exchange|Connection to .* timed out|Timeout, server .* not respond")


def is_timeout(error: BaseException) -> bool:
    """Whether an error goes back to a wait for a response.

    A connection that nobody accepts does not count: kernels accept it, however busy the programs on both sides are.
    """
    causes = list_causes(error)
    return not any(isinstance(cause, ConnectTimeoutError) for cause in causes) and any(
        isinstance(cause, TimeoutError | TimeoutExpired | ReadTimeoutError)
        or SSH_GAVE_UP.search(str(getattr(cause, "output", "")))
        for cause in causes
    )
