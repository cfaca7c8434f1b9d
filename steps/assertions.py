"""Assertions over several machines or workloads: the message lists every failure with the name it belongs to."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager

from common.parallel import in_parallel
from common.poll import DeadlineExceeded
from environments.model import Machine


def assert_no_failures(failures: Mapping[str, Sequence[str]]) -> None:
    """Raise AssertionError with all failures, each after its name; pass if there are none.

    Raises ValueError for an empty mapping: no check ran, so nothing has passed.
    """
    if not failures:
        raise ValueError("nothing to check: no machine, object or page was selected")
    message = "; ".join(f"{name}: {line}" for name, lines in failures.items() for line in lines)
    if message:
        raise AssertionError(message)


def assert_in_parallel(machines: Sequence[Machine], check: Callable[[Machine], list[str]]) -> None:
    """Run `check` for all machines at once, and raise AssertionError with the failures that it returns."""
    failures: dict[str, list[str]] = {machine.name: [] for machine in machines}
    in_parallel(machines, lambda machine: failures.update({machine.name: check(machine)}))
    assert_no_failures(failures)


@contextmanager
def expecting(what: str) -> Iterator[None]:
    """Raise AssertionError with the last state if a wait in the block times out."""
    try:
        yield
    except DeadlineExceeded as error:
        raise AssertionError(f"expected {what}, found {error.last_state}") from error


def failure_unless(holds: bool, failure: str) -> list[str]:
    """An empty list if the condition holds, else a list with the failure message."""
    return [] if holds else [failure]
