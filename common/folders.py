"""The user's folders for state, data, caches and configuration, as in the XDG Base Directory Specification."""

import os
from pathlib import Path
from typing import Literal

BELOW_HOME = {"STATE": ".local/state", "DATA": ".local/share", "CACHE": ".cache", "CONFIG": ".config"}


def find_user_folder(kind: Literal["STATE", "DATA", "CACHE", "CONFIG"]) -> Path:
    """Raises FileNotFoundError for a user without a home folder, as in a container with an arbitrary user id."""
    variable = f"XDG_{kind}_HOME"
    try:
        return Path(os.environ.get(variable) or Path.home() / BELOW_HOME[kind])
    except RuntimeError as error:
        raise FileNotFoundError(f"this user has no home folder: set HOME, or {variable}") from error


def abbreviate_home(path: Path) -> Path:
    """The path with `~` in place of the home folder, if the user has one."""
    home = os.path.expanduser("~")
    return Path("~", path.relative_to(home)) if path.is_relative_to(home) else path
