"""What visitors noticed of a failure, as a drill's `verdict.json` records it."""

from collections.abc import Mapping
from dataclasses import dataclass

from results.tolerances import PAGE_RESPONSE_MAX_S

# For each route to the site, two probes: of the address 20 times a second, and of a complete page once a second.
ADDRESS_AND_PAGES: Mapping[str, tuple[str, str]] = {"public": ("public", "page/public"), "inside": ("vip", "page/vip")}
# With a page cache, the probes above stand for people who need WordPress, and these probes for readers of cached pages.
READERS_AT: Mapping[str, str] = {"public": "reader/public", "inside": "reader/vip"}
DRAIN = "drain"  # the name of the fault that drains a node
NOT_DRAINED = "was not drained"
KINDS = ("down", "partial", "slow")
# Faults whose names end like this happen in an instant, so no duration is shown for them.
MOMENTARY = ("killed", "deleted", "evicted", "restart", "reboot")
TICKS_S = (1, 2, 5, 10, 20, 30, 60, 120, 300, 600, 1800, 3600)  # the round steps of a scale of time


def format_seconds(length_s: float) -> str:
    """A duration in seconds for people: with tenths below ten, and without a line break."""
    return f"{length_s:.{int(length_s < 9.95)}f}\N{NO-BREAK SPACE}s"


@dataclass(frozen=True)
class VisitorLoss:
    """What visitors lost on one route to the site, and how much was allowed; None without a time limit.

    `slow_s`: the longest delay of pages that did load. `until_repaired`: the site was down until the fault was undone.
    `failed_share`: of the requests in `partial_s`. `forgiven`: the requests that failed in an interruption that is too
    short to count; if nothing else failed, `partial_s` is the interruption's length.
    """

    down_s: float
    down_allowed_s: float | None
    partial_s: float
    partial_allowed_s: float | None
    slow_s: float
    until_repaired: bool
    failed_share: float = 0.0
    forgiven: int = 0

    @property
    def lost(self) -> tuple[float, float, float]:
        """Sort key, in seconds: site down, then some failures, then slow pages."""
        return self.down_s, self.partial_s, self.slow_s

    @property
    def kind(self) -> str:
        """The worst that visitors noticed: `down`, `partial`, `slow` or `nothing`."""
        return next((kind for kind, lost_s in zip(KINDS, self.lost, strict=True) if lost_s), "nothing")

    @property
    def only_forgiven(self) -> bool:
        """Whether all failures were in one interruption that is too short to count."""
        return bool(self.forgiven) and not self.down_s and not self.failed_share

    def __str__(self) -> str:
        """The loss in a few words."""
        match self.kind:
            case "down":
                return f"site down {format_seconds(self.down_s)}"
            case "partial" if self.only_forgiven:
                return _count(self.forgiven, "request", "failed")
            case "partial":
                return f"some errors {format_seconds(self.partial_s)}"
            case "slow":
                return f"slow pages, {format_seconds(self.slow_s)}"
        return "visitors notice nothing"

    @property
    def cost(self) -> str:
        """The loss in a few words. Without a failover, the outage's length only reflects the drill's duration."""
        return f"site down until it is back ({format_seconds(self.down_s)})" if self.until_repaired else str(self)

    @property
    def length_s(self) -> float:
        """Seconds until visitors noticed nothing any more; slow pages count only if nothing failed."""
        return self.down_s + self.partial_s or self.slow_s

    @property
    def allowed_s(self) -> float:
        """The time limit for all requests to succeed again, in seconds."""
        return max(self.down_allowed_s or 0.0, self.partial_allowed_s or 0.0)


@dataclass(frozen=True)
class ReaderImpact:
    """What readers of cached pages lost on each route; None for a route that was not measured.

    `is_emulated`: the public route leads through an emulated Cloudflare.
    """

    public: VisitorLoss | None
    inside: VisitorLoss | None
    is_emulated: bool = False

    @property
    def worst(self) -> VisitorLoss | None:
        """The greater loss of the two routes."""
        return max((loss for loss in (self.public, self.inside) if loss), key=lambda loss: loss.lost, default=None)

    @property
    def noticed(self) -> str:
        """What readers noticed on each route, in a few words; empty if readers noticed nothing."""
        public = "through the emulated Cloudflare" if self.is_emulated else "at the public host"
        ways = {"on the LAN": self.inside, public: self.public}
        return "; ".join(f"{way}, {loss}" for way, loss in ways.items() if loss and any(loss.lost))

    @property
    def sentence(self) -> str:
        """What readers noticed, as a sentence."""
        if not self.inside:
            return "What readers of cached pages noticed was not measured."
        return f"Readers of cached pages{f': {self.noticed}' if self.noticed else ' noticed nothing'}."


@dataclass(frozen=True)
class Impact:
    """What failed for `held_s` seconds, and what visitors noticed at the public host and at the virtual address.

    `together`: several machines failed at the same time. `public` or `inside` is None if it was not measured.
    `failed_writes`: posts and uploads of editors that were not acknowledged. `hosts`: hosts that failed as a whole.
    With a page cache, `public` and `inside` are about people who need WordPress, and `readers` about all others.
    `editors_s`: how long editors could not write.
    """

    component: str
    machines: tuple[str, ...]
    together: bool
    faults: tuple[str, ...]
    held_s: float
    public: VisitorLoss | None
    inside: VisitorLoss | None
    failed_writes: int = 0
    hosts: tuple[str, ...] = ()
    readers: ReaderImpact | None = None
    editors_s: float = 0.0

    @property
    def fault(self) -> str:
        """The faults and their duration."""
        lasting = not self.faults[0].endswith(MOMENTARY) if self.faults else False
        return " and ".join(self.faults) + (f", {self.held_s:.0f} s" if lasting else "")

    @property
    def unaffected(self) -> str:
        """The route, `public` or `inside`, whose visitors noticed nothing while the other route had a loss."""
        ways = {"public": self.public, "inside": self.inside}
        unaffected = [name for name, way in ways.items() if way and not any(way.lost)]
        return unaffected[0] if len(unaffected) == 1 and all(ways.values()) else ""

    @property
    def worst(self) -> VisitorLoss | None:
        """The greater loss of the two routes to the site."""
        return max((loss for loss in (self.public, self.inside) if loss), key=lambda loss: loss.lost, default=None)

    @property
    def editors(self) -> str:
        """How long editors waited, if that was much longer than what visitors noticed."""
        is_longer = self.editors_s > (self.worst.length_s if self.worst else 0.0) + PAGE_RESPONSE_MAX_S
        return f"editors could not write for {format_seconds(self.editors_s)}" if is_longer else ""

    @property
    def sentence(self) -> str:
        """What visitors noticed, in one sentence; more sentences say what readers of cached pages and editors lost."""
        editors = f" {_count(self.failed_writes, 'write', 'of editors failed')}." if self.failed_writes else ""
        editors += f" {self.editors.capitalize()}." if self.editors else ""
        if self.readers:
            return f"{self.readers.sentence} {self._describe_visitors(' who need WordPress')}{editors}"
        return self._describe_visitors() + editors

    def _describe_visitors(self, which: str = "") -> str:
        loss = self.worst
        if loss is None:
            return f"What visitors{which} noticed was not measured."
        if not any(loss.lost):
            return f"Visitors{which} noticed nothing."
        # If one route was unaffected, name the visitors of the other route.
        who = {"inside": "Visitors of the public host", "public": "Visitors on the LAN"}.get(
            self.unaffected, "Visitors"
        )
        who += which
        if loss.down_s:
            takeover = "; nothing took over" if loss.until_repaired else ""
            return f"{who} were without the site for {_format_loss(loss.down_s, loss.down_allowed_s)}{takeover}."
        slow = f"waited up to {loss.slow_s:.1f} s for a page"
        if loss.only_forgiven:
            return f"{who} were served{f' and {slow}' if loss.slow_s else ''}, but {loss}, too briefly to count."
        if loss.partial_s:
            share = f"{100 * loss.failed_share:.0f} % of" if loss.failed_share else "some"
            lost = _format_loss(loss.partial_s, loss.partial_allowed_s)
            return f"{who} were served, but {share} requests failed for {lost}."
        return f"{who} were served, and {slow}."


def _count(number: int, noun: str, rest: str) -> str:
    return f"{number} {noun}{'s' * (number != 1)} {rest}"


def _format_loss(lost_s: float, allowed_s: float | None) -> str:
    if allowed_s is None:
        return f"{lost_s:.1f} s"
    return f"{lost_s:.1f} s{' of' if lost_s <= allowed_s else ','} {allowed_s:g} s allowed"
