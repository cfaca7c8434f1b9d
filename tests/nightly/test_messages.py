"""The owner hears once of each failure and once of its repair, also if a receiver is down."""

import os

import pytest
from typer.testing import CliRunner

from certificate.record import Notice
from common.verdict import Finding, Verdict
from haproof.commands.night import app
from nightly import NightError
from nightly.memory import find_file

pytestmark = pytest.mark.slow
FAILED, REPAIRED = "haproof lab: 1 failed", "haproof lab: 1 repaired"


def fail(reason="expected 3 replicas, found 2", verdict=Verdict.REFUTED):
    return {"A scenario": Finding(verdict, reason)}


def list_titles(webhook):
    return [message["title"] for message in webhook.messages]


def test_failure_and_repair_are_told_once_and_each_night_calls_the_heartbeat(nights, mail, webhook):
    outcomes = (None, fail(), fail("expected 3 replicas, found 1"), None, None)
    assert [nights.run(outcome).has_failed for outcome in outcomes] == [False, True, True, False, False]
    assert mail.titles == list_titles(webhook) == [FAILED, REPAIRED]
    assert webhook.messages[0]["message"].startswith("The site is down: a cause.")
    assert "Failed: A scenario\nexpected 3 replicas, found 2" in webhook.messages[0]["message"]
    assert webhook.heartbeats == 5


def test_repair_is_told_after_nights_that_could_not_decide(nights, webhook):
    nights.run(fail())
    assert nights.run(fail("a timeout", Verdict.INCONCLUSIVE)).has_failed
    assert nights.run(fail("no permission", Verdict.NOT_TESTED)).has_failed
    nights.run()
    assert list_titles(webhook) == [FAILED, REPAIRED]


def test_check_that_cannot_start_is_told_and_repairs_nothing(nights, webhook):
    nights.run(fail())
    for _ in range(2):
        nights.run(Finding(Verdict.INCONCLUSIVE, "the hypervisor does not respond"))
    nights.run()
    assert list_titles(webhook) == [FAILED, "haproof lab: 1 inconclusive", "haproof lab: 2 repaired"]
    assert "the hypervisor does not respond\n\nStill open: A scenario" in webhook.messages[1]["message"]


def test_receiver_that_was_down_gets_its_messages_later_once_and_in_order(nights, mail, webhook):
    mail.stop()
    (error,) = nights.run(fail()).errors
    assert error.startswith("nightly.notify.mail: the receiver in env:MAIL_URL does not respond")
    mail.start()
    webhook.status = 503
    assert len(nights.run().errors) == 2  # with the heartbeat
    webhook.status = 200
    for _ in range(2):
        assert CliRunner().invoke(app, ["send", "--env", "site.toml"]).exit_code == 0
    assert mail.titles == list_titles(webhook) == [FAILED, REPAIRED]


def test_warning_is_told_once_and_is_no_failure(nights, webhook):
    for share in (90, 91):
        assert not nights.run(warnings=[Notice(subject="a disk", text=f"a disk is {share} % full")]).has_failed
    nights.run(fail("a crash", Verdict.INCONCLUSIVE))  # it has measured nothing
    nights.run()
    assert list_titles(webhook) == [f"haproof lab: {text}" for text in ("1 warning", "1 inconclusive", "2 repaired")]


def test_messages_errors_and_files_have_no_secret_and_no_markup(nights, mail, webhook, tmp_path, caplog):
    address = os.environ["HOOK_URL"]
    webhook.status = 500
    errors = nights.run(fail(f"found <img src=x> in {address}")).errors
    (message,) = mail.messages
    assert [part.get_content_type() for part in message.walk()] == ["text/plain"]
    assert "found <img src=x> in (hidden)" in message.get_content()
    stored = find_file(nights.environment).read_text() + (tmp_path / "haproof.prom").read_text()
    assert address.rpartition("/")[2] not in f"{errors}{stored}{caplog.text}"


def test_test_message_reaches_each_receiver_and_names_one_that_is_wrong(site_file, mail, monkeypatch):
    monkeypatch.setenv("HOOK_URL", "nothing://s3cr3t-address")
    result = CliRunner().invoke(app, ["test-message", "--env", str(site_file)])
    assert (result.exit_code, mail.titles) == (3, ["haproof lab: test"])
    assert result.stderr == "nightly.notify.hook: env:HOOK_URL is no URL that Apprise knows; see docs/nights.md\n"


def test_memory_of_a_later_version_is_refused_and_kept(nights):
    nights.run()
    find_file(nights.environment).write_text('{"format": 99}')
    with pytest.raises(NightError, match="upgrade haproof"):
        nights.run()
    assert find_file(nights.environment).read_text() == '{"format": 99}'


def test_night_whose_target_lacks_a_secret_tells_the_owner(site_file, webhook, monkeypatch, pytestconfig):
    """With the real commands. They stop before they reach for the target."""
    monkeypatch.setenv("PYTHONPATH", str(pytestconfig.rootpath))
    lines = '["seed"]\nssh.private_key = "file:/nothing"\nhypervisor.api_url = "https://127.0.0.1:1"'
    site_file.write_text(site_file.read_text().replace('["lab"]', lines))
    result = CliRunner().invoke(app, ["run", "--env", str(site_file)])
    assert (result.exit_code, webhook.heartbeats) == (1, 1), result.output
    assert "/nothing cannot be read" in webhook.messages[0]["message"]
