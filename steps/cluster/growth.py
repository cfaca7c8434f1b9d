"""Scaling out: adds one worker with the build's own actions, and removes it again."""

import secrets
from collections.abc import Iterable, Iterator
from ipaddress import IPv4Address
from itertools import chain

import pytest
from pytest_bdd import then, when

from clients.kubernetes import REQUEST_TIMEOUT_S, Cluster
from clients.proxmox import ProxmoxClient, select_tagged_vms
from clients.reachability import is_responding
from clients.ssh import Shell
from common.errors import ActionFailed
from common.poll import NotYet, poll
from common.verdict import NotTested
from environments.model import Environment, Machine
from environments.roles import Role
from provisioning.action import Action
from provisioning.actions.addons import WorkersLabelled
from provisioning.actions.kubeadm import Kubeadm, NodesJoined
from provisioning.actions.machines import MachineContext, list_creation_actions
from provisioning.actions.package_keys import PackageKeysChecked
from provisioning.actions.preparation import NodesPrepared
from provisioning.session import Session
from provisioning.target.survey import Survey
from steps.assertions import expecting
from steps.cluster.cluster import each_takes_pods, list_unready_nodes

READY_TIMEOUT_S = 120


def list_unused_addresses(environment: Environment, network: str) -> Iterator[IPv4Address]:
    """The addresses of a network that the file leaves free, highest first; raises NotTested if there is none."""
    cidr = environment.networks[network].cidr
    taken = {m.addresses[network] for m in environment.machines if network in m.addresses}
    taken |= {*environment.virtual_addresses.values(), *filter(None, [environment.nfs.server])}
    taken |= {gateway} if (gateway := environment.networks[network].gateway) else set()
    hosts = map(IPv4Address, reversed(range(int(cidr.network_address) + 1, int(cidr.broadcast_address))))
    unused = (address for address in hosts if address not in taken and address not in environment.metallb.range)
    if (highest := next(unused, None)) is None:
        raise NotTested(f"network {network} has no free address for another machine")
    return chain([highest], unused)


def find_free_address(environment: Environment, network: str) -> IPv4Address:
    """The highest unused address of a network, which no host answers at; raises NotTested if there is none."""
    for address in list_unused_addresses(environment, network):
        if not is_responding(str(address)):
            return address
    raise NotTested(f"network {network} has no free address for another worker")


def declare_worker(environment: Environment, taken: Iterable[int]) -> Machine:
    """A copy of the last worker with a new name, VM id and address; raises NotTested if no address is free."""
    last = environment.with_role(Role.WORKER)[-1]
    return last.model_copy(
        update={
            "name": f"{last.name}-{secrets.token_hex(2)}",
            "vmid": max({*taken, *(m.vmid for m in environment.machines)}) + 1,
            "addresses": {network: find_free_address(environment, network) for network in last.addresses},
        }
    )


def list_actions(target: Session, worker: Machine) -> tuple[Action, ...]:
    """The build's actions that create the machine and join it to the cluster."""
    environment = target.environment.model_copy(update={"machines": (*target.environment.machines, worker)})
    shell = Shell(environment, target.state)
    machines = MachineContext(environment, (worker,), target.hypervisor, shell)
    kubeadm, cluster = Kubeadm(environment, shell), Cluster(environment, shell)
    # The file server only admits declared nodes.
    prepared = NodesPrepared(Survey(environment, target.hypervisor, shell), (worker, *environment.with_role(Role.NFS)))
    return (
        PackageKeysChecked(prepared),
        *list_creation_actions(machines),
        prepared,
        NodesJoined(kubeadm, Role.WORKER, "workers joined"),
        WorkersLabelled(cluster),
    )


@pytest.fixture
def extra_worker(target: Session, hypervisor: ProxmoxClient, cluster: Cluster) -> Iterator[Machine]:
    """An extra worker that is not built yet; removed after the scenario, even if only partly built."""
    worker = declare_worker(target.environment, hypervisor.vms())
    yield worker
    remove_worker(target.environment, worker, hypervisor, cluster)
    # Removes the worker from the file server's exports.
    survey = Survey(target.environment, hypervisor, target.shell)
    NodesPrepared(survey, target.environment.with_role(Role.NFS)).apply()


def remove_worker(environment: Environment, worker: Machine, hypervisor: ProxmoxClient, cluster: Cluster) -> None:
    """Remove the node from the cluster and delete its VM; raises ApiException and HypervisorError.

    A VM with the same id that does not belong to this target is kept: it was created by others in the meantime.
    """
    if worker.name in {node.metadata.name for node in cluster.core.list_node(_request_timeout=REQUEST_TIMEOUT_S).items}:
        cluster.core.delete_node(worker.name, _request_timeout=REQUEST_TIMEOUT_S)
    delete_vm(environment, worker, hypervisor)
    delete_orphaned_pods(cluster, worker.name)


def delete_orphaned_pods(cluster: Cluster, node: str) -> None:
    """Delete the Pods of a node whose machine is gone; raises ApiException.

    Kubernetes does that after up to 80 s. Until then, DaemonSets still count the node, so a Pod that was not yet Ready
    would keep the next drill from starting.
    """
    on_node = f"spec.nodeName={node}"
    pods = cluster.core.list_pod_for_all_namespaces(field_selector=on_node, _request_timeout=REQUEST_TIMEOUT_S).items
    for namespace in sorted({pod.metadata.namespace for pod in pods}):
        cluster.core.delete_collection_namespaced_pod(
            namespace, field_selector=on_node, grace_period_seconds=0, _request_timeout=REQUEST_TIMEOUT_S
        )


def delete_vm(environment: Environment, machine: Machine, hypervisor: ProxmoxClient) -> None:
    """Delete the VM of an extra machine, if it exists and belongs to this target; raises HypervisorError."""
    vm = select_tagged_vms(environment, hypervisor.vms()).get(machine.vmid)
    if vm is not None and vm.name == machine.name:
        if vm.status != "stopped":
            hypervisor.stop(machine.vmid)
        hypervisor.task("delete", f"qemu/{machine.vmid}")


@when("one worker more is built than declared")
def build_one_more(target: Session, extra_worker: Machine) -> None:
    """Apply each of the build's actions that has pending changes."""
    for action in list_actions(target, extra_worker):
        try:
            if action.pending():
                action.apply()
        except ActionFailed as error:
            raise AssertionError(f"expected {extra_worker.name} to be built, found: {action.name}: {error}") from error


@then("it becomes a Ready node that takes new Pods")
def one_more_is_ready(extra_worker: Machine, cluster: Cluster) -> None:
    """The node is Ready and has no taint that keeps Pods away."""
    name = extra_worker.name

    def ready() -> bool:
        if found := list_unready_nodes(cluster, {name}):
            raise NotYet(found[name])
        try:
            each_takes_pods((extra_worker,), cluster)
        except AssertionError as error:  # the taint for not-ready nodes is removed a moment later
            raise NotYet(str(error)) from error
        return True

    with expecting(f"{name} to be Ready and take Pods"):
        poll(f"{name} is Ready", ready, timeout_s=READY_TIMEOUT_S, interval_s=1)
