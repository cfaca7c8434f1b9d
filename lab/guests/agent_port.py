"""Gives a container what QEMU's guest agent has in a virtual machine: a port, and a start at boot.

The agent is Debian's own, and the lab does not install it. Its unit is static there, too: the installation does not
start it. udev does when the port appears, which is at boot.
"""

import shlex

PORT = "/dev/virtio-ports/org.qemu.guest_agent.0"
SOCKET = "/run/qemu-ga.socket"  # in place of the port, which in a container is only a name
PROGRAM = "/usr/sbin/qemu-ga"
UNITS = {
    # Replaces Debian's unit, which waits for a device that only udev can announce.
    "qemu-guest-agent.service": f"""\
[Unit]
Description=QEMU Guest Agent
ConditionPathExists={PORT}
ConditionPathExists={PROGRAM}
[Service]
ExecStart=-{PROGRAM} --method unix-listen --path {SOCKET}
Restart=always
""",
    "virtio-ports.target": "[Unit]\nWants=qemu-guest-agent.service\n",
}


def render_script() -> list[str]:
    """Lines of the shell script that changes a guest's root file system before it boots."""
    folder = "/etc/systemd/system"
    return [
        f"mkdir -p {folder}/multi-user.target.wants",
        *(f"printf %s {shlex.quote(text)} > {folder}/{name}" for name, text in UNITS.items()),
        f"ln -sf ../virtio-ports.target {folder}/multi-user.target.wants/",
    ]
