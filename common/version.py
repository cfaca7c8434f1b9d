"""The version of haproof itself, in a checkout or installed."""

import json
import tomllib
from importlib import metadata
from pathlib import Path


def read_release(root: Path) -> str:
    """The version number of the code in `root`; empty if it is unknown."""
    try:
        if (project := root / "pyproject.toml").is_file():
            return str(tomllib.loads(project.read_text(encoding="utf-8"))["project"]["version"])
        return metadata.version("haproof")
    except (KeyError, metadata.PackageNotFoundError):
        return ""


def read_installed_commit() -> str:
    """The commit of an installation from a git URL (PEP 610); empty for any other."""
    try:
        origin = json.loads(metadata.distribution("haproof").read_text("direct_url.json") or "{}")
    except metadata.PackageNotFoundError:
        return ""
    return str(origin.get("vcs_info", {}).get("commit_id", ""))
