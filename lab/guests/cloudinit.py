"""Emulates Debian's cloud-init with the user data of Proxmox VE, as far as it affects a build.

At every boot, before sshd starts, it writes /etc/hosts from its template (`manage_etc_hosts: true`). After a change of
user or network data, the guest is a new instance: it gets new host keys, and an upgrade of its packages locks apt while
sshd is already running. Sources: qemu-server, QemuServer/Cloudinit.pm; cloud-init 22.4, cc_update_etc_hosts.py,
cc_ssh.py, cloud-final.service.
"""

import hashlib
import shlex

from lab.pve.driver import GuestSpec

# How long cloud-init locks apt at the first boot of an instance.
UPGRADE_S = 300  # an image that is some weeks old gets a new kernel and initramfs
NO_UPGRADE_S = 3
HOSTS_TEMPLATE = "127.0.1.1 $fqdn $hostname\n127.0.0.1 localhost\n::1 localhost ip6-localhost ip6-loopback\n"
# Installed as /usr/bin/cloud-init. `final` locks apt like an upgrade; `status` reports whether that is done. The file
# `new` exists during the first boot of an instance, and contains for how many seconds apt is locked.
PROGRAM = """\
#!/usr/bin/python3
import fcntl, pathlib, sys, time

new = pathlib.Path("/var/lib/cloud/new")
if sys.argv[1] == "final":
    locks = [open(f"/var/lib/{name}", "w") for name in ("dpkg/lock-frontend", "dpkg/lock", "apt/lists/lock")]
    for lock in locks:
        fcntl.lockf(lock, fcntl.LOCK_EX)
    time.sleep(float(new.read_text() or 0))  # a power cut may have emptied it
    new.unlink()
else:
    while new.exists() and "--wait" in sys.argv:
        time.sleep(0.2)
    print("status:", "running" if new.exists() else "done")
"""
# systemd units by the link that enables each.
UNITS = {
    "sysinit.target.wants/cloud-init.service": """\
[Unit]
DefaultDependencies=no
After=local-fs.target
Before=sysinit.target
[Service]
Type=oneshot
ExecStart=/bin/sh -c 'sed "s/[$$]fqdn/%H/g; s/[$$]hostname/%H/g" /etc/cloud/templates/hosts.debian.tmpl > /etc/hosts'
""",
    "multi-user.target.wants/cloud-final.service": """\
[Unit]
After=multi-user.target
ConditionPathExists=/var/lib/cloud/new
[Service]
Type=oneshot
ExecStart=/usr/bin/cloud-init final
""",
}


def hash_instance_id(spec: GuestSpec) -> str:
    """The instance id: a hash of user and network data."""
    nics = [(nic.mac, str(nic.address), str(nic.gateway)) for nic in spec.nics]
    data = (spec.name, spec.user, spec.authorized_keys, spec.upgrade, nics, spec.nameservers)
    return hashlib.sha1(f"{data!r}{spec.password}".encode()).hexdigest()


def render_script(spec: GuestSpec, first_boot: bool) -> list[str]:
    """Lines of the shell script that changes a guest's root file system before it boots."""
    lines = ["mkdir -p /etc/cloud/templates /etc/cloud/cloud.cfg.d /var/lib/cloud"]
    template, id_file = "/etc/cloud/templates/hosts.debian.tmpl", "/var/lib/cloud/instance-id"
    instance_id = hash_instance_id(spec)
    lines.append(f"[ -e {template} ] || printf %s {shlex.quote(HOSTS_TEMPLATE)} > {template}")
    files = {"/usr/bin/cloud-init": PROGRAM}
    for link, text in UNITS.items():
        folder, _, name = link.partition("/")
        files[f"/etc/systemd/system/{name}"] = text
        lines += [
            f"mkdir -p /etc/systemd/system/{folder}",
            f"ln -sf ../{name} /etc/systemd/system/{link}",
        ]
    lines += [f"printf %s {shlex.quote(text)} > {path}" for path, text in files.items()]
    # A power cut may have undone the first boot. If it has only emptied its files, they stay empty: cloud-init notes
    # what it has done by the names of files. A disk with host keys and no id comes from an older version of the lab.
    is_undone = "[ ! -e /etc/ssh/ssh_host_ed25519_key ]"
    has_other_id = f'[ -s {id_file} ] && [ "$(cat {id_file})" != {instance_id} ]'
    is_new_instance = "true" if first_boot else f"{is_undone} || {{ {has_other_id}; }}"
    return [
        *lines,
        "chmod 755 /usr/bin/cloud-init",
        f"if {is_new_instance}; then",
        "  grep -qrs '^ssh_deletekeys: false' /etc/cloud/cloud.cfg.d || rm -f /etc/ssh/ssh_host_*",
        "  if [ -x /usr/bin/ssh-keygen ]; then ssh-keygen -A; fi",
        f"  echo {UPGRADE_S if spec.upgrade else NO_UPGRADE_S} > /var/lib/cloud/new",
        "fi",
        f"grep -qsx {instance_id} {id_file} || echo {instance_id} > {id_file}",
    ]
