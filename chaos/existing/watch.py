"""Probes of the other applications in `watch`. Their outages are shown, and change no verdict."""

from contextlib import suppress
from http import HTTPStatus
from http.client import HTTPException
from pathlib import Path
from urllib.parse import urlsplit

from chaos.record.probe import UrlProbe
from results.names import WATCHED

INTERVAL_S, TIMEOUT_S = 1.0, 4.0


def aim_probe(service: str, address: str, ca: str | None) -> UrlProbe:
    """A probe of a URL; `ca` is a file. Raises OSError."""
    url = urlsplit(address)
    return UrlProbe(
        service=service,
        host=str(url.hostname),
        port=url.port or (443 if url.scheme == "https" else 80),
        authority=url.netloc,
        is_encrypted=url.scheme == "https",
        ca=Path(ca).read_text() if ca else "",
        path=url.path or "/",
        timeout_s=TIMEOUT_S,
        past_cache=True,
    )


def plan_watch(url: str, ca: str | None) -> UrlProbe | None:
    """A probe that expects the present status, such as a redirect to a login; None if the application is down."""
    for trusted in dict.fromkeys((ca, None)):
        with suppress(OSError, HTTPException):
            probe = aim_probe(f"{WATCHED}{url}", url, trusted)
            status = probe.fetch()[0]
            if status < HTTPStatus.INTERNAL_SERVER_ERROR and status != HTTPStatus.NOT_FOUND:
                return probe.model_copy(update={"interval_s": INTERVAL_S, "other_status": status})
    return None
