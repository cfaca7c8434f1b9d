"""Renders what a container boots with: a script that sets name, user and network, and LXC's configuration."""

import signal
from collections.abc import Mapping
from pathlib import Path

from common.scripts import read_script
from lab.daemon.cgroup import Cgroup, list_hierarchies, to_cpu_shares
from lab.daemon.network import NAME_SERVER
from lab.guests import agent_port, cloudinit
from lab.guests.cpu_weight import scale_cpu_units
from lab.guests.folder import GuestFolder
from lab.pve.driver import GuestSpec, Nic

FIRST_NIC = 18  # on Proxmox VE, the first virtio NIC of a VM is ens18, the second ens19
POWEROFF_SIGNAL = signal.SIGRTMIN + 3  # systemd(1): halt; `lxc-stop` sends the same signal
CA_CERTIFICATE = "/usr/local/share/ca-certificates/haproof-lab.crt"
DEFAULT_NAME_SERVERS = (str(NAME_SERVER),)  # for guests that declare none
# A timer may expire so much later. Go programs sleep for 20 microseconds again and again, and here all machines wake
# the same processors. Every process of a guest inherits it.
TIMER_SLACK_NS = 4_000_000
# For kubelet, containerd and cloudflared. Each uses a fraction of a core, and more threads mostly wake each other.
SERVICE_VARIABLE = "GOMAXPROCS=1"
# Not stat: each data node of NDB reads it 20 times a second, and would wait for lxcfs each time.
LXCFS_FILES = ("meminfo", "uptime")


def guest_interface_name(nic: Nic) -> str:
    """The NIC's name inside the guest."""
    return f"ens{FIRST_NIC + nic.index}"


def host_interface_name(vmid: int, nic_index: int) -> str:
    """The name of the host's interface that connects a guest's NIC to its bridge."""
    return f"v{vmid}i{nic_index}"


def render_interfaces(nics: tuple[Nic, ...]) -> str:
    """Render /etc/network/interfaces (interfaces(5)). It only documents the settings, which LXC applies.

    No `auto` lines: the NICs have their addresses before init runs, and ifup would fail on them.
    """
    lines = ["# Brought up by the hypervisor at boot.", "auto lo", "iface lo inet loopback"]
    for nic in nics:
        lines += ["", f"iface {guest_interface_name(nic)} inet {'static' if nic.address else 'manual'}"]
        if nic.address:
            lines.append(f"    address {nic.address}")
        if nic.gateway:
            lines.append(f"    gateway {nic.gateway}")
    return "\n".join(lines) + "\n"


def render_setup_script(spec: GuestSpec, first_boot: bool, ca_certificate: str = "") -> str:
    """Render the shell script that does in the guest's root file system what cloud-init does at boot.

    `ca_certificate` (PEM) belongs to the CA of the lab's Internet. Every guest trusts it.

    A clone is a new machine: its first boot replaces the machine id and the SSH host keys that it was copied with.
    """
    settings = (spec.name, render_interfaces(spec.nics), ca_certificate, CA_CERTIFICATE)
    parts = [read_script(__file__, "set_up_system.sh", *settings, *(spec.nameservers or DEFAULT_NAME_SERVERS))]
    if first_boot:
        parts += [": > /etc/machine-id", "rm -f /var/lib/dbus/machine-id /etc/ssh/ssh_host_*"]
    parts += [cloudinit.render_script(spec, first_boot), *agent_port.render_script()]
    if spec.authorized_keys:
        keys = "".join(f"{key}\n" for key in spec.authorized_keys)
        parts.append(read_script(__file__, "set_up_user.sh", spec.user, keys, spec.password))
    return "\n".join(parts) + "\n"


def render_lxc_config(
    spec: GuestSpec,
    folder: GuestFolder,
    root: Path,
    *,
    cgroup: Cgroup,
    lxcfs: Path | None,
    host_cores: int,
    devices: Mapping[str, Path],
    pressure: Path | None = None,
) -> str:
    """Render the guest's LXC configuration (lxc.container.conf(5)).

    `root` is the mount point of the root disk, `lxcfs` that of a running lxcfs, if there is one. `devices` has the loop
    device of each data disk by its key. `pressure` is a directory that replaces /proc/pressure.
    """
    unified = all(h.unified for h in list_hierarchies())
    lines = [
        f"lxc.uts.name = {spec.name}",
        f"lxc.rootfs.path = dir:{root}",
        # In a VM, root has all privileges, so the container keeps them. The lab's isolated network contains the guests.
        "lxc.cap.drop =",
        "lxc.apparmor.profile = unconfined",
        "lxc.mount.auto = proc:rw sys:rw cgroup:rw:force",
        "lxc.autodev = 1",
        "lxc.tty.max = 0",
        "lxc.pty.max = 64",
        f"lxc.init.cmd = /sbin/init systemd.setenv={SERVICE_VARIABLE}",
        f"lxc.proc.timerslack_ns = {TIMER_SLACK_NS}",
        f"lxc.signal.halt = {int(POWEROFF_SIGNAL)}",
        f"lxc.console.logfile = {folder.console_log}",
        "lxc.console.path = none",
        f"lxc.log.file = {folder.lxc_log}",
        "lxc.log.level = WARN",
        # The guest's mounts must be visible in its own containers. On real machines systemd sets this.
        "lxc.rootfs.options = rshared",
        f"lxc.cgroup.dir.container = {cgroup.name}/{spec.vmid}",
        f"lxc.cgroup.dir.monitor = {cgroup.name}/monitor-{spec.vmid}",
        f"lxc.cgroup.dir.monitor.pivot = {cgroup.name}/pivot",
        "lxc.mount.entry = /dev/kmsg dev/kmsg none bind,create=file 0 0",
        "lxc.mount.entry = /dev/fuse dev/fuse none bind,create=file 0 0",
    ]
    for key, device in devices.items():
        # The name that udev gives the drive in a VM (60-persistent-storage.rules).
        name = f"dev/disk/by-id/scsi-0QEMU_QEMU_HARDDISK_drive-{key}"
        lines.append(f"lxc.mount.entry = {device} {name} none bind,create=file 0 0")
    if spec.agent:
        lines.append(f"lxc.mount.entry = /dev/null {agent_port.PORT.lstrip('/')} none bind,create=file 0 0")
    memory_bytes = spec.memory_mib * 2**20
    quota_us = spec.cores * 100_000
    cpu_units = scale_cpu_units(spec.cpu_units)
    if unified:
        lines.append(f"lxc.cgroup2.memory.max = {memory_bytes}")
        lines.append(f"lxc.cgroup2.cpu.weight = {cpu_units}")
        if spec.cores < host_cores:
            lines.append(f"lxc.cgroup2.cpu.max = {quota_us} 100000")
    else:
        lines.append(f"lxc.cgroup.memory.limit_in_bytes = {memory_bytes}")
        lines.append(f"lxc.cgroup.cpu.shares = {to_cpu_shares(cpu_units)}")
        if spec.cores < host_cores:
            lines.append(f"lxc.cgroup.cpu.cfs_quota_us = {quota_us}")
    if lxcfs:
        for file in LXCFS_FILES:
            lines.append(f"lxc.mount.entry = {lxcfs}/proc/{file} proc/{file} none bind,optional 0 0")
    if pressure:
        lines.append(f"lxc.mount.entry = {pressure} proc/pressure none bind,ro,optional 0 0")
    for nic in spec.nics:
        key = f"lxc.net.{nic.index}"
        lines += [
            f"{key}.type = veth",
            f"{key}.link = {nic.bridge}",
            f"{key}.flags = up",
            f"{key}.name = {guest_interface_name(nic)}",
            f"{key}.hwaddr = {nic.mac}",
            f"{key}.veth.pair = {host_interface_name(spec.vmid, nic.index)}",
            f"{key}.script.up = {folder.nic_script}",
        ]
        if nic.address:
            lines.append(f"{key}.ipv4.address = {nic.address}")
        if nic.gateway:
            lines.append(f"{key}.ipv4.gateway = {nic.gateway}")
    return "\n".join(lines) + "\n"
