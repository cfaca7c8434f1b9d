"""Lets apt's work survive a power cut, and finishes what a power cut or a killed run has interrupted.

dpkg syncs the files that it unpacks. Nothing syncs apt's lists, or what the scripts of packages generate.
"""

from clients.durable import SYNC
from provisioning.nodes.texts import render

# While apt works, it has a file `lists.BOOT` or `packages.BOOT` here. One with another boot's id shows a power cut.
MARKERS = "/var/lib/haproof/apt"
MARK, HOOKS = "/usr/local/lib/haproof-mark-apt", "/etc/apt/apt.conf.d/62haproof-sync"
LIST_LEFT_MARKERS = f'ls {MARKERS} 2> /dev/null | grep -vF "$(cat /proc/sys/kernel/random/boot_id)"'


def render_files() -> dict[str, str]:
    """The script that sets and removes the markers, and then the settings that make apt call it."""
    return {
        MARK: render("mark-apt.sh.j2", markers=MARKERS, sync=SYNC),
        HOOKS: render("apt-hooks.conf.j2", mark=MARK),
    }


def render_repair() -> str:
    """The script that finishes interrupted work."""
    return render("finish-installations.sh.j2", markers=MARKERS, list_left=LIST_LEFT_MARKERS, sync=SYNC)
