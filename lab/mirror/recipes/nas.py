"""The programs of the lab's NAS: a Debian with NFS-Ganesha, in a folder."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from lab.mirror import versions
from lab.mirror.recipes.bootstrap import bootstrap, keep_licences
from lab.mirror.store import Progress, Recipe

PACKAGES = ("netbase", "nfs-ganesha", "nfs-ganesha-vfs", "rpcbind")


@dataclass(frozen=True)
class NasSystem:
    """The folder `root`, and its packages' copyright files."""

    name: str = "nas"
    needs: Sequence[Recipe] = field(default=())

    def inputs(self) -> bytes:
        """To get newer packages from the archive, remove the cache entry."""
        return json.dumps([PACKAGES, versions.DEBIAN]).encode()

    def build(self, into: Path, made: Mapping[str, Path], progress: Progress) -> None:
        """Install Debian from this computer's apt sources."""
        bootstrap(into / "root", PACKAGES, variant="essential", dpkg_options=("force-unsafe-io",))
        (into / "root/etc/mtab").symlink_to("../proc/self/mounts")  # Ganesha finds its file systems there
        keep_licences(into / "root", into / "licences")
