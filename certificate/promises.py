"""The promises of `features/promises.toml`."""

import tomllib
from pathlib import Path

from pydantic import BaseModel, ConfigDict, model_validator

EXISTING_SITE = "existing_site"  # the key of a promise's text for a site that haproof did not build


class Promise(BaseModel):
    """A promise; `built` is false if the target has nothing to test it on, and `reason` says why."""

    model_config = ConfigDict(frozen=True, extra="forbid")
    id: str
    text: str
    layer: str
    built: bool
    reason: str = ""

    @model_validator(mode="after")
    def _has_its_reason(self) -> "Promise":
        if self.built == bool(self.reason):
            raise ValueError(f"{self.id}: expected a reason if built is false, and none otherwise")
        return self


def read(path: Path) -> tuple[Promise, ...]:
    """The promises in `path`, in its order; raises OSError or ValueError."""
    rows = tomllib.loads(path.read_text())["promise"]
    return tuple(Promise.model_validate({key: row[key] for key in row if key != EXISTING_SITE}) for row in rows)
