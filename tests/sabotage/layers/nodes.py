"""Mutations of the configuration of a Kubernetes node."""

import shlex

from environments.roles import Role
from provisioning.nodes import speaker
from tests.sabotage.mutation import Mutation, TargetChange, combine_changes, disable_unit, render_edit, run_on, select

DROP_IN = "/etc/systemd/system/kubelet.service.d/20-runtime.conf"
LATE_RUNTIME_DROP_IN = "/etc/systemd/system/containerd.service.d/sabotage.conf"
# Without an order, containerd often responds before kubelet connects. With this drop-in, kubelet is always first.
LATE_RUNTIME = """[Service]
ExecStartPre=-/usr/bin/timeout 60 /bin/sh -c 'while systemctl show kubelet -p NRestarts | grep -q =0; do sleep 1; done'
"""
last_worker = select(Role.WORKER, -1)


def run_on_workers(change: str, undo: str) -> TargetChange:
    """Change all workers: the drill picks one of them."""
    return combine_changes(*(run_on(select(Role.WORKER, at), change, undo) for at in range(3)))


def move_file(path: str, then: str = "true") -> TargetChange:
    """Rename a file on the last worker, then run the command `then`, for example to reload a service."""
    return run_on(
        last_worker,
        f"mv {path} {path}.sabotage; {then}",
        f"test ! -e {path}.sabotage || mv {path}.sabotage {path}; {then}",
    )


def replace_text(path: str, old: str, new: str, then: str = "true") -> TargetChange:
    """Replace `old` by `new` in a file of the last worker, then run the command `then`."""
    return run_on(last_worker, f"{render_edit(path, f's|{old}|{new}|')}; {then}", f"mv {path}.sabotage {path}; {then}")


def replace_program(program: str, script: str) -> TargetChange:
    """Replace a program on the last worker by a shell script."""
    content = shlex.quote(f"#!/bin/sh\n{script}\n")
    return run_on(
        last_worker,
        f"mv {program} {program}.sabotage; printf %s {content} > {program}; chmod 755 {program}",
        f"mv {program}.sabotage {program}",
    )


MUTATIONS = (
    Mutation(
        "swap-at-boot",
        ("No swap",),
        "expected no swap, found: in fstab /swapfile",
        run_on(last_worker, "echo '/swapfile none swap sw 0 0' >> /etc/fstab", "sed -i '/^.swapfile/d' /etc/fstab"),
    ),
    Mutation(
        "sysctl-gone-at-boot", ("Kernel settings",), "= 1 at boot, found None", move_file("/etc/sysctl.d/k8s.conf")
    ),
    Mutation(
        "sysctl-not-in-force",
        ("Kernel settings",),
        "bridge-nf-call-ip6tables = 1 now, found '0'",
        run_on(
            last_worker,
            "echo 0 > /proc/sys/net/bridge/bridge-nf-call-ip6tables",
            "echo 1 > /proc/sys/net/bridge/bridge-nf-call-ip6tables",
        ),
    ),
    Mutation(
        "modules-gone-at-boot",
        ("Kernel modules",),
        "among the modules loaded at boot",
        move_file("/etc/modules-load.d/k8s.conf"),
    ),
    Mutation(
        "arp-filter-flushed",
        ("Packages, files and services are as declared",),
        "reload the speaker's ARP filter",
        run_on(last_worker, f"nft delete table netdev {speaker.TABLE}", f"systemctl reload {speaker.UNIT}"),
    ),
    Mutation(
        "cgroup-drivers-apart",
        ("One cgroup driver",),
        "expected containerd to use systemd, found cgroupfs",
        replace_text(
            "/etc/containerd/config.toml",
            "SystemdCgroup = true",
            "SystemdCgroup = false",
            "systemctl restart containerd",
        ),
    ),
    Mutation(
        "kubelet-not-enabled",
        ("Services start at boot",),
        "expected kubelet active and enabled, found active and disabled",
        disable_unit(last_worker, "kubelet"),
    ),
    Mutation(
        "kubelet-before-its-runtime",
        ("Services start at boot",),
        "expected kubelet after containerd",
        move_file(DROP_IN, "systemctl daemon-reload"),
    ),
    Mutation(
        "containerd-not-enabled",
        ("Services start at boot",),
        "expected containerd active and enabled, found active and disabled",
        disable_unit(last_worker, "containerd"),
    ),
    Mutation(
        "not-held",
        ("One version of Kubernetes, held",),
        "expected kubeadm to be held",
        run_on(last_worker, "apt-mark unhold kubeadm >/dev/null", "apt-mark hold kubeadm >/dev/null"),
    ),
    Mutation(
        "another-release-of-kubectl",
        ("One version of Kubernetes, held",),
        "expected kubectl .* found v1.29.0",
        replace_program("/usr/bin/kubectl", """echo '{"clientVersion": {"gitVersion": "v1.29.0"}}'"""),
    ),
    Mutation(
        "file-system-not-grown",
        ("Guests see their declared disk",),
        "expected file systems of about 20 GiB, found 2.0",
        replace_program("/usr/bin/df", "echo Filesystem 1B-blocks; echo /dev/sda1 2147483648"),
    ),
    Mutation(
        "another-debian",
        ("Nodes run the declared Debian",),
        "expected debian 12, found debian 11",
        replace_text("/usr/lib/os-release", 'VERSION_ID="12"', 'VERSION_ID="11"'),
    ),
    Mutation(
        "kubelet-not-enabled-at-a-reboot",
        ("A worker is rebooted",),
        "expected a healthy target within .* srvk8s-worker\\d+ (NotReady|Unknown)",
        run_on_workers("systemctl disable -q kubelet", "systemctl enable -q --now kubelet"),
    ),
    Mutation(
        "kubelet-without-its-runtime-at-a-reboot",
        ("A worker is rebooted",),
        "expected no restart of kubelet since the last boot",
        run_on_workers(
            f"mv {DROP_IN} {DROP_IN}.sabotage; "
            f"printf %s {shlex.quote(LATE_RUNTIME)} | install -D -m 644 /dev/stdin {LATE_RUNTIME_DROP_IN}",
            # reset-failed clears the count of restarts: the next drill may reboot another worker.
            f"rm -f {LATE_RUNTIME_DROP_IN}; mv {DROP_IN}.sabotage {DROP_IN}; systemctl daemon-reload; "
            "systemctl reset-failed kubelet",
        ),
    ),
    Mutation(
        "sysctl-gone-after-a-power-cut",
        ("All machines lose their power at once",),
        "bridge-nf-call-ip6tables = 1",
        move_file("/etc/sysctl.d/k8s.conf"),
    ),
)
