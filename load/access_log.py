"""Reads the peak and the mix of requests from an access log of Apache, nginx or Varnish.

Of each line, it looks only at the time, the request, the status and the User-Agent. It keeps counts and a random sample
of paths, so a larger log needs no more memory.
"""

import bz2
import codecs
import fnmatch
import gzip
import io
import lzma
import random
import re
import subprocess
import zlib
from array import array
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import lru_cache
from pathlib import Path
from typing import IO, Any, NamedTuple
from urllib.parse import quote, unquote

import numpy as np

from load.plan import Replay
from load.workers.visit import ASSET_TYPES
from provisioning.page_cache.names import IGNORED_KEYS

PEAK_S, SLOT_S, DAY_S = 300, 5, 86_400  # the peak is the busiest PEAK_S; pages are counted for each SLOT_S
SAMPLE_MAX = 10_000  # paths of pages, and of assets
LINE_MAX = 16_384  # characters; twice the longest request line of these servers
EXAMPLE = '192.0.2.1 - - [24/Dec/2026:18:30:00 +0100] "GET /about/ HTTP/1.1" 200 5120'
TIME = (
    r"\[(?P<minute>\d\d?/\w{3}/\d{4}:\d\d:\d\d|\d{4}-\d\d-\d\d[T ]\d\d:\d\d):(?P<second>[0-6]\d)(?:\.\d+)?"
    r" ?(?P<zone>Z|[+-]\d\d:?\d\d)\]"
)
FORMATS = tuple(
    re.compile(TIME + rest)
    for rest in (
        # Common and combined, also with other fields before the request, or with each field in quotes.
        # In a format of `name=value`, the number after the request need not be the status.
        r'"?\s[^"]{0,200}+(?<!=)"(?P<method>[^"\s\\]*+) ?+(?P<target>(?:[^"\\]++|\\.)*+)"'
        r'\s++"?(?P<status>\d{3})(?![\w.])',
        r' (?P<method>[A-Z]+) "(?P<target>[^"]*)" HTTP/[\d.]+ (?P<status>\d{3}) ',  # Kinsta
        r' (?:\S+ \S+ )?(?P<status>\d{3}) - (?P<method>[A-Z]+) https? \S+ "(?P<target>[^"]*)"',  # Nginx Proxy Manager
    )
)
MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
PROBE = re.compile(r'" "(haproof|kube-probe/|Mozilla[^"]* haproof[")-])')  # in the User-Agent
SERVED = frozenset({"200", "304"})
# A visitor has wanted the page, also if the site has failed, or was too slow (499, of nginx).
WANTED = SERVED | {"499", *map(str, range(500, 600))}
ORIGIN = re.compile(r"^https?://[^/]*", re.IGNORECASE)  # Varnish logs whole URLs
ESCAPE = re.compile(r'\\(?:x([0-9a-fA-F]{2})|(["\\]))')
# These need a login, or may change the site although they are requested with GET.
PRIVATE = re.compile(r"/wp-(admin|json)(/|$)|(?<!/index)\.php(/|$)|/\.\.?(/|$)", re.IGNORECASE)
FILE_NAME = re.compile(r"\.(?!php$|html?$)([a-z][a-z0-9]{1,4}|7z)$", re.IGNORECASE)
ASSET = re.compile(rf"\.({ASSET_TYPES})$", re.IGNORECASE)  # other files are downloads, of any size
TRACKING_KEY = re.compile("|".join(map(fnmatch.translate, IGNORED_KEYS)))
# Those of WP::$public_query_vars that select content, and `ver`, which WordPress appends to styles and scripts.
PUBLIC_KEYS = frozenset(
    {
        *("p", "page_id", "name", "pagename", "attachment", "attachment_id", "post_type", "embed", "feed", "s"),
        *("cat", "category_name", "tag", "taxonomy", "term", "author", "author_name", "year", "monthnum", "day"),
        *("m", "w", "page", "paged", "cpage", "order", "orderby", "ver"),
    }
)


class LogUnreadable(ValueError):
    """A log gives no traffic; the message says why."""


@dataclass(frozen=True)
class AccessLog:
    """`peak_rate` is in pages per second, for `peak_s` from `peak_at` on. `left_out` lines are not replayed."""

    name: str
    peak_rate: float
    peak_at: datetime
    peak_s: int
    replay: Replay
    lines: int
    unreadable: int
    left_out: int

    def describe(self) -> str:
        """The log in a sentence."""
        rate = f"{self.peak_rate:.3g}" if self.peak_rate < 100 else f"{self.peak_rate:.0f}"
        return (
            f"{self.name} has a peak of {rate} pages per second, for {self.peak_s} s from "
            f"{self.peak_at:%Y-%m-%d %H:%M} UTC. Of its {self.lines} lines, {self.left_out} are not replayed, and "
            f"{self.unreadable} could not be read"
        )


class _Request(NamedTuple):
    """For a public page or an asset. With `is_tracked`, its query has keys of a campaign, such as utm_source."""

    path: str
    is_asset: bool
    is_tracked: bool


@dataclass
class _Sample:
    """A uniform sample of all paths that were added (Vitter's algorithm R)."""

    paths: list[str] = field(default_factory=list)
    count: int = 0
    _rng: random.Random = field(default_factory=lambda: random.Random(0))

    def add(self, path: str) -> None:
        self.count += 1
        if self.count <= SAMPLE_MAX:
            self.paths.append(path)
        elif (index := int(self._rng.random() * self.count)) < SAMPLE_MAX:
            self.paths[index] = path


def read_access_log(file: Path, folder: str = "/") -> AccessLog:
    """The traffic of the site in `folder`. The lines may be in any order; raises LogUnreadable."""
    pages, assets = _Sample(), _Sample()
    days: dict[int, array[int]] = defaultdict(lambda: array("I", [0]) * (DAY_S // SLOT_S))
    lines = unreadable = served = 0
    for line in _read_lines(file):
        lines += 1
        match = next(filter(None, (pattern.search(line) for pattern in FORMATS)), None)
        if not match or (minute_s := _parse_minute_s(match["minute"], match["zone"])) is None:
            unreadable += 1
        elif match["method"] == "GET" and match["status"] in WANTED and not PROBE.search(line, match.end()):
            if not (request := _parse_request(match["target"])) or not request.path.startswith(folder):
                continue
            if match["status"] == "200" and not request.is_tracked:
                (assets if request.is_asset else pages).add(request.path)
            if not request.is_asset:
                served += match["status"] in SERVED
                day, second = divmod(minute_s + int(match["second"]), DAY_S)
                days[day][second // SLOT_S] += 1
    if 2 * unreadable > lines:
        raise LogUnreadable(
            f"{file}: {unreadable} of {lines} lines cannot be read; expected the common or combined log format, as in\n"
            f"  {EXAMPLE}"
        )
    if not pages.count:
        raise LogUnreadable(
            f"{file}: none of its {lines} lines is a GET of a public page below {folder} with status 200"
        )
    replay = Replay(pages=tuple(pages.paths), assets=tuple(assets.paths), assets_per_page=assets.count / served)
    left_out = lines - unreadable - pages.count - assets.count
    return AccessLog(file.name, *_find_peak(days), replay, lines, unreadable, left_out)


def _find_peak(days: "dict[int, array[int]]") -> tuple[float, datetime, int]:
    """Rate, start and length of the busiest PEAK_S, or of the whole log if that is shorter."""
    first, last = (
        day * DAY_S // SLOT_S + np.flatnonzero(days[day])[end] for day, end in ((min(days), 0), (max(days), -1))
    )
    width, peaks = int(min(PEAK_S // SLOT_S, last - first + 1)), []
    for day, counts in days.items():
        following = days[day + 1][:width] if day + 1 in days else array("I", [0]) * width
        sums = np.convolve(counts + following, np.ones(width, dtype=int), "valid")
        peaks.append((int(sums.max()), day * DAY_S + int(sums.argmax()) * SLOT_S))
    count, began_s = max(peaks)
    return count / (width * SLOT_S), datetime.fromtimestamp(max(began_s, int(first) * SLOT_S), UTC), width * SLOT_S


@lru_cache(maxsize=256)
def _parse_minute_s(minute: str, zone: str) -> int | None:
    """Seconds since 1970; None if there is no such time. The names of months are English in every locale."""
    with suppress(ValueError):
        if "/" in minute:
            day, month, rest = minute.split("/")
            minute = f"{rest[:4]}-{MONTHS.index(month.lower()) + 1:02}-{day:0>2}T{rest[5:]}"
        if 1970 < (time := datetime.fromisoformat(minute + zone)).year < 9999:
            return int(time.timestamp())
    return None


@lru_cache(maxsize=1024)
def _parse_request(target: str) -> _Request | None:
    """None if it is neither for a public page nor for an asset."""
    target = ORIGIN.sub("", target.rsplit(" HTTP/", 1)[0], count=1)
    target = ESCAPE.sub(lambda escape: f"%{escape[1]}" if escape[1] else escape[2], target)
    path, _, query = target.partition("?")
    other_keys = {pair.partition("=")[0] for pair in query.split("&") if pair} - PUBLIC_KEYS
    if not all(map(TRACKING_KEY.match, other_keys)) or path.startswith("//") or PRIVATE.search(unquote(path)):
        return None
    if not (is_asset := bool(ASSET.search(path))) and FILE_NAME.search(path):
        return None
    return _Request(quote(target, safe="/?%=&:@+,;~!$'()*", errors="surrogateescape"), is_asset, bool(other_keys))


def _read_lines(file: Path) -> Iterator[str]:
    """The lines that are not blank, each up to LINE_MAX."""
    try:
        with ExitStack() as stack:
            data = _decompress(file, stack)
            is_utf16 = data.peek(2)[:2] in (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
            text = io.TextIOWrapper(data, *(("utf-16", "replace") if is_utf16 else ("utf-8-sig", "surrogateescape")))
            is_start = True
            while part := text.readline(LINE_MAX):
                if is_start and not part.isspace():
                    yield part
                is_start = part.endswith("\n")
    except (OSError, EOFError, zlib.error, lzma.LZMAError) as error:
        raise LogUnreadable(f"{file} cannot be read: {getattr(error, 'strerror', None) or error}") from error


def _decompress(file: Path, stack: ExitStack) -> Any:
    """The file's content, as a stream that can `peek`. Its first bytes say how it is compressed, not its name."""
    data = stack.enter_context(file.open("rb"))
    start = data.peek(6)
    for magic, module in ((b"\x1f\x8b", gzip), (b"BZh", bz2), (b"\xfd7zXZ\0", lzma)):
        if start.startswith(magic):
            return stack.enter_context(module.open(data))
    return _start_zstd(file, stack) if start.startswith(b"\x28\xb5\x2f\xfd") else data


def _start_zstd(file: Path, stack: ExitStack) -> IO[bytes] | None:
    """Python has no module for this format before 3.14."""

    def check_exit(error_type: object, *_: object) -> None:
        if error_type is None and process.returncode:
            raise OSError("zstd cannot decompress all of it")

    command = ["zstd", "--decompress", "--stdout", "--", str(file.resolve())]
    try:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
    except FileNotFoundError as error:
        raise OSError("it needs the program zstd; install that") from error
    stack.push(check_exit)
    return stack.enter_context(process).stdout
