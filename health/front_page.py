"""What a visitor gets for the front page. Imports no client that takes long to load."""

import socket
import ssl
from collections.abc import Callable
from http import HTTPStatus
from urllib.parse import urldefrag, urljoin

from requests.utils import requote_uri

from clients.public import PublicResponse, redirects_to_login
from clients.wordpress import INSTALLER, WordPressClient
from common.page import explain_incomplete_page
from health.part_state import HEALTHY_STATE, NO_ADDRESS, NO_TABLES, NO_TUNNEL, PartState

VISIT_TIMEOUT_S, REDIRECTS_MAX = 10, 8
TUNNEL_LOST = 530  # HTTP status that only Cloudflare uses, for its errors 1016 and 1033


def check_site(visitor: WordPressClient) -> PartState:
    """Request the front page at the virtual address."""

    def get(path: str) -> tuple[int, str, bytes]:
        reply = visitor.request("GET", path, timeout_s=VISIT_TIMEOUT_S)
        return reply.status_code, reply.headers.get("Location", ""), reply.content

    return _check_front_page(visitor.url, get)


def check_public_host(name: str, request: Callable[[str], PublicResponse]) -> PartState:
    """Request the front page at the public host."""

    def get(path: str) -> tuple[int, str, bytes]:
        reply = request(path)
        return reply.status, reply.header("Location"), reply.body

    try:
        return _check_front_page(f"https://{name}", get, name)
    except socket.gaierror:
        return NO_ADDRESS
    except ssl.SSLError as error:
        return PartState(f"its certificate: {error.reason}")


def _check_front_page(site: str, get: Callable[[str], tuple[int, str, bytes]], public_name: str = "") -> PartState:
    """A complete page is healthy, also after redirects; so is a redirect to another site.

    `get` returns the status, the Location header and the body for a path of `site`.
    """
    path = "/"
    for _ in range(REDIRECTS_MAX):
        status, location, body = get(path)
        if public_name and redirects_to_login(status, location, public_name):
            return PartState("Access asks every visitor to log in")
        if INSTALLER in location:
            return NO_TABLES
        if not (location and HTTPStatus.MULTIPLE_CHOICES <= status < HTTPStatus.BAD_REQUEST):
            return NO_TUNNEL if status == TUNNEL_LOST else PartState.of(explain_incomplete_page(status, body))
        url = requote_uri(urldefrag(urljoin(f"{site}{path}", location)).url)
        if not url.startswith(f"{site}/"):
            return HEALTHY_STATE
        path = url.removeprefix(site)
    return PartState(f"endless redirects, to {path}")
