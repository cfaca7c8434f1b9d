"""Separates the site's traffic from that of other hosts in the same log, and asks if that would be a guess."""

import re
from collections import defaultdict
from collections.abc import Iterable
from functools import lru_cache

from common.text import escape_line
from load.logs.files import LogUnreadable
from load.logs.formats import Entry
from load.logs.traffic import Traffic
from load.logs.visits import Counted

UNNAMED = "-"  # stands for the host of lines that name none
HOSTS_MAX, SHOWN_MAX, NAME_MAX = 1000, 10, 253  # a client can send any name
# In a log without hosts, a few lines have one: scanners for open proxies request whole URLs.
STRAY_SHARE = 0.05
HOST_AFFIXES = re.compile(r"^www\.|\.?(?::\d+)?$")
ADDRESS = re.compile(r"[\d.]+|\[.*\]")


@lru_cache(maxsize=256)
def normalize_host(host: str) -> str:
    """In lower case, and without `www.`, a last dot and the port."""
    return HOST_AFFIXES.sub("", host[:NAME_MAX].lower()) or UNNAMED


class TrafficByHost:
    """`declared` are the site's names by its environment. `chosen` are the user's names in their place."""

    def __init__(self, declared: Iterable[str], chosen: Iterable[str]) -> None:
        self._chosen = frozenset(map(normalize_host, chosen))
        self._names = self._chosen or frozenset(map(normalize_host, declared))
        self._site, self._unnamed, self._other = Traffic(), Traffic(), Traffic()
        self._pages: dict[str, int] = defaultdict(int)
        self._is_site_named = False

    def add(self, entry: Entry, counted: Counted | None) -> None:
        """Add any request of the log."""
        host = normalize_host(entry.host) if entry.host else UNNAMED
        if host in self._names:
            traffic, self._is_site_named = self._site, True
        else:
            traffic = self._unnamed if host == UNNAMED else self._other
        if counted:
            traffic.add(entry, counted)
            if traffic is not self._other or host in self._pages or len(self._pages) < HOSTS_MAX:
                self._pages[host] += not counted.is_asset

    @property
    def pages(self) -> int:
        """The number of pages of all hosts."""
        return self._site.pages + self._unnamed.pages + self._other.pages

    def select(self) -> tuple[Traffic, list[str]]:
        """The site's traffic, and the hosts that it is from. Needs at least one page; raises LogUnreadable."""
        found = sorted(host for host in self._names if self._pages.get(host))
        others = sorted(self._pages.keys() - self._names - {UNNAMED})
        if self._chosen:
            if missing := sorted(self._chosen.difference(found)):
                raise self._ask(f"the log has no page of {escape_line(missing[0])}")
            return self._site, found
        if self._unnamed.pages:
            if not found and self._other.pages <= STRAY_SHARE * self._unnamed.pages:
                return self._unnamed, []
        # Visitors may reach a site by a name that its environment lacks, so an address alone decides nothing.
        elif found and not (self._other.pages and all(map(ADDRESS.fullmatch, found))):
            return self._site, found
        elif len(others) == 1 and not self._is_site_named:
            return self._other, others
        raise self._ask("haproof cannot tell which hosts of the log are this site")

    def _ask(self, problem: str) -> LogUnreadable:
        hosts = sorted((item for item in self._pages.items() if item[1]), key=lambda item: (-item[1], item[0]))
        rows = [
            f"{pages:>10}  {escape_line(host)}{' (lines without a host)' if host == UNNAMED else ''}"
            for host, pages in hosts[:SHOWN_MAX]
        ]
        more = ["            and others"] if len(hosts) > SHOWN_MAX else []
        advice = "Add --log-host HOST for each host whose visitors count."
        return LogUnreadable("\n".join([f"{problem}:", f"{'pages':>10}  host", *rows, *more, advice]))
