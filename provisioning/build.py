"""Runs the actions of a build in order."""

import math
import re
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from subprocess import SubprocessError
from typing import Protocol

from kubernetes.client.exceptions import ApiException
from urllib3.exceptions import HTTPError
from yaml import YAMLError

from clients.durable import changing
from common.errors import ActionFailed, read_response_body
from common.interrupts import raising_discarded_interrupts
from common.poll import DeadlineExceeded, NotYet, poll
from environments.secret import SecretMissing
from provisioning.action import Action, BuildFailed, SupportsManualSettings

# Errors of the target that an action did not handle. Any other exception is a bug, and shows its traceback.
TARGET_ERRORS = (
    ApiException,
    DeadlineExceeded,
    HTTPError,
    OSError,
    SecretMissing,
    SubprocessError,
    ValueError,
    YAMLError,
)

# The API server answers 500 with one of these while etcd elects a leader; the request may be repeated.
ETCD_ERROR = re.compile(r"etcdserver: (leader changed|no leader|request timed out)")
ETCD_ATTEMPTS, ETCD_PAUSE_S = 10, 3.0


class Reporter(Protocol):
    """Receives the progress of a build."""

    def begin(self, action: str) -> None:
        """`action` starts with its check."""

    def end(self, action: str, changes: Sequence[str], elapsed_s: float) -> None:
        """`action` is done; the build made `changes`, or the plan lists them."""


def to_action_failed(error: Exception) -> ActionFailed:
    """One of TARGET_ERRORS as an ActionFailed, without HTTP headers."""
    if isinstance(error, ApiException):
        return ActionFailed(
            f"the Kubernetes API returned {error.status} {error.reason}", output=read_response_body(error)
        )
    return ActionFailed(f"{type(error).__name__}: {error}")


@dataclass
class BuildResult:
    """The changes that a build made, or that a plan lists, by action.

    `manual_settings`: settings of the target that were added manually; a build keeps them.
    """

    changes: dict[str, tuple[str, ...]] = field(default_factory=dict)
    manual_settings: list[str] = field(default_factory=list)

    @property
    def changed(self) -> int:
        """The number of changes."""
        return sum(len(lines) for lines in self.changes.values())


def run_actions(
    actions: Sequence[Action],
    reporter: Reporter,
    *,
    plan: bool = False,
    check: Callable[[Sequence[str]], None] = lambda _: None,
) -> BuildResult:
    """Run `actions` in order; each applies only what is pending. With `plan`, change nothing.

    `check` gets the pending lines before they are applied, and may raise. Raises BuildFailed if an action fails.
    """
    result = BuildResult()
    for action in actions:
        started = time.monotonic()
        reporter.begin(action.name)
        try:
            pending = _run_action(action, None if plan else check)
            if plan and isinstance(action, SupportsManualSettings):
                result.manual_settings += action.list_manual_settings()
        except ActionFailed as failure:
            raise BuildFailed(action.name, failure, plan=plan) from failure
        except TARGET_ERRORS as error:
            raise BuildFailed(action.name, to_action_failed(error), plan=plan) from error
        result.changes[action.name] = pending
        reporter.end(action.name, pending, time.monotonic() - started)
    return result


def _run_action(action: Action, check: Callable[[Sequence[str]], None] | None) -> tuple[str, ...]:
    """Apply what is pending, after `check`, and return it; without `check`, only return it.

    Repeats the action up to ETCD_ATTEMPTS times while etcd has no leader, as happens for a moment on busy disks.
    """
    lines: dict[str, None] = {}  # an ordered set: a repeated attempt finds some lines again
    attempts = iter(range(ETCD_ATTEMPTS))

    def attempt() -> bool:
        try:
            with raising_discarded_interrupts():
                pending = action.pending()
            lines.update(dict.fromkeys(pending))
            if pending and check:
                check(pending)
                with raising_discarded_interrupts(), changing():
                    action.apply()
        except ApiException as error:
            if ETCD_ERROR.search(read_response_body(error)) and next(attempts, None) is not None:
                raise NotYet(read_response_body(error)) from error
            raise
        return True

    poll(action.name, attempt, timeout_s=math.inf, interval_s=ETCD_PAUSE_S)
    return tuple(lines)
