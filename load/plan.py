"""The plan of a load test. It contains secrets, so it is passed between processes and never written to disk."""

from collections.abc import Mapping
from typing import Annotated

from pydantic import BaseModel, Field, model_validator

from clients.private_route import SshRoute
from environments.model import Contact, Url, Visit
from load.brake import PATIENCE_S
from load.results.record import Locustfile, compute_order_share
from load.workers.arrivals import Segment

LOGGED_IN = frozenset({Visit.EDIT, Visit.PUBLISH, Visit.UPLOAD})
WRITING = LOGGED_IN | {Visit.COMMENT, Visit.ORDER}
GRACE_S = 5.0  # for the last responses, after their own timeout
# An order has seven slow requests and three random pauses. A visit that is cut short would count against the shop.
ORDER_GRACE_S, ORDER_GRACE_PAUSES = 30.0, 10
REQUEST_RATE_MAX = 100.0  # per second, without permission: a little more than ten readers send


class LoadNotStarted(Exception):
    """Nothing was sent; the message says why, and what to do."""


class Editor(BaseModel, frozen=True, extra="forbid"):
    """An account of the site, and the headers that Cloudflare Access demands from programs.

    If the site has no TLS, the password takes the `route`.
    """

    user: str
    password: Annotated[str, Field(repr=False)]
    headers: Annotated[Mapping[str, str], Field(repr=False)] = {}
    route: Annotated[SshRoute | None, Field(repr=False)] = None


class Replay(BaseModel, frozen=True, extra="forbid"):
    """Paths from an access log, each as often as it was drawn. A visit is one page, and its share of the assets."""

    pages: Annotated[tuple[str, ...], Field(min_length=1, repr=False)]
    assets: Annotated[tuple[str, ...], Field(repr=False)] = ()
    assets_per_page: Annotated[float, Field(ge=0)] = 0.0


class ShopPlan(BaseModel, frozen=True, extra="forbid"):
    """The run's product in a test shop, and the paths of the shop's pages. A shop need not have a `cart_page`.

    Each customer's e-mail address is `prefix` and 16 hexadecimal digits at `mail_domain`, for the clean-up.
    """

    product: int
    product_page: str
    cart_page: str
    checkout_page: str
    address: Mapping[str, str]
    prefix: str
    mail_domain: str


class Plan(BaseModel, frozen=True, extra="forbid"):
    """A load test."""

    url: Url
    segments: Annotated[tuple[Segment, ...], Field(min_length=1)]
    poisson_seed: int | None = None  # without a seed, visitors arrive at even intervals
    weights: Mapping[Visit, Annotated[float, Field(ge=0)]]
    think_s: Annotated[float, Field(ge=0)] = 0.0  # mean pause between pages
    workers: Annotated[int, Field(ge=1)] = 1
    in_flight_max: Annotated[int, Field(ge=1)] = 1000  # visits in progress of a worker; further visitors are not sent
    timeout_s: Annotated[float, Field(gt=0)] = 10.0
    keep_connections: bool = False
    resolve: Mapping[str, str] = {}  # addresses by name, like curl's --resolve
    ca: str = ""  # PEM text
    editor: Editor | None = None
    contact: Contact = ""
    name_prefix: str = "haproof-load-"  # of new posts and files
    pages: tuple[str, ...] = ()  # paths that visitors choose among; by default, the posts on the front page
    locustfile: Locustfile | None = None  # takes the place of `weights`
    headers: Annotated[Mapping[str, str], Field(repr=False)] = {}  # for the requests of a locustfile
    why_not_permitted: str = "this run has no permission"  # to write or to exceed REQUEST_RATE_MAX; empty if permitted
    has_cache: bool = False  # the site has a page cache, so stored responses are counted
    bypass_cache: bool = False
    # Copies of the page at `url` from before the run, as Latin-1. Responses must have the content of these copies.
    front_pages: Annotated[tuple[str, ...], Field(repr=False)] = ()
    checks_pages: bool = True  # false for another application than WordPress: then any status 200 is a response
    replay: Replay | None = None  # takes the place of `weights`
    assets_max: int | None = None  # that a visitor loads of a page
    stop_after_down_s: float = PATIENCE_S
    stop_p95_ms: float | None = None  # the run stops when the p95 of a kind of request can no longer meet this limit
    shop: ShopPlan | None = None  # known only when the run's product exists

    @model_validator(mode="after")
    def _check_visits(self) -> "Plan":
        if not (self.locustfile or self.replay or any(self.weights.values())):
            raise ValueError("expected a weight above 0 for at least one visit")
        if self.editor is None and LOGGED_IN.intersection(self.writes):
            raise ValueError("edit, publish and upload need an editor's account")
        return self

    @property
    def writes(self) -> tuple[Visit, ...]:
        """The visits that write on the site."""
        return tuple(visit for visit, weight in self.weights.items() if weight and visit in WRITING)

    @property
    def order_share(self) -> float:
        """The share of visitors who order."""
        return compute_order_share(self.weights)

    @property
    def last_visits_s(self) -> float:
        """How long visits may go on after the last arrival."""
        return self.timeout_s + (ORDER_GRACE_S + ORDER_GRACE_PAUSES * self.think_s if self.order_share else GRACE_S)

    @property
    def peak_rate(self) -> float:
        """The highest rate of arrivals."""
        return max(max(part.first_rate, part.last_rate) for part in self.segments)

    @property
    def folder(self) -> str:
        """The folder of `url`, with a slash at both ends; other folders may be other applications."""
        return (self.url.path or "/").rpartition("/")[0] + "/"

    @property
    def user_agent(self) -> str:
        """Tells the site's owner what sends the requests, and how to reach its user."""
        return f"haproof-load (+{self.contact})" if self.contact else "haproof-load"
