"""The run that has left a mark on the target, and whether it has ended."""

import os
from contextlib import suppress
from pathlib import Path
from typing import Self

from pydantic import BaseModel, ConfigDict, Field, ValidationError

from clients.local_state import describe_user, hash_with_boot_id


class Owner(BaseModel):
    """A process, which counts as ended from `expires_s` on. `pid` has a meaning on its `computer` only."""

    model_config = ConfigDict(frozen=True)

    user: str = ""
    computer: str = ""
    pid: int = Field(default=1, gt=0, lt=2**31)
    expires_s: int = 0

    @classmethod
    def of_this_process(cls, expires_s: float) -> Self:
        """`expires_s` is in seconds since 1970."""
        return cls(user=describe_user(), computer=_identify_computer(), pid=os.getpid(), expires_s=int(expires_s))

    @classmethod
    def parse(cls, text: str) -> Self:
        """A mark without an owner is of an earlier version, and has expired."""
        with suppress(ValidationError):
            return cls.model_validate_json(text)
        return cls()

    def has_ended(self, now_s: float) -> bool:
        """On its own computer, that is known as soon as the process is gone."""
        if self.computer == _identify_computer():
            try:
                os.kill(self.pid, 0)
            except ProcessLookupError:
                return True
            except PermissionError:
                pass
        return now_s >= self.expires_s

    def __str__(self) -> str:
        return f"process {self.pid} of {self.user}"


def _identify_computer() -> str:
    """Another container, or the same computer after a reboot, has other processes and so another id."""
    return hash_with_boot_id(str(Path("/proc/self/ns/pid").stat().st_ino))
