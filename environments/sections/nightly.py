"""`[nightly]`: when nightly runs start, and whom they tell."""

from datetime import time
from typing import Annotated, Literal, Self

from pydantic import Field, model_validator

from environments import hours
from environments.secret import SecretRef
from environments.sections.base import Section
from environments.sections.values import Name

ExtraDrill = Literal["hypervisor-partition", "sql-one-way-partition", "worker-packet-loss"]


class Nightly(Section):
    """What `haproof night` does, and whom it tells. Times are in the runner's time zone."""

    at: Annotated[str, Field(pattern=rf"^{hours.TIME}$", description="start of nightly runs", examples=["04:15"])] = (
        "03:00"
    )
    drill_hours: Annotated[
        str | None,
        Field(
            pattern=hours.PATTERN,
            description="hours in which nightly runs may run drills; to limit the days, put them before the hours. "
            "If absent, nightly runs have no drills",
            examples=["sat,sun 02:00-05:00"],
        ),
    ] = None
    extra_drills: Annotated[
        tuple[ExtraDrill, ...],
        Field(
            description="drills of partial network failures to include; by default, nightly runs of a built site "
            "leave them out",
            examples=[["worker-packet-loss"]],
        ),
    ] = ()
    notify: Annotated[
        dict[Name, SecretRef],
        Field(description="Apprise URLs of receivers, by names of your choice", examples=[{"mail": "env:NOTIFY_URL"}]),
    ] = {}
    heartbeat: Annotated[
        SecretRef | None, Field(description="URL that each finished run requests", examples=["env:HEARTBEAT_URL"])
    ] = None
    metrics_file: Annotated[
        str | None,
        Field(
            pattern=r"^[/~].*\.prom$",
            description="file for the text collector of node_exporter",
            examples=["/var/lib/prometheus/node-exporter/haproof.prom"],
        ),
    ] = None
    keep_days: Annotated[
        int, Field(ge=1, le=3650, description="days for which all nightly results are kept", examples=[30])
    ] = 14

    @model_validator(mode="after")
    def _starts_within_its_hours(self) -> Self:
        if self.drill_hours and not hours.Hours.parse(self.drill_hours).includes(time.fromisoformat(self.at)):
            raise ValueError(f"nights start at {self.at}, outside drill_hours; expected `at` within them")
        return self
