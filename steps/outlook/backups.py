"""Whether the last backups succeeded, and how old they are."""

from datetime import UTC, datetime, timedelta
from functools import partial

from pytest_bdd import then

from certificate.outlook import Outlook
from common.quotes import select_errors
from environments.model import Backup, MachineBackups
from environments.roles import Role
from provisioning.backup.causes import hide_secrets
from provisioning.backup.restore import BackupDamaged, find_newest
from provisioning.backup.settings import DONE, UNIT
from provisioning.clients.proxmox import select_own_vms
from provisioning.session import Session
from provisioning.target import manual
from steps.assertions import assert_no_failures, failure_unless

# Prints when the last good backup ended, or 0. If the last one failed: then `failed`, and its output.
READ_LAST = f"""
stat -c %Y {DONE} 2> /dev/null || echo 0
systemctl is-failed -q {UNIT}.service || exit 0
echo failed
journalctl --no-pager -q -o cat -n 20 _SYSTEMD_INVOCATION_ID=$(systemctl show -p InvocationID --value {UNIT}.service)
"""
MACHINES_LATE_MAX = timedelta(days=1)  # a job saves one machine after another


def describe_last_good(ended_s: int, now: datetime) -> str:
    """The age of the last good backup, which ended `ended_s` after 1970, or never if that is 0."""
    if not ended_s:
        return "none has succeeded"
    ended = datetime.fromtimestamp(ended_s, UTC)
    return f"the last good one is {(now - ended) / timedelta(hours=1):.0f} h old ({ended:%Y-%m-%d %H:%M} UTC)"


@then("the last backup has succeeded, and the repository has a recent one")
def last_backup_succeeded(target: Session, backup: Backup) -> None:
    """Asks systemd and then the repository: one that was emptied since makes no backup fail."""
    environment, now = target.environment, datetime.now(UTC)
    machine = environment.with_role(Role.NFS)[0]
    ended, *failed = hide_secrets(target.shell.check(machine, READ_LAST), backup).splitlines()
    last_good = describe_last_good(int(ended), now)
    assert not failed, (
        f"expected the last backup to succeed, found: {'; '.join(select_errors(failed[1:])) or 'no message'}; "
        f"{last_good}. After a repair: {manual.on_machine(environment, machine, f'systemctl start {UNIT}')}"
    )
    try:
        find_newest(partial(target.shell.run, machine), backup, environment.identity, now)
    except BackupDamaged as error:
        raise AssertionError(f"expected a recent backup, found: {' '.join(error.reason.split())}") from error


@then("no machine's newest backup is older than its schedule allows")
def machine_backups_are_recent(target: Session, machine_backups: MachineBackups, outlook: Outlook) -> None:
    """A machine without any backup may be new; that is a warning once it has run for so long."""
    age_max = timedelta(days=7 if " " in machine_backups.schedule else 1) + MACHINES_LATE_MAX
    rows = target.hypervisor.call("get", f"storage/{machine_backups.storage}/content", content="backup")
    vms, now, failures = select_own_vms(target.environment, target.hypervisor.vms()), datetime.now(UTC), {}
    for machine in target.environment.machines:
        newest_s = max((int(row["ctime"]) for row in rows if int(row.get("vmid", 0)) == machine.vmid), default=0)
        failures[machine.name] = failure_unless(
            not newest_s or now.timestamp() - newest_s < age_max.total_seconds(),
            f"expected a backup of the last {age_max.days} days, found that {describe_last_good(newest_s, now)}",
        )
        if not newest_s and machine.vmid in vms and vms[machine.vmid].uptime_s > age_max.total_seconds():
            subject = f"the backup of {machine.name}"
            outlook.warn(subject, f"{subject} is missing on {machine_backups.storage}; see the tasks of Proxmox VE")
    assert_no_failures(failures)
