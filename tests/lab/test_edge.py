"""The emulated Cloudflare with its real clients: Cloudflare's library, cloudflared, and browsers."""

import asyncio
import base64
import gzip
import json
import re
import socket
import subprocess
import time
import tomllib
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest import mock
from urllib.parse import parse_qs, urlsplit

import cloudflare
import httpx
import jwt
import pytest
import requests
from cryptography.hazmat.primitives.asymmetric import rsa
from hypothesis import given
from hypothesis import strategies as st
from openapi_core import OpenAPI
from openapi_core.exceptions import OpenAPIError
from openapi_core.testing import MockRequest, MockResponse

import clients.cloudflare
from clients.access import AccessLogin, InboxClient, outline_page
from clients.cloudflare import Account, IngressRule, Permission, Policy
from clients.local_state import State
from clients.public import PublicHost, PublicResponse
from clients.wordpress import WordPressClient
from common.errors import ActionFailed
from common.poll import NotYet, poll
from environments.load import find_environment
from environments.model import Environment
from lab.edge import http2
from lab.edge.access import (
    PIN_LIFE_S,
    Logins,
    Signer,
    admits_email,
    covers_path,
    find_application,
    list_destinations,
    normalize_path,
)
from lab.edge.public import remove_connection_headers
from lab.edge.store import Store
from lab.edge.tunnel import PURPOSE_HEADER, Connection, NoConnector, Tunnels, request_headers
from lab.mirror import versions
from provisioning.action import Action, OnlyForUser
from provisioning.edge.forms import FormsClosed, FormsOpened, list_protecting_applications
from provisioning.edge.publish import (
    CLOSING_RULE,
    XMLRPC_RULE,
    AccessDeclared,
    TunnelDeclared,
    build_ingress_rules,
    build_people_policy,
    find_host_record,
    load_suite_token,
)
from provisioning.removal import list_removals
from provisioning.session import Session
from steps.site.administration import build_logins
from tests.support.live_edge import SIZES, LiveEdge, Origin, cloudflared, live_edge

pytestmark = pytest.mark.slow
CONTRACT = Path(__file__).resolve().parents[3] / "shared/contracts/cloudflare-openapi-subset-20240806.json.gz"
HOST = "www.example.org"
ADMIN = "editor@example.org"


@pytest.fixture
def edge(tmp_path: Path) -> Iterator[LiveEdge]:
    with live_edge(tmp_path / "lab") as running:
        yield running


@pytest.fixture
def account(edge: LiveEdge) -> Account:
    return Account(edge.environment)


@pytest.fixture
def state(tmp_path: Path) -> State:
    folder = tmp_path / "state"
    folder.mkdir()
    return State(folder)


def converge(*actions: Action) -> list[str]:
    """Run the actions, and return their changes."""
    changes: list[str] = []
    for action in actions:
        pending = list(action.pending())
        if pending:
            action.apply()
        changes += pending
    return changes


@pytest.fixture
def configured(account: Account, state: State) -> Account:
    converge(AccessDeclared(account, state), TunnelDeclared(account))
    return account


@pytest.fixture
def origin() -> Origin:
    return Origin()


@pytest.fixture
def site(edge: LiveEdge, configured: Account, origin: Origin) -> Iterator[LiveEdge]:
    """The public host, connected to the origin by a tunnel client."""
    tunnel = configured.tunnel()
    assert tunnel
    with origin.serving() as address:
        configured.set_ingress(tunnel, [XMLRPC_RULE, IngressRule(HOST, f"http://{address}"), CLOSING_RULE])
        with edge.connector(configured.token(tunnel)):
            yield edge


# -- the account


def test_second_build_changes_nothing(account: Account, state: State) -> None:
    actions = AccessDeclared(account, state), TunnelDeclared(account)
    assert len(converge(*actions)) == 10
    assert converge(*actions) == []
    tunnel = account.tunnel()
    assert tunnel
    assert account.ingress(tunnel) == build_ingress_rules(account.environment)
    (record,) = account.records()
    assert (record.kind, record.content, record.proxied) == ("CNAME", tunnel.target, True)
    application = account.application("haproof-lab administration")
    assert application
    assert application.uris == (f"{HOST}/wp-admin", f"{HOST}/wp-login.php")
    assert state.service_token.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize(
    ("change_account", "expected_change"),
    [
        (
            lambda a: a.set_policy(Policy("haproof-lab people", "allow", ({"everyone": {}},), get_policy_id(a))),
            "policy",
        ),
        (lambda a: a.set_ingress(get_tunnel(a), [IngressRule(HOST, "http://10.0.0.1"), CLOSING_RULE]), "leads to"),
        (lambda a: a.make_service_token("haproof-lab suite") and None, ""),
    ],
    ids=["everyone", "other-origin", "rotated-token"],
)
def test_manual_changes_are_reverted(
    configured: Account, state: State, change_account: Callable[[Account], object], expected_change: str
) -> None:
    change_account(configured)
    actions = AccessDeclared(configured, state), TunnelDeclared(configured)
    changes = converge(*actions)
    assert all(expected_change in change for change in changes[:1])
    assert bool(changes) is bool(expected_change)
    assert converge(*actions) == []
    assert configured.policies()["haproof-lab people"].include == build_people_policy(configured.environment).include


def get_tunnel(account: Account) -> clients.cloudflare.Tunnel:
    tunnel = account.tunnel()
    assert tunnel
    return tunnel


def get_policy_id(account: Account) -> str:
    return account.policies()["haproof-lab people"].id


def open_account_with_google(edge: LiveEdge, tmp_path: Path, client_id: str) -> Account:
    """Open the account of an environment with Google as an additional identity provider."""
    (tmp_path / "google").write_text("the client's secret")
    google = {"client_id": client_id, "client_secret": f"file:{tmp_path}/google"}
    return Account(edge.described(google=google, admin_emails=(), admin_domains=("example.org",)))


def test_google_and_a_domain_are_added_to_the_pin_login(edge: LiveEdge, state: State, tmp_path: Path) -> None:
    account = open_account_with_google(edge, tmp_path, "one")
    action = AccessDeclared(account, state)
    assert {"identity provider onetimepin", "identity provider google"} <= set(converge(action))
    assert converge(action) == []
    provider_id, client_id = account.google("haproof-lab Google") or ("", "")
    assert client_id == "one"
    application = account.application("haproof-lab administration")
    assert application
    assert application.providers == (account.providers()["onetimepin"], provider_id)
    assert account.policies()["haproof-lab people"].include == ({"email_domain": {"domain": "example.org"}},)
    (google,) = [each for each in Store(edge.state / "edge").all("identity_providers") if each["type"] == "google"]
    assert google["config"] == {"client_id": "one", "client_secret": "the client's secret"}


def test_new_google_client_replaces_the_previous_one(edge: LiveEdge, state: State, tmp_path: Path) -> None:
    converge(AccessDeclared(open_account_with_google(edge, tmp_path, "one"), state))
    account = open_account_with_google(edge, tmp_path, "another")
    previous = account.google("haproof-lab Google")
    assert previous
    assert converge(AccessDeclared(account, state)) == ["identity provider google"]
    assert account.google("haproof-lab Google") == (previous[0], "another")
    assert converge(AccessDeclared(account, state)) == []


def test_google_provider_of_another_owner_is_unchanged(edge: LiveEdge, state: State, tmp_path: Path) -> None:
    account = open_account_with_google(edge, tmp_path, "ours")
    other_provider_id = account.set_provider("google", "Google", {"client_id": "theirs", "client_secret": "x"})
    action = AccessDeclared(account, state)
    converge(action)
    assert converge(action) == []
    assert account.google("Google") == (other_provider_id, "theirs")
    application = account.application("haproof-lab administration")
    assert application
    assert other_provider_id not in application.providers


@pytest.mark.parametrize(("address", "gets_pin"), [("anybody@example.org", True), ("anybody@sub.example.org", False)])
def test_only_addresses_of_the_allowed_domain_get_a_pin(
    edge: LiveEdge, state: State, tmp_path: Path, address: str, gets_pin: bool
) -> None:
    account = open_account_with_google(edge, tmp_path, "one")
    converge(AccessDeclared(account, state), TunnelDeclared(account))
    assert (request_pin(edge, address)[1] is not None) is gets_pin


def test_lost_service_token_is_replaced(configured: Account, state: State) -> None:
    state.service_token.unlink()
    assert converge(AccessDeclared(configured, state)) == ["service token haproof-lab suite"]
    assert converge(AccessDeclared(configured, state)) == []


def test_host_of_another_tunnel_is_rejected_without_changes(edge: LiveEdge, account: Account) -> None:
    other = Account(edge.environment.model_copy(update={"name": "other"}))
    converge(TunnelDeclared(other))
    with pytest.raises(ActionFailed, match=r"www.example.org already belongs to the tunnel haproof-other"):
        TunnelDeclared(account).pending()
    assert account.tunnel() is None


def test_host_with_an_address_record_is_rejected(account: Account) -> None:
    record = clients.cloudflare.Record("1", "A", "203.0.113.9", proxied=False)
    with pytest.raises(ActionFailed, match=r"the record A 203.0.113.9; nothing was changed"):
        find_host_record(account.environment, [record], [])


def test_host_of_a_deleted_tunnel_is_reused(account: Account) -> None:
    record = clients.cloudflare.Record("1", "CNAME", "gone.cfargotunnel.com", proxied=True)
    assert find_host_record(account.environment, [record], []) == record


@pytest.mark.parametrize(
    ("scopes", "missing_permission"),
    [("dns access", Permission.TUNNEL), ("tunnel access", Permission.DNS), ("tunnel dns", Permission.ACCESS)],
)
def test_error_names_the_missing_permission(
    edge: LiveEdge, state: State, tmp_path: Path, scopes: str, missing_permission: Permission
) -> None:
    (edge.state / "edge/tokens").write_text(f"narrow {scopes}\n")
    (tmp_path / "narrow").write_text("narrow")
    account = Account(edge.described(api_token=f"file:{tmp_path}/narrow"))
    with pytest.raises(ActionFailed, match=re.escape(f"the permission “{missing_permission.value}”")) as error:
        converge(AccessDeclared(account, state), TunnelDeclared(account))
    assert "narrow" not in str(error.value)


@pytest.mark.parametrize("failure", ["429", "503", "cut"])
def test_short_api_failures_are_retried_and_long_ones_reported(
    edge: LiveEdge, monkeypatch: pytest.MonkeyPatch, failure: str
) -> None:
    attempts: list[int] = []

    def create_client_factory(failure_count: int) -> Callable[..., httpx.Client]:
        def handle(request: httpx.Request) -> httpx.Response:
            attempts.append(len(attempts))
            if len(attempts) > failure_count:
                info = {"page": 1, "per_page": 20, "count": 0, "total_count": 0}
                body = {"success": True, "errors": [], "messages": [], "result": [], "result_info": info}
                return httpx.Response(200, json=body)
            if failure == "cut":
                raise httpx.RemoteProtocolError("the connection was cut", request=request)
            return httpx.Response(
                int(failure), json={"errors": [{"code": 1, "message": "busy"}]}, headers=RETRY_HEADERS
            )

        return lambda **_: httpx.Client(transport=httpx.MockTransport(handle))

    monkeypatch.setattr(cloudflare._base_client, "INITIAL_RETRY_DELAY", 0.01)
    monkeypatch.setattr(cloudflare._base_client, "MAX_RETRY_DELAY", 0.01)
    monkeypatch.setattr(clients.cloudflare, "DefaultHttpxClient", create_client_factory(2))
    assert Account(edge.environment).tunnels() == []
    assert len(attempts) == 3
    attempts.clear()
    monkeypatch.setattr(clients.cloudflare, "DefaultHttpxClient", create_client_factory(100))
    with pytest.raises(ActionFailed, match="list tunnels") as error:
        Account(edge.environment).tunnels()
    assert len(attempts) == 1 + clients.cloudflare.RETRIES
    assert ("busy" in str(error.value)) is (failure != "cut")


RETRY_HEADERS = {"retry-after-ms": "10"}


def test_requests_and_responses_match_cloudflares_schema(
    edge: LiveEdge, state: State, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    if not CONTRACT.exists():
        pytest.skip(f"Cloudflare's schema is not part of this repository and there is none at {CONTRACT}")
    exchanges: list[httpx.Response] = []

    def record(response: httpx.Response) -> None:
        response.read()
        exchanges.append(response)

    monkeypatch.setattr(
        clients.cloudflare,
        "DefaultHttpxClient",
        partial(cloudflare.DefaultHttpxClient, event_hooks={"response": [record]}),
    )
    strict_client = partial(cloudflare.Cloudflare, _strict_response_validation=True)
    monkeypatch.setattr(clients.cloudflare, "Cloudflare", strict_client)
    converge(AccessDeclared(open_account_with_google(edge, tmp_path, "one"), state))
    account = open_account_with_google(edge, tmp_path, "another")
    converge(AccessDeclared(account, state), TunnelDeclared(account))
    state.service_token.unlink()
    account.set_policy(Policy("haproof-lab people", "allow", ({"everyone": {}},), get_policy_id(account)))
    account.set_record(get_tunnel(account), account.records()[0])
    assert account.token(get_tunnel(account))
    converge(AccessDeclared(account, state), FormsOpened(account), TunnelDeclared(account))
    schema = OpenAPI.from_dict(json.loads(gzip.decompress(CONTRACT.read_bytes())))
    calls = {(r.request.method, re.sub(r"[0-9a-f-]{32,36}", "ID", r.request.url.path)) for r in exchanges}
    assert len(calls) >= 20
    violations = [violation for response in exchanges for violation in list_schema_violations(schema, response)]
    assert not violations, "\n".join(violations)


# Errors in the schema itself: it marks IDs in paths as read-only, and requires the creation date of a new record.
KNOWN_SCHEMA_ERRORS = ("Tried to write read-only property", "'created_on' is a required property")


def list_schema_violations(schema: OpenAPI, response: httpx.Response) -> list[str]:
    request = response.request
    url = urlsplit(str(request.url))
    mock_request = MockRequest(
        "https://api.cloudflare.com",
        request.method.lower(),
        url.path,
        args=dict(request.url.params),
        headers={"Authorization": request.headers["Authorization"]},
        data=request.content or None,
        content_type=request.headers.get("content-type", "application/json"),
    )
    mock_response = MockResponse(response.content, response.status_code, content_type="application/json")
    violations = []
    checks: dict[str, Callable[[], None]] = {
        "request": lambda: schema.validate_request(mock_request),
        "response": lambda: schema.validate_response(mock_request, mock_response),
    }
    for part, check in checks.items():
        try:
            check()
        except OpenAPIError as error:
            cause = getattr(error, "schema_errors", None) or error.__cause__ or error
            if not any(message in str(cause) for message in KNOWN_SCHEMA_ERRORS):
                violations.append(f"{request.method} {url.path} {part}: {type(error).__name__}: {cause}"[:600])
    return violations


# -- the tunnel


def test_public_host_serves_the_origin_through_the_tunnel(site: LiveEdge, origin: Origin) -> None:
    response = site.public.get(
        "/a%20b?c=d", {"X-Forwarded-For": "1.2.3.4", "CF-Connecting-IP": "1.2.3.4", "X-Own": "1"}
    )
    assert response.status == 200
    request = json.loads(response.body)
    assert (request["path"], request["headers"]["host"]) == ("/a%20b?c=d", HOST)
    assert request["headers"]["x-forwarded-proto"] == "https"
    assert request["headers"]["cf-connecting-ip"] == request["headers"]["x-forwarded-for"] == "127.0.0.1"
    assert request["headers"]["x-own"] == "1"
    assert response.headers["set-cookie"] == ("one=1", "two=2")
    assert site.public.get("/missing").status == 404


@pytest.mark.parametrize(
    "path", ["/xmlrpc.php", "//xmlrpc.php", "/x/../xmlrpc.php", "/xmlrpc%2ephp", "/%78mlrpc.php", "/xmlrpc.php/x?y"]
)
def test_tunnel_blocks_every_spelling_of_xmlrpc(site: LiveEdge, origin: Origin, path: str) -> None:
    assert site.public.get(path).status == 403
    assert not origin.requests


def test_passwords_work_with_rest_but_not_with_xmlrpc(site: LiveEdge, origin: Origin) -> None:
    client = WordPressClient(f"https://{HOST}", session=site.public.session())
    statuses = [client.request(**login).status_code for login in build_logins(ADMIN, "own", "application").values()]
    assert statuses == [403, 403, 200]
    (request,) = origin.requests
    assert request["headers"]["authorization"].startswith("Basic ")


def test_large_form_arrives_complete(site: LiveEdge) -> None:
    with site.public.session() as browser:
        response = browser.post(f"https://{HOST}/form", data={"text": "x" * 300_000})
    assert len(response.json()["body"]) == 300_005


def test_truncated_response_is_an_error(site: LiveEdge) -> None:
    with pytest.raises(OSError, match=r"IncompleteRead|RemoteDisconnected"):
        site.public.get("/cut")
    assert site.public.get("/").status == 200


def test_requests_are_served_concurrently(site: LiveEdge) -> None:
    with ThreadPoolExecutor(8) as pool:
        statuses = list(pool.map(lambda path: site.public.get(path).status, ["/slow"] * 8 + ["/"] * 24))
    assert statuses == [200] * 32


def test_host_without_a_tunnel_client_returns_an_error_page(edge: LiveEdge, configured: Account) -> None:
    assert configured.tunnel()
    response = edge.public.get("/")
    assert (response.status, "1033" in response.text) == (530, True)


def test_unknown_host_returns_an_error(site: LiveEdge) -> None:
    unknown_host = PublicHost("other.example.org", "127.0.0.1", site.ca, site.public_port)
    assert unknown_host.get("/").status == 530


def test_visitors_use_the_configured_proxy(site: LiveEdge, tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
    configuration = tmp_path / "proxy.conf"
    configuration.write_text(f"Listen 127.0.0.1\nPort {port}\nTimeout 30\nMaxClients 10\n")
    public = replace(site.public, proxy=f"http://127.0.0.1:{port}")
    with pytest.raises(OSError, match="refused"):
        public.get("/")
    with subprocess.Popen(["tinyproxy", "-d", "-c", configuration], stdout=subprocess.DEVNULL) as proxy:
        try:
            poll("the proxy", lambda: check_port_is_open(port), timeout_s=10, interval_s=0.05)
            response = public.get("/")
            page = public.session().get(f"https://{HOST}/", timeout=10)
        finally:
            proxy.terminate()
    assert (response.status, page.status_code) == (200, 200)


def check_port_is_open(port: int) -> bool:
    try:
        socket.create_connection(("127.0.0.1", port), 1).close()
    except OSError as error:
        raise NotYet(str(error)) from error
    return True


def test_large_response_does_not_block_others(site: LiveEdge) -> None:
    with ThreadPoolExecutor(1) as pool:
        large_response = pool.submit(site.public.get, "/large")
        assert site.public.get("/").status == 200
        assert len(large_response.result().body) == SIZES["/large"]


def test_visitor_headers_do_not_reconfigure_cloudflared(site: LiveEdge, configured: Account) -> None:
    rules = {"version": 99, "config": {"ingress": [{"service": "http_status:418"}]}}
    with site.public.session() as browser:
        headers = {PURPOSE_HEADER: "update-configuration"}
        assert browser.post(f"https://{HOST}/", json=rules, headers=headers).json()["path"] == "/"
    assert site.public.get("/").status == 200


def test_unreachable_origin_returns_bad_gateway(site: LiveEdge, configured: Account) -> None:
    """The running cloudflared applies the new ingress rules."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
    configured.set_ingress(get_tunnel(configured), [IngressRule(HOST, f"http://127.0.0.1:{port}"), CLOSING_RULE])
    assert site.public.get("/").status == 502


def test_revoked_tunnel_token_is_rejected(edge: LiveEdge, configured: Account) -> None:
    tunnel = get_tunnel(configured)
    token = configured.token(tunnel)
    response = requests.patch(
        f"{edge.environment.public_side.api_url}/accounts/{configured.edge.account_id}/cfd_tunnel/{tunnel.id}",
        json={"tunnel_secret": base64.b64encode(b"another").decode()},
        headers={"Authorization": f"Bearer {configured.edge.api_token.reveal()}"},
        verify=edge.ca,
        timeout=5,
    )
    assert response.status_code == 200

    def check_rejection() -> bool:
        if "Unauthorized: Invalid tunnel secret" not in edge.log:
            raise NotYet(edge.log)
        return True

    with edge.connector(token, connects=False):
        poll("cloudflared is refused", check_rejection, timeout_s=30, interval_s=0.1)
        assert not get_tunnel(configured).connected


def test_tunnel_client_is_cloudflares_release() -> None:
    """`steps.site.public_host.genuine` expects this format of the version."""
    output = subprocess.run([cloudflared(), "--version"], capture_output=True, text=True, check=True).stdout
    assert output.startswith(f"cloudflared version {versions.CLOUDFLARED} ")


def test_cloudflared_connection_timeouts_are_configured(configured: Account) -> None:
    tunnel = get_tunnel(configured)
    assert TunnelDeclared(configured).pending() == []
    rules = [rule.as_config() for rule in build_ingress_rules(configured.environment)]
    configured._client.zero_trust.tunnels.cloudflared.configurations.update(
        tunnel.id, account_id=configured.edge.account_id, config={"ingress": rules}
    )
    assert converge(TunnelDeclared(configured)) == ["timeouts of cloudflared's connections to the site"]
    assert converge(TunnelDeclared(configured)) == []


def test_connection_headers_are_not_forwarded() -> None:
    assert remove_connection_headers([("Connection", "close, X-Own"), ("X-Own", "1"), ("X-Other", "2")]) == [
        ("X-Other", "2")
    ]


def test_connection_without_ping_replies_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    """A machine without power does not close its connections."""
    monkeypatch.setattr(http2, "PING_S", 0.01)

    async def send_request() -> None:
        client_socket, server_socket = socket.socketpair()
        with server_socket:
            client = http2.Client(*await asyncio.open_connection(sock=client_socket))
            request = client.request([(":method", "GET")], has_body=False)
            with pytest.raises(http2.ConnectionLost, match="2 pings were not answered"):
                await client.run()
            with pytest.raises(http2.ConnectionLost, match="the connection was closed"):
                await request.headers()

    asyncio.run(send_request())


@pytest.mark.parametrize(("method", "results"), [("GET", {"served"}), ("POST", {"served", "failed"})])
def test_hanging_connection_gets_requests_and_safe_ones_are_retried(tmp_path: Path, method, results) -> None:
    """The lost connection is the busier one, as after a power cut; the edge does not avoid it."""
    lost, healthy = mock.Mock(streams=dict.fromkeys(range(9))), mock.Mock(streams={})
    lost.request.return_value.headers = mock.AsyncMock(side_effect=http2.ConnectionLost)
    healthy.request.return_value.headers = mock.AsyncMock(return_value={":status": "200"})
    tunnels = Tunnels(Store(tmp_path), {"tunnel": [Connection(lost), Connection(healthy)]})

    async def send() -> str:
        try:
            await tunnels.request("tunnel", request_headers(method, HOST, "/", []), None)
        except NoConnector:
            return "failed"
        return "served"

    assert {asyncio.run(send()) for _ in range(64)} == results
    assert lost.request.called


# -- Access: logins


def open_inbox(site: LiveEdge) -> InboxClient:
    mailbox = site.environment.public_side.mailbox
    assert mailbox
    return InboxClient(mailbox, site.ca)


def request_pin(site: LiveEdge, email: str = ADMIN) -> tuple[AccessLogin, str | None]:
    """Open the administration pages and request a PIN; returns the PIN if one was sent."""
    test_inbox = open_inbox(site)
    login, message_count = AccessLogin(site.public), len(test_inbox.to(email))
    login.begin("/wp-admin/?x=1")
    login.request_pin(email)
    return login, test_inbox.pin(email, message_count, 0.3)


def log_in(site: LiveEdge) -> str:
    """Log in, and return the session."""
    login, pin = request_pin(site)
    assert pin
    session = login.enter_pin(pin)
    assert session
    return session


def open_page(site: LiveEdge, session: str, path: str = "/wp-admin/") -> PublicResponse:
    return site.public.get(path, {"Cookie": f"CF_Authorization={session}"})


def test_login_redirect_matches_cloudflares(site: LiveEdge) -> None:
    response = site.public.get("/wp-admin/?x=1")
    location = urlsplit(response.header("location"))
    assert (response.status, location.hostname) == (302, "haproof.cloudflareaccess.com")
    assert location.path == f"/cdn-cgi/access/login/{HOST}"
    assert parse_qs(location.query)["redirect_url"] == ["/wp-admin/?x=1"]
    assert response.header("www-authenticate").startswith("Cloudflare-Access")
    assert "no-store" in response.header("cache-control")
    assert all(attribute in response.header("set-cookie") for attribute in ("CF_AppSession", "Secure", "HttpOnly"))


def test_authorised_user_is_accepted(site: LiveEdge) -> None:
    assert open_page(site, log_in(site)).status == 200


def test_unauthorised_address_gets_the_same_page_but_no_pin(site: LiveEdge) -> None:
    (login, pin), (unauthorised_login, no_pin) = request_pin(site), request_pin(site, "unlisted@example.net")
    assert (bool(pin), no_pin) == (True, None)
    assert unauthorised_login.page.status_code == login.page.status_code == 200
    assert outline_page(unauthorised_login.page, "unlisted@example.net") == outline_page(login.page, ADMIN)


def test_wrong_used_and_guessed_pins_are_rejected(site: LiveEdge) -> None:
    login, pin = request_pin(site)
    assert pin
    wrong_pin = f"{(int(pin) + 1) % 10**6:06d}"
    assert login.enter_pin(wrong_pin) is None
    assert login.enter_pin(pin)
    assert login.enter_pin(pin) is None
    login, pin = request_pin(site)
    assert pin
    assert [login.enter_pin(f"{(int(pin) + n) % 10**6:06d}") for n in (1, 2, 3)] == [None] * 3
    assert login.enter_pin(pin) is None


def test_policy_without_addresses_does_not_admit_an_empty_address() -> None:
    policies = {"p": {"decision": "allow", "include": [{"group": {"id": "editors"}}]}}
    assert not admits_email({"policies": [{"id": "p"}]}, policies, "")


def test_pins_expire_and_proofs_are_valid_once(monkeypatch: pytest.MonkeyPatch) -> None:
    logins = Logins()
    login_state, pin = logins.begin("aud", HOST, "/", ADMIN, admitted=True)
    assert pin
    expired_s = time.monotonic() + PIN_LIFE_S + 1
    with monkeypatch.context() as patch:
        patch.setattr("lab.edge.access.time.monotonic", lambda: expired_s)
        assert logins.verify_pin(login_state, pin) is None
    proof = logins.verify_pin(login_state, pin)
    assert proof
    assert logins.redeem(proof, "other.example.org") is None
    assert logins.redeem(proof, HOST)
    assert logins.redeem(proof, HOST) is None


def test_only_expired_pins_are_rejected(site: LiveEdge) -> None:
    """The test inbox can advance the clock by ten minutes."""
    test_inbox = open_inbox(site)
    for older_s, accepted in ((PIN_LIFE_S - 60, True), (PIN_LIFE_S, False)):
        login, pin = request_pin(site)
        assert pin
        test_inbox.age("another@example.org", PIN_LIFE_S)
        test_inbox.age(ADMIN, older_s)
        assert bool(login.enter_pin(pin)) is accepted


def test_login_redirects_to_its_own_host_only(site: LiveEdge) -> None:
    login = AccessLogin(site.public)
    login.begin("/wp-admin/")
    url = login.page.url.replace("redirect_url=%2Fwp-admin%2F", "redirect_url=%2F%2Fevil.example.net%2F")
    assert url != login.page.url
    login.page = login.browser.get(url)
    login.request_pin(ADMIN)
    pin = open_inbox(site).pin(ADMIN, 0, 1)
    assert pin
    response = login.submit_field("text", pin)
    redirect = login.browser.get(response.headers["Location"], allow_redirects=False)
    assert redirect.headers["Location"] == "/evil.example.net/"


def test_expired_sessions_and_those_of_other_applications_are_rejected(site: LiveEdge) -> None:
    signer = Signer(Store(site.state / "edge").key, "https://haproof.cloudflareaccess.com")
    application = Store(site.state / "edge").all("apps")[0]
    claims = {"email": ADMIN}
    assert open_page(site, signer.sign(application, claims)).status == 200
    assert open_page(site, signer.sign({**application, "aud": "another"}, claims)).status == 302
    assert open_page(site, signer.sign(application, {**claims, "exp": int(time.time()) - 1})).status == 302
    assert (
        open_page(site, signer.sign(application, {**claims, "iss": "https://other.cloudflareaccess.com"})).status == 302
    )
    assert open_page(site, signer.sign(application, {**claims, "email": "unlisted@example.net"})).status == 302


def test_forged_and_altered_tokens_are_rejected(site: LiveEdge) -> None:
    session = log_in(site)
    claims = jwt.decode(session, options={"verify_signature": False})
    other_key = rsa.generate_private_key(65537, 2048)
    forged = jwt.encode(claims, other_key, "RS256")
    unsigned = jwt.encode(claims, "", "none")
    hs256 = jwt.api_jws.PyJWS().encode(json.dumps(claims).encode(), "x" * 32, "HS256")
    parts = session.split(".")
    altered = ".".join([parts[0], parts[1][:-4] + ("AAAA" if parts[1][-4:] != "AAAA" else "BBBB"), parts[2]])
    for name, token in {"forged": forged, "none": unsigned, "hs256": hs256, "altered": altered, "junk": "x"}.items():
        assert open_page(site, token).status == 302, name
    assert open_page(site, session).status == 200


def test_removed_administrator_loses_access(site: LiveEdge, configured: Account) -> None:
    session = log_in(site)
    policy = Policy(
        "haproof-lab people", "allow", ({"email": {"email": "another@example.org"}},), get_policy_id(configured)
    )
    configured.set_policy(policy)
    assert open_page(site, session).status == 302


def test_only_listed_service_tokens_are_accepted(site: LiveEdge, configured: Account, state: State) -> None:
    token = clients.cloudflare.ServiceToken.load(state.service_token)
    assert token
    assert token.client_secret not in repr(token)
    assert site.public.get("/wp-admin/", token.headers).status == 200
    assert site.public.get("/wp-admin/", {**token.headers, "CF-Access-Client-Secret": "x"}).status == 401
    unlisted_token = configured.make_service_token("unlisted")
    assert site.public.get("/wp-admin/", unlisted_token.headers).status == 403
    request = json.loads(site.public.get("/", token.headers).body)
    assert not {"cf-access-client-id", "cf-access-client-secret"} & request["headers"].keys()


def test_suite_service_token_lasts_a_week_and_is_renewed_on_use(
    site: LiveEdge, configured: Account, state: State
) -> None:
    def is_accepted(token: clients.cloudflare.ServiceToken | None) -> bool:
        return token is not None and site.public.get("/wp-admin/", token.headers).status == 200

    store = Store(site.state / "edge")
    (stored_token,) = store.all("service_tokens")
    remaining = datetime.fromisoformat(stored_token["expires_at"]) - datetime.now(UTC)
    assert timedelta(days=6) < remaining <= timedelta(days=7)
    token = load_suite_token(configured.environment, state)
    assert is_accepted(token)
    assert load_suite_token(configured.environment, state) == token
    # A build shortens the lifetime of a token that an earlier version created for a year.
    configured._client.zero_trust.access.service_tokens.update(
        stored_token["id"], account_id="a", name=stored_token["name"], duration="8760h"
    )
    assert converge(AccessDeclared(configured, state)) == [f"service token {stored_token['name']}"]
    assert converge(AccessDeclared(configured, state)) == []
    expire_suite_token(site, configured, state)
    expired_token = clients.cloudflare.ServiceToken.load(state.service_token)
    assert not is_accepted(expired_token)
    assert is_accepted(load_suite_token(configured.environment, state))
    assert converge(AccessDeclared(configured, state)) == []


def expire_suite_token(site: LiveEdge, account: Account, state: State) -> None:
    """Make the suite's service token expire now."""
    token = clients.cloudflare.ServiceToken.load(state.service_token)
    assert token
    tokens = account._client.zero_trust.access.service_tokens
    tokens.update(token.id, account_id="a", name="haproof-lab suite", duration="1ms")
    tokens.refresh(token.id, account_id="a")
    tokens.update(token.id, account_id="a", name="haproof-lab suite", duration="168h")
    replace(token, expires_at=datetime.now(UTC).isoformat()).save(state.service_token)


# -- Access: protected paths


PROTECTED_PATHS = [
    "/wp-admin",
    "/wp-admin/",
    "/wp-admin/index.php",
    "/wp-admin/admin-ajax.php",
    "/WP-ADMIN/",
    "/wp-login.php",
    "/wp-login.php/",
    "/wp-login.php/x",
    "/Wp-Login.PHP",
    "//wp-admin/",
    "/./wp-admin/",
    "/x/../wp-admin/",
    "/x/%2e%2e/wp-admin/",
    "/%77p-admin/",
    "/%2577p-admin/",
    "/wp-admin%2f",
    "/wp-admin;x/",
    "/\\wp-admin/",
    "/wp-admin%20/",
    "/wp-login.php%00",
    "/wp-login.php.",
    "/wp-login.php?x=/",
    "/ /wp-admin/",
    "/.../wp-admin/",
    "/x/.. /wp-admin/",
]


@pytest.mark.parametrize("path", PROTECTED_PATHS)
def test_every_spelling_of_a_protected_path_needs_a_login(path: str) -> None:
    app = {"destinations": [{"type": "public", "uri": f"{HOST}/{name}"} for name in ("wp-admin", "wp-login.php")]}
    assert find_application([app], HOST, path) is app
    assert find_application([app], HOST.upper(), path) is app


@pytest.mark.parametrize("path", ["/", "/index.php", "/wp-administrator", "/wp-content/wp-admin.css", "/wp-login"])
def test_other_paths_need_no_login(path: str) -> None:
    app = {"destinations": [{"type": "public", "uri": f"{HOST}/{name}"} for name in ("wp-admin", "wp-login.php")]}
    assert find_application([app], HOST, path) is None
    assert find_application([app], "other.example.org", "/wp-admin") is None


def test_most_specific_application_applies_and_wildcard_excludes_its_parent() -> None:
    wide = {"domain": f"{HOST}/wp-admin"}
    narrow = {"domain": f"{HOST}/wp-admin/css/*"}
    assert find_application([wide, narrow], HOST, "/wp-admin/css/x") is narrow
    assert find_application([wide, narrow], HOST, "/wp-admin/css") is wide
    assert find_application([{"domain": f"{HOST}/alpha/*"}], HOST, "/alpha") is None
    assert list_destinations({"domain": HOST}) == [(HOST, "/")]
    assert find_application([{"domain": HOST}], HOST, "/anything")


@given(st.text(alphabet="/.%25eEfF2wp-admin;\\ ", max_size=24))
def test_normalized_path_is_absolute_and_covers_itself(path: str) -> None:
    normalized = normalize_path(path)
    assert normalized.startswith("/")
    assert ".." not in normalized.split("/")
    assert covers_path(normalized, normalized)


# -- targets with the same name in one account


def test_targets_with_the_same_name_share_an_account(edge: LiveEdge, tmp_path: Path) -> None:
    """Each has its own host, tunnel and application."""

    def create_target(identity: str, host: str) -> tuple[Account, State]:
        (tmp_path / identity).mkdir()
        return Account(edge.described(public_host=host).identified(identity)), State(tmp_path / identity)

    first, second = create_target("0123456789ab", HOST), create_target("ba9876543210", "staging.example.org")
    for account, state in (first, second, first):
        converge(AccessDeclared(account, state), TunnelDeclared(account))
    for account, state in (first, second):
        assert converge(AccessDeclared(account, state), TunnelDeclared(account)) == []
        host = account.edge.public_host
        assert account.ingress(get_tunnel(account))[1].host == host
        assert [uri.partition("/")[0] for uri in account.applications_over(host)[0].uris] == [host, host]


def test_host_of_another_target_is_rejected_before_any_change(
    edge: LiveEdge, configured: Account, tmp_path: Path
) -> None:
    other = Account(edge.environment.identified("0123456789ab"))
    before = [configured.policies(), configured.tunnels(), configured.records()]
    with pytest.raises(ActionFailed, match=f"{HOST} already belongs to the tunnel haproof-lab; nothing was changed"):
        converge(AccessDeclared(other, State(tmp_path)))
    assert [configured.policies(), configured.tunnels(), configured.records()] == before


def test_objects_of_an_earlier_version_are_kept_and_renamed(edge: LiveEdge, configured: Account, state: State) -> None:
    """The site stays reachable, with the same tunnel, record and application."""
    old_tunnel, (old_record,) = get_tunnel(configured), configured.records()
    old_application = configured.application("haproof-lab administration")
    account = Account(edge.environment.identified("0123456789ab", former=True))
    actions = AccessDeclared(account, state), TunnelDeclared(account)
    assert converge(*actions)
    assert converge(*actions) == []
    tunnel, application = get_tunnel(account), account.application("haproof-0123456789ab administration")
    assert (tunnel.name, tunnel.id, account.records()[0].id) == ("haproof-0123456789ab", old_tunnel.id, old_record.id)
    assert application
    assert old_application
    assert application.id == old_application.id
    assert {name.partition(" ")[0] for name in account.policies()} == {"haproof-0123456789ab"}


def test_removing_a_target_keeps_all_objects_of_the_other(site: LiveEdge, state: State, tmp_path: Path) -> None:
    """Both targets have the name “lab”. The site of the other one stays reachable."""
    account = Account(site.described(public_host="staging.example.org").identified("0123456789ab"))
    (tmp_path / "second").mkdir()
    second = State(tmp_path / "second")
    other = Account(site.environment)

    def list_other_objects() -> list[Any]:
        application = other.application("haproof-lab administration")
        return [other.tunnel(), other.records(), application, other.service_token("haproof-lab suite")]

    before, policies = list_other_objects(), other.policies()
    converge(AccessDeclared(account, second), FormsOpened(account), TunnelDeclared(account))
    with site.connector(account.token(get_tunnel(account))):
        poll("the second tunnel client", lambda: get_tunnel(account).connected, timeout_s=15, interval_s=0.1)
        with pytest.raises(ActionFailed, match="active connections"):
            account.delete_tunnel(get_tunnel(account))
    hypervisor = mock.Mock(**{"vms.return_value": {}, "cluster.return_value": []})
    removals = list_removals(
        cast(Session, SimpleNamespace(environment=account.environment, state=second, hypervisor=hypervisor))
    )
    assert len(removals) == 7
    for removal in removals:
        removal.delete()
        assert site.public.get("/").status == 200
    assert (list_other_objects(), other.policies()) == (before, policies)
    assert converge(AccessDeclared(other, state)) == []
    assert account.tunnel() is None


def test_public_forms_are_opened_and_closed_for_each_host(edge: LiveEdge, state: State) -> None:
    def build(**settings: Any) -> tuple[list[str], list[str]]:
        """The changes, and then the hosts with open paths."""
        account = Account(edge.described(**settings))
        actions = FormsClosed(account), AccessDeclared(account, state), FormsOpened(account)
        changes = converge(*actions)
        assert converge(*actions) == []
        assert [guard.name for guard in list_protecting_applications(account)] == ["haproof-lab administration"]
        return changes, [each.name.split()[-1] for each in account.applications() if "forms" in each.name]

    assert not Environment.model_validate(tomllib.loads(find_environment("seed").read_text())).public_side.public_forms
    assert build(public_forms=False)[1] == []
    assert build(former_hosts=["old.example.org"])[1] == ["www.example.org", "old.example.org"]
    assert build()[1] == ["www.example.org"]
    assert build(public_forms=False) == (
        [
            "delete the Access application haproof-lab public forms www.example.org",
            "delete the policy haproof-lab public forms",
        ],
        [],
    )


def test_user_without_the_service_token_finds_no_drift(account, state):
    converge(AccessDeclared(account, state))
    state.service_token.unlink()
    assert [type(line) for line in AccessDeclared(account, state).pending()] == [OnlyForUser]
