"""A build on three hosts: it spreads machines, finds them after they have moved, and goes on without a host."""

from types import SimpleNamespace
from unittest import mock

import pytest

from clients.proxmox import OFFLINE
from clients.proxmox_ha import HaManager
from common.errors import ActionFailed
from environments.placement import place_machines
from provisioning.action import BuildFailed
from provisioning.backup.machines import back_up
from provisioning.removal import list_removals
from provisioning.target.cluster_preflight import check_spanning_networks
from provisioning.target.disks import parse_storages
from steps import hosts as steps
from tests.support.hosts import load_cluster, put_on, serve_site

pytestmark = pytest.mark.slow
FILE_SERVER, DATA_NODE = 240, 211


@pytest.fixture
def site(tmp_path, request):
    with serve_site(tmp_path, **getattr(request, "param", {})) as served:
        yield served


def declared(environment):
    return {machine.name: host for machine, host in place_machines(environment).items()}


def remove(site):
    session = site.open(site.load().model_copy(update={"edge": None}))
    with site.lab.running_clock():
        for removal in list_removals(session):
            removal.delete()
    return session


@pytest.mark.parametrize("site", [{}, {"release": "8.4"}], ids=["rules", "groups"], indirect=True)
def test_target_is_built_survives_the_host_of_its_address_and_is_removed(site):
    site.build()
    session = site.open()
    environment, hypervisor = session.environment, session.hypervisor
    assert site.locate() == declared(environment)
    assert {*parse_storages(hypervisor.config(FILE_SERVER)).values()} == {"nas"}
    assert {*parse_storages(hypervisor.config(DATA_NODE)).values()} == {"local-lvm"}
    site.lab.advance(30)
    steps.managed_machines_are_started(environment, hypervisor)

    site.lab.cluster.power_off("pve")
    site.lab.advance(10)
    vms = site.open().hypervisor.vms()
    assert {vm.host for vm in vms.values() if vm.status == OFFLINE} == {"pve"}
    assert sum(vm.status == "running" for vm in vms.values()) == 10
    with pytest.raises(BuildFailed, match=r"pve is offline, with srvk8s-master01, "):
        site.build(plan=True)
    with pytest.raises(ActionFailed, match="machines are on pve, which must be online; nothing was deleted"):
        remove(site)
    site.lab.advance(230)
    assert hypervisor.power(FILE_SERVER) == "running"

    site.lab.cluster.power_on("pve")
    site.lab.advance(90)
    assert site.locate()["srv-nfs01"] != "pve"
    assert site.build().changed == 0

    manager = HaManager(remove(site).hypervisor)
    assert (hypervisor.vms(), manager.read_resources(), manager.read_host_lists()) == ({}, {}, {})


@pytest.mark.parametrize("site", [{"hosts": 1}], indirect=True)
def test_target_on_one_host_grows_without_a_machine_being_stopped(site):
    site.build(site.load(hosts=()))
    site.lab.cluster.resize(3)
    site.lab.driver.calls.clear()
    planned = [line for lines in site.build(plan=True).changes.values() for line in lines]
    assert {
        "migrate srvdbm02 from pve to pve2",
        "move the drive scsi0 of srv-nfs01 to nas",
        "let Proxmox HA restart srv-nfs01 on another host",
    } <= {*planned}
    assert site.lab.driver.calls == []
    site.build()
    assert site.locate() == declared(site.load())
    assert not {operation for operation, _ in site.lab.driver.calls} & {"stop", "shutdown", "start", "clone_disk"}
    assert site.build().changed == 0


def test_machine_that_was_migrated_by_hand_stays_and_is_found(site):
    site.build()
    session = site.open()
    environment, hypervisor = session.environment, session.hypervisor
    options = {"online": 1, "with__local__disks": 1}
    assert site.lab.task("POST", "/nodes/pve3/qemu/123/migrate", target="pve", **options) == "OK"
    plan = site.build(plan=True)
    assert (plan.changed, plan.manual_settings) == (0, [])
    assert "vzdump-qemu-123" in back_up(hypervisor, 123, "backup").volume
    hypervisor.reboot(123)
    assert site.locate()["srvk8s-worker03"] == "pve"

    hypervisor.migrate(DATA_NODE, "pve2")
    point = "pve2 has every copy of the database's data (srvdbm01, srvdbm02)"
    assert site.build(plan=True).manual_settings == [f"after a migration, {point}"]
    with pytest.raises(AssertionError, match="pve2 has every copy"):
        steps.machines_are_spread(environment, hypervisor)

    site.build(site.load(machines=put_on(srvk8s_worker03="pve2", srvk8s_worker01="pve", srvk8s_worker02="pve2")))
    assert site.locate()["srvk8s-worker03"] == "pve2", "the file moves a machine"

    # A file without hosts finds them, too.
    alone = site.open(site.load(hosts=(), hypervisor={"api_url": site.lab.api_url("pve")})).hypervisor
    assert alone.power(113) == "running"
    assert alone.vms()[113].on_node


def test_disabled_rule_is_enabled_and_groups_that_block_rules_are_named(site, monkeypatch):
    site.build()
    hypervisor = site.open().hypervisor
    (rule,) = hypervisor.cluster("ha/rules")
    for disable in (1, 0):
        hypervisor.change_cluster("put", f"ha/rules/{rule['rule']}", type=rule["type"], disable=disable)
    assert site.build().changes["Proxmox HA declared"] == ("set disable of srv-nfs01 in Proxmox HA",)
    assert not hypervisor.cluster("ha/rules")[0].get("disable")

    read = type(hypervisor).cluster

    def read_with_group(client, path, **more):
        return [{"group": "old"}] if path == "ha/groups" else read(client, path, **more)

    monkeypatch.setattr(type(hypervisor), "cluster", read_with_group)
    with pytest.raises(BuildFailed, match=r"accepts no rule until it has migrated its groups \(old\)"):
        site.build(plan=True)


def test_machines_are_listed_while_one_is_deleted(site, monkeypatch):
    site.build()
    hypervisor, inventory = site.open().hypervisor, site.lab.hypervisor.inventory
    get = inventory.get

    def delete_and_get(vmid, node=None):
        if vmid == DATA_NODE:
            inventory.remove(vmid)
        return get(vmid, node)

    monkeypatch.setattr(inventory, "get", delete_and_get)
    assert FILE_SERVER in {row["vmid"] for row in hypervisor.cluster("resources", type="vm")}
    assert DATA_NODE not in inventory


def test_scenario_waits_for_the_next_round_of_proxmox_ha(site, monkeypatch):
    site.build()
    session = site.open()
    environment, hypervisor = session.environment, session.hypervisor
    hypervisor.change_cluster("put", f"ha/resources/vm:{FILE_SERVER}", state="ignored")
    site.lab.advance(30)
    hypervisor.change_cluster("put", f"ha/resources/vm:{FILE_SERVER}", state="started")
    with monkeypatch.context() as patch:  # the lab's clock stands still, so the manager has no round
        patch.setattr(steps, "TRANSITION_TIMEOUT_S", 0)
        with pytest.raises(AssertionError, match="expected Proxmox HA to restart it, found queued"):
            steps.managed_machines_are_started(environment, hypervisor)

    read_states = steps.HaManager.read_states

    def read_before_round(manager):
        states = read_states(manager)
        site.lab.advance(10)
        return states

    monkeypatch.setattr(steps.HaManager, "read_states", read_before_round)
    steps.managed_machines_are_started(environment, hypervisor)


def test_changes_of_proxmox_ha_fail_their_scenarios(site):
    site.build()
    session = site.open()
    environment, hypervisor = session.environment, session.hypervisor
    hypervisor.change_cluster("put", f"ha/resources/vm:{FILE_SERVER}", state="ignored")
    with pytest.raises(AssertionError, match="expected Proxmox HA to restart it, found ignored"):
        steps.managed_machines_are_started(environment, hypervisor)
    assert site.build().changes["Proxmox HA declared"] == ("set state of srv-nfs01 in Proxmox HA",)

    hypervisor.task("post", f"qemu/{FILE_SERVER}/move_disk", disk="scsi0", storage="local-lvm", delete=1)
    local = "srv-nfs01 is under Proxmox HA, and its drive scsi0 is on local-lvm: qm disk move 240 scsi0 nas --delete"
    with pytest.raises(AssertionError, match=local):
        steps.no_drive_is_local(environment, hypervisor)
    with pytest.raises(BuildFailed, match=local):
        site.build()


@pytest.mark.parametrize(
    ("changes", "error"),
    [
        ({"shared_storage": "local-lvm"}, "the storage local-lvm is not shared"),
        ({"shared_storage": "ceph"}, "pve3 has no storage ceph"),
        ({"hosts": {"pve4": {"api_url": "https://127.0.9.14"}}}, "pve4 is no node of this cluster"),
    ],
)
def test_preflight_names_what_the_hosts_lack(site, changes, error):
    with pytest.raises(BuildFailed, match=error):
        site.build(site.load(hypervisor=changes))
    assert site.lab.driver.calls == []


def test_bridges_of_the_guide_for_one_host_are_refused():
    rows = [
        {"iface": "vmbr1", "type": "bridge", "bridge_ports": "", "cidr": "172.31.0.1/24"},
        {"iface": "vmbr2", "type": "OVSBridge", "ovs_ports": "bond0"},
    ]
    hypervisor = SimpleNamespace(on=lambda _: mock.Mock(call=lambda *_: rows))
    first, second = check_spanning_networks(load_cluster(), hypervisor, ["pve"])
    assert first.startswith("vmbr1 of pve has no port")
    assert second.startswith("the gateway 172.31.0.1 of the network cluster is on vmbr1 of pve")


def test_every_kind_of_drive_counts():
    config = {
        "scsi0": "nas:240/vm-240-disk-0.raw,size=20G",
        "ide2": "local:iso/debian.iso,media=cdrom",
        "ide0": "none,media=cdrom",
        "efidisk0": "local-lvm:vm-240-disk-1",
        "virtio1": "/dev/disk/by-path/pci-0000:00:17.0-ata-1,size=1T",
        "unused0": "local-lvm:vm-240-disk-2",
        "scsihw": "virtio-scsi-pci",
    }
    assert parse_storages(config) == {"scsi0": "nas", "ide2": "local", "efidisk0": "local-lvm", "virtio1": ""}
