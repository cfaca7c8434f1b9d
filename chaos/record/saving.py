"""Waits until the rows of a drill are on the data nodes' disks, by the rule by which WordPress confirms a write.

The writer does not wait itself, so that the outages of the database are measured at its own rate.
"""

import threading
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from itertools import groupby
from queue import SimpleQueue
from typing import NamedTuple

import pymysql
from pymysql.constants import ER

from chaos.record.history import SaveResult
from chaos.record.sql import SiteDatabase
from provisioning.durability.clock import Clock
from results.timers import EDITOR_TIMEOUT_S

IDLE_S = 0.05
NO_CLOCK = (ER.DBACCESS_DENIED_ERROR, ER.TABLEACCESS_DENIED_ERROR, ER.BAD_DB_ERROR, ER.NO_SUCH_TABLE)


class Life(NamedTuple):
    """The time between two restarts of the whole cluster, as one clock knows it."""

    clock: Clock
    value: int


class RowSaver:
    """Of one writer, which calls `begin` for each connection and `add` for each commit. Another thread calls `run`."""

    def __init__(self, database: SiteDatabase, timeout_s: float) -> None:
        self._connect = partial(database.connect, timeout_s)
        self._life: Life | None = None
        self._committed: SimpleQueue[tuple[Life, str]] = SimpleQueue()

    def begin(self) -> None:
        """Raises pymysql.err.Error. A target without a clock confirms at the commit, so its rows count from then."""
        with closing(Clock(self._connect)) as clock:
            try:
                self._life = Life(clock, clock.read_life())
            except pymysql.err.Error as error:
                if not (error.args and error.args[0] in NO_CLOCK):
                    raise
                self._life = None

    def add(self, name: str) -> None:
        """A row has been committed."""
        if self._life:
            self._committed.put((self._life, name))

    def run(self, record: Callable[[SaveResult], None], stop: threading.Event) -> None:
        """Record the result for all rows until `stop`; those of one moment share a wait."""
        while not (stop.wait(IDLE_S) and self._committed.empty()):
            waiting = [self._committed.get() for _ in range(self._committed.qsize())]
            for life, rows in groupby(waiting, key=lambda row: row[0]):
                with closing(life.clock):
                    is_saved = life.clock.wait_until_saved(life.value, EDITOR_TIMEOUT_S)
                record(SaveResult(names=tuple(name for _, name in rows), is_saved=is_saved, ended_s=time.monotonic()))
