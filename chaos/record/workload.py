"""Writes to the site during a drill: rows, posts and uploads, each with a unique name.

Runs as a process of its own, `python -m chaos.record.workload FILE`. The plan comes through standard input; the end of
that input, or SIGTERM, stops it. Each write is recorded, whether it was acknowledged or not.
"""

import hashlib
import secrets
import signal
import sys
import threading
import time
from abc import abstractmethod
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Annotated, Literal, Self

import pymysql
from pydantic import BaseModel, ConfigDict, Field, PrivateAttr

from chaos.record.editor_ports import use_editor_ports
from chaos.record.history import EventWriter, WriteResult
from chaos.record.recorder import INJECTION_BEGINS, INJECTION_ENDS, run_recorder
from chaos.record.saving import RowSaver
from chaos.record.shoppers import SHOPPERS, Shoppers
from chaos.record.sql import SiteDatabase
from chaos.record.updates import Updates
from clients.private_route import SshRoute
from clients.wordpress import SiteFailed, WordPressClient, WordPressError, png
from existing.cluster.pod_route import PodRoute

PAYLOAD_BYTES = 200  # random content of each item


class ItemWriter(BaseModel):
    """Writes one item per interval; a failed write is not retried."""

    model_config = ConfigDict(frozen=True, extra="forbid")
    interval_s: Annotated[float, Field(gt=0)]
    timeout_s: Annotated[float, Field(gt=0)] = 10.0
    machine: str = ""  # see WriteResult

    def content(self) -> bytes:
        """Random content."""
        return secrets.token_hex(PAYLOAD_BYTES // 2).encode()

    @abstractmethod
    def put(self, name: str, content: bytes) -> None:
        """Return when the write is acknowledged; raises any exception if it is not."""

    def reset(self, failure: Exception) -> None:
        """Discard the connection or the login after a failed write; the next write makes a new one."""


class RowWriter(ItemWriter):
    """Inserts rows by SQL, over one connection, replaced when it fails. The table has name, digest and payload."""

    kind: Literal["row"] = "row"
    database: SiteDatabase
    table: Annotated[str, Field(pattern=r"^[a-z0-9_]+$")]
    _connection: "pymysql.Connection[pymysql.cursors.Cursor] | None" = PrivateAttr(default=None)
    _saver: RowSaver | None = PrivateAttr(default=None)

    def attach_saver(self) -> RowSaver:
        """From now on, hand each committed row to the saver that this returns."""
        self._saver = RowSaver(self.database, self.timeout_s)
        return self._saver

    def put(self, name: str, content: bytes) -> None:
        """Insert a row in its own transaction."""
        if self._connection is None:
            if self._saver:
                self._saver.begin()
            self._connection = self.database.connect(self.timeout_s)
        row = (name, hashlib.sha256(content).hexdigest(), content.decode())
        with self._connection.cursor() as cursor:
            cursor.execute(f"INSERT INTO {self.table} VALUES (%s, %s, %s)", row)
        if self._saver:
            self._saver.add(name)

    def reset(self, failure: Exception) -> None:
        """Close the connection, whatever its state."""
        if self._connection is not None:
            with suppress(pymysql.err.Error, OSError):
                self._connection.close()
        self._connection = None


class EditorLogin(BaseModel):
    """An editor's login, shared by all writers that need one, and repeated after a refusal.

    Only the password takes the `route`; writes go to `url`.
    WordPress keeps all sessions of an account in one value: of two simultaneous logins, one is lost.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")
    url: str
    user: str
    password: str
    is_application_password: bool = False
    ca: str = ""  # a file; the system's CAs if empty
    route: SshRoute | PodRoute | None = None
    _client: WordPressClient | None = PrivateAttr(default=None)
    _last: WordPressClient | None = PrivateAttr(default=None)
    _lock: threading.Lock = PrivateAttr(default_factory=threading.Lock)

    @property
    def client(self) -> WordPressClient:
        """A client that is logged in; raises the errors of a login."""
        with self._lock:
            if self._client is None:
                client = WordPressClient(self.url, route=self.route)
                use_editor_ports(client.session)
                client.session.verify = self.ca or True
                if self.is_application_password:
                    client.session.auth = (self.user.encode(), self.password.encode())  # type: ignore[assignment]
                else:
                    client.log_in(self.user, self.password)
                self._client = self._last = client
            return self._client

    def find_last_client(self) -> WordPressClient | None:
        """That of the last login, without waiting for a new one."""
        return self._last

    def forget(self) -> None:
        """Log in again next time."""
        with self._lock:
            self._client = None


class EditorWriter(ItemWriter):
    """Writes as an editor, after `set_login`; names start with `prefix`."""

    prefix: str
    _login: EditorLogin = PrivateAttr()

    def set_login(self, login: EditorLogin) -> None:
        """Use this login, which all writers of a plan share."""
        self._login = login

    def reset(self, failure: Exception) -> None:
        """Log in again next time if the site has refused the write. A session outlasts other failures."""
        if isinstance(failure, WordPressError) and not isinstance(failure, SiteFailed):
            self._login.forget()


class PostWriter(EditorWriter):
    """Saves private posts over REST."""

    kind: Literal["post"] = "post"
    is_draft: bool = False

    def put(self, name: str, content: bytes) -> None:
        """Save a private post, or a draft."""
        client = self._login.client
        (client.save_draft if self.is_draft else client.save_private)(
            f"{self.prefix}{name}", content.decode(), self.timeout_s
        )


class UploadWriter(EditorWriter):
    """Uploads images over REST."""

    kind: Literal["upload"] = "upload"

    def content(self) -> bytes:
        """An image of one pixel, made unique by random bytes after its end."""
        return png(secrets.token_bytes(3)) + secrets.token_bytes(PAYLOAD_BYTES)

    def put(self, name: str, content: bytes) -> None:
        """Upload to the media library."""
        self._login.client.upload(f"{self.prefix}{name}.png", content, self.timeout_s)


AnyWriter = Annotated[RowWriter | PostWriter | UploadWriter, Field(discriminator="kind")]


class WritePlan(BaseModel):
    """All writers of a drill, and the editor's login. Only the outages of `writers` are measured.

    With `awaits_disk`, a row is acknowledged when it is on disk; otherwise already at its commit, which is stricter.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")
    editor: EditorLogin
    writers: Annotated[tuple[AnyWriter, ...], Field(min_length=1)]
    updates: Updates | None = None
    at_sql_nodes: tuple[RowWriter, ...] = ()
    shoppers: Shoppers | None = None
    awaits_disk: bool = False

    def with_route(self, route: SshRoute) -> Self:
        """The same plan, whose editor logs in by this route."""
        return self.model_copy(update={"editor": self.editor.model_copy(update={"route": route})})


def write_item(writer: AnyWriter, intended_s: float) -> WriteResult:
    """Write one item, and return the result."""
    content = writer.content()
    name, error = secrets.token_hex(8), ""
    started_s = time.monotonic()
    try:
        writer.put(name, content)
    except Exception as failure:  # noqa: BLE001 - any error is a failed write, and is recorded
        error = f"{type(failure).__name__}: {failure}"
        writer.reset(failure)
    return WriteResult(
        item_type=writer.kind,
        name=name,
        digest=hashlib.sha256(content).hexdigest(),
        intended_s=intended_s,
        started_s=started_s,
        ended_s=time.monotonic(),
        error=error,
        machine=writer.machine,
    )


def write_repeatedly(writer: AnyWriter, record: Callable[[WriteResult], None], stop: threading.Event) -> None:
    """Write once per interval until `stop`. Writes that were due while one was pending are skipped.

    Otherwise a long outage would end in a burst of writes.
    """
    due_s = time.monotonic()
    while not stop.wait(max(0.0, due_s - time.monotonic())):
        write = write_item(writer, due_s)
        record(write)
        # `ended_s`, not the current time: if a slow disk of this computer delays `record`, the next write starts late,
        # and its result shows that.
        due_s = max(due_s + writer.interval_s, write.ended_s)


def run_writers(writers: Sequence[AnyWriter], record: Callable[[WriteResult], None], stop: threading.Event) -> None:
    """Run all writers until `stop`. If one raises, as when it cannot record a write, all stop; raises its error."""
    _run_together([partial(write_repeatedly, writer, record) for writer in writers], stop)


def _run_together(tasks: Sequence[Callable[[threading.Event], None]], stop: threading.Event) -> None:
    def work(task: Callable[[threading.Event], None]) -> None:
        try:
            task(stop)
        finally:
            stop.set()

    with ThreadPoolExecutor(len(tasks)) as pool:
        futures = [pool.submit(work, task) for task in tasks]
    for future in futures:
        future.result()


def main() -> int:
    """Read the plan, and write until the drill stops this process."""
    is_injecting = threading.Event()
    signal.signal(INJECTION_BEGINS, lambda *_: is_injecting.set())
    signal.signal(INJECTION_ENDS, lambda *_: is_injecting.clear())

    def work(plan: WritePlan, event_writer: EventWriter, stop: threading.Event) -> None:
        for writer in plan.writers:
            if isinstance(writer, EditorWriter):
                writer.set_login(plan.editor)
        updates = (plan.updates.write, plan.updates.read) if plan.updates else ()
        tasks = [partial(task, plan.editor.find_last_client, event_writer.record) for task in updates]
        if plan.shoppers:
            tasks += [partial(plan.shoppers.shop, number, event_writer.record) for number in range(SHOPPERS)]
            tasks.append(partial(plan.shoppers.meet_faults, is_injecting, event_writer.record))
        writers = (*plan.writers, *plan.at_sql_nodes)
        savers = [writer.attach_saver() for writer in writers if plan.awaits_disk and isinstance(writer, RowWriter)]
        tasks += [partial(saver.run, event_writer.record) for saver in savers]
        _run_together([partial(run_writers, writers, event_writer.record), *tasks], stop)

    return run_recorder("chaos.record.workload", __doc__, WritePlan, work)


if __name__ == "__main__":
    sys.exit(main())
