"""The file server's record of a move. With it, the next build continues a move that was interrupted."""

from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import StrEnum
from typing import Self

from environments.roles import Role
from provisioning.nas.jobs import MOVE_RECORD
from provisioning.nas.place import Place
from provisioning.target.survey import Contents, Survey


class Stage(StrEnum):
    """How far a move is."""

    BEGUN = "begun"
    PREPARED = "prepared"  # the destination has only what this move has copied
    STOPPED = "stopped"  # the site may be stopped
    VERIFIED = "verified"  # both places have the same files, and the volume may be missing


@dataclass(frozen=True)
class Move:
    """A new site has no `origin`. `since` is the result of `FileCopy.copy_live_site`."""

    origin: Place | None
    destination: Place
    stage: Stage = Stage.BEGUN
    since: str = ""
    began: str = field(default_factory=lambda: f"{datetime.now(UTC):%Y%m%d-%H%M%S}")

    @classmethod
    def read(cls, disk: Contents) -> Self | None:
        """The record on the file server's disk; None if no move is under way."""
        if (destination := Place.parse(disk.first("move to"))) is None:
            return None
        origin, stage = Place.parse(disk.first("move from")), Stage(disk.first("move stage"))
        return cls(origin, destination, stage, disk.first("move since"), disk.first("move began"))

    @property
    def has_stopped_site(self) -> bool:
        """Whether the site may be down because of it."""
        return bool(self.origin) and self.stage in (Stage.STOPPED, Stage.VERIFIED)

    @property
    def rows(self) -> str:
        """The text of its record."""
        origin, destination = self.origin.row if self.origin else "", self.destination.row
        values = {"from": origin, "to": destination, "stage": self.stage, "since": self.since, "began": self.began}
        return "".join(f"move {key}\t{value}\n" for key, value in values.items())


def write_record(survey: Survey, move: Move | None) -> None:
    """Replace the record, or delete it; raises ActionFailed."""
    server, new = survey.environment.with_role(Role.NFS)[0], f"{MOVE_RECORD}.new"
    write = f"mkdir -p $(dirname {new}) && cat > {new} && test -s {new} && sync {new} && mv {new} {MOVE_RECORD}"
    script = write if move else f"rm -f {MOVE_RECORD}"
    survey.shell.check(server, f"{script} && sync $(dirname {new})", stdin=move.rows if move else "")
    survey.refresh([server])
