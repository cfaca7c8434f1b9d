"""Cloudflare's API is slow, unreachable or broken: reads are retried, creations are not, errors are clear."""

import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest import mock

import cloudflare
import pytest

import clients.cloudflare
import clients.public
from clients.cloudflare import RETRIES, Account, Policy, Record, ServiceToken, Tunnel
from clients.local_state import State
from clients.public import PublicHost, PublicResponse
from common.errors import ActionFailed
from environments.load import find_environment, load_environment
from environments.model import Environment
from provisioning.edge.publish import PublicHostReady, load_suite_token
from provisioning.removal import _dns_records, _tunnel
from tests.support.unreliable import SILENCE, ScriptedResponse, Unreliable, serve_responses

INFO = {"page": 1, "per_page": 20, "count": 1, "total_count": 1}
TUNNEL: dict[str, Any] = {"id": "f70ff985-a4ef-4643-bbbc-4a0ed4fc8415", "name": "haproof-lab", "status": "down"}
RECORD = Record("023e105f4ecef8ad9ca31a8372d0c353", "CNAME", "x.cfargotunnel.com", proxied=True)
ConnectScripted = Callable[..., tuple[Account, Unreliable]]


def create_response(result: object) -> ScriptedResponse:
    return ScriptedResponse({"success": True, "errors": [], "messages": [], "result": result, "result_info": INFO})


def create_error(status: int, message: str = "busy") -> ScriptedResponse:
    errors = [{"code": 1000, "message": message}]
    return ScriptedResponse({"success": False, "errors": errors}, status, headers={"retry-after-ms": "10"})


EMPTY = create_response([])
TEMPORARY_FAILURES = {
    "429": create_error(429),
    "503": create_error(503),
    "cut off": SILENCE,
    "slow": ScriptedResponse(late=True),
}


@pytest.fixture
def environment(tmp_path: Path) -> Environment:
    """The lab's environment with a valid token."""
    (tmp_path / "token").write_text("not-a-real-token")
    lab_environment = load_environment(find_environment("lab"))
    edge = lab_environment.public_side.model_dump() | {"ca": None, "api_token": f"file:{tmp_path}/token"}
    return lab_environment.model_copy(update={"edge": type(lab_environment.public_side).model_validate(edge)})


@pytest.fixture
def connect_scripted(environment: Environment, monkeypatch: pytest.MonkeyPatch) -> Iterator[ConnectScripted]:
    """Return a function that creates a client and a server with scripted responses; retries wait only briefly."""
    monkeypatch.setattr(cloudflare._base_client, "INITIAL_RETRY_DELAY", 0.01)
    monkeypatch.setattr(cloudflare._base_client, "MAX_RETRY_DELAY", 0.01)
    for name, value in {"TIMEOUT_S": 0.5, "RATE_LIMIT_TIMEOUT_S": 0.5, "RATE_LIMIT_PAUSE_S": 0.05}.items():
        monkeypatch.setattr(clients.cloudflare, name, value)
    with ExitStack() as stack:

        def create_client(*script: ScriptedResponse) -> tuple[Account, Unreliable]:
            server = stack.enter_context(serve_responses(*script))
            edge = environment.public_side.model_copy(update={"api_url": f"http://{server.address}/client/v4"})
            return Account(environment.model_copy(update={"edge": edge})), server

        yield create_client


def test_public_host_is_not_looked_up_before_its_dns_record_is_published() -> None:
    """A resolver that was asked too early keeps its answer for the `min_ttl` of the zone, and the build would fail."""
    account, public = mock.Mock(), mock.Mock(address=None)
    ready = PublicHostReady(account, public, lambda: True)
    for records in ([], [replace(RECORD, created_on=datetime.now(UTC))]):
        account.records.return_value = records
        assert ready.pending()
    public.get.assert_not_called()
    public.get.return_value.status = 200
    for age in (timedelta(minutes=1), -timedelta(minutes=1)):  # this computer's clock may be slow
        account.records.return_value = [replace(RECORD, created_on=datetime.now(UTC) - age)]
        assert not ready.pending()


def test_build_waits_until_the_dns_record_is_published(monkeypatch: pytest.MonkeyPatch) -> None:
    account, public = mock.Mock(), mock.Mock(address=None)
    monkeypatch.setattr(clients.cloudflare, "PUBLISHED_AFTER", timedelta(seconds=0.5))
    account.records.return_value = [replace(RECORD, created_on=datetime.now(UTC))]
    public.get.side_effect = lambda *_: mock.Mock(status=200 if account.records()[0].is_published else 404)
    PublicHostReady(account, public, lambda: True).apply()
    public.get.assert_called_once()


@pytest.mark.parametrize(
    ("errno", "age_min", "words"),
    [
        (socket.EAI_NONAME, 2, r"for up to 30 minutes \(negative caching\).* Wait until \d\d:\d\d UTC, or clear"),
        (socket.EAI_NONAME, 40, "most resolvers remember a missing name: check that the domain is Active.*or clear"),
        (socket.EAI_NODATA, 2, "negative caching"),  # the name had only records of other types
        (socket.EAI_AGAIN, 2, "resolver gives no answer.*DNSSEC"),
    ],
)
def test_failed_lookup_is_explained(errno: int, age_min: int, words: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("provisioning.edge.publish.PUBLIC_TIMEOUT_S", 0)
    monkeypatch.setattr(socket, "getaddrinfo", mock.Mock(side_effect=socket.gaierror(errno, "no")))
    account = mock.Mock()
    account.records.return_value = [replace(RECORD, created_on=datetime.now(UTC) - timedelta(minutes=age_min))]
    with pytest.raises(ActionFailed, match=words):
        PublicHostReady(account, PublicHost("www.example.org"), lambda: True).apply()


def test_host_with_records_for_email_only_has_no_address(connect_scripted: ConnectScripted) -> None:
    """A look-up would make resolvers remember that."""
    found = [{"id": kind, "type": kind, "content": "mail.example.org", "proxied": False} for kind in ("MX", "TXT")]
    account, _ = connect_scripted(create_response(found), EMPTY)
    assert account.records() == []


def test_requests_to_the_public_host_name_their_program(monkeypatch: pytest.MonkeyPatch) -> None:
    """Cloudflare's Browser Integrity Check refuses requests without a User-Agent."""
    client, server = socket.socketpair()
    monkeypatch.setattr(clients.public, "connect", lambda *_: client)
    monkeypatch.setattr(PublicHost, "_tls_context", mock.Mock(wrap_socket=lambda plain, **_: plain))
    with server:
        server.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        assert PublicHost("www.example.org").get("/").status == 200
        assert b"\r\nUser-Agent: haproof\r\n" in server.recv(4096)


def test_service_token_whose_secret_another_computer_replaced_gets_a_new_one(
    connect_scripted: ConnectScripted, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    tokens = create_response([{"id": "t", "client_id": "c", "name": "haproof-lab suite"}])
    rotated = create_response({"id": "t", "client_id": "c", "client_secret": "new"})
    account, server = connect_scripted(tokens, EMPTY, tokens, EMPTY, rotated)

    def get(_: PublicHost, path: str, headers: dict[str, str]) -> PublicResponse:
        return PublicResponse(200 if headers["CF-Access-Client-Secret"] == "new" else 403, {}, b"")

    monkeypatch.setattr(PublicHost, "get", get)
    state, next_month = State(tmp_path), (datetime.now(UTC) + timedelta(days=30)).isoformat()
    ServiceToken("t", "c", "old", expires_at=next_month).save(state.service_token)
    token = load_suite_token(account.environment, state)
    assert token == ServiceToken.load(state.service_token)
    assert token
    assert token.client_secret == "new"
    assert "/rotate" in server.requests[-1]


def test_tunnel_without_a_list_of_connections_is_connected(connect_scripted: ConnectScripted) -> None:
    """Cloudflare's API will return an empty list for every tunnel."""
    tunnels = [
        {**TUNNEL, "status": status, "connections": []} for status in ("healthy", "degraded", "down", "inactive")
    ]
    account, _ = connect_scripted(create_response(tunnels), EMPTY)
    assert [tunnel.connected for tunnel in account.tunnels()] == [True, True, False, False]


def test_removal_does_not_wait_for_lost_connections(connect_scripted: ConnectScripted) -> None:
    """Cloudflare deletes no tunnel that has connections, and keeps those of a deleted machine for minutes."""
    tunnels, done = create_response([TUNNEL]), create_response({})
    account, server = connect_scripted(tunnels, EMPTY, done, tunnels, EMPTY, done)
    (removal,) = _tunnel(account)
    removal.delete()
    deleted = [line.split()[1].partition(TUNNEL["id"])[2] for line in server.requests if line.startswith("DELETE")]
    assert deleted == ["/connections", ""]


def test_removal_deletes_records_of_former_hosts(connect_scripted: ConnectScripted) -> None:
    targets = {"new.example.org": TUNNEL["id"], "old.example.org": TUNNEL["id"], "other.example.org": "another"}
    records = [
        {"id": name, "name": name, "type": "CNAME", "content": f"{tunnel}.cfargotunnel.com"}
        for name, tunnel in targets.items()
    ]
    account, _ = connect_scripted(create_response([TUNNEL]), EMPTY, create_response(records), EMPTY)
    lines = [removal.line for removal in _dns_records(account)]
    assert lines == ["DNS record new.example.org", "DNS record old.example.org"]


@pytest.mark.parametrize("fault", TEMPORARY_FAILURES.values(), ids=TEMPORARY_FAILURES)
def test_reads_are_retried(connect_scripted: ConnectScripted, fault: ScriptedResponse) -> None:
    account, server = connect_scripted(fault, fault, create_response([TUNNEL]), EMPTY)
    assert account.tunnel() == Tunnel(TUNNEL["id"], "haproof-lab", connected=False)
    assert len(server.requests) >= 3


@pytest.mark.parametrize("fault", TEMPORARY_FAILURES.values(), ids=TEMPORARY_FAILURES)
def test_replacements_are_retried(connect_scripted: ConnectScripted, fault: ScriptedResponse) -> None:
    account, server = connect_scripted(fault, create_response({"id": RECORD.id}))
    account.set_record(Tunnel("a", "a", connected=False), RECORD)
    assert [line.split()[0] for line in server.requests] == ["PUT", "PUT"]


@pytest.mark.parametrize("name", ["503", "cut off", "slow"])
@pytest.mark.parametrize(
    "create",
    [
        lambda account: account.make_tunnel(),
        lambda account: account.set_record(Tunnel("a", "a", connected=False), None),
        lambda account: account.set_provider("onetimepin", "PIN", {}),
        lambda account: account.set_policy(Policy("a", "allow", ())),
    ],
    ids=["tunnel", "record", "provider", "policy"],
)
def test_creation_that_may_have_succeeded_is_not_retried(
    connect_scripted: ConnectScripted, name: str, create: Callable[[Account], object]
) -> None:
    account, server = connect_scripted(TEMPORARY_FAILURES[name], create_response({"id": "a"}))
    with pytest.raises(ActionFailed):
        create(account)
    assert len(server.requests) == 1


def test_rate_limited_requests_are_retried(connect_scripted: ConnectScripted) -> None:
    account, server = connect_scripted(create_error(429), create_error(429), create_response({"id": "a"}))
    assert account.make_tunnel().id == "a"
    assert len(server.requests) == 3


def test_persistent_rate_limit_is_one_clear_error(connect_scripted: ConnectScripted) -> None:
    account, _ = connect_scripted(create_error(429, "10 requests allowed"))
    with pytest.raises(ActionFailed, match="too many requests of this account: 10 requests allowed"):
        account.make_tunnel()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "message"),
    [
        (create_error(503, "maintenance"), "Cloudflare refuses to list tunnels: 503 maintenance"),
        (SILENCE, "cannot be reached to list tunnels: .*; check this computer's Internet access, and edge.api_url"),
        (
            ScriptedResponse(late=True),
            "cannot be reached to list tunnels: .*timed out.*; check this computer's Internet access",
        ),
    ],
    ids=["503", "cut off", "slow"],
)
def test_persistent_failure_is_one_clear_error(
    connect_scripted: ConnectScripted, fault: ScriptedResponse, message: str
) -> None:
    account, server = connect_scripted(fault)
    with pytest.raises(ActionFailed, match=message) as raised:
        account.tunnels()
    assert len(server.requests) == 1 + RETRIES
    assert "command: GET /client/v4/accounts/" in str(raised.value)


@pytest.mark.parametrize("status", [401, 403])
def test_expired_token_is_reported_immediately_with_a_fix(connect_scripted: ConnectScripted, status: int) -> None:
    account, server = connect_scripted(create_error(status, "Invalid API Token"))
    with pytest.raises(ActionFailed, match=r"Invalid API Token; give the token in edge\.api_token .* has expired"):
        account.tunnels()
    assert len(server.requests) == 1


def test_account_without_zero_trust_is_reported_with_a_fix(connect_scripted: ConnectScripted) -> None:
    account, _ = connect_scripted(create_error(403, "access.api.error.not_enabled: Access is not enabled."))
    with pytest.raises(ActionFailed, match="Access is not enabled") as raised:
        account.policies()
    assert "choose a team name" in str(raised.value)
    assert "edge.api_token" not in str(raised.value)


@pytest.mark.parametrize("body", [b"<html>", b"[]", b"null", b"{}", b'{"errors": null}', b'{"errors": 3}', b""])
def test_error_without_message_is_reported_with_status(connect_scripted: ConnectScripted, body: bytes) -> None:
    account, _ = connect_scripted(ScriptedResponse(body, 400))
    with pytest.raises(ActionFailed, match="Cloudflare refuses to list tunnels: 400 Bad Request"):
        account.tunnels()


@pytest.mark.parametrize("result", [3, "x", [3], [None], [{}], [{"name": "haproof-lab"}], {"id": 1}])
def test_unexpected_response_of_cloudflare_is_one_clear_error(
    connect_scripted: ConnectScripted, result: object
) -> None:
    account, _ = connect_scripted(create_response(result), EMPTY)
    with pytest.raises(
        ActionFailed, match=r"unexpected response of Cloudflare's API, needed to list tunnels \(.*\); check"
    ):
        account.tunnels()


def test_missing_ca_or_token_is_reported(environment: Environment) -> None:
    for change in ({"ca": "/nowhere/ca.pem"}, {"api_token": "file:/nowhere/token"}):
        edge = type(environment.public_side).model_validate(environment.public_side.model_dump() | change)
        with pytest.raises(ActionFailed, match=r"edge.ca or edge.api_token cannot be used to list tunnels: .*"):
            Account(environment.model_copy(update={"edge": edge})).tunnels()
