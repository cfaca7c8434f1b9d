"""The disk image of the lab's virtual machines: as Debian 12's cloud image, with a kernel and the real cloud-init."""

import json
import os
import shutil
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from common.scripts import read_script
from lab.mirror import apt, versions
from lab.mirror.command import run
from lab.mirror.recipes.bootstrap import bootstrap, keep_licences
from lab.mirror.store import Progress, Recipe

IMAGE = "disk.raw"
ROOT_OFFSET = 2**20  # where the root partition starts, in bytes
# Debian's cloud image has neither nftables, nor arping, nor the guest agent.
PACKAGES = (
    "apt-listchanges",
    "ca-certificates",
    "cloud-init",
    "cloud-initramfs-growroot",
    "curl",
    "dbus",
    "gnupg",
    "iproute2",
    "iputils-ping",
    "less",
    "linux-image-cloud-amd64",
    "netbase",
    "netplan.io",
    "openssh-server",
    "procps",
    "python3",
    "sudo",
    "systemd-resolved",
    "systemd-sysv",
    "systemd-timesyncd",
    "udev",
    "unattended-upgrades",
)
DPKG_OPTIONS = ("force-unsafe-io", "path-exclude=/usr/share/man/*", "path-exclude=/usr/share/locale/*")
# cloud-init keeps the apt sources, and looks for no boot loader: QEMU loads the kernel. The rest saves an emulated
# processor a minute, most of it for an RSA key.
CLOUD_CONFIG = """\
apt: {preserve_sources_list: true}
grub_dpkg: {enabled: false}
ssh: {emit_keys_to_console: false}
ssh_genkeytypes: [ecdsa, ed25519]
"""
FILES = {
    "etc/apt/apt.conf.d/90haproof": 'Acquire::Languages "none";\nAcquire::Retries "3";\n',
    "etc/cloud/cloud.cfg.d/01_haproof_lab.cfg": CLOUD_CONFIG,
    "etc/default/locale": "LANG=C.UTF-8\n",
    "etc/fstab": "LABEL=root / ext4 rw,discard,errors=remount-ro 0 1\n",
}
SETUP = read_script(__file__, "virtual.sh")


@dataclass(frozen=True)
class VirtualTemplate:
    """A disk with one partition, the root, and its packages' copyright files."""

    mirror: str
    name: str = "virtual-template"
    needs: Sequence[Recipe] = field(default=())

    def inputs(self) -> bytes:
        """The image's content. To get newer packages from the archive, remove the cache entry."""
        suites = [(source.suite, source.components) for source in apt.sources(versions.DEBIAN)]
        return json.dumps([PACKAGES, FILES, SETUP, suites, self.mirror]).encode()

    def build(self, into: Path, made: Mapping[str, Path], progress: Progress) -> None:
        """Install Debian from this computer's apt sources, and write it to a disk."""
        root, sources = into / "root", apt.sources(versions.DEBIAN)
        bootstrap(root, PACKAGES, variant="minbase", dpkg_options=DPKG_OPTIONS)
        progress("bootstrapped Debian")
        for path, text in FILES.items():
            (root / path).write_text(text)
        served = (
            f"deb {self.mirror}{apt.path_of(source)} {source.suite} {' '.join(source.components)}\n"
            for source in sources
        )
        (root / "etc/apt/sources.list").write_text("".join(served))
        run(["chroot", root, "sh", "-c", SETUP])
        shutil.rmtree(root / "var/cache/apt", ignore_errors=True)
        keep_licences(root, into / "licences")
        write_disk(root, into / IMAGE)
        shutil.rmtree(root)


def write_disk(root: Path, image: Path) -> None:
    """Write a disk whose root partition is a third larger than its content. The guest grows it at its first boot."""
    used_kib = int(run(["du", "-sk", root]).split()[0])
    size_kib = used_kib * 4 // 3 + 131072
    image.touch()
    os.truncate(image, size_kib * 1024 + 2 * ROOT_OFFSET)  # the end is for the copy of the partition table
    run(
        ["sfdisk", "--quiet", image], stdin=f"label: gpt\nstart={ROOT_OFFSET // 512}, size={size_kib * 2}, type=linux\n"
    )
    offset = ("-F", "-E", f"offset={ROOT_OFFSET}")
    run(["mke2fs", "-q", "-t", "ext4", "-L", "root", *offset, "-d", root, image, f"{size_kib}k"])
