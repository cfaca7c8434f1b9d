"""Runs a script while directories of a NAS are mounted for it alone."""

import re
import shlex
from collections.abc import Mapping, Sequence

from clients.ssh import Shell
from common.errors import ActionFailed
from common.scripts import read_script
from environments.model import Machine
from provisioning.nas.advice import ADVICE, classify_mount_error
from provisioning.nas.jobs import WITHOUT_NAS
from provisioning.nas.place import Place

MOUNTS = "/run/haproof-nas"
MOUNT_TIMEOUT_S = 45
PROBLEM = re.compile(r"^haproof problem: (\w+) ?(\S*)$", re.MULTILINE)
DEFINE_PROBLEM = 'problem() { echo "haproof problem: $*"; exit 1; }'  # its argument is a key of ADVICE, or a place


class ExportUnfit(ActionFailed):
    """The NAS does not do what WordPress needs; `problem` is a key of ADVICE."""

    def __init__(self, problem: str, server: str, machine: Machine, output: str) -> None:
        self.problem = problem
        super().__init__(ADVICE[problem].describe(f"the NAS at {server}"), machine=machine.name, output=output)


def create_mounted_script(mounts: Mapping[str, Place], script: str, options: Sequence[str]) -> str:
    """A script that mounts each place at its name in MOUNTS, and runs `script` there, which may call `problem`.

    Each run has caches of its own, so it reads what the server has. It waits for the one that a killed build has left.
    """
    arguments: list[object] = [MOUNTS, MOUNT_TIMEOUT_S]
    for name, place in mounts.items():
        words = ",".join(("hard", f"nfsvers={place.version}", *options, "nosharecache", "retry=0"))
        arguments += [name, place, place.server, words]
    text = f"{DEFINE_PROBLEM}\n{read_script(__file__, 'mount.sh', *arguments)}{script}"
    return f"mkdir -p {MOUNTS} && flock --close {MOUNTS} {WITHOUT_NAS} sh -c {shlex.quote(text)}"


def run_mounted(
    shell: Shell, machine: Machine, mounts: Mapping[str, Place], script: str, *options: str, timeout_s: float
) -> str:
    """The output of `create_mounted_script`; raises ExportUnfit and ActionFailed."""
    result = shell.run(machine, create_mounted_script(mounts, script, options), timeout_s=timeout_s)
    if found := PROBLEM.search(result.stdout):
        problem = classify_mount_error(result.stderr) if found[1] == "mount" else found[1]
        if problem:
            raise ExportUnfit(problem, found[2] or next(iter(mounts.values())).server, machine, result.stderr)
    if result.exit_code:
        *earlier, last = result.stderr.strip().splitlines() or [f"a command failed with exit code {result.exit_code}"]
        raise ActionFailed(last, machine=machine.name, output="\n".join(earlier))
    return result.stdout
