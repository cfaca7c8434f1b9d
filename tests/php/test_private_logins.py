"""What a listener on the way to the virtual address learns from haproof's editors, with real WordPress."""

import re
import select
import socket
import socketserver
import threading
import time
from dataclasses import replace
from types import SimpleNamespace
from unittest import mock
from urllib.parse import quote_plus

import pytest

from chaos.record.workload import EditorLogin, PostWriter, UploadWriter, write_item
from clients.private_route import NoRoute, SshRoute
from clients.signed_cookies import VALID_S, CookieSigner
from clients.wordpress import WordPressClient, WordPressError
from load.plan import Editor
from load.workers.visit import EditorJourneys
from provisioning.actions.site import create_private_route
from steps.site import administration
from steps.site.wordpress import SiteEditor
from tests.load.test_load_visit import RecordingBrowser
from tests.support.live_site import VIP, query

pytestmark = pytest.mark.emulation


@pytest.fixture
def wire(site):
    """A plain way to the site, which records all bytes in `heard`."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            with socket.create_connection((str(VIP), 80)) as origin:
                ends, own = {self.request: origin, origin: self.request}, f"Host: 127.0.0.1:{server.server_address[1]}"
                while data := (end := select.select(list(ends), [], [])[0][0]).recv(65536):
                    server.heard.append(data)
                    ends[end].sendall(data.replace(own.encode(), f"Host: {VIP}".encode()))

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        server.heard, server.daemon_threads, server.url = [], True, f"http://127.0.0.1:{server.server_address[1]}"
        threading.Thread(target=server.serve_forever, args=[0.05]).start()
        yield server
        server.shutdown()


@pytest.fixture
def route(site, tmp_path):
    """The workers' real script. The first worker hangs, the second is down, and the third has the replica."""
    (tmp_path / "crictl").write_text(f"#!/bin/sh\necho {VIP}\n")
    (tmp_path / "crictl").chmod(0o700)
    starts = iter(["exec sleep 60;", "exit 255;", f"PATH={tmp_path}:$PATH;"])
    shell = SimpleNamespace(environment=site.environment, command=lambda _, script: ["sh", "-c", next(starts) + script])
    # A client of `wire` names the port of `wire` as its host.
    original = WordPressClient.privately
    with mock.patch.object(WordPressClient, "privately", lambda self: original(replace(self, host=str(VIP)))):
        yield create_private_route(shell)


@pytest.fixture
def account(site):
    return {
        "user": site.environment.wordpress.admin_user,
        "password": site.environment.wordpress.admin_password.reveal(),
    }


@pytest.fixture
def client(wire, route, account):
    client = WordPressClient(wire.url, route=route)
    client.log_in(**account)
    return client


def assert_unheard(wire, cookies, *passwords):
    secrets = [value[-64:] for name, value in cookies if re.fullmatch(r"wordpress_(logged_in_)?\w{32}", name)]
    heard = b"".join(wire.heard).decode(errors="replace")
    assert "wordpress_logged_in_" in heard
    assert len(secrets) >= 2
    assert not [one for one in (*secrets, *passwords, *map(quote_plus, passwords), "pwd=") if one in heard]


def test_editor_of_a_drill_writes_and_logs_in_again_only_after_a_refusal(site, wire, route, account):
    login = EditorLogin.model_validate_json(EditorLogin(url=wire.url, route=route, **account).model_dump_json())
    posts, uploads = PostWriter(prefix="a-", interval_s=1), UploadWriter(prefix="a-", interval_s=1)
    for writer in (posts, uploads):
        writer.set_login(login)
        assert write_item(writer, 0).error == ""
    first = login.client
    with site.plugin("http_response_code(503); exit;"):
        assert "503" in write_item(posts, 0).error
    assert login.client is first
    query("DELETE FROM wp_usermeta WHERE meta_key = 'session_tokens'")
    assert [bool(write_item(posts, 0).error) for _ in range(2)] == [True, False]
    assert_unheard(wire, [*first.session.cookies.items(), *login.client.session.cookies.items()], account["password"])


def test_editor_of_a_load_test_writes(wire, route, account):
    journeys, browser = EditorJourneys(Editor(route=route, **account), "a-"), RecordingBrowser(wire)
    journeys.prepare(browser.host)
    with mock.patch.object(SshRoute, "connect", side_effect=AssertionError("a visit waits for SSH")):
        journeys.edit(browser)
    journeys.login = None  # as after a refusal
    journeys.upload(browser)
    assert browser.steps[-2:] == ["nonce", "upload"]
    assert_unheard(wire, journeys.login.cookies.items(), account["password"])


def test_scenario_with_an_application_password(site, wire, client, account):
    made = client.make_application_password("test")
    assert len(administration.valid_logins(site.environment, SiteEditor(client), made)) == 3
    client.revoke(made)
    assert client.is_logged_in()
    assert_unheard(wire, client.session.cookies.items(), account["password"], made.password)


def test_heard_cookie_serves_no_other_request(site, client):
    post = client.save_private("title", "text")
    path = f"/index.php?rest_route=/wp/v2/posts/{post.id}"
    first = {"method": "POST", "path": path, "data": "content=same"}
    headers = {"X-WP-Nonce": client._nonce, "Content-Type": "application/x-www-form-urlencoded"}
    headers["Cookie"] = client.request(**first, headers=headers).request.headers["Cookie"]

    def send(more=None, **changes):
        return site.visit().request(**first | changes, headers=headers | (more or {})).status_code

    assert send() == 200
    changed = [send(data="content=other"), send(method="DELETE"), send(path=f"{path}&status=publish")]
    changed += [send({"X-HTTP-Method-Override": "DELETE"}), send({"Content-Type": "text/plain"})]
    assert changed == [403] * 5
    client.signer = CookieSigner(client.signer.ahead_s - VALID_S - 2)
    assert not client.is_logged_in()


def test_clock_of_this_computer_may_be_wrong(wire, route, account):
    with mock.patch("clients.signed_cookies.time", SimpleNamespace(time=lambda: time.time() - 86400)):
        client = WordPressClient(wire.url, route=route)
        client.log_in(**account)
        assert client.is_logged_in()


def test_wrong_password_and_lost_workers_are_told_apart(wire, route):
    with pytest.raises(WordPressError, match="the login returned 200"):
        WordPressClient(wire.url, route=route).log_in("editor", "wrong")
    lost = SshRoute(commands={"worker": ("sh", "-c", "echo No route to host >&2")})
    with pytest.raises(NoRoute, match=r"through SSH \(worker: No route to host\)"):
        WordPressClient(wire.url, route=lost).log_in("editor", "wrong")
    assert wire.heard == []
