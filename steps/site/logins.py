"""Logins through Cloudflare Access: PINs, sessions and the service token."""

from collections.abc import Callable
from dataclasses import replace
from urllib.parse import parse_qs, urlsplit

import jwt
import pytest
import requests
from cryptography.hazmat.primitives.asymmetric import rsa
from pytest_bdd import given, then, when

from certificate.run.scenarios import get_template
from clients.access import PIN_LIFE_S, InboxClient, outline_page
from clients.cloudflare import PERMISSION_DENIED, ServiceToken
from clients.pins import PinSource, open_pin_source
from clients.public import PublicHost, PublicResponse, redirects_to_login
from clients.wordpress import summarize_page
from common.verdict import NotTested
from environments.edge_gaps import EXPIRY_SCENARIO, EdgeNeed
from environments.model import Environment
from environments.secret import Secret
from provisioning.edge.publish import load_suite_token
from provisioning.session import Session
from steps.assertions import assert_no_failures, failure_unless
from steps.site.pins import ADMINISTRATION, PinRequest, request_pin, require_pin, submit_address, wait_for_expiry
from steps.site.public_host import require


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Test the expiry of a PIN right before the drills, so that the PIN gets older while other scenarios run."""

    def get_place(item: pytest.Item) -> tuple[bool, bool]:
        return item.get_closest_marker("drill") is not None, getattr(get_template(item), "name", "") == EXPIRY_SCENARIO

    items.sort(key=get_place)


@given("a mailbox that can be read", target_fixture="inbox")
def mailbox(environment: Environment) -> PinSource:
    """The mailbox, the person or the test inbox of the environment file; without one, nothing can receive a PIN."""
    require(environment, EdgeNeed.PINS)
    return open_pin_source(environment.public_side)


@pytest.fixture(scope="session")
def unused_pins() -> dict[str, PinRequest]:
    """The latest request for each address, if no scenario enters its PIN."""
    return {}


@when("a visitor asks for the administration with an authorised address", target_fixture="pin_request")
def authorised(
    public: PublicHost, inbox: PinSource, environment: Environment, unused_pins: dict[str, PinRequest]
) -> PinRequest:
    """Uses the first address in the environment file."""
    unused_pins.clear()  # a new PIN cancels the previous one
    return request_pin(public, inbox, environment.public_side.admin_emails[0])


@when("a visitor asks for the administration with an authorised address and enters the PIN", target_fixture="session")
@given("the session of a visitor who is logged in", target_fixture="session")
def logged_in(public: PublicHost, environment: Environment, unused_pins: dict[str, PinRequest]) -> Secret:
    """The session cookie."""
    pin_request = authorised(public, mailbox(environment), environment, unused_pins)
    session = pin_request.login.enter_pin(require_pin(pin_request))
    assert session, "expected a login with the right PIN, found it rejected"
    return session


def with_session(public: PublicHost, session: Secret) -> PublicResponse:
    """The administration's response to a request with a session."""
    return public.get("/wp-login.php", {"Cookie": f"CF_Authorization={session}"})


def shows_site_login(answer: PublicResponse) -> bool:
    """Whether a response is WordPress's own login page: then Access has let the visitor pass."""
    return answer.status == requests.codes.ok and 'id="loginform"' in answer.text


@then("the site's own login opens for them")
@then("the session opens the administration")
def opened(public: PublicHost, session: Secret) -> None:
    """After Access, WordPress asks for its own password."""
    answer = with_session(public, session)
    assert shows_site_login(answer), f"expected the site's login, found {answer.status}: {summarize_page(answer.text)}"


@when(
    "two people ask for the administration, one of them with an unauthorised address",
    target_fixture="pin_requests",
)
def two_people(
    public: PublicHost, inbox: PinSource, environment: Environment, unused_pins: dict[str, PinRequest]
) -> tuple[PinRequest, PinRequest]:
    """The unauthorised one asks first: when the other one's PIN has arrived, its own has had as much time."""
    require(environment, EdgeNeed.UNAUTHORISED_ADDRESS)
    address = str(environment.public_side.unauthorised_email)
    if not inbox.receives(address):
        raise NotTested(f"the mailbox has no e-mail to {address}, so a missing PIN proves nothing; send one to it")
    wait_for_pin = inbox.expect_pin(address)
    unauthorised = submit_address(public, address)
    admitted = authorised(public, inbox, environment, unused_pins)
    unused_pins[admitted.address] = admitted
    return admitted, replace(unauthorised, pin=wait_for_pin(inbox.silence_s))


@then("only the authorised one gets a PIN")
def one_pin(pin_requests: tuple[PinRequest, PinRequest]) -> None:
    """Reads the e-mails to both addresses."""
    authorised, unauthorised = pin_requests
    assert authorised.pin, "no PIN arrived at the authorised address, so the test proves nothing"
    assert unauthorised.pin is None, "expected no PIN for an unauthorised address, found one"


@then("both are shown the same page")
def same_page(pin_requests: tuple[PinRequest, PinRequest]) -> None:
    """Ignores the address itself, and the tokens that differ for every visitor."""
    authorised, unauthorised = (outline_page(request.page, request.address) for request in pin_requests)
    assert authorised == unauthorised, "expected the same page for both addresses, found different ones"


@then("a wrong PIN is refused")
def wrong_pin(pin_request: PinRequest) -> None:
    """Changes the last digit."""
    right = require_pin(pin_request)
    wrong = right[:-1] + str((int(right[-1]) + 1) % 10)
    assert pin_request.login.enter_pin(wrong) is None, "expected a wrong PIN to be rejected, found it accepted"


@then("the right one is accepted once and refused again")
def used_pin(pin_request: PinRequest) -> None:
    """Enters it twice on the same page."""
    pin = require_pin(pin_request)
    assert pin_request.login.enter_pin(pin), "expected a login with the right PIN, found it rejected"
    assert pin_request.login.enter_pin(pin) is None, "expected a used PIN to be rejected, found it accepted again"


@then("a PIN that has expired is refused")
def expired_pin(
    public: PublicHost,
    inbox: PinSource,
    environment: Environment,
    unused_pins: dict[str, PinRequest],
    say: Callable[[str], None],
) -> None:
    """Takes the unused PIN of an earlier scenario, if there is one, and waits for the rest of its life."""
    address = environment.public_side.admin_emails[0]
    pin_request = unused_pins.pop(address, None) or request_pin(public, inbox, address)
    pin = require_pin(pin_request)
    if isinstance(inbox, InboxClient) and inbox.mailbox.ages:
        inbox.age(address, PIN_LIFE_S)
    else:
        wait_for_expiry(pin_request, say)
    assert pin_request.login.enter_pin(pin) is None, "expected an expired PIN to be rejected, found it accepted"


@then("altered, unsigned and self-signed copies of it do not")
def forged(public: PublicHost, session: Secret) -> None:
    """The copies have the same claims and the same key id."""
    claims = jwt.decode(session, options={"verify_signature": False})
    headers = {"kid": jwt.get_unverified_header(session).get("kid", "")}
    head, body, signature = session.split(".")
    middle = len(body) // 2
    other = "A" if body[middle] != "A" else "B"
    forged_sessions = {
        "altered": f"{head}.{body[:middle]}{other}{body[middle + 1 :]}.{signature}",
        "unsigned": jwt.encode(claims, "", "none", headers=headers),
        "self-signed": jwt.encode(claims, rsa.generate_private_key(65537, 2048), "RS256", headers=headers),
    }

    def refused(answer: PublicResponse) -> list[str]:
        guarded = redirects_to_login(answer.status, answer.header("location"), public.name)
        return failure_unless(
            guarded, f"expected the login of Access, found {answer.status}: {summarize_page(answer.text)}"
        )

    assert_no_failures({name: refused(with_session(public, Secret(copy))) for name, copy in forged_sessions.items()})


@then("what Access has signed for another purpose does not")
def other_purpose(public: PublicHost) -> None:
    """The redirect to the login contains a token that is signed with the same key, but for another audience."""
    location = public.get(ADMINISTRATION).header("location")
    token = parse_qs(urlsplit(location).query).get("meta", [""])[0]
    assert token.count(".") == 2, f"expected a signed token in the redirect to the login, found {location}"
    answer = with_session(public, Secret(token))
    guarded = redirects_to_login(answer.status, answer.header("location"), public.name)
    assert guarded, f"expected the login of Access, found {answer.status}: {summarize_page(answer.text)}"


@given("the service token of this suite", target_fixture="service_token")
def kept_token(target: Session) -> ServiceToken:
    """The token that a build saved for this user, renewed if it expires soon."""
    token = load_suite_token(target.environment, target.state)
    if token is None:
        raise NotTested("this user has no service token; a build creates one")
    return token


@then("the service token opens the administration")
def token_opens(public: PublicHost, service_token: ServiceToken) -> None:
    """Sends no cookie."""
    answer = public.get("/wp-login.php", service_token.headers)
    assert shows_site_login(answer), f"expected the site's login, found {answer.status}: {summarize_page(answer.text)}"


@then("with another secret it does not")
def wrong_secret(public: PublicHost, service_token: ServiceToken) -> None:
    """Sends the right id with a wrong secret of the same length."""
    wrong = {**service_token.headers, "CF-Access-Client-Secret": "0" * len(service_token.client_secret)}
    answer = public.get("/wp-login.php", wrong)
    refused = answer.status in PERMISSION_DENIED or redirects_to_login(
        answer.status, answer.header("location"), public.name
    )
    assert refused, f"expected a wrong secret to be refused, found {answer.status}: {summarize_page(answer.text)}"
