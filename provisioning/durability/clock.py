"""Waits until NDB has a commit on disk, by the same rule as `provisioning/php/saving-clock.php`."""

import secrets
from collections.abc import Callable
from contextlib import suppress

import pymysql

from common.poll import DeadlineExceeded, NotYet, poll
from provisioning.durability.table import CLOCK

SLOTS = 256  # rows, so that writers seldom wait for each other's locks
POLL_S = 0.04
READ_EPOCH = "SHOW SESSION STATUS LIKE 'Ndb_last_commit_epoch_session'"


def is_saved(committed_epoch: int, later_epoch: int) -> bool:
    """Whether a later epoch proves that a commit is on disk, provided that the cluster has not restarted in between.

    The upper half of an epoch is the index of its global checkpoint. NDB starts a checkpoint only after it has saved
    the last but one (`Dbdih::startGcpLab`).
    """
    return later_epoch >> 32 >= (committed_epoch >> 32) + 2


class Clock:
    """NDB's checkpoints, read on a connection of its own. Use it in one thread.

    NDB keeps the clock's table in memory only. So a row's random `life` lasts until the whole cluster restarts, and is
    the same on all SQL nodes. `connect` returns a connection in autocommit mode, with timeouts.
    """

    def __init__(self, connect: Callable[[], "pymysql.Connection[pymysql.cursors.Cursor]"]) -> None:
        self._connect = connect
        self._connection: pymysql.Connection[pymysql.cursors.Cursor] | None = None
        self._slot = secrets.randbelow(SLOTS)

    def read_life(self) -> int:
        """The value that `wait_until_saved` needs. Call it before the write; raises pymysql.err.Error."""
        select = f"SELECT life FROM {CLOCK} WHERE slot = {self._slot}"
        if not (rows := self._run(select).fetchall()):
            self._run(f"INSERT IGNORE INTO {CLOCK} VALUES ({self._slot}, {secrets.randbits(63)}, 0)")
            rows = self._run(select).fetchall()
        if not rows:
            raise pymysql.err.OperationalError(f"{CLOCK} has not kept its row")
        return int(rows[0][0])

    def wait_until_saved(self, life: int, timeout_s: float) -> bool:
        """Whether all that was committed since `read_life` returned `life` is on disk. False means unknown.

        Connects again after errors. The last attempt can exceed `timeout_s` by the timeouts of the connection.
        """
        epochs: list[int] = []

        def read_outcome() -> str:
            try:
                if not self._run(
                    f"UPDATE {CLOCK} SET tick = tick + 1 WHERE slot = {self._slot} AND life = {life}"
                ).rowcount:
                    return "restarted"
                epochs.extend(int(epoch) for _, epoch in self._run(READ_EPOCH).fetchall() if int(epoch))
            except pymysql.err.Error as error:
                raise NotYet(str(error)) from error
            if not epochs or not is_saved(epochs[0], epochs[-1]):
                raise NotYet("the checkpoint is not on disk")
            return "saved"

        try:
            return poll("NDB's checkpoints", read_outcome, timeout_s=timeout_s, interval_s=POLL_S) == "saved"
        except DeadlineExceeded:
            return False

    def close(self) -> None:
        """Close the connection; the next call opens another one."""
        if self._connection:
            with suppress(pymysql.err.Error):
                self._connection.close()
        self._connection = None

    def _run(self, sql: str) -> pymysql.cursors.Cursor:
        try:
            self._connection = self._connection or self._connect()
            cursor = self._connection.cursor()
            cursor.execute(sql)
        except pymysql.err.Error:
            self.close()
            raise
        return cursor
