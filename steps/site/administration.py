"""The public administration: no path and no password leads past Access, whose policies are as declared."""

import re
import secrets
import xmlrpc.client
from collections.abc import Iterator
from typing import Any
from urllib.parse import urlsplit

import pytest
import requests
from pytest_bdd import given, then

from clients.cloudflare import PROTECTED, Account
from clients.public import PublicHost, PublicResponse, redirects_to_login
from clients.wordpress import (
    BEHIND_TLS,
    ApplicationPassword,
    WordPressClient,
    WordPressError,
    summarize_page,
)
from common.verdict import NotTested
from environments.model import Environment
from provisioning.edge.forms import list_protecting_applications
from provisioning.edge.publish import build_people_policy, build_suite_policy
from steps.assertions import assert_no_failures, failure_unless
from steps.site.wordpress import SiteEditor

CORRECTIONS_MAX = 3
# Other spellings of a path, which a careless server may take for the same page.
SPELLINGS = (
    "/{}",
    "/{}/",
    "/{}/index.php",
    "/{}?x=1",
    "//{}",
    "/./{}",
    "/x/../{}",
    "/x/%2e%2e/{}",
    "/{};x",
    "/{}%20",
    "/{}%00",
)


def list_spellings() -> list[str]:
    """All spellings of the protected paths that are requested."""
    found = []
    for path in PROTECTED:
        first = f"{ord(path[0]):02x}"
        words = (path.upper(), path.title(), f"%{first}{path[1:]}", f"%25{first}{path[1:]}")
        found += [form.format(path) for form in SPELLINGS] + [f"/{word}" for word in words]
    return found


def follow_corrections(public: PublicHost, path: str) -> PublicResponse:
    """The response to `path`, after permanent redirects: with these, WordPress and Apache only correct a spelling."""
    answer = public.get(path)
    for _ in range(CORRECTIONS_MAX):
        where = urlsplit(answer.header("location"))
        if answer.status != requests.codes.moved_permanently or where.hostname != public.name:
            break
        answer = public.get(where._replace(scheme="", netloc="").geturl())
    return answer


@then("every spelling of the administration leads to the login of Access")
def all_guarded(public: PublicHost) -> None:
    """For unusual spellings, an error is right, too: only the site itself must not respond."""

    def check_page(answer: PublicResponse) -> list[str]:
        guarded = redirects_to_login(answer.status, answer.header("location"), public.name)
        is_error = answer.status in (requests.codes.bad_request, requests.codes.forbidden, requests.codes.not_found)
        response = f"{answer.status} {answer.header('location')} {summarize_page(answer.text)}".strip()
        return failure_unless(guarded or is_error, f"expected the login of Access, found {response}")

    assert_no_failures({spelling: check_page(follow_corrections(public, spelling)) for spelling in list_spellings()})
    plain = [public.get(f"/{path}") for path in PROTECTED]
    assert all(redirects_to_login(a.status, a.header("location"), public.name) for a in plain), (
        "expected the login of Access for every protected path"
    )


@pytest.fixture
def application_password(editor: SiteEditor) -> Iterator[ApplicationPassword]:
    """An application password of the site's administrator; revoked after the scenario."""
    try:
        made = editor.client.make_application_password(f"haproof {secrets.token_hex(4)}")
    except WordPressError as error:
        raise NotTested(f"the site creates no application password to test: {error}") from error
    yield made
    editor.client.revoke(made)


def build_logins(user: str, password: str, application_password: str) -> dict[str, dict[str, Any]]:
    """Requests that WordPress accepts only with a valid password, by the kind of login."""

    def list_blogs(secret: str) -> dict[str, Any]:
        body = xmlrpc.client.dumps((user, secret), "wp.getUsersBlogs")
        return {"method": "POST", "path": "/xmlrpc.php", "data": body}

    return {
        "XML-RPC with the administrator's password": list_blogs(password),
        "XML-RPC with an application password": list_blogs(application_password),
        "REST with an application password": {
            "method": "GET",
            "path": "/index.php?rest_route=/wp/v2/users/me",
            "auth": (user, application_password),
        },
    }


def logs_in(reply: requests.Response) -> bool:
    """Whether the response to one of `build_logins` shows a successful login."""
    return reply.status_code == requests.codes.ok and re.search(r'isAdmin|"slug"', reply.text) is not None


@given("right passwords, which the site accepts at its virtual address", target_fixture="valid_logins")
def valid_logins(
    environment: Environment, editor: SiteEditor, application_password: ApplicationPassword
) -> dict[str, dict[str, Any]]:
    """Requests with these passwords. If the virtual address rejected them, too, the test would prove nothing."""
    site = environment.wordpress
    logins = build_logins(site.admin_user, site.admin_password.reveal(), application_password.password)
    inside = WordPressClient(editor.client.url, route=editor.client.route).privately()
    refused = [name for name, login in logins.items() if not logs_in(inside.request(**login, headers=BEHIND_TLS))]
    if refused:
        raise NotTested(
            f"the virtual address rejects {', '.join(refused)}, so a rejection at the public host proves nothing"
        )
    return logins


@then("the public host refuses every one of them")
def refused_outside(public: PublicHost, valid_logins: dict[str, dict[str, Any]]) -> None:
    """Sends them without an Access session."""
    outside = WordPressClient(f"https://{public.name}", session=public.session())
    assert_no_failures(
        {
            name: failure_unless(
                not logs_in(outside.request(**login)), "expected the password to be refused, found a login"
            )
            for name, login in valid_logins.items()
        }
    )


@then("the policies before the administration admit the declared addresses and nobody else")
def admitted(account: Account, environment: Environment) -> None:
    """Reads the policies of all Access applications that protect the administration."""
    applications = list_protecting_applications(account)
    assert applications, f"no Access application protects {environment.public_side.public_host}"
    policies = {policy.id: policy for policy in account.policies().values()}
    token = account.service_token(f"{environment.tag} suite")
    declared = [
        (p.decision, p.include)
        for p in (build_people_policy(environment), build_suite_policy(environment, token.id if token else ""))
    ]
    assert_no_failures(
        {
            application.name: [
                line
                for policy in (policies.get(id_) for id_ in application.policies)
                for line in failure_unless(
                    policy is not None and (policy.decision, policy.include) in declared,
                    f"expected the declared addresses only, found {policy or 'an unknown policy'}",
                )
            ]
            for application in applications
        }
    )


@then("a login lasts as long as declared")
def session_duration(account: Account, environment: Environment) -> None:
    """Reads all Access applications that protect paths of the public host."""
    declared = environment.public_side.session_duration
    assert_no_failures(
        {
            application.name: failure_unless(
                application.session_duration == declared, f"expected {declared}, found {application.session_duration}"
            )
            for application in list_protecting_applications(account)
        }
    )
