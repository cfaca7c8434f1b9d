"""Which scenarios about the public host cannot be tested with an environment file, and the line that changes that.

`--plan` lists these gaps, and the steps of the scenarios stop at the same ones.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum

from environments.model import Edge, Environment

UNAUTHORISED_SCENARIO = "An unauthorised address gets no PIN and cannot tell"
EXPIRY_SCENARIO = "An expired PIN is refused"
PIN_SCENARIOS = (
    "An authorised address gets in by PIN",
    UNAUTHORISED_SCENARIO,
    "Wrong and used PINs are refused",
    "Forged sessions are refused",
    EXPIRY_SCENARIO,
)


class EdgeNeed(StrEnum):
    """What some scenarios need from the owner of a target."""

    OUTSIDE = "a place outside"
    PINS = "a way to receive PINs"
    UNAUTHORISED_ADDRESS = "an unauthorised address"


@dataclass(frozen=True)
class EdgeGap:
    """Scenarios of `promise` that stay untested until the file has `line`, which is TOML with a dotted key."""

    need: EdgeNeed
    promise: str
    scenarios: tuple[str, ...]
    reason: str
    line: str

    def __str__(self) -> str:
        return f"{self.reason}; set {self.line}"


def forecast_edge_gaps(environment: Environment) -> list[EdgeGap]:
    """The gaps that follow from the file alone; none without [edge], where these scenarios do not apply."""
    return list(_find_gaps(environment.edge)) if environment.edge else []


def _find_gaps(edge: Edge) -> Iterator[EdgeGap]:
    if not (edge.outside or edge.proxy):
        yield EdgeGap(
            EdgeNeed.OUTSIDE,
            "P9",
            ("No way leads round the tunnel",),
            "tests need an SSH server (edge.outside) or an HTTP proxy (edge.proxy) outside the target's networks",
            'edge.outside = { host = "HOST", user = "USER", private_key = "file:PATH", host_key = "TYPE KEY" }',
        )
    if not (edge.imap or edge.typed_pins or edge.mailbox):
        yield EdgeGap(
            EdgeNeed.PINS,
            "P10",
            PIN_SCENARIOS,
            "tests need PINs from a mailbox (edge.imap) or from a person at the terminal (edge.typed_pins)",
            'edge.imap = { host = "HOST", user = "USER", password = "env:HAPROOF_IMAP_PASSWORD" }',
        )
    if not edge.admin_emails:
        yield EdgeGap(
            EdgeNeed.PINS,
            "P10",
            PIN_SCENARIOS,
            "only domains are authorised, and tests need an address of yours to request PINs for",
            'edge.admin_emails = ["ADDRESS"]',
        )
    if not edge.unauthorised_email:
        yield EdgeGap(
            EdgeNeed.UNAUTHORISED_ADDRESS,
            "P10",
            (UNAUTHORISED_SCENARIO,),
            "tests need a second address of yours that is not authorised",
            'edge.unauthorised_email = "ADDRESS"',
        )
