"""Parts of the lab without guests: control groups, leftovers, kernel settings, lock, parameters of guests."""

import errno
import importlib
import os
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from ipaddress import IPv4Address, IPv4Interface
from pathlib import Path
from types import ModuleType, SimpleNamespace
from unittest import mock
from unittest.mock import Mock

import pytest
import yaml
from proxmoxer import ProxmoxAPI
from typer.testing import CliRunner

from haproof.commands import lab as commands
from lab import provider
from lab.commands import machines, shell
from lab.daemon import resources, sysctl
from lab.daemon.cgroup import Cgroup, Hierarchy, parse_hierarchies
from lab.daemon.child import Child
from lab.daemon.lock import LabBusyError, Lock, find_running_daemon, is_locked, read_daemon_record
from lab.daemon.supervisor import ensure_ssh_key
from lab.guests.base import BaseDriver, RunningGuest
from lab.guests.boot import render_interfaces, render_lxc_config, render_setup_script
from lab.guests.container import LxcDriver, find_disk_mounts
from lab.guests.folder import GuestFolder
from lab.guests.virtual import configdrive, qemu
from lab.nfs.rpc import Caller
from lab.paths import Paths
from lab.pve.driver import DriverError, GuestSpec, Nic
from provisioning.nodes.texts import DISK_DEVICE
from tests.support.lab_client import SECRET, LabClient
from tests.support.processes import list_children

SPEC = GuestSpec(
    vmid=101,
    name="srvk8s-master01",
    cores=4,
    memory_mib=4096,
    cpu_units=400,
    nics=(
        Nic(0, "vmbr1", "02:00:00:00:00:01", IPv4Interface("172.31.0.21/24"), IPv4Address("172.31.0.1")),
        Nic(1, "vmbr2", "02:00:00:00:00:02"),
    ),
    authorized_keys=("ssh-ed25519 AAAA it's me",),
    nameservers=("172.31.0.1",),
)


@pytest.fixture
def paths(tmp_path: Path) -> Paths:
    return Paths(tmp_path / "state", tmp_path / "haproof-unit-test", tmp_path / "cache")


def test_paths_come_from_environment_variables(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("HAPROOF_LAB_RUN", raising=False)
    monkeypatch.setenv("HAPROOF_LAB_STATE", "/disk/lab")
    monkeypatch.setenv("XDG_CACHE_HOME", "/disk/cache")
    assert Paths.default() == Paths(Path("/disk/lab"), Path("/run/haproof-lab"), Path("/disk/cache/haproof"))


def test_freeze_that_hangs_is_undone_and_repeated(monkeypatch):
    """As when a process waits for the lab's NFS client, which is frozen already."""
    written = []
    state = mock.Mock(write_text=written.append)
    monkeypatch.setattr(Cgroup, "find", lambda *_: state)
    monkeypatch.setattr(Cgroup, "is_frozen", lambda _: len(written) == 3)
    Cgroup("guest").freeze(True)
    assert written == ["FROZEN", "THAWED", "FROZEN"]


def test_parse_hierarchies_reads_cgroup_v1_and_v2() -> None:
    text = (
        "proc /proc proc rw 0 0\n"
        "cgroup /sys/fs/cgroup/cpu,cpuacct cgroup rw,nosuid,cpu,cpuacct 0 0\n"
        "cgroup /sys/fs/cgroup/systemd cgroup rw,xattr,name=systemd 0 0\n"
        "cgroup2 /sys/fs/cgroup/unified cgroup2 rw,nsdelegate 0 0\n"
    )
    assert parse_hierarchies(text) == (
        Hierarchy(Path("/sys/fs/cgroup/cpu,cpuacct"), frozenset({"cpu", "cpuacct"})),
        Hierarchy(Path("/sys/fs/cgroup/systemd"), frozenset({"name=systemd"})),
        Hierarchy(Path("/sys/fs/cgroup/unified"), frozenset()),
    )


@pytest.mark.parametrize(
    ("file", "initial", "expected"), [("cpu.shares", "1024", "11264"), ("cpu.weight", "100", "1100")]
)
def test_cpu_weight_is_converted_for_each_cgroup_version(
    file: str, initial: str, expected: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("lab.daemon.cgroup.list_hierarchies", lambda: (Hierarchy(tmp_path, frozenset()),))
    group = Cgroup("haproof-x")
    group.set_cpu_weight(200)  # does nothing while the group has no file for the weight
    (tmp_path / group.name).mkdir()
    group.set_cpu_weight(200)
    share = tmp_path / group.name / file
    share.write_text(initial)
    group.set_cpu_weight(1100)
    assert share.read_text() == expected


def test_cgroup_that_disappears_during_a_read_is_ignored(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """For example during a reboot: a status request once failed with FileNotFoundError."""
    monkeypatch.setattr("lab.daemon.cgroup.list_hierarchies", lambda: (Hierarchy(tmp_path, frozenset()),))
    group = Cgroup("haproof-x")
    (tmp_path / group.name).mkdir()
    events = tmp_path / group.name / "cgroup.events"
    events.write_text("populated 1\nfrozen 1\n")
    assert group.is_frozen()
    monkeypatch.setattr(Cgroup, "find", lambda self, name: tmp_path / "gone" / name)
    assert group.read("cgroup.events") is None
    assert not group.is_frozen()


def test_find_mounts_lists_only_mounts_below_the_path_innermost_first() -> None:
    text = (
        "22 1 0:1 / / rw - ext4 /dev/vda rw\n"
        "30 22 7:0 / /run/haproof-lab/roots/101 rw - ext4 /dev/loop0 rw\n"
        "31 30 0:3 / /run/haproof-lab/roots/101/a\\040b rw - tmpfs tmpfs rw\n"
        "32 22 0:4 / /run/haproof-lab-other rw - tmpfs tmpfs rw\n"
    )
    mounts = resources.find_mounts(text, (Path("/run/haproof-lab"),))
    assert mounts == ["/run/haproof-lab/roots/101/a b", "/run/haproof-lab/roots/101"]


def test_find_loop_devices_includes_deleted_images() -> None:
    loops = {"loop0": "/var/lib/haproof-lab/guests/1/disk.raw (deleted)", "loop1": "/home/me/other.raw"}
    assert resources.find_loop_devices(loops, (Path("/var/lib/haproof-lab"),)) == ["loop0"]


def test_unused_lab_has_no_leftovers(paths: Paths) -> None:
    assert not resources.find_resources(paths)
    assert str(resources.remove_leftovers(paths)) == "nothing"
    assert not Cgroup(paths.run.name).members()


@pytest.mark.parametrize(
    ("current", "cores", "changes"),
    [
        ({"fs/inotify/max_user_instances": 128}, 2, {"fs/inotify/max_user_instances": 8192}),
        ({"fs/inotify/max_user_instances": 9000}, 2, {}),
        ({"net/netfilter/nf_conntrack_max": 262144}, 2, {"net/netfilter/nf_conntrack_max": 131072}),
        ({"net/netfilter/nf_conntrack_max": 262144}, 8, {}),
        ({"kernel/panic": 0}, 2, {}),
        ({}, 2, {}),
    ],
)
def test_plan_changes_returns_only_necessary_kernel_settings(
    current: dict[str, int], cores: int, changes: dict[str, int]
) -> None:
    assert sysctl.plan_changes(current, cores) == changes


@pytest.mark.parametrize("order", [("first", "second"), ("second", "first")])
def test_kernel_settings_stay_until_the_last_lab_stops(order, tmp_path, monkeypatch):
    monkeypatch.setattr(sysctl, "ROOT", tmp_path / "sys")
    setting = sysctl.ROOT / sysctl.CONNTRACK_MAX
    setting.parent.mkdir(parents=True)
    setting.write_text("7")
    for name in ("first", "second"):
        (tmp_path / name).mkdir()
        sysctl.apply(tmp_path / name / "sysctl.json")
    needed, values = setting.read_text(), []
    for name in order:
        sysctl.restore(tmp_path / name / "sysctl.json")
        values.append(setting.read_text())
    assert needed != "7"
    assert values == [needed, "7"]


def test_lock_names_its_process_and_ends_with_it(paths: Paths, tmp_path: Path) -> None:
    lock = Lock(paths, tmp_path)
    lock.announce()
    daemon = find_running_daemon(paths)
    assert daemon is not None
    assert (daemon.pid, daemon.folder) == (os.getpid(), str(tmp_path))
    with pytest.raises(LabBusyError, match=f"process {os.getpid()}, started from {tmp_path}"):
        Lock(paths, tmp_path)
    lock.release()
    assert find_running_daemon(paths) is None

    program = (
        "import os, pathlib, signal; from lab.daemon.lock import Lock; from lab.paths import Paths; "
        f"p = pathlib.Path({str(paths.state)!r}); "
        f"Lock(Paths(p, pathlib.Path({str(paths.run)!r}), p), p).announce(); os.kill(os.getpid(), signal.SIGKILL)"
    )
    subprocess.run([sys.executable, "-c", program], check=False)
    assert not is_locked(paths)
    killed = read_daemon_record(paths)
    assert killed is not None
    lock = Lock(paths, tmp_path)
    assert lock.previous == killed
    assert find_running_daemon(paths) is None, "the killed process is reported as the running daemon"
    lock.announce()
    assert find_running_daemon(paths) == lock.daemon


def test_interfaces_file_contains_addresses_but_no_auto_lines() -> None:
    text = render_interfaces(SPEC.nics)
    assert "iface ens18 inet static\n    address 172.31.0.21/24\n    gateway 172.31.0.1\n" in text
    assert "iface ens19 inet manual\n" in text
    assert "auto ens" not in text


@pytest.mark.parametrize("first_boot", [True, False])
def test_setup_script_is_valid_and_quotes_its_values(first_boot: bool) -> None:
    script = render_setup_script(SPEC, first_boot=first_boot)
    subprocess.run(["/bin/sh", "-n"], input=script, text=True, check=True)
    assert """'ssh-ed25519 AAAA it'"'"'s me\n'""" in script
    assert ("rm -f /var/lib/dbus/machine-id" in script) is first_boot


def test_lxc_config_contains_limits_nics_disks_and_all_capabilities(tmp_path: Path) -> None:
    text = render_lxc_config(
        SPEC,
        GuestFolder(tmp_path),
        tmp_path / "root",
        cgroup=Cgroup("haproof-x"),
        lxcfs=None,
        host_cores=8,
        devices={"scsi2": Path("/dev/loop7")},
    )
    name = f"{DISK_DEVICE}scsi2".removeprefix("/")
    assert f"lxc.mount.entry = /dev/loop7 {name} none bind,create=file 0 0" in text.splitlines()
    settings = dict(line.split(" = ", 1) for line in text.splitlines() if " = " in line)
    assert "lxc.cap.drop =" in text.splitlines()
    assert settings["lxc.cgroup.dir.container"] == "haproof-x/101"
    assert str(4096 * 2**20) in (
        settings.get("lxc.cgroup.memory.limit_in_bytes"),
        settings.get("lxc.cgroup2.memory.max"),
    )
    assert ("lxc.cgroup.cpu.shares", "204") in settings.items() or settings["lxc.cgroup2.cpu.weight"] == "20"
    assert settings["lxc.net.0.veth.pair"] == "v101i0"
    assert settings["lxc.net.0.ipv4.gateway"] == "172.31.0.1"
    assert settings["lxc.net.1.name"] == "ens19"
    assert "lxc.net.1.ipv4.address" not in settings


def test_configuration_drive_matches_that_of_proxmox_ve() -> None:
    user = yaml.safe_load(configdrive.render_user_data(SPEC))
    assert (user["fqdn"], user["manage_etc_hosts"], user["package_upgrade"]) == ("srvk8s-master01", True, True)
    assert "package_upgrade" not in configdrive.render_user_data(replace(SPEC, upgrade=False))
    first, second, nameservers = yaml.safe_load(configdrive.render_network_config(SPEC))["config"]
    assert first["subnets"] == [
        {"type": "static", "address": "172.31.0.21", "netmask": "255.255.255.0", "gateway": "172.31.0.1"}
    ]
    assert (second["name"], second["subnets"]) == ("eth1", [])
    assert nameservers["address"] == ["172.31.0.1"]
    # cloud-init gets a new instance ID after any change.
    ids = {configdrive.render_meta_data(spec) for spec in (SPEC, SPEC, replace(SPEC, nameservers=("172.31.0.2",)))}
    assert len(ids) == 2


@pytest.mark.parametrize(("accelerator", "option"), [("kvm", "kvm"), ("tcg", "tcg,thread=single")])
def test_emulated_processors_share_one_thread(tmp_path: Path, accelerator: str, option: str) -> None:
    """With a thread for each, Debian 13's kernel can panic while it boots."""
    argv = qemu.render_command(SPEC, GuestFolder(tmp_path), tmp_path, accelerator)
    assert argv[argv.index("-accel") + 1] == option


def test_driver_copies_rolls_back_and_deletes_disks(paths: Paths, tmp_path: Path) -> None:
    image = tmp_path / "image.raw"
    image.write_bytes(b"x" * 4096)
    driver = LxcDriver(paths)
    driver.create_disk(9000, image)
    template, clone = (GuestFolder(paths.state / "guests" / vmid).root_disk.image for vmid in ("9000", "101"))
    template.write_text("before")
    driver.clone_disk(9000, 101)
    template.write_text("after")
    assert clone.read_text() == "before"

    driver.snapshot(101, "s1")
    clone.write_text("changed")
    with pytest.raises(DriverError, match="exists already"):
        driver.snapshot(101, "s1")
    driver.rollback(101, "s1")
    assert clone.read_text() == "before"
    clone.write_text("changed again")
    driver.rollback(101, "s1")
    assert clone.read_text() == "before"
    driver.delete_snapshot(101, "s1")
    with pytest.raises(DriverError, match="no snapshot s1"):
        driver.rollback(101, "s1")

    with pytest.raises(DriverError, match="has a disk already"):
        driver.clone_disk(9000, 101)
    with pytest.raises(DriverError, match="has no disk"):
        driver.clone_disk(42, 43)
    driver.delete_disk(101)
    driver.delete_disk(9000)
    assert image.read_bytes() == b"x" * 4096
    assert not list((paths.state / "guests").iterdir())


def test_data_disks_are_copied_and_rolled_back_with_the_root_disk(paths: Paths, tmp_path: Path) -> None:
    image = tmp_path / "image.raw"
    image.write_bytes(b"x" * 4096)
    driver = LxcDriver(paths)
    driver.create_disk(101, image)
    driver.create_data_disk(101, "disk-1")
    data_disk = GuestFolder(paths.state / "guests/101").data_disk("disk-1").image
    data_disk.write_text("before")
    driver.snapshot(101, "s1")
    data_disk.write_text("changed")
    driver.clone_disk(101, 102)
    assert GuestFolder(paths.state / "guests/102").data_disk("disk-1").image.read_text() == "changed"
    driver.rollback(101, "s1")
    assert data_disk.read_text() == "before"
    driver.delete_snapshot(101, "s1")
    assert not list((paths.state / "guests/101/snapshots").iterdir())
    driver.create_data_disk(101, "disk-1")
    assert data_disk.read_bytes() == b"", "a new disk contains data of a removed one"


def test_find_disk_mounts_returns_the_first_mount_of_each_disk() -> None:
    text = (
        "22 1 7:0 / / rw - ext4 /dev/loop0 rw\n"
        "30 22 7:1 / /var/log rw shared:1 - ext4 /dev/disk/by-id/scsi2 rw\n"
        "31 22 7:1 /pods /var/lib/kubelet/pods/x rw - ext4 /dev/disk/by-id/scsi2 rw\n"
        "32 22 0:4 / /run rw - tmpfs tmpfs rw\n"
    )
    assert find_disk_mounts(text) == ["/", "/var/log"]
    assert find_disk_mounts("71 63 254:0 /run/lab/pressure /proc/pressure ro,relatime - ext4 /dev/vda rw") == []


def test_stopped_guest_rejects_commands(paths: Paths) -> None:
    driver = LxcDriver(paths)
    driver.stop(101)
    driver.shutdown(101, 1)
    assert driver.status(101).state == "stopped"
    with pytest.raises(DriverError, match="it is not running"):
        driver.execute(101, ["true"])


class ProcessDriver(BaseDriver):
    """Each guest is a `sleep`. Like a guest that is still booting, it ignores the first request to shut down."""

    requests = 0

    def start(self, vmid: int, cleanup: ExitStack) -> None:
        process = subprocess.Popen(["sleep", "60"])
        self._watch(RunningGuest(GuestSpec(vmid, "guest", 1, 512), process, cleanup))

    def _kill(self, guest: RunningGuest) -> None:
        guest.process.kill()

    def _request_shutdown(self, guest: RunningGuest) -> None:
        self.requests += 1
        if self.requests == 2:
            guest.process.terminate()

    def _set_suspended(self, guest: RunningGuest, suspended: bool) -> None:
        guest.process.send_signal(signal.SIGSTOP if suspended else signal.SIGCONT)

    def _find_pid(self, guest: RunningGuest) -> int:
        return guest.process.pid

    def _sync_disks(self, vmid: int) -> None: ...


def test_guest_is_cleaned_up_before_its_status_is_stopped(paths: Paths, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lab.guests.base.SHUTDOWN_RETRY_S", 0.2)
    driver, cleaned_up = ProcessDriver(paths), threading.Event()
    for stop in (partial(driver.stop, 101), partial(driver.shutdown, 101, 30)):
        cleaned_up.clear()
        cleanup = ExitStack()
        cleanup.callback(cleaned_up.set)
        driver.start(101, cleanup)
        driver.suspend(101)
        assert (driver.status(101).state, driver.running()) == ("paused", (101,))
        driver.resume(101)
        assert driver.status(101).state == "running"
        assert not cleaned_up.is_set()
        stop()
        assert cleaned_up.is_set()
        assert (driver.status(101).state, driver.running()) == ("stopped", ())


def test_guest_that_ignores_a_shutdown_keeps_running(paths: Paths) -> None:
    driver = ProcessDriver(paths)
    driver.start(101, ExitStack())
    try:
        with pytest.raises(DriverError, match=r"guest 101: shutdown failed: .* still running"):
            driver.shutdown(101, 0.1)
        assert driver.status(101).state == "running"
    finally:
        driver.stop(101)


def test_ssh_key_is_created_once_and_private(tmp_path: Path) -> None:
    key = tmp_path / "id_ed25519"
    ensure_ssh_key(key)
    content = key.read_bytes()
    assert key.stat().st_mode & 0o777 == 0o600
    assert (tmp_path / "id_ed25519.pub").read_text().startswith("ssh-ed25519 ")
    ensure_ssh_key(key)
    assert key.read_bytes() == content


@pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="needs root on Linux to set a realtime policy")
@pytest.mark.parametrize("realtime", [True, False])
def test_only_a_realtime_child_has_a_realtime_scheduling_policy(realtime: bool) -> None:
    before = set(list_children(os.getpid()))
    child = Child("test", ["sleep", "60"], realtime=realtime)
    child.start()
    try:
        (pid,) = set(list_children(os.getpid())) - before
        assert os.sched_getscheduler(pid) == (os.SCHED_RR if realtime else os.sched_getscheduler(0))
    finally:
        child.stop()


@pytest.fixture
def lab(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LabClient]:
    """A lab for `commands`, with running machines of the same name, as two sites have them."""
    client = LabClient(tmp_path)
    client.make_template()
    for vmid in (101, 102):
        client.make_vm(vmid, start=True, name="worker")
    with client.served() as (port, authority):
        secret = {"user": "root@pam", "token_name": "haproof", "token_value": SECRET}
        api = ProxmoxAPI("127.0.0.1", port=port, verify_ssl=str(authority), **secret)
        monkeypatch.setattr(machines, "require_daemon", lambda: None)
        monkeypatch.setattr(machines, "_request_of_nas", lambda *_: None)
        for module in ("daemon", "machines", "status"):
            monkeypatch.setattr(f"lab.commands.{module}.has_cluster", lambda _: False)
            monkeypatch.setattr(f"lab.commands.{module}.connect_to_api", lambda _: api)
        yield client


def test_snapshot_and_rollback_wait_for_machines_of_the_same_name(lab: LabClient) -> None:
    for command, operation in (("snapshot", "snapshot"), ("rollback", "rollback")):
        result = CliRunner().invoke(commands.app, [command, "first"])
        assert result.exit_code == 0, result.output
        assert {vmid for name, vmid in lab.driver.calls if name == operation} == {101, 102}
        assert lab.driver.states == {101: "running", 102: "running"}
    lab.driver.failures["snapshot"] = "no space"
    output = CliRunner().invoke(commands.app, ["snapshot", "second"]).output
    assert output == "lab: worker: guest 101: snapshot: no space; worker: guest 102: snapshot: no space\n"


@pytest.mark.slow
def test_interrupted_snapshot_leaves_no_machine_suspended(lab: LabClient, monkeypatch: pytest.MonkeyPatch) -> None:
    """At the Ctrl-C, snapshots are being taken, and one machine has lost its power."""
    get_finished_task = machines._get_finished_task

    def interrupt(api: object, upid: str) -> object:
        if ":qmsnapshot:" not in upid:
            return get_finished_task(api, upid)
        lab.driver.states[101] = "stopped"
        threading.Timer(1, gate.close).start()
        raise KeyboardInterrupt

    monkeypatch.setattr(machines, "_get_finished_task", interrupt)
    with ExitStack() as gate:
        gate.enter_context(lab.driver.held("snapshot"))
        result = CliRunner().invoke(commands.app, ["snapshot", "first"])
    assert "VM 101 not running" in result.output
    assert lab.driver.states == {101: "stopped", 102: "running"}


def test_invalid_snapshot_name_suspends_no_machine(lab: LabClient) -> None:
    result = CliRunner().invoke(commands.app, ["snapshot", "2026-01-02"])
    assert result.output.startswith("lab: invalid snapshot name 2026-01-02: ")
    assert not {"suspend", "snapshot"} & {name for name, _ in lab.driver.calls}


def test_task_that_does_not_end_is_reported(lab: LabClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machines, "TASK_TIMEOUT_S", 0.1)
    with lab.driver.held("suspend"):
        result = CliRunner().invoke(commands.app, ["qm", "suspend", "101"])
    assert result.output == "lab: suspend 101: task: timed out after 0 s; last seen: running\n"


def test_rollback_to_the_current_state_changes_nothing(lab: LabClient) -> None:
    result = CliRunner().invoke(commands.app, ["rollback", "current"])
    assert result.output == "lab: worker, worker: no snapshot current; nothing was changed\n"
    assert lab.driver.states == {101: "running", 102: "running"}


def test_kubectl_uses_the_next_machine_when_one_is_suspended(monkeypatch: pytest.MonkeyPatch) -> None:
    def run(argv: list[str], *, timeout: float, **_: object) -> SimpleNamespace:
        if argv[0] == "101":
            raise subprocess.TimeoutExpired(argv, timeout)
        return SimpleNamespace(returncode=0)

    chosen: list[int] = []
    monkeypatch.setattr(sys, "argv", ["lab", "kubectl", "get", "nodes"])
    monkeypatch.setattr(subprocess, "run", run)
    monkeypatch.setattr(shell, "require_daemon", lambda: None)
    monkeypatch.setattr(shell, "list_running_guests", lambda _: {101: "master01", 102: "master02"})
    monkeypatch.setattr(shell, "_build_command", lambda _daemon, _paths, vmid, _argv: [str(vmid)])
    monkeypatch.setattr(shell, "_execute_on_machine", lambda _daemon, _paths, vmid, _argv: chosen.append(vmid))
    result = CliRunner().invoke(commands.app, ["kubectl", "get", "nodes"])
    assert chosen == [102], result.output


def test_status_shows_which_machines_are_suspended(lab: LabClient, monkeypatch: pytest.MonkeyPatch) -> None:
    daemon = SimpleNamespace(pid=1, started="today", folder="/checkout")
    monkeypatch.setattr("lab.commands.status.find_running_daemon", lambda _: daemon)
    monkeypatch.setattr(resources, "find_resources", lambda _: "no resources")
    lab.driver.states[101] = "paused"
    output = CliRunner().invoke(commands.app, ["status"]).output
    assert re.findall("paused|running", output) == ["paused", "running"]


def test_doctor_does_not_count_what_the_running_lab_uses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lab.commands.doctor.find_running_daemon", lambda _: SimpleNamespace(pid=1))
    monkeypatch.setattr(provider, "find_problems", lambda _: ["1000 MiB of memory are free"])
    result = CliRunner().invoke(commands.app, ["doctor"])
    assert (result.exit_code, result.stdout) == (0, "the lab is up: this computer can run it\n")


@pytest.mark.parametrize("sync", [False, True])
def test_nfs_client_reports_a_full_disk_like_linux(monkeypatch: pytest.MonkeyPatch, sync: bool) -> None:
    """At the close of the file, or at the write if the mount has the option `sync`."""
    fusepy = ModuleType("fusepy")  # a package of Debian, which only the lab's machines have
    fusepy.Operations = object  # type: ignore[attr-defined]
    monkeypatch.setitem(sys.modules, "fusepy", fusepy)
    filesystem = importlib.import_module("lab.nfs.filesystem")
    server = Mock(write=Mock(side_effect=OSError(errno.ENOSPC, "full")), commit=Mock(return_value=b""))
    files, fi = filesystem.FileSystem(server, sync=sync), SimpleNamespace(fh=1, flags=0)
    files._open[1] = filesystem.OpenFile(b"handle", Caller(33, 33))
    if sync:
        with pytest.raises(OSError, match="full"):
            files.write(None, b"data", 0, fi)
    else:
        assert files.write(None, b"data", 0, fi) == 4
        with pytest.raises(OSError, match="full"):
            files.flush(None, fi)
    files.flush(None, fi)
