"""`[chaos]`: what drills may do."""

from typing import Annotated

from pydantic import Field

from environments.sections.base import Section


class Chaos(Section):
    """Whether drills may reboot, stop or break machines of this target, and their limits."""

    allowed: Annotated[bool, Field(description="whether drills and other disruptive tests may run at all")] = False
    machines_down_max: Annotated[
        int, Field(ge=0, description="how many machines a drill may take down at the same time")
    ] = 1
    stop_after_s: Annotated[
        float, Field(gt=0, description="a drill stops and heals its faults when the site has been down for this long")
    ] = 60
    shared_hosts: Annotated[
        tuple[str, ...],
        Field(
            description="hosts that drills may switch off or empty, even though these hosts run other guests or "
            "haproof itself",
            examples=[["pve3"]],
        ),
    ] = ()
    manual_power: Annotated[
        bool,
        Field(description="whether a person at the terminal cuts the power of hosts without a `bmc`", examples=[True]),
    ] = False
    probes_per_second: Annotated[
        int,
        Field(
            ge=5,
            le=20,
            description="how often a drill requests the site; fewer probes leave a small host more processor time, and "
            "measure outages less precisely. Without this key, drills of the lab's target choose the rate",
            examples=[10],
        ),
    ] = 20
    promises_s: Annotated[
        dict[str, dict[str, Annotated[float, Field(ge=0)]]],
        Field(
            description="stricter limits for downtime, by drill and service", examples=[{"worker-power": {"vip": 30}}]
        ),
    ] = {}
