"""Reads the peak and the mix of requests of one site from the files of an access log."""

import os
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from load.logs.files import CopyCheck, LogUnreadable, read_lines
from load.logs.formats import EXPECTED, Entry, LineUnreadable, NoRequest, parse_line
from load.logs.hosts import TrafficByHost
from load.logs.traffic import Peak
from load.logs.visits import classify_request
from load.plan import Replay

# Lines that cannot be read may all belong to the peak. A few damaged ones are in any long log.
UNREADABLE_SHARE, UNREADABLE_FEW = 0.05, 10


@dataclass(frozen=True)
class AccessLog:
    """`hosts` is empty if the log names none. `pages` are this site's, and `other_pages` those of other hosts.

    Of all `requests`, `left_out` are not replayed.
    """

    name: str
    hosts: tuple[str, ...]
    peak: Peak
    replay: Replay
    requests: int
    pages: int
    other_pages: int
    left_out: int
    unreadable: int

    def describe(self) -> str:
        """The log in a few sentences."""
        rate = f"{self.peak.rate:.3g}" if self.peak.rate < 100 else f"{self.peak.rate:.0f}"
        hosts = f" of {', '.join(self.hosts)}" if self.hosts else ""
        return (
            f"{self.name} has a peak of {rate} pages per second, for {self.peak.duration_s} s from "
            f"{self.peak.began:%Y-%m-%d %H:%M} UTC. Of its {self.requests} requests, {self.pages} count as pages"
            f"{hosts}, and {self.left_out} are not replayed"
            + (f". {self.other_pages} pages of other hosts do not count" if self.other_pages else "")
            + (f". {self.unreadable} more lines could not be read" if self.unreadable else "")
        )


@dataclass
class _Reader:
    """`problem` names the first line that could not be read."""

    folder: str
    traffic: TrafficByHost
    requests: int = 0
    unreadable: int = 0
    problem: str = ""
    _copies: CopyCheck = field(default_factory=CopyCheck)

    def read(self, file: Path) -> None:
        requests, problem, others = 0, "", set()
        for number, line in enumerate(read_lines(file), start=1):
            try:
                entry = parse_line(line)
            except LineUnreadable as error:
                self.unreadable += 1
                problem = problem or f"{file}, line {number}: {error}"
                continue
            if not isinstance(entry, Entry):
                if line.strip():
                    others.add(entry)
                continue
            requests += 1
            is_visitor = not entry.is_monitor and entry.target.startswith(self.folder)
            counted = classify_request(entry.method, entry.target, entry.status) if is_visitor else None
            self.traffic.add(entry, counted)
            if counted and not counted.is_asset:
                self._copies.add(file, line)
        if not requests and (problem or others == {NoRequest.TEXT}):
            raise LogUnreadable(problem or f"{file}: {EXPECTED}")
        self._copies.end_file(file)
        self.requests += requests
        self.problem = self.problem or problem

    def require_readable(self, unreadable_max: float) -> None:
        if self.unreadable > min(unreadable_max, self.requests):
            raise LogUnreadable(
                f"{self.unreadable} lines cannot be read, so the peak is unknown; the first is\n{self.problem}"
            )


def read_access_log(
    *files: Path, folder: str = "/", site_hosts: Iterable[str] = (), chosen_hosts: Iterable[str] = ()
) -> AccessLog:
    """The traffic of the site in `folder`. Files and lines may be in any order; raises LogUnreadable.

    `site_hosts` are the site's names by its environment, and `chosen_hosts` replace them.
    """
    distinct = sorted({os.path.realpath(file): file for file in files}.values())
    name, reader = _name_files(distinct), _Reader(folder, TrafficByHost(site_hosts, chosen_hosts))
    for file in distinct:
        reader.read(file)
    if not reader.traffic.pages:
        reader.require_readable(0)
        raise LogUnreadable(f"{name}: none of its {reader.requests} requests is a visitor's page below {folder}")
    traffic, hosts = reader.traffic.select()
    peak = traffic.find_peak()
    reader.require_readable(max(UNREADABLE_FEW, UNREADABLE_SHARE * peak.pages))
    return AccessLog(
        name=name,
        hosts=tuple(hosts),
        peak=peak,
        replay=traffic.create_replay(folder),
        requests=reader.requests,
        pages=traffic.pages,
        other_pages=reader.traffic.pages - traffic.pages,
        left_out=reader.requests - traffic.replayed,
        unreadable=reader.unreadable,
    )


def _name_files(files: Sequence[Path]) -> str:
    return files[0].name if len(files) == 1 else f"the log of {len(files)} files ({files[0].name} and others)"
