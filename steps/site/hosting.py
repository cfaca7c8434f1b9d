"""What a WordPress expects of its host."""

import secrets
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import requests
from pytest_bdd import given, then, when

from clients.wordpress import summarize_page
from common.poll import DeadlineExceeded, NotYet, poll
from common.verdict import NotApplicable
from environments.model import Environment
from provisioning.failed_searches import list_failed_searches
from provisioning.session import Session
from steps.assertions import assert_no_failures, failure_unless
from steps.cluster.pods import Pod
from steps.site.scripts import ReplicaShell, TemporaryFiles
from steps.site.wordpress import MARK, ReplicaTunnels

PRIVATE_NAMES = ("debug.log", "error_log", "site.sql", "SITE.SQL.GZ", ".env")
PUBLIC_NAME = "style.css"
# Usually it takes one check of scheduler.php. After other work that was running, the scheduler retries in a minute.
PUBLISHED_TIMEOUT_S = 90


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


@then("requests that reach all replicas at once lose no count")
def session_is_locked(session_page: str, replicas: tuple[Pod, ...], replica_tunnels: ReplicaTunnels) -> None:
    """Each replica gets two requests of one session."""
    first = replica_tunnels.at(replicas[0])
    first.request("GET", session_page)
    visitors = [replica_tunnels.at(replica, first) for replica in (*replicas, *replicas)]
    with ThreadPoolExecutor(len(visitors)) as pool:
        statuses = list(pool.map(lambda visitor: visitor.request("GET", session_page).status_code, visitors))
    reply, expected = first.request("GET", f"{session_page}?end"), len(visitors) + 2
    found = f"{summarize_page(reply.text)}, after the statuses {statuses}"
    assert reply.text == str(expected), f"expected the session to count all {expected} requests, found {found}"


@when("a post is scheduled for now", target_fixture="scheduled_post")
def schedule_post(replica_shell: ReplicaShell, leftovers_deleted: None) -> Iterator[int]:
    """The id of a post that no page shows; it is deleted after the scenario."""
    title = f"{MARK}{secrets.token_hex(8)}"
    post = int(replica_shell.run_php("schedule.php", title))
    assert post, "expected WordPress to save a post, found none saved"
    yield post
    replica_shell.run_php("schedule.php", title, str(post))


@then("it is published although no page is requested")
def is_published(scheduled_post: int, target: Session) -> None:
    """Reads the database only."""
    database = f"`{target.environment.wordpress.database}`"

    def has_status_publish() -> bool:
        rows = target.database.query(f"SELECT post_status FROM {database}.wp_posts WHERE ID = {scheduled_post}")
        if rows != [("publish",)]:
            raise NotYet(f"the status {rows[0][0]}" if rows else "no such post")
        return True

    try:
        poll("the scheduled post", has_status_publish, timeout_s=PUBLISHED_TIMEOUT_S, interval_s=1)
    except DeadlineExceeded as error:
        events = target.database.query(f"SELECT option_value FROM {database}.wp_options WHERE option_name = 'cron'")
        has_event = any(f'"args";a:1:{{i:0;i:{scheduled_post};}}' in row[0] for row in events)
        cause = "its event has not run" if has_event else "WordPress has no event for it"
        raise AssertionError(
            f"expected the post to be published within {PUBLISHED_TIMEOUT_S} s, found {error.last_state}: {cause}"
        ) from error


@given("a site with a mail server")
def declared_mail(environment: Environment) -> None:
    """Raises NotApplicable if the environment declares none."""
    if environment.mail is None:
        raise NotApplicable("the environment has no [mail], so the site sends no e-mail unless a plugin does")


@then("the server accepts an e-mail of the site to its administrator")
def sends_mail(replica_shell: ReplicaShell, environment: Environment) -> None:
    """Sent by `wp_mail`, as forms and password resets are. Whether it arrives is up to the server."""
    reason = replica_shell.run_php("mail.php", environment.wordpress.admin_email)
    assert not reason, f"expected the mail server to accept an e-mail, found: {reason}"


@when("a visitor searches the site")
def search_site(replicas: tuple[Pod, ...], replica_tunnels: ReplicaTunnels) -> None:
    """A replica records a failed search before it ends its response. Its status may have other causes."""
    assert replicas, "expected a Ready replica, found none"
    replica_tunnels.at(replicas[0]).request("GET", "/?s=haproof")


@then("no search of an active plugin or theme has failed for lack of an index")
def no_failed_searches(target: Session) -> None:
    """Includes the searches of real visitors, and those whose notice an administrator has dismissed."""
    database = target.database
    failures = [
        f"expected working searches, found that {search.source} uses MATCH on the table {search.table}, and NDB has no "
        f"FULLTEXT index. Deactivate it; or turn its search off, and run: {search.create_reset_command(database)}"
        for search in list_failed_searches(database)
    ]
    assert_no_failures({"search": failures})
