"""Several hosts: their cluster, where the machines are now, and what Proxmox HA would do for them."""

from contextlib import suppress

from pytest_bdd import given, then

from clients.proxmox import ProxmoxClient, locate_machines
from clients.proxmox_ha import QUEUED, STARTED, TRANSITIONAL, HaManager
from common.poll import DeadlineExceeded, poll
from common.verdict import NotApplicable
from environments.model import Environment
from environments.placement import list_new_weak_points, select_arbitrators, select_managed
from health.built import TargetState
from provisioning.session import Session
from provisioning.target.cluster_preflight import (
    check_cluster,
    check_managed_drives,
    check_shared_storages,
    check_spanning_networks,
)
from steps.assertions import assert_no_failures, failure_unless

TRANSITION_TIMEOUT_S = 60


@given("an environment with several hosts")
def several_hosts(environment: Environment) -> None:
    """Raises NotApplicable if the environment declares none."""
    if not environment.hypervisor.hosts:
        raise NotApplicable("the environment declares no hypervisor.hosts")


@then("each host is online, and the cluster has a quorum")
def cluster_is_whole(environment: Environment, hypervisor: ProxmoxClient) -> None:
    """Also a host without machines: the others need its vote, and its room."""
    online = hypervisor.nodes()
    failures = {
        host: failure_unless(host in online, "expected it to be online, found it offline")
        for host in environment.hypervisor.host_names
    }
    assert_no_failures(failures | {"cluster": list(check_cluster(environment, hypervisor, {}))})


@then("no network ends at a host, and no gateway is on one")
def networks_span_hosts(environment: Environment, hypervisor: ProxmoxClient) -> None:
    """Reads the network configuration of each host."""
    hosts = environment.hypervisor.host_names
    assert_no_failures({"networks": list(check_spanning_networks(environment, hypervisor, hosts))})


@then("the loss of any one host leaves the site what it needs")
def machines_are_spread(environment: Environment, hypervisor: ProxmoxClient) -> None:
    """By the hosts that the machines are on now. What the file itself declares is a limit of its design."""
    points = list_new_weak_points(environment, locate_machines(environment, hypervisor.vms()))
    assert_no_failures({"placement": [f"expected each host to be dispensable, found that {point}" for point in points]})


@then("the database's arbitrator is not beside a data node")
def arbitrator_is_apart(target: Session) -> None:
    """Asks the data nodes which one they use."""
    allowed = [machine.name for machine in select_arbitrators(target.environment)]
    arbitrator = TargetState(target).roles().arbitrator
    assert arbitrator in allowed, f"expected {' or '.join(allowed)} to arbitrate, found {arbitrator or 'no arbitrator'}"


@then("Proxmox HA keeps each machine without a peer running")
def managed_machines_are_started(environment: Environment, hypervisor: ProxmoxClient) -> None:
    """Reads the declared state and the manager's own. Raises NotApplicable without shared storage."""
    machines, manager = select_managed(environment), HaManager(hypervisor)
    if not machines:
        raise NotApplicable("the environment declares no hypervisor.shared_storage, so no machine can move")
    states: dict[str, str] = {}

    def has_settled() -> bool:
        declared, actual = manager.read_resources(), manager.read_states()
        for machine in machines:
            state = declared[machine.vmid]["state"] if machine.vmid in declared else "no such resource"
            states[machine.name] = (actual.get(machine.vmid) or QUEUED) if state == STARTED else state
        return TRANSITIONAL.isdisjoint(states.values())

    with suppress(DeadlineExceeded):  # the failure names the state that has lasted
        poll("Proxmox HA", has_settled, timeout_s=TRANSITION_TIMEOUT_S, interval_s=1)
    assert_no_failures(
        {
            name: failure_unless(state == STARTED, f"expected Proxmox HA to restart it, found {state}")
            for name, state in states.items()
        }
    )


@then("the shared storage is active on each host")
def storage_is_shared(environment: Environment, hypervisor: ProxmoxClient) -> None:
    """Raises NotApplicable if the environment declares none."""
    name, hosts = environment.hypervisor.shared_storage, environment.hypervisor.host_names
    if not name:
        raise NotApplicable("the environment declares no hypervisor.shared_storage")
    failures = {
        host: failure_unless(
            any(row["storage"] == name for row in hypervisor.on(host).call("get", "storage")),
            f"expected the storage {name}, found none",
        )
        for host in hosts
    }
    assert_no_failures(failures | {"storages": list(check_shared_storages(environment, hypervisor, hosts))})


@then("each machine under Proxmox HA has all its drives on shared storage")
def no_drive_is_local(environment: Environment, hypervisor: ProxmoxClient) -> None:
    """Includes the configuration drive, and machines that a person has added to Proxmox HA."""
    assert_no_failures({"drives": list(check_managed_drives(environment, hypervisor))})
