"""The first build on Proxmox VE: the build's actions use the lab's API, which is as strict as the real one."""

import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Address
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest import mock

import pytest

from clients.local_state import State, base
from clients.proxmox import ProxmoxClient
from clients.proxmox_transport import HypervisorError
from common.errors import ActionFailed
from common.parallel import in_parallel
from environments.load import find_environment, load_environment
from environments.model import Environment
from provisioning.action import Action, BuildFailed
from provisioning.actions.machines import (
    TEMPLATE_TAG,
    MachineContext,
    MachinesCloned,
    MachinesConfigured,
    MachinesReachable,
    MachinesRunning,
    TemplateMade,
)
from provisioning.build import BuildResult, run_actions
from provisioning.removal import list_removals
from provisioning.session import Session
from provisioning.target.identity import format_identity, identify_target
from provisioning.target.preflight import HypervisorFit
from steps.cluster.growth import remove_worker
from tests.support.fake_driver import FakeDriver
from tests.support.lab_client import SECRET, LabClient
from tests.support.neighbour import write_neighbour

pytestmark = pytest.mark.slow
PUBLIC_KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIExample"
IMAGE = "debian-12-genericcloud-amd64.raw"


class InterruptibleDriver(FakeDriver):
    """A driver that calls a function during an operation; `callbacks` maps operations to functions."""

    def __init__(self) -> None:
        super().__init__()
        self.callbacks: dict[str, Callable[[], object]] = {}

    def _enter(self, operation: str, vmid: int) -> None:
        super()._enter(operation, vmid)
        self.callbacks.get(operation, lambda: None)()


@dataclass
class Site:
    """A Proxmox VE without machines, and the environment to build there."""

    lab: LabClient
    driver: InterruptibleDriver
    environment: Environment
    shell: mock.Mock = field(default_factory=mock.Mock)

    def actions(self, environment: Environment | None = None) -> list[Action]:
        """Return the build's actions on the hypervisor."""
        environment = environment or self.environment
        context = MachineContext(environment, environment.machines, ProxmoxClient(environment.hypervisor), self.shell)
        return [
            HypervisorFit(context),
            TemplateMade(context),
            MachinesCloned(context),
            MachinesConfigured(context),
            MachinesRunning(context),
        ]

    def build(self, environment: Environment | None = None, *, plan: bool = False) -> BuildResult:
        return run_actions(self.actions(environment), mock.Mock(), plan=plan)


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    monkeypatch.setattr("provisioning.actions.machines.is_responding", lambda _: False)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "xdg"))
    driver = InterruptibleDriver()
    lab = LabClient(tmp_path, driver)
    lab.put_image(IMAGE)
    (tmp_path / "token").write_text(SECRET)
    with lab.served() as (port, ca):
        environment = load_environment(find_environment("lab"))
        access = {"api_url": f"https://127.0.0.1:{port}", "ca": str(ca), "token": f"file:{tmp_path}/token"}
        hypervisor = type(environment.hypervisor).model_validate(environment.hypervisor.model_dump() | access)
        shell = mock.Mock()
        shell.public_key.return_value = PUBLIC_KEY
        shell.state = State(tmp_path)
        yield Site(lab, driver, identify_target(environment.model_copy(update={"hypervisor": hypervisor}))[0], shell)


@pytest.mark.parametrize("operation", ["create_disk", "clone_disk", "start"])
def test_build_tolerates_outdated_cluster_resources(site: Site, operation: str) -> None:
    """PVE broadcasts names and states every 10 s; between broadcasts its list is outdated."""
    site.driver.callbacks[operation] = site.lab.hypervisor.refresh_resources
    assert site.build().changed > 0
    assert site.build().changed == 0
    created = [vmid for called, vmid in site.driver.calls if called == "create_disk"]
    assert created == [9000], "the template was deleted and created again"


def test_build_waits_longer_for_copies_of_disks(site: Site) -> None:
    """On slow disks, a clone can take longer than 13 minutes (bpg/terraform-provider-proxmox#133)."""
    with mock.patch.object(ProxmoxClient, "wait", autospec=True, side_effect=ProxmoxClient.wait) as wait:
        site.build()
    waits = [call.args[1:] for call in wait.call_args_list]
    copies = [timeout_s for upid, timeout_s in waits if ":qmclone:" in upid or ":qmcreate:" in upid]
    assert len(copies) == len(site.environment.machines) + 1
    assert min(copies) >= 1800


def test_reboot_starts_machine_that_does_not_power_off_in_time(site: Site) -> None:
    """Otherwise it would power off later, and stay off."""
    site.build()
    hypervisor, vmid = ProxmoxClient(site.environment.hypervisor), site.environment.machines[0].vmid
    site.driver.failures["shutdown"] = "got timeout"
    site.driver.calls.clear()
    hypervisor.reboot(vmid)
    assert site.driver.calls == [("shutdown", vmid), ("stop", vmid), ("start", vmid)]
    hypervisor.start(vmid)  # no error if it runs already
    assert hypervisor.power(vmid) == "running"


def test_build_waits_for_cloud_init_before_it_installs_packages(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """By default, cloud-init upgrades new machines and locks apt, and SSH works long before it finishes."""
    site.build()
    assert [vmid for vmid, guest in site.driver.specs.items() if guest.upgrade] == []
    calls = tmp_path / "calls"
    program = tmp_path / "cloud-init"
    program.write_text(f"#!/bin/sh\necho $* >> {calls}\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr("provisioning.target.host_proof.HostProofs.check", lambda *_: None)
    site.shell.check = lambda _, script, **__: subprocess.run(["sh", "-c", script], check=True)
    machines = site.environment.machines
    MachinesReachable(
        MachineContext(site.environment, machines, ProxmoxClient(site.environment.hypervisor), site.shell)
    ).apply()
    assert calls.read_text().splitlines() == ["status --wait"] * len(machines)


# Identity of a target


def change_ids_and_addresses(environment: Environment, vmid: int = 0, network: str = "") -> Environment:
    """Return the environment with `vmid` added to all VM ids, and `network` as the start of all addresses."""
    machines = [
        machine.model_copy(
            update={
                "vmid": machine.vmid + vmid,
                "addresses": {
                    name: type(address)(str(address).replace("172.31.0", network).replace("10.20.20", network))
                    if network
                    else address
                    for name, address in machine.addresses.items()
                },
            }
        )
        for machine in environment.machines
    ]
    return environment.model_copy(update={"machines": tuple(machines)})


def read_configs(site: Site) -> dict[int, dict[str, Any]]:
    """Return the configuration of every VM except the template."""
    return {vm.vmid: dict(site.lab.config(vm.vmid)) for vm in site.lab.hypervisor.inventory if not vm.is_template}


def test_target_keeps_identity_when_environment_is_renamed(site: Site, tmp_path: Path) -> None:
    site.build()
    tag = site.environment.tag
    (tmp_path / "xdg").rename(tmp_path / "of another runner")
    renamed, state = identify_target(site.environment.model_copy(update={"name": "other"}))
    assert (renamed.tag, state.folder.name) == (tag, tag.removeprefix("haproof-"))
    assert site.build(renamed).changed == 0


def test_only_lost_target_takes_identity_of_backup(site: Site) -> None:
    restored, state = identify_target(site.environment, "0123456789ab")
    assert (restored.tag, state.folder.name) == ("haproof-0123456789ab", "0123456789ab")
    site.build(restored)
    assert identify_target(site.environment)[0].tag == restored.tag
    with pytest.raises(ActionFailed, match="belong to the target 0123456789ab, and the backup is of ba9876543210"):
        identify_target(site.environment, "ba9876543210")
    assert identify_target(site.environment)[0].tag == restored.tag


def test_two_environments_with_same_name_share_a_hypervisor(site: Site) -> None:
    site.build()
    before = read_configs(site)
    second, _ = identify_target(change_ids_and_addresses(site.environment, vmid=1000, network="172.31.7"))
    assert second.name == site.environment.name
    assert second.tag != site.environment.tag
    site.build(second)
    after = read_configs(site)
    assert {vmid: after[vmid] for vmid in before} == before
    assert len(after) == 2 * len(before)
    assert site.build().changed == 0


def test_second_site_of_make_neighbours_leaves_first_unchanged(site: Site, tmp_path: Path) -> None:
    """Its bridges, VM ids and sizes are valid with the role from docs/proxmox.md."""
    site.build()
    before = read_configs(site)
    neighbour = load_environment(write_neighbour(tmp_path))
    second, _ = identify_target(neighbour.model_copy(update={"hypervisor": site.environment.hypervisor}))
    assert site.build(second).changed > 0
    assert site.build(second).changed == 0
    assert {vmid: config for vmid, config in read_configs(site).items() if vmid in before} == before


def test_copied_file_with_same_vm_ids_is_rejected_before_any_change(site: Site) -> None:
    """A user who copies seed.toml for a second site may forget to change the VM ids."""
    site.build()
    before = read_configs(site)
    with pytest.raises(ActionFailed, match=r"VM 111 on .* is the srvk8s-master01 of another environment file"):
        identify_target(change_ids_and_addresses(site.environment, network="172.31.7"))
    assert read_configs(site) == before


def test_target_of_earlier_version_gets_identity_at_next_build(site: Site) -> None:
    site.build()
    for vmid, current in read_configs(site).items():
        notes = "\n".join(("mine", *current["description"].splitlines()[1:]))
        site.lab.call("PUT", f"/nodes/pve/qemu/{vmid}/config", tags="haproof-lab", description=notes, ciupgrade=1)
    (base() / "lab").mkdir()
    (base() / "lab" / "known_hosts").write_text("pinned")
    for file in (base() / "places").iterdir():
        file.unlink()
    environment, state = identify_target(site.environment)
    assert state.known_hosts.read_text() == "pinned"
    assert site.build(environment).changed == len(environment.machines)
    config = site.lab.config(111)
    assert config["description"].splitlines()[:2] == [f"haproof target {environment.identity}", "mine"]
    assert environment.tag in config["tags"].split(";")
    assert identify_target(site.environment)[0].tag == environment.tag


def test_interrupted_clone_without_tag_belongs_to_target(site: Site) -> None:
    site.build()
    site.lab.call("PUT", "/nodes/pve/qemu/111/config", tags="haproof-template")
    assert site.build().changes["machines configured"] == ("set tags of srvk8s-master01",)


def test_build_waits_for_clone_of_interrupted_one(site: Site) -> None:
    """Until its first disk is copied, a clone has neither name nor tags, like a machine of another user."""
    run_actions(site.actions()[:2], mock.Mock())
    hypervisor, machine = ProxmoxClient(site.environment.hypervisor), site.environment.machines[0]
    parameters = {"name": machine.name, "description": format_identity(site.environment.identity), "full": 1}
    copied = threading.Event()
    site.driver.callbacks["clone_disk"] = lambda: copied.wait(10)
    hypervisor.call("post", "qemu/9000/clone", newid=machine.vmid, pool="haproof", **parameters)
    assert hypervisor.vms()[machine.vmid].name == f"VM {machine.vmid}"
    threading.Timer(0.5, copied.set).start()
    cloned = site.build().changes["machines cloned"]
    assert len(cloned) == len(site.environment.machines) - 1


def test_interrupted_build_ends_with_its_running_changes_and_starts_no_others(site: Site) -> None:
    """The end of the build releases the lock of the target."""
    signal.signal(signal.SIGINT, signal.default_int_handler)  # background jobs of a shell ignore it
    run_actions(site.actions()[:2], mock.Mock())

    def interrupt() -> None:
        site.driver.callbacks.clear()
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)
        time.sleep(0.5)

    site.driver.callbacks["clone_disk"] = interrupt
    with pytest.raises(KeyboardInterrupt):
        site.actions()[2].apply()
    assert {task.exitstatus for task in site.lab.hypervisor.tasks} == {"OK"}
    assert {config["tags"] for config in read_configs(site).values()} == {TEMPLATE_TAG}, "a clone was configured"


@pytest.mark.parametrize("error", [KeyboardInterrupt, RuntimeError])
def test_no_change_begins_if_not_all_threads_were_started(monkeypatch, error):
    start, started, changed = threading.Thread.start, [], []

    def start_and_fail(thread):
        start(thread)
        started.append(thread)
        raise error

    monkeypatch.setattr(threading.Thread, "start", start_and_fail)
    with pytest.raises(error):
        in_parallel(["first", "second"], changed.append)
    started[0].join(10)
    assert (changed, started[0].is_alive()) == ([], False)


def test_name_servers_that_are_no_longer_declared_are_removed(site: Site) -> None:
    environment = site.environment.model_copy(update={"machines": site.environment.machines[:1]})
    network = environment.networks["cluster"].model_copy(update={"nameservers": (IPv4Address("9.9.9.9"),)})
    edited = environment.model_copy(update={"networks": {**environment.networks, "cluster": network}})
    for declared, expected in ((edited, "9.9.9.9"), (environment, None)):
        run_actions(site.actions(declared)[:4], mock.Mock())
        assert site.lab.config(111).get("nameserver") == expected


def test_extra_worker_is_removed_only_if_it_belongs_to_target(site: Site) -> None:
    """Another user may have created a VM with the id that was free when the scenario started."""
    site.build()
    hypervisor, cluster = ProxmoxClient(site.environment.hypervisor), mock.Mock()
    cluster.core.list_node.return_value.items = []
    cluster.core.list_pod_for_all_namespaces.return_value.items = []
    last = site.environment.machines[-1]
    unknown = last.model_copy(update={"name": "worker-more"})
    remove_worker(site.environment, unknown, hypervisor, cluster)
    assert last.vmid in read_configs(site)
    remove_worker(site.environment, last, hypervisor, cluster)
    assert last.vmid not in read_configs(site)


def test_extra_worker_leaves_no_pod_that_a_daemon_set_would_count(site: Site) -> None:
    worker, cluster = site.environment.machines[-1], mock.Mock()
    cluster.core.list_node.return_value.items = []
    pods = [mock.Mock(metadata=mock.Mock(namespace=name)) for name in ("metallb-system", "kube-system", "kube-system")]
    cluster.core.list_pod_for_all_namespaces.return_value.items = pods
    remove_worker(site.environment, worker, ProxmoxClient(site.environment.hypervisor), cluster)
    assert cluster.core.delete_collection_namespaced_pod.call_args_list == [
        mock.call(
            name, field_selector=f"spec.nodeName={worker.name}", grace_period_seconds=0, _request_timeout=mock.ANY
        )
        for name in ("kube-system", "metallb-system")
    ]


def test_only_build_that_creates_a_machine_expects_its_proof(site: Site) -> None:
    """After a plan, another runner may create the machines."""
    hashes = site.shell.state.folder / "new-machines"
    site.build(plan=True)
    assert not hashes.exists()
    site.build()
    assert len(list(hashes.iterdir())) == len(site.environment.machines)


# Checks before the first change


def test_all_missing_hypervisor_requirements_are_reported_together(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each line says how to fix it. The lab would reject the build's requests for the same reasons."""
    lab = site.lab.hypervisor
    monkeypatch.setattr(lab, "bridges", lab.bridges[:1])
    storages = lab.storage.definitions
    storages["local"] = replace(storages["local"], content=("iso",))
    monkeypatch.setattr(type(lab.storage), "definitions", storages)
    monkeypatch.setattr("lab.api.cluster.VERSIONS", {site.lab.cluster.release: "8.3.5"})
    granted = site.lab.auth.privileges[site.environment.hypervisor.token_id]
    monkeypatch.setitem(granted, "/pool/haproof", granted["/pool/haproof"] - {"VM.Clone"})
    monkeypatch.setitem(granted, "/", granted["/"] - {"Sys.Modify"})
    site.lab.make_template()
    site.lab.make_vm(111, name="payroll")
    oversized = site.environment.machines[1].model_copy(update={"cores": 1000})
    machines = (site.environment.machines[0], oversized, *site.environment.machines[2:])
    with pytest.raises(BuildFailed) as raised:
        site.build(site.environment.model_copy(update={"machines": machines}))
    report = str(raised.value)
    for line in (
        "Proxmox VE 8.3.5 is too old, 8.4 is needed: apt update",
        "lacks VM.Clone on /pool/haproof: pveum acl modify /pool/haproof --users haproof@pve --roles Haproof",
        "lacks Sys.Modify on /: pveum acl modify / --users haproof@pve --roles HaproofJobs --propagate 0",
        "VM 111, meant for srvk8s-master01, is “payroll”",
        "pve has no bridge vmbr2: add it as in step 2 of docs/proxmox.md",
        "storage local does not accept import: pvesm set local --content iso,import",
        "srvk8s-master02 needs 1000: declare fewer",
    ):
        assert line in report
    assert len(read_configs(site)) == 1


def test_token_that_is_separated_from_its_user_is_reported(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """By default, tokens have no privileges of their own. Proxmox VE refuses them the state of the host."""
    monkeypatch.setitem(site.lab.auth.privileges, site.environment.hypervisor.token_id, {})
    with pytest.raises(BuildFailed) as raised:
        site.build()
    report = str(raised.value)
    assert "lacks Sys.AccessNetwork, Sys.Audit on /nodes/pve: pveum acl modify /nodes/pve" in report
    assert "separated from it and has none: pveum user token modify haproof@pve haproof --privsep 0" in report


def test_token_of_readme_cannot_change_vms_outside_its_pool(site: Site) -> None:
    site.build()
    site.lab.make_vm(555)
    hypervisor = ProxmoxClient(site.environment.hypervisor)
    assert hypervisor.vms()[555].name == "vm555"
    for call in (
        lambda: hypervisor.task("delete", "qemu/555"),
        lambda: hypervisor.start(555),
        lambda: hypervisor.call("put", "qemu/555/config", cores=1),
        lambda: hypervisor.task("post", "qemu/9000/clone", newid=556, full=1),
        lambda: hypervisor.task("post", "qemu/111/snapshot", snapname="one"),
    ):
        with pytest.raises(HypervisorError, match=r"403 Forbidden: Permission check failed \(/vms/\d+, VM\."):
            call()


def test_removal_of_target_keeps_machines_of_other_target(site: Site) -> None:
    second, _ = identify_target(change_ids_and_addresses(site.environment, vmid=1000, network="172.31.7"))
    for environment in (site.environment, second):
        site.build(environment)
    before = read_configs(site)
    for vmid in (111, 1111):  # as after an interrupted clone
        site.lab.call("PUT", f"/nodes/pve/qemu/{vmid}/config", tags="")
    before[111] = dict(site.lab.config(111))

    def remove_all(environment: Environment) -> list[str]:
        without_edge = environment.model_copy(update={"edge": None})
        hypervisor = ProxmoxClient(environment.hypervisor)
        removals = list_removals(cast(Session, SimpleNamespace(environment=without_edge, hypervisor=hypervisor)))
        for removal in removals:
            removal.delete()
        return [removal.line.partition(" ")[0] for removal in removals]

    assert remove_all(second) == ["machines"], "the first target still uses the template"
    assert read_configs(site) == {vmid: config for vmid, config in before.items() if vmid < 1000}
    assert remove_all(site.environment) == ["machines", "template"]
    assert list(site.lab.hypervisor.inventory) == []
