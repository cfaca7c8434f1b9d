"""Parses a line of a log: the text of Apache, nginx, Varnish and Traefik, or the JSON of Cloudflare, Traefik and Caddy.

Of each request, it keeps only the time, the method, the host, the path, the status, and whether a monitor has sent it.
"""

import json
import re
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from enum import Enum, auto
from functools import lru_cache
from operator import itemgetter
from typing import Any

EXPECTED = (
    "expected the common or combined log format, or the JSON of Cloudflare, Traefik or Caddy, in UTF-8; for example\n"
    '  192.0.2.1 - - [24/Dec/2026:18:30:00 +0100] "GET /about/ HTTP/1.1" 200 5120'
)
CLIENT_LEFT = "499"  # nginx, Traefik and Cloudflare log this status; Caddy logs 0
MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
TIME = re.compile(
    r"(\d\d?/\w{3}/\d{4}:\d\d:\d\d|\d{4}[-/]\d\d[-/]\d\d[T ]\d\d:\d\d):([0-6]\d)(?:\.\d+)? ?(Z|[+-][\d:]+)?"
)
SECONDS_MAX = 10**10  # a larger time is in milliseconds, microseconds or nanoseconds
QUOTED = r'[^"]*+(?:(?<=\\)"[^"]*+)*'  # Python scans for one character much faster than for a set
REFERER = rf'(?:[^"]*+"{QUOTED}")?+'
# `fields` may name the host.
FORMATS = tuple(
    re.compile(rf'\[(?P<time>\d++[-/][^\]]{{14,34}}+)\]{request}(?: "(?P<agent>{QUOTED})")?+')
    for request in (
        # Common and combined, also with other fields before the request, or with each field in quotes.
        # In a format of `name=value`, the number after the request need not be the status.
        rf'"?\s(?P<fields>[^"]{{0,200}}+)(?<!=)"(?P<method>[^"\s\\]*+) ?+(?P<target>{QUOTED})"'
        rf'\s++"?(?P<status>\d{{3}})(?![\w.]){REFERER}',
        rf' (?P<fields>)(?P<method>[A-Z]+) "(?P<target>[^"]*)" HTTP/[\d.]+ (?P<status>\d{{3}}) {REFERER}',  # Kinsta
        # Nginx Proxy Manager
        r' (?:\S+ \S+ )?(?P<status>\d{3}) - (?P<method>[A-Z]+) https? (?P<fields>\S+) "(?P<target>[^"]*)"'
        r"(?: \[[^\]]*+\])*+",
    )
)
GROUPS = ("time", "fields", "method", "target", "status", "agent")
PARSERS = tuple((pattern.search, itemgetter(*(pattern.groupindex[name] - 1 for name in GROUPS))) for pattern in FORMATS)
DOMAIN = r"(?:(?:[\w-]++\.)++[a-zA-Z][\w-]++|localhost)"
# The host precedes the client's address or name, as in Apache's vhost_combined.
HOST_BEFORE_CLIENT = re.compile(
    rf'(?<![^\s"])({DOMAIN}|[\w.-]++(?=:\d))(?::\d++)?"? "?(?:[\d.]{{7,}}+|[\da-f]*+:[\da-f:.]++|{DOMAIN})[ ,"]'
)
HOST_IN_FIELDS = re.compile(rf'(?<![^\s="])({DOMAIN})(?::\d++)?(?:"|(?!\S))')
# The default formats of Traefik and ingress-nginx have no host. Their router and their upstream stand for it.
ROUTE = re.compile(r' \d++ (?:"([^"]++)" "[^"]*+" \d++ms|[\d.]++ \[([^\]]*+)\] \[)')
DOT_BEFORE_LETTER = re.compile(r"\.[a-zA-Z]")  # a quick test before the search for a DOMAIN
ORIGIN = re.compile(r"https?://([^/]*)", re.IGNORECASE)  # Varnish logs whole URLs
ESCAPE = re.compile(r'\\(?:x([0-9a-fA-F]{2})|(["\\]))')
# In the User-Agent of probes, of monitors, and of WordPress when it calls itself.
MONITOR = re.compile(
    r"haproof|kube-probe/|WordPress/|Uptime-Kuma/|UptimeRobot/|Pingdom|StatusCake|Site24x7|Better (?:Uptime|Stack)"
    r"|Gatus/|Blackbox[ -]Exporter/|Zabbix|check_http/|jetmon/|GoogleHC/|Health ?[Cc]heck|Cloudflare-Traffic-Manager/"
)
# A server's own messages may quote a request. PHP-FPM's short line repeats the request that its web server logs.
MESSAGE = re.compile(
    r"\[(?:\w++:)?(?:emerg|alert|crit|error|warn|notice|info|debug)\]|PHP (?:message|Warning|Notice|Deprecated|Fatal)"
    r'| \d\d/\w{3}/\d{4}:[\d:]{8} [+-]\d{4} "[A-Z]++ [^" ]++" \d{3}$'
)
REQUEST_OR_BINARY = re.compile(r'\b(?:GET|POST)(?:\\?"|[\s,;|]++"?(?:/|http))|[\x00-\x08]')
CLOUDFLARE_VISITORS = ("eyeball", "orangeToOrange")  # of ClientRequestSource; Cloudflare itself sends the others


@dataclass(slots=True)
class Entry:
    """A request. `host` is empty if the line names none, and `source` is the kind of program that has logged it."""

    at_s: int
    method: str
    target: str
    status: str
    host: str
    is_monitor: bool
    source: str


class NoRequest(Enum):
    """A line that is no request: a message of a server, or any other text."""

    MESSAGE = auto()
    TEXT = auto()


class LineUnreadable(Exception):
    """A line may be a request, but cannot be read; the message says what was expected."""


def parse_line(line: str) -> Entry | NoRequest:
    """Raises LineUnreadable. The line may have a prefix, such as that of `kubectl logs --prefix`."""
    if line[:2] != '{"':
        for search, get_groups in PARSERS:
            if match := search(line):
                return _parse_text(line[: match.start()], get_groups(match.groups("")), line[match.end() :])
    if (start := line.find('{"')) >= 0:
        with suppress(ValueError, TypeError, LookupError, AttributeError, OverflowError, RecursionError):
            return _parse_record(json.loads(line[start:]))
    if start != 0 and MESSAGE.search(line):
        return NoRequest.MESSAGE
    if start == 0 or REQUEST_OR_BINARY.search(line):
        raise LineUnreadable(EXPECTED)
    return NoRequest.TEXT


def _parse_text(start: str, groups: tuple[str, ...], rest: str) -> Entry:
    time, fields, method, target, status, agent = groups
    host = _find_first_host(start) or (fields and _find_host(fields)) or (rest and _find_host(rest))
    target = target.rpartition(" HTTP/")[0] or target
    if target[:1] != "/" and (origin := ORIGIN.match(target)):
        host, target = host or origin[1], target[origin.end() :]
    if "\\" in target:
        target = ESCAPE.sub(lambda escape: f"%{escape[1]}" if escape[1] else escape[2], target)
    # Each browser's name has a slash. Without one, the User-Agent may be in a later field.
    is_monitor = _is_monitor(agent if "/" in agent else agent + rest)
    return Entry(_parse_time_s(time), method, target, status, host, is_monitor, "a web server")


@lru_cache(maxsize=1024)
def _find_first_host(start: str) -> str:
    return host[1] if (host := HOST_BEFORE_CLIENT.search(start)) else ""


def _find_host(fields: str) -> str:
    if route := ROUTE.match(fields):
        return route[1] or route[2]
    return host[1] if DOT_BEFORE_LETTER.search(fields) and (host := HOST_IN_FIELDS.search(fields)) else ""


@lru_cache(maxsize=1024)
def _is_monitor(agent: str) -> bool:
    return bool(MONITOR.search(agent))


def _parse_record(record: dict[str, Any]) -> Entry | NoRequest:
    """Raises LineUnreadable for a missing field, and the error of its use for a value of another type."""
    is_internal = False
    if "ClientRequestURI" in record or "ClientRequestPath" in record or "RayID" in record:
        source, host, agent = "Cloudflare", record.get("ClientRequestHost"), record.get("ClientRequestUserAgent")
        time = _get_field(record, "EdgeStartTimestamp", "EdgeEndTimestamp")
        target = _get_field(record, "ClientRequestURI", "ClientRequestPath")
        method, status = _get_field(record, "ClientRequestMethod"), _get_field(record, "EdgeResponseStatus")
        is_internal = (
            (record.get("ClientRequestSource") or "eyeball") not in CLOUDFLARE_VISITORS
            or record.get("WorkerSubrequest") is True
            or record.get("ParentRayID") not in ("00", "", None)
        )
    elif "RequestPath" in record or "DownstreamStatus" in record:
        source, agent = "Traefik", record.get("request_User-Agent")
        host = record.get("RequestHost") or record.get("RequestAddr") or record.get("RouterName")
        time, target = _get_field(record, "StartUTC", "StartLocal", "time"), _get_field(record, "RequestPath")
        method, status = _get_field(record, "RequestMethod"), _get_field(record, "DownstreamStatus")
    elif isinstance(request := record.get("request"), dict) and "log.access" in record.get("logger", "log.access"):
        source, host, agent = "Caddy", request.get("host"), "".join(request.get("headers", {}).get("User-Agent", ""))
        time, target = _get_field(record, "ts"), _get_field(request, "uri")
        method, status = _get_field(request, "method"), _get_field(record, "status") or CLIENT_LEFT
    elif "log" in record and "stream" in record:  # Docker's file wraps each line
        return parse_line(record["log"])
    elif "level" in record and ("msg" in record or "message" in record) and "GET" not in record.values():
        return NoRequest.MESSAGE
    else:
        raise ValueError("unknown fields")
    target.encode(errors="surrogateescape")  # JSON allows halves of characters, which no URL has
    is_monitor = is_internal or _is_monitor(agent or "")
    return Entry(
        _parse_json_time_s(time), method.upper(), target, str(int(status)), str(host or ""), is_monitor, source
    )


def _get_field(record: dict[str, Any], *names: str) -> Any:
    for name in names:
        if name in record:
            return record[name]
    raise LineUnreadable(f"expected the field {names[0]}; add it to the log")


@lru_cache(maxsize=256)
def _parse_time_s(time: str, default_zone: str = "") -> int:
    if not (match := TIME.fullmatch(time)) or not (zone := match[3] or default_zone):
        raise LineUnreadable(EXPECTED)
    return _parse_minute_s(match[1], zone) + int(match[2])


def _parse_json_time_s(time: str | float) -> int:
    if isinstance(time, str) and ":" in time:
        return _parse_time_s(time, "Z")  # Caddy's `wall` has no zone, and is UTC
    seconds = int(time.partition(".")[0] if isinstance(time, str) else time)
    while seconds >= SECONDS_MAX:
        seconds //= 1000
    if seconds <= 0:
        raise ValueError("no time")
    return seconds


@lru_cache(maxsize=256)
def _parse_minute_s(minute: str, zone: str) -> int:
    """Seconds since 1970; raises LineUnreadable. The names of months are English in every locale."""
    with suppress(ValueError):
        if "/" in minute[:3]:
            day, month, rest = minute.split("/")
            minute = f"{rest[:4]}-{MONTHS.index(month.lower()) + 1:02}-{day:0>2}T{rest[5:]}"
        if 1970 < (time := datetime.fromisoformat(minute.replace("/", "-") + zone)).year < 9999:
            return int(time.timestamp())
    raise LineUnreadable("its date does not exist")
