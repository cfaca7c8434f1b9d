"""The lab's NAS, as its owner sees it."""

import hashlib
from pathlib import Path

from lab import nas
from lab.daemon.lock import find_running_daemon
from lab.paths import Paths
from provisioning.actions.site import read_place


def find_pool():
    paths = Paths.default()
    return Path(f"/proc/{find_running_daemon(paths).pid}/root{paths.run}/{nas.FOLDER}/disk")


def find_site(session):
    return find_pool() / Path(read_place(session.cluster).path).relative_to(nas.POOL)


def describe_tree(top, is_wanted=lambda path: True):
    """Owner, mode and content of all that is below `top`, by its path."""
    paths = (path for path in top.rglob("*") if is_wanted(path.relative_to(top)))
    return {
        str(path.relative_to(top)): (
            path.lstat().st_uid,
            path.lstat().st_mode,
            hashlib.sha256(path.read_bytes()).hexdigest() if path.is_file() and not path.is_symlink() else "",
        )
        for path in paths
    }


def describe_other_files():
    """Of all but haproof's folders and the exports themselves."""
    return describe_tree(find_pool(), lambda path: len(path.parts) > 1 and not path.parts[1].startswith("haproof-"))


def list_folders():
    return sorted(path.name for path in find_pool().glob("*/haproof-*"))
