"""The disk image of the lab's machines: like Debian 12's cloud image, but for a container."""

import hashlib
import json
import shutil
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import lab.nfs
from common.scripts import read_script
from lab.mirror import apt, versions
from lab.mirror.command import run
from lab.mirror.recipes.bootstrap import bootstrap, keep_licences
from lab.mirror.store import BuildError, Progress, Recipe

IMAGE = "debian-12-genericcloud-amd64.raw"
PACKAGES = (
    "ca-certificates",
    "curl",
    "dbus",
    "fuse3",
    "gnupg",
    "ifupdown",
    "iproute2",
    "iputils-arping",
    "iputils-ping",
    "kmod",
    "less",
    "netbase",
    "nftables",
    "openssh-server",
    "openssl",
    "procps",
    "python3-fusepy",
    "sudo",
    "systemd",
    "systemd-sysv",
    "udev",
)
# They wait for hardware, a console or a network that a container does not have.
MASKED_UNITS = (
    "apt-daily.timer",
    "apt-daily-upgrade.timer",
    "e2scrub_all.timer",
    "e2scrub_reap.service",
    "fstrim.timer",
    "getty.target",
    "networking.service",
    "systemd-udevd.service",
    "systemd-udevd-control.socket",
    "systemd-udevd-kernel.socket",
    "systemd-udev-trigger.service",
)
# dpkg does not sync while the image is built; `lab.guests.boot` removes that option from machines.
DPKG_OPTIONS = ("force-unsafe-io", "path-exclude=/usr/share/man/*", "path-exclude=/usr/share/locale/*")
FILES = {
    "etc/apt/apt.conf.d/90haproof": (
        'Acquire::Languages "none";\nAcquire::Retries "3";\nAPT::Install-Recommends "true";\n'
    ),
    "etc/dpkg/dpkg.cfg.d/90haproof": "".join(f"{option}\n" for option in DPKG_OPTIONS),
    "etc/systemd/journald.conf.d/90haproof.conf": "[Journal]\nSystemMaxUse=64M\n",
    "etc/ssh/sshd_config.d/90haproof.conf": "UseDNS no\n",
    # In its own scope: like the kernel's client, it outlives the service that mounted it, such as kubelet.
    "usr/sbin/mount.nfs": (
        "#!/bin/sh\nexport PYTHONPATH=/usr/lib/haproof\n"
        "test -d /run/systemd/system && scope='systemd-run --quiet --scope --collect'\n"
        'exec $scope python3 -m nfs "$@"\n'
    ),
    "etc/fstab": "# The root file system is mounted by the hypervisor.\n",
    "etc/systemd/system/shared-mounts.service": (
        "[Unit]\n"
        "Description=Volumes that are mounted later are seen inside containers, as on a machine of its own\n"
        "DefaultDependencies=no\n"
        "Before=local-fs-pre.target\n"
        "[Service]\n"
        "Type=oneshot\n"
        "ExecStart=/bin/mount --make-rshared /\n"
        "[Install]\n"
        "WantedBy=sysinit.target\n"
    ),
}
NFS = Path(lab.nfs.__file__).parent
NFS_FILES = {f"usr/lib/haproof/nfs/{path.name}": path.read_text() for path in sorted(NFS.glob("*.py"))}
SETUP = read_script(__file__, "template.sh", *MASKED_UNITS)


@dataclass(frozen=True)
class Template:
    """The image as a raw ext4 file system, its checksum, and its packages' copyright files."""

    mirror: str
    name: str = "template"
    needs: Sequence[Recipe] = field(default=())

    def inputs(self) -> bytes:
        """The image's content. To get newer packages from the archive, remove the cache entry."""
        suites = [(source.suite, source.components) for source in apt.sources(versions.DEBIAN)]
        return json.dumps([PACKAGES, MASKED_UNITS, FILES, NFS_FILES, SETUP, suites, self.mirror]).encode()

    def build(self, into: Path, made: Mapping[str, Path], progress: Progress) -> None:
        """Install Debian from this computer's apt sources, configure it, and write a file system image."""
        root, sources = into / "root", apt.sources(versions.DEBIAN)
        bootstrap(root, PACKAGES, variant="minbase", dpkg_options=DPKG_OPTIONS)
        progress("bootstrapped Debian")
        for path, text in (FILES | NFS_FILES).items():
            (root / path).parent.mkdir(parents=True, exist_ok=True)
            (root / path).write_text(text)
        served = [
            f"deb {self.mirror}{apt.path_of(source)} {source.suite} {' '.join(source.components)}" for source in sources
        ]
        (root / "etc/apt/sources.list").write_text("\n".join(served) + "\n")
        run(["chroot", root, "sh", "-c", SETUP])
        shutil.rmtree(root / "var/cache/apt", ignore_errors=True)
        keep_licences(root, into / "licences")
        self._image(root, into / IMAGE)
        write_checksum(into / IMAGE)
        shutil.rmtree(root)

    def _image(self, root: Path, image: Path) -> None:
        """Write a file system that is a third larger than its content; it grows to the size of each machine's disk."""
        used_kib = int(run(["du", "-sk", root]).split()[0])
        if used_kib < 1024:
            raise BuildError(f"the bootstrapped root {root} is empty")
        # Block and journal sizes for a large disk; half as many inodes, so that a drill can use them up in time.
        blocks = ("-b", "4096", "-i", "32768", "-J", "size=64")
        run(["mke2fs", "-q", "-t", "ext4", *blocks, "-d", root, "-L", "root", image, f"{used_kib * 4 // 3 + 131072}k"])


def write_checksum(image: Path) -> None:
    """Write the file SHA512SUMS beside an image."""
    with image.open("rb") as file:
        digest = hashlib.file_digest(file, "sha512").hexdigest()
    image.with_name("SHA512SUMS").write_text(f"{digest}  {image.name}\n")
