"""A target of the latest release is taken over, with its posts, its backup and its certificate."""

import pytest

from certificate.history.archive import Archive
from certificate.record import Record
from provisioning.session import open_session
from tests.support.live_lab import install_release, run_module
from tests.target.test_rebuild import back_up, delete_target
from tests.target.test_site_edits import publish_content

pytestmark = [pytest.mark.lab, pytest.mark.upgrades]
RELEASED = "16b0348c"
NAME = "cached"  # it has every role, and page caches
ENV = ("--env", NAME)
INCONCLUSIVE = 6  # the exit code of a certification with one scenario, which proves no promise


def list_runs():
    with Archive.of_user() as archive:
        return archive.runs(NAME, 1)


def test_target_of_the_latest_release_is_taken_over_with_nothing_lost(tmp_path, monkeypatch):
    run_release = install_release(RELEASED, tmp_path)
    open_session(NAME)
    monkeypatch.setenv("HAPROOF_LAB_SHARE", "1")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))  # the release refuses state of a later format
    assert run_release("haproof", "certify", *ENV, "-k", "last_backup") == INCONCLUSIVE
    certificate = (tmp_path / "out" / NAME / "latest").resolve()
    session = open_session(NAME)  # the target has its id now
    address = str(session.environment.wordpress.vip)
    content, backup = publish_content(session.environment), back_up(session)

    assert run_module("haproof", "build", *ENV, "--yes") == 0

    assert open_session(NAME).environment.identity == session.environment.identity
    assert content.list_missing(address) == []
    assert run_module("haproof", "plan", *ENV) == 0
    assert run_module("haproof", "certificate", "verify", str(certificate)) == 0
    assert [run.began for run in list_runs()] == [Record.read(certificate).began.isoformat(timespec="seconds")]
    assert run_module("haproof", "check", *ENV) == 0

    delete_target(session)
    assert run_module("haproof", "restore", backup, *ENV) == 0
    assert content.list_missing(address) == []
