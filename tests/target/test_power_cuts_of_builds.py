"""All machines lose their power during a build and an update: `make long SUITE=build-power-cuts`.

The tests need an empty lab, and run in their order. Each build continues the one before it, up to the next cut.
"""

import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

from common.poll import poll
from environments.roles import Role
from lab.daemon.lock import find_running_daemon
from lab.paths import Paths
from provisioning.actions.kubeadm import MARKER
from provisioning.actions.machines import in_parallel
from provisioning.actions.ndb import DATA_DIRECTORY
from provisioning.nodes.installations import MARKERS
from provisioning.session import open_session
from tests.support.live_lab import ROOT, build, wait_until_healthy
from tests.target.test_upgrades import OFFER_UPDATE

pytestmark = [pytest.mark.lab, pytest.mark.faults]
DESIGN = os.environ.get("HAPROOF_DESIGN", "lab")
ETCD = "/etc/kubernetes/manifests/etcd.yaml"
LAYERS = "/var/lib/containerd/io.containerd.snapshotter.v1.overlayfs/snapshots/*/fs"
# The script of version 2 writes a file that nothing syncs, as those of real packages do.
GENERATED = "/etc/outdated.generated"
SLOW_UPDATE = OFFER_UPDATE.replace(
    "dpkg --install 1.deb",
    f"dpkg --install 1.deb; printf '#!/bin/sh\\necho whole > {GENERATED}; sleep 3\\n' > package/DEBIAN/postinst\n"
    "chmod 755 package/DEBIAN/postinst; dpkg-deb --build package 2.deb",
)


def find_files(machine, pattern):
    """Looks at a running machine's disk from outside, which syncs nothing."""
    paths = Paths.default()
    root = Path(f"/proc/{find_running_daemon(paths).pid}/root{paths.guest_roots}/{machine.vmid}")
    try:
        return list(root.glob(pattern.lstrip("/")))
    except OSError:
        return []


def has_files(machines, *patterns):
    return lambda _: any(all(find_files(machine, pattern) for pattern in patterns) for machine in machines)


def has_run(action, duration_s):
    seen_s = []

    def is_due(output):
        if f"… {action}" in output.splitlines() and not seen_s:
            seen_s.append(time.monotonic())
        return bool(seen_s) and time.monotonic() > seen_s[0] + duration_s

    return is_due


def list_moments(environment):
    workers, (first, *others) = environment.with_role(Role.WORKER), environment.with_role(Role.CONTROL_PLANE)
    data, sql, files = (environment.with_role(role) for role in (Role.NDB_DATA, Role.NDB_SQL, Role.NFS))
    return {
        "the first boot": has_files(environment.machines[-1:], "/etc/ssh/ssh_host_ed25519_key"),
        "apt downloads its lists": has_files(workers, f"{MARKERS}/lists.*"),
        "dpkg installs containerd": has_files(workers, f"{MARKERS}/packages.*", "/usr/bin/containerd*"),
        "NDB's first start": has_files(data, f"{DATA_DIRECTORY}/ndb_*_fs/D1"),
        "mysqld creates its tables": has_files(sql, "/var/lib/haproof/installing-mysql", "/var/lib/mysql/ibdata1"),
        "kubeadm init": has_files([first], MARKER, ETCD),
        "a member of etcd joins": has_files(others, MARKER, "/var/lib/etcd/member"),
        # kubelet creates the folder of a container's logs right after the pull.
        "an image was just pulled": has_files(workers, "/var/log/pods/*_wordpress-*/*"),
        "the site's volume is filled": has_files(files, f"{environment.nfs.export}/.wordpress-*/files/wp-admin"),
        "WordPress is installed": has_run("site installed", 3),
    }


def cut_power(session):
    hypervisor = session.hypervisor
    in_parallel([vmid for vmid, vm in hypervisor.vms().items() if vm.status == "running"], hypervisor.stop)


def build_with_cuts(moments, log, say, *options):
    """Build until a build has ended by itself; cut the power whenever one of the moments has come."""
    session, moments = open_session(DESIGN), dict(moments)
    command = [sys.executable, "-m", "provisioning", "--env", DESIGN, "--yes", *options]
    while True:
        with log.open("w") as file, subprocess.Popen(command, cwd=ROOT, stderr=file) as process:

            def find_moment(process=process):
                output = log.read_text()
                due = (name for name, has_come in moments.items() if has_come(output))
                return next(due, None) if process.poll() is None else "the end"

            try:
                moment = poll("a moment for a cut", find_moment, timeout_s=1800, interval_s=0.05)
            finally:
                process.kill()
        cut_power(session)  # also at the end: what a build reports as done is on disk
        say(f"power cut: {moment}")
        if not moments.pop(moment, None):
            break
    assert process.returncode == 0, log.read_text()
    assert list(moments) == [], "these moments never came"
    in_parallel(session.environment.machines, lambda machine: session.hypervisor.start(machine.vmid))
    wait_until_healthy(open_session(DESIGN), timeout_s=600)
    plan = build(DESIGN, "--plan", *options)
    assert plan.returncode == 0, plan.stderr


def test_build_is_continued_after_each_cut(tmp_path, say):
    build_with_cuts(list_moments(open_session(DESIGN).environment), tmp_path / "build.txt", say)


def test_update_is_continued_after_a_cut(tmp_path, say):
    session = open_session(DESIGN)
    worker = session.environment.with_role(Role.WORKER)[0]
    session.shell.check(worker, f"{SLOW_UPDATE}\nsync -f /")
    build_with_cuts(
        {"a package's script runs": has_files([worker], GENERATED)}, tmp_path / "update.txt", say, "--update"
    )
    assert session.shell.check(worker, f"dpkg-query --show outdated; cat {GENERATED}").split() == [
        "outdated",
        "2",
        "whole",
    ]


def test_build_repairs_a_damaged_image():
    session = open_session(DESIGN)
    pattern = f"{LAYERS}/usr/src/wordpress/wp-login.php"
    worker = next(machine for machine in session.environment.with_role(Role.WORKER) if find_files(machine, pattern))
    whole = session.shell.check(worker, f"sha256sum {pattern} && truncate -s 0 {pattern}")
    repair = build(DESIGN)
    assert repair.returncode == 0, repair.stderr
    assert session.shell.check(worker, f"sha256sum {pattern}") == whole
