"""README and docs/ agree with the code."""

import ast
import builtins
import configparser
import importlib.util
import re
import shlex
import subprocess
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

import pytest
import typer

from environments.load import find_environment
from environments.validation import matches_host
from lab.pve import role
from tests.support import catalogue, transcripts
from tests.support import commands as commands_page
from tests.support.released import list_targets

ROOT = Path(__file__).parents[2]
PROXMOX = (ROOT / "docs/proxmox.md").read_text()
PAGES = sorted(page for page in ROOT.rglob("*.md") if not {".venv", "out"} & set(page.relative_to(ROOT).parts))
COMMAND = re.compile(
    r"(?:^|[\s/])(?:python -m (?P<module>[a-z][\w.]*)|(?P<tool>pytest|make|^haproof(?= )))(?P<rest>(?: .*)?)$"
)
FOR_DEVELOPERS = (
    "architecture",
    "contributing",
    "design-notes",
    "drift-detection",
    "long-tests",
    "measurements",
    "sabotage",
)
MODULES = ("chaos", "load", "certificate", "lab")


@dataclass(frozen=True)
class DocumentedCommand:
    """A command on a page. `program` is `pytest`, `make` or the module of `python -m`."""

    program: str
    arguments: tuple[str, ...]
    comment_options: tuple[str, ...] = ()  # options that the comment after the command mentions


def find_commands(text: str) -> Iterator[DocumentedCommand]:
    """Yield every command in a page's code."""
    fenced = re.findall(r"^ *```.*?\n(.*?)^ *```", text, re.MULTILINE | re.DOTALL)
    lines = [line for block in fenced for line in block.splitlines()]
    prose = re.sub(r"^ *```.*?^ *```", "", text, flags=re.MULTILINE | re.DOTALL)
    for line in [*lines, *re.findall(r"`([^`]+)`", prose)]:
        code, _, comment = line.replace("\n", " ").partition(" #")
        for option in re.findall(r"\bpytest (--[a-z-]+)", comment):
            yield DocumentedCommand("pytest", (option,))
        if match := COMMAND.search(code.strip()):
            yield DocumentedCommand(
                match["module"] or match["tool"],
                split_arguments(match["rest"].replace("\\|", "|")),
                tuple(re.findall(r"(?<!pytest )--[a-z-]+", comment)),
            )


def split_arguments(text: str) -> tuple[str, ...]:
    """Split arguments as a shell does; an unmatched quotation mark ends them."""
    try:
        return tuple(shlex.split(text))
    except ValueError:
        return tuple(shlex.split(text.partition('"')[0]))


def load_cli(module: str) -> Any:
    """Return the command line of `python -m MODULE` as a click command."""
    app = importlib.import_module(f"{module}.__main__").app
    assert isinstance(app, typer.Typer)
    return typer.main.get_command(app)


def find_errors(documented: DocumentedCommand, cli: Any) -> Iterator[str]:
    """Yield an error for a subcommand, and for each option, that the command line does not have."""
    command = cli
    arguments = list(documented.arguments)
    if arguments and not arguments[0].startswith("-"):
        if arguments[0] not in cli.commands:
            yield f"{documented.program} has no command {arguments[0]}"
            return
        command = cli.commands[arguments[0]]
    known = {option for parameter in command.params for option in (*parameter.opts, *parameter.secondary_opts)}
    options = [argument.partition("=")[0] for argument in arguments if argument.startswith("--")]
    for option in [*options, *documented.comment_options]:
        if option not in {*known, "--help"}:
            yield f"{documented.program} {command.name} has no option {option}"


DOCUMENTED_COMMANDS = [(page.name, command) for page in PAGES for command in find_commands(page.read_text())]


def list_commands(program: str) -> list[tuple[str, DocumentedCommand]]:
    """Return the documented commands of a program, each with its page; there must be at least one."""
    commands = [(page, command) for page, command in DOCUMENTED_COMMANDS if command.program == program]
    assert commands, f"no page documents {program}"
    return commands


def test_documented_modules_exist() -> None:
    modules = {command.program for _, command in DOCUMENTED_COMMANDS} - {"make", "pytest", "haproof"}
    assert modules >= set(MODULES)
    assert [module for module in modules if importlib.util.find_spec(module) is None] == []


@pytest.mark.parametrize("module", MODULES)
def test_documented_subcommands_and_options_exist(module: str) -> None:
    cli = load_cli(module)
    assert [f"{page}: {error}" for page, command in list_commands(module) for error in find_errors(command, cli)] == []


@pytest.mark.parametrize("page", [page for page in PAGES if page.stem not in FOR_DEVELOPERS], ids=lambda one: one.name)
def test_commands_that_need_a_clone_say_so(page: Path) -> None:
    """An installation has only `haproof`."""
    paragraphs = re.findall(r"(?:^ *```(?s:.*?)^ *```\n|.+\n)+", page.read_text(), re.MULTILINE)
    commands = [command for text in paragraphs if "a clone" not in text for command in find_commands(text)]
    assert [" ".join([one.program, *one.arguments]) for one in commands if one.program != "haproof"] == []


@pytest.mark.slow
def test_documented_pytest_options_and_markers_exist() -> None:
    known = set(re.findall(r"(?<![\w-])--?[a-zA-Z][a-z-]*", commands_page.read_pytest_help()))
    to_pytest = [row for row in list_commands("haproof") if row[1].arguments[:1] in (("certify",), ("check",))]
    known |= {"--json", "--kubeconfig", "--namespace", "--fail-on", "--junit"}  # `haproof` takes these itself
    ini = configparser.ConfigParser()
    ini.read(ROOT / "pytest.ini")
    markers = set(re.findall(r"^(\w+):", ini["pytest"]["markers"], re.MULTILINE))
    for page, command in [*list_commands("pytest"), *to_pytest]:
        arguments = command.arguments
        options = [word.partition("=")[0] for word in (*arguments, *command.comment_options) if word.startswith("-")]
        assert [option for option in options if option not in known] == [], page
        marker_expression = arguments[arguments.index("-m") + 1] if "-m" in arguments else ""
        assert set(re.findall(r"\w+", marker_expression)) - {"and", "or", "not"} <= markers, page


def test_documented_role_equals_the_role_that_the_lab_tests() -> None:
    privileges = re.search(r'pveum role add Haproof --privs "([^"]+)"', PROXMOX)
    paths = re.findall(r"for path in ([^;]+);", PROXMOX)  # with those of a second site
    assert privileges
    assert set(privileges[1].replace("\\", " ").split()) == role.PRIVILEGES_OF_ROLE
    assert sorted(" ".join(paths).replace("\\", " ").split()) == sorted(role.PATHS)


def test_database_accepts_the_computer_that_runs_drills() -> None:
    """With the page's route it is in another network, so the host must give it an address in the site's."""
    seed = tomllib.loads(find_environment("seed").read_text())
    bridges = re.findall(r"^iface (\w+) inet static\n    address ([\d.]+)/", PROXMOX, re.MULTILINE)
    (address,) = [IPv4Address(ip) for name, ip in bridges if f"-o {name} -j MASQUERADE" in PROXMOX]
    assert matches_host(seed["wordpress"]["database_clients"], address)


def test_documented_backup_roles_equal_the_roles_that_the_lab_tests() -> None:
    page = (ROOT / "docs/backups.md").read_text()
    roles = dict(re.findall(r'pveum role add (\w+) --privs "([^"]+)"', page))
    assert {name: set(privileges.split()) for name, privileges in roles.items()} == {
        "HaproofJobs": role.JOB_PRIVILEGES,
        "HaproofBackup": role.BACKUP_PRIVILEGES,
    }
    (paths,) = re.findall(r"for path in ([^;]+);", page)
    assert sorted(paths.split()) == sorted(role.BACKUP_PATHS)


def test_documented_make_targets_exist() -> None:
    targets = list_targets((ROOT / "Makefile").read_text())
    documented = {
        word for _, command in list_commands("make") for word in command.arguments if re.fullmatch(r"[a-z-]+", word)
    }
    assert {"certify", "test", "long", "bench"} <= documented
    assert documented <= targets


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("`python -m load sprint`", "load has no command sprint"),
        ("`python -m load run --speed 3`", "load run has no option --speed"),
        ("```\npython -m load run   # or with --fast\n```", "load run has no option --fast"),
        ("| `python -m load run \\| cat --x` | a row |", "load run has no option --x"),
    ],
)
def test_unknown_subcommand_or_option_is_an_error(text: str, error: str) -> None:
    assert [message for command in find_commands(text) for message in find_errors(command, load_cli("load"))] == [error]


def test_prose_is_not_a_command() -> None:
    text = "make backups before pytest starts; `make` alone; python -m nothing"
    assert list(find_commands(text)) == [DocumentedCommand("make", ())]


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_linked_files_and_headings_exist(page: Path) -> None:
    text = page.read_text()
    for target, heading in re.findall(r"\]\((?!https?:)([^)#]*)(?:#([^)]*))?\)", text):
        file = page.parent / target if target else page
        assert file.exists(), target
        headings = re.findall(r"^#+ (.*)$", file.read_text(), re.MULTILINE) if heading else []
        slugs = {re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-") for title in headings}
        assert not heading or heading in slugs, f"{target}#{heading}"


def test_names_in_the_contributing_page_exist() -> None:
    """Check names in tables and in examples; the first line of an example contains the path of its file."""
    text = (ROOT / "docs/development/contributing.md").read_text()
    names = re.findall(r"^\| `([\w/.]+)` \| `(\w+)` \|", text, re.MULTILINE)
    examples = re.findall(r"```python\n# ([\w/.]+).*\n([^`]+)```", text)
    assert len(names) >= 5
    examples += [("chaos/faults/kinds.py", line) for line in re.findall(r"Add the line `(.+?,)`", text)]
    assert len(examples) >= 3
    for path, code in examples:
        nodes = list(ast.walk(ast.parse(code)))
        defined = {node.arg for node in nodes if isinstance(node, ast.arg)}
        defined |= {node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)}
        defined |= {name.name for node in nodes if isinstance(node, ast.ImportFrom) for name in node.names}
        used = {node.id for node in nodes if isinstance(node, ast.Name)}
        names += [(path, name) for name in used - defined - set(dir(builtins))]
    missing = [f"{path}: {name}" for path, name in names if not re.search(rf"\b{name}\b", (ROOT / path).read_text())]
    assert missing == []


def test_every_package_has_a_docstring() -> None:
    for file in [*ROOT.glob("*/__init__.py"), *ROOT.glob("*/*/__init__.py")]:
        if file.parts[len(ROOT.parts)] != "tests":
            assert file.read_text().startswith('"""'), file


def test_commands_page_is_up_to_date() -> None:
    assert commands_page.PAGE.read_text() == commands_page.render(), "run `python -m tests.support.commands`"


def test_pages_of_promises_and_drills_are_up_to_date() -> None:
    for page, text in catalogue.render_pages().items():
        assert page.read_text() == text, "run `python -m tests.support.catalogue`"


def test_each_recorded_command_has_its_output():
    blocks = [block for page in PAGES for block in transcripts.BLOCK.finditer(page.read_text())]
    assert blocks
    assert [block[3] for block in blocks if block[0] == block[1] or "Traceback" in block[0]] == []


def test_index_links_every_page() -> None:
    index = ROOT / "docs/README.md"
    linked = {index.parent / target for target in re.findall(r"\]\(([^)#]+)", index.read_text())}
    assert set(index.parent.rglob("*.md")) - linked == {index}


def test_pages_that_the_product_names_exist() -> None:
    """Messages, environment files and files on machines name pages by their path."""
    command = ["git", "grep", "-IhoE", r"\bdocs/[a-z/-]+\.md", "--", ":!tests"]
    paths = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout.split()
    assert {path for path in paths if not (ROOT / path).exists()} == set()


def test_help_of_init_names_every_design() -> None:
    (option,) = [option for option in commands_page.list_commands()["haproof init"].params if option.name == "design"]
    assert {file.stem for file in (ROOT / "environments").glob("*.toml")} <= set(re.findall(r"[\w-]+", option.help))


def test_modules_in_the_architecture_page_exist() -> None:
    text = (ROOT / "docs/development/architecture.md").read_text()
    rows = re.findall(r"^\| `(\w+)/` \|[^|]*\|([^|]*)\|$", text, re.MULTILINE)
    packages = {path.parent.name for path in ROOT.glob("*/__init__.py")}
    assert {folder for folder, _ in rows} == packages | {"features", "tests"}
    for folder, names in rows:
        for name in re.findall(r"`([\w/.]+?)/?`", names):
            paths = [ROOT / folder / name, ROOT / folder / f"{name}.py"]
            assert any(path.exists() for path in paths), f"{folder}/{name}"


def test_no_file_contains_the_host_of_a_package_registry() -> None:
    """The machine's configuration selects the registries. A host in a file would be a second, hidden source."""
    hosts = [r"deb\.debian\." + "org", r"pypi\." + "org", r"proxy\.golang\." + "org", r"registry\.npmjs\." + "org"]
    files = subprocess.run(["git", "ls-files"], cwd=ROOT, capture_output=True, text=True, check=True).stdout.split()
    matches = [name for name in files if re.search("|".join(hosts), (ROOT / name).read_text(errors="replace"))]
    assert matches == []
