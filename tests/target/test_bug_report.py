"""The report of a build that has failed on the lab's target has the error, and no secret."""

import secrets

import pytest

from tests import leaks
from tests.support.live_lab import changed, run_haproof, wait_until_healthy

pytestmark = [pytest.mark.lab, pytest.mark.incidents]


def test_build_that_fails_to_set_a_password_is_reported_without_it(lab_target, tmp_path):
    file, report = tmp_path / "my.toml", tmp_path / "report.txt"
    (tmp_path / "password").write_text(secrets.token_hex(16))
    file.write_text(f'extends = ["lab"]\nname = "lab"\nwordpress.database_password = "file:{tmp_path}/password"\n')
    with changed(lab_target.database.query, "SET GLOBAL super_read_only = ON", "SET GLOBAL read_only = OFF"):
        assert run_haproof("build", "--env", file, "--yes").returncode == 1
        assert run_haproof("report", "--env", file, "--out", report).returncode == 0
    assert "--super-read-only" in report.read_text()
    assert [leaks.main(["--env", env, str(report)]) for env in (str(file), "lab")] == [0, 0]
    wait_until_healthy(lab_target)
