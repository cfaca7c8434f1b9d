"""Restores the newest backup on one new machine that cannot reach the target, and opens the site there."""

import json
import math
import secrets
import shlex
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import pytest
from pytest_bdd import given, then, when

from certificate.history.figures import RESTORE_FILE
from certificate.run.scenarios import EVIDENCE
from clients.proxmox import ProxmoxClient
from clients.ssh import CommandResult, Shell
from common.errors import ActionFailed
from common.scripts import read_script
from common.verdict import NotApplicable
from environments.model import Backup, Environment, Machine
from environments.roles import Role
from provisioning.actions.machines import MachineContext, list_creation_actions
from provisioning.actions.package_keys import list_sources, require_valid_key
from provisioning.actions.preparation import apt_source
from provisioning.backup.objects import ObjectImport, SqlServer, create_list_script
from provisioning.backup.restore import (
    ACCOUNT,
    FOLDER,
    MYSQL,
    BackupDamaged,
    create_isolation_script,
    create_open_script,
    create_serve_script,
    find_newest,
    measure_backup,
    parse_opened,
    restore_files,
)
from provisioning.backup.settings import create_access_files, write_files
from provisioning.nodes.texts import SQL_PACKAGES, render
from provisioning.php import extra_configuration
from provisioning.session import Session
from steps.cluster.growth import delete_vm, find_free_address

# The extensions that PHP has in the image `wordpress`: plugins stop without them.
EXTENSIONS = ("bcmath", "curl", "gd", "intl", "mbstring", "mysql", "xml", "zip")
PACKAGES = ("curl", "nftables", "php-cli", *(f"php-{name}" for name in EXTENSIONS), "restic", *SQL_PACKAGES)
INSTALL_TIMEOUT_S, RESTORE_TIMEOUT_S = 900, 3600
SIZE_MARGIN = 1.2  # for the file system's own data
# Runs the script on standard input: it contains secrets, and other users can see the arguments of a command.
RUN_INPUT = "file=$(mktemp) && cat > $file && sh $file < /dev/null; code=$?; rm -f $file; exit $code"


@dataclass(frozen=True)
class SpareMachine:
    """A new machine for restored backups, and the environment with it."""

    environment: Environment
    machine: Machine
    shell: Shell

    def run(self, script: str, timeout_s: float = RESTORE_TIMEOUT_S) -> CommandResult:
        """Run a script that may contain secrets; raises Unreachable."""
        return self.shell.run(self.machine, RUN_INPUT, stdin=script, timeout_s=timeout_s)

    def check(self, what: str, script: str, timeout_s: float = RESTORE_TIMEOUT_S) -> str:
        """The output of a script; if it fails, raises AssertionError: “expected `what` on …” and its last errors."""
        result = self.run(script, timeout_s)
        last_lines = " ".join(result.stderr.strip().splitlines()[-3:])
        assert result.exit_code == 0, f"expected {what} on {self.machine.name}, found: {last_lines}"
        return result.stdout


@dataclass(frozen=True)
class Restored:
    """The result of a restore.

    `opened`: how many items of the kinds `page` and `upload` opened. `failures`: a line for each that did not.
    `age_s`: the age of the backup (recovery point). `took_s`: for the new machine and the restore (recovery time).
    """

    opened: dict[str, int]
    failures: list[str]
    age_s: float
    took_s: float


def declare_machine(environment: Environment, taken: Iterable[int]) -> Machine:
    """A new machine with the resources and the network of the file server, whose VM id is higher than all `taken` ones.

    Its only disk has the size of all disks of the file server, because the site's files can be on any of them.
    """
    file_server = environment.with_role(Role.NFS)[0]
    network = next(iter(file_server.addresses))
    return file_server.model_copy(
        update={
            "name": f"restored-{secrets.token_hex(2)}",
            "vmid": max({*taken, *(m.vmid for m in environment.machines)}) + 1,
            "disk_gib": file_server.disk_gib + sum(file_server.disks_gib.values()),
            "disks_gib": {},
            "addresses": {network: find_free_address(environment, network)},
        }
    )


def measure_newest_gib(target: Session) -> int:
    """The size of the newest backup, with a margin; 0 if there is none to restore."""
    environment = target.environment
    run = partial(target.shell.run, environment.with_role(Role.NFS)[0], timeout_s=RESTORE_TIMEOUT_S)
    try:
        snapshot = find_newest(run, declared_backup(environment), environment.identity, datetime.now(UTC))
        return math.ceil(measure_backup(run, snapshot) * SIZE_MARGIN / 2**30)
    except BackupDamaged:  # the scenario reports it
        return 0


@pytest.fixture
def spare(target: Session, hypervisor: ProxmoxClient) -> Iterator[SpareMachine]:
    """A machine that is not built yet; deleted after the scenario, even if only partly built."""
    machine = declare_machine(target.environment, hypervisor.vms())
    if target.environment.nfs.server:  # then the file server's disks say nothing about the site
        machine = machine.model_copy(update={"disk_gib": machine.disk_gib + measure_newest_gib(target)})
    environment = target.environment.model_copy(update={"machines": (*target.environment.machines, machine)})
    yield SpareMachine(environment, machine, Shell(environment, target.state))
    delete_vm(environment, machine, hypervisor)


@given("an environment with backups", target_fixture="backup")
def declared_backup(environment: Environment) -> Backup:
    """Raises NotApplicable if the environment declares none."""
    if environment.backup is None:
        raise NotApplicable("the environment declares no [backup]")
    return environment.backup


@when("the newest backup is restored on one new machine that cannot reach the target", target_fixture="restored")
def restore(
    target: Session, backup: Backup, spare: SpareMachine, evidence_folder: Path, request: pytest.FixtureRequest
) -> Restored:
    """Uses only the backup, the environment file and packages."""
    environment = target.environment
    started_s, now = time.monotonic(), datetime.now(UTC)
    build(target, spare)
    spare.check("the target out of reach", create_isolation_script(target.environment))
    write_files(spare.shell, spare.machine, create_access_files(backup))
    try:
        snapshot = find_newest(spare.run, backup, environment.identity, now)
        restore_files(spare.run, snapshot)
    except BackupDamaged as error:
        raise AssertionError(f"expected a backup that can be restored: {error}") from error
    # The copy must not write to the site's users.
    configuration = extra_configuration(environment.model_copy(update={"mail": None}))
    database_password = secrets.token_hex(12)
    spare.check("the restored site", create_serve_script(environment, configuration, database_password))
    import_objects(spare)
    opened, failures = parse_opened(spare.check("its newest pages", create_open_script(environment)))
    restored = Restored(opened, failures, (now - snapshot.time).total_seconds(), time.monotonic() - started_s)
    folder = evidence_folder / "restore"
    folder.mkdir(parents=True, exist_ok=True)
    # The certificate's history reads this file.
    (folder / RESTORE_FILE).write_text(json.dumps(vars(restored), indent=1))
    request.node.user_properties.append((EVIDENCE, str(folder)))
    return restored


def import_objects(spare: SpareMachine) -> None:
    """Import what each SQL node had for itself, as a restore to a target with one SQL node does."""
    mysql = f"{MYSQL} --default-character-set=utf8mb4 --batch --skip-column-names"

    def query(sql: str) -> list[list[str]]:
        output = spare.check("the objects of all SQL nodes", f"{mysql} --execute={shlex.quote(sql)}")
        return [line.split("\t") for line in output.splitlines()]

    def load(path: str, script: str) -> None:
        if (result := spare.run(f"({script}) < {shlex.quote(path)}")).exit_code:
            raise ActionFailed(f"{path} cannot be imported", machine=spare.machine.name, output=result.stderr)

    server = SqlServer(spare.machine.name, mysql, query, load)
    listing = spare.check("the files of the SQL nodes", create_list_script(FOLDER))
    try:
        ObjectImport([server], spare.environment.wordpress.database, "InnoDB", ACCOUNT).run(listing)
    except ActionFailed as error:
        raise AssertionError(f"expected a backup that can be restored: {' '.join(str(error).split())}") from error


def build(target: Session, spare: SpareMachine) -> None:
    """Create the machine with the build's own actions, and install what a site needs."""
    source = apt_source("mysql", target.environment.ndb.packages, target.state)
    (used,) = (used for used in list_sources(target.environment) if used.section == "ndb")
    require_valid_key(used, source.key, spare.machine)
    context = MachineContext(spare.environment, (spare.machine,), target.hypervisor, spare.shell)
    for action in list_creation_actions(context):
        if action.pending():
            action.apply()
    script = read_script(__file__, "packages.sh", source.key, render("source.list.j2", source=source), *PACKAGES)
    spare.check("the packages of a site", script, INSTALL_TIMEOUT_S)


@then("its ten newest pages and uploads open there")
def newest_open(restored: Restored) -> None:
    """A site with fewer than ten passes, too, but one page must open."""
    assert not restored.failures, f"expected the newest pages and uploads to open, found {'; '.join(restored.failures)}"
    assert restored.opened["page"], "expected at least one page in the backup, found none"
