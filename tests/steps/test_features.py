"""Results of the features, the commands that repeat them, and how steps parse their input."""

import subprocess
import sys
from dataclasses import dataclass, replace
from ipaddress import IPv4Address, IPv4Interface
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest
from kubernetes.client.exceptions import ApiException

from certificate import limits
from certificate.features import list_scenarios, needs_nas, needs_page_cache
from certificate.promises import Promise
from certificate.run.scenarios import ScenarioResults
from certificate.verdict import NOT_SELECTED, classify_error, evaluate, select_deciding_finding
from chaos.drills import DRILLS
from clients import arp
from clients.proxmox import NetworkCard, Vm, parse_cards
from clients.ssh import CommandResult, Unreachable
from common.poll import DeadlineExceeded
from common.verdict import Emulated, Finding, Gap, Inconclusive, NotTested, Verdict
from environments.load import find_environment, load_environment
from environments.model import AddressRange, Machine
from environments.roles import Role
from lab.mirror.recipes import wordpress
from steps import guests, machines
from steps.assertions import assert_no_failures
from steps.cluster import certificates, cluster, dns, growth, nodes, pods, services
from steps.cluster.namespaces import build_label
from steps.site import database as site_database
from steps.site import restore, storage, vip

ROOT = Path(__file__).parents[2]
SCENARIOS = list_scenarios(ROOT / "features")


# Verdicts


BUILT = Promise(id="P4", text="", layer="", built=True)
UNBUILT = Promise(id="P1", text="", layer="", built=False, reason="not drilled")
PROVEN = Finding(Verdict.PROVEN)


@dataclass(frozen=True)
class ScenarioResult:
    """A scenario with its finding."""

    finding: Finding
    tags: tuple[str, ...] = ()
    name: str = "a"


EMULATED = Finding(Verdict.NOT_TESTED, "a container", Gap.EMULATED)
INAPPLICABLE = Finding(Verdict.NOT_TESTED, "one network", Gap.NOT_APPLICABLE)
POWER_CUT_TAGS, DRILL_TAGS = ("drill", "power_cut"), ("drill",)


def test_tested_promise_beyond_design_limit_fails_by_design() -> None:
    reason = "two control-plane nodes have no majority without each other"
    tested = evaluate(BUILT, [ScenarioResult(PROVEN)], reason)
    assert (tested.finding, tested.by_design) == (Finding(Verdict.REFUTED, reason, by_design=True), True)
    assert evaluate(BUILT, [ScenarioResult(NOT_SELECTED)], reason).finding.verdict is Verdict.NOT_TESTED
    failed = evaluate(BUILT, [ScenarioResult(Finding(Verdict.REFUTED, "40 s of 9.5 s"))], reason)
    assert (failed.finding.verdict, failed.by_design) == (Verdict.REFUTED, False)


def test_unbuilt_promise_needs_reason() -> None:
    with pytest.raises(ValueError, match="P1: expected a reason"):
        Promise(id="P1", text="", layer="", built=False)


def test_only_failed_assertion_in_step_refutes_promise() -> None:
    assert classify_error(AssertionError("expected 2, found 1"), during_steps=True) == Finding(
        Verdict.REFUTED, "expected 2, found 1"
    )
    assert classify_error(AssertionError("left behind"), during_steps=False).verdict is Verdict.INCONCLUSIVE
    assert classify_error(DeadlineExceeded("x", 1, "y"), during_steps=True).verdict is Verdict.INCONCLUSIVE
    assert classify_error(NotTested("no token"), during_steps=True) == Finding(
        Verdict.NOT_TESTED, "no token", Gap.IMPOSSIBLE
    )
    assert classify_error(Emulated("a container"), during_steps=True) == EMULATED
    assert classify_error(Inconclusive("no probe"), during_steps=True) == Finding(Verdict.INCONCLUSIVE, "no probe")


def test_reason_of_api_error_contains_response_body() -> None:
    error = ApiException(status=400, reason="Bad Request")
    error.body = b'{"message": "previous terminated container not found"}'
    reason = classify_error(error, during_steps=True).reason
    assert reason == 'ApiException: (400) {"message": "previous terminated container not found"}'


def test_most_severe_finding_decides() -> None:
    inconclusive, refuted = Finding(Verdict.INCONCLUSIVE), Finding(Verdict.REFUTED)
    assert select_deciding_finding([PROVEN, inconclusive]) is inconclusive
    assert select_deciding_finding([inconclusive, refuted, PROVEN]) is refuted
    assert select_deciding_finding([]) is NOT_SELECTED


@pytest.mark.parametrize(
    ("promise", "results", "verdict"),
    [
        (BUILT, [ScenarioResult(PROVEN), ScenarioResult(PROVEN)], Verdict.PROVEN),
        (BUILT, [ScenarioResult(PROVEN), ScenarioResult(NOT_SELECTED)], Verdict.NOT_TESTED),
        (BUILT, [ScenarioResult(PROVEN), ScenarioResult(Finding(Verdict.INCONCLUSIVE))], Verdict.INCONCLUSIVE),
        (
            BUILT,
            [ScenarioResult(Finding(Verdict.INCONCLUSIVE)), ScenarioResult(Finding(Verdict.REFUTED))],
            Verdict.REFUTED,
        ),
        (BUILT, [], Verdict.NOT_TESTED),
        (BUILT, [ScenarioResult(PROVEN), ScenarioResult(EMULATED), ScenarioResult(INAPPLICABLE)], Verdict.PROVEN),
        (BUILT, [ScenarioResult(EMULATED)], Verdict.NOT_TESTED),
        (BUILT, [ScenarioResult(INAPPLICABLE)], Verdict.NOT_TESTED),
        (
            BUILT,
            [
                ScenarioResult(PROVEN),
                ScenarioResult(NOT_SELECTED, POWER_CUT_TAGS),
                ScenarioResult(PROVEN, POWER_CUT_TAGS),
                ScenarioResult(NOT_SELECTED, DRILL_TAGS),
            ],
            Verdict.PROVEN,
        ),
        (
            BUILT,
            [ScenarioResult(PROVEN), ScenarioResult(NOT_SELECTED, POWER_CUT_TAGS), ScenarioResult(PROVEN, DRILL_TAGS)],
            Verdict.NOT_TESTED,
        ),
        (BUILT, [ScenarioResult(NOT_SELECTED), ScenarioResult(PROVEN, POWER_CUT_TAGS)], Verdict.NOT_TESTED),
        (UNBUILT, [ScenarioResult(PROVEN)], Verdict.NOT_TESTED),
        (UNBUILT, [ScenarioResult(Finding(Verdict.REFUTED))], Verdict.REFUTED),
    ],
)
def test_promise_needs_all_checks_and_one_power_cut(
    promise: Promise, results: list[ScenarioResult], verdict: Verdict
) -> None:
    assert evaluate(promise, results).finding.verdict is verdict


@pytest.mark.parametrize(
    ("control_planes", "limit"),
    [(1, "there is one control-plane node"), (2, "no majority without each other"), (3, "all nodes reach")],
)
def test_design_limits_depend_on_number_of_control_plane_nodes(control_planes: int, limit: str) -> None:
    environment = load_environment(find_environment("lab"))
    first, *_ = environment.with_role(Role.CONTROL_PLANE)
    additional = tuple(first.model_copy(update={"name": f"cp{n}"}) for n in range(1, control_planes))
    others = tuple(machine for machine in environment.machines if machine.role is not Role.CONTROL_PLANE)
    design_limits = limits.find_design_limits(
        environment.model_copy(update={"machines": (first, *additional, *others)})
    )
    assert {*design_limits} == {"P1", "P3"}
    assert limit in design_limits["P1"].reason


def test_assertion_without_any_check_raises_error() -> None:
    with pytest.raises(ValueError, match="nothing to check"):
        assert_no_failures({})


FEATURE = """
Feature: Outcomes
  Scenario: Holds
    Given it holds
  Scenario: Fails
    Given it fails
  Scenario: Cannot be shown
    Given it cannot be shown
  Scenario: Breaks
    Given it breaks
  Scenario: Holds and is not cleaned up
    Given it holds and is not cleaned up
  Scenario: Is skipped
    Given it is skipped
"""
OUTCOMES = {
    "Holds": "proven",
    "Fails": "refuted",
    "Cannot be shown": "not tested",
    "Breaks": "inconclusive",
    "Holds and is not cleaned up": "inconclusive",
    "Is skipped": "not tested",
}
STEPS = """
import pytest
from pytest_bdd import given, scenarios
from common.verdict import NotTested

scenarios(".")

@pytest.fixture
def failing_cleanup():
    yield
    assert False, "left behind"

@given("it holds")
def holds(): pass

@given("it fails")
def fails(): assert False, "expected 2, found 1"

@given("it cannot be shown")
def cannot(): raise NotTested("two cores are not four")

@given("it breaks")
def breaks(): raise OSError("no route")

@given("it holds and is not cleaned up")
def holds_without_cleanup(failing_cleanup): pass

@given("it is skipped")
def skipped(): pytest.skip("not today")
"""


@pytest.fixture
def certified_run(pytester: pytest.Pytester) -> pytest.RunResult:
    """Write the certificate of a run with known results, one promise for each scenario."""
    lines = FEATURE.splitlines()
    number = 0
    promises = []
    feature_lines = []
    for line in lines:
        if "Scenario" in line:
            number += 1
            feature_lines.append(f"  @P{number}")
            promises.append(f'[[promise]]\nid = "P{number}"\ntext = "{line.split(":")[1].strip()}."\nlayer = "x"\n')
            promises.append("built = true\n")
        feature_lines.append(line)
    folder = pytester.mkdir("features")
    (folder / "outcomes.feature").write_text("\n".join(feature_lines))
    (folder / "promises.toml").write_text("".join(promises))
    (folder / "test_outcomes.py").write_text(STEPS)
    markers = "\n".join(f"    P{index}" for index in range(1, number + 1))
    pytester.makeini(f"[pytest]\nbdd_features_base_dir = features\nmarkers =\n{markers}\n")
    return pytester.runpytest_inprocess("-v", "-p", "certificate.pytest_plugin", "features")


def test_each_scenario_outcome_has_its_verdict(certified_run: pytest.RunResult) -> None:
    certified_run.stdout.fnmatch_lines(["*= not tested =*", "*two cores are not four*"])
    certified_run.stdout.fnmatch_lines(["*2 failed, 2 passed, 1 skipped,*1 error*1 not tested*"])
    assert certified_run.ret == pytest.ExitCode.TESTS_FAILED
    for scenario, verdict in OUTCOMES.items():
        promise_lines = [line for line in certified_run.outlines if line.endswith(f" {scenario}.")]
        assert len(promise_lines) == 1
        assert promise_lines[0].split(maxsplit=1)[1].startswith(f"{verdict} ")


def test_disruptive_scenario_needs_permission(pytester: pytest.Pytester) -> None:
    pytester.makeini("[pytest]\nmarkers =\n    disruptive\n")
    pytester.makeconftest(
        """
        import pytest
        from types import SimpleNamespace
        from steps.drills import permission

        def pytest_addoption(parser):
            parser.addoption("--chaos", default="")

        @pytest.fixture
        def target():
            chaos = SimpleNamespace(allowed=False)
            return SimpleNamespace(environment=SimpleNamespace(name="seed", chaos=chaos))
        """
    )
    pytester.makepyfile(
        """
        import pytest

        @pytest.mark.disruptive
        def test_cut(): raise OSError("must not run")
        """
    )
    result = pytester.runpytest_inprocess("-p", "certificate.pytest_plugin")
    result.stdout.fnmatch_lines(["*chaos.allowed is false in the environment seed*", "*1 not tested*"])
    assert result.ret == 0


# The command


def run_pytest(*arguments: str) -> "subprocess.CompletedProcess[str]":
    return subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "-p", "no:hypothesispytest", *arguments],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


def collect_test_names(*arguments: str) -> list[str]:
    lines = run_pytest("--collect-only", "-q", *arguments).stdout.splitlines()
    return [line.partition("::")[2] for line in lines if "::" in line]


@pytest.mark.slow
def test_pytest_selects_all_scenarios_and_runs_disruptive_ones_last() -> None:
    names, disruptive, drills = (
        collect_test_names(),
        collect_test_names("-m", "disruptive"),
        collect_test_names("-m", "drill"),
    )
    assert len(collect_test_names("--env", "nas")) == len(SCENARIOS)
    assert (
        len(names)
        == sum(not (needs_page_cache(scenario) or needs_nas(scenario)) for scenario in SCENARIOS)
        < len(SCENARIOS)
    )
    assert disruptive
    assert drills
    assert set(names[-len(drills) :]) == set(drills)
    assert names.pop(-len(drills) - 1) == "test_an_expired_pin_is_refused"  # its PIN gets older during the others
    assert set(names[-len(drills) - len(disruptive) : -len(drills)]) == set(disruptive)


@pytest.mark.slow
@pytest.mark.parametrize("env", ["lab", "cached", "nas"])
def test_certificate_waits_only_for_scenarios_that_its_run_has(env, pytestconfig) -> None:
    """One that no run of the design collects would leave its promise untested in every certification."""
    results = ScenarioResults(pytestconfig, ROOT / "features")
    records = results.list_records(None, load_environment(find_environment(env)))
    assert len(records) == len(collect_test_names("--env", env))
    assert any(record.feature == "features/nas.feature" for record in records) == (env == "nas")


@pytest.mark.slow
def test_acceptance_scenarios_need_no_permission() -> None:
    names = collect_test_names("--no-build", "-m", "acceptance")
    assert names
    assert not set(names) & set(collect_test_names("-m", "disruptive or drill or power_cut or build_check"))


@pytest.mark.slow
def test_drills_are_selected_by_seed() -> None:
    arguments = ("--chaos", "lab", "-m", "drill and short", "--drills", "3", "--seed")
    selections = [collect_test_names(*arguments, seed) for seed in ("1", "1", "2")]
    assert [len(names) for names in selections] == [3, 3, 3]
    assert selections[0] == selections[1]
    assert selections[0] != selections[2]


def test_every_drill_belongs_to_scenario() -> None:
    step_names = {step.name for scenario in SCENARIOS for step in scenario.steps}
    steps_source = "".join(file.read_text() for file in (Path(__file__).parents[2] / "steps").rglob("*.py"))
    for drill in DRILLS.values():
        assert f'DRILLS["{drill.name}"]' in steps_source if drill.own_step else drill.when in step_names


@pytest.mark.slow
@pytest.mark.parametrize("arguments", [[], ["--plan"]])
def test_unknown_environment_is_reported(arguments: list[str]) -> None:
    result = run_pytest("--env", "nosuch", *arguments)
    assert result.returncode == 2
    assert (
        "no such file; expected a TOML file, or one of: cached, cluster, ha, ha-seed, lab, nas, seed, supported"
        in result.stderr
    )
    assert "Traceback" not in result.stdout + result.stderr


# Parsers and checks of the steps


def test_network_cards_are_parsed_from_vm_configuration() -> None:
    config = {"net0": "virtio=BC:24:11:00:00:01,bridge=vmbr1,firewall=1", "net1": "virtio,bridge=vmbr2", "cores": 4}
    assert parse_cards(config) == {0: NetworkCard("bc:24:11:00:00:01", "vmbr1")}


def test_addresses_must_match_bridge_of_network_card() -> None:
    environment = load_environment(find_environment("lab"))
    master = environment.machine("srvk8s-master01")
    config = {"net0": "virtio=BC:24:11:00:00:01,bridge=vmbr1"}
    addresses = {"bc:24:11:00:00:01": {IPv4Interface("172.31.0.11/24")}}
    assert machines.check_addresses(environment, master, config, addresses) == []
    other_bridge = {"net0": "virtio=BC:24:11:00:00:01,bridge=vmbr2"}
    assert len(machines.check_addresses(environment, master, other_bridge, addresses)) == 2
    assert len(machines.check_addresses(environment, master, config, {})) == 2


def test_unexpected_vm_on_cluster_bridge_is_reported() -> None:
    environment = load_environment(find_environment("lab"))
    config = {"net0": "virtio=BC:24:11:00:00:01,bridge=vmbr1"}
    known = Vm(111, "srvk8s-master01", "running", frozenset(), template=False)
    unexpected = Vm(777, "printer", "stopped", frozenset(), template=False)
    failures = machines.find_undeclared_cards(environment, {"vmbr1"}, {known: config, unexpected: config})
    assert failures == ["expected no card of VM 777 (printer) on vmbr1, found bc:24:11:00:00:01"]


def test_unexpected_container_on_cluster_bridge_is_reported() -> None:
    environment = load_environment(find_environment("lab"))
    elsewhere = Vm(106, "dns", "running", frozenset(), template=False)
    hypervisor = mock.Mock()
    hypervisor.vms.return_value = {105: replace(elsewhere, vmid=105, container_on_node=True), 106: elsewhere}
    hypervisor.call.return_value = {"net0": "name=eth0,bridge=vmbr1,hwaddr=BC:24:11:00:00:01,ip=dhcp,type=veth"}
    with pytest.raises(AssertionError, match=r"^networks: expected no card of VM 105 \(dns\) on vmbr1, found [^;]+$"):
        machines.only_declared_machines(environment.machines, environment, hypervisor)


def test_environment_with_one_network_has_no_machine_of_another_one() -> None:
    environment = load_environment(find_environment("lab"))
    file_server = environment.machine("srv-nfs01")
    assert machines.find_outsider(environment, file_server, Role.NDB_MANAGEMENT).name == "srvdbm-mgm01"
    database = environment.with_role(Role.NDB_MANAGEMENT, Role.NDB_DATA, Role.NDB_SQL)
    moved = [machine.model_copy(update={"addresses": file_server.addresses}) for machine in database]
    one_network = environment.model_copy(
        update={"machines": (file_server, *environment.with_role(Role.WORKER), *moved)}
    )
    with pytest.raises(NotTested, match="in the same network"):
        storage.connect_from_outside(mock.Mock(environment=one_network), file_server)
    with pytest.raises(NotTested, match="in the same network"):
        site_database.log_in_outside(mock.Mock(), one_network)


def test_refused_connection_counts_as_response() -> None:
    machines.no_connection_succeeds({"a": {"b": "exit 124", "c": "bash: connect: No route to host\nexit 1"}})
    with pytest.raises(AssertionError, match="a: expected no answer from b"):
        machines.no_connection_succeeds({"a": {"b": "bash: connect: Connection refused\nexit 1"}})


def test_addresses_are_grouped_by_network_card() -> None:
    output = """[{}, {"ifname": "ens18", "address": "BC:24:11:00:00:01", "addr_info": [
        {"family": "inet", "local": "172.31.0.11", "prefixlen": 24, "scope": "global"},
        {"family": "inet6", "local": "fe80::1", "prefixlen": 64, "scope": "link"}]}]"""
    host = mock.Mock(check_output=mock.Mock(return_value=output))
    assert guests.read_addresses(host) == {"bc:24:11:00:00:01": {IPv4Interface("172.31.0.11/24")}}


def test_sysctl_settings_follow_precedence_rules_of_systemd() -> None:
    output = """==> /etc/sysctl.d/k8s.conf <==
# net.ipv4.ip_forward = 0
net.ipv4.ip_forward=1
==> /usr/lib/sysctl.d/10-base.conf <==
net.ipv4.ip_forward = 0
-net/ipv4/conf/all.1/forwarding = 2
==> /usr/lib/sysctl.d/k8s.conf <==
net.ipv4.ip_forward = 7
"""
    assert nodes.parse_settings(nodes.effective_lines(output)) == {
        "net.ipv4.ip_forward": "1",
        "net.ipv4.conf.all/1.forwarding": "2",
    }


def test_output_of_files_script_is_parsable(tmp_path: Path) -> None:
    script = nodes.files_script("sysctl.d").replace("/etc/", f"{tmp_path}/etc/")
    folder = tmp_path / "etc" / "sysctl.d"
    folder.mkdir(parents=True)
    (folder / "k8s.conf").write_text("a.b = 1")
    (folder / "dangling.conf").symlink_to("nowhere")
    output = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=True).stdout
    assert "a.b = 1" in nodes.effective_lines(output.replace(str(tmp_path), ""))


def test_failure_in_containers_only_counts_as_not_tested() -> None:
    with pytest.raises(NotTested, match="a: expected 4 cores, found 2"):
        nodes.assert_no_vm_failures({"a": ["expected 4 cores, found 2"], "b": []}, {"a"}, "cores")
    with pytest.raises(AssertionError, match="b: expected 4 cores, found 2"):
        nodes.assert_no_vm_failures({"a": [], "b": ["expected 4 cores, found 2"]}, {"a"}, "cores")


def test_cgroup_driver_is_read_from_containerd_configuration() -> None:
    containerd = {"runtimes": {"runc": {"options": {"SystemdCgroup": True}}}}
    assert nodes.parse_cgroup_driver({"config": {"containerd": containerd}}) == "systemd"
    assert nodes.parse_cgroup_driver({"config": {}}) == "cgroupfs"


@pytest.mark.parametrize(
    ("change", "failed_parts"),
    [
        ({}, set()),
        ({"health": [{"endpoint": "https://a:2379", "health": True}]}, {"health"}),
        ({"members": [{"name": "a", "clientURLs": ["https://a:2379"]}]}, {"members"}),
        ({"status": [{"Status": {"leader": 1}}, {"Status": {"leader": 2}}]}, {"leader"}),
        ({"status": [{"Status": {"leader": 1}}]}, {"leader"}),
        ({"status": [{"Status": {}}, {"Status": {}}]}, {"leader"}),
    ],
)
def test_etcd_check_names_failed_parts(change: dict[str, Any], failed_parts: set[str]) -> None:
    healthy: dict[str, Any] = {
        "members": [{"name": n, "clientURLs": [f"https://{n}:2379"]} for n in "ab"],
        "health": [{"endpoint": f"https://{n}:2379", "health": True} for n in "ab"],
        "status": [{"Status": {"leader": 1}}, {"Status": {"leader": 1}}],
    }
    failures = cluster.check_etcd({"a", "b"}, **{**healthy, **change})
    assert {name for name, lines in failures.items() if lines} == failed_parts


def test_responses_of_pods_are_grouped_by_name() -> None:
    reachable = pods.Pod("web-a", "10.244.1.2", "a")
    unreachable = pods.Pod("web-b", "10.244.2.2", "b")
    responses = pods.parse_responses(
        "10.244.1.2 web-a\n10.244.2.2 wget: download timed out\n", [reachable, unreachable]
    )
    assert responses == {"web-a": "web-a", "web-b": "wget: download timed out"}


def test_nslookup_parser_ignores_address_of_name_server() -> None:
    server = "Server:\t\t10.96.0.10\nAddress:\t10.96.0.10:53\n\n"
    assert dns.parse_nslookup(server + "Name:\tkubernetes.default.svc.cluster.local\nAddress: 10.96.0.1\n") == [
        "10.96.0.1"
    ]
    assert dns.parse_nslookup(server + "** server can't find kubernetes.default: NXDOMAIN\n") == []


def test_shared_missing_and_foreign_addresses_are_reported() -> None:
    pool = AddressRange(first=IPv4Address("172.31.0.100"), last=IPv4Address("172.31.0.110"))
    inside, other, foreign = (IPv4Address(f"172.31.0.{last}") for last in (100, 101, 99))
    assert not any(services.check_pool_addresses(pool, {"a": inside, "b": other}).values())
    assert all(services.check_pool_addresses(pool, {"a": inside, "b": inside}).values())
    assert all(services.check_pool_addresses(pool, {"a": None, "b": foreign}).values())


@pytest.mark.parametrize(("last", "expected"), [("10.0.0.5", NotTested), ("10.0.0.6", AssertionError)])
def test_missing_address_is_no_failure_if_pool_is_exhausted(
    last: str, expected: type[Exception], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A pool can be as small as the site's own address."""

    def create_service(name: str, *addresses: str) -> SimpleNamespace:
        balancer = SimpleNamespace(ingress=[SimpleNamespace(ip=address) for address in addresses])
        metadata = SimpleNamespace(namespace="default", name=name)
        return SimpleNamespace(metadata=metadata, status=SimpleNamespace(load_balancer=balancer))

    monkeypatch.setattr(services, "ADDRESS_TIMEOUT_S", 0)
    core, pool = mock.Mock(), AddressRange(first=IPv4Address("10.0.0.5"), last=IPv4Address(last))
    core.list_namespaced_service.return_value.items = [create_service("one")]
    core.list_service_for_all_namespaces.return_value.items = [
        create_service("site", "10.0.0.5"),
        create_service("one"),
    ]
    with pytest.raises(expected):
        services.all_get_addresses(
            "scenario", mock.Mock(metallb=mock.Mock(range=pool), page_cache=None), mock.Mock(core=core)
        )


def test_arp_replies_are_distinguished_from_other_frames() -> None:
    mac, requested, own = bytes.fromhex("bc2411000001"), IPv4Address("172.31.0.100"), IPv4Address("172.31.0.1")
    request = arp.build_request(mac, own, requested)
    body = arp.BODY.pack(1, 0x0800, 6, 4, arp.REPLY, mac, requested.packed, bytes(6), own.packed)
    reply = arp.HEADER.pack(bytes(6), mac, arp.ETHERTYPE_ARP) + body
    assert len(request) == 42
    assert arp.parse_reply(request, requested) is None
    assert arp.parse_reply(reply, requested) == "bc:24:11:00:00:01"
    assert arp.parse_reply(reply, own) is None
    assert arp.parse_reply(b"short", requested) is None


def test_machines_send_arp_requests_if_runner_is_behind_router(monkeypatch: pytest.MonkeyPatch) -> None:
    """As with the routes of docs/proxmox.md. A drill has cut the power of one machine, and one has no arping."""
    first, *others, off = load_environment(find_environment("lab")).cluster_machines
    address = IPv4Address("172.31.0.100")
    reply = f"Unicast reply from {address} [BC:24:11:00:00:01]  0.7ms"

    def run(machine: Machine, _: str) -> CommandResult:
        if machine == off:
            raise Unreachable("no route to host")
        return CommandResult(9, "", "") if machine == first else CommandResult(0, reply, "")

    monkeypatch.setattr(arp, "find_segment", lambda _: None)
    shell = mock.Mock(run=run)
    assert arp.find_owners(address, shell, (first, *others, off)) == {"bc:24:11:00:00:01"}
    with pytest.raises(NotTested, match="iputils-arping"):
        arp.find_owners(address, shell, (first, off))


def test_namespace_label_is_valid() -> None:
    assert build_label("host.example") == "host-example"
    assert build_label("-") == "unnamed"


def test_number_of_cores_includes_all_sockets() -> None:
    machine = load_environment(find_environment("lab")).machine("srvk8s-master01")
    disk = "local-lvm:vm-1-disk-0,size=20G"
    assert machines.check_resources(machine, {"cores": 1, "sockets": 2, "memory": "4096", "scsi0": disk}) == []
    assert machines.check_resources(machine, {"scsi0": disk}) == [
        "expected 2 cores, found 1",
        "expected 4096 MiB, found 512",
    ]


def test_cpu_units_must_match_environment() -> None:
    machine = load_environment(find_environment("lab")).machine("srv-nfs01")
    config = {"cores": 2, "memory": "4096", "scsi0": "local-lvm:vm-1-disk-0,size=20G"}
    assert machines.check_resources(machine, {**config, "cpuunits": "400"}) == []
    assert machines.check_resources(machine, config) == ["expected 400 CPU units, found 100"]
    assert machines.check_resources(machine.model_copy(update={"cpu_units": None}), {**config, "cpuunits": 7}) == []


@pytest.mark.parametrize(
    ("drives", "found_gib"),
    [
        ({"scsi0": "local-lvm:vm-1-disk-0,size=20480M"}, None),
        ({"virtio0": "local-lvm:vm-1-disk-0,discard=on,size=1T"}, None),
        ({"scsi0": "local-lvm:vm-1-disk-0,size=10G"}, "10"),
        ({"scsi0": "local-lvm:vm-1-disk-0,size=2252M", "ide2": "local:iso/any.iso,media=cdrom,size=30G"}, "2.19922"),
        ({"scsihw": "virtio-scsi-pci", "net0": "virtio,bridge=vmbr0"}, "0"),
    ],
)
def test_disk_must_have_declared_size_or_more(drives: dict[str, str], found_gib: str | None) -> None:
    machine = load_environment(find_environment("lab")).machine("srvk8s-master01")
    expected = [f"expected a disk of 20 GiB, found {found_gib}"] if found_gib else []
    assert machines.check_resources(machine, {"cores": 2, "memory": 4096, **drives}) == expected


def test_machine_for_restore_has_space_for_site_on_data_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(growth, "is_responding", lambda _: False)
    environment = load_environment(find_environment("lab"))
    server = environment.machine("srv-nfs01").model_copy(update={"disks_gib": {environment.nfs.export: 500}})
    machine = restore.declare_machine(environment.model_copy(update={"machines": (server,)}), [])
    assert (machine.disk_gib, machine.disks_gib) == (server.disk_gib + 500, {})


def test_restored_site_has_the_php_extensions_of_its_image() -> None:
    assert {name for name in wordpress.PACKAGES if name.startswith("php-")} <= {*restore.PACKAGES}


def test_virtual_address_is_not_given_to_new_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(growth, "is_responding", lambda _: False)
    environment = load_environment(find_environment("ha"))
    address = growth.find_free_address(environment, "cluster")
    ndb = environment.ndb.model_copy(update={"sql_address": address})
    assert growth.find_free_address(environment.model_copy(update={"ndb": ndb}), "cluster") != address


def test_extra_worker_has_all_networks_of_the_last_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(growth, "is_responding", lambda _: False)
    environment = load_environment(find_environment("lab"))
    addresses = {"database": IPv4Address("10.20.20.23"), "cluster": IPv4Address("172.31.0.23")}
    worker = environment.machine("srvk8s-worker03").model_copy(update={"addresses": addresses})
    extra = growth.declare_worker(environment.model_copy(update={"machines": (worker,)}), [])
    assert {name: str(address) for name, address in extra.addresses.items()} == {
        "database": "10.20.20.254",
        "cluster": "172.31.0.254",
    }


def test_disk_size_in_guest_counts_each_partition_once() -> None:
    root, boot = "/dev/sda1 19327352832", "/dev/sda15 1073741824"
    output = "\n".join(("Filesystem 1B-blocks", root, "tmpfs 4294967296", boot, root))
    assert nodes.read_disk_gib(mock.Mock(check_output=mock.Mock(return_value=output))) == 19


@pytest.mark.parametrize(
    ("options", "timeout_s"),
    [("ndots:5", 20), ("timeout:1 attempts:2 ndots:1", 4), ("ndots:1 attempts:3 timeout:1", 6), ("", 20)],
)
def test_resolver_timeout_is_computed_from_options(options: str, timeout_s: int) -> None:
    assert dns.parse_resolver_timeout_s(f"nameserver 10.96.0.10\noptions {options}\n") == timeout_s


def test_reason_of_unready_pod_is_reported() -> None:
    waiting = SimpleNamespace(state=SimpleNamespace(waiting=SimpleNamespace(reason="ImagePullBackOff")))
    status = SimpleNamespace(conditions=None, container_statuses=[waiting], phase="Pending")
    assert pods.describe_state(SimpleNamespace(status=status)) == "ImagePullBackOff"


NOW_S = 1798243200  # 2026-12-26 00:00 UTC


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("pki/apiserver.crt: notAfter=Dec 26 00:00:00 2027 GMT", ""),
        ("pki/apiserver.crt: notAfter=Jan 25 00:00:01 2027 GMT", ""),
        (
            "pki/etcd/server.crt: notAfter=Jan 24 23:59:59 2027 GMT",
            "30 more days, found that it expires on 2027-01-24",
        ),
        ("pki/etcd/server.crt: notAfter=Dec  1 00:00:00 2026 GMT", "expires on 2026-12-01"),
        ("scheduler.conf: Could not read certificate from <stdin>", "to be a certificate, found Could not read"),
    ],
)
def test_certificate_that_expires_within_a_month_is_reported(line: str, message: str) -> None:
    failures = certificates.check_expiry(f"{line}\n", NOW_S)
    assert [message in failure for failure in failures] == ([True] if message else [])


def test_unbalanced_or_failed_visits_are_reported() -> None:
    vip.replicas_share(vip.VisitResults(90, (), {"a": 31, "b": 10, "c": 49}))
    with pytest.raises(AssertionError, match=r"a: expected 10 or more of 90 visits here, found 0; b: .* found 0$"):
        vip.replicas_share(vip.VisitResults(90, (), {"a": 0, "b": 0, "c": 90}))
    with pytest.raises(AssertionError, match="every visit served, found 1 failed: status 503"):
        vip.replicas_share(vip.VisitResults(90, ("status 503",), {"a": 29, "b": 30, "c": 30}))
    with pytest.raises(AssertionError, match="expected Ready replicas, found none"):
        vip.replicas_share(vip.VisitResults(0, (), {}))
    with pytest.raises(NotTested, match="no replica logs its requests"):
        vip.replicas_share(vip.VisitResults(90, (), {"a": 0, "b": 0, "c": 0}))


def test_label_selector_is_formatted_for_api_requests() -> None:
    expressions = [
        {"key": "zone", "operator": "In", "values": ["a", "b"]},
        {"key": "old", "operator": "DoesNotExist"},
    ]
    selector = {"matchLabels": {"disk": "ssd"}, "matchExpressions": expressions}
    assert vip.format_selector(selector) == "disk=ssd,zone in (a,b),!old"


# Names of nodes by label selector, in the format of API requests.
NODES_BY_SELECTOR = {
    "": ["m", "w1", "w2", "w3"],
    "disk=ssd": ["w1"],
    "disk=hdd": ["w2", "w3"],
    vip.EXCLUDED: ["m", "w3"],
}


@pytest.mark.parametrize(
    ("spec", "version", "speakers", "announcing_nodes"),
    [
        ({}, "0.13.12", "m w1 w2 w3", {"m", "w1", "w2", "w3"}),
        ({}, "0.14.5", "m w1 w2 w3", {"w1", "w2"}),
        ({}, "0.13.12", "w2", {"w2"}),
        ({"ipAddressPools": ["first-pool"], "nodeSelectors": []}, "0.13.12", "m w1", {"m", "w1"}),
        ({"ipAddressPools": ["other"]}, "0.13.12", "m w1", set()),
        ({"nodeSelectors": [{"matchLabels": {"disk": "ssd"}}]}, "0.13.12", "m w1 w2", {"w1"}),
        (
            {"nodeSelectors": [{"matchLabels": {"disk": "ssd"}}, {"matchLabels": {"disk": "hdd"}}]},
            "0.13.12",
            "m w1 w2",
            {"w1", "w2"},
        ),
        ({"ipAddressPoolSelectors": [{"matchLabels": {"disk": "ssd"}}]}, "0.13.12", "m", set()),
    ],
)
def test_announcing_nodes_follow_rules_of_metallb(
    spec: dict[str, Any], version: str, speakers: str, announcing_nodes: set[str]
) -> None:
    def list_nodes(label_selector: str, **_: Any) -> Any:
        return SimpleNamespace(items=[create_object(name) for name in NODES_BY_SELECTOR[label_selector]])

    def create_object(name: str) -> Any:
        ready = SimpleNamespace(conditions=[SimpleNamespace(type="Ready", status="True")])
        return SimpleNamespace(metadata=SimpleNamespace(name=name), spec=SimpleNamespace(node_name=name), status=ready)

    def get_resource(api_version: str, kind: str) -> Any:
        def get(namespace: str, label_selector: str = "") -> Any:
            pools = [] if label_selector else [{"metadata": {"name": "first-pool"}}]
            return mock.Mock(to_dict=lambda: {"items": [{"spec": spec}] if kind == "L2Advertisement" else pools})

        return SimpleNamespace(get=get)

    cluster = mock.Mock()
    cluster.core.list_node = list_nodes
    cluster.core.list_namespaced_pod.return_value.items = [create_object(name) for name in speakers.split()]
    cluster.dynamic.resources.get = get_resource
    environment = load_environment(find_environment("lab"))
    metallb = environment.metallb.model_copy(update={"version": version})
    assert vip.list_announcing_nodes(cluster, environment.model_copy(update={"metallb": metallb})) == announcing_nodes


def test_service_must_not_get_the_address_of_the_page_caches() -> None:
    cached = load_environment(find_environment("cached"))
    services.assert_not_reserved(cached.model_copy(update={"page_cache": None}), {"one": cached.wordpress.vip})
    with pytest.raises(AssertionError, match="expected a free address for one, found the site's"):
        services.assert_not_reserved(cached, {"one": cached.wordpress.vip})
