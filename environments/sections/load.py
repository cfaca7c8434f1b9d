"""`[load]`: the traffic of load tests, and their objective."""

from enum import StrEnum
from typing import Annotated

from pydantic import Field, field_validator

from environments.sections.base import Section

Contact = Annotated[str, Field(pattern=r"^[!-~]*$")]


class Visit(StrEnum):
    """A visitor's journey; the last three need a login. `page` is one page without its images, scripts and styles.

    `order` needs `wordpress.test_shop`.
    """

    PAGE = "page"
    READ = "read"
    SEARCH = "search"
    COMMENT = "comment"
    ORDER = "order"
    EDIT = "edit"
    PUBLISH = "publish"
    UPLOAD = "upload"


class Objective(Section):
    """The service level objective: the 95th percentile of response times, and the share of failed requests."""

    p95_ms: Annotated[float, Field(gt=0, description="95th percentile of response times")]
    failed_max: Annotated[float, Field(ge=0, lt=1, description="share of requests that may fail, from 0 to 1")] = 0.01


class Load(Section):
    """The traffic of load tests: the mix of visits, the think time between pages, and the objective."""

    objective: Annotated[
        Objective | None, Field(description="service level objective; if absent, load tests measure and do not judge")
    ] = None
    weights: Annotated[
        dict[Visit, Annotated[float, Field(ge=0)]],
        Field(min_length=1, description="how often each kind of visit happens, relative to the others"),
    ] = {Visit.READ: 1.0}
    think_s: Annotated[float, Field(ge=0, description="time that a visitor spends on a page")] = 0.0
    peak_rate: Annotated[
        float | None,
        Field(
            gt=0,
            description="visitors per second at your busiest time; `load capacity` says whether the site can serve "
            "them",
            examples=[6],
        ),
    ] = None
    rate_max: Annotated[
        float | None,
        Field(
            ge=1,
            description="visitors per second that no load test exceeds; required for tests with more than 10 on an "
            "existing site",
            examples=[50],
        ),
    ] = None
    contact: Annotated[
        Contact,
        Field(
            description="e-mail address or URL in the User-Agent of load tests; if absent, a built site uses "
            "`wordpress.admin_email`",
            examples=["you@example.org"],
        ),
    ] = ""

    @field_validator("weights")
    @classmethod
    def _sends_somebody(cls, value: dict[Visit, float]) -> dict[Visit, float]:
        if not any(value.values()):
            raise ValueError("expected at least one weight above 0")
        return value
