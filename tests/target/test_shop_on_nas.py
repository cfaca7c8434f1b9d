"""Shoppers order on the lab's `nas` while each host is lost: `make long SUITE=nas-shop PLUGINS=FOLDER`."""

import json
import os
from contextlib import contextmanager
from functools import partial

import pytest

from certificate.record import Record
from chaos.record.shoppers import WARM_UP_ORDERS
from common.verdict import Verdict
from environments.roles import NAS_UNIT, Role
from health.built import TargetState
from health.part_state import HEALTHY_STATE
from provisioning.nas.place import MARKER
from provisioning.session import open_session
from results.drill_verdict import DrillVerdict
from results.waits import SHOPPERS, describe_waits
from tests.plugins.test_real_plugins import FOLDER, list_plugins
from tests.support.lab_nas import find_site
from tests.support.lab_plugins import LabSite
from tests.support.live_lab import changed, run_haproof, run_module, wait_until_healthy

pytestmark = [
    pytest.mark.lab,
    pytest.mark.nas,
    pytest.mark.skipif(not FOLDER, reason="needs a folder: make long SUITE=nas-shop PLUGINS=FOLDER"),
]
DESIGN = os.environ.get("HAPROOF_DESIGN", "nas")
# Must-use plugins that act on the shoppers' third order, after the shop has stored it.
ON_THIRD_ORDER = """<?php
add_action('woocommerce_payment_complete', function ($id) {{
    update_option('sabotage_{name}', $count = get_option('sabotage_{name}', 0) + 1, false);
    $count == {number} && register_shutdown_function(function () use ($id) {{ $order = wc_get_order($id); {code} }});
}});
"""
DOUBLE = "$copy = wc_create_order(); $copy->set_address($order->get_address()); $copy->save();"
MUTATIONS = {
    "lost": ("$order->delete(true);", "writes (order) acknowledged and lost"),
    "doubled": (DOUBLE, "writes (order) found twice"),
}
# Changes of the file server: the command, what undoes it, and the reason of the failure.
WRONG_CLIENTS = {
    "unmounted": (f"systemctl stop {NAS_UNIT}", f"systemctl start {NAS_UNIT}", "mounted on srv-nfs01"),
    "not mounted at boot": (f"systemctl disable {NAS_UNIT}", f"systemctl enable {NAS_UNIT}", "at each boot"),
    # This design installs no NFS server, so a unit of that name stands in.
    "serves files": ("systemd-run --unit nfs-server sleep 300", "systemctl stop nfs-server", "expected no NFS server"),
}


@pytest.fixture(scope="module")
def env(tmp_path_factory):
    site = LabSite(open_session(DESIGN))
    site.install([plugin for plugin in list_plugins() if plugin.name == "woocommerce"])
    assert "wp_wc_orders" in site.list_engines(), "the shop is not one of today"
    file = tmp_path_factory.mktemp("shop") / "shop.toml"
    file.write_text(f"extends = [{json.dumps(DESIGN)}]\n[wordpress]\ntest_shop = true\n")
    return str(file)


def run_drill(env, name, folder):
    run_module("haproof", "chaos", "run", name, "--env", env, "--chaos", "nas", "--out", str(folder))
    (file,) = folder.rglob("verdict.json")
    return json.loads(file.read_text())


@contextmanager
def add_plugin(env, text):
    file = find_site(open_session(env)) / "wp-content/mu-plugins/sabotage.php"
    file.write_text(text)
    try:
        yield
    finally:
        file.unlink()


def check_mounts(folder):
    run_haproof("check", "--env", DESIGN, "-q", "-k", "mount and own and folder", "--out", str(folder))
    (scenario,) = (one for one in Record.read(folder / DESIGN / "latest").scenarios if "own folder" in one.name)
    return scenario.verdict, scenario.reason


@pytest.mark.parametrize("name", WRONG_CLIENTS)
def test_wrong_file_server_fails_the_check(name, tmp_path):
    session, (change, undo, expected) = open_session(DESIGN), WRONG_CLIENTS[name]
    with changed(partial(session.shell.check, *session.environment.with_role(Role.NFS)), change, undo):
        verdict, reason = check_mounts(tmp_path)
    assert (verdict, expected in reason) == (Verdict.REFUTED, True), reason


def test_folder_of_another_target_fails_the_check(tmp_path):
    marker = find_site(open_session(DESIGN)).with_name(MARKER)
    with changed(marker.write_text, "another\n", marker.read_text()):
        verdict, reason = check_mounts(tmp_path / "changed")
    assert (verdict, f"has no {MARKER} of this target" in reason) == (Verdict.REFUTED, True), reason
    assert check_mounts(tmp_path / "restored")[0] is Verdict.PROVEN


def test_shoppers_outlive_each_host(env, tmp_path, say):
    drill = run_drill(env, "hypervisor-lost", tmp_path)
    for line in describe_waits(DrillVerdict(**drill).waits):
        say(line)
    assert drill["verdict"] == "proven", drill["reason"]
    assert drill["writes"]["order"]["acknowledged"] > 30
    assert {wait["subject"] for wait in drill["waits"] if wait["people"] == SHOPPERS} == {"pve", "pve2", "pve3"}
    assert [wait for wait in drill["waits"] if wait["seconds"] > 15] == []


@pytest.mark.parametrize("name", MUTATIONS)
def test_wrong_order_fails_a_drill(env, name, tmp_path):
    code, reason = MUTATIONS[name]
    with add_plugin(env, ON_THIRD_ORDER.format(name=name, number=WARM_UP_ORDERS + 3, code=code)):
        drill = run_drill(env, "replica-deleted", tmp_path)
    assert (drill["verdict"], reason in drill["reason"]) == ("refuted", True), drill["reason"]


def test_readers_get_cached_pages_without_the_nas(env):
    session = open_session(env)
    wait_until_healthy(session)
    assert set(TargetState(session).readers().values()) == {HEALTHY_STATE}
    assert run_module("lab", "nas", "off") == 0
    try:
        status = " ".join(run_haproof("status", "--env", env).stdout.split())
        readers = TargetState(session).readers()
    finally:
        assert run_module("lab", "nas", "on") == 0
    assert status.startswith("The site is down, apart from cached pages: the NAS at 172.31.0.5 does not respond."), (
        status
    )
    assert set(readers.values()) == {HEALTHY_STATE}
    wait_until_healthy(session)
