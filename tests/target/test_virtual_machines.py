"""The file server and an NFS client as virtual machines with Debian 13, both with the kernel's NFS.

`make vm` runs these tests in a separate lab. The build is the usual one, but for two machines only. Without KVM, each
boot takes a minute or more.
"""

import json
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import pytest
from rich.console import Console

from chaos.faults.kinds import KINDS, FaultTarget
from clients.ssh import Unreachable
from common.poll import NotYet, poll
from environments.load import find_environment
from environments.model import Machine
from environments.roles import Role
from lab.guests.virtual import qemu
from lab.paths import Paths
from provisioning.actions.machines import (
    MachineContext,
    MachinesCloned,
    MachinesConfigured,
    MachinesReachable,
    MachinesRunning,
    TemplateMade,
)
from provisioning.actions.preparation import NodesPrepared
from provisioning.actions.site import MOUNT_OPTIONS
from provisioning.build import run_actions
from provisioning.report import ProgressPrinter
from provisioning.session import Session, open_session
from provisioning.target.survey import Survey
from tests.support.live_lab import create_api_client, run_module

pytestmark = [pytest.mark.lab, pytest.mark.vm]
HOST = "pve"
MOUNTED = "/mnt/files"
ACKNOWLEDGED = "/var/tmp/acknowledged"
# Appends numbers to a file on the server, and records each on the client's disk when the server has acknowledged it.
WRITER = f"""\
import os, time
def append(path, number):
    with open(path, "a") as file:
        file.write(f"{{number}}\\n")
        file.flush()
        os.fsync(file.fileno())
while True:
    number = time.time_ns()
    append("{MOUNTED}/written", number)
    append("{ACKNOWLEDGED}", number)
    time.sleep(0.1)
"""
# As with a Pod: the mount is not in fstab and is tried until it works, and its user has a mount namespace.
WRITER_UNIT = """\
[Unit]
StartLimitIntervalSec=0

[Service]
ExecStartPre=/bin/sh -c 'mountpoint -q {mounted} || mount -t nfs -o {options} {source} {mounted}'
ExecStart=/usr/bin/unshare --mount --propagation slave /usr/bin/python3 /usr/local/bin/writer
Restart=always
RestartSec=10

[Install]
WantedBy=multi-user.target
"""
VARIANT = """\
name = "vm"
extends = ["supported.toml"]
without = ["backup"]  # installing its packages would take minutes

[hypervisor]  # only a host of a cluster has a plug
provider_options = { hosts = "3", virtual_machines = "srv-nfs01 srvk8s-worker01" }
api_url = "https://172.31.9.11:8006"

[[machines]]
name = "srvk8s-worker01"
cpu_units = 400  # as the file server: both boot and install packages at the same time
"""
LOOKUP_OPTION = "lookupcache=positive"
# Looks for a missing file at one mount, and then creates it through another, which has its own cache.
LOOK_FOR_PLUGIN = f"""\
import json, os, re, time
def count_lookups():
    return int(re.search(r"on /mnt/replica .*?LOOKUP: (\\d+)", open("/proc/self/mountstats").read(), re.DOTALL)[1])
path, before, started = "/mnt/replica/plugins/new.php", count_lookups(), time.monotonic()
assert not any(os.path.exists(path) for _ in range(200))
each_ms, requests = (time.monotonic() - started) * 1000 / 200, count_lookups() - before
open("{MOUNTED}/plugins/new.php", "w").close()
created, is_seen = time.monotonic(), os.path.exists(path)
while not os.path.exists(path):
    time.sleep(0.5)
print(json.dumps([requests, each_ms, is_seen, time.monotonic() - created]))
"""
FAULT_S = 20
RECOVERY_TIMEOUT_S = 420  # a boot without KVM, and the server's grace period of 90 s


@dataclass(frozen=True)
class Files:
    """The file server, and a client that writes to it continuously."""

    env: Path
    session: Session
    server: Machine
    client: Machine

    @property
    def export(self) -> str:
        return self.session.environment.nfs.export

    def on_server(self, script: str) -> str:
        return self.session.shell.check(self.server, script, timeout_s=120)

    def on_client(self, script: str) -> str:
        return self.session.shell.check(self.client, script, timeout_s=1200)

    def count_acknowledged(self) -> int:
        return int(self.on_client(f"wc -l < {ACKNOWLEDGED}"))

    def wait_for_writes(self, timeout_s: float) -> None:
        """Wait until the server acknowledges five new writes.

        With one login: without KVM, each takes seconds, and SSH can time out while the other machine boots.
        """
        output = self.on_client(f"timeout {timeout_s} tail -n 0 -F {ACKNOWLEDGED} | head -n 5")
        assert len(output.split()) == 5, f"acknowledged within {timeout_s} s: {output.split()}"

    def switch_host_off_and_on(self) -> None:
        """Pull the host's plug, put it back, and wait until both machines have booted by themselves."""
        for power in ("off", "on"):
            assert run_module("lab", "host", power, HOST) == 0
        for machine in (self.server, self.client):
            self.session.shell.wait(machine, RECOVERY_TIMEOUT_S)

    def read_boot_ids(self) -> set[str]:
        return {run("cat /proc/sys/kernel/random/boot_id") for run in (self.on_server, self.on_client)}

    def stop_guests(self) -> dict[Machine, tuple[int, bool]]:
        """Let the host stop its guests as before its reboot. Returns the seconds of each, and whether it was killed.

        One at a time: in a whole target, others have ids between those of the file server and the workers.
        """
        host = create_api_client(self.env).nodes(HOST)
        self.session.hypervisor.wait(host.stopall.post(**{"max-workers": 1}), timeout_s=RECOVERY_TIMEOUT_S)
        stops = {}
        for machine in (self.server, self.client):
            task = next(task for task in host.tasks.get(vmid=machine.vmid) if task["type"] == "qmshutdown")
            log = str(host.tasks(task["upid"]).log.get())
            stops[machine] = task["endtime"] - task["starttime"], "terminating now" in log
        return stops

    def find_lost(self) -> set[str]:
        """Return the acknowledged numbers that are missing on the server."""
        acknowledged = self.on_client(f"cat {ACKNOWLEDGED}").split()
        assert acknowledged
        return set(acknowledged) - set(self.on_server(f"cat {self.export}/written").split())


def write_environment(folder: Path) -> Path:
    """Write a variant of `supported` with the secrets of this lab, and return its path."""
    for name in ("lab", "supported"):
        text = find_environment(name).read_text().replace("/var/lib/haproof-lab", str(Paths.default().state))
        (folder / f"{name}.toml").write_text(text.replace('extends = ["lab"', 'extends = ["lab.toml"'))
    (folder / "vm.toml").write_text(VARIANT)
    return folder / "vm.toml"


@pytest.fixture(scope="module", autouse=True)
def own_state():
    """The default lab's target has the same addresses, and other host keys."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_STATE_HOME", str(Paths.default().state / "runner"))
        yield


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> Files:
    """Build both machines with the actions of a build, mount the export as the site's Pods do, and start writing."""
    if problem := qemu.find_problem():
        pytest.fail(problem)
    env = write_environment(tmp_path_factory.mktemp("environment"))
    session = open_session(str(env))
    environment = session.environment
    (server,), client = environment.with_role(Role.NFS), environment.with_role(Role.WORKER)[0]
    survey = Survey(environment, session.hypervisor, session.shell, frozenset())
    progress = ProgressPrinter(Console(stderr=True))
    for machine in (server, client):  # simultaneous boots would take twice as long
        context = MachineContext(environment, (machine,), session.hypervisor, session.shell)
        actions = (TemplateMade, MachinesCloned, MachinesConfigured, MachinesRunning)
        run_actions([action(context) for action in actions], progress)
        session.shell.wait(machine, RECOVERY_TIMEOUT_S)  # the build's own timeout is enough only with KVM
        run_actions([MachinesReachable(context)], progress)
    nfs_files = Files(env, session, server, client)
    install = "apt-get update && apt-get install -y --no-install-recommends nfs-common"
    with ThreadPoolExecutor(1) as pool:  # without KVM, installing packages takes minutes
        installation = pool.submit(nfs_files.on_client, f"command -v mount.nfs || ({install})")
        run_actions([NodesPrepared(survey, (server,))], progress)
        installation.result()
    source = f"{environment.address_from(client, server)}:{nfs_files.export}"
    unit = WRITER_UNIT.format(mounted=MOUNTED, options=",".join(MOUNT_OPTIONS), source=source)
    session.shell.check(client, "cat > /usr/local/bin/writer", stdin=WRITER)
    session.shell.check(client, "cat > /etc/systemd/system/writer.service", stdin=unit)
    nfs_files.on_client(f"mkdir -p {MOUNTED} && systemctl enable --now writer && sync")
    nfs_files.wait_for_writes(60)
    return nfs_files


def test_machines_are_as_from_cloud_image_of_debian_13(files: Files) -> None:
    for run in (files.on_server, files.on_client):
        release, kernel, network = run("cat /etc/debian_version; uname -r; networkctl status eth0").split("\n", 2)
        assert release.startswith("13.")
        assert kernel.endswith("deb13-cloud-amd64")
        assert "10-netplan-eth0.network" in network


def test_server_and_client_use_kernel_nfs(files: Files) -> None:
    assert files.on_server("cat /proc/fs/nfsd/threads").strip() != "0"
    assert "nfs " in files.on_client(f"findmnt -n -o FSTYPE,SOURCE {MOUNTED}")


@pytest.mark.parametrize("has_option", [True, False], ids=[LOOKUP_OPTION, "without"])
def test_new_plugin_is_seen_at_once_only_if_missing_files_are_not_cached(files, has_option, say):
    """Also shows what the option costs. Linux caches a folder's names for at least 30 s."""
    options = ",".join(option for option in MOUNT_OPTIONS if has_option or option != LOOKUP_OPTION)
    files.on_server(f"mkdir -m 777 {files.export}/plugins")
    source = f"$(findmnt -n -o SOURCE {MOUNTED})"
    files.on_client(f"mkdir -p /mnt/replica && mount -t nfs -o nosharecache,{options} {source} /mnt/replica")
    try:
        output = files.session.shell.check(files.client, "python3 -", stdin=LOOK_FOR_PLUGIN, timeout_s=300)
    finally:
        files.on_client("umount /mnt/replica")
        files.on_server(f"rm -r {files.export}/plugins")
    requests, each_ms, is_seen, seen_s = json.loads(output)
    say(f"{options}: {requests} requests for 200 looks, {each_ms:.2f} ms each; new file seen after {seen_s:.1f} s")
    assert (requests >= 200, is_seen) == (has_option, has_option)


@pytest.mark.parametrize("fault", ["power cut", "network down", "hang", "reboot"])
def test_acknowledged_writes_survive_fault_and_mount_recovers(files: Files, fault: str) -> None:
    kind, target = KINDS[fault], FaultTarget(files.server)
    kind.inject(files.session, target)
    try:
        before = files.count_acknowledged()
        files.on_client(f"sleep {FAULT_S}")
        assert fault == "reboot" or files.count_acknowledged() <= before + 1, "the server still acknowledges"
    finally:
        kind.heal(files.session, files.server)
    files.wait_for_writes(RECOVERY_TIMEOUT_S)
    assert not files.find_lost()


def test_acknowledged_writes_survive_power_cut_of_host(files: Files) -> None:
    boot_ids = files.read_boot_ids()
    files.switch_host_off_and_on()
    files.wait_for_writes(RECOVERY_TIMEOUT_S)
    assert not boot_ids & files.read_boot_ids()
    assert not files.find_lost()


@pytest.mark.parametrize("has_order", [False, True], ids=["by id", "file server last"])
def test_acknowledged_writes_survive_reboot_of_host(files: Files, has_order: bool, say) -> None:
    """Without `startup`, the file server stops first. Only an administrator may set that option."""
    config = create_api_client(files.env).nodes(HOST).qemu(files.server.vmid).config
    config.put(**({"startup": "order=1"} if has_order else {"delete": "startup"}))
    boot_ids, stops = files.read_boot_ids(), files.stop_guests()
    for machine, (stop_s, is_killed) in stops.items():
        say(f"{machine.name} {'was killed' if is_killed else 'powered off'} after {stop_s} s")
    files.switch_host_off_and_on()
    files.wait_for_writes(RECOVERY_TIMEOUT_S)
    assert not boot_ids & files.read_boot_ids()
    assert not files.find_lost()
    killed = {machine for machine, (_, is_killed) in stops.items() if is_killed}
    assert killed <= (set() if has_order else {files.client})


def test_prepared_machine_has_parts_missing_from_cloud_image(files: Files) -> None:
    """Findings F9, F10, F13, F14: nftables, the guest agent, a CPU with AES, a readable configuration drive."""
    files.session.shell.run(files.server, "cloud-init status --wait")  # NFS works before the last boot has ended
    files.on_server("nft list ruleset")
    agent = create_api_client(files.env).nodes("pve").qemu(files.server.vmid).agent
    agent.ping.post()
    addresses = str(agent("network-get-interfaces").get())
    assert str(files.session.environment.address(files.server)) in addresses
    flags = set(files.on_server("grep -m1 ^flags /proc/cpuinfo").split())
    assert {"aes", "popcnt", "sse4_2"} <= flags
    assert "DataSourceNoCloud" in files.on_server("cat /run/cloud-init/result.json")


def test_host_keys_survive_change_of_configuration_drive(files: Files) -> None:
    """Finding F8: cloud-init sees a new instance and would create new host keys, which SSH would reject."""
    hypervisor, server = files.session.hypervisor, files.server
    instance_id = files.on_server("cat /var/lib/cloud/data/instance-id")
    hypervisor.call("put", f"qemu/{server.vmid}/config", nameserver="172.31.0.1 172.31.0.2")
    hypervisor.stop(server.vmid)
    hypervisor.start(server.vmid)

    def read_instance_id() -> str:
        try:
            return files.on_server("cloud-init status --wait > /dev/null; cat /var/lib/cloud/data/instance-id")
        except Unreachable as error:
            raise NotYet(error.reason) from error

    assert poll("SSH", read_instance_id, timeout_s=RECOVERY_TIMEOUT_S, interval_s=2) != instance_id
    assert "172.31.0.2" in files.on_server("resolvectl dns")
    files.wait_for_writes(RECOVERY_TIMEOUT_S)
    assert not files.find_lost()
