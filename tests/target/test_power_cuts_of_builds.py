"""All machines lose their power during a build and an update: `make long SUITE=build-power-cuts`.

The first test needs an empty lab: each of its builds continues the one before it, up to the next cut. The others change
that target. Each has one cut, after which a single build must end with a healthy target.
"""

import json
import os
import subprocess
import sys
import time
from itertools import count
from pathlib import Path

import pytest

from common.parallel import in_parallel
from common.poll import poll
from environments.roles import Role
from lab.daemon.cgroup import Cgroup
from lab.paths import Paths
from provisioning.actions.ndb import DATA_DIRECTORY
from provisioning.nodes.installations import MARKERS
from provisioning.session import open_session
from provisioning.target.survey import KUBEADM_MARKER
from tests.support.live_lab import ROOT, build, wait_until_healthy
from tests.target.test_site_edits import log_in_as_editor
from tests.target.test_upgrades import OFFER_UPDATE, STARTED

pytestmark = [pytest.mark.lab, pytest.mark.faults]
DESIGN = os.environ.get("HAPROOF_DESIGN", "lab")
ETCD = "/etc/kubernetes/manifests/etcd.yaml"
LAYERS = "/var/lib/containerd/io.containerd.snapshotter.v1.overlayfs/snapshots/*/fs"
# kubelet creates the folder of a container's logs right after the pull.
SITE_LOGS = "/var/log/pods/*_wordpress-*/*"
ROOTS = {}  # by machine: the root folder of its systemd
HOST_KEY = "/etc/ssh/ssh_host_ed25519_key"
# The script of version 2 writes a file that nothing syncs, as those of real packages do.
GENERATED = "/etc/outdated.generated"
SLOW_UPDATE = OFFER_UPDATE.replace(
    "dpkg --install 1.deb",
    f"dpkg --install 1.deb; printf '#!/bin/sh\\necho whole > {GENERATED}; sleep 3\\n' > package/DEBIAN/postinst\n"
    "chmod 755 package/DEBIAN/postinst; dpkg-deb --build package 2.deb",
)


def find_files(machine, pattern):
    """Looks at a running machine's disks from outside, which syncs nothing."""
    try:
        if not (machine.name in ROOTS and ROOTS[machine.name].exists()):
            cgroup = Cgroup(Paths.default().run.name).child(str(machine.vmid))
            members = (Path(f"/proc/{pid}") for pid in cgroup.members())
            ROOTS[machine.name] = next(one / "root" for one in members if (one / "comm").read_text() == "systemd\n")
        return list(ROOTS[machine.name].glob(pattern.lstrip("/")))
    except (OSError, StopIteration):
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
        "the first boot": has_files(environment.machines[-1:], HOST_KEY),
        "apt downloads its lists": has_files(workers, f"{MARKERS}/lists.*"),
        "dpkg installs containerd": has_files(workers, f"{MARKERS}/packages.*", "/usr/bin/containerd*"),
        "NDB's first start": has_files(data, f"{DATA_DIRECTORY}/ndb_*_fs/D1"),
        "mysqld creates its tables": has_files(sql, "/var/lib/haproof/installing-mysql", "/var/lib/mysql/ibdata1"),
        "kubeadm init": has_files([first], KUBEADM_MARKER, ETCD),
        "a member of etcd joins": has_files(others, KUBEADM_MARKER, "/var/lib/etcd/member"),
        "an image was just pulled": has_files(workers, SITE_LOGS),
        "the site's volume is filled": has_files(files, f"{environment.nfs.export}/.wordpress-*/files/wp-admin"),
        "WordPress is installed": has_run("site installed", 3),
    }


def cut_power(session):
    """When it returns, the host starts the machines that ran."""
    hypervisor = session.hypervisor
    running = [vmid for vmid, vm in hypervisor.vms().items() if vm.status == "running"]
    in_parallel(running, hypervisor.stop)
    in_parallel(running, hypervisor.start)


def build_until(moments, log, env, name="build"):
    """Kill a build at the first of these moments, and return its name; None if the build has succeeded before."""
    command = [sys.executable, "-m", "haproof", name, "--env", env, "--yes"]
    with log.open("w") as file, subprocess.Popen(command, cwd=ROOT, stderr=file) as process:

        def find_moment():
            output = log.read_text()
            due = (name for name, has_come in moments.items() if has_come(output))
            return next(due, None) if process.poll() is None else "the end"

        try:
            moment = poll("a moment for a cut", find_moment, timeout_s=1800, interval_s=0.05)
        finally:
            process.kill()
    assert moment in moments or process.returncode == 0, log.read_text()
    return moment if moment in moments else None


def test_first_build_is_continued_after_each_cut(tmp_path, say):
    session = open_session(DESIGN)
    moments = list_moments(session.environment)
    for number in count():
        moment = build_until(moments, tmp_path / f"build-{number}.txt", DESIGN)
        cut_power(session)  # also at the end: what a build reports as done is on disk
        say(f"power cut: {moment or 'the build has ended'}")
        if not moments.pop(moment, None):
            break
    assert list(moments) == [], "these moments never came"
    wait_until_healthy(open_session(DESIGN), timeout_s=600)
    plan = build(DESIGN, "--plan")
    assert plan.returncode == 0, plan.stderr


@pytest.fixture
def session():
    return open_session(DESIGN)


@pytest.fixture
def cut_once(session, tmp_path):
    """Cuts the power at a moment of a build. After the next build, the target is healthy and has its newest post."""

    def cut(has_come, name="build", *, env=DESIGN, before=lambda: None):
        post = log_in_as_editor(session.environment).save_private("Before a power cut", tmp_path.name)
        before()
        log = tmp_path / "cut.txt"
        assert build_until({"now": has_come}, log, env, name), f"the moment never came:\n{log.read_text()}"
        cut_power(session)
        build_until({}, tmp_path / "next.txt", env, name)
        wait_until_healthy(open_session(env), timeout_s=60)
        assert tmp_path.name in log_in_as_editor(session.environment).read_content(post.id)

    return cut


@pytest.mark.parametrize(
    ("role", "files"),
    [
        pytest.param(Role.WORKER, [SITE_LOGS], id="image just pulled"),
        pytest.param(Role.WORKER, [HOST_KEY], id="first boot"),
        pytest.param(Role.WORKER, [f"{MARKERS}/packages.*", "/usr/bin/containerd*"], id="dpkg"),
        pytest.param(Role.WORKER, [KUBEADM_MARKER, "/var/lib/kubelet/config.yaml"], id="kubeadm join"),
        pytest.param(Role.NDB_DATA, [f"{DATA_DIRECTORY}/ndb_*_fs/D1"], id="first start of a data node"),
    ],
)
def test_build_that_replaces_a_machine_is_continued(session, cut_once, role, files):
    machine = session.environment.with_role(role)[-1]

    def lose_machine():
        session.hypervisor.stop(machine.vmid)
        session.hypervisor.task("delete", f"qemu/{machine.vmid}")

    cut_once(has_files([machine], *files), before=lose_machine)


def test_build_that_restarts_the_data_nodes_is_continued(session, cut_once, tmp_path):
    file = tmp_path / "edited.toml"
    ndb = f"data_memory_mib = {session.environment.ndb.data_memory_mib + 32}\ntables_without_wait = ['wp_views']"
    file.write_text(f"extends = [{json.dumps(DESIGN)}]\n[ndb]\n{ndb}\n")
    cut_once(has_run("NDB cluster started", 20), env=str(file))


def test_build_that_replaces_the_replicas_is_continued(cut_once):
    """It undoes the edit of the test before."""
    cut_once(has_run("site running", 3))


@pytest.mark.parametrize("moment", ["apt downloads its lists", "a package's script runs", "a worker is drained"])
def test_update_is_continued(session, cut_once, moment):
    worker = session.environment.with_role(Role.WORKER)[0]
    session.shell.check(worker, f"rm -f {GENERATED}\n{SLOW_UPDATE}\nsync -f /")
    moments = {
        "apt downloads its lists": has_files([worker], f"{MARKERS}/lists.*"),
        "a package's script runs": has_files([worker], GENERATED),
        "a worker is drained": lambda _: session.cluster.core.read_node(worker.name).spec.unschedulable,
    }
    cut_once(moments[moment], "update")
    # The machine has started since the installation.
    show = f"dpkg-query --show outdated; cat {GENERATED}; test $({STARTED}) -ge $(stat -c %Y {GENERATED})"
    assert session.shell.check(worker, show).split() == ["outdated", "2", "whole"]


def test_build_repairs_a_damaged_image(session):
    pattern = f"{LAYERS}/usr/src/wordpress/wp-login.php"
    worker = next(machine for machine in session.environment.with_role(Role.WORKER) if find_files(machine, pattern))
    whole = session.shell.check(worker, f"sha256sum {pattern} && truncate -s 0 {pattern}")
    repair = build(DESIGN)
    assert repair.returncode == 0, repair.stderr
    assert session.shell.check(worker, f"sha256sum {pattern}") == whole
