"""Files on NFS: who may mount the export, and whether machines see each other's files, owners and modes."""

import secrets
import shlex
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Network
from pathlib import PurePosixPath

import pytest
from pytest_bdd import given, then, when

from clients.ssh import CommandResult, Shell
from common.parallel import in_parallel
from common.verdict import NotApplicable, NotTested
from environments.model import Environment, Machine
from environments.roles import Role
from provisioning.actions.preparation import nfs_job
from provisioning.actions.site import read_place
from provisioning.nas.jobs import AS_SITE
from provisioning.nas.place import Place
from provisioning.session import Session
from steps.assertions import assert_no_failures, failure_unless
from steps.machines import find_outsider

SHOWMOUNT_TIMEOUT_S = 20
EVERYBODY = ("*", "(everyone)")  # as showmount prints an export without a list of clients
# A random part follows, so that no NFS client has cached the name.
PLACE, FOLDER = "/run/haproof-mount-", ".haproof-mount-"
# `mode uid gid` of each test file.
FILE_MODES: Mapping[str, str] = {
    "plain": "644 33 33",
    "secret": "600 0 0",
    "shared": "664 33 0",
    "program": "755 1000 1000",
}
CACHESTAT = 451  # the number of the system call cachestat(2) on all architectures, since Linux 6.5
# Prints how many pages of a file are not on the disk yet: `counts` starts with those cached, dirty and in writeback.
COUNT_UNWRITTEN_PAGES = f"""\
import ctypes, os, sys
libc = ctypes.CDLL(None, use_errno=True)
file = os.open(sys.argv[1], os.O_RDONLY)
length, counts = (ctypes.c_uint64 * 2)(0, 0), (ctypes.c_uint64 * 5)()
if libc.syscall({CACHESTAT}, file, ctypes.byref(length), ctypes.byref(counts), 0):
    print("unknown:", os.strerror(ctypes.get_errno()))
else:
    print(counts[1] + counts[2])
"""
WRITE_AND_SYNC = """\
import os, sys
file = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT, 0o644)
os.write(file, os.urandom(1_000_000))
os.fsync(file)
"""


@dataclass(frozen=True)
class Mounts:
    """The export, mounted at `place` on several machines; the scenario uses its own `folder` in it.

    On a NAS, it works as the site's user.
    """

    shell: Shell
    machines: tuple[Machine, ...]
    place: str
    folder: str
    is_on_nas: bool = False

    def as_writer(self, script: str) -> str:
        """A script that runs as root, or on a NAS as the site's user."""
        return f"{AS_SITE} sh -c {shlex.quote(script)}" if self.is_on_nas else script

    def run(self, machine: Machine, script: str) -> str:
        """Run `script` in that folder and return its output; raises ActionFailed."""
        return self.shell.check(machine, self.as_writer(f"cd {self.place}/{self.folder} && {script}"), timeout_s=60)

    def clear(self) -> None:
        """Remove the folder and unmount; works for partly created mounts, and for those of a run that was killed."""
        self.shell.check(self.machines[0], self.as_writer(f"rm -rf {self.place}/{FOLDER}*"), timeout_s=60)
        script = (
            f"for place in {PLACE}*; do ! mountpoint -q $place || umount $place; test ! -d $place || rmdir $place; done"
        )
        in_parallel(self.machines, lambda machine: self.shell.check(machine, script, timeout_s=60))


@pytest.fixture
def file_server(environment: Environment) -> Machine:
    """The NFS server."""
    return environment.with_role(Role.NFS)[0]


@given("the site's files on the file server")
def files_on_file_server(environment: Environment) -> None:
    """Raises NotApplicable if they are on a NAS."""
    if environment.nfs.server:
        raise NotApplicable("the site's files are on a NAS")


@when("a node asks the NFS server what it exports", target_fixture="exports")
def read_exports(target: Session, file_server: Machine) -> Mapping[str, list[str]]:
    """The clients of each exported directory. A worker asks a NAS, which need not admit other nodes."""
    environment, nas = target.environment, target.environment.nfs.server
    node = environment.with_role(Role.WORKER if nas else Role.CONTROL_PLANE)[0]
    address = nas or environment.address_from(node, file_server)
    script = f"timeout {SHOWMOUNT_TIMEOUT_S} showmount --no-headers -e {address}"
    result = target.shell.run(node, script, timeout_s=60)
    if nas and environment.nfs.version != "3" and (result.exit_code or not result.stdout.strip()):
        raise NotTested("the NAS does not list its exports: NFS version 4 has no such request")
    server = "the NAS" if nas else file_server.name
    assert result.exit_code == 0, f"expected exports of {server} on {node.name}, found {result.stderr.strip()}"
    return parse_exports(result.stdout)


def parse_exports(output: str) -> dict[str, list[str]]:
    """The output of showmount, in which a path may have spaces."""
    rows = [line.rsplit(None, 1) for line in output.splitlines() if line.strip()]
    return {row[0]: row[-1].split(",") for row in rows}


def list_nas_clients(environment: Environment) -> list[str]:
    """The addresses from which the workers and the file server reach the NAS."""
    networks = [name for name, net in environment.networks.items() if environment.nfs_address in net.cidr]
    machines = environment.with_role(Role.WORKER, Role.NFS)
    return [str(next((m.addresses[n] for n in networks if n in m.addresses), environment.address(m))) for m in machines]


def select_nas_clients(exports: Mapping[str, list[str]], environment: Environment) -> dict[str, list[str]]:
    """The export that has nfs.path, or is above it; empty if the NAS lists none."""
    above = [path for path in exports if PurePosixPath(environment.nfs.path or "/").is_relative_to(path)]
    return {path: exports[path] for path in sorted(above, key=len)[-1:]}


def admits(client: str, address: str) -> bool:
    """Whether an entry of an export includes an address."""
    return client in EVERYBODY or is_subnet(address, client)


@then("the declared directory is exported to every Kubernetes node")
def exported_to_nodes(exports: Mapping[str, list[str]], environment: Environment) -> None:
    """Nodes can also be part of an exported network. Of a NAS, only the workers and the file server need the export."""
    if environment.nfs.server:
        own = [client for clients in select_nas_clients(exports, environment).values() for client in clients]
        lacking = [one for one in list_nas_clients(environment) if not any(admits(client, one) for client in own)]
        assert not lacking, (
            f"expected {environment.nfs.path} exported to {', '.join(lacking)}, found {own or 'no export'}"
        )
        return
    clients = exports.get(environment.nfs.export, [])
    missing = [node for node in nfs_job(environment).clients if not any(is_subnet(node, client) for client in clients)]
    expected = f"expected {environment.nfs.export} exported to every Kubernetes node"
    assert not missing, f"{expected}, found {exports or 'no export'}, without {', '.join(missing)}"


@then("nothing is exported to any other machine")
def exported_to_no_other_machine(exports: Mapping[str, list[str]], environment: Environment) -> None:
    """Checks all directories of the file server. The other exports of a NAS must only keep the workers out."""
    declared, own = [*nfs_job(environment).clients], exports
    failures = {}
    if environment.nfs.server:
        machines, own = list_nas_clients(environment), select_nas_clients(exports, environment)
        declared += machines
        failures = {
            directory: [
                f"expected it closed to the site's machines, found it exported to {client}"
                for client in clients
                if any(admits(client, machine) for machine in machines)
            ]
            for directory, clients in exports.items()
            if directory not in own
        }
    for directory, clients in own.items():
        others = (client.strip() for client in clients if not any(is_subnet(client, one) for one in declared))
        failures[directory] = [f"expected it exported to Kubernetes nodes only, found {client}" for client in others]
    assert_no_failures(failures)


def is_subnet(client: str, other: str) -> bool:
    """Whether an address or network is part of another one; False for host names and wildcards."""
    try:
        return IPv4Network(client.strip()).subnet_of(IPv4Network(other.strip()))
    except ValueError:
        return False


@when("a machine of the database's network asks the NFS server what it exports", target_fixture="connection")
def connect_from_outside(target: Session, file_server: Machine) -> CommandResult:
    """Opens a TCP connection from a machine that shares no network with the file server."""
    environment = target.environment
    outsider = find_outsider(environment, file_server, Role.NDB_DATA, Role.NDB_MANAGEMENT)
    address = environment.nfs.server or environment.address(file_server)
    script = f"timeout 5 bash -c 'exec 3<>/dev/tcp/{address}/2049' && echo answered || echo silence"
    worker = environment.with_role(Role.WORKER)[0]
    result = target.shell.run(worker, script, timeout_s=30).stdout.strip()
    assert result == "answered", f"expected {address} to answer {worker.name}, found {result}"
    return target.shell.run(outsider, script, timeout_s=30)


@then("it gets no answer")
def no_answer(connection: CommandResult) -> None:
    """The connection fails, although the server answers a worker."""
    assert connection.stdout.strip() == "silence", (
        f"expected no connection to the NFS server, found {connection.stdout.strip()}"
    )


@given("the site's files mounted on every worker", target_fixture="mounts")
def mounted(target: Session, file_server: Machine) -> Iterator[Mounts]:
    """A second mount of the export, next to the site's; verified before anything is written."""
    environment, token = target.environment, secrets.token_hex(4)
    workers = environment.with_role(Role.WORKER)
    mounts = Mounts(
        target.shell, workers, f"{PLACE}{token}", f"{FOLDER}{token}", is_on_nas=bool(environment.nfs.server)
    )
    place = (environment.nfs.server and read_place(target.cluster)) or Place.of_file_server(environment)
    source = str(place)

    def mount(machine: Machine) -> None:
        script = f"mkdir -p {mounts.place} && mount -t nfs -o hard,nfsvers={place.version} {source} {mounts.place}"
        result = target.shell.run(machine, script, timeout_s=120)
        assert result.exit_code == 0, f"expected {machine.name} to mount {source}, found {result.stderr.strip()}"
        # If mount succeeds without mounting, all later steps would pass on the local disk.
        actual = target.shell.run(machine, f"findmnt -n -t nfs,nfs4,fuse.nfs -o SOURCE {mounts.place}").stdout.strip()
        assert actual == source, f"expected {source} mounted by NFS on {machine.name}, found {actual or 'another disk'}"

    try:
        in_parallel(workers, mount)
        created = target.shell.run(
            workers[0], mounts.as_writer(f"mkdir -m 777 {mounts.place}/{mounts.folder}"), timeout_s=60
        )
        assert created.exit_code == 0, (
            f"expected {source} to be writable on {workers[0].name}, found {created.stderr.strip()}"
        )
        yield mounts
    finally:
        mounts.clear()


@when("one worker writes a file and closes it", target_fixture="written")
def write_file(mounts: Mounts) -> str:
    """The first worker writes; returns the text."""
    text = secrets.token_hex(2000)
    mounts.run(mounts.machines[0], f"printf %s {text} > shared && sha256sum < shared")
    return text


@then("every worker reads what was written")
def every_worker_reads(mounts: Mounts, written: str) -> None:
    """The writer reads it, too."""
    found = {machine.name: mounts.run(machine, "cat shared") for machine in mounts.machines}
    assert_no_failures(
        {
            name: failure_unless(
                text == written, f"expected the {len(written)} bytes written, found {len(text)} other bytes"
            )
            for name, text in found.items()
        }
    )


@when("one worker writes a file and has it synced")
def write_synced(mounts: Mounts) -> None:
    """The first worker writes 1 MB, which the server's kernel would otherwise keep in memory for half a minute."""
    mounts.run(mounts.machines[0], f"python3 -c {shlex.quote(WRITE_AND_SYNC)} synced")


@then("nothing of that file is left in the server's memory only")
def on_disk(mounts: Mounts, target: Session, file_server: Machine) -> None:
    """Reads the kernel's page counts on the server; before Linux 6.5, the options of the export."""
    if target.environment.nfs.server:
        raise NotApplicable("only a NAS itself knows what is in its memory; set its export to sync")
    export = target.environment.nfs.export
    path = f"{export}/{mounts.folder}/synced"
    pages = target.shell.check(
        file_server, f"python3 -c {shlex.quote(COUNT_UNWRITTEN_PAGES)} {path}", timeout_s=30
    ).strip()
    if pages.isdigit():
        assert pages == "0", f"expected all of an acknowledged file on the disk, found {pages} pages in memory only"
        return
    options = target.shell.run(file_server, "exportfs -v", timeout_s=30).stdout
    if not options.strip():
        raise NotTested(f"the kernel of {file_server.name} does not report unwritten pages ({pages})")
    assert "async" not in options, f"expected {export} exported with sync, found {options.strip()}"


@when("one worker writes files of different owners and modes", target_fixture="file_modes")
def write_owned(mounts: Mounts) -> Mapping[str, str]:
    """Returns the expected `mode uid gid` of each file. On a NAS, all files have the owner of the first one."""
    lines = []
    for name, described in FILE_MODES.items():
        mode, uid, gid = described.split()
        # Errors are ignored here: the next step checks the result.
        lines.append(f"touch {name}; chown {uid}:{gid} {name} || true; chmod {mode} {name} || true")
    mounts.run(mounts.machines[0], "; ".join(lines))
    if not mounts.is_on_nas:
        return FILE_MODES
    owner = mounts.run(mounts.machines[0], "stat -c '%u %g' plain").strip()
    return {name: f"{described.split()[0]} {owner}" for name, described in FILE_MODES.items()}


@then("every worker sees these owners and modes")
def every_worker_sees(mounts: Mounts, file_modes: Mapping[str, str]) -> None:
    """Checks each file on each worker."""
    assert_no_failures({machine.name: check_modes(mounts, machine, file_modes) for machine in mounts.machines})


def check_modes(mounts: Mounts, machine: Machine, file_modes: Mapping[str, str]) -> list[str]:
    """Failures for files whose `mode uid gid` differs on the machine; raises ActionFailed."""
    lines = mounts.run(machine, f"stat -c '%n %a %u %g' {' '.join(file_modes)}").splitlines()
    found = {line.split()[0]: line.split(None, 1)[1] for line in lines}
    return [
        f"expected {name} to be {expected} (mode uid gid), found {found.get(name)}"
        for name, expected in file_modes.items()
        if found.get(name) != expected
    ]
