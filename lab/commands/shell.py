"""`haproof lab exec` and `kubectl`: commands that run as root on a machine."""

import os
import subprocess
import sys
from typing import NoReturn

from lab.commands.daemon import fail, require_daemon
from lab.daemon.lock import DaemonRecord
from lab.guests.login import list_running_guests, login_command
from lab.paths import Paths

ADMIN_CONF = "/etc/kubernetes/admin.conf"


def _find_vmid(paths: Paths, machine: str) -> int:
    guests = list_running_guests(paths)
    found = next((vmid for vmid, name in guests.items() if machine in (name, str(vmid))), None)
    return found or fail(f"no machine {machine} is running; running: {', '.join(guests.values()) or 'none'}")


def _build_command(daemon: DaemonRecord, paths: Paths, vmid: int, argv: list[str]) -> list[str]:
    """The command that runs `argv` as root on a machine."""
    into_lab = ["nsenter", f"--net=/proc/{daemon.pid}/ns/net", f"--mount=/proc/{daemon.pid}/ns/mnt", "--wdns=/", "--"]
    return [*into_lab, *login_command(paths, vmid, argv)]


def _execute_on_machine(daemon: DaemonRecord, paths: Paths, vmid: int, argv: list[str]) -> NoReturn:
    """Replace this process with the command: input, output, terminal and exit code pass through."""
    command = _build_command(daemon, paths, vmid, argv)
    sys.stdout.flush()
    os.execvp(command[0], command)


def execute(machine: str, words: list[str]) -> NoReturn:
    """Run a command on the machine with this name or id; without words, open a shell."""
    daemon, paths = require_daemon(), Paths.default()
    argv = words[1:] if words[:1] == ["--"] else words
    _execute_on_machine(daemon, paths, _find_vmid(paths, machine), argv or ["/bin/bash", "--login"])


def run_kubectl() -> NoReturn:
    """Run kubectl, with the rest of the command line, on the first control-plane node that answers."""
    # Typer drops `--`, which kubectl needs before the command of `kubectl exec`.
    arguments = sys.argv[sys.argv.index("kubectl") + 1 :]
    daemon, paths = require_daemon(), Paths.default()

    def is_control_plane(vmid: int) -> bool:
        test = _build_command(daemon, paths, vmid, ["test", "-e", ADMIN_CONF])
        try:
            return subprocess.run(test, stdin=subprocess.DEVNULL, check=False, timeout=5).returncode == 0
        except subprocess.TimeoutExpired:  # the machine is suspended
            return False

    vmid = next(filter(is_control_plane, list_running_guests(paths)), None)
    if vmid is None:
        fail(f"no running machine has {ADMIN_CONF}: the cluster is not built yet, or suspended")
    _execute_on_machine(daemon, paths, vmid, ["kubectl", f"--kubeconfig={ADMIN_CONF}", *arguments])
