"""What a WordPress expects of its host."""

import secrets
from dataclasses import dataclass

import requests
from pytest_bdd import given, then

from provisioning.clients.wordpress import summarize_page
from steps.assertions import assert_no_failures, failure_unless
from steps.cluster.pods import Pod
from steps.site.scripts import TemporaryFiles
from steps.site.wordpress import ReplicaTunnels

PRIVATE_NAMES = ("debug.log", "error_log", "site.sql", "SITE.SQL.GZ", ".env")
PUBLIC_NAME = "style.css"


@dataclass(frozen=True)
class WrittenFiles:
    """The URL paths of files that all contain `text`."""

    text: str
    public: str
    private: list[str]


@given("dumps and logs in the site's content, beside a style sheet", target_fixture="written_files")
def write_dumps_and_logs(temporary_files: TemporaryFiles) -> WrittenFiles:
    """They contain nothing of the site."""
    text = secrets.token_hex(8)
    public, *private = temporary_files.write("/wp-content/", text, PUBLIC_NAME, *PRIVATE_NAMES)
    return WrittenFiles(text, public, private)


@then("every replica serves the style sheet, and refuses the others")
def refuses_dumps_and_logs(
    written_files: WrittenFiles, replicas: tuple[Pod, ...], replica_tunnels: ReplicaTunnels
) -> None:
    """The style sheet shows that the folder itself is served."""
    failures = {}
    for replica in replicas:
        visitor = replica_tunnels.at(replica)
        reply = visitor.request("GET", written_files.public)
        lines = failure_unless(reply.text == written_files.text, f"expected {PUBLIC_NAME}, found {reply.status_code}")
        for name, path in zip(PRIVATE_NAMES, written_files.private, strict=True):
            status = visitor.request("GET", path).status_code
            is_refused = status in (requests.codes.forbidden, requests.codes.not_found)
            lines += failure_unless(is_refused, f"expected {name} to be refused, found status {status}")
        failures[replica.name] = lines
    assert_no_failures(failures)


@given("a page that counts a visitor's requests in a PHP session", target_fixture="session_page")
def serve_session_page(temporary_files: TemporaryFiles) -> str:
    """The page's path."""
    return temporary_files.serve("session.php")


@then("the count goes on from replica to replica")
def session_goes_on(session_page: str, replicas: tuple[Pod, ...], replica_tunnels: ReplicaTunnels) -> None:
    """The last request goes to the first replica again, which must not use an old copy of the session."""
    visitor, failures = None, {}
    for number, replica in enumerate((*replicas, replicas[0]), 1):
        visitor = replica_tunnels.at(replica, visitor)
        reply = visitor.request("GET", session_page + ("?end" if number > len(replicas) else ""))
        failures[f"request {number}, to {replica.name}"] = failure_unless(
            reply.text == str(number),
            f"expected the session to count {number}, found status {reply.status_code}: {summarize_page(reply.text)}",
        )
    assert_no_failures(failures)
