"""The action that lets the file server back up the site periodically."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta

from clients.ssh import CommandResult, Shell
from common.errors import ActionFailed
from environments.model import Backup, Environment, Machine
from environments.roles import Role
from provisioning.actions.sql_node import Database
from provisioning.backup.account import declare_account, list_account_changes
from provisioning.backup.causes import Cause, explain_restic_error, find_cause, hide_secrets, limit_time
from provisioning.backup.rebuild import RESTORE_TIMEOUT_S
from provisioning.backup.restore import LATE_MAX, PERIODS
from provisioning.backup.settings import (
    DONE,
    FOLDER,
    RESTIC,
    UNIT,
    create_backup_files,
    find_different_files,
    write_files,
)

RESPONSE_TIMEOUT_S = 120


def back_up_now(environment: Environment, backup: Backup, shell: Shell, unless: str = "false") -> None:
    """Make a backup, unless that shell command succeeds on the file server; raises ActionFailed."""
    print_log = f"{{ journalctl -u {UNIT} -n 20 --no-pager -o cat >&2; exit 1; }}"
    start = f"{unless} || systemctl start {UNIT} || {print_log}"
    try:
        shell.check(environment.with_role(Role.NFS)[0], start, timeout_s=RESTORE_TIMEOUT_S)
    except ActionFailed as error:
        error.output = hide_secrets(error.output, backup)
        raise


def install_backups(
    environment: Environment, backup: Backup, shell: Shell, files: Mapping[str, str], nodes: Sequence[Machine]
) -> bool:
    """Create the account on the SQL `nodes`, write `files`, and create the repository; raises ActionFailed.

    Returns whether a file has changed: then no backup was made with these settings yet.
    """
    machine = environment.with_role(Role.NFS)[0]
    for node in nodes:
        declare_account(Database(environment, shell, node))
    different = find_different_files(shell, machine, files)
    if RESTIC in different:  # DONE may come from a backup to another repository
        shell.check(machine, f"rm -f {DONE}")
    write_files(shell, machine, files)
    _create_repository(backup, shell, machine)
    shell.check(machine, "systemctl daemon-reload")
    return bool(different)


def _create_repository(backup: Backup, shell: Shell, machine: Machine) -> None:
    """Create the repository only if its server says that there is none; raises ActionFailed.

    After another error, `restic init` can replace the key of a repository that exists.
    """

    def run_restic(arguments: str) -> CommandResult:
        script = limit_time(f"{RESTIC} {arguments} > /dev/null", RESPONSE_TIMEOUT_S)
        return shell.run(machine, script, timeout_s=RESPONSE_TIMEOUT_S + 30)

    # Without a lock: another target may be deleting old backups, or a power cut has left the lock of that.
    result = run_restic("cat config --no-lock")
    if result.exit_code and find_cause(result.stderr) is Cause.ABSENT:
        shell.check(machine, f"rm -f {DONE}")
        result = run_restic("init")
    if result.exit_code:
        raise ActionFailed(explain_restic_error(backup, result.stderr), machine=machine.name)


def _list_ready_nodes(environment: Environment, shell: Shell, running: Collection[Machine]) -> list[Database]:
    """An earlier action of a build starts the others."""
    return [node for node in Database(environment, shell).nodes if node.machine in running and node.ready()]


@dataclass(frozen=True)
class BackupsDeclared:
    """Installs the settings and the timer of backups, and makes a backup if there is no recent one."""

    environment: Environment
    backup: Backup
    shell: Shell
    running_machines: Callable[[], Collection[Machine]]
    name: str = "backups declared"

    @property
    def machine(self) -> Machine:
        """The file server."""
        return self.environment.with_role(Role.NFS)[0]

    @property
    def _age_max(self) -> timedelta:
        """The age from which on the last backup shows that the timer does not run, or that backups fail."""
        return PERIODS[self.backup.every] + LATE_MAX

    @property
    def _is_recent(self) -> str:
        """The shell command that succeeds if the last backup is not older than that."""
        return f"find {DONE} -mmin -{self._age_max // timedelta(minutes=1)} 2> /dev/null | grep -q ."

    def pending(self) -> Sequence[str]:
        """A line for each difference."""
        if self.machine not in (running := self.running_machines()):
            return ["back up the site"]
        nodes = _list_ready_nodes(self.environment, self.shell, running)
        different = find_different_files(self.shell, self.machine, create_backup_files(self.environment, self.backup))
        enabled = self.shell.run(
            self.machine, f"systemctl is-active -q {UNIT}.timer && systemctl is-enabled -q {UNIT}.timer"
        )
        recent = self.shell.run(self.machine, self._is_recent)
        late = f"make a backup: none has succeeded in the last {self._age_max // timedelta(hours=1)} h"
        return [
            *(line for node in nodes for line, _ in list_account_changes(node)),
            *(f"write {path} on {self.machine.name}" for path in different),
            *([] if enabled.exit_code == 0 else [f"back up the site {self.backup.every}"]),
            *([] if recent.exit_code == 0 else [late]),
        ]

    def apply(self) -> None:
        """Install the backups, and start the timer; raises ActionFailed."""
        environment, shell = self.environment, self.shell
        files = create_backup_files(environment, self.backup)
        is_new = install_backups(environment, self.backup, shell, files, environment.with_role(Role.NDB_SQL))
        shell.check(self.machine, f"systemctl enable -q --now {UNIT}.timer")
        back_up_now(environment, self.backup, shell, unless="false" if is_new else self._is_recent)


@dataclass(frozen=True)
class BackupsStopped:
    """Stops the backups and deletes their secrets, for a file without the section [backup]."""

    environment: Environment
    shell: Shell
    running_machines: Callable[[], Collection[Machine]]
    name: str = "backups declared"

    def pending(self) -> Sequence[str]:
        """One line if the file server still makes backups."""
        machine = self.environment.with_role(Role.NFS)[0]
        if machine not in self.running_machines() or self.shell.run(machine, f"test -e {FOLDER}").exit_code:
            return []
        return ["stop the backups of the site; those that exist are kept"]

    def apply(self) -> None:
        """Drop the account, disable the timer, and delete the settings; raises ActionFailed."""
        for node in _list_ready_nodes(self.environment, self.shell, self.running_machines()):
            declare_account(node)
        machine = self.environment.with_role(Role.NFS)[0]
        # A restore leaves FOLDER without a timer if the build was interrupted afterwards.
        disable = f"systemctl disable -q --now {UNIT}.timer || ! test -e /etc/systemd/system/{UNIT}.timer"
        self.shell.check(machine, f"{{ {disable}; }} && rm -rf {DONE} {FOLDER}")
