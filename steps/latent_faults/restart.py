"""Whether machines and their services would come back after a restart. Each program checks its own settings."""

import shlex
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from itertools import chain
from pathlib import PurePosixPath

from pytest_bdd import then

from certificate.outlook import Outlook
from common.parallel import in_parallel
from common.quotes import select_errors
from common.scripts import read_script
from diagnosis.checks import list_units
from environments.model import Environment, Machine
from environments.roles import Role
from provisioning.actions.ndb import DATA_DIRECTORY
from provisioning.nas.jobs import RUN_ON_FILES
from provisioning.session import Session
from steps.assertions import assert_in_parallel, assert_no_failures
from steps.latent_faults.units import Unit, parse_units

CHECK_TIMEOUT_S = 30
LATE = "dry-run-timed-out"
BUILD_DROP_INS = ("10-kubeadm.conf", "20-runtime.conf", "haproof.conf", "haproof-page-cache.conf")
NODE_FILES = ("/etc/kubernetes/kubelet.conf", "/var/lib/kubelet/pki/kubelet-client-current.pem")
ETCD_FILE = "/var/lib/etcd/member/snap/db"
# Patterns of the files that a role needs after a reboot, and that its running programs no longer look for.
KEPT_FILES: Mapping[Role, tuple[str, ...]] = {
    Role.CONTROL_PLANE: (*NODE_FILES, ETCD_FILE, "/var/lib/etcd/member/wal/*.wal"),
    Role.WORKER: NODE_FILES,
    Role.NDB_DATA: (f"{DATA_DIRECTORY}/ndb_*_fs/D1/DBDIH/P0.sysfile", f"{DATA_DIRECTORY}/ndb_*_fs/D8/DBLQH/S0.FragLog"),
    Role.NDB_SQL: ("/var/lib/mysql/mysql.ibd", "/var/lib/mysql/ibdata1", "/var/lib/mysql/mysql"),
}


@dataclass(frozen=True)
class DryRun:
    """With `arguments`, a program only reads its settings. Exit code 0 or a match of `says` means valid settings."""

    arguments: tuple[str, ...]
    says: str = ""


# Not keepalived: in Debian 12, its --config-test ends with SIGTERM even for a file that works.
DRY_RUNS: Mapping[str, DryRun] = {
    # kubelet has no such option. kubelet takes its lock after checking flags and file, and before any other work.
    "kubelet": DryRun(("--lock-file=/proc/none/lock",), says="unable to acquire file lock"),
    "containerd": DryRun(("config", "dump")),
    "mysqld": DryRun(("--validate-config",)),
    "ndb_mgmd": DryRun(("--print-full-config",), says="^NodeIdServer="),  # exits with 1 in any case
    "sshd": DryRun(("-t",)),
}


def build_check_script(unit: Unit) -> str:
    """A script that prints why a unit would not start, each line after the unit's name; nothing if it would."""
    valid, command = "", []
    if unit.command and (dry_run := DRY_RUNS.get(PurePosixPath(unit.command[0]).name)):
        command = ["timeout", CHECK_TIMEOUT_S, "setpriv", f"--reuid={unit.user}", *unit.command, *dry_run.arguments]
        valid = dry_run.says
    return read_script(__file__, "start.sh", unit.name, "\n".join(unit.required), LATE, valid, *command)


def build_changes_script(unit: Unit) -> str:
    """A script that prints the files of a unit, and the files in its arguments, that are newer than its process."""
    named = (word.rpartition("=")[2] for word in unit.command[1:])
    paths = [*unit.files, *(path for path in named if path.endswith((".yaml", ".toml", ".cnf", ".ini")))]
    started = f"systemctl show --timestamp=us+utc --property=ExecMainStartTimestamp --value {unit.name}"
    return f'find {shlex.join(paths)} -maxdepth 0 -newerct "$({started})" 2> /dev/null; true'


def check_services(target: Session, machine: Machine, outlook: Outlook) -> Iterator[str]:
    """Failures for services that would not start; warns of drop-ins. Raises ActionFailed and TimeoutError."""
    names = [*chain.from_iterable(list_units(target.environment, machine.role)), "ssh"]
    units = parse_units(target.shell.check(machine, read_script(__file__, "units.sh", *names)))
    output = target.shell.check(machine, "\n".join(map(build_check_script, units))).splitlines()
    late = [unit.name for unit in units if f"{unit.name} {LATE}" in output]
    output = [line for line in output if not line.endswith(LATE)]
    if late and not output:
        raise TimeoutError(f"the dry run of {', '.join(late)} on {machine.name} took more than {CHECK_TIMEOUT_S} s")
    for unit in units:
        if errors := select_errors(line.partition(" ")[2] for line in output if line.startswith(f"{unit.name} ")):
            changed = ", ".join(target.shell.check(machine, build_changes_script(unit)).split())
            since = f" (changed since its start: {changed})" if changed else ""
            yield f"expected {unit.name} to start again{since}, found: {errors[-1]}"
        for path in map(PurePosixPath, unit.files):
            is_added = path.parent.name == f"{unit.name}.service.d" and path.parts[1] in ("etc", "run")
            if is_added and path.name not in BUILD_DROP_INS:
                subject = f"{path} on {machine.name}"
                outlook.warn(subject, f"{subject} changes {unit.name}, and a new machine would not get it")


@then("each of their services accepts what it would be started with now")
def services_would_start(machines: tuple[Machine, ...], target: Session, outlook: Outlook) -> None:
    """Reads the units' files, also files that systemd has not loaded yet."""
    failures: dict[str, list[str]] = {}
    try:
        in_parallel(machines, lambda one: failures.update({one.name: [*check_services(target, one, outlook)]}))
    except TimeoutError:
        if not any(failures.values()):  # a slow machine does not hide the failure of another
            raise
    assert_no_failures(failures)


def build_boot_script(environment: Environment, machine: Machine) -> str:
    """boot.sh for the files of the machine's role."""
    nfs = environment.nfs
    kept = {**KEPT_FILES, Role.NFS: (RUN_ON_FILES if nfs.server else f"{nfs.export}/wp-config.php",)}
    manifests = "/etc/kubernetes/manifests" if machine.role is Role.CONTROL_PLANE else ""
    return read_script(__file__, "boot.sh", manifests, *kept.get(machine.role, ()))


@then("each of them would mount its file systems, and has its data on a disk")
def machines_would_boot(machines: tuple[Machine, ...], target: Session) -> None:
    """Finds deleted files that running services do not miss yet, but need at the next boot."""

    def check(machine: Machine) -> list[str]:
        lines = target.shell.check(machine, build_boot_script(target.environment, machine), timeout_s=60).splitlines()
        return [f"expected it to come back after a reboot, found {line}" for line in lines]

    assert_in_parallel(machines, check)
