"""What the lab's commands do to a cluster in place of a person. Functions raise PveError, with a message for people."""

from collections.abc import Callable
from functools import partial

from common.poll import DeadlineExceeded, poll
from lab.nas import Nas
from lab.pve.cluster import BOOT_S, Cluster
from lab.pve.errors import PveError
from lab.pve.hosts import Host
from lab.pve.hypervisor import ROOT
from lab.pve.inventory import VmRecord

HA_MIGRATION_TIMEOUT_S = 180.0  # an LRM may wait two minutes for its lock


def list_operations(cluster: Cluster, nas: Nas | None = None) -> dict[str, Callable[..., object]]:
    """The operations of `lab.daemon.control` by name."""
    operations: dict[str, Callable[..., object]] = {
        "resize": cluster.resize,
        "switch_nas": partial(switch_nas, cluster, nas=nas),
        **{function.__name__: partial(function, cluster) for function in (list_hosts, switch_power, migrate)},
    }
    if nas:
        operations.update(provide_nas=nas.provide, snapshot_nas=nas.take_snapshot, roll_back_nas=nas.roll_back)
    return operations


def list_hosts(cluster: Cluster) -> list[dict[str, object]]:
    """Each host's name, power and addresses, and whether it is HA's master."""
    return [
        {
            "name": host.name,
            "power": host.power,
            "address": host.address,
            "bmc_address": host.bmc_address,
            "is_master": host.name == cluster.ha.master,
        }
        for host in cluster.hosts
    ]


def switch_power(cluster: Cluster, name: str, on: bool) -> str:
    """Pull a host's plug, or put it back; returns what to tell the person."""
    host = _find_host(cluster, name)
    (cluster.power_on if on else cluster.power_off)(name)
    return f"{name} boots; that takes {BOOT_S:.0f} s" if host.power == "booting" else f"{name} is {host.power}"


def switch_nas(cluster: Cluster, on: bool, nas: Nas | None = None) -> str:
    """Take the NAS away with its disks and its exports, or bring it back; returns what to tell the person."""
    if not (nas and nas.exists):
        _check_cluster(cluster)
    elif on:
        nas.switch(on=True)
    else:
        nas.cut_power()
    cluster.switch_nas(on)
    return f"the NAS is {'on' if on else 'off'}"


def migrate(cluster: Cluster, name: str, target: str) -> str:
    """Move the machine with this name or id, and wait until it is there; returns what to say. Raises PveError.

    If HA has recovered it away from its local disks, and `target` has them, only its configuration moves.
    """
    host, machine = _find_host(cluster, target), _find_machine(cluster, name)
    if machine.disk_node == target:
        cluster.migrations.move_config(machine.vmid, target)
        return f"the configuration of {machine.name} is back with its disks on {target}"
    if machine.node != target:
        for needed in (cluster.hosts.get(machine.node), host):
            if not needed.is_up:
                raise PveError(500, f"{machine.name} cannot move: {needed.name} is {needed.power}")
        cluster.migrations.check(machine.vmid, target, online=True)
        if cluster.ha.is_managed(machine.vmid):
            _migrate_by_ha(cluster, machine, target)
            return f"{machine.name} is on {target}; HA takes it back if its rule says so"
        upid = cluster.migrations.migrate(machine.vmid, target, ROOT, with_local_disks=True, to_storage=None)
        task = cluster.hypervisor.tasks.wait(upid)
        if task.exitstatus != "OK":
            reasons = [line.removeprefix("ERROR: ") for line in task.log if line.startswith(("can't", "ERROR"))]
            raise PveError(500, f"{machine.name} cannot move: {next(iter(reasons), task.exitstatus)}")
    return f"{machine.name} is on {target}"


def _migrate_by_ha(cluster: Cluster, machine: VmRecord, target: str) -> None:
    def has_arrived() -> bool:
        current = cluster.hypervisor.inventory.get(machine.vmid)
        return current.node == target and not current.lock

    cluster.ha.request_migration(machine.vmid, target)
    try:
        poll("the migration", has_arrived, timeout_s=HA_MIGRATION_TIMEOUT_S, interval_s=0.1)
    except DeadlineExceeded as error:
        raise PveError(500, f"HA has not moved {machine.name} within {HA_MIGRATION_TIMEOUT_S:.0f} s") from error


def _check_cluster(cluster: Cluster) -> None:
    if not cluster.hosts.is_cluster:
        raise PveError(500, 'the lab has one host; an environment with the provider option hosts = "3" gives it three')


def _find_host(cluster: Cluster, name: str) -> Host:
    _check_cluster(cluster)
    if name not in cluster.hosts:
        raise PveError(500, f"there is no host {name}; hosts: {', '.join(host.name for host in cluster.hosts)}")
    return cluster.hosts.get(name)


def _find_machine(cluster: Cluster, name: str) -> VmRecord:
    machines = [machine for machine in cluster.hypervisor.inventory if name in (machine.name, str(machine.vmid))]
    if not machines:
        raise PveError(500, f"there is no machine {name}; `haproof lab status` lists them")
    if len(machines) > 1:
        raise PveError(500, f"several machines are named {name}; use an id: {', '.join(str(m.vmid) for m in machines)}")
    return machines[0]
