"""The public host's name in the DNS: when a look-up is safe, and why a look-up fails.

A resolver caches that a name does not exist (RFC 2308), and all computers behind one router share that cache.
"""

import socket
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import requests

from clients.local_state import base
from environments.model import Edge
from environments.secret import SecretMissing

API_URL = "https://api.cloudflare.com/client/v4"
API_TIMEOUT_S = 2
ADDRESS_TYPES = ("A", "AAAA", "CNAME")
PUBLISHED_AFTER = timedelta(seconds=10)  # for new DNS records; certbot's plugin for Cloudflare waits as long
MISSING_REMEMBERED_MIN = 30  # the minimum TTL in the SOA record of a zone at Cloudflare


class NoRecord(socket.gaierror):
    """The name was not looked up, because Cloudflare has no record for that name."""


def _find_mark(host: str) -> Path:
    return base() / "hosts" / host


def require_record(edge: Edge) -> None:
    """Raise NoRecord if Cloudflare says that the public host has no published record.

    Cloudflare's API is queried until the record has been seen once. If the API fails, only a DNS look-up can tell.
    """
    mark = _find_mark(edge.public_host)
    if edge.resolve or mark.exists():
        return
    try:
        ages = _read_record_ages(edge)
    except (OSError, SecretMissing, LookupError, TypeError, ValueError):
        return
    if all(timedelta() <= age < PUBLISHED_AFTER for age in ages):
        raise NoRecord(f"{edge.public_host} has no DNS record yet; a build creates it")
    with suppress(OSError):
        mark.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        mark.touch()


def _read_record_ages(edge: Edge) -> list[timedelta]:
    """Avoids Cloudflare's library, which takes seconds to load: `status` calls this function before any output."""
    reply = requests.get(
        f"{str(edge.api_url or API_URL).rstrip('/')}/zones/{edge.zone_id}/dns_records",
        params={"name.exact": edge.public_host},
        headers={"Authorization": f"Bearer {edge.api_token.reveal()}"},
        verify=edge.ca or True,
        timeout=API_TIMEOUT_S,
    )
    reply.raise_for_status()
    records = [record for record in reply.json()["result"] if record["type"] in ADDRESS_TYPES]
    return [datetime.now(UTC) - datetime.fromisoformat(record["created_on"]) for record in records]


def forget_record(host: str) -> None:
    """Call after you delete a record: `require_record` then asks Cloudflare again."""
    _find_mark(host).unlink(missing_ok=True)


def explain_failed_lookup(host: str, error: socket.gaierror, created_on: datetime | None) -> str:
    """Why this computer finds no address for a host whose record was created at `created_on`, and what to do."""
    if error.errno == socket.EAI_AGAIN:
        return (
            f"this computer's resolver gives no answer for {host}. If other names work, check the domain's DNSSEC: "
            "the registrar must have the DS record that Cloudflare's dashboard shows, or none"
        )
    start = f"this computer finds no address for {host}, though Cloudflare has its DNS record"
    zone = (
        "check that the domain is Active in Cloudflare's dashboard, and that no resolver in your network answers for "
        "that domain itself"
    )
    clear = "clear the DNS caches of your router and this computer (`resolvectl flush-caches`)"
    forgotten = created_on + PUBLISHED_AFTER + timedelta(minutes=MISSING_REMEMBERED_MIN + 1) if created_on else None
    if forgotten and forgotten < datetime.now(UTC):
        return f"{start}, for longer than most resolvers remember a missing name: {zone}; or {clear}"
    until = f" until {forgotten.astimezone(UTC):%H:%M} UTC" if forgotten else ""
    return (
        f"{start}. A resolver that was asked before the record existed remembers the name as missing for up to "
        f"{MISSING_REMEMBERED_MIN} minutes (negative caching); other visitors are not affected. Wait{until}, or "
        f"{clear}. If it still fails, {zone}"
    )
