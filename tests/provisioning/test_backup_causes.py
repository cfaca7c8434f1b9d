"""A repository that cannot be used is reported with its cause, and is “no backups” only if its server says so."""

import json
import shutil
import socket
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from unittest import mock

import pytest

from clients.ssh import CommandResult
from common.errors import ActionFailed
from environments.model import Backup
from provisioning.backup import declared
from provisioning.backup.causes import Cause, explain_restic_error, find_cause, limit_time
from provisioning.backup.rebuild import choose_backup
from provisioning.backup.restore import BackupDamaged, list_backups, restore_files

needs_restic = pytest.mark.skipif(not shutil.which("restic"), reason="needs restic")
CONFIG = "Fatal: unable to open config file: {}\nIs there a repository at the following location?\nrest:http://timeout:401/\n"
SFTP = "subprocess ssh: {}\nFatal: unable to open repository at sftp:a@b:/c: unable to start the sftp session\n"
REFUSED = 'Head "http://127.0.0.1:404/config": dial tcp 127.0.0.1:404: connect: connection refused'
MESSAGES = [
    (CONFIG.format(REFUSED), Cause.UNREACHABLE),
    (CONFIG.format("Stat: dial tcp: lookup s3.example.org: no such host"), Cause.UNREACHABLE),
    (CONFIG.format("x509: certificate signed by unknown authority"), Cause.UNREACHABLE),
    (SFTP.format("ssh: connect to host b port 22: No route to host"), Cause.UNREACHABLE),
    (SFTP.format("a@b: Permission denied (publickey)."), Cause.LOGIN_REFUSED),
    (SFTP.format("Host key verification failed."), Cause.WRONG_HOST_KEY),
    (CONFIG.format("Stat: Access Denied."), Cause.LOGIN_REFUSED),
    (CONFIG.format("Stat: The AWS Access Key Id you provided does not exist in our records."), Cause.LOGIN_REFUSED),
    (CONFIG.format("Stat: The specified key does not exist."), Cause.ABSENT),
    (CONFIG.format("Stat: The specified bucket does not exist"), Cause.ABSENT),
    (CONFIG.format("Lstat: file does not exist"), Cause.ABSENT),
    (CONFIG.format("Stat: stat /srv/timeout/config: no such file or directory"), Cause.ABSENT),
    (CONFIG.format("unexpected HTTP response (500): 500 Internal Server Error"), Cause.UNKNOWN),
    ("Fatal: wrong password or no key found\n", Cause.WRONG_PASSWORD),
]


@pytest.fixture
def declare(environment, monkeypatch):
    monkeypatch.setenv("HAPROOF_BACKUP_PASSWORD", "for this case")

    def declare(repository, **more):
        backup = Backup.model_validate({"repository": repository, "password": "env:HAPROOF_BACKUP_PASSWORD", **more})
        return environment.model_copy(update={"backup": backup})

    return declare


@pytest.mark.parametrize(("output", "cause"), MESSAGES)
def test_build_creates_a_repository_only_if_there_is_none(environment, output, cause):
    assert find_cause(output) is cause
    shell = mock.Mock(run=mock.Mock(return_value=CommandResult(1, "", output)))
    with pytest.raises(ActionFailed) as raised:
        declared.install_backups(environment, environment.backup, shell, {}, ())
    assert cause.value.format(repository=environment.backup.repository) in str(raised.value)
    assert any("restic init" in call.args[1] for call in shell.run.call_args_list) is (cause is Cause.ABSENT)


@needs_restic
def test_repository_that_refuses_connections_is_unreachable(declare):
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        with pytest.raises(ActionFailed, match=r"cannot be reached.*\n  restic: .*connection refused") as raised:
            choose_backup(declare(f"rest:http://127.0.0.1:{reserved.getsockname()[1]}/"), "newest")
    assert "no backups" not in str(raised.value)


@needs_restic
@pytest.mark.parametrize(
    ("status", "expected"),
    [(401, "refuses the login"), (403, "refuses the login"), (404, "no backups"), (503, "cannot be reached")],
)
def test_response_of_the_server_is_explained(declare, status, expected):
    class Handler(BaseHTTPRequestHandler):
        def do_HEAD(self):
            self.send_error(status)

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        with pytest.raises(ActionFailed, match=expected):
            choose_backup(declare(f"rest:http://127.0.0.1:{server.server_port}/"), "newest")


@needs_restic
@pytest.mark.parametrize("password", ["sesame123", "sesame/123", "sesame%zz", 'sesame" 123', "sesame@123"])
def test_password_in_the_address_is_not_quoted(declare, monkeypatch, password):
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{reserved.getsockname()[1]}/"
        monkeypatch.setenv("ADDRESS", f"rest:http://me:{password}@{address}")
        environment = declare(f"rest:http://{address}", variables={"RESTIC_REPOSITORY": "env:ADDRESS"})
        with pytest.raises(ActionFailed, match="restic: ") as raised:
            choose_backup(environment, "newest")
    assert "sesame" not in str(raised.value)


def test_variables_are_not_quoted(declare, monkeypatch):
    monkeypatch.setenv("KEY_ID", "AKIA12345678")
    backup = declare("s3:example.org/a", variables={"AWS_ACCESS_KEY_ID": "env:KEY_ID"}).backup
    assert explain_restic_error(backup, "Fatal: AKIA12345678 is blocked").endswith("Fatal: (hidden) is blocked")


def test_server_that_does_not_respond_is_unreachable():
    done = subprocess.run(["sh", "-c", limit_time("sleep 60", 1)], capture_output=True, text=True, check=False)
    assert (done.returncode, find_cause(done.stderr)) == (1, Cause.UNREACHABLE)


def test_list_that_restic_could_not_read_is_not_empty(environment):
    """Its exit code is 0 then."""
    result = CommandResult(0, "null", f"could not load snapshots: {REFUSED}\n")
    with pytest.raises(BackupDamaged, match="cannot be reached"):
        list_backups(lambda _: result, environment.backup)


def test_one_damaged_entry_hides_no_other_backup(environment, caplog):
    rows = [{"short_id": "1", "time": "2026-12-23T12:00:00Z", "hostname": "a", "paths": ["/srv/site"]}]
    result = CommandResult(0, json.dumps(rows), "could not load snapshot 2: invalid data returned\n")
    assert len(list_backups(lambda _: result, environment.backup)) == 1
    assert "could not load snapshot 2" in caplog.text


@pytest.mark.parametrize(
    ("output", "expected"),
    [
        (CONFIG.format(REFUSED), "was not restored: the repository cannot be reached"),
        (f"ignoring error for /a.png: {REFUSED}\n", "was not restored: the repository cannot be reached"),
        ("ignoring error for /forbidden.png: <data/1a> does not exist\n", "is incomplete"),
        ("ignoring error for /a.png: StreamPack: ReadFull: unexpected EOF\n", "is incomplete"),
    ],
)
def test_restore_tells_a_lost_connection_from_damage(output, expected):
    with pytest.raises(BackupDamaged, match=expected):
        restore_files(lambda _: CommandResult(1, "", output), mock.Mock())
