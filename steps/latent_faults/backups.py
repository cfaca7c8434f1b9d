"""Whether there are backups on another device, whether the last backups succeeded, and how old the backups are."""

import shlex
from datetime import UTC, datetime, timedelta
from functools import partial

from pytest_bdd import given, then

from certificate.outlook import Outlook
from clients.proxmox import select_tagged_vms
from common.quotes import select_errors
from common.scripts import read_script
from common.verdict import NotApplicable, NotTested
from environments import backup_place
from environments.model import Backup, Environment, MachineBackups
from environments.roles import Role
from provisioning.backup.causes import hide_secrets
from provisioning.backup.restore import BackupDamaged, find_newest
from provisioning.backup.settings import DONE, UNIT, create_variables
from provisioning.session import Session
from provisioning.target import manual
from steps.assertions import assert_no_failures, failure_unless

READ_LAST = read_script(__file__, "last_backup.sh", DONE, UNIT)
MACHINES_LATE_MAX = timedelta(days=1)  # a job saves one machine after another


def describe_last_good(ended_s: int, now: datetime) -> str:
    """The age of the last good backup, which ended `ended_s` after 1970, or never if that is 0."""
    if not ended_s:
        return "none has succeeded"
    ended = datetime.fromtimestamp(ended_s, UTC)
    return f"the last good one is {(now - ended) / timedelta(hours=1):.0f} h old ({ended:%Y-%m-%d %H:%M} UTC)"


@given("an environment with backups or with the choice to go without")
def has_chosen(environment: Environment) -> None:
    """The failure message has the lines to add."""
    if backup_place.lacks_choice(environment):
        raise AssertionError(
            "expected backups of the site, found no [backup]. At the top of the file, add "
            f"`backup = {{ {backup_place.REPOSITORY_LINE}, {backup_place.PASSWORD_LINE} }}` and build; "
            'or, to go without backups, put "backup" in this list: `without = ["backup"]`'
        )


@then("the repository is on none of the site's machines, hosts and NAS")
def is_on_another_device(target: Session, backup: Backup) -> None:
    """Looks for what the environment file does not show: the addresses of names, and further addresses of hosts."""
    environment = target.environment
    devices = dict(backup_place.list_site_devices(environment))
    if why := backup_place.explain_site_device(backup.repository, devices):
        raise NotApplicable(f"backup.repository {why}")  # a limit of the design
    machine, repository = environment.with_role(Role.NFS)[0], create_variables(backup)["RESTIC_REPOSITORY"]

    def resolve(name: str) -> set[str]:
        output = target.shell.run(machine, f"getent ahosts -- {shlex.quote(name)}").stdout
        return {line.split()[0] for line in output.splitlines()}

    urls = (environment.hypervisor.api_url, *(host.api_url for host in environment.hypervisor.hosts.values()))
    for name in {str(url.host) for url in urls}:
        devices |= dict.fromkeys(resolve(name), backup_place.A_HOST)
    for host in environment.hypervisor.host_names:
        rows = target.hypervisor.on(host).call("get", "network")
        cidrs = (str(row[key]) for row in rows for key in ("cidr", "cidr6", "address") if row.get(key))
        devices |= {cidr.partition("/")[0]: f"the host {host}" for cidr in cidrs}
    own = target.shell.check(machine, "ip -o address | awk '{ print $4 }'").split()
    devices |= {cidr.partition("/")[0]: f"the site's machine {machine.name}" for cidr in own}
    why = backup_place.explain_site_device(repository, devices)
    if not why and (server := backup_place.find_server(repository)):
        if not (addresses := resolve(server)):
            raise NotTested(f"{machine.name} finds no address of {server}")
        matches = (backup_place.describe_site_device(address, devices) for address in sorted(addresses))
        why = next((f"is on {device}" for device in matches if device), "")
    assert not why, f"expected the repository on another device, found that it {why}"


@then("the last backup has succeeded, and the repository has a recent one")
def last_backup_succeeded(target: Session, backup: Backup) -> None:
    """Asks systemd and then the repository: emptying the repository afterwards makes no backup fail."""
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
    """A machine without any backup may be new; it gets a warning once its uptime exceeds the maximum backup age."""
    age_max = timedelta(days=7 if " " in machine_backups.schedule else 1) + MACHINES_LATE_MAX
    rows = target.hypervisor.call("get", f"storage/{machine_backups.storage}/content", content="backup")
    vms, now, failures = select_tagged_vms(target.environment, target.hypervisor.vms()), datetime.now(UTC), {}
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
