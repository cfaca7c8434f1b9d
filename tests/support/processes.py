"""Processes of this machine (proc(5))."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path


def list_children(pid: int) -> list[int]:
    """Return the IDs of the child processes of all threads of `pid`; none if it has exited."""
    children: list[int] = []
    for task in Path(f"/proc/{pid}/task").glob("*"):
        with suppress(FileNotFoundError, ProcessLookupError):  # the thread has ended
            children += map(int, (task / "children").read_text().split())
    return children


def find_processes(name: str) -> Iterator[int]:
    """Yield the IDs of the processes that run a program with this name."""
    for entry in Path("/proc").iterdir():
        with suppress(OSError):
            if entry.name.isdigit() and (entry / "comm").read_text().strip() == name:
                yield int(entry.name)
