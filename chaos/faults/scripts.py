"""Shell scripts that inject faults on a machine, undo them, and check for both. A check prints a line if it fails."""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from environments.target import Target
from provisioning.actions.ndb import DATA_DIRECTORY
from provisioning.edge.connector import UNIT as CONNECTOR

# systemd units by process; of several units, the first that the machine has.
UNITS: Mapping[str, str] = {
    "kubelet": "kubelet",
    "containerd": "containerd",
    "ndbmtd": "ndbmtd",
    "ndb_mgmd": "ndb_mgmd",
    "mysqld": "mysql",
    "NFS server": "nfs-server nfs-ganesha",
    "connector": CONNECTOR,
}
# Containers whose processes can be killed or frozen.
CONTAINERS = (
    "kube-apiserver",
    "etcd",
    "kube-controller-manager",
    "kube-scheduler",
    "kube-proxy",
    "kube-flannel",
    "speaker",
    "coredns",
    "wordpress",
)
STATIC_PODS = CONTAINERS[:4]
# Placeholders in scripts: the folder that the file server exports, and the MAC addresses of a partition's other side.
EXPORT, PEER_MACS = "@EXPORT@", "@PEER_MACS@"
NAS = "@NAS@"  # and the address of the NAS
# Directories whose file system can be filled.
DIRECTORIES: Mapping[str, str] = {
    "/var": "/var",
    "/var/log": "/var/log",
    "database directory": DATA_DIRECTORY,
    "export": EXPORT,
}
STATE_DIRECTORY = "/var/lib/haproof"  # survives a reboot
LOCK = "/run/haproof.lock"
FILLER = ".haproof-full"
INODES_MAX = 1_000_000  # creating a file takes 25 µs on two busy processors; more would exceed the command's timeout

NEEDS_NFT = "command -v nft >/dev/null || echo 'nft is not installed'"
# Matches MAC addresses, as Pods have IP addresses of their own.
DROP_FROM_PEERS = f"ether saddr {{ {PEER_MACS} }} counter drop"
# The rules are in a separate table, so that deleting it undoes them. They also apply to packets for Pods.
REMOVE_FILTER = "nft delete table arp haproof 2>/dev/null || true; nft delete table inet haproof 2>/dev/null || true"
# Family inet does not see ARP. Across a partition, it would draw a virtual address to a machine that is out of reach.
DROP_ARP_FROM_PEERS = (
    "nft add table arp haproof; nft add chain arp haproof inward '{ type filter hook input priority -450; }'; "
    f"nft add rule arp haproof inward 'arp saddr ether {{ {PEER_MACS} }} drop'"
)
# The counters go with the table, so a copy is kept for the drill's record.
LAST_FILTER = f"{STATE_DIRECTORY}/last-filter"
SAVE_FILTER = f'if rules=$(nft list table inet haproof 2>/dev/null); then echo "$rules" > {LAST_FILTER} || true; fi'
READ_DROPPED = rf"sed -n 's/.*counter packets \([0-9]*\) .*/\1/p' {LAST_FILTER}"
SET_CLOCK = "systemctl try-restart systemd-timesyncd 2>/dev/null || true"
MEMORY = "/run/haproof-memory"
# A container without limits (cgroup v2: cpu.max, memory.max) would use up its host's processors and memory.
# The start of a command, before the name of a limit's file; it fails only in a container without that limit.
_LIMITED = "! systemd-detect-virt --container --quiet || grep -qv ^max /sys/fs/cgroup"
STILL_FILTERED = (
    "! { nft list table inet haproof || nft list table arp haproof; } >/dev/null 2>&1 "
    "|| echo 'packets are still dropped'"
)


class Scripts(NamedTuple):
    """The scripts of one fault, in the order in which `ShellFault` takes them."""

    inject: str
    heal: str
    precheck: str
    leftover_check: str = "true"


BUSY_PROCESSORS = Scripts(
    inject="systemd-run --quiet --collect --unit=haproof-busy "
    "sh -c 'for i in $(seq $(nproc)); do (while :; do :; done) & done; wait'",
    heal="systemctl stop haproof-busy.service 2>/dev/null || true",
    precheck=f"{_LIMITED}/cpu.max 2>/dev/null || echo 'it has no CPU limit, so its host would be busy as well'",
    leftover_check="! systemctl is-active --quiet haproof-busy.service || echo 'its processors are still busy'",
)
FULL_MEMORY = Scripts(
    inject=f"kib=$(awk '/^MemAvailable/ {{ print int($2 * 0.8) }}' /proc/meminfo); mkdir -p {MEMORY}; "
    f"mount -t tmpfs -o size=${{kib}}k haproof {MEMORY}; "
    f"dd if=/dev/zero of={MEMORY}/full bs=1M status=none 2>/dev/null || true",
    heal=f"umount {MEMORY} 2>/dev/null || true",
    precheck=f"{_LIMITED}/memory.max 2>/dev/null || echo 'it has no memory limit, so its host would be full as well'",
    leftover_check=f"! mountpoint -q {MEMORY} || echo 'its memory is still taken'",
)


def has_nas(environment: Target) -> bool:
    """Whether haproof has put the site's files on a NAS."""
    return bool(environment.nfs and environment.nfs.server)


def fill_placeholders(script: str, environment: Target, peer_macs: Iterable[str] = ()) -> str:
    """Replace EXPORT, NAS and PEER_MACS."""
    if environment.nfs:
        script = script.replace(EXPORT, environment.nfs.export).replace(NAS, str(environment.nfs.server))
    return script.replace(PEER_MACS, ", ".join(peer_macs))


def run_exclusively(script: str) -> str:
    """Make the script wait for an earlier one, which may still be running although its drill has died."""
    return f"exec 9>{LOCK}; flock 9; {script}"


def with_heal_timer(slug: str, expires_s: float, inject: str) -> str:
    """Read the script that undoes the fault from standard input, start a timer that runs it, then run `inject`.

    Changes of the system's time do not affect the timer.
    """
    unit = f"haproof-{slug}"
    return (
        f"set -e; mkdir -p {STATE_DIRECTORY}; cat > {STATE_DIRECTORY}/{slug}.sh; {stop_timer(slug)}; "
        f"systemd-run --quiet --collect --unit={unit} --on-active={expires_s:.0f}s --timer-property=AccuracySec=1s "
        f"sh {STATE_DIRECTORY}/{slug}.sh >/dev/null; {inject}"
    )


def stop_timer(slug: str) -> str:
    """Stop the timer."""
    return f"systemctl stop haproof-{slug}.timer 2>/dev/null || true"


def check_timer(slug: str) -> str:
    """Check that the timer is stopped, which happens only after the attempt to undo the fault."""
    return f"! systemctl is-active --quiet haproof-{slug}.timer || echo 'the timer that heals it is still set'"


def filter_packets(rule: str) -> str:
    """Apply `rule` to all packets that arrive from other machines."""
    return (
        f"{REMOVE_FILTER}; rm -f {LAST_FILTER}; nft add table inet haproof; "
        "nft add chain inet haproof inward '{ type filter hook prerouting priority -450; }'; "
        "nft add rule inet haproof inward iifname lo accept; "
        f"nft add rule inet haproof inward '{rule}'"
    )


def stop_unit(names: str) -> Scripts:
    """Stop the first of these units that the machine has. Healing starts the unit even if it has failed too often."""
    find = _find_unit(names)
    return Scripts(
        inject=f"{find}; systemctl stop $unit",
        heal=f"{find}; systemctl reset-failed $unit 2>/dev/null || true; systemctl start $unit",
        precheck=f"({find}) || echo 'it has no unit {names}'",
        leftover_check=f"{find}; state=$(systemctl is-active $unit); "
        'case "$state" in active|activating|reloading) ;; *) echo "$unit is $state" ;; esac',
    )


def kill_unit(names: str) -> Scripts:
    """Kill the unit's main process, as in a crash. The kernel's NFS server has no such process."""
    find, stop = _find_unit(names), stop_unit(names)
    return stop._replace(
        inject=f"{find}; systemctl kill --kill-who=main -s KILL $unit",
        precheck=f'{stop.precheck}; {find} && test "$(systemctl show -p MainPID --value $unit)" = 0 && '
        'echo "$unit has no main process to kill; use the fault “stopped” instead"',
    )


def _find_unit(names: str) -> str:
    """Shell commands that set `unit` to the first of these units that the machine has, and fail if it has none."""
    return f'unit=; for u in {names}; do systemctl cat $u >/dev/null 2>&1 && {{ unit=$u; break; }}; done; test "$unit"'


def kill_container(name: str) -> Scripts:
    """Kill every process of a container. Kubelet starts the container again, so there is nothing to undo."""
    return Scripts(inject=_signal_container(name, "KILL"), heal="true", precheck=_check_container_runs(name))


def freeze_container(name: str) -> Scripts:
    """Stop every process of a container; a stopped process has the state T."""
    check = f"! pgrep --runstates T --ns $pid --nslist pid >/dev/null || echo 'processes of {name} are still frozen'"
    return Scripts(
        inject=_signal_container(name, "STOP"),
        heal=_signal_container(name, "CONT"),
        precheck=_check_container_runs(name),
        leftover_check=_for_each_container(name, check),
    )


def remove_manifest(name: str) -> Scripts:
    """Remove the manifest of a static Pod, so that kubelet stops the Pod."""
    kept = f"{STATE_DIRECTORY}/{name}.yaml"
    return Scripts(
        inject=f"mkdir -p {STATE_DIRECTORY}; mv /etc/kubernetes/manifests/{name}.yaml {STATE_DIRECTORY}/",
        heal=f"test ! -e {kept} || mv {kept} /etc/kubernetes/manifests/",
        precheck=_check_container_runs(name),
        leftover_check=f"test ! -e {kept} || echo 'the manifest of {name} is still missing'",
    )


def _check_container_runs(name: str) -> str:
    return f"test -n \"$(crictl ps -q --name '^{name}$' 2>/dev/null)\" || echo 'no container {name} runs on it'"


def _signal_container(name: str, signal: str) -> str:
    return _for_each_container(name, f"pkill -{signal} --ns $pid --nslist pid || true")


def _for_each_container(name: str, command: str) -> str:
    """Run a command for each container with this name; all its processes are in the PID namespace of `$pid`."""
    return (
        f"for c in $(crictl ps -q --name '^{name}$'); do "
        f"pid=$(crictl inspect -o go-template --template '{{{{.info.pid}}}}' $c); {command}; done"
    )


def fill_disk(directory: str) -> Scripts:
    """Fill all blocks, including those reserved for root."""
    filler = f"{directory}/{FILLER}"
    return Scripts(
        inject=f"free=$(stat -f -c %f {directory}); size=$(stat -f -c %S {directory}); "
        f"fallocate -l $((free * size)) {filler} 2>/dev/null || true; "
        f"dd if=/dev/zero of={filler} bs=1M oflag=append conv=notrunc status=none 2>/dev/null || true",
        heal=f"rm -f {filler}",
        precheck=check_local_disk(directory),
        leftover_check=f"test ! -e {filler} || echo 'the file that fills the disk is still there'",
    )


def use_up_inodes(directory: str) -> Scripts:
    """Use up all inodes, if that can be done quickly."""
    filler, count = f"{directory}/{FILLER}.d", f"free=$(stat -f -c %d {directory})"
    return Scripts(
        inject=f"mkdir -p {filler}; {count}; cd {filler}; seq $free | xargs touch 2>/dev/null || true",
        heal=f"rm -rf {filler}",
        precheck=f'{check_local_disk(directory)}; {count}; test "$free" -gt 0 -a "$free" -le {INODES_MAX} || '
        f'echo "the file system of {directory} has $free free inodes; a drill can use up 1 to {INODES_MAX}"',
        leftover_check=f"test ! -e {filler} || echo 'the files that take the inodes are still there'",
    )


def check_local_disk(directory: str) -> str:
    """Check that the directory is on a disk of the machine itself, not on an overlay or a part of another disk.

    In a container, directories of its host may be mounted: these are not the root of their file system.
    """
    return (
        f'case "$(findmnt -n -r -o FSTYPE,FSROOT -T {directory} | tail -n 1)" in '
        f'"") echo "cannot find the disk of {directory}" ;; '
        f'nfs*|fuse.nfs*) echo "{directory} is on a NAS, which a drill never fills" ;; '
        f'overlay*|*" /"?*) echo "{directory} is on a disk of its host, which would be filled as well" ;; esac'
    )
