"""Gives each machine that mounts NFS an id, which its kernel presents to servers of version 4.

Without one, Linux presents only its host name, and two targets have the same names. A NAS then takes two machines for
one that keeps rebooting (the kernel's Documentation/filesystems/nfs/client-identifier.rst).
"""

from pyinfra import host
from pyinfra.operations import server

from environments.roles import Role
from provisioning.nodes import facts
from provisioning.nodes.common import write_file
from provisioning.nodes.job import NodeJob

CLIENTS = (Role.CONTROL_PLANE, Role.WORKER, Role.NFS)
MODULE_OPTIONS, AT_BOOT = "/etc/modprobe.d/haproof-nfs.conf", "/etc/tmpfiles.d/haproof-nfs.conf"
# The parameter belongs to the whole kernel, which a container shares, so it is never written here. The identifier
# belongs to the machine's network namespace, and overrides the parameter. Both exist only while the module is loaded.
PARAMETER, IDENTIFIER = "/sys/module/nfs/parameters/nfs4_unique_id", "/sys/fs/nfs/net/nfs_client/identifier"


def prepare(node: NodeJob) -> None:
    """Plan the operations; call it before anything loads the module. Existing mounts keep their id, and their state."""
    if node.role not in CLIENTS:
        return
    write_file("set the NFS client's id for its module", MODULE_OPTIONS, f"options nfs nfs4_unique_id={node.nfs_id}\n")
    # For a module that is loaded before the boot's first service. `w-` skips a file that is missing or read-only.
    write_file("set the NFS client's id at boot", AT_BOOT, f"w- {IDENTIFIER} - - - - {node.nfs_id}\n")
    if host.get_fact(facts.NfsIdDiffers, wanted=node.nfs_id, identifier=IDENTIFIER, parameter=PARAMETER):
        server.shell(name="set the id of the running NFS client", commands=[f"echo {node.nfs_id} > {IDENTIFIER}"])
