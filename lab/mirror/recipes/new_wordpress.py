"""Debian 13's image `wordpress` with a later WordPress, and a registry that has it beside the mirror's images."""

import hashlib
import json
import os
import re
import shutil
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from lab.mirror import versions
from lab.mirror.command import run
from lab.mirror.recipes import kubernetes_1_36, repacking
from lab.mirror.recipes.bootstrap import bootstrap, keep_licences
from lab.mirror.recipes.debian13 import WordPress13
from lab.mirror.recipes.variants import ListedImages
from lab.mirror.store import BuildError, Progress, Recipe

FOLDER_VARIABLE = "HAPROOF_WORDPRESS"
VERSION_FILE = "wp-includes/version.php"
BASE = WordPress13()
KEPT = ("wp-content", "wp-config.php", ".htaccess")  # the image has a theme, and its own configuration


def require_series(source: Path, series: str, origin: str) -> None:
    """Raise BuildError unless the folder has a WordPress of a series such as 7.1."""
    file = source / VERSION_FILE
    found = re.findall(r"^\$wp_version = '([^']+)';", file.read_text(), re.MULTILINE) if file.is_file() else []
    if not found or not f"{found[0]}.".startswith(f"{series}."):
        raise BuildError(
            f"{origin} has {f'WordPress {found[0]}' if found else 'no WordPress'}, and {series} is needed; unpack that "
            f"release from wordpress.org, and set {FOLDER_VARIABLE} to the folder with its wp-includes"
        )


def copy_core(source: Path, target: Path) -> None:
    """Put WordPress's own files over those in `target`. Links into Debian's /etc leave the file that is there."""

    def list_ignored(folder: str, names: list[str]) -> list[str]:
        links = [name for name in names if Path(folder, name).is_symlink()]
        absolute = [name for name in links if Path(folder, name).readlink().is_absolute()]
        return [*absolute, *(KEPT if Path(folder) == source else ())]

    for name in ("wp-admin", "wp-includes"):
        for path in (target / name).rglob("*"):
            if path.is_file() and not (source / path.relative_to(target)).is_symlink():
                path.unlink()
    shutil.copytree(source, target, ignore=list_ignored, dirs_exist_ok=True)


@dataclass(frozen=True)
class NewWordPress:
    """The image's files in `root/`, with the WordPress in `folder`, or else with that of Debian's newest packages."""

    series: str
    folder: Path | None = None
    name: str = "new-wordpress"
    needs: Sequence[Recipe] = (BASE,)

    def inputs(self) -> bytes:
        """The series, and the folder's version. To get a newer package from the archive, remove the cache entry."""
        if self.folder is None:
            return json.dumps([self.series, versions.MYSQL_RELEASE]).encode()
        require_series(self.folder, self.series, str(self.folder))
        return hashlib.sha256((self.folder / VERSION_FILE).read_bytes()).digest()

    def build(self, into: Path, made: Mapping[str, Path], progress: Progress) -> None:
        """Copy the image, and replace its WordPress."""
        source, unpacked = self.folder, into / "debian"
        if source is None:
            # With its dependencies, because the package links to their files.
            bootstrap(unpacked, ["wordpress"], variant="extract", release=versions.MYSQL_RELEASE)
            source = unpacked / "usr/share/wordpress"
            require_series(source, self.series, f"Debian {versions.MYSQL_RELEASE}")
            keep_licences(unpacked, into / "licences")
        run(["cp", "--archive", made[BASE.name] / "root", into / "root"])
        copy_core(source, into / "root/usr/src/wordpress")
        shutil.rmtree(unpacked, ignore_errors=True)
        progress(f"unpacked WordPress {self.series}")


class MoreImages(ListedImages):
    """Its own images in `registry/`, and those of the mirror with Kubernetes 1.36."""

    def build(self, into: Path, made: Mapping[str, Path], progress: Progress) -> None:
        """A registry's files are named by their content, so two storages can be joined."""
        super().build(into, made, progress)
        others = made[kubernetes_1_36.IMAGES.name] / "registry"
        shutil.copytree(others, into / "registry", copy_function=_link_if_missing, dirs_exist_ok=True)


def _link_if_missing(source: str, target: str) -> None:
    if not Path(target).exists():
        os.link(source, target)


def create_recipe(series: str) -> NewWordPress:
    """The recipe of the image's files with a series such as 7.1; reads FOLDER_VARIABLE."""
    folder = os.environ.get(FOLDER_VARIABLE)
    return NewWordPress(series, Path(folder).resolve() if folder else None)


def create_images(series: str) -> MoreImages:
    """The recipe of a registry that also has `wordpress:SERIES`."""
    wordpress = create_recipe(series)
    image = replace(repacking.IMAGES["library/wordpress"], tag=series, base=(wordpress.name, "root"))
    return MoreImages(name="more-images", needs=(kubernetes_1_36.IMAGES, wordpress), images=(image,))
