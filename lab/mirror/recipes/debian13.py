"""The machines' disk image and the image `wordpress`, from Debian 13, with the settings of Debian 12's."""

import json
import shutil
from collections.abc import Mapping
from pathlib import Path

from lab.mirror import apt
from lab.mirror.command import run
from lab.mirror.recipes import template, wordpress
from lab.mirror.recipes.bootstrap import bootstrap, keep_licences
from lab.mirror.store import Progress
from lab.mirror.versions import DEBIAN, DEBIAN_13

IMAGE = "debian-13-genericcloud-amd64.raw"
PACKAGES = (*template.PACKAGES, "e2fsprogs")  # the cloud image has it; a minimal Debian 13 does not
# From Debian 12. All themes of Debian 13 are made of blocks: their pages leave two cores no time for a drill's fault.
THEME = "wordpress-theme-twentytwentyone"
# Names and paths of Debian 12 that are others in Debian 13.
RENAMED = {
    "php/8.2/": "php/8.4/",
    "perl5.36": "perl5.40",
    "perl-modules-5.36": "perl-modules-5.40",
    " /sbin/mount.nfs": " /usr/sbin/mount.nfs",
}


def rename(text: str) -> str:
    """A script, a path or a package of Debian 12, with the names of Debian 13."""
    for old, new in RENAMED.items():
        text = text.replace(old, new)
    return text


class Template13(template.Template):
    """The disk image with Debian 13."""

    def inputs(self) -> bytes:
        """Those of Debian 12's image, and the release."""
        return super().inputs() + json.dumps([DEBIAN_13, template.DPKG_OPTIONS]).encode()

    def build(self, into: Path, made: Mapping[str, Path], progress: Progress) -> None:
        """Install Debian from the archives of this computer's apt sources, and write a file system image."""
        root = into / "root"
        bootstrap(root, PACKAGES, variant="minbase", dpkg_options=template.DPKG_OPTIONS, release=DEBIAN_13)
        progress("bootstrapped Debian 13")
        served = "".join(
            f"deb {self.mirror}{apt.path_of(source)} {source.suite} {' '.join(source.components)}\n"
            for source in apt.beside(DEBIAN_13)
        )
        for path, text in (template.FILES | template.NFS_FILES | {"etc/apt/sources.list": served}).items():
            (root / path).parent.mkdir(parents=True, exist_ok=True)
            (root / path).write_text(text)
        run(["chroot", root, "sh", "-c", rename(template.SETUP)])
        shutil.rmtree(root / "var/cache/apt", ignore_errors=True)
        keep_licences(root, into / "licences")
        self._image(root, into / IMAGE)
        template.write_checksum(into / IMAGE)
        shutil.rmtree(root)


class WordPress13(wordpress.WordPress):
    """The files of the image with Debian 13's WordPress and PHP, in `root/`."""

    def inputs(self) -> bytes:
        """Those of Debian 12's image, and the release."""
        return super().inputs() + DEBIAN_13.encode()

    def build(self, into: Path, made: Mapping[str, Path], progress: Progress) -> None:
        """Install Debian, remove unused packages, and add our files."""
        root, packages = into / "root", [rename(package) for package in wordpress.PACKAGES if package != THEME]
        bootstrap(root, packages, variant="minbase", dpkg_options=wordpress.DPKG_OPTIONS, release=DEBIAN_13)
        progress("bootstrapped WordPress of Debian 13")
        apt.unpack(THEME, DEBIAN, root)
        keep_licences(root, into / "licences")
        run(["chroot", root, "sh", "-c", rename(wordpress.SETUP)])
        for name, (path, mode) in wordpress.FILES.items():
            shutil.copyfile(wordpress.SOURCES / name, root / rename(path))
            (root / rename(path)).chmod(mode)
