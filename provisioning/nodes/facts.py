"""Facts of a machine that pyinfra itself does not have."""

import json
import re
from collections.abc import Iterable
from itertools import chain
from typing import Any

from pyinfra.api import FactBase

from clients.systemd import started_before
from common.scripts import read_script
from provisioning.nodes.installations import LIST_LEFT_MARKERS

DEBIAN_SOURCES = "/etc/apt/sources.list.d/debian.sources"
FSTAB_SWAP = r"^[^#]+[[:space:]]swap[[:space:]]"


class Lines(FactBase[list[str]]):
    """The lines that a command prints, without empty ones."""

    command: Any  # a script, or a method that returns one
    default = list

    def process(self, output: Iterable[str]) -> list[str]:
        """One item a line."""
        return [line for line in output if line]


class Answer(FactBase[bool]):
    """Whether a command prints `yes`."""

    command: Any
    default = bool

    def process(self, output: Iterable[str]) -> bool:
        """True if it does."""
        return "yes" in "".join(output)


class MissingKernelFeatures(Lines):
    """Those of overlay, br_netfilter and nf_conntrack that the running kernel has neither loaded nor built in."""

    # The directory net/netfilter exists without nf_conntrack, too.
    command = (
        "grep -qw overlay /proc/filesystems || echo overlay; "
        "test -e /proc/sys/net/bridge/bridge-nf-call-iptables || echo br_netfilter; "
        "test -e /proc/sys/net/netfilter/nf_conntrack_max || echo nf_conntrack"
    )


class NfsIdDiffers(Answer):
    """Whether the kernel has a running NFS client that would present another id, and that the machine may change."""

    def command(self, wanted: str, identifier: str, parameter: str) -> str:
        """An identifier that was never written reads as `(null)`; the module's parameter counts then."""
        present = f"$(grep -vx '(null)' {identifier} || cat {parameter})"
        return f'test -w {identifier} && test "{present}" != {wanted} && echo yes || echo no'


class HasCloudInit(Answer):
    """Whether cloud-init is installed."""

    command = "test -d /etc/cloud/templates && echo yes || echo no"


class HasAgentPort(Answer):
    """Whether this is a virtual machine with a port for the guest agent."""

    command = "test -e /dev/virtio-ports/org.qemu.guest_agent.0 && echo yes || echo no"


class DisksToMount(Lines):
    """Directories whose disk can be mounted now, or whose file system can grow.

    While one of `units` runs, directories without a mounted disk are left out, because the unit may use them.
    """

    def command(self, devices: dict[str, str], units: list[str]) -> str:
        """Compare the sizes of mounted file systems with those of their disks, which grow by whole GiB."""
        return read_script(__file__, "list-disks-to-mount.sh", " ".join(units), *chain(*devices.items()))


class IsMissing(Answer):
    """Whether there is no file at a path."""

    def command(self, path: str) -> str:
        """A link to nothing counts as missing."""
        return f"test -e {path} && echo no || echo yes"


class Swaps(Lines):
    """Active swap areas."""

    command = "tail -n +2 /proc/swaps"


class SwapsInFstab(Lines):
    """Lines of fstab that activate swap at boot."""

    command = f"grep -E '{FSTAB_SWAP}' /etc/fstab || true"


class SwapMasked(Answer):
    """Whether swap.target is masked, so that systemd cannot activate swap."""

    command = "systemctl is-enabled swap.target | grep -q masked && echo yes || echo no"


class HeldPackages(Lines):
    """Packages that apt holds back; from dpkg, because apt fails while one of its lists is damaged."""

    command = r"dpkg --get-selections | sed -n 's/[[:space:]]*hold$//p'"


class HalfInstalled(Lines):
    """Signs of an interrupted apt: packages that are not configured, entries in dpkg's journal, or markers."""

    # The journal has entries while dpkg runs, or after it was killed.
    command = f"dpkg --audit; ls /var/lib/dpkg/updates; {LIST_LEFT_MARKERS} || true"


class OomScoreLowerable(Answer):
    """Whether root can lower a process's OOM score; in containers that needs CAP_SYS_RESOURCE."""

    command = "(echo -999 > /proc/self/oom_score_adj) 2>/dev/null && echo yes || echo no"


class AptListsHave(Answer):
    """Whether all of some packages are in apt's lists."""

    def command(self, packages: list[str]) -> str:
        """`apt-cache policy` prints a candidate or `(none)` for known packages, and nothing for unknown names."""
        candidates = f"apt-cache policy {' '.join(packages)} | grep -c 'Candidate: [^(]'"
        return f"test $({candidates}) = {len(packages)} && echo yes || echo no"


class BackportsListed(Answer):
    """Whether Debian's own apt sources include its backports, as in its cloud images."""

    command = f"grep -qs '^Suites:.*-backports' {DEBIAN_SOURCES} && echo yes || echo no"


class UpdateDue(Answer):
    """Whether a package was last installed or updated more than 300 days ago, and apt has a newer version now."""

    def command(self, package: str) -> str:
        """A simulated upgrade leaves out packages that are held."""
        old = f'test -n "$(find /var/lib/dpkg/info/{package}.list -mtime +300 2>/dev/null)"'
        return f"{old} && apt-get --simulate upgrade | grep -q '^Inst {package} ' && echo yes || echo no"


class KernelServesNfs(Answer):
    """Whether the running kernel has an NFS server, or a module for it."""

    # Its file system is registered when the server is loaded.
    command = "grep -qw nfsd /proc/filesystems || modprobe -q nfsd && echo yes || echo no"


class NewerThanDebian12(Answer):
    """Whether the machine runs Debian 13 or a later release."""

    command = '. /etc/os-release; test "$VERSION_ID" -gt 12 && echo yes || echo no'


class StartedBefore(Answer):
    """Whether a running unit was started before the last change of a file, and so uses the old version."""

    def command(self, unit: str, path: str, reread: str = "") -> str:
        """The file's name is printed if it is newer; see `started_before`."""
        return f'test -n "$({started_before(unit, path, reread)})" && echo yes || echo no'


class TableMissing(Answer):
    """Whether the table of an nftables file is not loaded, although the kernel accepts the file."""

    def command(self, path: str) -> str:
        """Read the table's family and name from the file."""
        table = f"$(sed -n 's/^add table //p' {path})"
        return f"{{ ! nft list table {table} && nft --check --file {path}; }} > /dev/null 2>&1 && echo yes || echo no"


class UnitOutdated(Answer):
    """Whether a unit's file has changed since systemd read it."""

    def command(self, unit: str) -> str:
        """Read systemd's own flag."""
        return f"systemctl show --property=NeedDaemonReload --value {unit}"


class InterfaceWith(FactBase[str]):
    """The network interface that has an address."""

    default = str

    def command(self, address: str) -> str:
        """Print a line such as `2: eth0    inet 172.31.0.11/24 …`."""
        return f"ip -o -4 address show to {address}"

    def process(self, output: Iterable[str]) -> str:
        """The name in the first line; empty if no interface has the address."""
        return next((line.split()[1] for line in output if line.strip()), "")


class Exported(FactBase[dict[str, set[str]]]):
    """The current exports of the kernel's NFS server: options by `DIRECTORY CLIENT`."""

    default = dict

    def command(self) -> str:
        """Print one export a line, as in /etc/exports; nothing if the server is not installed yet."""
        return "! command -v exportfs >/dev/null || exportfs -s"

    def process(self, output: Iterable[str]) -> dict[str, set[str]]:
        """Parse lines such as `/dir  10.0.0.0/24(rw,sync,…)`."""
        matches = [match for line in output if (match := re.match(r"^(\S+)\s+(\S+)\((.*)\)$", line))]
        return {f"{match[1]} {match[2]}": set(match[3].split(",")) for match in matches}


class ChartRepositories(FactBase[dict[str, str]]):
    """The URLs of root's chart repositories, by name."""

    default = dict

    def command(self) -> str:
        """Helm fails if there are none."""
        return "helm repo list -o json 2>/dev/null || echo []"

    def process(self, output: Iterable[str]) -> dict[str, str]:
        """The URLs, without a slash at the end."""
        return {row["name"]: row["url"].rstrip("/") for row in json.loads("".join(output))}
