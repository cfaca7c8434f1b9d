"""Emulates Debian's cloud-init with the user data of Proxmox VE, as far as it affects a build.

At every boot, before sshd starts, it writes /etc/hosts from its template (`manage_etc_hosts: true`). After a change of
user or network data, the guest is a new instance: it gets new host keys, and an upgrade of its packages locks apt while
sshd is already running. Sources: qemu-server, QemuServer/Cloudinit.pm; cloud-init 22.4, cc_update_etc_hosts.py,
cc_ssh.py, cloud-final.service.
"""

import hashlib

from common.scripts import read_script
from lab.pve.driver import GuestSpec

# How long cloud-init locks apt at the first boot of an instance.
UPGRADE_S = 300  # an image that is some weeks old gets a new kernel and initramfs
NO_UPGRADE_S = 3


def hash_instance_id(spec: GuestSpec) -> str:
    """The instance id: a hash of user and network data."""
    nics = [(nic.mac, str(nic.address), str(nic.gateway)) for nic in spec.nics]
    data = (spec.name, spec.user, spec.authorized_keys, spec.upgrade, nics, spec.nameservers)
    return hashlib.sha1(f"{data!r}{spec.password}".encode()).hexdigest()


def render_script(spec: GuestSpec, first_boot: bool) -> str:
    """The shell script that changes a guest's root file system before it boots."""
    apt_lock_s = UPGRADE_S if spec.upgrade else NO_UPGRADE_S
    return read_script(__file__, "cloudinit.sh", hash_instance_id(spec), apt_lock_s, first_boot)
