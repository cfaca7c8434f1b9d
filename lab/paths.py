"""The lab's directories on this machine."""

import os
from dataclasses import dataclass
from pathlib import Path

from common.folders import find_user_folder
from common.lab_folder import find_lab_folder


@dataclass(frozen=True)
class Paths:
    """`haproof lab down` keeps `state`, a reboot deletes `run`, and `cache` can be rebuilt.

    The last part of `run` also names the lab's cgroups: labs with different `run` directories are independent.
    """

    state: Path
    run: Path
    cache: Path

    @property
    def guest_roots(self) -> Path:
        """The folder with a mount point for the root disk of each running container."""
        return self.run / "roots"

    @classmethod
    def default(cls) -> "Paths":
        """Read HAPROOF_LAB_STATE, HAPROOF_LAB_RUN and XDG_CACHE_HOME, with machine-wide defaults.

        State and run are per machine, not per checkout: there is one lab on a machine.
        """
        return cls(
            state=find_lab_folder(),
            run=Path(os.environ.get("HAPROOF_LAB_RUN", "/run/haproof-lab")),
            cache=find_user_folder("CACHE") / "haproof",
        )
