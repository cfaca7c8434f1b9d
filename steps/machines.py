"""Machines on the hypervisor: whether they exist, their resources, their network cards, and unexpected neighbours."""

import re
from collections.abc import Mapping
from ipaddress import IPv4Interface
from typing import Any

import pytest
from pytest_bdd import given, parsers, then, when

from clients.proxmox import ProxmoxClient, Vm, parse_cards, select_tagged_vms
from clients.ssh import Unreachable
from common.parallel import in_parallel
from common.scripts import read_script
from common.verdict import NotApplicable
from environments.model import Environment, Machine
from environments.roles import Role
from health.built import list_moving_addresses
from provisioning.actions.machines import REMOVED_TAG, size_gib
from provisioning.actions.restarts import FILE_SYSTEM_SHARE_MIN
from provisioning.nas.jobs import DEFINE_WITHOUT_NAS
from provisioning.nodes.texts import MOUNT_DISKS
from provisioning.session import Session
from provisioning.target.edits import declared_addresses, format_addresses, given_addresses
from steps.assertions import assert_in_parallel, assert_no_failures, failure_unless
from steps.guests import Guests, read_addresses

GROUPS: Mapping[str, tuple[Role, ...]] = {
    "Kubernetes nodes": (Role.CONTROL_PLANE, Role.WORKER),
    "control planes": (Role.CONTROL_PLANE,),
    "workers": (Role.WORKER,),
    "database": (Role.NDB_MANAGEMENT, Role.NDB_DATA, Role.NDB_SQL),
    "file server": (Role.NFS,),
    "connector": (Role.TUNNEL,),
}
CPU_UNITS = 100  # the default of cpuunits in qm(1) with cgroup v2, which Proxmox VE uses since 7.0
DISK = re.compile(r"(scsi|virtio|sata|ide)\d+$")
NO_ANSWER = re.compile(r"timed out|no route|unreachable", re.IGNORECASE)  # errors of bash


def check_vm(machine: Machine, vms: Mapping[int, Vm]) -> list[str]:
    """Failures if the VM is missing, has another name or is not running."""
    vm = vms.get(machine.vmid)
    if vm is None:
        return [f"expected VM {machine.vmid}, found none"]
    return [
        *failure_unless(vm.name == machine.name, f"expected VM {machine.vmid} to have this name, found {vm.name}"),
        *failure_unless(
            vm.status == "running" and not vm.template,
            f"expected VM {machine.vmid} to be running, found {'a template' if vm.template else vm.status}",
        ),
    ]


def largest_disk_gib(config: Mapping[str, Any]) -> float:
    """The size of the largest disk on any bus; 0 if there is none."""
    drives = [str(value) for key, value in config.items() if DISK.match(key)]
    return max((size_gib(drive) for drive in drives if "media=cdrom" not in drive), default=0)


def check_resources(machine: Machine, config: Mapping[str, Any]) -> list[str]:
    """Failures for cores, CPU units, memory and disk that differ; absent keys have Proxmox VE's defaults.

    A disk may be larger than declared: a build never shrinks disks.
    """
    cores = int(config.get("cores", 1)) * int(config.get("sockets", 1))
    memory_mib = int(config.get("memory", 512))
    units = int(config.get("cpuunits", CPU_UNITS))
    disk = largest_disk_gib(config)
    return [
        *failure_unless(cores == machine.cores, f"expected {machine.cores} cores, found {cores}"),
        *failure_unless(memory_mib == machine.memory_mib, f"expected {machine.memory_mib} MiB, found {memory_mib}"),
        *failure_unless(machine.cpu_units in (None, units), f"expected {machine.cpu_units} CPU units, found {units}"),
        *failure_unless(disk >= machine.disk_gib, f"expected a disk of {machine.disk_gib} GiB, found {disk:g}"),
    ]


def check_addresses(
    environment: Environment,
    machine: Machine,
    config: Mapping[str, Any],
    seen: Mapping[str, set[IPv4Interface]],
) -> list[str]:
    """Failures for bridges and addresses that differ; `seen` are the guest's addresses by MAC address.

    A virtual address of the machine's role may be there or not.
    """
    virtual = list_moving_addresses(environment).get(machine.role)
    declared = declared_addresses(environment, machine)
    actual: set[tuple[str, str]] = set()
    for card in parse_cards(config).values():
        own = {address for address in seen.get(card.mac, set()) if address.ip != virtual}
        addresses = {str(address) for address in own} or {"no address"}
        actual |= {(card.bridge, address) for address in addresses}
    return [
        *(f"expected {address} on {bridge}, found no such address" for bridge, address in sorted(declared - actual)),
        *(f"expected only declared addresses, found {a} on {bridge}" for bridge, a in sorted(actual - declared)),
    ]


def find_undeclared_cards(
    environment: Environment, bridges: set[str], configs: Mapping[Vm, Mapping[str, Any]]
) -> list[str]:
    """Failures for VMs with an undeclared network card on one of `bridges`."""
    found = []
    for vm, config in configs.items():
        machine = next((m for m in environment.machines if (m.vmid, m.name) == (vm.vmid, vm.name)), None)
        allowed = {environment.networks[network].bridge for network in machine.addresses} if machine else set()
        found += [
            f"expected no card of VM {vm.vmid} ({vm.name}) on {card.bridge}, found {card.mac}"
            for card in parse_cards(config).values()
            if card.bridge in bridges - allowed
        ]
    return found


@pytest.fixture(scope="session")
def environment(target: Session) -> Environment:
    """The environment file of the target."""
    return target.environment


@pytest.fixture(scope="session")
def hypervisor(target: Session) -> ProxmoxClient:
    """The API of the target's hypervisor."""
    return target.hypervisor


@given("all declared machines", target_fixture="machines")
def declared_machines(environment: Environment) -> tuple[Machine, ...]:
    """Every machine of the environment."""
    return environment.machines


@given(parsers.re(r"the machines? of the (?P<group>.+)"), target_fixture="machines")
def machines_of_group(group: str, environment: Environment) -> tuple[Machine, ...]:
    """The machines with the roles of a group."""
    return environment.with_role(*GROUPS[group])


@then("each of them runs on the hypervisor under its declared id and name")
def each_runs(machines: tuple[Machine, ...], hypervisor: ProxmoxClient) -> None:
    """Reads the hypervisor's list of VMs."""
    vms = hypervisor.vms()
    assert_no_failures({machine.name: check_vm(machine, vms) for machine in machines})


@then("each of them is given its declared cores, weight, memory and disk")
def each_has_its_shape(machines: tuple[Machine, ...], hypervisor: ProxmoxClient) -> None:
    """Reads the VM's configuration, not what the guest sees."""
    assert_no_failures(
        {machine.name: check_resources(machine, hypervisor.config(machine.vmid)) for machine in machines}
    )


def check_disks(machine: Machine, output: str) -> list[str]:
    """Failures for declared disks that are not mounted, too small, or not mounted at boot; see disks.sh."""
    seen = {row[0]: row[1:] for line in output.splitlines() if (row := line.split())}
    failures = []
    for directory, gib in machine.disks_gib.items():
        *sizes, at_boot = seen[directory]
        found_gib = sum(map(int, sizes)) / 2**30
        failures += failure_unless(
            found_gib >= gib * FILE_SYSTEM_SHARE_MIN,
            f"expected a disk of {gib} GiB at {directory}, found " + (f"{found_gib:.1f}" if sizes else "none"),
        )
        failures += failure_unless(at_boot == "yes", f"expected {directory} to be mounted at boot, found no entry")
    return failures


def select_machines_with_disks(machines: tuple[Machine, ...]) -> list[Machine]:
    """Those that declare disks of their own for directories; raises NotApplicable if there is none."""
    declaring = [machine for machine in machines if machine.disks_gib]
    if not declaring:
        raise NotApplicable("the environment declares no disks for logs or databases (machines.disks_gib)")
    return declaring


@then("each of them has its declared disks, now and at the next boot")
def each_has_its_disks(machines: tuple[Machine, ...], target: Session) -> None:
    """Reads the mounts of the guests. Does not apply if no machine declares such a disk."""

    def check(machine: Machine) -> list[str]:
        script = f"{DEFINE_WITHOUT_NAS}\n{read_script(__file__, 'disks.sh', MOUNT_DISKS, *machine.disks_gib)}"
        return check_disks(machine, target.shell.check(machine, script, timeout_s=30))

    assert_in_parallel(select_machines_with_disks(machines), check)


@then("each of them starts with the hypervisor")
def each_starts_at_boot(machines: tuple[Machine, ...], hypervisor: ProxmoxClient) -> None:
    """Reads `onboot` in the VM's configuration."""
    found = {machine.name: str(hypervisor.config(machine.vmid).get("onboot", 0)) for machine in machines}
    assert_no_failures(
        {name: failure_unless(onboot == "1", f"expected onboot 1, found {onboot}") for name, onboot in found.items()}
    )


@then("each of them gets its declared addresses at its next boot")
def each_boots_with_its_addresses(
    machines: tuple[Machine, ...], environment: Environment, hypervisor: ProxmoxClient
) -> None:
    """Reads cloud-init's configuration. Does not apply if none of the machines gets its addresses from it."""
    configured = {machine: given_addresses(hypervisor.config(machine.vmid)) for machine in machines}
    if not any(configured.values()):
        raise NotApplicable("these machines do not get their addresses from cloud-init")
    failures = {}
    for machine, found in configured.items():
        wanted = declared_addresses(environment, machine)
        failures[machine.name] = failure_unless(
            found == wanted, f"expected {format_addresses(wanted)} at its next boot, found {format_addresses(found)}"
        )
    assert_no_failures(failures)


@then("each of them carries the environment's tag")
def each_is_tagged(machines: tuple[Machine, ...], environment: Environment, hypervisor: ProxmoxClient) -> None:
    """Does not apply to a target that was built by other means."""
    vms = hypervisor.vms()
    if not select_tagged_vms(environment, vms):
        raise NotApplicable(f"no machine carries the tag {environment.tag}: this target was built by other means")
    tags = {machine.name: vms[machine.vmid].tags if machine.vmid in vms else frozenset() for machine in machines}
    assert_no_failures(
        {
            name: failure_unless(
                environment.tag in found,
                f"expected the tag {environment.tag}, found {', '.join(sorted(found)) or 'no tag'}",
            )
            for name, found in tags.items()
        }
    )


@then("nothing that the environment does not declare carries it")
def nothing_else_is_tagged(environment: Environment, hypervisor: ProxmoxClient) -> None:
    """Includes templates, but not machines that a build took out of the target: they have a second tag."""
    declared = {(machine.vmid, machine.name) for machine in environment.machines}
    tagged = [vm for vm in select_tagged_vms(environment, hypervisor.vms()).values() if REMOVED_TAG not in vm.tags]
    expected = f"expected the tag {environment.tag} on declared machines only"
    undeclared = [vm for vm in tagged if (vm.vmid, vm.name) not in declared]
    assert_no_failures({"tags": [f"{expected}, found it on VM {vm.vmid} ({vm.name})" for vm in undeclared]})


@then("each of them has exactly its declared addresses, on the bridges of their networks")
def each_has_its_addresses(
    machines: tuple[Machine, ...], environment: Environment, hypervisor: ProxmoxClient, guests: Guests
) -> None:
    """Bridges come from the hypervisor, addresses from the guest; MAC addresses connect the two."""
    seen = guests.run_on_each(machines, read_addresses)
    failures = {
        machine.name: check_addresses(environment, machine, hypervisor.config(machine.vmid), seen[machine.name])
        for machine in machines
    }
    roles = {machine.role for machine in machines}
    for role, address in list_moving_addresses(environment).items():
        if role not in roles:
            continue
        with_it = [m.name for m in machines if any(one.ip == address for card in seen[m.name].values() for one in card)]
        expected = f"expected one machine with the role {role} to have it, found {' and '.join(with_it) or 'none'}"
        failures[f"virtual address {address}"] = failure_unless(
            len(with_it) == 1 and environment.machine(with_it[0]).role is role, expected
        )
    assert_no_failures(failures)


@then("only declared machines have a card in the networks of these machines")
def only_declared_machines(machines: tuple[Machine, ...], environment: Environment, hypervisor: ProxmoxClient) -> None:
    """Checks all VMs and containers of the target's hosts, except templates and machines that a build took out."""
    bridges = {environment.networks[network].bridge for machine in machines for network in machine.addresses}
    present = [vm for vm in hypervisor.vms().values() if not vm.template and REMOVED_TAG not in vm.tags]
    configs = {vm: hypervisor.config(vm.vmid) for vm in present if vm.on_node}
    configs |= {vm: hypervisor.call("get", f"lxc/{vm.vmid}/config") for vm in present if vm.container_on_node}
    assert_no_failures({"networks": find_undeclared_cards(environment, bridges, configs)})


def select_isolated_machines(environment: Environment, machine: Machine) -> tuple[Machine, ...]:
    """Machines that share no network with `machine`."""
    return tuple(other for other in environment.machines if not set(machine.addresses) & set(other.addresses))


def find_outsider(environment: Environment, machine: Machine, *roles: Role) -> Machine:
    """A machine with one of `roles` that shares no network with `machine`; raises NotApplicable if there is none."""
    isolated = select_isolated_machines(environment, machine)
    for other in environment.with_role(*roles):
        if other in isolated:
            return other
    raise NotApplicable(f"{machine.name} and the database's machines are in the same network")


@when("each of them calls the machines that are in none of its networks", target_fixture="calls")
def connect_to_other_networks(
    machines: tuple[Machine, ...], target: Session, hypervisor: ProxmoxClient
) -> dict[str, dict[str, str]]:
    """The result of each connection, by caller and by called machine; skips machines that the runner cannot reach."""
    environment, vms = target.environment, hypervisor.vms()
    reachable = {
        other
        for other in {other for machine in machines for other in select_isolated_machines(environment, machine)}
        if not check_vm(other, vms) and is_reachable(target, other)
    }
    destinations = {
        machine.name: [m for m in select_isolated_machines(environment, machine) if m in reachable]
        for machine in machines
    }
    callers = tuple(machine for machine in machines if destinations[machine.name])
    if not callers:
        raise NotApplicable("cannot test isolation: no machine on another network is up")

    results: dict[str, dict[str, str]] = {}

    def call(machine: Machine) -> None:
        names = {str(environment.address(other)): other.name for other in destinations[machine.name]}
        script = read_script(__file__, "isolation.sh", *names)
        rows = (line.partition(" ") for line in target.shell.check(machine, script, timeout_s=60).splitlines())
        answers = {names[address]: result for address, _, result in rows}
        # No output means that the call was not made: that does not prove isolation.
        results[machine.name] = {name: answers.get(name, "no output: the call was not made") for name in names.values()}

    in_parallel(callers, call)
    return results


def is_reachable(target: Session, machine: Machine) -> bool:
    """Whether the runner reaches the machine over SSH; a dead machine proves no isolation."""
    try:
        return target.shell.run(machine, "true", timeout_s=10).exit_code == 0
    except Unreachable:
        return False


@then("none of those answers")
def no_connection_succeeds(calls: dict[str, dict[str, str]]) -> None:
    """A refused connection is an answer too; exit code 124 is a timeout."""
    assert_no_failures(
        {
            caller: [
                f"expected no answer from {name}, got: {result}"
                for name, result in results.items()
                if not result.startswith("exit 124") and not NO_ANSWER.search(result)
            ]
            for caller, results in calls.items()
        }
    )
