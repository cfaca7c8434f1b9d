"""Configuration files of machines, and their digests, which show whether a unit runs with the current configuration.

Does not import pyinfra, because the runner uses these digests too.
"""

import hashlib
from pathlib import Path

from jinja2 import Environment, FileSystemLoader, StrictUndefined

from environments.roles import Role
from provisioning.nodes.job import NdbJob, NdbMember, PageCacheJob
from provisioning.page_cache.rules import create_values

SQL_PACKAGES = ["mysql-cluster-community-server", "mysql-cluster-community-client"]
GUEST_AGENT = "qemu-guest-agent"  # the package, and its unit
# Names of operations that the runner looks for in a plan.
START_GUEST_AGENT, UPDATE_PACKAGE_LIST = "start the guest agent", "update the package list of {}"
KEEP_HOST_KEYS_FILE, KEEP_HOST_KEYS = "/etc/cloud/cloud.cfg.d/90-haproof.cfg", "ssh_deletekeys: false\n"
MOUNT_DISKS = "/usr/local/sbin/haproof-disks"  # the script that mounts data disks
# udev's name of a disk, without the disk's key (60-persistent-storage.rules); the same on Proxmox VE 8 and 9.
DISK_DEVICE = "/dev/disk/by-id/scsi-0QEMU_QEMU_HARDDISK_drive-"
PATIENCE_S = 2  # how long the page cache waits for a replica if it has an old page, or can try another replica
WITHOUT_RESTART = "# A build applies the following settings without a restart."  # in no digest
TEMPLATES = Environment(
    loader=FileSystemLoader(Path(__file__).parent / "templates"),
    undefined=StrictUndefined,
    keep_trailing_newline=True,
)


def render(template: str, **values: object) -> str:
    """Render a file of `templates/`."""
    return TEMPLATES.get_template(template).render(**values)


def digest(text: str) -> str:
    """The digest of a configuration; it shows whether a program runs with the current one."""
    return hashlib.sha256(text.partition(WITHOUT_RESTART)[0].encode()).hexdigest()


def member(job: NdbJob, machine: str) -> NdbMember:
    """The cluster member on a machine."""
    return next(member for member in (*job.management, *job.data, *job.sql) if member.name == machine)


def connect_string(job: NdbJob) -> str:
    """The addresses of the management servers, for members."""
    return ",".join(server.address for server in job.management)


def ndb_config(job: NdbJob, role: Role, machine: str) -> str:
    """The configuration of a member: the cluster's, or the SQL node's own.

    Tools can connect only from the first management node. Only the management server needs that setting, so it is not
    in the digest of data nodes, which would restart for it.
    """
    if role is Role.NDB_SQL:
        return render("my.cnf.j2", ndb=job, member=member(job, machine), connect=connect_string(job))
    tools_from = job.management[0].address if role is Role.NDB_MANAGEMENT else ""
    return render("ndb-config.ini.j2", ndb=job, tools_from=tools_from)


def render_vcl(job: PageCacheJob, machine: str, **instead: object) -> str:
    """The rules of the page cache on a machine; `instead` replaces values of the template."""
    values = {**create_values(job, machine), "patience_s": PATIENCE_S}
    return render("page-cache.vcl.j2", **{**values, **instead})
