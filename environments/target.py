"""What both kinds of environment file have: that of a target that haproof builds, and that of an existing site."""

from collections.abc import Sequence
from typing import Protocol

from environments.model import Backup, Chaos, Machine, Nightly


class Target(Protocol):
    """An `Environment` or an `OwnSite`. Code that serves both takes this type, so that mypy checks what it reads."""

    @property
    def name(self) -> str:
        """What `--chaos` must repeat."""

    @property
    def machines(self) -> Sequence[Machine]:
        """Declared or discovered."""

    @property
    def chaos(self) -> Chaos:
        """The limits of drills."""

    @property
    def nightly(self) -> Nightly:
        """The settings of nights."""

    @property
    def backup(self) -> Backup | None:
        """None if haproof makes no backups of it."""
