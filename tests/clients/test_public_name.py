"""Nothing looks the public host up before it has its DNS record: resolvers would remember that it is missing."""

import socket
from datetime import timedelta
from unittest import mock

import pytest

from clients.cloudflare import Account
from clients.local_state import State
from clients.public import PublicHost
from diagnosis import glance
from health.part_state import NO_ADDRESS
from load.run import LoadNotStarted, resolve_target
from provisioning.bringup import create_actions
from provisioning.edge.publish import HostNamed, TunnelDeclared
from provisioning.removal import _dns_records
from provisioning.session import Session
from tests.support.live_edge import live_edge


def change_edge(environment, **values):
    return environment.model_copy(update={"edge": environment.public_side.model_copy(update=values)})


@pytest.fixture(scope="module")
def edge(tmp_path_factory):
    with live_edge(tmp_path_factory.mktemp("edge")) as running:
        yield running


@pytest.fixture
def account(edge, monkeypatch, tmp_path):
    """An empty account, for a file without `edge.resolve`; new records are published at once."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    for module in ("cloudflare", "public_name"):
        monkeypatch.setattr(f"clients.{module}.PUBLISHED_AFTER", timedelta())
    account = Account(change_edge(edge.environment, resolve=None, proxy=None))
    yield account
    for record in account.records():
        account.delete_record(record.id)
    for tunnel in account.tunnels():
        account.delete_tunnel(tunnel)


@pytest.fixture
def lookups(monkeypatch):
    """The names that this process has looked up."""
    names, look_up = [], socket.getaddrinfo

    def record(host, *arguments, **options):
        if host[0].isdigit():
            return look_up(host, *arguments, **options)
        names.append(host)
        raise socket.gaierror(socket.EAI_NONAME, "unknown")

    monkeypatch.setattr(socket, "getaddrinfo", record)
    return names


def test_record_comes_before_the_replicas_and_access_before_the_route(account, tmp_path):
    with mock.patch("provisioning.bringup.ProxmoxClient"):
        names = [action.name for action in create_actions(account.environment, State(tmp_path))]
    order = ["public host named", "site declared", "site installed", "administration guarded", "tunnel declared"]
    assert [name for name in names if name in order] == order


def test_early_record_leads_nowhere_and_is_created_once(account):
    named = HostNamed(account)
    assert named.pending()
    named.apply()
    (tunnel,), (record,) = account.tunnels(), account.records()
    assert (record.content, account.ingress(tunnel), named.pending()) == (tunnel.target, [], [])
    TunnelDeclared(account).apply()
    assert (len(account.tunnels()), account.records(), TunnelDeclared(account).pending()) == (1, [record], [])


def test_record_that_would_publish_the_site_waits_for_access(account):
    TunnelDeclared(account).apply()
    account.delete_record(account.records()[0].id)
    assert HostNamed(account).pending() == []
    assert HostNamed(Account(change_edge(account.environment, public_host="new.example.org"))).pending()


def test_commands_do_not_look_up_a_host_without_record(account, lookups):
    public = PublicHost.of(account.edge)
    assert glance._visit(account.environment) == NO_ADDRESS
    for request in (lambda: public.get("/"), public.session):
        with pytest.raises(OSError, match="no DNS record yet"):
            request()
    with pytest.raises(LoadNotStarted, match="no DNS record yet"):
        resolve_target(Session(account.environment, mock.Mock()), "public")
    assert lookups == []


def test_host_is_looked_up_from_its_publication_to_its_removal(account, lookups, monkeypatch):
    HostNamed(account).apply()
    with monkeypatch.context() as patch:
        patch.setattr("clients.public_name.PUBLISHED_AFTER", timedelta(hours=1))
        glance._visit(account.environment)
    assert lookups == []
    glance._visit(account.environment)
    with mock.patch("requests.get", side_effect=AssertionError("the API is asked again")):
        glance._visit(account.environment)
    assert len(lookups) == 2
    for removal in _dns_records(account):
        removal.delete()
    glance._visit(account.environment)
    assert len(lookups) == 2


def test_host_is_looked_up_if_the_api_does_not_say(account, lookups):
    glance._visit(change_edge(account.environment, api_url="https://127.0.0.1:1/client/v4"))
    assert lookups == [account.edge.public_host]
