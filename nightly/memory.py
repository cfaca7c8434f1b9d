"""What one night leaves for the next: open problems, messages that were not delivered, and drills that were tried."""

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from enum import StrEnum
from fcntl import LOCK_EX, flock
from pathlib import Path

from pydantic import BaseModel, Field, ValidationError

from clients.local_state import base
from common import atomic_file
from common.formats import Versioned
from environments.model import Environment
from environments.site import ExistingSite
from nightly import NightError
from provisioning.target.identity import hash_placement


class Severity(StrEnum):
    """The kinds of problems, from the mildest."""

    WARNING = "warning"
    INCONCLUSIVE = "inconclusive"
    FAILED = "failed"


class Problem(BaseModel):
    """What is wrong, and since when."""

    severity: Severity
    text: str
    since: datetime


class Message(BaseModel):
    """A message for the owner; `waiting` has the names of the receivers that have not got it yet."""

    title: str
    body: str
    waiting: list[str] = []


class Memory(Versioned):
    """`problems` by their subjects. `tried` is when a night last started each drill, whatever came of it."""

    problems: dict[str, Problem] = Field(default_factory=dict)
    outbox: list[Message] = Field(default_factory=list)
    tried: dict[str, datetime] = Field(default_factory=dict)


def find_file(environment: Environment | ExistingSite) -> Path:
    """By name and place, not by the target's id: that is unknown while the hypervisor is down."""
    place = environment.place if isinstance(environment, ExistingSite) else hash_placement(environment)
    return base() / "nights" / f"{environment.name}-{place}.json"


@contextmanager
def open_memory(environment: Environment | ExistingSite) -> Iterator[Memory]:
    """The memory, locked against other runs, and saved at the end. Raises NightError and OSError."""
    file = find_file(environment)
    file.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    with file.with_suffix(".lock").open("w") as lock:
        flock(lock, LOCK_EX)
        try:
            memory = Memory.model_validate_json(file.read_bytes()) if file.exists() else Memory()
        except ValidationError as error:
            why = error.errors()[0]["msg"]
            raise NightError(f"{file} cannot be read: {why}; without it, open problems are reported again") from error
        yield memory
        atomic_file.write_bytes(file, memory.model_dump_json(indent=1).encode(), 0o600)
