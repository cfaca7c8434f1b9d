"""Resources that run out or expire. The certificate turns measurements into warnings, with dates from its history."""

import re
import ssl
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

from pytest_bdd import then, when

from certificate.outlook import Outlook
from certificate.record import Usage
from common.errors import ActionFailed
from common.parallel import in_parallel
from diagnosis.checks import FREE_MIN
from environments.model import Machine
from environments.roles import Role
from provisioning.actions.package_keys import DEBIAN_WITH_SQV, list_sources
from provisioning.actions.sql_node import Database, quote_sql
from provisioning.disks import READ_USAGE, build_disk_script, parse_disks
from provisioning.nas.jobs import on_files
from provisioning.openpgp import read_expiry
from provisioning.session import Session
from steps.assertions import assert_no_failures, failure_unless
from steps.cluster.certificates import END_DATES
from steps.latent_faults.restart import ETCD_FILE

NOTICE = timedelta(days=90)
ETCD_QUOTA_BYTES = 2 * 2**30  # etcd's default; beyond the quota, Kubernetes accepts no change
NDB_USABLE = 0.95  # of DataMemory; NDB keeps the rest for restarts (MinFreePct)
CHECKPOINTS_MAX = 2**31  # at this index, the data nodes stop
INTEGER_BITS = {"tinyint": 8, "smallint": 16, "mediumint": 24, "int": 32, "bigint": 64}
DATABASE_USAGE = """
SET information_schema_stats_expiry = 0;
SELECT 'memory', MAX(used / total) FROM ndbinfo.memoryusage WHERE memory_type = 'Data memory';
SELECT table_name, auto_increment, data_type, column_type LIKE '%unsigned%'
    FROM information_schema.tables JOIN information_schema.columns USING (table_schema, table_name)
    WHERE table_schema = {schema} AND extra LIKE '%auto_increment%' AND auto_increment IS NOT NULL;
"""


def measure_machine(target: Session, machine: Machine) -> Iterator[Usage]:
    """The usage of the machine's file systems and of etcd's quota; raises ActionFailed."""
    script = f"stat -c 'etcd %s' {ETCD_FILE} 2> /dev/null; {build_disk_script(target.environment, machine)}"
    output, limit = target.shell.check(machine, script, timeout_s=60), 1 - FREE_MIN
    for disk in parse_disks(output):
        where, key = f"{disk.directory} on {machine.name}", "disks_gib" if disk.directory != "/" else "disk_gib"
        yield Usage(name=f"the disk of {where}", share=disk.used, limit=limit, remedy=f"delete files, or raise {key}")
        yield Usage(name=f"the inode table of {where}", share=disk.inodes_used, limit=limit, remedy="delete files")
    for size in re.findall(r"^etcd (\d+)$", output, re.MULTILINE):
        yield Usage(name=f"etcd on {machine.name}", share=int(size) / ETCD_QUOTA_BYTES, remedy="run etcdctl defrag")


def measure_nas(target: Session) -> Iterator[Usage]:
    """The export with the site's files, if it is on a NAS; raises ActionFailed."""
    environment = target.environment
    if environment.nfs.server:
        script = on_files(f"{READ_USAGE} {environment.nfs.export}")
        for disk in parse_disks(target.shell.check(environment.with_role(Role.NFS)[0], script, timeout_s=60)):
            yield Usage(name="the export of the NAS", share=disk.used, limit=1 - FREE_MIN, remedy="free some of it")


def measure_database(database: Database) -> Iterator[Usage]:
    """NDB's memory, and the table that is nearest to its highest id; raises ActionFailed."""
    (_, memory), *tables = database.query(DATABASE_USAGE.format(schema=quote_sql(database.site.database)))
    remedy = "delete data, or raise ndb.data_memory_mib"
    yield Usage(name="NDB's DataMemory", share=float(memory), limit=NDB_USABLE, remedy=remedy)
    shares = {
        table: (int(next_id) - 1) / (2 ** (INTEGER_BITS[kind] - (is_unsigned == "0")) - 1)
        for table, next_id, kind, is_unsigned in tables
        if kind in INTEGER_BITS
    }
    for table in sorted(shares, key=shares.__getitem__)[-1:]:
        yield Usage(name=f"the range of ids of {table}", share=shares[table], remedy="give its key a larger type")


def measure_checkpoints(database: Database) -> Usage:
    """The indexes of NDB's global checkpoints, which NDB never reuses; raises ActionFailed."""
    status = str(database.query("SHOW ENGINE NDB STATUS"))
    epoch = max(map(int, re.findall(r"latest_(?:trans_)?epoch=(\d+)", status)), default=0)
    if not epoch:
        raise ActionFailed("the SQL node shows no epoch of NDB", machine=database.machine.name, output=status)
    remedy = "restore a backup into a new target, see docs/durability.md"
    return Usage(name="the range of NDB's checkpoints", share=(epoch >> 32) / CHECKPOINTS_MAX, remedy=remedy)


def measure_storages(target: Session) -> Iterator[Usage]:
    """The hypervisor's storages with the machines and their backups; raises HypervisorError."""
    environment = target.environment
    hypervisor, backups = environment.hypervisor, environment.machine_backups
    names = {hypervisor.storage, hypervisor.shared_storage, backups and backups.storage}
    shares = {}
    for host in hypervisor.host_names:
        for row in target.hypervisor.on(host).call("get", "storage"):
            if row["storage"] in names and row.get("total"):
                owner = host if hypervisor.hosts and not row.get("shared") else "Proxmox VE"
                shares[f"the storage {row['storage']} of {owner}"] = row["used"] / row["total"]
    for name, share in shares.items():
        yield Usage(name=name, share=share, limit=1 - FREE_MIN, remedy="free some of it")


def list_expiries(target: Session) -> Iterator[tuple[str, datetime, str]]:
    """Certificates and keys that nothing renews at the last moment: what, when, and what to do. Raises ActionFailed."""
    for machine in target.environment.with_role(Role.CONTROL_PLANE):
        dates = re.findall(r"^([^/].*): notAfter=(.+ GMT)$", target.shell.check(machine, END_DATES), re.MULTILINE)
        ends = {name: datetime.fromtimestamp(ssl.cert_time_to_seconds(date), UTC) for name, date in dates}
        for name in sorted(ends, key=ends.__getitem__)[:1]:
            yield f"the certificate {name} on {machine.name}", ends[name], "see `kubeadm certs check-expiration` there"
    for source in list_sources(target.environment):
        key = target.shell.run(
            source.machines[0], f"cat /etc/apt/keyrings/{source.name.lower()}-apt-keyring.asc"
        ).stdout
        if key and (end := read_expiry(key)):
            remedy = f"new machines need a renewed one in {source.section}.packages.key_url"
            if source.debian >= DEBIAN_WITH_SQV:
                remedy = "keep it until a build refuses it: apt accepts what it has signed before"
            yield f"the apt key of {source.name}", end, remedy


@when("disks, memory for data, certificates and keys are measured", target_fixture="usage")
def measure(target: Session, outlook: Outlook) -> list[Usage]:
    """Adds the measurements to the certificate, and warns of what expires."""
    usage = [*measure_storages(target), *measure_nas(target), *measure_database(target.database)]
    usage.append(measure_checkpoints(target.database))
    in_parallel(target.environment.machines, lambda machine: usage.extend([*measure_machine(target, machine)]))
    outlook.usage += sorted(usage, key=lambda one: one.name)
    now = datetime.now(UTC)
    for subject, end, remedy in list_expiries(target):
        if end - now < NOTICE:
            outlook.warn(subject, f"{subject} {'expires' if end > now else 'expired'} on {end:%Y-%m-%d}; {remedy}")
    return usage


@then("none of them is used up")
def nothing_is_used_up(usage: list[Usage]) -> None:
    """A resource that is only nearly used up gives a warning."""
    assert_no_failures(
        {
            one.name: failure_unless(one.share < one.limit, f"expected room, found {one.share:.0%} used; {one.remedy}")
            for one in usage
        }
    )
