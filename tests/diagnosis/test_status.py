"""`haproof status` names the cause instead of its symptoms, and prints commands that repair it."""

import os
import re
import threading
import time
from collections.abc import Mapping
from dataclasses import replace
from io import StringIO
from ipaddress import ip_network
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import pytest
import requests
from proxmoxer import ProxmoxAPI, ResourceException
from rich.console import Console
from typer.testing import CliRunner

from chaos.faults.kinds import PendingHeal
from clients.local_state import LockHolder, State
from clients.proxmox import ProxmoxClient, Vm
from clients.proxmox_transport import HypervisorError
from clients.public import PublicHost, PublicResponse
from clients.ssh import Shell
from clients.wordpress import WordPressClient
from common import background
from common.provider_interface import ProviderDown
from diagnosis import checks as status
from diagnosis import command as status_command
from diagnosis.answer import conclude
from diagnosis.cause import Checks, Conclusion, Findings, MachineReport, SiteState
from diagnosis.output import parts, show
from environments.load import find_environment, load_environment
from environments.model import Machine
from environments.roles import Role
from environments.secret import SecretRef
from haproof.commands import chaos as commands
from haproof.commands import lab as lab_commands
from health import nas
from health.built import list_parts, run_check
from health.part_state import HEALTHY_STATE, NO_ADDRESS, NO_TABLES, NO_TUNNEL, PartState
from lab import provider
from provisioning.actions.ndb import NdbCluster
from provisioning.session import open_session
from tests.chaos.test_chaos_fault import ENVIRONMENT, MACHINES, create_target
from tests.support.lab_client import SECRET, TEMPLATE, LabClient

PARTS = ("machines", "nodes", "restarts", "endpoints", "replicas", "add-ons", "database", "site")
CLUSTER = PARTS[1:6]
UNREACHABLE = PartState.unread("MaxRetryError")
HEALTHY = Checks(
    states=dict.fromkeys(PARTS, HEALTHY_STATE),
    power={machine.name: "running" for machine in MACHINES},
    inside={machine.name: MachineReport() for machine in MACHINES},
    public=HEALTHY_STATE,
    access=HEALTHY_STATE,
    account=HEALTHY_STATE,
)
NETWORK = ("ip -brief address", "ip route get 172.31.0.1")
# Machines that the site cannot do without, and what visitors get when one of them is down.
SINGLE_POINTS = {
    "srvdbm-sql01": PartState("HTTP 500"),
    "srv-nfs01": PartState.unread("TimeoutError"),
    "srv-tunnel01": NO_TUNNEL,
}


def analyze(checks: Checks) -> Conclusion:
    return conclude(Findings(ENVIRONMENT, "lab", checks))


def change_checks(checks: Checks, states: Mapping[str, PartState], **changes: Any) -> Checks:
    return replace(checks, states={**checks.states, **states}, **changes)


def power_off(*names: str, checks: Checks = HEALTHY) -> Checks:
    """Return the results of the checks while these machines are off, with all symptoms."""
    states = {"machines": PartState.down(names)}
    if "srvk8s-master01" in names:
        states |= dict.fromkeys(CLUSTER, UNREACHABLE)
    if "srvdbm-mgm01" in names:
        states["database"] = UNREACHABLE
    outages = [SINGLE_POINTS[name] for name in names if name in SINGLE_POINTS]
    if [name for name in names if name in SINGLE_POINTS and name != "srv-tunnel01"]:
        states["site"] = outages[0]
    return change_checks(
        checks,
        states,
        power={**checks.power, **dict.fromkeys(names, "stopped")},
        inside={name: report for name, report in checks.inside.items() if name not in names},
        public=outages[0] if outages else checks.public,
    )


def stop_service(name: str, service: str, state: PartState = "inactive") -> Checks:
    return replace(HEALTHY, inside={**HEALTHY.inside, name: MachineReport({service: state})})


def test_healthy_target_is_reported_as_healthy() -> None:
    assert analyze(HEALTHY) == Conclusion(SiteState.HEALTHY, "The site works; every part is healthy.")


@pytest.mark.parametrize("machine", MACHINES, ids=lambda machine: machine.name)
def test_machine_without_power_is_the_cause_and_is_started(machine: Machine) -> None:
    conclusion = analyze(power_off(machine.name))
    assert conclusion.site is (SiteState.DOWN if machine.name in SINGLE_POINTS else SiteState.REDUCED)
    assert conclusion.sentence.endswith(f"{machine.name} has no power.")
    assert conclusion.commands == (f"haproof lab qm start {machine.vmid}",)


def test_only_machines_that_take_site_down_are_named() -> None:
    conclusion = analyze(power_off("srvk8s-worker01", "srvdbm-sql01"))
    assert conclusion.sentence == "The site is down: the SQL node srvdbm-sql01 has no power."
    assert conclusion.commands == ("haproof lab qm start 121", "haproof lab qm start 220")


def test_site_is_down_only_without_both_data_nodes() -> None:
    checks = change_checks(
        power_off("srvdbm01", "srvdbm02"), {"site": PartState("HTTP 500")}, public=PartState("HTTP 500")
    )
    assert re.search(r"down: the NDB data node srvdbm01 .*, and the NDB data node srvdbm02", analyze(checks).sentence)
    assert analyze(power_off("srvdbm01", "srvdbm-mgm01")).site is SiteState.REDUCED


def test_one_command_starts_all_machines() -> None:
    conclusion = analyze(power_off(*(machine.name for machine in MACHINES)))
    assert conclusion.sentence == "The site is down: every machine is off."
    ids = " ".join(str(machine.vmid) for machine in MACHINES)
    assert conclusion.commands == (f"for id in {ids}; do\n  haproof lab qm start $id\ndone",)


@pytest.mark.parametrize(("power", "command"), [("paused", "haproof lab qm resume 220"), ("missing", "--env lab")])
def test_paused_or_missing_machine_is_not_started(power: str, command: str) -> None:
    checks = replace(power_off("srvdbm-sql01"), power={**HEALTHY.power, "srvdbm-sql01": power})
    conclusion = analyze(checks)
    assert conclusion.sentence == f"The site is down: the SQL node srvdbm-sql01 is {power}."
    assert conclusion.commands[-1].endswith(command)


def test_running_machine_that_does_not_respond_is_reset() -> None:
    conclusion = analyze(replace(power_off("srvdbm-sql01"), power=HEALTHY.power))
    assert conclusion.sentence == "The site is down: the SQL node srvdbm-sql01 does not respond."
    assert conclusion.commands == ("haproof lab qm reset 220",)


def test_full_storage_of_the_hypervisor_is_named() -> None:
    """QEMU's state is `io-error` then. A machine that is only resumed stops again."""
    environment = ENVIRONMENT.model_copy(
        update={"hypervisor": ENVIRONMENT.hypervisor.model_copy(update={"provider": None})}
    )
    checks = replace(power_off("srvdbm-sql01"), power={**HEALTHY.power, "srvdbm-sql01": "io-error"})
    conclusion = conclude(Findings(environment, "my.toml", checks))
    assert conclusion.sentence.endswith("srvdbm-sql01 is paused after a disk error: its storage may be full.")
    assert conclusion.commands == ("ssh root@172.31.0.1 pvesm status", "ssh root@172.31.0.1 qm resume 220")


@pytest.mark.parametrize(("uptime_s", "commands"), [(20, ()), (900, ("haproof lab qm reset 220",))])
def test_machine_that_is_booting_is_not_reset(uptime_s: int, commands: tuple[str, ...]) -> None:
    """The administrator has just started it, and looks again."""
    vms = {m.vmid: Vm(m.vmid, m.name, "running", frozenset({ENVIRONMENT.tag}), False, uptime_s) for m in MACHINES}
    power = create_target(hypervisor=SimpleNamespace(vms=lambda: vms)).power()
    assert analyze(replace(HEALTHY, power=power)).site is SiteState.HEALTHY
    conclusion = analyze(replace(power_off("srvdbm-sql01"), power=power))
    assert conclusion.sentence.startswith("The site is down: the SQL node srvdbm-sql01 ")
    assert conclusion.commands == commands


DATABASE, CLUSTER_NETWORK = "10.20.20.0/24", "172.31.0.0/24"


@pytest.mark.parametrize(
    ("lost", "commands"),
    [
        ((DATABASE,), ("ip route get 10.20.20.210",)),
        ((CLUSTER_NETWORK, DATABASE), ("ip route get 172.31.0.11", "ip route get 10.20.20.210")),
    ],
)
def test_healthy_machines_are_not_reset_if_this_computer_has_no_route(
    lost: tuple[str, ...], commands: tuple[str, ...]
) -> None:
    """Routes that were added with `ip route add` are gone after a reboot of the administrator's computer."""
    networks = [ip_network(network) for network in lost]
    reached = [m.name for m in MACHINES if not any(ENVIRONMENT.address(m) in network for network in networks)]
    states = {**dict.fromkeys([*CLUSTER, "site"], UNREACHABLE if CLUSTER_NETWORK in lost else HEALTHY_STATE)}
    checks = change_checks(
        HEALTHY, {**states, "database": UNREACHABLE}, inside={name: MachineReport() for name in reached}
    )
    assert analyze(checks) == Conclusion(
        SiteState.REDUCED,
        f"The site works, with a fault: this computer reaches no machine in {' and '.join(lost)}.",
        commands,
    )
    environment = ENVIRONMENT.model_copy(update={"edge": None})
    conclusion = conclude(Findings(environment, "lab", replace(checks, public=states["site"])))
    assert conclusion.site is (SiteState.UNKNOWN if CLUSTER_NETWORK in lost else SiteState.REDUCED)
    assert conclusion.commands == commands


@pytest.mark.parametrize(
    ("name", "service", "unit", "down"),
    [
        ("srvdbm-sql01", "mysql", "mysql", True),
        ("srv-nfs01", "nfs-ganesha", "nfs-ganesha", True),
        ("srv-tunnel01", "cloudflared", "cloudflared", True),
        ("srvdbm01", "ndbmtd", "ndbmtd", False),
        ("srvdbm-mgm01", "ndb_mgmd", "ndb_mgmd", False),
        ("srvk8s-worker01", "containerd", "containerd", False),
        ("srvk8s-worker01", "kubelet", "kubelet", False),
        ("srvk8s-master01", "kube-apiserver", "kubelet", False),
        ("srvk8s-master02", "etcd", "kubelet", False),
    ],
)
def test_stopped_service_is_restarted(name: str, service: str, unit: str, down: bool) -> None:
    checks = stop_service(name, service)
    if down:
        checks = replace(
            checks, public=SINGLE_POINTS[name], states={**power_off(name).states, "machines": HEALTHY_STATE}
        )
    conclusion = analyze(checks)
    assert conclusion.site is (SiteState.DOWN if down else SiteState.REDUCED)
    assert f"{service} is inactive on the" in conclusion.sentence
    assert conclusion.commands == (f"haproof lab exec {name} -- systemctl restart {unit}",)


def test_api_server_without_etcd_majority_is_not_the_cause() -> None:
    """One of two etcd members is no majority."""
    checks = power_off("srvk8s-master01")
    inside = {**checks.inside, "srvk8s-master02": MachineReport({"kube-apiserver": "down"})}
    assert analyze(replace(checks, inside=inside)).commands == ("haproof lab qm start 111",)


def test_api_server_with_etcd_majority_is_a_cause() -> None:
    """Two of three etcd members are a majority."""
    first, second = ENVIRONMENT.with_role(Role.CONTROL_PLANE)
    third = second.model_copy(update={"name": "srvk8s-master03", "vmid": second.vmid + 50})
    environment = ENVIRONMENT.model_copy(update={"machines": (*MACHINES, third)})
    checks = power_off(first.name)
    inside = {**checks.inside, second.name: MachineReport({"kube-apiserver": "down"}), third.name: MachineReport()}
    assert conclude(Findings(environment, "lab", replace(checks, inside=inside))).commands == (
        f"haproof lab qm start {first.vmid}",
        f"haproof lab exec {second.name} -- systemctl restart kubelet",
    )


def test_full_disk_is_the_cause_and_service_is_restarted_last() -> None:
    full_disk = MachineReport({"mysql": "failed"}, ("/var",))
    checks = change_checks(
        HEALTHY,
        {"site": PartState("HTTP 500")},
        public=PartState("HTTP 500"),
        inside={**HEALTHY.inside, "srvdbm-sql01": full_disk},
    )
    conclusion = analyze(checks)
    assert conclusion.sentence == "The site is down: the SQL node srvdbm-sql01 has no room left in /var."
    assert [command.split(" -- ")[1].split()[0] for command in conclusion.commands] == ["journalctl", "du", "systemctl"]


def test_full_disk_of_a_directory_is_found_and_searched() -> None:
    """`du -x /` lists no file of another disk."""
    machine = next(machine for machine in MACHINES if "/var/log" in machine.disks_gib)
    assert re.search(r"stat -f .* /var/log ", status.build_report_script(ENVIRONMENT, machine))
    report = MachineReport(full=("/var/log",))
    conclusion = analyze(replace(HEALTHY, inside={**HEALTHY.inside, machine.name: report}))
    assert conclusion.commands[-1] == f"haproof lab exec {machine.name} -- du -xh --threshold=200M /var/log"


def test_remaining_fault_of_drill_is_healed() -> None:
    power_cut = replace(power_off("srvdbm-sql01"), pending=[PendingHeal("power cut", 220)])
    assert analyze(power_cut).commands == ("haproof heal --env lab",)
    packet_loss = analyze(replace(HEALTHY, pending=[PendingHeal("packet loss", 220)]))
    assert (packet_loss.site, packet_loss.commands) == (SiteState.REDUCED, ("haproof heal --env lab",))
    assert "a drill has left “packet loss” on the SQL node srvdbm-sql01" in packet_loss.sentence


@pytest.mark.parametrize(
    ("doing", "stop_commands"), [("the drill sql-power", ("kill -INT 4711",)), ("building", ()), ("healing", ())]
)
def test_only_running_drill_is_stopped_before_heal(doing: str, stop_commands: tuple[str, ...]) -> None:
    holder = LockHolder(4711, "/work", doing, "2026-12-17T03:00:00+00:00")
    conclusion = analyze(replace(power_off("srvdbm-sql01"), pending=[PendingHeal("power cut", 220)], holder=holder))
    assert conclusion.commands == (*stop_commands, "haproof heal --env lab")


def test_hypervisor_that_does_not_respond_is_no_outage() -> None:
    conclusion = analyze(change_checks(HEALTHY, {"machines": PartState.unread("HypervisorError")}, power={}))
    assert conclusion.site is SiteState.REDUCED
    assert conclusion.sentence == "The site works, with a fault: the hypervisor's API does not respond."


def test_rejected_token_is_not_repaired_by_a_restart_of_the_api() -> None:
    """The administrator has mistyped it, or it has expired."""
    reject = Mock(side_effect=ResourceException(401, "invalid token value!", ""))
    client = ProxmoxClient(ENVIRONMENT.hypervisor.model_copy(update={"token": SecretRef(reference="env:PATH")}))
    state = run_check(lambda: PartState(client._once(lambda _: SimpleNamespace(get=reject), "get", "time", {})))
    conclusion = analyze(change_checks(HEALTHY, {"machines": state}, power={}))
    assert conclusion.sentence.startswith("The site works, with a fault: the hypervisor's API rejects the token in ")
    assert conclusion.commands == ()


NOTHING_RESPONDS = replace(HEALTHY, states=dict.fromkeys(PARTS, UNREACHABLE), power={}, inside={})


@pytest.mark.parametrize(
    ("public", "account", "site", "phrase", "commands"),
    [
        (HEALTHY_STATE, HEALTHY_STATE, SiteState.REDUCED, "this computer does not reach the target's network", NETWORK),
        (
            NO_TUNNEL,
            HEALTHY_STATE,
            SiteState.DOWN,
            "neither the hypervisor pve nor any machine responds",
            ("ping 172.31.0.1",),
        ),
        (NO_ADDRESS, UNREACHABLE, SiteState.UNKNOWN, "this computer has no network", NETWORK),
        (UNREACHABLE, UNREACHABLE, SiteState.UNKNOWN, "this computer has no network", NETWORK),
    ],
)
def test_public_side_shows_whose_network_is_down(
    public: PartState, account: PartState, site: SiteState, phrase: str, commands: tuple[str, ...]
) -> None:
    conclusion = analyze(replace(NOTHING_RESPONDS, public=public, account=account))
    assert (conclusion.site, phrase in conclusion.sentence, conclusion.commands) == (site, True, commands), (
        conclusion.sentence
    )


def test_environment_without_public_side_has_conclusion() -> None:
    environment = ENVIRONMENT.model_copy(update={"edge": None})
    assert conclude(Findings(environment, "lab", HEALTHY)).site is SiteState.HEALTHY
    conclusion = conclude(Findings(environment, "lab", replace(NOTHING_RESPONDS, public=UNREACHABLE)))
    assert (conclusion.site, conclusion.commands) == (SiteState.UNKNOWN, (*NETWORK, "ping 172.31.0.1"))


@pytest.mark.parametrize(
    ("changes", "site", "phrase", "command"),
    [
        ({"public": NO_TUNNEL}, SiteState.DOWN, "though cloudflared runs", "systemctl restart cloudflared"),
        ({"public": NO_ADDRESS}, SiteState.DOWN, "its name has no address", "curl -v https://www.example.org/"),
        (
            {"public": NO_TUNNEL, "account": PartState("not as declared: www.example.org is the tunnel's")},
            SiteState.DOWN,
            "Cloudflare is not set up as declared",
            "haproof build --env lab --plan",
        ),
        (
            {"public": PartState("Access asks every visitor to log in")},
            SiteState.DOWN,
            "Access asks every visitor",
            "curl",
        ),
        (
            {"access": PartState("open to everybody")},
            SiteState.REDUCED,
            "the administration is open to everybody",
            "haproof build",
        ),
        ({"public": UNREACHABLE, "account": UNREACHABLE}, SiteState.UNKNOWN, "does not reach Cloudflare", "curl -v"),
    ],
)
def test_public_side_is_the_cause_when_inside_works(
    changes: dict[str, Any], site: SiteState, phrase: str, command: str
) -> None:
    conclusion = analyze(replace(HEALTHY, **changes))
    assert (conclusion.site, phrase in conclusion.sentence, command in conclusion.commands[0]) == (site, True, True), (
        conclusion
    )


@pytest.mark.parametrize(
    ("public", "phrase", "command"),
    [
        (PartState("HTTP 403"), "https://www.example.org/ fails (HTTP 403)", "curl -v https://www.example.org/"),
        (NO_TUNNEL, "though cloudflared runs", "haproof lab exec srv-tunnel02 -- systemctl restart cloudflared"),
    ],
)
def test_one_of_two_tunnel_machines_is_not_the_cause(public: PartState, phrase: str, command: str) -> None:
    (first,) = ENVIRONMENT.with_role(Role.TUNNEL)
    second = first.model_copy(update={"name": "srv-tunnel02", "vmid": first.vmid + 50})
    environment = ENVIRONMENT.model_copy(update={"machines": (*MACHINES, second)})
    checks = replace(HEALTHY, inside={**HEALTHY.inside, second.name: MachineReport()})
    conclusion = conclude(Findings(environment, "lab", replace(power_off(first.name, checks=checks), public=public)))
    assert phrase in conclusion.sentence
    assert conclusion.commands[0] == command
    assert conclusion.commands[-1] == f"haproof lab qm start {first.vmid}"


def test_reports_of_kubernetes_and_database_are_used_last() -> None:
    conclusion = analyze(
        change_checks(
            HEALTHY,
            {"replicas": PartState("0 of 3 replicas are Ready"), "site": PartState("HTTP 503")},
            public=PartState("HTTP 503"),
        )
    )
    assert "Kubernetes reports of its replicas: 0 of 3 replicas are Ready" in conclusion.sentence
    database_conclusion = analyze(change_checks(HEALTHY, {"database": PartState.down(["srvdbm02"])}))
    assert database_conclusion.commands == ("haproof lab exec srvdbm02 -- systemctl restart ndbmtd",)
    api_conclusion = analyze(
        change_checks(HEALTHY, dict.fromkeys([*CLUSTER, "site"], UNREACHABLE), public=PartState("HTTP 503"))
    )
    assert "the Kubernetes API on srvk8s-master01 does not respond" in api_conclusion.evidence
    assert (api_conclusion.sentence, api_conclusion.commands) == (
        "The site is down (HTTP 503). No cause was found.",
        (),
    )


@pytest.mark.parametrize(
    ("status_code", "location", "body", "state"),
    [
        (200, "", b"<html><body>Hello world!</body></html>", HEALTHY_STATE),
        (200, "", b"", PartState("an empty page")),
        (302, "https://shop.example.net/", b"", HEALTHY_STATE),
        (302, "/home/", b"", PartState("endless redirects, to /home/")),
        (302, "http://172.31.0.100/wp-admin/install.php", b"", NO_TABLES),
        (500, "", b"", PartState("HTTP 500")),
    ],
)
def test_empty_page_and_redirect_to_installer_are_outages(
    status_code: int, location: str, body: bytes, state: PartState, monkeypatch: pytest.MonkeyPatch
) -> None:
    """WordPress redirects all visitors to it if the database has lost its tables."""
    response = requests.Response()
    response.status_code, response.headers["Location"] = status_code, location
    response._content = body
    monkeypatch.setattr(WordPressClient, "request", lambda *_, **__: response)
    public_response = PublicResponse(status_code, {"location": (location,)}, body)
    monkeypatch.setattr(PublicHost, "get", lambda *_, **__: public_response)
    target = create_target()
    assert (target._site(), target.public_host()) == (state, state)


def test_page_behind_a_redirect_must_be_whole(monkeypatch: pytest.MonkeyPatch) -> None:
    pages = {"/": PublicResponse(301, {"location": ("/de/",)}, b""), "/de/": PublicResponse(200, {}, b"")}
    monkeypatch.setattr(PublicHost, "get", lambda _, path, **__: pages[path])
    assert create_target().public_host() == PartState("an empty page")


def test_missing_tables_are_the_cause() -> None:
    checks = change_checks(HEALTHY, {"site": NO_TABLES}, public=NO_TABLES)
    assert analyze(checks) == Conclusion(
        SiteState.DOWN,
        "The site is down: WordPress finds no tables in its database; docs/edits.md says how to restore them.",
    )


def test_only_missing_member_is_restarted_if_another_name_starts_alike() -> None:
    machines = [m.model_copy(update={"name": "srvdbm0"}) if m.name == "srvdbm01" else m for m in MACHINES]
    environment = ENVIRONMENT.model_copy(update={"machines": tuple(machines)})
    checks = change_checks(HEALTHY, {"database": PartState.down(["srvdbm02"])})
    checks = replace(checks, inside={machine.name: MachineReport() for machine in machines})
    assert conclude(Findings(environment, "lab", checks)).commands == (
        "haproof lab exec srvdbm02 -- systemctl restart ndbmtd",
    )


NDB_MEMBERS = """\
[ndbd(NDB)]     2 node(s)
id=2    @10.20.20.211  (mysql-8.0.36 ndb-8.0.36, starting, Nodegroup: 0)
id=3    {second}
[ndb_mgmd(MGM)] 1 node(s)
id=1    @10.20.20.210  (mysql-8.0.36 ndb-8.0.36)
[mysqld(API)]   1 node(s)
id=4    @10.20.20.220  (mysql-8.0.36 ndb-8.0.36)
"""


@pytest.mark.parametrize(
    ("second", "commands"),
    [
        ("@10.20.20.212  (mysql-8.0.36 ndb-8.0.36, Nodegroup: 0, *)", ()),
        (
            "(not connected, accepting connect from srvdbm02)",
            ("haproof lab exec srvdbm02 -- systemctl restart ndbmtd",),
        ),
    ],
)
def test_data_node_that_is_starting_is_not_restarted(second: str, commands: tuple[str, ...]) -> None:
    shell = SimpleNamespace(check=lambda *_, **__: NDB_MEMBERS.format(second=second))
    state = create_target(ndb=NdbCluster(ENVIRONMENT, cast(Shell, shell)))._database()
    conclusion = analyze(change_checks(HEALTHY, {"database": state}))
    assert "the NDB data node srvdbm01 is still starting" in conclusion.sentence
    assert conclusion.commands == commands


def test_commands_use_ssh_without_provider() -> None:
    environment = ENVIRONMENT.model_copy(
        update={"hypervisor": ENVIRONMENT.hypervisor.model_copy(update={"provider": None})}
    )
    assert conclude(Findings(environment, "my.toml", power_off("srvdbm-sql01"))).commands == (
        "ssh root@172.31.0.1 qm start 220",
    )
    (restart,) = conclude(Findings(environment, "my.toml", stop_service("srvdbm01", "ndbmtd"))).commands
    assert restart.startswith("ssh -i ")
    assert restart.endswith(" debian@10.20.20.211 sudo systemctl restart ndbmtd")


def test_unfinished_checks_are_neither_healthy_nor_failed() -> None:
    slow_report = MachineReport(unknown=status.SLOW)
    checks = change_checks(
        HEALTHY, dict.fromkeys([*CLUSTER, "database"], UNREACHABLE), inside={**HEALTHY.inside, "srvdbm01": slow_report}
    )
    conclusion = analyze(replace(checks, account=UNREACHABLE))
    assert (conclusion.site, conclusion.commands) == (SiteState.REDUCED, ())
    assert re.match(
        r"The site works; these checks did not finish: nodes, .*, Cloudflare, srvdbm01\.$", conclusion.sentence
    )
    power_cut = power_off("srvdbm-sql01", checks=checks)
    assert analyze(power_cut).commands == ("haproof lab qm start 220",)


# What machines report

REPORT = """\
LoadState=loaded
ActiveState=active

LoadState={load}
ActiveState={state}
LISTEN 0      4096         127.0.0.1:2379       0.0.0.0:*
LISTEN 0      4096                 *:{port}             *:*
disk 8a3 {free} 100000 5000 10000 /
disk 8a3 {free} 100000 5000 10000 /var
disk 9b4 50000 100000 0 0 /mnt/shared/wordpress
"""
DEFAULTS: Mapping[str, object] = {"load": "loaded", "state": "active", "port": 6443, "free": 60000}


@pytest.mark.parametrize(
    ("role", "changes", "expected"),
    [
        (Role.CONTROL_PLANE, {}, MachineReport()),
        (Role.CONTROL_PLANE, {"port": 64430}, MachineReport({"kube-apiserver": "down"})),
        (Role.WORKER, {"state": "activating"}, MachineReport({"kubelet": "activating"})),
        (Role.WORKER, {"load": "not-found", "state": "inactive"}, MachineReport()),
        (Role.WORKER, {"free": 900}, MachineReport(full=("/",))),
        (Role.NFS, {"state": "inactive"}, MachineReport()),
    ],
)
def test_machine_report_is_parsed(role: Role, changes: Mapping[str, object], expected: MachineReport) -> None:
    assert status.parse_machine_report(ENVIRONMENT, role, REPORT.format(**{**DEFAULTS, **changes})) == expected


def test_stopped_keepalived_is_the_cause_where_machines_share_an_address() -> None:
    """Without it, no SQL node has the address at which the site looks for its database."""
    environment = load_environment(find_environment("ha"))
    nodes = environment.with_role(Role.NDB_SQL)
    assert "set -- '' mysql keepalived\n" in status.build_report_script(environment, nodes[0])
    output = "LoadState=loaded\nActiveState=active\n\nLoadState=loaded\nActiveState=failed\n"
    report = status.parse_machine_report(environment, Role.NDB_SQL, output)
    inside = {m.name: report if m in nodes else MachineReport() for m in environment.machines}
    power = {m.name: "running" for m in environment.machines}
    checks = change_checks(
        HEALTHY, {"site": PartState("HTTP 500")}, public=PartState("HTTP 500"), power=power, inside=inside
    )
    conclusion = conclude(Findings(environment, "ha", checks))
    assert conclusion.sentence.startswith("The site is down: keepalived is failed on the SQL node ")
    assert conclusion.commands[0].endswith(" -- systemctl restart keepalived")


# The command


def test_hung_check_is_reported_and_blocks_no_other() -> None:
    release = threading.Event()
    started_s = time.monotonic()
    results = background.gather({"quick": lambda: "here", "hung": lambda: str(release.wait(60))}, 0.3, "late")
    assert results == {"quick": "here", "hung": "late"}
    assert time.monotonic() - started_s < 5
    release.set()


def test_conclusion_comes_first_and_output_fits_80_columns() -> None:
    checks = power_off("srvdbm-sql01", "srvk8s-worker01", "srvk8s-worker02")
    file = StringIO()
    show(ENVIRONMENT, analyze(checks), checks, Console(file=file, width=80))
    lines = file.getvalue().splitlines()
    assert lines[0] == "The site is down: the SQL node srvdbm-sql01 has no power."
    assert max(map(len, lines)) <= 80
    assert "  haproof lab qm start $id" in file.getvalue()


def test_site_without_edge_has_no_public_parts() -> None:
    with_edge, without = parts(ENVIRONMENT, HEALTHY), parts(ENVIRONMENT.model_copy(update={"edge": None}), HEALTHY)
    assert list(with_edge) == [*without, "Cloudflare", "administration", "public host"]


def test_healer_log_is_named_while_fault_is_pending(tmp_path: Path) -> None:
    log = tmp_path / "healer.log"
    shown = []
    for pending in ([PendingHeal("power cut", 220)], []):
        checks, file = replace(power_off("srvdbm-sql01"), pending=pending, healer_log=log), StringIO()
        show(ENVIRONMENT, analyze(checks), checks, Console(file=file, width=80))
        shown.append(f"The healer could not undo the drill's faults; why: {log}\n" in file.getvalue())
    assert shown == [True, False]


def test_lock_holder_is_read_without_locking(tmp_path: Path) -> None:
    state = State(tmp_path)
    assert state.holder() is None
    with state.locked("the drill sql-power"):
        holder = state.holder()
        assert holder
        assert (holder.pid, holder.doing) == (os.getpid(), "the drill sql-power")
    assert state.holder() is None, "the file still names the last holder"


def test_stopped_lab_is_reported_and_not_started(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HAPROOF_LAB_RUN", str(tmp_path / "run"))
    monkeypatch.setattr(provider, "up", lambda *_, **__: pytest.fail("the lab was started"))
    with pytest.raises(ProviderDown):
        open_session("lab", start=False)
    result = CliRunner().invoke(commands.app, ["status"])
    assert (result.exit_code, result.output) == (1, "The site is down: the lab is not up.\n\n    haproof lab up\n")


def test_new_computer_without_hypervisor_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    """It does not know the target's id yet. Exit code 1 would mean that the site is down."""
    error = HypervisorError("https://pve.example.org:8006 does not answer")
    monkeypatch.setattr("diagnosis.glance.glance_at", Mock())
    monkeypatch.setattr(status_command, "open_session", Mock(side_effect=error))
    result = CliRunner().invoke(commands.app, ["status"])
    assert (result.exit_code, result.output) == (2, "https://pve.example.org:8006 does not answer\n")


def test_printed_command_starts_machine_in_lab(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Runs the printed command against the lab's API."""
    client = LabClient(tmp_path)
    client.put_image()
    assert client.task("POST", "/nodes/pve/qemu", **{**TEMPLATE, "vmid": 220}) == "OK"
    (command,) = analyze(power_off("srvdbm-sql01")).commands
    arguments = command.removeprefix("haproof lab ").split()
    with client.served() as (port, authority):
        secret = {"user": "root@pam", "token_name": "haproof", "token_value": SECRET}
        api = ProxmoxAPI("127.0.0.1", port=port, verify_ssl=str(authority), **secret)
        monkeypatch.setattr("lab.commands.machines.require_daemon", lambda: None)
        monkeypatch.setattr("lab.commands.machines.connect_to_api", lambda _: api)
        result = CliRunner().invoke(lab_commands.app, arguments)
        assert result.exit_code == 0, result.output
        assert api.nodes("pve").qemu(220).status.current.get()["status"] == "running"
        missing = CliRunner().invoke(lab_commands.app, ["qm", "start", "221"])
        assert (missing.exit_code, missing.output.startswith("lab: start 221: ")) == (1, True), missing.output


def test_silent_nas_is_named_and_not_the_file_server_that_hangs_with_it() -> None:
    environment = load_environment(find_environment("nas"))
    checks = replace(
        HEALTHY,
        states=dict.fromkeys(list_parts(environment), PartState("HTTP 503"))
        | {"machines": HEALTHY_STATE, "NAS": nas.SILENT},
        power={machine.name: "running" for machine in environment.machines},
        inside={machine.name: MachineReport() for machine in environment.machines if machine.role is not Role.NFS},
        public=PartState("HTTP 503"),
        readers={"inside": HEALTHY_STATE, "public": HEALTHY_STATE},
    )
    answer = conclude(Findings(environment, "nas", checks))
    assert answer.sentence == "The site is down, apart from cached pages: the NAS at 172.31.0.5 does not respond."
    assert answer.commands == ("ping 172.31.0.5",)
