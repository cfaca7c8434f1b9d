"""Checks that the hypervisor reaches the guest agent of a machine."""

import logging

from clients.proxmox import ProxmoxClient
from clients.proxmox_transport import HypervisorError
from clients.ssh import Shell
from common.errors import ActionFailed
from common.poll import DeadlineExceeded, NotYet, poll
from environments.model import Machine
from provisioning.nodes.texts import GUEST_AGENT

LOG = logging.getLogger(__name__)
TIMEOUT_S = 60
# Each allows a ping: the first on Proxmox VE 8, the others on 9.
PRIVILEGES = frozenset({"VM.Monitor", "VM.GuestAgent.Audit", "VM.GuestAgent.Unrestricted"})


def wait_for_agent(hypervisor: ProxmoxClient, shell: Shell, machine: Machine) -> None:
    """Wait until an agent that was just started responds; raises ActionFailed.

    An agent that does not respond is stopped: then the next build starts it, and checks it again.
    """
    if PRIVILEGES.isdisjoint(hypervisor.permissions(f"/vms/{machine.vmid}")):
        LOG.warning(
            "the guest agent of %s was started, but not checked: the token lacks VM.GuestAgent.Audit "
            "(on Proxmox VE 8: VM.Monitor)",
            machine.name,
        )
        return

    def responds() -> bool:
        try:
            hypervisor.call("post", f"qemu/{machine.vmid}/agent/ping")
        except HypervisorError as error:
            raise NotYet(str(error)) from error
        return True

    try:
        poll("the guest agent", responds, timeout_s=TIMEOUT_S, interval_s=1)
    except DeadlineExceeded as error:
        log = shell.run(machine, f"journalctl -u {GUEST_AGENT} -n 10 --no-pager -o cat; systemctl stop {GUEST_AGENT}")
        raise ActionFailed(
            f"the guest agent does not respond to Proxmox VE, which needs it for backups: {error.last_state}",
            machine=machine.name,
            output=log.stdout,
        ) from error
