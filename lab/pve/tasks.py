"""Tasks: each has a UPID and its own thread, and its record survives a restart of the daemon."""

import itertools
import json
import os
import re
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from urllib.parse import quote

import httpx

from common.atomic_file import write_json
from lab.pve.driver import DriverError
from lab.pve.errors import PveError, parameter_error

Log = Callable[[str], None]
UPID = re.compile(r"UPID:([^:\s]+):([0-9A-F]{8}):([0-9A-F]{8,9}):([0-9A-F]{8}):([^:\s/]+):([^:\s/]*):([^:\s/]+):")
MAX_TASKS = 1000
INTERRUPTED = "interrupted"


@dataclass(frozen=True)
class Task:
    """One task; times in seconds since 1970, `exitstatus` None while it runs."""

    upid: str
    node: str
    pid: int
    pstart: int
    starttime: int
    type: str
    id: str
    user: str
    log: tuple[str, ...] = ()
    endtime: int | None = None
    exitstatus: str | None = None


class Tasks:
    """Runs tasks, and stores the records of the last thousand in one file each.

    A task runs on the host that `locate` returns for its subject, or else on `node`.
    """

    def __init__(self, directory: Path, node: str, locate: Callable[[str], str | None] = lambda _: None) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._directory = directory
        self._node = node
        self._locate = locate
        self._guard = threading.Lock()
        self._pids = itertools.count(os.getpid())  # numbers for UPIDs: tasks are threads and have no PID
        self._threads: dict[str, threading.Thread] = {}
        self._closed = False
        records = (json.loads(path.read_text()) for path in directory.glob("*.json"))
        tasks = [Task(**{**record, "log": tuple(record["log"])}) for record in records]
        self._tasks = {task.upid: task for task in sorted(tasks, key=lambda task: (task.starttime, task.pid))}
        for task in tasks:
            if task.exitstatus is None:
                self._finish(task.upid, INTERRUPTED)

    def __iter__(self) -> Iterator[Task]:
        with self._guard:
            return iter(tuple(self._tasks.values()))

    def get(self, upid: str, node: str | None = None) -> Task:
        """Find a task, of any host or of `node`; raises PVE's error for a malformed or unknown UPID."""
        if not UPID.fullmatch(upid):
            raise parameter_error({"upid": "unable to parse worker upid"})
        with self._guard:
            task = self._tasks.get(upid)
        if task is None or node not in (None, task.node):
            raise parameter_error({"upid": "no such task"})
        return task

    def start(self, kind: str, subject: str, user: str, work: Callable[[Log], None], node: str | None = None) -> str:
        """Run `work(log)` in a thread and return the UPID. `subject` is what it changes, mostly a VM id.

        The task's exit status is OK, or the text of a PveError, DriverError, OSError or HTTP error.
        """
        node = node or self._locate(subject) or self._node
        subject = quote(subject, safe="@")  # a UPID has colons between its fields, and no slashes or spaces
        pid, pstart, now = next(self._pids), int(time.monotonic() * 100) & 0xFFFFFFFF, int(time.time())
        upid = f"UPID:{node}:{pid:08X}:{pstart:08X}:{now:08X}:{kind}:{subject}:{user}:"
        task = Task(upid, node, pid, pstart, now, kind, subject, user)
        thread = threading.Thread(target=self._run, args=(upid, work), name=f"task {kind} {subject}", daemon=True)
        with self._guard:
            if self._closed:
                raise PveError(503, "the lab is shutting down and accepts no new tasks")
            self._tasks[upid] = task
            self._save(task)
            self._prune()
            self._threads[upid] = thread
            thread.start()
        return upid

    def wait(self, upid: str, timeout_s: float | None = None) -> Task:
        """Wait up to `timeout_s` for a task to finish, and return its record."""
        with self._guard:
            thread = self._threads.get(upid)
        if thread:
            thread.join(timeout_s)
        return self.get(upid)

    def close(self, timeout_s: float) -> None:
        """Accept no new tasks, and wait up to `timeout_s` for all running ones."""
        with self._guard:
            self._closed = True
            threads = tuple(self._threads.values())
        deadline = time.monotonic() + timeout_s
        for thread in threads:
            thread.join(max(0.0, deadline - time.monotonic()))

    def _run(self, upid: str, work: Callable[[Log], None]) -> None:
        status = "internal error in the lab: see `haproof lab logs`"
        try:
            work(lambda line: self._log(upid, line))
            status = "OK"
        except (PveError, DriverError, OSError, httpx.HTTPError) as error:
            status = str(error).strip() or type(error).__name__
        finally:
            self._finish(upid, status)

    def _log(self, upid: str, line: str) -> None:
        with self._guard:
            task = self._tasks[upid]
            self._tasks[upid] = replace(task, log=(*task.log, *line.splitlines()))

    def _finish(self, upid: str, status: str) -> None:
        self._log(upid, "TASK OK" if status == "OK" else f"TASK ERROR: {status}")
        with self._guard:
            task = replace(self._tasks[upid], exitstatus=status, endtime=int(time.time()))
            self._tasks[upid] = task
            self._threads.pop(upid, None)
            self._save(task)

    def _save(self, task: Task) -> None:
        write_json(self._directory / f"{task.upid}.json", asdict(task))

    def _prune(self) -> None:
        excess = max(0, len(self._tasks) - MAX_TASKS)
        finished = (upid for upid, task in self._tasks.items() if task.exitstatus is not None)
        for upid in tuple(itertools.islice(finished, excess)):
            del self._tasks[upid]
            (self._directory / f"{upid}.json").unlink(missing_ok=True)
