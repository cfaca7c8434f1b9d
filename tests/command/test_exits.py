"""No error ends a command with a traceback, or with an exit code that means a result."""

import errno
import json
import os
import pwd
import re
import resource
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest
import typer
from rich.console import Console
from typer.testing import CliRunner

from common.errors import CommandError, naming_path
from common.exits import ERROR_CODES, TRACEBACK, note_start
from common.folders import abbreviate_home
from common.options import describe_group
from common.redaction.streams import OUTPUT
from haproof import report
from haproof.commands.main import app
from tests.support.commands import ROOT, list_commands
from tests.support.dumps import create_dump, write_site
from tests.support.existing_site import serve_site

CERTIFICATE = ROOT / "tests/samples/certificate-2"
VERIFY = ["verify", str(CERTIFICATE), f"--key={CERTIFICATE}/signer.pem"]
# What each command calls, and its exit code for a crash.
WORK = {
    "compare a b": ("haproof.compare.command.run", 2),
    "status --json": ("diagnosis.command.print_status", 2),
    "heal": ("chaos.commands.heal", 1),
    "check": ("haproof.scenarios.run_scenarios", 3),
    "plan": ("haproof.build.Build", 1),
    "chaos heal": ("chaos.commands.heal", 1),
    "chaos judge a": ("chaos.evaluation.command.judge_folder", 2),
    "chaos run a": ("chaos.commands.run", 3),
    "certificate verify a": ("certificate.commands.verify", 2),
    "night run": ("nightly.commands.run", 2),
}


def run_as_load(work):
    group = typer.Typer(**describe_group("load"))
    group.command("run")(work)
    group.command("other")(work)
    return CliRunner().invoke(group, ["run"], catch_exceptions=False)


@pytest.fixture(params=["No space left on device", "Broken pipe"])
def unwritable(request):
    """A file descriptor, and the error of a write to it."""
    if request.param == "Broken pipe":
        reader, descriptor = os.pipe()
        os.close(reader)
    else:
        descriptor = os.open("/dev/full", os.O_WRONLY)
    yield descriptor, request.param
    os.close(descriptor)


@pytest.mark.parametrize("error", [KeyError("a\nb"), EOFError("cut")], ids=repr)
@pytest.mark.parametrize("command", WORK)
def test_crash_is_one_line_and_no_result(command, error, monkeypatch):
    work, code = WORK[command]
    monkeypatch.setattr(work, Mock(side_effect=error))
    monkeypatch.setattr("gc.set_threshold", Mock())
    result = CliRunner().invoke(app, command.split(), catch_exceptions=False)
    (line,) = result.stderr.splitlines()
    assert (result.exit_code, line.startswith("unexpected error")) == (code, True)


def test_closed_connection_is_no_result(monkeypatch):
    monkeypatch.setattr("haproof.compare.command.run", Mock(side_effect=OSError(errno.EPIPE, "Broken pipe")))
    result = CliRunner().invoke(app, ["compare", "a", "b", "--json"])
    assert (result.exit_code, json.loads(result.stdout)["error"]) == (2, "[Errno 32] Broken pipe")


def test_codes_for_errors_are_documented():
    for name, codes in ERROR_CODES.items():
        words = ["haproof", *name.split()]
        helps = " ".join(list_commands()[" ".join(words[:count])].help for count in (len(words), 2))
        if documented := re.findall(r"(?:[:,;]\s+)(\d)\s", helps):
            assert {*map(str, codes)} <= {*documented}, name


@pytest.mark.parametrize(("has_started", "code"), [(False, 2), (True, 3)])
def test_error_after_the_start_does_not_mean_not_started(has_started, code):
    def work():
        if has_started:
            note_start()
        with naming_path(Path("/dev/full")):
            Path("/dev/full").write_text("a")

    result = run_as_load(work)
    assert (result.exit_code, result.stderr) == (code, "/dev/full: No space left on device\n")


def test_traceback_on_request_lacks_secrets(monkeypatch):
    secret = "a-long-Secret-0123456789"

    def work():
        OUTPUT.add([secret])
        raise ValueError(f"{'a ' * 240}{secret}{' a' * 1000}")

    monkeypatch.setenv(TRACEBACK, "1")
    output = run_as_load(work).output
    assert ("Traceback" in output, secret[:8] in output) == (True, False)


@pytest.mark.slow
@pytest.mark.parametrize("say", [typer.echo, print, lambda text: Console().print(text)])
def test_work_goes_on_without_its_output(say, unwritable, monkeypatch, capsys):
    descriptor, why = unwritable
    healed, group = [], typer.Typer(**describe_group("chaos"))
    group.command("judge")(lambda: None)

    @group.command()
    def heal():
        for fault in "ab":
            say(fault * 10_000)
            healed.append(fault)

    with open(descriptor, "w", closefd=False) as stream, monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", stream)
        patch.setattr(sys, "excepthook", sys.excepthook)
        with pytest.raises(SystemExit) as end:
            group(["heal"])
    assert (end.value.code, healed) == (1, ["a", "b"])
    assert capsys.readouterr().err == f"standard output cannot be written: {why}\n"


@pytest.mark.parametrize(
    ("words", "code"),
    [(["certificate", *VERIFY], 2), (["haproof", "compare", "--help"], 2), (["provisioning", "--help"], 1)],
)
def test_process_without_output_exits_with_an_error(words, code, unwritable):
    descriptor, why = unwritable
    command = [sys.executable, "-m", *words]
    done = subprocess.run(command, cwd=ROOT, stdout=descriptor, stderr=subprocess.PIPE, text=True, check=False)
    assert (done.returncode, done.stderr.splitlines()[-1]) == (code, f"standard output cannot be written: {why}")


def test_dump_that_cannot_be_printed_gives_one_line(unwritable, tmp_path):
    descriptor, why = unwritable
    (dump,) = write_site(tmp_path, create_dump()).glob("*.sql*")
    command = [sys.executable, "-m", "haproof", "restore", "--print-sql", dump]
    done = subprocess.run(command, cwd=ROOT, stdout=descriptor, stderr=subprocess.PIPE, text=True, check=False)
    assert (done.returncode, done.stderr) == (1, f"{dump} cannot be printed: {why}\n")


def test_error_that_cannot_be_printed_keeps_its_code(unwritable):
    command = [sys.executable, "-m", "haproof", "compare"]
    assert subprocess.run(command, cwd=ROOT, stderr=unwritable[0], check=False).returncode == 2


@pytest.fixture
def without_home(monkeypatch):
    for name in ("HOME", "XDG_STATE_HOME", "XDG_DATA_HOME"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(pwd, "getpwuid", Mock(side_effect=KeyError))


@pytest.mark.usefixtures("without_home")
def test_missing_home_folder_is_named():
    result = CliRunner().invoke(app, ["certificate", "history", "--env=shop"])
    assert (result.exit_code, result.stderr) == (2, "this user has no home folder: set HOME, or XDG_STATE_HOME\n")


@pytest.mark.usefixtures("without_home")
def test_commands_that_keep_nothing_need_no_home_folder():
    assert abbreviate_home(Path("/a/b")) == Path("/a/b")
    assert CliRunner().invoke(app, ["certificate", *VERIFY]).exit_code == 0
    assert "--kubeconfig: " in CliRunner().invoke(app, ["check", "--kubeconfig=missing"]).stderr


@pytest.mark.usefixtures("without_home")
def test_report_needs_no_home_folder(tmp_path):
    with serve_site(tmp_path) as site:
        result = CliRunner().invoke(app, ["report", f"--env={site.write_file()}", f"--out={tmp_path}/bug.txt"])
    assert (result.exit_code, "no home folder" in (tmp_path / "bug.txt").read_text()) == (0, True)


def test_report_on_a_full_disk_leaves_no_file(tmp_path, monkeypatch):
    monkeypatch.setattr(report, "_collect", lambda *_: [("part", "a line\n" * 100)])
    file, limits = tmp_path / "bug.txt", resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (100, limits[1]))
    try:
        result = CliRunner().invoke(app, ["report", "--env=lab", f"--out={file}"])
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert (result.exit_code, result.stderr, file.exists()) == (1, f"{file}: File too large\n", False)


def test_error_may_have_a_code_of_its_own():
    class InUse(CommandError):
        exit_code = 9

    def work():
        raise InUse("in use")

    assert run_as_load(work).exit_code == 9
