"""Reads the state of a target before a build: its virtual machines, and the contents of their disks."""

import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Any

from clients.proxmox import ProxmoxClient, Vm, select_tagged_vms
from clients.ssh import HostKeyChanged, Shell, Unreachable
from common.errors import ActionFailed
from common.formats import explain_newer
from common.parallel import in_parallel
from common.scripts import read_script
from environments.model import Environment, Machine
from environments.roles import ROLES, Role
from provisioning.actions.machines import REMOVED_TAG
from provisioning.actions.ndb import DATA_DIRECTORY
from provisioning.actions.sql_node import MYSQL_COMMAND
from provisioning.nas.jobs import DEFINE_WITHOUT_NAS, MOVE_RECORD, NAS_RECORD
from provisioning.page_cache.layout import RULES_UNIT_FILE

# The values of the last build (see `target.record`); on every machine, because any of them can be lost.
RECORD = "/var/lib/haproof/target"
# On the file server: the site that a build is `restoring` or has `restored` (see `backup.rebuild.RestoreRecord`).
RESTORED = "/var/lib/haproof/restored"
UNFINISHED = "/var/lib/haproof/site-unfinished"  # on the file server; see `target.first_build`
# This file exists on a machine while kubeadm runs there. If it is left over, kubeadm was interrupted: the machine is no
# node, whichever of its files it has, and `kubeadm reset` may run. That must never run on a finished node.
KUBEADM_MARKER = "/var/lib/haproof/kubeadm-unfinished"
# See `actions.rolling.outlive_runner` and `actions.upgrade.mark_while`.
MAINTENANCE_LOCK, UPGRADING = "/run/haproof-maintenance", "/var/lib/haproof/upgrading"
READ_TIMEOUT_S = 30
USAGE_TIMEOUT_S = 600  # for a directory with a million files on a hard disk
NDB_ROLES = (Role.NDB_MANAGEMENT, Role.NDB_DATA, Role.NDB_SQL)
DATA_ROLES = (Role.NDB_DATA, Role.NDB_SQL, Role.NFS)
_RECORDS = (RECORD, RESTORED, NAS_RECORD, MOVE_RECORD)
_MARKERS = (RULES_UNIT_FILE, UNFINISHED, MAINTENANCE_LOCK, UPGRADING, KUBEADM_MARKER)
READ = f"{DEFINE_WITHOUT_NAS}\n{read_script(__file__, 'survey.sh', *_RECORDS, *_MARKERS, DATA_DIRECTORY)}"
SYSTEM_SCHEMAS = frozenset({"mysql", "ndbinfo", "performance_schema", "sys"})


@dataclass(frozen=True)
class Contents:
    """The contents of a machine's disk: the values that `READ` prints, by key."""

    rows: Mapping[str, tuple[str, ...]]

    def all(self, key: str) -> tuple[str, ...]:
        """Every value of `key`."""
        return self.rows.get(key, ())

    def first(self, key: str) -> str:
        """The first value of `key`; empty if there is none."""
        return next(iter(self.all(key)), "")

    @property
    def node_id(self) -> int | None:
        """The machine's NDB node id, from its systemd unit or MySQL configuration; None if it has none."""
        return int(self.first("node id")) if self.all("node id") else None

    @property
    def file_systems(self) -> frozenset[int]:
        """The node ids for which a data node has NDB data."""
        return frozenset(int(number) for number in re.findall(r"ndb_(\d+)_fs", " ".join(self.all("file system"))))

    @property
    def mounted_gib(self) -> dict[str, float]:
        """The size of each file system on its disks, by mount point."""
        rows = (row.split(maxsplit=2) for row in self.all("disk"))
        return {directory: int(size) / 1024 for _, size, directory in rows}

    @property
    def schemas(self) -> frozenset[str]:
        """The schemas of an SQL node, without system schemas. Their directories have `@002d` instead of `-`."""
        directories = {name for name in self.all("schema") if name[0] != "#"} - SYSTEM_SCHEMAS - {"lost+found"}
        return frozenset(re.sub("@([0-9a-f]{4})", lambda code: chr(int(code[1], 16)), name) for name in directories)

    @property
    def roles(self) -> frozenset[Role]:
        """The roles that the machine was built for, by its systemd units and files."""
        units = {unit: role for role in Role for alternatives in ROLES[role].units for unit in alternatives}
        roles = {units[name] for name in self.all("unit")}
        if self.first("endpoint"):
            roles.add(Role.CONTROL_PLANE if self.first("version") else Role.WORKER)
        return frozenset(roles | ({Role.NFS} if self.first("export") else set()))


def parse(text: str) -> Contents:
    """Parse the output of `READ`; raises ActionFailed if a later version has built the machine."""
    rows = defaultdict(list)
    for line in text.splitlines():
        key, tab, value = line.partition("\t")
        if tab:
            rows[key].append(value.strip())
    if why := explain_newer(next(iter(rows.get("format", ())), None)):
        raise ActionFailed(f"{RECORD} cannot be read, and nothing was changed: {why}")
    return Contents({key: tuple(values) for key, values in rows.items()})


@dataclass(frozen=True)
class NdbConfiguration:
    """The current configuration of the NDB cluster: `defaults` of data nodes, and node ids by program and host."""

    defaults: Mapping[str, str]
    members: Mapping[str, Mapping[str, int]]


def ndb_configuration(lines: Iterable[str]) -> NdbConfiguration:
    """Parse the lines of `ndb-config.ini`."""
    defaults: dict[str, str] = {}
    members: dict[str, dict[str, int]] = defaultdict(dict)
    section, node_id = "", 0
    for line in lines:
        name, _, value = line.partition("=")
        if line.startswith("["):
            section, node_id = line.strip("[]"), 0
        elif section == "ndbd default" and value:
            defaults[name] = value
        elif name == "NodeId":
            node_id = int(value)
        elif name == "HostName" and node_id:  # slots for tools have a host but no id
            members[section][value] = node_id
    return NdbConfiguration(defaults, members)


@dataclass
class Survey:
    """Cached facts about one target. Machines without SSH are read later, when it works.

    `given_up` names lost machines that this build may create again without their data. `restoring` describes the site
    that this build restores; it is empty for an ordinary build.
    """

    environment: Environment
    hypervisor: ProxmoxClient
    shell: Shell
    given_up: frozenset[str] = frozenset()
    restoring: str = ""
    contents: dict[Machine, Contents] = field(default_factory=dict)
    vms: dict[int, Vm] = field(default_factory=dict)

    def running(self) -> frozenset[Machine]:
        """The declared machines that run now; also updates `vms`. Raises ActionFailed."""
        self.vms = self.hypervisor.vms()
        up = {vmid for vmid, vm in self.vms.items() if vm.status == "running"}
        return frozenset(machine for machine in self.environment.machines if machine.vmid in up)

    def config(self, vmid: int) -> Mapping[str, Any]:
        """The configuration of a VM; raises ActionFailed."""
        return self.hypervisor.config(vmid)

    def removed(self) -> dict[str, Vm]:
        """Machines that are no longer in the file and not shut down by a build yet, by name; raises ActionFailed."""
        self.running()  # updates self.vms
        declared = {machine.name for machine in self.environment.machines}
        return {
            vm.name: vm
            for vm in select_tagged_vms(self.environment, self.vms).values()
            if not vm.template and REMOVED_TAG not in vm.tags and vm.name not in declared
        }

    def removed_addresses(self) -> tuple[str, ...]:
        """The addresses of `removed` machines, whose Pods need the site's files until they have moved."""
        return tuple(
            address
            for vm in self.removed().values()
            for key, value in sorted(self.config(vm.vmid).items())
            if key.startswith("ipconfig")
            for address in re.findall(r"\bip=([\d.]+)", str(value))
        )

    def former_sql_addresses(self) -> tuple[str, ...]:
        """Virtual addresses of SQL nodes that are no longer in the file; the site may still use them."""
        self.read()
        disks = self.contents_by_role(Role.NDB_SQL).values()
        present = {address for disk in disks for address in disk.all("virtual address")}
        return tuple(sorted(present - {str(self.environment.ndb.sql_address)}))

    def list_with_page_cache(self) -> list[Machine]:
        """The machines that had a page cache or its firewall when they were read."""
        self.read()
        disks = sorted(self.contents.items(), key=lambda item: item[0].vmid)
        return [machine for machine, disk in disks if disk.first("page cache")]

    def read(self) -> None:
        """Read the disks of running machines that were not read before; raises HostKeyChanged."""
        unread = list(self.running() - self.contents.keys())

        def look(machine: Machine) -> None:
            try:
                self.contents[machine] = parse(self.shell.check(machine, READ, timeout_s=READ_TIMEOUT_S))
            except HostKeyChanged:
                raise
            except Unreachable:
                return

        in_parallel(unread, look)

    def refresh(self, machines: Iterable[Machine]) -> None:
        """Read the disks of machines again, after this build may have changed them."""
        for machine in machines:
            self.contents.pop(machine, None)
        self.read()

    def contents_by_role(self, *roles: Role) -> dict[Machine, Contents]:
        """The known contents of machines with one of `roles`."""
        return {machine: disk for machine, disk in self.contents.items() if machine.role in roles}

    def recorded(self, key: str) -> tuple[str, ...]:
        """Values that the last complete build saved; read from machines without data, which it writes last.

        See `target.record.TargetRecorded`.
        """
        disks = self.contents_by_role(*(role for role in Role if role not in DATA_ROLES)).values()
        return next((contents.all(key) for contents in disks if contents.all(key)), ())

    @property
    def site(self) -> str:
        """The schema of the installed site; empty if there never was one."""
        return next(iter(self.recorded("site")), "")

    def find_site_evidence(self) -> str:
        """A sign that this target had a site; empty if there is none, or if the site's data were given up.

        Targets of earlier versions have no record, but uploads.
        """
        if any(self.environment.machine(name).role in NDB_ROLES for name in self.given_up):
            return ""
        if self.site:
            return f"the site was installed in the schema {self.site}"
        if restored := self.restoring or self.find_restore("restored"):
            return f"the site was restored from {restored}"
        uploads = (machine.name for machine, disk in self.contents_by_role(Role.NFS).items() if disk.first("upload"))
        return next((f"{name} has uploads of a site" for name in uploads), "")

    def find_name_server(self) -> str:
        """The first name server of the first worker that was read; empty if there is none that a Pod can use."""
        disks = sorted(self.contents_by_role(Role.WORKER).items(), key=lambda item: item[0].vmid)
        return next((disk.first("name server") for _, disk in disks), "")

    @property
    def serves_files(self) -> bool:
        """Whether the file server must run its NFS server now; only `provisioning.nas.move` ends or begins that."""
        disk = next(iter(self.contents_by_role(Role.NFS).values()), Contents({}))
        return not disk.first("nas") and bool(disk.first("export") or not self.environment.nfs.server)

    def find_restore(self, key: str) -> str:
        """The site that the file server records as `restoring` or `restored`; empty if there is none."""
        return next((disk.first(key) for disk in self.contents_by_role(Role.NFS).values() if disk.first(key)), "")

    @property
    def had_site(self) -> bool:
        """Whether there is or was a site; targets of earlier versions have no record, but a schema."""
        return bool(self.site) or any(disk.schemas for disk in self.contents_by_role(Role.NDB_SQL).values())

    @property
    def is_unfinished(self) -> bool:
        """Whether the first build is still setting up the site."""
        return not self.site and any(disk.first("unfinished") for disk in self.contents_by_role(Role.NFS).values())

    def may_have_visitors(self) -> bool:
        """Whether there is a finished site, whose visitors a build can interrupt; raises Unreachable."""
        return self.has_live_site() and not self.is_unfinished

    def has_live_site(self) -> bool:
        """Whether a site is installed; raises Unreachable.

        Targets of earlier versions have no record, but WordPress's tables.
        """
        self.read()
        machine = self.environment.with_role(Role.NDB_SQL)[0]
        if self.site or machine not in self.contents:
            return bool(self.site)
        sql = "SELECT 1 FROM information_schema.tables WHERE table_name = 'wp_options'"
        return bool(self.shell.run(machine, MYSQL_COMMAND, stdin=sql, timeout_s=READ_TIMEOUT_S).stdout.strip())

    def lacks(self, machine: Machine, part: Callable[[Contents], object]) -> bool:
        """Whether `machine` does not exist or has no `part`; False if its disk could not be read."""
        if machine.vmid not in self.vms:
            return True
        return machine in self.contents and not part(self.contents[machine])

    def replaced(self, machine: Machine) -> bool:
        """Whether `machine` is new: other machines have a record of the site, and it has none."""
        return bool(self.site) and self.lacks(machine, lambda disk: disk.first("site"))

    def refused_parameter(self, name: str, value: str) -> str:
        """The management server's error for a parameter of data nodes; empty if it accepts it, or if none runs."""
        management = next(iter(self.contents_by_role(Role.NDB_MANAGEMENT)), None)
        if management is None:
            return ""
        nodes = "".join(f"[{section}]\nHostName=127.0.0.1\n" for section in ("ndb_mgmd", "ndbd"))
        config = f"[ndbd default]\nNoOfReplicas=1\n{name}={value}\n{nodes}[api]\n"
        script = "file=$(mktemp); cat > $file; ndb_mgmd --print-full-config --config-file=$file 2>&1; rm $file"
        output = self.shell.run(management, script, stdin=config, timeout_s=READ_TIMEOUT_S).stdout
        refusal = re.search(r"ERROR\s+-- (?:at line \d+: )?(.*)\n.*Could not load configuration", output)
        return refusal[1].strip() if refusal else ""

    def data_memory_used_mib(self) -> float:
        """The used DataMemory of the fullest data node; 0 if the database does not run. Raises Unreachable."""
        machine = self.environment.with_role(Role.NDB_SQL)[0]
        sql = "SELECT MAX(used) / 1048576 FROM ndbinfo.memoryusage WHERE memory_type = 'Data memory'"
        output = self.shell.run(machine, MYSQL_COMMAND, stdin=sql, timeout_s=READ_TIMEOUT_S).stdout.strip()
        return float(output) if re.fullmatch(r"[\d.]+", output) else 0

    def used_gib(self, machine: Machine, directory: str) -> float:
        """The size of a directory's files; 0 if it does not exist. Raises Unreachable."""
        output = self.shell.run(machine, f"du -sxm {directory} 2>/dev/null", timeout_s=USAGE_TIMEOUT_S).stdout
        return int(output.split()[0]) / 1024 if output.strip() else 0

    @property
    def ndb(self) -> NdbConfiguration:
        """The configuration on the first management node that has one; else empty."""
        files = [disk.all("ndb") for disk in self.contents_by_role(Role.NDB_MANAGEMENT).values()]
        return ndb_configuration(next(filter(None, files), ()))

    def node_ids(self) -> dict[str, int]:
        """The node id of every declared member of the NDB cluster, by machine name.

        A data node keeps its id, because its data directory is named after it. Raises ActionFailed if two data nodes
        have the same id.
        """
        self.read()
        return node_ids(self.environment, self.contents, self.ndb)


def node_ids(
    environment: Environment,
    contents: Mapping[Machine, Contents] = MappingProxyType({}),
    present: NdbConfiguration = NdbConfiguration({}, {}),
) -> dict[str, int]:
    """Node ids from the environment file, else from the machines, else by address from `present`, else free ones.

    Data nodes choose first, because only their data depend on the id. Raises ActionFailed.
    """
    members = [machine for role in NDB_ROLES for machine in environment.with_role(role)]
    by_address = {host: number for hosts in present.members.values() for host, number in hosts.items()}

    def known(machine: Machine) -> int | None:
        if machine.node_id:
            return machine.node_id
        if machine in contents and contents[machine].node_id:
            return contents[machine].node_id
        return next((by_address[str(a)] for a in machine.addresses.values() if str(a) in by_address), None)

    numbers: dict[str, int] = {}
    for machine in sorted(members, key=lambda member: (member.role is not Role.NDB_DATA, member.node_id is None)):
        number = known(machine)
        if number is None:
            continue
        if number not in numbers.values():
            numbers[machine.name] = number
        elif machine.role is Role.NDB_DATA or machine.node_id:  # others get a free id below
            holder = next(name for name, other in numbers.items() if other == number)
            raise ActionFailed(
                f"{machine.name} and {holder} both have the NDB node id {number}; set machines.node_id of each to the "
                "number in the name of its data directory: "
                f"ls -d {DATA_DIRECTORY}/ndb_*_fs"
            )
    for machine in members:
        if machine.name not in numbers:
            numbers[machine.name] = next(number for number in range(1, 256) if number not in numbers.values())
    return numbers
