"""The steps about logins by PIN, with the emulated Access and a real IMAP server."""

import tomllib
from dataclasses import replace
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import jwt
import pytest
import requests

from certificate.features import list_scenarios
from clients.access import PIN_LIFE_S, LoginError
from clients.cloudflare import Account
from clients.local_state import State
from common.verdict import NotTested
from environments.edge_gaps import EXPIRY_SCENARIO, EdgeNeed, forecast_edge_gaps
from environments.load import find_environment, load_environment, merge_settings
from environments.model import Edge, Environment
from environments.validation import check_edge
from provisioning.edge.publish import AccessDeclared, TunnelDeclared
from steps.site import logins as steps
from steps.site import pins, public_host
from tests.support.live_edge import live_edge
from tests.support.live_imap import live_imap

pytestmark = pytest.mark.slow
ADMIN = "editor@example.org"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """The edge with Access, and an environment that reads its PINs by IMAP."""
    with live_imap() as (imap, maildir), live_edge(tmp_path_factory.mktemp("lab"), maildir) as edge:
        environment = edge.described(imap=imap.model_dump())
        account = Account(environment)
        AccessDeclared(account, State(tmp_path_factory.mktemp("state"))).apply()
        TunnelDeclared(account).apply()
        yield edge.public, replace(steps.mailbox(environment), silence_s=0), environment


def change(environment, **settings):
    return environment.model_copy(update={"edge": environment.edge.model_copy(update=settings)})


def test_login_follows_the_redirect_and_takes_the_session_of_the_public_host(site):
    request = steps.authorised(*site, {})
    url = urlsplit(request.page.url)
    assert url.path == "/cdn-cgi/access/verify-code/www.example.org"
    assert parse_qs(url.query)["nonce"]
    session = request.login.enter_pin(request.pin)
    assert jwt.decode(session, options={"verify_signature": False})["type"] == "app"
    steps.forged(site[0], session)
    steps.other_purpose(site[0])


def test_single_sign_on_is_not_taken_for_an_accepted_pin(site):
    request = steps.authorised(*site, {})
    steps.wrong_pin(request)
    assert request.login.enter_pin(request.pin)
    again = request.login.submit_field("text", request.pin)
    assert request.login.browser.get(again.headers["Location"], allow_redirects=False).is_redirect
    assert request.login.enter_pin(request.pin) is None


def test_new_pin_cancels_the_previous_one(site):
    unused = {}
    first, _ = steps.two_people(*site, unused)
    steps.authorised(*site, unused)
    assert unused == {}
    assert first.login.enter_pin(first.pin) is None


@pytest.mark.parametrize("status", [429, 500, 503])
def test_failure_of_access_is_no_rejection(site, monkeypatch, status):
    request = pins.submit_address(site[0], ADMIN)
    reply = requests.Response()
    reply.status_code, reply.url = status, "https://haproof.cloudflareaccess.com/cdn-cgi/access/callback"
    monkeypatch.setattr(request.login.browser, "post", lambda *_, **__: reply)
    with pytest.raises(LoginError, match=f"returned {status}"):
        request.login.enter_pin("012345")


def test_unauthorised_address_gets_no_pin_and_the_same_page(site):
    both = steps.two_people(*site, {})
    steps.one_pin(both)
    steps.same_page(both)


def test_address_of_another_mailbox_proves_nothing(site):
    public, inbox, environment = site
    with pytest.raises(NotTested, match="has no e-mail to elsewhere@"):
        steps.two_people(public, inbox, change(environment, unauthorised_email="elsewhere@example.net"), {})


def test_expiry_waits_for_the_rest_of_an_earlier_pins_life(site):
    """Here only the test's clock is advanced, so Access accepts the PIN, and the step must fail."""
    unused, lines = {}, []
    request, _ = steps.two_people(*site, unused)
    unused[ADMIN] = replace(request, requested_s=pins.time.monotonic() - PIN_LIFE_S - pins.EXPIRY_MARGIN_S + 0.9)
    expired_s = unused[ADMIN].requested_s + PIN_LIFE_S + pins.EXPIRY_MARGIN_S
    with pytest.raises(AssertionError, match="expected an expired PIN to be rejected"):
        steps.expired_pin(*site, unused, lines.append)
    assert pins.time.monotonic() >= expired_s
    assert request.login.enter_pin(request.pin) is None


# -- what the file alone says


SEED = tomllib.loads(find_environment("seed").read_text())


def test_lab_has_no_gaps():
    assert forecast_edge_gaps(load_environment(find_environment("lab"))) == []


def test_each_line_closes_its_gap_and_steps_stop_at_the_same_gaps():
    settings = merge_settings(SEED, {"edge": {"admin_emails": [], "admin_domains": ["example.org"]}})
    environment = Environment.model_validate(settings)
    gaps = forecast_edge_gaps(environment)
    assert {gap.need for gap in gaps} == set(EdgeNeed)
    run = {
        EdgeNeed.OUTSIDE: public_host.outside,
        EdgeNeed.PINS: steps.mailbox,
        EdgeNeed.UNAUTHORISED_ADDRESS: lambda environment: steps.two_people(None, None, environment, {}),
    }
    for index, gap in enumerate(gaps, 1):
        with pytest.raises(NotTested) as raised:
            run[gap.need](environment)
        assert gap.line in str(raised.value)
        line = gap.line.replace("ADDRESS", f"me{index}@example.net").replace("TYPE KEY", "ssh-ed25519 AAAA")
        settings = merge_settings(settings, tomllib.loads(line))
        environment = Environment.model_validate(settings)
        assert forecast_edge_gaps(environment) == gaps[index:]


def test_gaps_name_scenarios_of_their_promise():
    scenarios = {one.name: one for one in list_scenarios(Path(__file__).parents[2] / "features")}
    assert EXPIRY_SCENARIO in scenarios
    for gap in forecast_edge_gaps(Environment.model_validate(SEED)):
        assert all(gap.promise in scenarios[name].tags for name in gap.scenarios)


@pytest.mark.parametrize("settings", [{"admin_emails": ["Me@example.net"]}, {"admin_domains": ["example.net"]}])
def test_unauthorised_address_must_not_be_authorised(settings):
    edge = Edge.model_validate(SEED["edge"] | settings | {"unauthorised_email": "me@Example.net"})
    assert [error.key for error in check_edge(edge)] == ["edge.unauthorised_email"]
