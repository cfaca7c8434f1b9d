"""Tests with real guests in an isolated network, separate from a running lab; needs Linux, root and Debian's lxc."""

import multiprocessing
import os
import shlex
import signal
import socket
import subprocess
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from ipaddress import IPv4Address, IPv4Interface
from pathlib import Path
from typing import Any

import pytest

from clients.reachability import is_responding
from common.poll import poll
from lab.daemon import namespace, network, resources, sysctl
from lab.daemon.cgroup import Cgroup
from lab.guests.container import LxcDriver
from lab.guests.disk import GuestDisk
from lab.guests.folder import GuestFolder
from lab.mirror import content
from lab.paths import Paths
from lab.pve.driver import DataDisk, DriverError, GuestSpec, GuestStatus, Nic
from provisioning.nodes import facts, installations, texts
from provisioning.nodes.texts import DISK_DEVICE

pytestmark = [pytest.mark.lab, pytest.mark.emulation]
TEMPLATE = 9000
GIB = 2**30


def find_image() -> Path:
    """Return the path in HAPROOF_TEST_IMAGE, or the image of the lab's mirror."""
    if path := os.environ.get("HAPROOF_TEST_IMAGE"):
        return Path(path)
    return next((content.build(print) / "template").glob("*.raw"))


def create_spec(vmid: int) -> GuestSpec:
    host = vmid - 80
    gateway = IPv4Address("172.31.0.1")
    return GuestSpec(
        vmid=vmid,
        name=f"node{vmid}",
        cores=1,
        memory_mib=512,
        nics=(
            Nic(0, "vmbr1", f"02:00:00:00:00:{host:02x}", IPv4Interface(f"172.31.0.{host}/24"), gateway),
            Nic(1, "vmbr2", f"02:00:00:00:01:{host:02x}", IPv4Interface(f"10.20.20.{host}/24")),
        ),
        authorized_keys=("ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJ5wXv8jTgZl2Jc1Dk3Xq0mYvA8Q5m6b1rVq0Zl9u4vJ test",),
    )


class WorkerState:
    """State of the process in the isolated network."""

    driver: LxcDriver


def start_worker(paths: Paths) -> None:
    sysctl.apply(paths.run / "sysctl.json")
    Cgroup(paths.run.name).child("daemon").join(os.getpid())
    (paths.run / "scratch").mkdir()
    namespace.enter_new_namespaces(paths.run / "scratch")
    network.build()
    WorkerState.driver = LxcDriver(paths)


def call_driver(method: str, *arguments: Any) -> Any:
    return getattr(WorkerState.driver, method)(*arguments)


def read_ssh_greeting(address: str) -> bytes:
    """Connect to SSH and return its greeting; empty if there is none."""
    with suppress(OSError), socket.create_connection((address, 22), 0.5) as connection:
        connection.settimeout(0.5)
        return connection.recv(64)
    return b""


def describe_close(address: str, method: str, *arguments: Any) -> str:
    """Open a connection to SSH, call the driver, and return how the guest closed the connection within 2 s."""
    with socket.create_connection((address, 22), 2) as connection:
        connection.recv(64)
        call_driver(method, *arguments)
        connection.settimeout(2)
        try:
            while connection.recv(64):
                pass
        except TimeoutError:
            return "no close"
        except ConnectionResetError:
            return "reset"
        return "closed"


def find_file_system_errors(disk: GuestDisk) -> str:
    """Return the errors of the file system on an unmounted disk."""
    result = subprocess.run(["e2fsck", "-f", "-n", disk.image], capture_output=True, text=True, check=False)
    return result.stdout if result.returncode else ""


@dataclass(frozen=True)
class IsolatedGuests:
    """The guests in their isolated network, controlled by a process in that network."""

    paths: Paths
    pool: ProcessPoolExecutor

    def call_driver(self, method: str, *arguments: Any) -> Any:
        return self.pool.submit(call_driver, method, *arguments).result(120)

    def status(self, vmid: int) -> GuestStatus:
        status = self.call_driver("status", vmid)
        assert isinstance(status, GuestStatus)
        return status

    def run(self, vmid: int, script: str) -> str:
        result = self.call_driver("execute", vmid, ["/bin/sh", "-c", script])
        assert result.exit_code == 0, result
        return str(result.stdout.decode())

    def ssh_responds(self, vmid: int) -> bool:
        return bool(self.pool.submit(read_ssh_greeting, f"172.31.0.{vmid - 80}").result(10))

    def wait_for_ssh(self, vmid: int) -> None:
        poll(f"SSH of {vmid}", lambda: self.ssh_responds(vmid), timeout_s=30, interval_s=0.1)

    def ensure_running(self, vmid: int, **changes: Any) -> None:
        """Start the guest if it does not run."""
        if not (self.paths.state / "guests" / str(vmid)).exists():
            self.call_driver("clone_disk", TEMPLATE, vmid)
        if self.status(vmid).state == "stopped":
            self.call_driver("start", replace(create_spec(vmid), **changes))
            self.wait_for_ssh(vmid)
            self.run(vmid, "sync -f /")  # as a build does: a power cut would empty the host keys


def create_guests(paths: Paths) -> IsolatedGuests:
    paths.run.mkdir(parents=True, exist_ok=True)
    context = multiprocessing.get_context("spawn")
    return IsolatedGuests(
        paths, ProcessPoolExecutor(1, mp_context=context, initializer=start_worker, initargs=(paths,))
    )


@pytest.fixture(scope="module")
def guests(tmp_path_factory: pytest.TempPathFactory) -> Iterator[IsolatedGuests]:
    base = tmp_path_factory.mktemp("lab")
    paths = Paths(base / "state", Path(f"/run/haproof-test-{os.getpid()}"), base / "cache")
    guests = create_guests(paths)
    try:
        guests.call_driver("create_disk", TEMPLATE, find_image())
        yield guests
    finally:
        guests.pool.shutdown()
        resources.remove_leftovers(paths)
        assert not resources.find_resources(paths)


def test_clone_has_its_own_identity(guests: IsolatedGuests) -> None:
    guests.ensure_running(101)
    guests.ensure_running(102)
    assert guests.run(101, "hostname").strip() == "node101"
    identity = "cat /etc/machine-id /etc/ssh/ssh_host_ed25519_key.pub /proc/sys/kernel/random/boot_id"
    first, second = (guests.run(vmid, identity).split() for vmid in (101, 102))
    assert first[0] != second[0]
    assert first[2] != second[2]
    assert first[-1] != second[-1]
    assert guests.run(101, "su debian -c 'sudo -n id -u'").strip() == "0"
    assert guests.run(101, "stat -c '%a %U' ~debian/.ssh ~debian/.ssh/authorized_keys").splitlines() == [
        "700 debian",
        "600 debian",
    ]
    assert {interface.name for interface in guests.call_driver("interfaces", 101)} == {"lo", "ens18", "ens19"}


def test_cloud_init_writes_hosts_at_every_boot_and_locks_apt_at_the_first(guests: IsolatedGuests) -> None:
    """Like Debian's cloud-init with the user data of Proxmox VE."""
    guests.ensure_running(103)
    apt = "apt-get install -o DPkg::Lock::Timeout=0 -o Debug::NoLocking=0 -y less 2>&1 || true"
    assert guests.run(103, "cloud-init status").strip() == "status: running"
    poll("apt locked", lambda: "Could not get lock" in guests.run(103, apt), timeout_s=30, interval_s=0.2)
    guests.run(103, "echo 192.0.2.1 other >> /etc/hosts; mkdir -p /var/lib/cloud; rm /var/lib/cloud/new")
    keys = guests.run(103, "cat /etc/ssh/ssh_host_ed25519_key.pub")

    def restart(**changes: Any) -> tuple[str, str]:
        guests.run(103, "sync -f /")
        guests.call_driver("stop", 103)
        guests.ensure_running(103, **changes)
        return guests.run(103, "cat /etc/hosts"), guests.run(103, "cat /etc/ssh/ssh_host_ed25519_key.pub")

    hosts, keys_after_restart = restart()
    assert hosts.splitlines()[:2] == ["127.0.1.1 node103 node103", "127.0.0.1 localhost"]
    assert "other" not in hosts
    assert keys_after_restart == keys
    guests.run(103, "echo 192.0.2.1 other > /etc/cloud/templates/hosts.debian.tmpl")
    hosts, new_keys = restart(upgrade=False)
    assert hosts == "192.0.2.1 other\n"
    assert new_keys != keys, "a new instance must have new keys"
    guests.run(103, "echo 'ssh_deletekeys: false' > /etc/cloud/cloud.cfg.d/90-x.cfg")
    assert restart(upgrade=True)[1] == new_keys
    guests.call_driver("stop", 103)
    guests.call_driver("delete_disk", 103)


def test_two_guests_have_the_cpu_weight_of_two_login_sessions(guests: IsolatedGuests) -> None:
    guests.ensure_running(101)
    guests.ensure_running(102)
    lab = Cgroup(guests.paths.run.name)
    share, default = (lab.find("cpu.shares"), 1024) if lab.find("cpu.shares") else (lab.find("cpu.weight"), 100)
    if share is None:
        pytest.skip("this computer has no control group for CPU weights")
    assert int(share.read_text()) == 2 * default


def test_guest_has_the_configured_cpu_weight_except_while_it_boots(guests: IsolatedGuests) -> None:
    guests.ensure_running(101)
    guests.call_driver("stop", 101)
    guests.call_driver("start", replace(create_spec(101), cpu_units=400))
    group = Cgroup(guests.paths.run.name).child("101")
    share, default = (group.find("cpu.shares"), 1024) if group.find("cpu.shares") else (group.find("cpu.weight"), 100)
    if share is None:
        pytest.skip("this computer has no control group for CPU weights")

    def wait_for_weight(cpu_units: int) -> None:
        expected = f"{cpu_units * default // 100}\n"
        poll(f"the weight {cpu_units}", lambda: group.read(share.name) == expected, timeout_s=90, interval_s=0.05)

    assert int(share.read_text()) < 4 * default
    wait_for_weight(400)
    guests.call_driver("set_cpu_units", 101, 200)
    wait_for_weight(200)
    old_pid = guests.status(101).pid
    guests.call_driver("execute", 101, ["systemctl", "--no-block", "reboot"])
    poll("a new init process", lambda: guests.status(101).pid not in (old_pid, None), timeout_s=30, interval_s=0.1)
    wait_for_weight(10)
    wait_for_weight(200)
    guests.wait_for_ssh(101)


@pytest.mark.parametrize("resource", ["cpu", "io", "memory"])
def test_guest_sees_its_own_pressure(guests: IsolatedGuests, resource: str) -> None:
    guests.ensure_running(101)
    own = Cgroup(guests.paths.run.name).child("101").find(f"{resource}.pressure")
    if own is None:
        pytest.skip("this computer does not measure the pressure of control groups")
    texts = own.read_text(), guests.run(101, f"su debian -c 'cat /proc/pressure/{resource}'"), own.read_text()
    before_us, inside_us, after_us = (int(text.split()[4].removeprefix("total=")) for text in texts)
    assert before_us <= inside_us <= after_us


def test_command_returns_exit_code_and_output(guests: IsolatedGuests) -> None:
    guests.ensure_running(101)
    result = guests.call_driver("execute", 101, ["sh", "-c", "echo yes; echo no >&2; exit 3"])
    assert (result.exit_code, result.stdout, result.stderr) == (3, b"yes\n", b"no\n")


def test_guest_reaches_only_its_own_networks(guests: IsolatedGuests) -> None:
    guests.call_driver("clone_disk", TEMPLATE, 110)
    cluster_nic = create_spec(110).nics[:1]
    guests.call_driver("start", replace(create_spec(110), nics=cluster_nic))
    guests.ensure_running(101)
    guests.run(110, "ping -c 1 -W 2 172.31.0.21")
    ping = guests.call_driver("execute", 110, ["ping", "-c", "1", "-W", "1", "10.20.20.21"])
    assert ping.exit_code != 0
    guests.call_driver("stop", 110)
    guests.call_driver("delete_disk", 110)


def test_packets_to_the_internet_are_rejected_immediately(guests: IsolatedGuests) -> None:
    guests.ensure_running(101)
    # Send ten packets: by default, the kernel reports an unreachable host only once a second.
    send = "exec 3<>/dev/udp/192.0.2.53/53; echo >&3; read -t 2 -u 3 || test $? -le 128 || echo no response"
    output = guests.run(101, f"bash -c 'for _ in 1 2 3 4 5 6 7 8 9 10; do {send}; done' 2>&1").splitlines()
    assert [line.rpartition(": ")[2] for line in output] == ["No route to host"] * 10


def test_shutdown_closes_connections_and_power_cut_does_not(guests: IsolatedGuests) -> None:
    guests.ensure_running(101)
    assert guests.pool.submit(describe_close, "172.31.0.21", "stop", 101).result(60) == "no close"
    assert guests.status(101).state == "stopped"
    guests.ensure_running(101)
    assert guests.pool.submit(describe_close, "172.31.0.21", "shutdown", 101, 30.0).result(60) == "closed"
    assert guests.status(101).state == "stopped"


def test_power_cut_ends_processes_that_have_a_freezer_of_their_own(guests):
    """Such as the containers of Pods."""
    guests.ensure_running(101)
    create = "cd /sys/fs/cgroup/freezer 2> /dev/null || cd /sys/fs/cgroup; mkdir pod"
    guests.run(101, f"set -e; {create}; sleep 600 > /dev/null 2>&1 & echo $! > pod/cgroup.procs")
    guests.call_driver("stop", 101)
    assert guests.status(101).state == "stopped"


def test_suspended_guest_does_not_respond_until_it_resumes(guests: IsolatedGuests) -> None:
    guests.ensure_running(101)
    count_link_changes = "cat /sys/class/net/ens1[89]/carrier_changes"
    link_changes = guests.run(101, count_link_changes)
    guests.call_driver("suspend", 101)
    assert guests.status(101).state == "paused"
    assert not guests.ssh_responds(101)
    assert not guests.pool.submit(is_responding, "172.31.0.21").result(10)  # as a drill checks a hang
    with pytest.raises(DriverError, match="suspended"):
        guests.call_driver("execute", 101, ["true"])
    guests.call_driver("resume", 101)
    assert guests.ssh_responds(101)
    assert guests.run(101, count_link_changes) == link_changes
    guests.call_driver("suspend", 101)
    guests.call_driver("stop", 101)
    assert guests.status(101).state == "stopped"


def test_frozen_guest_accepts_connections_and_serves_none(guests: IsolatedGuests) -> None:
    guests.ensure_running(101)
    guests.call_driver("freeze", 101)
    assert guests.pool.submit(is_responding, "172.31.0.21").result(10)
    assert not guests.ssh_responds(101)
    guests.call_driver("resume", 101)
    assert guests.ssh_responds(101)


def test_disconnected_nic_stays_disconnected_when_the_guest_reboots(guests: IsolatedGuests) -> None:
    guests.ensure_running(101)
    guests.call_driver("set_link", 101, 1, False)
    old_pid = guests.status(101).pid
    guests.call_driver("execute", 101, ["systemctl", "--no-block", "reboot"])
    poll("a new init process", lambda: guests.status(101).pid not in (old_pid, None), timeout_s=30, interval_s=0.1)
    guests.wait_for_ssh(101)
    assert guests.run(101, "cat /sys/class/net/ens18/carrier /sys/class/net/ens19/carrier").split() == ["1", "0"]
    guests.call_driver("set_link", 101, 1, True)
    assert guests.run(101, "cat /sys/class/net/ens19/carrier").strip() == "1"


def test_guest_that_powers_off_is_stopped(guests: IsolatedGuests) -> None:
    guests.ensure_running(101)
    guests.call_driver("execute", 101, ["systemctl", "--no-block", "poweroff"])
    poll("stopped", lambda: guests.status(101).state == "stopped", timeout_s=30, interval_s=0.1)


def test_files_survive_a_restart_and_are_restored_by_a_rollback(guests: IsolatedGuests) -> None:
    guests.ensure_running(102)
    guests.run(102, "echo one > /srv/file; echo one > /mnt/file; rm /etc/issue; rm -r /etc/skel; mkdir /etc/skel")
    guests.call_driver("snapshot", 102, "s1")
    guests.run(102, "echo two > /srv/file; echo two > /mnt/file; touch /etc/issue")
    guests.call_driver("shutdown", 102, 30.0)
    guests.ensure_running(102)
    assert guests.run(102, "cat /srv/file /mnt/file").split() == ["two", "two"]
    with pytest.raises(DriverError, match="running"):
        guests.call_driver("rollback", 102, "s1")
    guests.call_driver("stop", 102)
    guests.call_driver("rollback", 102, "s1")
    guests.ensure_running(102)
    assert guests.run(102, "cat /srv/file /mnt/file; test ! -e /etc/issue").split() == ["one", "one"]
    # Roll back again: after the first rollback, changes must not reach the snapshot.
    guests.run(102, "sed -i s/Debian/NAIBED/ /usr/lib/os-release; echo one > /srv/file; printf two >> /mnt/file")
    guests.run(102, "rmdir /etc/skel")
    guests.call_driver("stop", 102)
    guests.call_driver("rollback", 102, "s1")
    guests.ensure_running(102)
    output = guests.run(
        102, "cat /srv/file /mnt/file; grep NAIBED /usr/lib/os-release; ls /etc/skel && ls -A /etc/skel"
    )
    assert output.split() == ["one", "one"]
    guests.call_driver("delete_snapshot", 102, "s1")


def test_disk_has_the_configured_size_and_does_not_fill_the_disks_of_others(guests: IsolatedGuests) -> None:
    guests.call_driver("stop", 102)
    guests.ensure_running(102, disk_bytes=2 * GIB)
    command = "findmnt -n -r -o FSTYPE,FSROOT,TARGET -T /var/lib"
    assert guests.run(102, command).split() == ["ext4", "/", "/"]
    assert 1.8 * GIB < int(guests.run(102, "df -B1 --output=size / | tail -n 1")) < 2 * GIB
    guests.ensure_running(101)
    guests.run(102, "head -c 200M /dev/urandom > /srv/large; sync /srv/large")
    disk = GuestFolder(guests.paths.state / "guests" / "102").root_disk
    used_bytes = disk.image.stat().st_blocks * 512
    result = guests.call_driver(
        "execute", 102, ["sh", "-c", "fallocate -l 3G /srv/full; dd if=/dev/zero of=/srv/full bs=1M"]
    )
    assert b"No space left on device" in result.stderr
    guests.run(101, "echo still here > /srv/file; sync /srv/file")
    guests.run(102, "rm /srv/full /srv/large; sync --file-system /srv; fstrim /")
    assert disk.image.stat().st_blocks * 512 < used_bytes - 150 * 2**20
    guests.call_driver("stop", 102)
    guests.ensure_running(102, disk_bytes=3 * GIB)
    assert int(guests.run(102, "df -B1 --output=size / | tail -n 1")) > 2.8 * GIB
    guests.call_driver("shutdown", 102, 30.0)
    assert find_file_system_errors(disk) == ""


def test_snapshot_during_writes_has_a_consistent_file_system(guests: IsolatedGuests) -> None:
    guests.ensure_running(102)
    guests.run(102, "(while :; do date > /srv/a; mv /srv/a /srv/b; sync /srv/b; done) > /dev/null 2>&1 &")
    poll("the first write", lambda: guests.run(102, "cat /srv/b || true"), timeout_s=5, interval_s=0.1)
    guests.call_driver("snapshot", 102, "busy")
    guests.call_driver("stop", 102)
    guests.call_driver("rollback", 102, "busy")
    guests.call_driver("delete_snapshot", 102, "busy")
    guests.ensure_running(102)
    assert guests.run(102, "cat /srv/b")
    guests.call_driver("shutdown", 102, 30.0)
    assert find_file_system_errors(GuestFolder(guests.paths.state / "guests" / "102").root_disk) == ""


def test_guest_formats_data_disks_and_they_survive_a_power_cut(guests: IsolatedGuests) -> None:
    """Uses the script that a build installs."""
    guests.call_driver("stop", 102)
    guests.call_driver("create_data_disk", 102, "disk-1")
    script = texts.render("mount-disks.sh.j2", disks={"/var/log": "scsi2"}, device=DISK_DEVICE)
    start_guest = partial(guests.ensure_running, 102, data_disks=(DataDisk("scsi2", "disk-1", GIB),))
    start_guest()
    guests.run(102, f"cat > /srv/mount-disks <<'END'\n{script}\nEND\nsh /srv/mount-disks")
    assert guests.run(102, "findmnt -n -r -o FSTYPE,FSROOT,TARGET -T /var/log").split() == ["ext4", "/", "/var/log"]
    guests.run(102, "echo one > /var/log/file; sync /var/log/file")
    guests.call_driver("snapshot", 102, "data")
    guests.run(102, "echo two > /var/log/file; sync /var/log/file; echo lost | tee /var/log/unsynced /srv/unsynced")
    guests.call_driver("stop", 102)
    start_guest()
    assert guests.run(102, "sh /srv/mount-disks > /dev/null 2>&1; cat /var/log/file") == "two\n"
    assert guests.run(102, "cat /var/log/unsynced /srv/unsynced || true") == ""
    guests.call_driver("stop", 102)
    guests.call_driver("rollback", 102, "data")
    guests.call_driver("delete_snapshot", 102, "data")
    start_guest()
    assert guests.run(102, "sh /srv/mount-disks > /dev/null 2>&1; cat /var/log/file") == "one\n"
    guests.call_driver("stop", 102)


def test_guest_that_is_stopped_with_the_lab_loses_nothing(guests: IsolatedGuests) -> None:
    guests.ensure_running(101)
    guests.run(101, "echo kept > /srv/kept")
    guests.call_driver("sync_disks", 101)
    guests.call_driver("stop", 101)
    guests.ensure_running(101)
    assert guests.run(101, "cat /srv/kept; grep -r unsafe-io /etc/dpkg/dpkg.cfg.d || true") == "kept\n"


# A source on the guest itself, with `slow`, which depends on `quick`. Each has a script that generates a file.
OFFER_PACKAGES = r"""
    set -e; rm -rf /etc/apt/sources.list.d/* /srv/offer; mkdir -p /srv/offer; cd /srv/offer
    for name in quick slow; do
        mkdir -p $name/DEBIAN
        printf 'Package: %s\nVersion: 1\nArchitecture: all\nMaintainer: none\nDescription: test\n' $name \
            > $name/DEBIAN/control
        printf '#!/bin/sh\necho whole > /srv/%s\n' $name > $name/DEBIAN/postinst; chmod 755 $name/DEBIAN/postinst
    done
    echo 'Depends: quick' >> slow/DEBIAN/control
    echo 'while test -e /run/stall; do sleep 1; done' >> slow/DEBIAN/postinst
    for name in quick slow; do
        dpkg-deb --build $name $name.deb; cat $name/DEBIAN/control >> Packages
        printf 'Filename: ./%s.deb\nSize: %s\nSHA256: %s\n\n' $name $(stat -c %s $name.deb) \
            $(sha256sum < $name.deb | cut -d ' ' -f 1) >> Packages
    done
    echo 'deb [trusted=yes] copy:/srv/offer ./' > /etc/apt/sources.list
"""


def test_installation_that_a_power_cut_interrupts_is_finished(guests: IsolatedGuests) -> None:
    """Uses the hooks and the script of a build. dpkg has recorded `quick` as installed, and its file is lost."""
    guests.ensure_running(104, upgrade=False)
    for path, text in installations.render_files().items():
        guests.run(104, f"printf %s {shlex.quote(text)} > {path}")
    guests.run(104, f"cloud-init status --wait; {OFFER_PACKAGES} apt-get update; touch /run/stall")
    assert guests.run(104, facts.HalfInstalled.command) == ""
    guests.run(104, "apt-get --yes install slow > /dev/null 2>&1 &")
    poll("the script of slow", lambda: bool(guests.run(104, "cat /srv/slow || true")), timeout_s=60, interval_s=0.1)
    guests.call_driver("stop", 104)
    guests.ensure_running(104, upgrade=False)
    assert guests.run(104, "dpkg-query --show --showformat '${db:Status-Status}' quick") == "installed"
    guests.run(104, ": > /srv/quick; apt-mark hold quick")  # in case the disk was synced just then
    assert "packages." in guests.run(104, facts.HalfInstalled.command)
    guests.run(104, installations.render_repair())
    assert guests.run(104, f"cat /srv/quick /srv/slow; {facts.HalfInstalled.command}") == "whole\nwhole\n"
    assert guests.run(104, facts.HeldPackages.command) == "quick\n"
    guests.call_driver("stop", 104)
    guests.call_driver("delete_disk", 104)


def test_guest_cannot_exceed_its_memory(guests: IsolatedGuests) -> None:
    guests.ensure_running(101)
    command = "head -c 700000000 /dev/zero | tail -c 700000000 | wc -c"
    result = guests.call_driver("execute", 101, ["sh", "-c", f"set -o pipefail 2>/dev/null; {command}"])
    assert b"700000000" not in result.stdout
    assert guests.ssh_responds(101)
    guests.call_driver("stop", 101)
    guests.ensure_running(101, memory_mib=2048)
    assert b"700000000" in guests.call_driver("execute", 101, ["sh", "-c", command]).stdout


def test_failed_start_reports_the_cause(guests: IsolatedGuests) -> None:
    guests.call_driver("clone_disk", TEMPLATE, 120)
    invalid_nics = (replace(create_spec(120).nics[0], bridge="vmbr9"),)
    with pytest.raises(DriverError, match=r"guest 120: start failed: .*vmbr9"):
        guests.call_driver("start", replace(create_spec(120), nics=invalid_nics))
    assert guests.status(120).state == "stopped"
    guests.call_driver("delete_disk", 120)


def test_leftovers_of_a_killed_lab_are_removed(tmp_path: Path) -> None:
    old_settings = {name: (sysctl.ROOT / name).read_text() for name in sysctl.MINIMUMS}
    paths = Paths(tmp_path / "state", Path(f"/run/haproof-killed-{os.getpid()}"), tmp_path / "cache")
    guests = create_guests(paths)
    guests.call_driver("create_disk", TEMPLATE, find_image())
    guests.ensure_running(101)
    GuestFolder(paths.state / "guests" / "101").root_disk.image.unlink()
    (pid,) = guests.pool._processes
    os.kill(pid, signal.SIGKILL)
    poll("process exit", lambda: pid not in Cgroup(paths.run.name).members(), timeout_s=5, interval_s=0.05)

    leftovers = resources.find_resources(paths)
    assert leftovers.processes
    assert leftovers.namespaces
    assert leftovers.cgroups
    assert leftovers.loop_devices
    resources.remove_leftovers(paths)
    assert not resources.find_resources(paths)
    assert {name: (sysctl.ROOT / name).read_text() for name in sysctl.MINIMUMS} == old_settings
