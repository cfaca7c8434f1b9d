"""An editor overwrites one private post with rising numbers, and a reader reads it at the same time.

Each request opens a connection of its own, so that writes and reads reach all replicas. Neither logs in: a login that
hangs would delay the writers whose outages are measured.
"""

import secrets
import threading
import time
from collections.abc import Callable
from itertools import count
from typing import Annotated, Any

from pydantic import BaseModel, ConfigDict, Field, PrivateAttr

from chaos.record.history import UPDATE, ReadResult, WriteResult
from clients.wordpress import WordPressClient, WordPressError

TIMEOUT_S = 5.0
FindClient = Callable[[], WordPressClient | None]  # that of the last login, if there was one


class Updates(BaseModel):
    """The post's title starts with `prefix`, and its first number is 0."""

    model_config = ConfigDict(frozen=True, extra="forbid")
    prefix: str
    write_interval_s: Annotated[float, Field(gt=0)]
    read_interval_s: Annotated[float, Field(gt=0)]
    _post: int | None = PrivateAttr(default=None)

    def write(self, find_client: FindClient, record: Callable[[WriteResult], None], stop: threading.Event) -> None:
        """Create the post, then overwrite it until `stop`. No number is sent twice."""
        numbers, wait_s = count(1), 0.0
        while not stop.wait(wait_s):
            wait_s = self.write_interval_s if self._post else min(self.write_interval_s, self.read_interval_s)
            if not (client := find_client()):
                continue
            number, error, started_s = str(next(numbers) if self._post else 0), "", time.monotonic()
            try:
                self._save(client, number)
            except Exception as failure:  # noqa: BLE001 - any error is a failed write, and is recorded
                error = f"{type(failure).__name__}: {failure}"
            times: dict[str, Any] = {"intended_s": started_s, "started_s": started_s, "ended_s": time.monotonic()}
            record(WriteResult(item_type=UPDATE, name=number, digest="", error=error, **times))

    def _save(self, client: WordPressClient, number: str) -> None:
        if self._post is None:
            self._post = client.save_private(f"{self.prefix}{secrets.token_hex(8)}", number, TIMEOUT_S).id
        else:
            client.overwrite(self._post, number, TIMEOUT_S)

    def read(self, find_client: FindClient, record: Callable[[ReadResult], None], stop: threading.Event) -> None:
        """Read the post until `stop`."""
        while not stop.wait(self.read_interval_s):
            if not (self._post and (client := find_client())):
                continue
            content, error, started_s = None, "", time.monotonic()
            try:
                content = client.read_content(self._post, TIMEOUT_S)
            except (WordPressError, OSError, LookupError, TypeError) as failure:
                error = f"{type(failure).__name__}: {failure}"
            record(ReadResult(content=content, error=error, started_s=started_s, ended_s=time.monotonic()))
