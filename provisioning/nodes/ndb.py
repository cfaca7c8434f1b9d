"""Installs and configures the nodes of the NDB cluster.

It does not start them, because the order across machines matters (see `provisioning.actions.ndb`).
"""

from pyinfra import host
from pyinfra.operations import files, server, systemd

from provisioning.nodes import facts, ndb_firewall
from provisioning.nodes.common import add_source, install_packages, load_rules, write_file, write_unit_file
from provisioning.nodes.job import Job, NdbJob, NodeJob
from provisioning.nodes.packages import DATA_PACKAGES, MANAGEMENT_PACKAGES
from provisioning.nodes.texts import SQL_PACKAGES, connect_string, digest, member, ndb_config, render

CONFIG = "/etc/mysql/ndb-config.ini"
SQL_CONFIG = "/etc/mysql/haproof.cnf"
SQL_DIRECTORY, INITIALISE = "/var/lib/mysql", "/usr/local/lib/haproof-initialise-mysql"
INSTALLING = "/var/lib/haproof/installing-mysql"
# A client that loses power keeps its connection and its locks: by default for two hours, or for 15 minutes if a
# response was on its way. With these settings, Linux closes both kinds after about 100 s.
DEAD_CLIENTS = {"tcp_keepalive_time": 60, "tcp_keepalive_intvl": 10, "tcp_keepalive_probes": 4, "tcp_retries2": 8}


def prepare_management(job: Job, node: NodeJob) -> None:
    """The management server, with the only copy of the cluster's configuration."""
    config = ndb_config(job.ndb, node.role, node.name)
    close_ports(job.ndb)
    install(job.ndb, MANAGEMENT_PACKAGES)
    write_file("write the cluster's configuration", CONFIG, config)
    unit("ndb_mgmd", render("ndb_mgmd.service.j2", config=CONFIG, digest=digest(config), **common(job, node)))


def prepare_data(job: Job, node: NodeJob) -> None:
    """A data node; it gets its configuration from the management server."""
    config = ndb_config(job.ndb, node.role, node.name)
    close_ports(job.ndb)
    install(job.ndb, DATA_PACKAGES)
    unit("ndbmtd", render("ndbmtd.service.j2", digest=digest(config), **common(job, node)))


def prepare_sql(job: Job, node: NodeJob) -> None:
    """The SQL node; its unit replaces the package's unit of the same name."""
    config = ndb_config(job.ndb, node.role, node.name)
    text = render("initialise-mysql.sh.j2", directory=SQL_DIRECTORY, config=SQL_CONFIG, installing=INSTALLING)
    write_file("write the script that initialises the SQL node", INITIALISE, text)
    if is_new := host.get_fact(facts.IsMissing, path="/etc/systemd/system/mysql.service"):
        server.shell(name="mark the SQL node as new", commands=[f"sh {INITIALISE} before-package"])
    install(job.ndb, SQL_PACKAGES)
    if is_new:
        server.shell(name="sync the new SQL node", commands=[f"sh {INITIALISE} after-package"])
    files.directory(
        name="create the SQL node's data directory", path="/var/lib/mysql", user="mysql", group="mysql", mode="750"
    )
    for name, value in DEAD_CLIENTS.items():
        key = f"net.ipv4.{name}"
        server.sysctl(
            name=f"set sysctl {key}", key=key, value=value, persist=True, persist_file="/etc/sysctl.d/mysql.conf"
        )
    write_file("write the SQL node's configuration", SQL_CONFIG, config)
    values = {"config": SQL_CONFIG, "initialise": INITIALISE, **common(job, node)}
    unit("mysql", render("mysql.service.j2", digest=digest(config), **values))


def common(job: Job, node: NodeJob) -> dict[str, object]:
    """Values for the templates of all units."""
    own = member(job.ndb, node.name)
    return {"ndb": job.ndb, "member": own, "connect": connect_string(job.ndb), "rules": ndb_firewall.RULES}


def close_ports(job: NdbJob) -> None:
    """Load the firewall. The members' connections stay open, and nothing restarts."""
    name, rules = ndb_firewall.UNIT, ndb_firewall.RULES
    text = render(f"{name}.service.j2", rules=rules, table=ndb_firewall.TABLE)
    write_unit_file(f"write unit {name}", f"/etc/systemd/system/{name}.service", text, unit=name)
    load_rules("NDB's firewall", name, rules, ndb_firewall.render_rules(job))


def install(job: NdbJob, wanted: list[str]) -> None:
    """Install packages, and create the directory for data and logs."""
    add_source("MySQL", job.source, wanted[0])
    # Of MySQL's own packages, only the one of the SQL node creates this user.
    server.user(name="create the user mysql", user="mysql", system=True, shell="/usr/sbin/nologin", ensure_home=False)
    install_packages("install MySQL packages", wanted, listed=True)
    files.directory(name="create the data directory", path=job.data_directory, user="mysql", group="mysql", mode="750")


def unit(name: str, text: str) -> None:
    """Write a systemd unit and enable it at boot."""
    write_unit_file(f"write unit {name}", f"/etc/systemd/system/{name}.service", text, unit=name)
    systemd.service(name=f"start {name} at boot", service=name, running=None, enabled=True)
