"""Lets threads that have the same question at the same time share one answer."""

from collections.abc import Callable
from concurrent.futures import Future
from typing import Generic, TypeVar

Answer = TypeVar("Answer")


class SharedQueries(Generic[Answer]):
    """The queries that are in progress. No answer is kept."""

    def __init__(self) -> None:
        self._pending: dict[str, Future[Answer]] = {}

    def ask(self, key: str, query: Callable[[], Answer]) -> Answer:
        """Wait for the query of this key, or run `query`. An error is not shared: it may be about its caller."""
        pending, own = self._pending, Future[Answer]()
        if (first := pending.setdefault(key, own)) is not own:
            return query() if first.exception() else first.result()
        try:
            try:
                answer = query()
            finally:
                del pending[key]
        except BaseException as error:
            own.set_exception(error)
            raise
        own.set_result(answer)
        return answer

    def outdate(self) -> None:
        """Call this after a write: later callers then start a new query, and do not wait for an older one."""
        self._pending = {}
