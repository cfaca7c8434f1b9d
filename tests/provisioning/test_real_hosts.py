"""Builds on hosts as owners have them: with local resolvers, slow storages and thin disks, and with reboots."""

import re
import threading
from contextlib import suppress
from pathlib import Path
from unittest import mock

import pytest

from environments.load import find_environment, read_settings
from environments.roles import Role
from lab.pve.errors import PveError
from lab.pve.storage import NAS_RESIZE_S
from provisioning.action import BuildFailed
from provisioning.bringup import create_actions
from provisioning.build import run_actions
from tests.support.hosts import serve_site

pytestmark = pytest.mark.slow
DOCS = Path(__file__).parents[2] / "docs"
OWN_SERVERS = {"cluster": {"nameservers": ["192.0.2.53"]}, "database": {"nameservers": ["192.0.2.53"]}}


@pytest.fixture
def site(tmp_path):
    with serve_site(tmp_path, hosts=1) as served:
        yield served


def load(site, *roles, **changes):
    """One host, with the first machine of each role."""
    environment = site.load(hosts=(), **changes)
    return environment.model_copy(update={"machines": tuple(environment.with_role(role)[0] for role in roles)})


# Name servers


@pytest.mark.parametrize("servers", [("127.0.0.1",), ("127.0.0.53", "::1"), ()])
def test_host_whose_resolver_is_its_own_stops_a_build_before_it_creates_anything(site, servers):
    site.lab.hypervisor.name_servers = servers
    with pytest.raises(BuildFailed, match=r"resolve no name: set `nameservers` in \[networks.cluster\]"):
        site.build(load(site, Role.WORKER))
    assert list(site.lab.hypervisor.inventory) == []
    assert site.build(load(site, Role.WORKER, networks=OWN_SERVERS), plan=True).changed


@pytest.mark.parametrize(
    ("servers", "warns"),
    [(("100.100.100.100",), True), (("fe80::1%vmbr0",), True), (("127.0.0.1", "192.0.2.1"), False)],
)
def test_resolver_that_machines_may_not_reach_is_a_warning(site, caplog, servers, warns):
    site.lab.hypervisor.name_servers = servers
    site.build(load(site, Role.WORKER), plan=True)
    assert ("which they may not reach" in caplog.text) is warns


def test_built_target_does_not_need_the_resolver_of_its_host(site):
    site.build(load(site, Role.WORKER))
    site.lab.hypervisor.name_servers = ("127.0.0.1",)
    assert site.build(load(site, Role.WORKER)).changed == 0


@pytest.mark.parametrize(("before", "after"), [({}, OWN_SERVERS), (OWN_SERVERS, {})], ids=["added", "removed"])
def test_only_machines_that_serve_nothing_restart_for_their_name_servers(site, monkeypatch, before, after):
    site.build(load(site, Role.WORKER, Role.NFS, networks=before))
    environment, driver, scripts = load(site, Role.WORKER, Role.NFS, networks=after), site.lab.driver, []
    worker, server = environment.machines

    def check(machine, script, **_):
        scripts.append((script, len(driver.calls)))
        return "export\t/mnt/shared" if machine == server else ""

    def build(**options):
        actions = create_actions(environment.model_copy(update={"edge": None}), site.open().state)
        chosen = [action for action in actions if action.name in ("machines configured", "name servers applied")]
        return run_actions(chosen, mock.Mock(), **options)

    shell = mock.Mock(check=check, **{"public_key.return_value": site.lab.driver.specs[worker.vmid].authorized_keys[0]})
    monkeypatch.setattr("provisioning.bringup.Shell", lambda *_: shell)
    for name in ("Database", "NdbCluster", "Cluster"):  # they need machines of all roles
        monkeypatch.setattr(f"provisioning.bringup.{name}", mock.Mock())
    driver.calls.clear()
    planned = build(plan=True).changes
    assert build().changes == planned
    assert driver.calls == [("shutdown", worker.vmid), ("start", worker.vmid)]
    assert driver.specs[worker.vmid].nameservers == (("192.0.2.53",) if after else ())
    assert [calls for script, calls in scripts if "ssh_deletekeys: false" in script] == [0], "host keys would change"
    assert build().changed == 0


# Disks


def load_on_nas(site, count=1):
    environment = site.load(hypervisor={"storage": "nas"})
    machines = environment.with_role(Role.CONTROL_PLANE, Role.WORKER)[:count]
    return environment.model_copy(update={"machines": machines})


def list_resizes(site):
    return [task.exitstatus for task in site.lab.hypervisor.tasks if task.type == "resize"]


@pytest.fixture
def cluster(tmp_path):
    with serve_site(tmp_path) as served:
        yield served


def test_disks_on_file_storage_grow_one_at_a_time(cluster, monkeypatch):
    together = threading.Barrier(4)

    def wait(duration_s):
        """The first resize is so slow that all others would begin."""
        if duration_s == NAS_RESIZE_S:
            with suppress(threading.BrokenBarrierError):
                together.wait(2)

    monkeypatch.setattr(cluster.lab.clock, "wait", wait)
    cluster.build(load_on_nas(cluster, 4))
    assert set(list_resizes(cluster)) == {"OK"}


def test_disk_that_has_grown_in_spite_of_a_timeout_gets_its_size(cluster):
    storage, environment = cluster.lab.hypervisor.storage, load_on_nas(cluster)
    storage._growing = {f"disk {number} of a neighbour" for number in range(3)}
    cluster.build(environment)
    assert sum("got timeout" in status for status in list_resizes(cluster)) >= len(environment.machines)
    assert cluster.build(environment).changed == 0


def test_disk_that_never_grows_in_time_names_the_cure(cluster, monkeypatch):
    error = PveError(500, "command '/usr/bin/qemu-img resize '--preallocation=metadata' ...' failed: got timeout")
    monkeypatch.setattr(cluster.lab.hypervisor.storage, "grow", mock.Mock(side_effect=error))
    with pytest.raises(BuildFailed, match="pvesm set nas --preallocation off"):
        cluster.build(load_on_nas(cluster))
    assert len(list_resizes(cluster)) == 3


@pytest.mark.parametrize("is_template_old", [False, True])
def test_all_disks_of_new_machines_pass_trims_on(site, is_template_old):
    if is_template_old:
        site.build(load(site))
        set_root_without_discard(site, site.load().hypervisor.template.vmid)
    environment = load(site, Role.NFS)
    site.build(environment)
    config = site.lab.config(environment.machines[0].vmid)
    disks = [value for key, value in config.items() if re.fullmatch(r"scsi\d+", key) and "cloudinit" not in value]
    assert {"discard=on" in disk for disk in disks} == {True}


def test_machine_without_discard_is_left_as_it_is(site):
    environment = load(site, Role.WORKER)
    site.build(environment)
    set_root_without_discard(site, environment.machines[0].vmid)
    assert site.build(environment).changed == 0


def set_root_without_discard(site, vmid):
    site.lab.call("PUT", f"/nodes/pve/qemu/{vmid}/config", scsi0=site.lab.config(vmid)["scsi0"].partition(",")[0])


# The guides


def test_commands_of_the_guide_stop_workers_before_their_files_and_their_database(site):
    environment = load(site, Role.WORKER, Role.NDB_DATA, Role.NDB_SQL, Role.NFS)
    worker, data, sql, files = (machine.vmid for machine in environment.machines)

    def reboot_host():
        site.build(environment)
        site.lab.driver.calls.clear()
        assert site.lab.task("POST", "/nodes/pve/stopall", max__workers=1) == "OK"
        return [vmid for _, vmid in site.lab.driver.calls]

    assert reboot_host() == [files, sql, data, worker]
    pattern = r"^for id in ([\d ]+); do qm set \$id --startup (\S+); done"
    for ids, value in re.findall(pattern, (DOCS / "proxmox.md").read_text(), re.MULTILINE):
        for vmid in {*map(int, ids.split())} & {worker, data, sql, files}:
            site.lab.call("PUT", f"/nodes/pve/qemu/{vmid}/config", startup=value)
    assert reboot_host() == [worker, sql, files, data]


def test_file_of_the_guide_for_several_hosts_has_supported_versions(tmp_path):
    example = re.search(r"```toml\n(extends.*?)```", (DOCS / "hosts.md").read_text(), re.DOTALL)[1]
    (tmp_path / "my.toml").write_text(f'name = "my"\n{example}')
    written, supported = read_settings(tmp_path / "my.toml"), read_settings(find_environment("supported"))
    assert written["kubernetes"]["version"] == supported["kubernetes"]["version"]
