"""The lab's Proxmox API with a fake driver: operations, errors, and the state after a restart."""

import functools
import hashlib
import http.server
import json
import re
import shutil
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote

import httpx
import pytest

from lab.pve.driver import Nic
from lab.pve.tasks import UPID
from tests.support.fake_driver import FakeDriver
from tests.support.lab_client import IMAGE, SECRET, TOKEN, LabClient
from tests.support.served import run_server

QEMU = "/nodes/pve/qemu"
UNDEFINED = "property is not defined in schema and the schema does not allow additional properties"
KEYS = "ssh-ed25519 AAAA it's me\nssh-rsa BBBB other+key\n"


@pytest.fixture
def lab(tmp_path: Path) -> LabClient:
    lab = LabClient(tmp_path)
    lab.make_template()
    return lab


@pytest.fixture
def mirror(tmp_path: Path) -> Iterator[str]:
    folder = tmp_path / "mirror"
    folder.mkdir()
    (folder / "disk.raw").write_bytes(IMAGE)
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=str(folder))
    with run_server(http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler)) as server:
        yield f"http://127.0.0.1:{server.server_port}"


# ------------------------------------------------------------------ authentication


@pytest.mark.parametrize(
    ("headers", "reason"),
    [
        ({}, "No ticket"),
        ({"Authorization": f"PVEAPIToken={TOKEN}=wrong"}, "invalid token value!"),
        ({"Authorization": f"PVEAPIToken={TOKEN}="}, "invalid token value!"),
        ({"Authorization": f"PVEAPIToken=root@pam!other={SECRET}"}, "no such token 'root@pam!other'"),
        ({"Authorization": "PVEAPIToken=="}, "no such token ''"),
    ],
)
@pytest.mark.parametrize("path", ["/version", "/nodes/pve/qemu", "/no/such/path"])
def test_every_call_needs_valid_credentials(lab: LabClient, headers: dict[str, str], reason: str, path: str) -> None:
    response = lab.request("GET", path, headers=headers)
    assert response.status_code == 401
    assert response.json() == {"data": None, "message": f"{reason}\n"}


def test_repr_contains_no_secrets(lab: LabClient) -> None:
    assert SECRET not in repr(lab.auth)


# ------------------------------------------------------------------ errors that fakepve does not check


@pytest.mark.parametrize(
    ("method", "path", "parameters", "errors"),
    [
        ("GET", f"{QEMU}/99/config", {}, {"vmid": "value must have a minimum value of 100"}),
        ("PUT", f"{QEMU}/9000/config", {"net32": "virtio"}, {"net32": UNDEFINED}),
        ("PUT", f"{QEMU}/9000/config", {"net[n]": "virtio"}, {"net[n]": UNDEFINED}),
        ("PUT", f"{QEMU}/9000/config", {"net": "virtio"}, {"net": UNDEFINED}),
        ("PUT", f"{QEMU}/9000/config", {"delete": "nonsense"}, {"delete": "unknown option 'nonsense'"}),
        (
            "PUT",
            f"{QEMU}/9000/config",
            {"net1": "bridge=vmbr1", "memory": "lots"},
            {
                "net1": "invalid format - format error\nnet1.model: property is missing and it is not optional\n",
                "memory": "invalid format - format error\nmemory.current: type check ('integer') failed - got 'lots'\n",
            },
        ),
        (
            "GET",
            "/cluster/resources",
            {"type": "cat"},
            {"type": "value 'cat' does not have a value in the enumeration 'vm, storage, node, sdn'"},
        ),
        ("GET", "/cluster/nextid", {"vmid": 9000}, {"vmid": "VM 9000 already exists"}),
        ("GET", "/nodes/pve/tasks/UPID:nonsense/status", {}, {"upid": "unable to parse worker upid"}),
        (
            "GET",
            "/nodes/pve/tasks/UPID:pve:00000001:00000002:00000003:qmstart:100:root@pam:/status",
            {},
            {"upid": "no such task"},
        ),
        (
            "POST",
            "/nodes/pve/storage/local/download-url",
            {"url": "http://127.0.0.1/x", "content": "import", "filename": "x.exe"},
            {"filename": "invalid filename or wrong extension"},
        ),
        (
            "POST",
            "/nodes/pve/storage/local/download-url",
            {"url": "http://127.0.0.1/x", "content": "import", "filename": "../x.raw"},
            {"filename": "invalid filename or wrong extension"},
        ),
        (
            "POST",
            "/nodes/pve/storage/local/download-url",
            {"url": "http://127.0.0.1/x", "content": "import", "filename": "x.raw", "checksum": "00"},
            {"checksum-algorithm": "missing property required by 'checksum'"},
        ),
        (
            "POST",
            QEMU,
            {"vmid": 100, "scsi0": "local:0,import-from=local:import/debian-12.raw"},
            {"storage": "storage 'local' does not support vm images"},
        ),
    ],
)
def test_invalid_parameters_return_the_errors_of_pve(
    lab: LabClient, method: str, path: str, parameters: dict[str, object], errors: dict[str, str]
) -> None:
    response = lab.send(method, path, **parameters)
    assert response.status_code == 400
    assert response.json() == {"data": None, "message": "Parameter verification failed.\n", "errors": errors}


@pytest.mark.parametrize(
    ("method", "path", "parameters", "message"),
    [
        ("PUT", f"{QEMU}/9000/config", {}, "no options specified"),
        ("POST", f"{QEMU}/9000/agent/ping", {}, "VM 9000 is not running"),
        ("PUT", f"{QEMU}/9000/resize", {"disk": "scsi5", "size": "+1G"}, "disk 'scsi5' does not exist"),
        (
            "DELETE",
            "/nodes/pve/storage/local-lvm/content/local-lvm:base-9000-disk-0",
            {},
            "Cannot remove image, a guest with VMID '9000' exists!",
        ),
        (
            "GET",
            "/nodes/other/qemu",
            {},
            "hostname lookup 'other' failed - failed to get address info for: other: Name or service not known",
        ),
    ],
)
def test_impossible_operations_return_the_messages_of_pve(
    lab: LabClient, method: str, path: str, parameters: dict[str, object], message: str
) -> None:
    response = lab.send(method, path, **parameters)
    assert (response.status_code, response.json()) == (500, {"data": None, "message": f"{message}\n"})


@pytest.mark.parametrize(("method", "path"), [("GET", "/x"), ("POST", "/version"), ("POST", f"{QEMU}/9000/sendkey")])
def test_unknown_call_is_not_implemented(lab: LabClient, method: str, path: str) -> None:
    response = lab.send(method, path)
    assert (response.status_code, response.json()["message"]) == (501, f"Method '{method} {path}' not implemented\n")


@pytest.mark.parametrize(
    ("content_type", "body"),
    [
        ("application/json", b"{"),
        ("application/json", b"[]"),
        ("application/json", b"\xff"),
        ("multipart/form-data", b"x"),
        ("multipart/form-data; boundary=b", b"--b\r\nContent-Disposition: form-data\r\n\r\nx\r\n--b--\r\n"),
    ],
)
def test_malformed_body_returns_400(lab: LabClient, content_type: str, body: bytes) -> None:
    headers = {**lab.headers, "Content-Type": content_type}
    assert lab.request("PUT", f"{QEMU}/9000/config", headers=headers, content=body).status_code == 400


def test_json_bodies_are_equivalent_to_forms(lab: LabClient) -> None:
    body = {"cores": 3, "memory": 2048, "onboot": True, "ipconfig0": "ip=172.31.0.9/24"}
    assert lab.request("PUT", f"{QEMU}/9000/config", headers=lab.headers, json=body).status_code == 200
    config = lab.config(9000)
    assert (config["cores"], config["memory"], config["onboot"]) == (3, "2048", 1)


# ------------------------------------------------------------------ life cycle of a VM


def test_clone_gets_its_own_disk_macs_and_identity(lab: LabClient) -> None:
    lab.make_vm(101)
    source, clone = lab.config(9000), lab.config(101)
    assert clone["scsi0"].startswith("local-lvm:vm-101-disk-0,size=")
    assert source["scsi0"].startswith("local-lvm:base-9000-disk-0,size=")
    assert clone["scsi1"] == "local-lvm:vm-101-cloudinit,media=cdrom"
    assert re.fullmatch(r"virtio=BC:24:11(:[0-9A-F]{2}){3},bridge=vmbr1", clone["net0"])
    assert clone["name"] == "vm101"
    assert "template" not in clone
    assert all(source[key] != clone[key] for key in ("net0", "smbios1", "vmgenid", "digest"))
    assert lab.driver.disks[101] == IMAGE


def test_guest_starts_with_its_configuration(lab: LabClient) -> None:
    lab.make_vm(
        101,
        start=True,
        cores=2,
        memory=4096,
        cpuunits=400,
        ciuser="admin",
        sshkeys=quote(KEYS, safe=""),
        nameserver="172.31.0.1 172.31.0.2",
        net0="virtio=BC:24:11:00:00:01,bridge=vmbr1,firewall=1",
        net1="virtio=BC:24:11:00:00:02,bridge=vmbr2,link_down=1",
        ipconfig0="ip=172.31.0.11/24,gw=172.31.0.1",
    )
    spec = lab.driver.specs[101]
    assert (spec.name, spec.cores, spec.memory_mib, spec.user) == ("vm101", 2, 4096, "admin")
    assert spec.cpu_units == 400
    assert spec.authorized_keys == ("ssh-ed25519 AAAA it's me", "ssh-rsa BBBB other+key")
    assert spec.nameservers == ("172.31.0.1", "172.31.0.2")
    first, second = spec.nics
    assert (first.index, first.bridge, first.mac, str(first.address)) == (
        0,
        "vmbr1",
        "BC:24:11:00:00:01",
        "172.31.0.11/24",
    )
    assert str(first.gateway) == "172.31.0.1"
    assert second == Nic(1, "vmbr2", "BC:24:11:00:00:02", None, None, link_down=True)


def test_vm_cannot_have_more_cores_than_the_host(lab: LabClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.cpu_count", lambda: 2)
    lab.make_vm(101, cores=3)
    assert lab.task("POST", f"{QEMU}/101/status/start") == "MAX 2 vcpus allowed per VM on this node"


@pytest.mark.parametrize(
    ("net", "message"),
    [
        ("virtio,bridge=vmbr9", "bridge 'vmbr9' does not exist"),
        ("virtio", "net0: a lab guest's NIC needs a bridge"),
    ],
)
def test_unsupported_network_fails_the_start(lab: LabClient, net: str, message: str) -> None:
    lab.make_vm(101, net0=net)
    assert lab.task("POST", f"{QEMU}/101/status/start") == message
    assert 101 not in lab.driver.specs


def test_only_unique_needs_an_archive(lab: LabClient) -> None:
    assert lab.task("POST", QEMU, vmid=101, storage="local-lvm") == "OK"
    errors = lab.send("POST", QEMU, vmid=102, unique=1).json()["errors"]
    assert errors == {"archive": "missing property required by 'unique'"}


def test_power_actions_change_the_status(lab: LabClient) -> None:
    lab.make_vm(101)

    def run_action(action: str, **parameters: object) -> str:
        exit_status = lab.task("POST", f"{QEMU}/101/status/{action}", **parameters)
        assert exit_status == "OK", f"{action}: {exit_status}"
        return str(lab.call("GET", f"{QEMU}/101/status/current")["qmpstatus"])

    assert run_action("start") == "running"
    assert run_action("suspend") == "paused"
    assert lab.call("GET", f"{QEMU}/101/status/current")["status"] == "running"
    assert [vm.get("qmpstatus") for vm in lab.call("GET", QEMU) if vm["vmid"] == 101] == [None]
    assert [vm["qmpstatus"] for vm in lab.call("GET", QEMU, full=1) if vm["vmid"] == 101] == ["paused"]
    assert run_action("resume") == "running"
    with lab.driver.held("start"):  # a separate task starts the VM again
        assert run_action("reboot") == "stopped"
    lab.await_running(101)
    assert run_action("reset") == "running"
    assert run_action("shutdown", timeout=5) == "stopped"
    assert run_action("start") == "running"
    assert run_action("stop") == "stopped"
    assert run_action("stop") == "stopped"


def test_failed_shutdown_fails_the_task_unless_it_is_forced(lab: LabClient) -> None:
    lab.make_vm(101, start=True)
    lab.driver.failures["shutdown"] = "still running after 5 s"
    exit_status = lab.task("POST", f"{QEMU}/101/status/shutdown", timeout=5)
    assert exit_status == "VM quit/powerdown failed - guest 101: shutdown: still running after 5 s"
    assert lab.driver.status(101).state == "running"
    assert lab.task("POST", f"{QEMU}/101/status/shutdown", timeout=5, forceStop=1) == "OK"
    assert lab.driver.status(101).state == "stopped"


def test_only_a_stopped_vm_can_be_destroyed(lab: LabClient) -> None:
    lab.make_vm(101, start=True)
    assert lab.send("DELETE", f"{QEMU}/101").json()["message"] == "VM 101 is running - destroy failed\n"
    lab.task("POST", f"{QEMU}/101/status/stop")
    assert lab.task("DELETE", f"{QEMU}/101") == "OK"
    assert 101 not in lab.driver.disks
    assert [vm["vmid"] for vm in lab.call("GET", QEMU)] == [9000]


def test_failed_import_leaves_no_vm(lab: LabClient) -> None:
    lab.driver.failures["create_disk"] = "no space left on device"
    exit_status = lab.task("POST", QEMU, vmid=100, scsi0="local-lvm:0,import-from=local:import/debian-12.raw")
    assert exit_status == "unable to create VM 100 - guest 100: create_disk: no space left on device"
    assert lab.send("GET", f"{QEMU}/100/config").status_code == 500
    assert lab.call("GET", "/cluster/nextid") == "100"


def test_failed_clone_leaves_no_vm(lab: LabClient) -> None:
    lab.driver.failures["clone_disk"] = "no space left on device"
    exit_status = lab.task("POST", f"{QEMU}/9000/clone", newid=101)
    assert exit_status == "clone failed: guest 101: clone_disk: no space left on device"
    assert [vm["vmid"] for vm in lab.call("GET", QEMU)] == [9000]


def test_disk_size_creates_a_new_disk_and_keeps_the_previous_one(lab: LabClient) -> None:
    """A client that sends the same size again gets another empty disk (qemu-server, API2/Qemu.pm)."""
    lab.make_vm(101)
    assert lab.task("POST", f"{QEMU}/101/config", scsi2="local-lvm:2,discard=on", description="logs") == "OK"
    assert lab.config(101)["scsi2"] == "local-lvm:vm-101-disk-1,discard=on,size=2G"
    assert lab.task("PUT", f"{QEMU}/101/resize", disk="scsi2", size="4G") == "OK"
    lab.call("PUT", f"{QEMU}/101/config", scsi2="local-lvm:2")
    config = lab.config(101)
    assert (config["scsi2"], config["unused0"]) == (
        "local-lvm:vm-101-disk-2,size=2G",
        "local-lvm:vm-101-disk-1",
    )
    lab.call("PUT", f"{QEMU}/101/config", delete="scsi2")
    assert lab.config(101)["unused1"] == "local-lvm:vm-101-disk-2"
    assert lab.driver.calls.count(("create_data_disk", 101)) == 2
    lab.call("PUT", f"{QEMU}/101/config", delete="unused0")
    assert "unused0" not in lab.config(101)


def test_vm_starts_with_its_data_disks(lab: LabClient) -> None:
    lab.make_vm(101, scsi3="local-lvm:1", scsi2="local-lvm:2", start=True)
    assert [(disk.key, disk.size_bytes) for disk in lab.driver.specs[101].data_disks] == [
        ("scsi2", 2 * 2**30),
        ("scsi3", 2**30),
    ]


def test_disk_can_grow_but_not_shrink(lab: LabClient) -> None:
    lab.make_vm(101)
    assert lab.task("PUT", f"{QEMU}/101/resize", disk="scsi0", size="4G") == "OK"
    assert lab.task("PUT", f"{QEMU}/101/resize", disk="scsi0", size="+1G") == "OK"
    assert lab.config(101)["scsi0"] == "local-lvm:vm-101-disk-0,size=5G"
    assert lab.task("PUT", f"{QEMU}/101/resize", disk="scsi0", size="2G") == "shrinking disks is not supported"
    assert (
        lab.send("PUT", f"{QEMU}/101/resize", disk="scsi1", size="2G").json()["message"] == "you can't resize a cdrom\n"
    )


# ------------------------------------------------------------------ configuration of a running guest


def test_nic_of_a_running_guest_is_disconnected_and_connected(lab: LabClient) -> None:
    lab.make_vm(101, net0="virtio=BC:24:11:00:00:01,bridge=vmbr1", start=True)
    lab.call("PUT", f"{QEMU}/101/config", net0="virtio=BC:24:11:00:00:01,bridge=vmbr1,link_down=1")
    assert lab.driver.links == {(101, 0): False}
    assert lab.config(101)["net0"].endswith(",link_down=1")
    lab.call("PUT", f"{QEMU}/101/config", net0="virtio=BC:24:11:00:00:01,bridge=vmbr1")
    assert lab.driver.links == {(101, 0): True}


def test_memory_and_cores_change_at_the_next_start(lab: LabClient) -> None:
    lab.make_vm(101, memory=1024, cores=1, start=True)
    lab.call("PUT", f"{QEMU}/101/config", memory=2048, cores=2, description="now")
    current, configured = lab.config(101, current=1), lab.config(101)
    assert (current["memory"], configured["memory"], current["description"]) == ("1024", "2048", "now")
    pending = {item["key"]: item for item in lab.call("GET", f"{QEMU}/101/pending")}
    assert pending["cores"] == {"key": "cores", "value": 1, "pending": 2}
    assert lab.task("POST", f"{QEMU}/101/status/reboot") == "OK"
    lab.await_running(101)
    assert (lab.driver.specs[101].memory_mib, lab.driver.specs[101].cores) == (2048, 2)
    assert all(item.keys() == {"key", "value"} for item in lab.call("GET", f"{QEMU}/101/pending"))


def test_cpu_weight_changes_immediately(lab: LabClient) -> None:
    lab.make_vm(101, start=True)
    lab.call("PUT", f"{QEMU}/101/config", cpuunits=400)
    assert (lab.driver.cpu_units, lab.config(101, current=1)["cpuunits"]) == ({101: 400}, 400)
    lab.call("PUT", f"{QEMU}/101/config", delete="cpuunits")
    assert lab.driver.cpu_units == {101: 100}
    lab.task("POST", f"{QEMU}/101/status/stop")
    lab.call("PUT", f"{QEMU}/101/config", cpuunits=262_144)
    assert lab.driver.cpu_units == {101: 100}
    lab.task("POST", f"{QEMU}/101/status/start")
    assert lab.driver.specs[101].cpu_units == 10_000


def test_options_are_deleted_immediately_or_at_the_next_start(lab: LabClient) -> None:
    lab.make_vm(101, tags="b;A,b", cpu="host", start=True)
    assert lab.config(101)["tags"] == "a;b"
    lab.call("PUT", f"{QEMU}/101/config", delete="tags,cpu")
    current, configured = lab.config(101, current=1), lab.config(101)
    assert "tags" not in current
    assert current["cpu"] == "host"
    assert "cpu" not in configured


def test_asynchronous_change_is_a_task(lab: LabClient) -> None:
    assert lab.task("POST", f"{QEMU}/9000/config", description="later") == "OK"
    assert lab.task("POST", f"{QEMU}/9000/config", cores=2, digest="0" * 40).startswith("checksum mismatch")
    assert lab.task("POST", f"{QEMU}/9000/config", boot="order=scsi7") == (
        "Parameter verification failed. boot: invalid bootorder: device 'scsi7' does not exist'"
    )
    assert lab.config(9000)["description"] == "later"


# ------------------------------------------------------------------ snapshots


def test_rollback_restores_disk_and_configuration(lab: LabClient) -> None:
    lab.make_vm(101, cores=1, start=True)
    assert lab.task("POST", f"{QEMU}/101/snapshot", snapname="before") == "OK"
    lab.driver.disks[101] = b"spoilt"
    lab.task("POST", f"{QEMU}/101/status/stop")
    lab.call("PUT", f"{QEMU}/101/config", cores=4)
    assert lab.task("POST", f"{QEMU}/101/snapshot/before/rollback") == "OK"
    assert (lab.driver.disks[101], lab.config(101)["cores"]) == (IMAGE, 1)
    before, current = lab.call("GET", f"{QEMU}/101/snapshot")
    assert (before["name"], current["name"], current["parent"], current["running"]) == (
        "before",
        "current",
        "before",
        0,
    )


def test_children_of_a_deleted_snapshot_get_its_parent(lab: LabClient) -> None:
    lab.make_vm(101)
    for name in ("one", "two", "three"):
        assert lab.task("POST", f"{QEMU}/101/snapshot", snapname=name) == "OK"
    assert lab.task("DELETE", f"{QEMU}/101/snapshot/two") == "OK"
    parents = {item["name"]: item.get("parent") for item in lab.call("GET", f"{QEMU}/101/snapshot")}
    assert parents == {"one": None, "three": "one", "current": "three"}
    assert lab.task("DELETE", f"{QEMU}/101/snapshot/two") == "snapshot 'two' does not exist"
    assert lab.task("POST", f"{QEMU}/101/snapshot", snapname="one") == "snapshot name 'one' already used"


# ------------------------------------------------------------------ the guest agent


def test_agent_of_a_suspended_guest_does_not_respond(lab: LabClient) -> None:
    lab.make_vm(101, start=True)
    lab.task("POST", f"{QEMU}/101/status/suspend")
    for method, call in (("POST", "ping"), ("GET", "network-get-interfaces")):
        response = lab.send(method, f"{QEMU}/101/agent/{call}")
        assert (response.status_code, response.json()["message"]) == (500, "QEMU guest agent is not running\n")


# ------------------------------------------------------------------ download


def download(lab: LabClient, url: str, **parameters: object) -> str:
    return lab.task(
        "POST", "/nodes/pve/storage/local/download-url", url=url, content="import", filename="new.raw", **parameters
    )


def list_volumes(lab: LabClient) -> list[str]:
    return [volume["volid"] for volume in lab.call("GET", "/nodes/pve/storage/local/content")]


def test_image_is_downloaded_verified_and_deleted(lab: LabClient, mirror: str) -> None:
    checksum = {"checksum": hashlib.sha512(IMAGE).hexdigest(), "checksum__algorithm": "sha512"}
    assert download(lab, f"{mirror}/disk.raw", **checksum) == "OK"
    assert "local:import/new.raw" in list_volumes(lab)
    assert download(lab, f"{mirror}/disk.raw", **checksum) == "OK"
    assert download(lab, f"{mirror}/disk.raw").startswith("refusing to override existing file")
    assert lab.task("POST", QEMU, vmid=100, scsi0="local-lvm:0,import-from=local:import/new.raw") == "OK"
    assert lab.driver.disks[100] == IMAGE
    assert lab.task("DELETE", "/nodes/pve/storage/local/content/local:import/new.raw") == "OK"
    assert "local:import/new.raw" not in list_volumes(lab)


@pytest.mark.parametrize(
    ("path", "checksum", "message"),
    [
        ("disk.raw", "00" * 32, "checksum mismatch: got '"),
        ("disk.raw", "", "checksum mismatch: got '"),
        ("nothing.raw", "00" * 32, "download of '"),
    ],
)
def test_failed_download_leaves_no_file(lab: LabClient, mirror: str, path: str, checksum: str, message: str) -> None:
    exit_status = download(lab, f"{mirror}/{path}", checksum=checksum or "g", checksum__algorithm="sha256")
    assert exit_status.startswith(message)
    assert list_volumes(lab) == ["local:import/debian-12.raw"]
    assert [path.name for path in (lab.paths.state / "storage/local/import").iterdir()] == ["debian-12.raw"]


def test_unreachable_mirror_fails_the_download(lab: LabClient) -> None:
    assert download(lab, "http://127.0.0.1:1/disk.raw") != "OK"


# ------------------------------------------------------------------ locks and tasks


def test_vm_is_locked_while_it_is_cloned(lab: LabClient) -> None:
    with lab.driver.held("clone_disk"):
        upid = lab.call("POST", f"{QEMU}/9000/clone", newid=101)
        assert lab.send("PUT", f"{QEMU}/101/config", cores=2).json()["message"] == "VM is locked (clone)\n"
        assert lab.task("POST", f"{QEMU}/101/status/start") == "VM is locked (clone)"
        assert lab.send("POST", f"{QEMU}/101/clone", newid=102).json()["message"] == "VM is locked (clone)\n"
        assert lab.task("DELETE", f"{QEMU}/101") == "VM is locked (clone)"
        assert [vm["lock"] for vm in lab.call("GET", QEMU) if vm["vmid"] == 101] == ["clone"]
        assert lab.config(101).keys() == {"lock", "digest"}
    assert lab.hypervisor.tasks.wait(upid, 30).exitstatus == "OK"
    assert "lock" not in lab.config(101)


def test_clones_of_the_same_template_run_one_at_a_time(lab: LabClient) -> None:
    upids = [lab.call("POST", f"{QEMU}/9000/clone", newid=vmid) for vmid in range(101, 111)]
    assert {lab.hypervisor.tasks.wait(upid, 30).exitstatus for upid in upids} == {"OK"}
    assert lab.driver.simultaneous_clones == 1
    macs = {lab.config(vmid)["net0"] for vmid in range(101, 111)}
    assert len(macs) == 10


def test_change_during_a_long_task_times_out_like_the_lock_of_pve(tmp_path: Path) -> None:
    lab = LabClient(tmp_path, lock_timeout_s=0.05)
    lab.make_template()
    lab.make_vm(101, start=True)
    lock_timeout = "can't lock file '/var/lock/qemu-server/lock-101.conf' - got timeout"
    with lab.driver.held("shutdown"):
        shutdown = lab.call("POST", f"{QEMU}/101/status/shutdown")
        while ("shutdown", 101) not in lab.driver.calls:
            lab.call("GET", f"{QEMU}/101/status/current")
        assert lab.send("PUT", f"{QEMU}/101/config", description="x").json()["message"] == f"{lock_timeout}\n"
        assert lab.task("POST", f"{QEMU}/101/status/stop") == lock_timeout
    lab.hypervisor.tasks.wait(shutdown, 30)


def test_task_has_a_status_and_a_log(lab: LabClient) -> None:
    upid = lab.call("POST", f"{QEMU}/9000/clone", newid=101)
    lab.hypervisor.tasks.wait(upid, 30)
    assert UPID.fullmatch(upid)
    status = lab.call("GET", f"/nodes/pve/tasks/{upid}/status")
    assert (status["status"], status["exitstatus"], status["type"], status["id"]) == (
        "stopped",
        "OK",
        "qmclone",
        "9000",
    )
    assert (status["user"], status["tokenid"]) == ("root@pam", "haproof")
    log = lab.call("GET", f"/nodes/pve/tasks/{upid}/log")
    assert log[-1] == {"n": len(log), "t": "TASK OK"}
    assert len(lab.call("GET", f"/nodes/pve/tasks/{upid}/log", limit=1)) == 1
    tasks = lab.call("GET", "/nodes/pve/tasks", vmid=9000)
    assert (tasks[0]["upid"], tasks[0]["status"]) == (upid, "OK")
    assert lab.call("GET", "/nodes/pve/tasks", vmid=101) == []


# ------------------------------------------------------------------ restart


def test_restarted_lab_has_the_same_vms_and_tasks(lab: LabClient, tmp_path: Path) -> None:
    lab.make_vm(101, cores=3)
    lab.task("POST", f"{QEMU}/101/snapshot", snapname="kept")
    before = lab.config(101), lab.call("GET", f"{QEMU}/101/snapshot"), lab.call("GET", "/nodes/pve/tasks")
    restarted = LabClient(tmp_path, lab.driver)
    assert (
        restarted.config(101),
        restarted.call("GET", f"{QEMU}/101/snapshot"),
        restarted.call("GET", "/nodes/pve/tasks"),
    ) == before


def kill_during(
    lab: LabClient, folder: Path, operation: str, method: str, path: str, **parameters: object
) -> LabClient:
    """Simulate a kill during an operation: return a new lab with a copy of the files at that moment."""
    with lab.driver.held(operation):
        upid = lab.call(method, path, **parameters)
        while operation not in [call for call, _ in lab.driver.calls[-1:]]:
            lab.hypervisor.tasks.wait(upid, 0.01)
        shutil.copytree(lab.paths.state, folder / "state")
        driver = FakeDriver()
        driver.disks, driver.snapshots = dict(lab.driver.disks), dict(lab.driver.snapshots)
        restarted = LabClient(folder, driver)
        task = restarted.hypervisor.tasks.get(upid)
        assert task.exitstatus == "interrupted"
        assert task.log[-1] == "TASK ERROR: interrupted"
    return restarted


def test_killed_clone_is_removed_and_can_be_repeated(lab: LabClient, tmp_path: Path) -> None:
    restarted = kill_during(lab, tmp_path / "2", "clone_disk", "POST", f"{QEMU}/9000/clone", newid=101)
    assert [vm["vmid"] for vm in restarted.call("GET", QEMU)] == [9000]
    restarted.make_vm(101)


def test_killed_destroy_is_completed(lab: LabClient, tmp_path: Path) -> None:
    lab.make_vm(101)
    restarted = kill_during(lab, tmp_path / "2", "delete_disk", "DELETE", f"{QEMU}/101")
    assert 101 not in restarted.driver.disks
    assert [vm["vmid"] for vm in restarted.call("GET", QEMU)] == [9000]


def test_killed_snapshot_is_removed_and_can_be_repeated(lab: LabClient, tmp_path: Path) -> None:
    lab.make_vm(101)
    restarted = kill_during(lab, tmp_path / "2", "snapshot", "POST", f"{QEMU}/101/snapshot", snapname="half")
    assert [item["name"] for item in restarted.call("GET", f"{QEMU}/101/snapshot")] == ["current"]
    assert restarted.task("POST", f"{QEMU}/101/snapshot", snapname="half") == "OK"


def test_killed_rollback_is_repeated(lab: LabClient, tmp_path: Path) -> None:
    lab.make_vm(101)
    lab.task("POST", f"{QEMU}/101/snapshot", snapname="good")
    lab.driver.disks[101] = b"spoilt"
    restarted = kill_during(lab, tmp_path / "2", "rollback", "POST", f"{QEMU}/101/snapshot/good/rollback")
    assert restarted.driver.disks[101] == IMAGE
    assert "lock" not in restarted.config(101)
    assert restarted.task("POST", f"{QEMU}/101/status/start") == "OK"


def test_partially_written_file_is_ignored(lab: LabClient, tmp_path: Path) -> None:
    (lab.paths.state / "qemu-server/.9000.json.new").write_text('{"conf')
    assert [vm["vmid"] for vm in LabClient(tmp_path, lab.driver).call("GET", QEMU)] == [9000]


# ------------------------------------------------------------------ calls of the daemon


def test_vms_with_onboot_start(lab: LabClient) -> None:
    for vmid in (101, 102, 103):
        lab.make_vm(vmid, onboot=int(vmid != 102))
    assert lab.cluster.autostart() == {101: "OK", 103: "OK"}


def test_stopping_lab_rejects_new_tasks(lab: LabClient) -> None:
    lab.hypervisor.close()
    response = lab.send("POST", f"{QEMU}/9000/clone", newid=101)
    assert (response.status_code, response.json()["message"]) == (
        503,
        "the lab is shutting down and accepts no new tasks\n",
    )


def test_response_is_json_with_data(lab: LabClient) -> None:
    response: httpx.Response = lab.send("GET", "/version")
    assert response.headers["content-type"] == "application/json"
    assert json.loads(response.content)["data"]["release"] == "9.1"
