"""Every command that cannot start says why in a few lines, with the cause at the end."""

import json
import os
import re
import socket
import subprocess
import sys
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest
from typer.testing import CliRunner

from chaos.faults.journal import HealFailed
from clients.local_state import EnvironmentLocked
from environments.load import find_environment
from haproof.commands.main import app
from tests.support.commands import ROOT, list_commands
from tests.support.dumps import create_dump, write_site

FILE, SECRET, TARGET = ALL = ("file", "secret", "target")
CAUSES = {FILE: "no such file", SECRET: "HAPROOF_PVE_TOKEN is not set", TARGET: "does not answer"}
CERTIFICATE = ROOT / "tests/samples/certificate-2"
# Each command with its arguments, what it cannot start without, and its exit code then.
COMMANDS = {
    "plan": ((), ALL, 1),
    "build": ((), ALL, 1),
    "update": ((), ALL, 1),
    "certify": ((), ALL, 2),
    "check": ((), ALL, 2),
    "accept-cluster": ((), (FILE,), 2),
    "status": ((), ALL, 2),
    "heal": ((), ALL, 1),
    "report": ((), ALL, 1),
    "withdraw": (("--all",), ALL, 1),
    "restore": ((".",), ALL, 1),
    "remove": ((), ALL, 1),
    "chaos list": ((), (FILE,), 2),
    "chaos run": (("worker-power", "--dry-run"), ALL, 2),
    "chaos strike": (("power cut", "worker", "--chaos=shop"), ALL, 2),
    "chaos storm": (("--chaos=shop",), ALL, 2),
    "chaos heal": ((), ALL, 1),
    "chaos status": ((), ALL, 2),
    "load run": (("--duration=1",), ALL, 2),
    "load capacity": (("--chaos=shop",), ALL, 2),
    "certificate verify": ((str(CERTIFICATE), f"--key={CERTIFICATE}/signer.pem"), (FILE,), 2),
    "certificate history": ((), (FILE,), 2),
    "night run": ((), (FILE,), 2),
    "night setup": (("--dry-run",), (FILE,), 2),
    "night test-message": ((), (FILE,), 2),
    "night send": ((), (FILE,), 2),
    "lab doctor": ((), (FILE,), 1),
}


def resolve_only_addresses(resolve, host, *arguments, **options):
    if host.endswith("example.org"):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
    return resolve(host, *arguments, **options)


@pytest.fixture(autouse=True)
def site(tmp_path, monkeypatch):
    """`my.toml`, of the site `shop`: all of its URLs have a port on loopback that refuses connections."""
    monkeypatch.chdir(tmp_path)
    for name in ("HOME", "XDG_STATE_HOME", "XDG_DATA_HOME", "XDG_CACHE_HOME", "HAPROOF_LAB_STATE", "HAPROOF_LAB_RUN"):
        monkeypatch.setenv(name, str(tmp_path))
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", "key"], check=True)
    text = find_environment("seed").read_text().replace('name = "seed"', 'name = "shop"')
    text = text.replace("~/.ssh/id_ed25519", f"{tmp_path}/key").replace("allowed = false", "allowed = true")
    text = text.replace("172.31.0.", "127.31.0.").replace("10.20.20.", "127.20.20.")
    text = text.replace("\n[edge]\n", '\n[edge]\napi_url = "https://api.cloudflare.com/client/v4"\n')
    write_site(tmp_path, create_dump())
    monkeypatch.setattr(socket, "getaddrinfo", partial(resolve_only_addresses, socket.getaddrinfo))
    for name in re.findall(r'"env:(\w+)"', text):
        monkeypatch.setenv(name, "a-long-Secret-0123456789")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        Path("my.toml").write_text(re.sub(r'https://[^/"]+', f"https://127.0.0.1:{closed.getsockname()[1]}", text))
        yield


def invoke(*words):
    return CliRunner().invoke(app, words, catch_exceptions=False)


def test_every_command_with_an_environment_is_listed():
    with_env = {name for name, command in list_commands().items() if "env" in [one.name for one in command.params]}
    assert with_env == {f"haproof {name}" for name in COMMANDS}


@pytest.mark.parametrize(("name", "missing"), [(name, need) for name, row in COMMANDS.items() for need in row[1]])
def test_cause_comes_last(name, missing, monkeypatch):
    arguments, _, expected = COMMANDS[name]
    words = [*name.split(), *arguments, "--env", "other.toml" if missing == FILE else "my.toml"]
    if name == "report" and missing != FILE:
        expected = 0  # the report is written, with the cause
    if missing == SECRET:
        monkeypatch.delenv("HAPROOF_PVE_TOKEN")
    if name in ("certify", "check") and missing == TARGET:  # these start pytest
        command, variables = [sys.executable, "-m", "haproof", *words], {**os.environ, "PYTHONPATH": str(ROOT)}
        done = subprocess.run(command, env=variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)
        code, output = done.returncode, done.stdout.decode()
    else:
        result = invoke(*words)
        code, output = result.exit_code, result.output
    lines = output.splitlines()
    assert (code, len(lines) <= 10, "Traceback" in output) == (expected, True, False), output
    assert CAUSES[missing] in " ".join(" ".join(lines[-3:]).split()), output


@pytest.mark.parametrize(("error", "code"), [(HealFailed("still off"), 1), (EnvironmentLocked("in use"), 2)])
def test_heal_exits_with_2_only_for_a_target_in_use(error, code, monkeypatch):
    monkeypatch.setattr("chaos.commands.heal_target", Mock(side_effect=error))
    result = invoke("heal", "--env=my.toml")
    assert (result.exit_code, result.stderr) == (code, f"{error}\n")


@pytest.mark.parametrize("words", [("plan",), ("build", "--dry-run"), ("restore", "newest"), ("check",), ("certify",)])
def test_error_is_json_too(words):
    assert json.loads(invoke(*words, "--env=other.toml", "--json").stdout)["error"]


def test_report_of_a_failed_plan_has_the_cause():
    assert invoke("plan", "--env=my.toml", "--report=plan.txt").exit_code == 1
    assert CAUSES[TARGET] in Path("plan.txt").read_text()


@pytest.mark.parametrize(("env", "advice"), [("my.toml", "my.toml"), ("shop", "FILE")])
def test_history_takes_the_file_or_the_name(env, advice):
    output = invoke("certificate", "history", "--env", env).output
    assert output == f"no run of shop is kept yet; start one with haproof certify --env {advice}\n"
