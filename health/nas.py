"""The state of the NAS that has the site's files, and of the file server's mount."""

import socket
from contextlib import suppress

from clients.ssh import Unreachable
from environments.roles import Role
from health.part_state import HEALTHY_STATE, PartState
from provisioning.nas.jobs import RUN_ON_FILES
from provisioning.session import Session

NFS_PORT = 2049
TIMEOUT_S = 3
SILENT = PartState("does not respond")


def check_nas(session: Session) -> PartState:
    """Whether the NAS accepts connections; raises Unreachable if that is unknown.

    The NAS's firewall may block this computer. If the connection fails, the first worker that responds decides.
    """
    environment = session.environment
    with suppress(OSError), socket.create_connection((str(environment.nfs.server), NFS_PORT), TIMEOUT_S):
        return HEALTHY_STATE
    script = f"timeout {TIMEOUT_S} bash -c ': < /dev/tcp/{environment.nfs.server}/{NFS_PORT}'"
    for worker in environment.with_role(Role.WORKER):
        with suppress(Unreachable):
            return SILENT if session.shell.run(worker, script, timeout_s=4 * TIMEOUT_S).exit_code else HEALTHY_STATE
    raise Unreachable("no worker responds")


def check_mount(session: Session) -> PartState:
    """Whether the file server has mounted the NAS, as backups and the end of a drill need; raises Unreachable."""
    server = session.environment.with_role(Role.NFS)[0]
    result = session.shell.run(server, f"{RUN_ON_FILES} true", timeout_s=4 * TIMEOUT_S)
    return PartState("has not mounted the NAS") if result.exit_code else HEALTHY_STATE
