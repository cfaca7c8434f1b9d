"""Edits of the environment file never lose data: random edits and interrupted builds of a target in memory."""

import copy
import re
import tomllib
from collections.abc import Callable
from functools import cache
from typing import Any, cast
from unittest import mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from common.errors import ActionFailed
from environments.load import (
    FOLDER,
    EnvironmentInvalid,
    find_environment,
    merge_settings,
    parse_environment,
    read_settings,
)
from environments.model import Environment
from provisioning.action import BuildFailed, Interruption, NoConsent
from provisioning.actions.updates import SitePatched
from provisioning.consent import Ask, accept, refuse
from provisioning.target.survey import Survey, parse
from tests.support.memory_target import BuildKilled, MemoryTarget, SavedSite, build, prepare

Raw = dict[str, Any]
FILE = find_environment("lab")
RAW: Raw = tomllib.loads(FILE.read_text())


def find_machine(raw: Raw, name: str) -> Raw:
    """Return the row of a machine; the last one if another edit removed or renamed it."""
    return next((row for row in raw["machines"] if row["name"] == name), copy.deepcopy(RAW["machines"][0]))


def add_machine(raw: Raw, template: str, name: str, vmid: int, *, first: bool = False) -> None:
    """Add a copy of the machine `template`; its addresses end with a number computed from `vmid`."""
    row = copy.deepcopy(find_machine(raw, template))
    row |= {"name": name, "vmid": vmid}
    row["addresses"] = {
        network: f"{address.rpartition('.')[0]}.{vmid % 100 + 40}" for network, address in row["addresses"].items()
    }
    raw["machines"].insert(0 if first else len(raw["machines"]), row)


def remove_machine(raw: Raw, name: str) -> None:
    raw["machines"] = [row for row in raw["machines"] if row["name"] != name]


def swap_values(raw: Raw, key: str, first_name: str, second_name: str) -> None:
    first, second = find_machine(raw, first_name), find_machine(raw, second_name)
    first[key], second[key] = second[key], first[key]


def set_value(raw: Raw, path: str, value: Any) -> None:
    *sections, key = path.split(".")
    for section in sections:
        raw = raw.setdefault(section, {})
    raw[key] = value


def setting(path: str, value: Any) -> Callable[[Raw], None]:
    return lambda raw: set_value(raw, path, value)


def update_machine(name: str, **values: Any) -> Callable[[Raw], None]:
    return lambda raw: find_machine(raw, name).update(values)


def change_address(name: str) -> Callable[[Raw], None]:
    return lambda raw: set_value(find_machine(raw, name), "addresses.cluster", "172.31.0.77")


def use_new_endpoint(raw: Raw) -> None:
    add_machine(raw, "srvk8s-master02", "srvk8s-master03", 113)
    set_value(raw, "kubernetes.control_plane_endpoint", "srvk8s-master03")


def remove_first_control_plane(raw: Raw) -> None:
    remove_machine(raw, "srvk8s-master01")
    set_value(raw, "kubernetes.control_plane_endpoint", "srvk8s-master02")


def add_two_data_nodes(raw: Raw) -> None:
    add_machine(raw, "srvdbm01", "srvdbm03", 213)
    add_machine(raw, "srvdbm01", "srvdbm04", 214)


def replace_tunnel_machine(raw: Raw) -> None:
    add_machine(raw, "srv-tunnel01", "srv-tunnel02", 251)
    remove_machine(raw, "srv-tunnel01")


def rename_network(raw: Raw) -> None:
    raw["networks"]["office"] = raw["networks"].pop("cluster")
    for row in raw["machines"]:
        row["addresses"] = {{"cluster": "office"}.get(name, name): a for name, a in row["addresses"].items()}


def reverse_addresses(raw: Raw) -> None:
    for row in raw["machines"]:
        row["addresses"] = dict(reversed(row["addresses"].items()))


def change_metallb_range(raw: Raw) -> None:
    set_value(raw, "metallb.range", "172.31.0.101-172.31.0.110")
    set_value(raw, "wordpress.vip", "172.31.0.101")


def use_one_data_node(raw: Raw) -> None:
    remove_machine(raw, "srvdbm01")
    set_value(raw, "ndb.replicas", 1)


def remove_single_points_of_failure(raw: Raw) -> None:
    raw.update(merge_settings(raw, read_settings(FOLDER / "parts/redundancy.toml") | {"extends": []}))


EDITS: dict[str, Callable[[Raw], None]] = {
    "machines in the other order": lambda raw: raw["machines"].reverse(),
    "data nodes in the other order": lambda raw: raw["machines"].sort(key=lambda m: m["name"] == "srvdbm01"),
    "keys of addresses in the other order": reverse_addresses,
    "a second management node": lambda raw: add_machine(raw, "srvdbm-mgm01", "srvdbm-mgm02", 209),
    "a second management node, listed first": lambda raw: add_machine(
        raw, "srvdbm-mgm01", "srvdbm-mgm02", 209, first=True
    ),
    "another schema": setting("wordpress.database", "blog"),
    "another export": setting("nfs.export", "/srv/wordpress"),
    "another bridge": setting("networks.cluster.bridge", "vmbr2"),
    "another gateway": setting("networks.cluster.gateway", "172.31.0.2"),
    "another name of a network": rename_network,
    "data nodes exchange addresses": lambda raw: swap_values(raw, "addresses", "srvdbm01", "srvdbm02"),
    "no single points of failure": remove_single_points_of_failure,
    "another address of a worker": change_address("srvk8s-worker01"),
    "another address of the file server": change_address("srv-nfs01"),
    "another address of a control plane": change_address("srvk8s-master01"),
    "another control plane as endpoint": setting("kubernetes.control_plane_endpoint", "srvk8s-master02"),
    "a new control plane as endpoint": use_new_endpoint,
    "without the first control plane": remove_first_control_plane,
    "one more worker": lambda raw: add_machine(raw, "srvk8s-worker01", "srvk8s-worker04", 124),
    "one more worker, listed first": lambda raw: add_machine(
        raw, "srvk8s-worker01", "srvk8s-worker04", 120, first=True
    ),
    "one worker less": lambda raw: remove_machine(raw, "srvk8s-worker03"),
    "another tunnel machine": replace_tunnel_machine,
    "two more data nodes": add_two_data_nodes,
    "one data node": use_one_data_node,
    "a second SQL node": lambda raw: add_machine(raw, "srvdbm-sql01", "srvdbm-sql02", 221),
    "a second SQL node, listed first": lambda raw: add_machine(raw, "srvdbm-sql01", "srvdbm-sql02", 219, first=True),
    "a second file server": lambda raw: add_machine(raw, "srv-nfs01", "srv-nfs02", 241),
    "a second file server, listed first": lambda raw: add_machine(raw, "srv-nfs01", "srv-nfs02", 239, first=True),
    "another size of the redo log": setting("ndb.parameters", {"FragmentLogFileSize": "32M"}),
    "a misspelled parameter": setting("ndb.parameters", {"SharedGlobalMemori": "20M"}),
    "a much longer heartbeat": setting("ndb.heartbeat_interval_ms", 5000),
    "an address for the database": setting("ndb.sql_address", "172.31.0.119"),
    "no public host": lambda raw: raw.pop("edge"),
    "a longer heartbeat": setting("ndb.heartbeat_interval_ms", 2000),
    "too little data memory": setting("ndb.data_memory_mib", 64),
    "more data memory": setting("ndb.data_memory_mib", 256),
    "another password of the database": setting("wordpress.database_password", "file:/x/other"),
    "another user of the database": setting("wordpress.database_user", "blogger"),
    "another title": setting("wordpress.title", "News"),
    "another administrator": setting("wordpress.admin_user", "chief"),
    "another password of the administrator": setting("wordpress.admin_password", "file:/x/another"),
    "another virtual address": setting("wordpress.vip", "172.31.0.101"),
    "another public host": setting("edge.public_host", "www.example.net"),
    "another public host beside the former": lambda raw: raw["edge"].update(
        public_host="www.example.net", former_hosts=["www.example.org"]
    ),
    "another range of virtual addresses": change_metallb_range,
    "another name of the pool": setting("metallb.pool", "pool"),
    "another engine": setting("ndb.default_storage_engine", "InnoDB"),
    "another name of the target": setting("name", "live"),
    "more cores for the SQL node": update_machine("srvdbm-sql01", cores=6),
    "more memory for a worker": update_machine("srvk8s-worker01", memory_mib=8192),
    "a larger disk": update_machine("srv-nfs01", disk_gib=40),
    "a larger disk for the database": update_machine(
        "srvdbm01", disks_gib={"/var/log": 2, "/var/lib/mysql-cluster": 16}
    ),
    "a smaller disk for the database": update_machine(
        "srvdbm01", disks_gib={"/var/log": 2, "/var/lib/mysql-cluster": 4}
    ),
    "the database's disk at another directory": update_machine(
        "srvdbm01", disks_gib={"/var/log": 2, "/var/lib/mysql": 8}
    ),
    "no disk for the database": update_machine("srvdbm01", disks_gib={"/var/log": 2}),
    "disks in the other order": update_machine("srvdbm01", disks_gib={"/var/lib/mysql-cluster": 8, "/var/log": 2}),
    "a disk for the export": update_machine("srv-nfs01", disks_gib={"/mnt/shared/wordpress": 40, "/var/log": 2}),
    "VM ids exchanged": lambda raw: swap_values(raw, "vmid", "srvdbm01", "srvdbm02"),
    "names exchanged": lambda raw: swap_values(raw, "name", "srvdbm01", "srvdbm02"),
    "another name of a machine": lambda raw: find_machine(raw, "srvdbm01").update(name="srvdbm09"),
    "roles exchanged": lambda raw: swap_values(raw, "role", "srvk8s-master02", "srvk8s-worker01"),
    "another Pod subnet": setting("kubernetes.pod_subnet", "10.200.0.0/16"),
}
# VM ids of lost machines, and whether a build creates them again. It does not if they had data.
LOSSES = {
    "a worker": ((123,), True),
    "the management node": ((210,), True),
    "a data node": ((211,), True),
    "the SQL node": ((220,), True),
    "the tunnel's machine": ((250,), True),
    "the file server": ((240,), False),
    "all data nodes": ((211, 212), False),
    "the first control plane": ((111,), False),
    "the second control plane": ((112,), False),
}


def load_edited(*edits: str) -> Environment:
    """Return the lab's environment after `edits`; raises EnvironmentInvalid."""
    raw = copy.deepcopy(RAW)
    for edit in sorted(edits, key="no public host".__eq__):  # it comes last: others change the table that it removes
        EDITS[edit](raw)
    return parse_environment(raw, FILE)


@cache
def build_live_target() -> tuple[MemoryTarget, tuple[set[str], set[str]]]:
    """Return a built target whose site has content, and the posts and uploads that visitors see."""
    target = MemoryTarget()
    build(target, load_edited())
    target.publish(3)
    return target, copy.deepcopy(target.seen())


def test_redundant_target_is_complete_after_one_build() -> None:
    environment = load_edited("no single points of failure")
    target = MemoryTarget()
    build(target, environment)
    target.publish(1)
    assert not any(build(target, environment)), "a second build would change something"
    content = copy.deepcopy(target.seen())
    for vmid in (111, 210, 220, 250):
        target.guests[vmid].status = "stopped"
    assert target.seen() == content


def test_target_becomes_redundant_without_an_outage() -> None:
    """The build interrupts no visitor and needs no consent. Afterwards the first control-plane node can fail."""
    target, content = build_live_target()[0].copy(), build_live_target()[1]
    environment = load_edited("no single points of failure")
    assert try_build(target, environment, ask=refuse) == "built"
    assert target.outages == set()
    assert not any(build(target, environment)), "a second build would change something"
    assert {g.disk.endpoint for g in target.guests.values() if g.disk.cluster is not None} == {"172.31.0.10"}
    for vmid in (111, 210, 220, 250):
        target.guests[vmid].status = "stopped"
    assert target.seen() == content


def list_controller_servers(target):
    return [target.guests[vmid].disk.controller_flags.get("master") for vmid in target.clusters[0].members]


@pytest.mark.parametrize("endpoint", ["srvk8s-master01", "srvk8s-master02"])
def test_controller_managers_use_the_api_server_that_gets_the_heartbeats(endpoint):
    target, raw = MemoryTarget(), copy.deepcopy(RAW)
    set_value(raw, "kubernetes.control_plane_endpoint", endpoint)
    build(target, parse_environment(raw, FILE))
    assert list_controller_servers(target) == [f"https://{endpoint}:6443"] * 2
    remove_single_points_of_failure(raw)
    build(target, parse_environment(raw, FILE))
    assert list_controller_servers(target) == [None] * 3


def test_controller_managers_of_a_released_target_move_to_the_endpoint():
    target = build_live_target()[0].copy()
    for holder in (target.clusters[0], *(guest.disk for guest in target.guests.values())):
        holder.controller_flags = {}
    assert build(target, load_edited(), ask=refuse) == [
        f"set master=https://srvk8s-master01:6443 of kube-controller-manager on srvk8s-master0{n}" for n in (1, 2)
    ]
    assert target == build_live_target()[0]


@pytest.mark.parametrize("address", ["172.31.0.118", None])
def test_address_of_database_changes_without_an_outage(address: str | None) -> None:
    """SQL nodes have the former address until no replica uses it."""
    target, content = build_live_target()[0].copy(), build_live_target()[1]
    build(target, load_edited("an address for the database"))
    assert target.guests[220].disk.virtual_addresses == ("172.31.0.119",)
    raw = copy.deepcopy(RAW)
    if address:
        set_value(raw, "ndb.sql_address", address)
    environment = parse_environment(raw, FILE)
    assert try_build(target, environment, ask=refuse) == "built"
    assert target.outages == set()
    assert target.seen() == content
    assert target.guests[220].disk.virtual_addresses == ((address,) if address else ())
    assert not any(build(target, environment, plan=True)), "a second build would change something"


def try_build(target: MemoryTarget, environment: Environment, until: int | None = None, ask: Ask = accept) -> str:
    """Build, and return the result: `built`, `interrupted`, or the error."""
    try:
        build(target, environment, until=until, ask=ask)
    except NoConsent as error:
        return f"no consent: {error}"
    except (ActionFailed, BuildFailed) as error:
        return f"failed: {error}"
    except BuildKilled:
        return "interrupted"
    return "built"


def check_content_is_preserved(edits: tuple[str, ...], until: int | None = None) -> None:
    """Build with edits, and check that all posts and uploads remain. A build that fails must change nothing.

    The plan must name every outage. After an interrupted build, a build with the old file must succeed.
    """
    before, content = build_live_target()
    try:
        environment = load_edited(*edits)
    except EnvironmentInvalid:
        return
    target = before.copy()
    result = try_build(target, environment, until)
    if result.startswith("failed"):
        assert target == before, f"{edits}: {result}, but the target has changed"
    if result == "built" and target.outages:
        plan = "\n".join(build(before.copy(), environment, plan=True))
        unplanned = {outage for outage in target.outages if outage not in plan}
        assert not unplanned, f"{edits}: {unplanned} is not in the plan:\n{plan}"
    if result == "interrupted":
        next_result = try_build(target, load_edited())
        # A new API endpoint or a new disk cannot be undone: continue with the edited file.
        if "kubernetes.control_plane_endpoint" in next_result or "disks_gib" in next_result:
            next_result = try_build(target, environment)
        assert next_result == "built", f"{edits} interrupted at {until}, then the old file: {next_result}"
    assert target.seen() == content, f"{edits}: {result}"
    target.power_cycle()
    assert target.seen() == content, f"{edits}: {result}, and then a power failure"


@pytest.mark.parametrize("edit", EDITS)
def test_edit_preserves_content(edit: str) -> None:
    check_content_is_preserved((edit,))


def test_plan_says_once_what_an_edit_does_not_change() -> None:
    target, raw = build_live_target()[0].copy(), copy.deepcopy(RAW)
    set_value(raw, "hypervisor.storage", "other")
    set_value(raw, "hypervisor.template.image_url", "http://172.31.0.1/images/other.raw")
    set_value(raw, "ndb.packages.url", "http://172.31.0.1/mysql/other")
    find_machine(raw, "srvdbm01")["disk_gib"] = 10
    environment = parse_environment(raw, FILE)
    remarks = build(target, environment)[:4]
    assert remarks[0] == "existing disks stay on the storage local-lvm: move them in Proxmox VE"
    assert remarks[1].startswith("installed packages keep their version")
    assert remarks[2].startswith("new machines have the former image")
    assert remarks[3] == "the disk of srvdbm01 keeps its 20 GiB: disks cannot shrink"
    assert not any(build(target, environment, plan=True)), "a second build would change something"


def test_removed_machine_loses_nfs_access() -> None:
    target = build_live_target()[0].copy()
    address = target.guests[123].addresses["net0"]
    file_server = target.guests[240].disk
    assert address in file_server.clients
    build(target, load_edited("one worker less"))
    assert address not in target.guests[240].disk.clients
    assert not any(build(target, load_edited("one worker less"), plan=True)), "a second build would change something"


@pytest.mark.parametrize("edit", EDITS)
def test_visitors_are_not_interrupted_without_consent(edit: str) -> None:
    """Without consent, the build names the steps that interrupt visitors and changes nothing."""
    before, content = build_live_target()
    try:
        environment = load_edited(edit)
    except EnvironmentInvalid:
        return
    target = before.copy()
    result = try_build(target, environment, ask=refuse)
    assert target.outages == set(), f"{result}: {target.outages}"
    assert target.seen() == content
    if result.startswith("no consent"):
        assert target == before
        assert "nothing was changed" in result
        assert "--yes" in result
        assert try_build(target, environment) == "built", "with consent the same edit is built"


def test_restart_of_sql_node_needs_consent() -> None:
    result = try_build(build_live_target()[0].copy(), load_edited("a second management node"), ask=refuse)
    assert "restart srvdbm-sql01: configuration changed; no database for about 10 s" in result


@pytest.mark.parametrize(
    ("edit", "message"),
    [
        ("a smaller disk for the database", "the disk of /var/lib/mysql-cluster has 8 GiB, and disks cannot shrink"),
        (
            "the database's disk at another directory",
            '/var/lib/mysql-cluster is on a disk of its own, .*\n.*cluster" = 8',
        ),
        ("no disk for the database", r"/var/lib/mysql-cluster is .*\n +Restore .*cluster\" = 8"),
    ],
)
def test_disk_neither_shrinks_nor_moves(edit: str, message: str) -> None:
    before, _ = build_live_target()
    target = before.copy()
    assert re.search(rf"machines.srvdbm01.disks_gib: {message}", try_build(target, load_edited(edit)))
    assert target == before


def test_another_gateway_is_rejected() -> None:
    result = try_build(build_live_target()[0].copy(), load_edited("another gateway"))
    assert result.count("networks.cluster.gateway: VM 111 (srvk8s-master01) has 172.31.0.1.") == 1


def test_management_node_moves_to_another_address_by_its_replacement() -> None:
    """docs/edits.md describes this. With another address in Proxmox VE, data nodes would not find it again."""
    target, raw = build_live_target()[0].copy(), copy.deepcopy(RAW)
    EDITS["a second management node"](raw)
    assert try_build(target, parse_environment(raw, FILE)) == "built"
    remove_machine(raw, "srvdbm-mgm01")
    with mock.patch("tests.support.memory_target.prepare", wraps=prepare) as prepared:
        assert try_build(target, parse_environment(raw, FILE)) == "built"
    jobs = [job for (_, job), _ in prepared.call_args_list if job.apply and "srvdbm01" in (n.name for n in job.nodes)]
    assert ["10.20.20.210" in job.ndb.other_addresses for job in jobs] == [True, False], "NDB's firewall"
    assert not any(build(target, parse_environment(raw, FILE), plan=True)), "a second build would change something"
    target.power_cycle()
    assert target.seen() == build_live_target()[1]


def test_new_disk_of_running_machine_needs_consent_to_restart() -> None:
    target, environment = build_live_target()[0].copy(), load_edited("a disk for the export")
    step = "restart srv-nfs01: /mnt/shared/wordpress moves to its own disk, which takes longer with many files; "
    assert f"{step}no files, hence no site, for about 60 s" in try_build(target, environment, ask=refuse)
    assert try_build(target, environment) == "built"
    assert target.guests[240].disk.volumes.keys() == {"/var/log", "/mnt/shared/wordpress"}
    assert not build(target, environment, plan=True), "a second build would change something"


def test_new_disk_must_have_space_for_its_directory() -> None:
    """Otherwise the file server would not start again: its disk would never be complete."""
    before, raw = build_live_target()[0], copy.deepcopy(RAW)
    update_machine("srv-nfs01", disks_gib={"/mnt/shared/wordpress": 6, "/var/log": 2})(raw)
    target = before.copy()
    result = try_build(target, parse_environment(raw, FILE))
    assert "/mnt/shared/wordpress has 6.0 GiB of files, which would not fit on a disk of 6 GiB" in result
    assert "Choose at least 7" in result
    assert target == before


@pytest.mark.parametrize("parameter", ["Diskless", "EncryptedFileSystem", "FileSystemPath"])
def test_data_nodes_keep_using_their_files(parameter: str) -> None:
    """With Diskless, for example, the next power cut would delete the site."""
    before, raw = build_live_target()[0], copy.deepcopy(RAW)
    set_value(raw, f"ndb.parameters.{parameter}", "1")
    target = before.copy()
    assert f"cannot use their tables and their redo log with another {parameter}" in try_build(
        target, parse_environment(raw, FILE)
    )
    assert target == before


def test_missing_disk_is_not_replaced_by_empty_one() -> None:
    target = build_live_target()[0].copy()
    del target.guests[211].config["scsi2"]
    assert "VM 211 no longer has the disk of /var/log" in try_build(target, load_edited())


def test_disk_without_line_in_notes_is_not_replaced() -> None:
    target = build_live_target()[0].copy()
    target.guests[211].config["description"] = target.guests[211].config["description"].partition("\n")[0]
    result = try_build(target, load_edited())
    assert "machines.srvdbm01.disks_gib: /var/lib/mysql-cluster has another disk" in result
    assert "restore the line “haproof disk scsiN /var/lib/mysql-cluster”" in result
    target.guests[211].status = "stopped"
    assert "may be its disk of /var/lib/mysql-cluster, and the machine does not respond" in try_build(
        target, load_edited()
    )


def test_replacement_of_tunnel_machine_needs_consent() -> None:
    result = try_build(build_live_target()[0].copy(), load_edited("another tunnel machine"), ask=refuse)
    assert "shut down VM 250 (srv-tunnel01)" in result
    assert "no public host for about 60 s" in result


@pytest.mark.parametrize("until", [None, 5, 9, 11, 15])
def test_first_build_needs_no_consent(until: int | None) -> None:
    """An interrupted first build may continue with an edited file without consent: there is no site yet."""
    target = MemoryTarget()
    if until:
        assert try_build(target, load_edited(), until, refuse) == "interrupted"
    assert try_build(target, load_edited("a second management node"), ask=refuse) == "built"
    assert try_build(target, load_edited("a second management node"), ask=refuse) == "built", (
        "a second run changes nothing"
    )


@pytest.mark.parametrize("restored", [None, SavedSite({"a post"}, {"an image"})], ids=["installed", "restored"])
@pytest.mark.parametrize(
    ("until", "asks"), [("site running", False), ("title and administrator", False), ("site finished", True)]
)
def test_interrupted_first_build_asks_to_patch_only_a_finished_site(restored, until, asks) -> None:
    target, ask = MemoryTarget(), mock.Mock()
    with pytest.raises(BuildKilled):
        build(target, load_edited(), until=until, restored=restored)
    step = Interruption("update WordPress", "a maintenance page shows")
    with mock.patch.multiple(SitePatched, pending=lambda _: [step], apply=lambda _: None):
        assert step in build(target, load_edited(), ask=ask, restored=restored)
    assert ask.called == asks


@pytest.mark.slow
@settings(max_examples=1500)
@given(
    st.lists(st.sampled_from(sorted(EDITS)), min_size=1, max_size=3, unique=True).map(tuple),
    st.none() | st.integers(0, 30),
)
def test_combined_edits_and_interruptions_preserve_content(edits: tuple[str, ...], until: int | None) -> None:
    check_content_is_preserved(edits, until)


@pytest.mark.parametrize("loss", LOSSES)
def test_lost_machine_is_created_again_only_if_it_had_no_data(loss: str) -> None:
    vmids, created_again = LOSSES[loss]
    live_target, content = build_live_target()
    target = live_target.copy()
    for vmid in vmids:
        del target.guests[vmid]
    before = target.copy()
    result = try_build(target, load_edited())
    if created_again:
        assert result == "built"
        assert target.seen() == content
    else:
        assert "Restore VM" in result
        assert target == before


def create_target_with_wrong_node_ids() -> MemoryTarget:
    """Return a target whose data nodes started with wrong node ids. They ignore their data: the database is empty."""
    target = build_live_target()[0].copy()
    nodes = {name: next(g for g in target.guests.values() if g.name == name) for name in ("srvdbm01", "srvdbm02")}
    for guest in nodes.values():
        guest.disk.units["ndbmtd"].running_id = None
    target.store = None
    for node_id, guest in enumerate(nodes.values(), 3):
        guest.disk.units["ndbmtd"].node_id = node_id
        target.start(guest, "ndbmtd")
    assert target.seen() != build_live_target()[1]
    return target


def parse_with_node_ids(raw: Raw) -> Environment:
    for name, node_id in {"srvdbm01": 2, "srvdbm02": 3}.items():
        find_machine(raw, name)["node_id"] = node_id
    return parse_environment(raw, FILE)


def test_empty_database_is_not_overwritten_and_recovers_with_original_node_ids() -> None:
    """docs/edits.md describes this repair."""
    target = create_target_with_wrong_node_ids()
    assert "nothing was installed over it" in try_build(target, load_edited())
    environment = parse_with_node_ids(copy.deepcopy(RAW))
    assert "node ids can change only while all data nodes are stopped" in try_build(target, environment)
    for guest in target.data_nodes():
        guest.disk.units["ndbmtd"].running_id = None
    assert try_build(target, environment) == "built"
    assert target.seen() == build_live_target()[1]
    assert try_build(target, load_edited()) == "built", "the node ids remain when they are no longer in the file"
    assert target.seen() == build_live_target()[1]


def test_abandoned_machine_is_built_without_its_data() -> None:
    target = build_live_target()[0].copy()
    del target.guests[240]
    build(target, load_edited(), given_up=("srv-nfs01",))
    assert target.seen() == (build_live_target()[1][0], set())
    assert try_build(target, load_edited()) == "built"


def test_lost_control_plane_node_is_replaced_after_its_removal_from_etcd() -> None:
    """docs/edits.md describes this repair."""
    environment, target = load_edited("no single points of failure"), MemoryTarget()
    build(target, environment)
    target.publish(1)
    content = copy.deepcopy(target.seen())
    del target.guests[111]
    assert "Do not restore a backup of it" in try_build(target, environment)
    build(target, environment, given_up=("srvk8s-master01",))
    assert target.seen() == content
    assert len({guest.disk.cluster for guest in target.guests.values()} - {None}) == 1
    assert not any(build(target, environment))


def test_abandoned_control_plane_node_does_not_abandon_the_database() -> None:
    """If the database is empty, too, a build must not install a new site."""
    environment, unused = load_edited(), cast("Any", None)
    contents = {environment.machine("srv-nfs01"): parse("upload\ta.png\n")}
    survey = Survey(environment, unused, unused, frozenset({"srvk8s-master02"}), contents=contents)
    assert survey.find_site_evidence() == "srv-nfs01 has uploads of a site"
