"""Prints the damaged layers of containerd's images, one a line; with the argument `repair`, it also repairs them.

containerd syncs a layer's archive, and keeps it. A power cut can only have damaged the unpacked files, so they are
written again from there. That needs no registry, and stops no container.

It runs on the node, with the standard library only.
"""

import hashlib
import json
import os
import re
import stat
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

CTR = ("ctr", "--namespace", "k8s.io")
VIEW = "haproof-view-"
WHITEOUT, OPAQUE = ".wh.", ".wh..wh..opq"  # an archive's names for a deleted file, and for a replaced folder
XATTR = "SCHILY.xattr."


def run(*command: str) -> str:
    """The output of a command; raises CalledProcessError."""
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout


def read_table(*command: str) -> list[list[str]]:
    """The words of each row that a command of ctr prints, without the heading."""
    return [line.split() for line in run(*CTR, *command).splitlines()[1:]]


def remove_views(*names: str) -> None:
    """A view keeps its image from being deleted. containerd may collect it first, or the next run removes it."""
    for name in names:
        subprocess.run([*CTR, "snapshots", "rm", name], stderr=subprocess.DEVNULL, check=False)


def find_folders(parents: dict[str, str]) -> dict[str, Path]:
    """The folder of each layer. Only the mounts of a temporary view name them."""
    folders = {}
    for top in parents.keys() - set(parents.values()):
        layer, view = top, f"{VIEW}{os.getpid()}-{top}"
        (mount,) = json.loads(run(*CTR, "snapshots", "view", "--mounts", view, top))
        remove_views(view)
        lower = (option.partition("=")[2] for option in mount["Options"] if option.startswith("lowerdir="))
        for folder in next(lower, mount["Source"]).split(":"):
            folders[layer], layer = Path(folder), parents[layer]
    return folders


def list_suspects() -> dict[tuple[str, str], Path]:
    """The folders that are smaller than containerd has recorded, by layer and parent."""
    rows = read_table("snapshots", "ls")
    views = (row[0] for row in rows if row[0].startswith(VIEW))
    remove_views(*(view for view in views if not Path("/proc", view.split("-")[2]).exists()))
    parents = {row[0]: "".join(row[1:-1]) for row in rows if row[-1] == "Committed"}
    if not parents:
        return {}
    recorded = {row[0]: (int(row[1]), int(row[2])) for row in read_table("snapshots", "usage", "-b", *parents)}
    suspects = {}
    for layer, folder in find_folders(parents).items():
        # Each file once, by its inode.
        blocks = dict(line.split() for line in run("find", str(folder), "-printf", r"%i %b\n").splitlines())
        size_bytes, inodes = recorded[layer]
        if 512 * sum(map(int, blocks.values())) < size_bytes or len(blocks) < inodes:
            suspects[layer, parents[layer]] = folder
    return suspects


def find_archive(layer: str, parent: str) -> str:
    """The digest of a layer's archive (“Layer ChainID” in OCI's specification of images); exits if it is gone."""
    for digest, *rest in read_table("content", "ls"):
        label = re.search(r"containerd\.io/uncompressed=([\w:]+)", rest[-1])
        content = label[1] if label else digest
        if layer == (f"sha256:{hashlib.sha256(f'{parent} {content}'.encode()).hexdigest()}" if parent else content):
            return digest
    sys.exit(f"the layer {layer} may be damaged, and containerd has no archive of it")


@contextmanager
def open_archive(digest: str) -> Iterator[tarfile.TarFile]:
    """An archive, to be read once from its start."""
    command = f"{' '.join(CTR)} content get {digest} | zstd --decompress --stdout --force --quiet"
    with (
        subprocess.Popen(["sh", "-c", command], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process,
        tarfile.open(fileobj=process.stdout, mode="r|") as archive,
    ):
        archive.extraction_filter = lambda member, _: member  # `is_inside` checks the paths
        yield archive


def locate(folder: Path, name: str) -> Path:
    """Where overlayfs has a member of an archive."""
    path = folder / name.lstrip("/")
    return path.parent if path.name == OPAQUE else path.with_name(path.name.removeprefix(WHITEOUT))


def is_inside(folder: Path, member: tarfile.TarInfo) -> bool:
    """Whether a member can be written without leaving the folder, as it would through `..` or a link."""
    names = (member.name, member.linkname) if member.islnk() else (member.name,)
    return all(locate(folder, name).parent.resolve().is_relative_to(folder.resolve()) for name in names)


def find_damage(digest: str, folder: Path) -> set[int]:
    """The offsets of the members that are missing in the folder, or shorter there."""
    with open_archive(digest) as archive:
        members = {os.path.normpath(member.name): member for member in archive}  # the last of a name counts

    def is_damaged(member: tarfile.TarInfo) -> bool:
        try:
            status = locate(folder, member.name).lstat()
        except FileNotFoundError:
            return not member.isdev()
        return member.isreg() and stat.S_ISREG(status.st_mode) and status.st_size < member.size

    return {member.offset for member in members.values() if is_damaged(member) and is_inside(folder, member)}


def repair(digest: str, folder: Path, damaged: set[int]) -> None:
    """Write these members again. A file keeps its inode, so that running containers see its content too."""
    with open_archive(digest) as archive:
        for member in (member for member in archive if member.offset in damaged and is_inside(folder, member)):
            path, name = locate(folder, member.name), Path(member.name).name
            if name == OPAQUE:
                path.mkdir(parents=True, exist_ok=True)
                os.setxattr(path, "trusted.overlay.opaque", b"y")
            elif name.startswith(WHITEOUT):
                path.parent.mkdir(parents=True, exist_ok=True)
                os.mknod(path, stat.S_IFCHR)
            else:
                member.name = member.name.lstrip("/")
                member.linkname = member.linkname.lstrip("/") if member.islnk() else member.linkname
                archive.extract(member, folder, numeric_owner=True)
                for key, value in member.pax_headers.items():
                    if key.startswith(XATTR) and not member.issym():
                        os.setxattr(path, key.removeprefix(XATTR), value.encode(errors="surrogateescape"))


def main() -> None:
    """A smaller folder alone proves nothing: a copy to another disk may need fewer blocks."""
    for (layer, parent), folder in list_suspects().items():
        digest = find_archive(layer, parent)
        if damaged := find_damage(digest, folder):
            print(layer)  # noqa: T201 - the result itself
            if sys.argv[1:] == ["repair"]:
                repair(digest, folder, damaged)


if __name__ == "__main__":
    main()
