"""A site of the released commit moves to supported versions, and is then upgraded and updated while it is in use.

`make upgrades` runs these tests in their order; each goes on with the target of the one before. They print the reports.
"""

import json
import subprocess
import sys
import threading
from contextlib import contextmanager

import pytest

from clients.wordpress import WordPressError
from common.poll import poll
from environments.roles import Role
from provisioning.session import open_session
from provisioning.target.survey import UPGRADING
from tests.support.live_lab import ROOT, build, install_release, run_haproof, run_module, stop_lab
from tests.target.test_rebuild import back_up
from tests.target.test_site_edits import Content, log_in_as_editor, publish_content

pytestmark = [pytest.mark.lab, pytest.mark.upgrades]
RELEASED = "f032c5c"
NEXT = """
name = "supported"
extends = ["supported"]
hypervisor.provider_options.kubernetes = "1.37"
kubernetes.version = "1.37"
kubernetes.packages.url = "http://172.31.0.1/core:/stable:/v1.37/deb"
"""
# Installs version 1 of a package, and offers version 2 from a source on the machine itself.
OFFER_UPDATE = r"""
    set -e; mkdir -p /srv/updates/package/DEBIAN; cd /srv/updates
    describe() { printf 'Package: outdated\nVersion: %s\nArchitecture: all\nMaintainer: none\nDescription: test\n' $1; }
    for version in 1 2; do describe $version > package/DEBIAN/control; dpkg-deb --build package $version.deb; done
    dpkg --install 1.deb
    { describe 2; echo "Filename: ./2.deb"; echo "Size: $(stat -c %s 2.deb)"
      echo "SHA256: $(sha256sum < 2.deb | cut -d ' ' -f 1)"; } > Packages
    echo 'deb [trusted=yes] file:/srv/updates ./' > /etc/apt/sources.list.d/updates.list
"""
STARTED = 'date +%s -d "$(systemctl show --property=UserspaceTimestamp --value)"'


@pytest.fixture(scope="module")
def upgraded_file(tmp_path_factory):
    file = tmp_path_factory.mktemp("upgrade") / "next.toml"
    file.write_text(NEXT)
    return str(file)


def start_drill(name, env, out):
    command = [sys.executable, "-m", "chaos", "run", name, "--env", env, "--chaos", "supported", "--out", str(out)]
    return subprocess.Popen(command, cwd=ROOT)


def read_verdict(out):
    (file,) = out.glob("*/*/verdict.json")
    return json.loads(file.read_text())


@contextmanager
def publish_posts(environment):
    """An editor who outlives the drills; yields the posts that were acknowledged."""
    content, stop, errors = Content(log_in_as_editor(environment)), threading.Event(), []

    def publish():
        while not stop.wait(5):
            try:
                content.posts.append(content.site.publish(f"Upgraded {len(content.posts)}", "Text"))
            except (OSError, WordPressError) as error:
                errors.append(error)

    editor = threading.Thread(target=publish)
    editor.start()
    try:
        yield content
    finally:
        stop.set()
        editor.join()
    assert errors == []


def test_site_of_the_released_commit_runs_on_supported_versions(tmp_path, monkeypatch):
    run_release = install_release(RELEASED, tmp_path)
    open_session("lab")
    monkeypatch.setenv("HAPROOF_LAB_SHARE", "1")
    assert run_release("provisioning") == 0
    session = open_session("lab")  # the target has its id now
    content, backup = publish_content(session.environment), back_up(session)
    stop_lab("--delete")
    assert run_module("haproof", "restore", backup, "--env", "supported") == 0
    assert content.list_missing(str(open_session("supported").environment.wordpress.vip)) == []


def test_upgrade_loses_no_write_although_it_is_killed(upgraded_file, tmp_path):
    stop_lab()
    session = open_session(upgraded_file)  # starts the lab again, with both versions
    assert run_module("provisioning", "--env", "supported") == 0
    environment, first = session.environment, session.environment.with_role(Role.CONTROL_PLANE)[0]
    refused = build(upgraded_file)
    assert "upgrade Kubernetes 1.36 to 1.37" in refused.stderr
    assert "nothing was changed" in refused.stderr

    with publish_posts(environment) as content:
        with start_drill("upgrade", upgraded_file, tmp_path / "killed") as killed:
            replacing = f"test -e {UPGRADING}/control-plane && grep -q etcd:3.7 /etc/kubernetes/manifests/etcd.yaml"

            def is_half_way():
                return killed.poll() is not None or session.shell.run(first, replacing).exit_code == 0

            poll("kubeadm at work", is_half_way, timeout_s=900, interval_s=3)
            assert killed.poll() is None
            killed.kill()
        assert start_drill("upgrade", upgraded_file, tmp_path / "finished").wait() == 0

    assert len(content.posts) > 20
    assert content.list_missing(str(environment.wordpress.vip)) == []
    assert all(
        one["acknowledged"] and not one["lost"] for one in read_verdict(tmp_path / "finished")["writes"].values()
    )
    nodes = session.cluster.core.list_node().items
    assert {(node.status.node_info.kubelet_version, node.spec.unschedulable) for node in nodes} == {("v1.37.3", None)}
    plan = build(upgraded_file, "--plan")
    assert plan.returncode == 0, plan.stderr


def test_each_machine_gets_its_updates_and_restarts(upgraded_file, tmp_path):
    session = open_session(upgraded_file)
    machines = session.environment.machines
    for machine in machines:
        session.shell.check(machine, OFFER_UPDATE)
    started = {machine: session.shell.check(machine, STARTED) for machine in machines}

    assert start_drill("update", upgraded_file, tmp_path).wait() == 0

    for machine in machines:
        assert session.shell.check(machine, "dpkg-query --show outdated").split() == ["outdated", "2"]
        assert session.shell.check(machine, STARTED) != started[machine]
    plan = run_haproof("update", "--plan", f"--env={upgraded_file}")
    assert plan.returncode == 0, plan.stderr
