"""Backups of machines, which lock a VM: a fault that has changed its configuration could not be undone meanwhile."""

from clients.proxmox import OFFLINE
from provisioning.any_session import AnySession

BACKUP = "a backup could keep a fault in place"


def explain_running_backup(session: AnySession) -> str:
    """Names a backup on a host of the target, which may reach any machine there; empty if none runs.

    Without Sys.Audit, the token sees only the lock of the machine whose turn it is. Raises HypervisorError.
    """
    if not session.environment.hypervisor:
        return ""
    hypervisor, vmids = session.hypervisor, {machine.vmid for machine in session.environment.machines}
    vms = [vm for vm in hypervisor.vms().values() if vm.vmid in vmids and vm.status != OFFLINE]
    if host := next((one for one in sorted({vm.host for vm in vms}) if hypervisor.is_backing_up(one)), ""):
        return f"{BACKUP}: vzdump runs on {host}"
    return next((f"{BACKUP}: it has locked VM {vm.vmid}" for vm in vms if vm.lock == "backup"), "")
