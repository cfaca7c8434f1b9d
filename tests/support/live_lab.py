"""The lab as users run it: builds with the command line, and its API from inside its network."""

import json
import os
import subprocess
import sys
from collections.abc import Callable, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from proxmoxer import ProxmoxAPI
from rich.console import Console

from chaos.faults.journal import Journal
from common.poll import NotYet, poll
from common.tls_adapter import PrivateCaAdapter
from environments.load import find_environment, load_environment
from health.built import TargetState
from lab.daemon import namespace
from lab.daemon.lock import find_running_daemon
from lab.paths import Paths
from provisioning.bringup import create_actions
from provisioning.build import run_actions
from provisioning.report import ProgressPrinter
from provisioning.session import Session
from tests.support.owner_file import DEFAULT_STATE

ROOT = Path(__file__).parents[2]


def build(env: Path | str = "lab", *options: str) -> subprocess.CompletedProcess[str]:
    """Run a complete build as a process."""
    command = [sys.executable, "-m", "provisioning", "--env", str(env), *options]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=900, check=False)


def run_haproof(*arguments, cwd=ROOT):
    """Run the command of this checkout as a process."""
    variables = {**os.environ, "PYTHONPATH": str(ROOT)}
    command = [sys.executable, "-m", "haproof", *arguments]
    return subprocess.run(command, cwd=cwd, env=variables, capture_output=True, text=True, timeout=900, check=False)


def run_module(*words, cwd=ROOT, python=sys.executable):
    """Run a module of the code in `cwd`, with its output shown; returns the exit code."""
    return subprocess.run([python, "-m", *words], cwd=cwd, check=False).returncode


def stop_lab(*options):
    """Stop the lab, and leave its network: commands that a test starts in there could not start the lab again."""
    assert run_module("lab", "down", *options) == 0
    namespace.leave_joined_network()


def install_release(commit, folder):
    """Install a release with its own libraries, before the test joins the lab's network; returns its `run_module`.

    The release's environment files get the folder and the backup server of today's lab.
    """
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, capture_output=True, check=True).stdout
    subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
    repository = load_environment(find_environment("lab")).backup.repository
    for file in folder.glob("environments/*.toml"):
        text = file.read_text().replace(DEFAULT_STATE, str(Paths.default().state))
        file.write_text(text.replace("rest:http://172.31.0.1:8100/", repository))
    uv, python = Path(sys.executable).with_name("uv"), folder / ".venv/bin/python"
    subprocess.run([uv, "venv", "-q", "--python", sys.executable], cwd=folder, check=True)
    requirements = ["--require-hashes", "--compile-bytecode", "-r", "requirements.lock"]
    subprocess.run([uv, "pip", "install", "-q", "--python", python, *requirements], cwd=folder, check=True)
    return partial(run_module, cwd=folder, python=python)


@contextmanager
def changed(run, change, undo):
    """Call `run` with a change of the target, and with `undo` after the block, also if the change failed."""
    try:
        run(change)
        yield
    finally:
        run(undo)


def write_variant(folder: Path, changes: Mapping[str, str]) -> Path:
    """Write the lab's environment file with replacements, and return its path."""
    text = find_environment("lab").read_text()
    for old, new in changes.items():
        assert text.count(old) == 1
        text = text.replace(old, new)
    file = folder / "variant.toml"
    file.write_text(text)
    return file


def build_target(session: Session, since: str = "") -> None:
    """Build the target; raises BuildFailed.

    `since` is the name of the first action to run, if earlier actions have nothing to do.
    """
    with session.locked("a test of the lab"):
        actions = create_actions(session.environment, session.state)
        if since:
            actions = actions[[action.name for action in actions].index(since) :]
        run_actions(actions, ProgressPrinter(Console(stderr=True)))


def wait_until_healthy(session: Session, timeout_s: float = 180) -> None:
    """Wait until the target is healthy and the journal is empty; raises DeadlineExceeded."""
    target_state = TargetState(session)

    def is_healthy() -> bool:
        if pending_heals := Journal(session.state.journal_file).list_pending():
            raise NotYet(f"not healed yet: {pending_heals}")
        return target_state.check_healthy()

    poll("a healthy target", is_healthy, timeout_s=timeout_s, interval_s=2)


def run_in_lab(function: Callable[[], object]) -> str:
    """Call `function` in a child process inside the lab's network, and return its result as text."""
    daemon = find_running_daemon(Paths.default())
    assert daemon, "the lab is not up"
    read_end, write_end = os.pipe()
    child = os.fork()
    if child == 0:
        namespace.join_network_of(daemon.pid)
        os.write(write_end, str(function()).encode())
        os._exit(0)
    os.close(write_end)
    with os.fdopen(read_end) as pipe:
        output = pipe.read()
    assert os.waitpid(child, 0)[1] == 0
    return output


def create_api_client(env: Path | str = "lab") -> ProxmoxAPI:
    """Return a client of the lab's API; it works only inside the lab's network."""
    description = load_environment(find_environment(str(env))).hypervisor
    api = ProxmoxAPI(
        description.api_url.host,
        user="root@pam",
        token_name="haproof",
        token_value=description.token.reveal(),
        verify_ssl=description.ca,
        timeout=30,
    )
    api._store["session"].mount("https://", PrivateCaAdapter())
    return api


def list_machine_names(env: Path | str = "lab") -> list[str]:
    """Return the names of all machines on the lab's hosts, without templates."""

    def read_names() -> str:
        api = create_api_client(env)
        rows = [row for node in api.nodes.get() for row in api.nodes(node["node"]).qemu.get()]
        return json.dumps([row["name"] for row in rows if not row.get("template")])

    return sorted(json.loads(run_in_lab(read_names)))
