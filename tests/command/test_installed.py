"""The wheel installs one package, and its command works in a folder that has modules with the names of haproof's."""

import json
import os
import shutil
from itertools import takewhile

import pytest

from common.command import COMMAND, spell
from common.version import read_release
from tests.repository.test_docs import list_commands
from tests.support.wheel import ROOT, install_wheel, run

pytestmark = pytest.mark.slow
# Prints the lines on standard input that the command's parser refuses. It runs none, and values may be placeholders.
PARSE = """
import json, sys, typer
from haproof.launcher import TREE
assert TREE.name == "tree"
sys.path.insert(0, str(TREE))
from haproof.commands.main import app
root = typer.main.get_command(app)
for line in json.load(sys.stdin):
    command, words = root, list(line)
    try:
        while words:
            context = command.context_class(command, **command.context_settings)
            words = command.make_parser(context).parse_args(words)[1]
            if not (words and hasattr(command, "commands")):
                assert not words or context.allow_extra_args
                break
            _, command, words = command.resolve_command(context, words)
    except Exception as error:
        if "requires an argument" not in str(error):  # prose names options without their values
            print(*line)
"""


@pytest.fixture(scope="module")
def prefix(tmp_path_factory):
    return install_wheel(tmp_path_factory.mktemp("installed"))


@pytest.fixture
def haproof(prefix, tmp_path):
    for name in ("chaos", "load", "common", "steps", "conftest"):
        (tmp_path / f"{name}.py").write_text("raise SystemExit('a module of the user has run')")
    variables = {
        "PATH": f"{prefix}/bin:{os.defpath}",
        "HOME": str(tmp_path),
        "HAPROOF_LAB_STATE": str(tmp_path / "lab"),
        "HAPROOF_LAB_RUN": str(tmp_path / "run"),
    }
    return lambda *arguments, **more: run("haproof", *arguments, cwd=tmp_path, env=variables | more)


def test_wheel_has_one_package_with_all_files(prefix):
    packages = next(prefix.glob("lib/*/site-packages"))
    assert [path.name for path in packages.iterdir() if not path.suffix] == ["haproof"]
    tracked = run("git", "ls-files", cwd=ROOT).stdout.splitlines()
    needed = [name for name in tracked if "/" in name and not name.startswith((".", "docs/", "tests/", "haproof/"))]
    assert [name for name in needed if not (packages / "haproof/tree" / name).is_file()] == []


@pytest.mark.parametrize(
    "command", ["chaos list", "chaos judge a", "compare a b", "certificate verify a", "night rules"]
)
def test_command_without_a_target_imports_no_client(haproof, command):
    imports = haproof(*command.split(), PYTHONPROFILEIMPORTTIME="1").stderr
    assert " typer\n" in imports
    assert [name for name in ("kubernetes", "cloudflare", "requests", "_pytest") if f" {name}\n" in imports] == []


def test_help_does_not_import_the_code_of_commands(haproof):
    result = haproof("build", "--help", PYTHONPROFILEIMPORTTIME="1")
    assert "--give-up" in result.stdout
    assert [name for name in ("provisioning", "kubernetes", "requests", "_pytest") if f" {name}" in result.stderr] == []


def test_every_command_of_the_docs_parses(prefix, tmp_path):
    wrong = ["chaos sprint", "load run --speed 3", "lab cache prune twice"]
    lines = [line.split() for line in wrong]
    for _, command in list_commands("haproof"):
        words = list(takewhile(lambda word: word not in ("|", "<", ">", ">>", "&&", "…"), command.arguments))
        if words[:1] not in (["target"], ["lock"], ["fault"]):  # lines in descriptions of VMs
            lines += [words, *([*words, option] for option in command.comment_options)]
    result = run(prefix / "bin/python", "-I", "-c", PARSE, input=json.dumps(lines), cwd=tmp_path)
    assert result.stdout.splitlines() == wrong, result.stderr


def test_restore_prints_a_converted_dump(haproof, tmp_path):
    (tmp_path / "site.sql").write_text("CREATE TABLE `wp_a` (`id` int NOT NULL, PRIMARY KEY (`id`)) ENGINE=MyISAM;\n")
    result = haproof("restore", "site.sql", "--print-sql")
    assert ("wp_a" in result.stdout, "MyISAM" in result.stdout) == (True, False), result.stderr


def test_version_is_that_of_the_project(haproof):
    assert haproof("--version").stdout == f"haproof {read_release(ROOT)}\n"


def test_shell_completes_commands_of_groups(haproof):
    words = {"COMP_WORDS": "haproof certificate ve", "COMP_CWORD": "2"}
    assert haproof(_HAPROOF_COMPLETE="complete_bash", **words).stdout.split() == ["verify"]


def test_certificate_of_an_earlier_version_verifies(haproof, tmp_path):
    shutil.copytree(ROOT / "tests/samples/certificate-2", tmp_path / "old")
    result = haproof("certificate", "verify", "old", "--key", "old/signer.pem", "--json")
    assert (result.returncode, json.loads(result.stdout)["known"]) == (0, True)


def test_status_prints_a_command_that_can_be_pasted(haproof):
    result = haproof("status", "--json")
    answer = json.loads(result.stdout)
    assert (result.returncode, answer["site"], answer["commands"]) == (1, "down", ["haproof lab up"])


def test_check_finds_the_features(haproof):
    result = haproof("check", "--collect-only", "-q")
    assert (result.returncode, "test_the_site_sends_email" in result.stdout) == (0, True), result.stdout + result.stderr
    assert "loses_its_power" not in result.stdout


@pytest.mark.parametrize(
    ("text", "spelled"),
    [
        ("haproof heal --env haproof", "/opt/haproof heal --env haproof"),
        ("haproof lab down && haproof lab up", "/opt/haproof lab down && /opt/haproof lab up"),
        ("ssh haproof uptime", "ssh haproof uptime"),
    ],
)
def test_commands_are_spelled_as_the_run_was_started(text, spelled, monkeypatch):
    assert spell(text) == text
    monkeypatch.setenv(COMMAND, "/opt/haproof")
    assert spell(text) == spelled
