"""The files that configure PHP and WordPress in the site's replicas, and the settings that they read."""

import json
from pathlib import Path
from typing import Any

from environments.model import Environment

SOURCES = Path(__file__).parent
FOLDER = "/etc/haproof"  # in the replicas
SUFFIXES = (".php",)


def read_files() -> dict[str, str]:
    """The texts of all files by name. FOLDER has no subfolders: raises ValueError if two files have one name."""
    paths = sorted(path for path in SOURCES.rglob("*") if path.suffix in SUFFIXES)
    files = {path.name: path.read_text(encoding="utf-8") for path in paths}
    if len(files) != len(paths):
        raise ValueError(f"two files in {SOURCES} have the same name")
    return files


def read_code(path: Path) -> str:
    """A PHP file as the argument of `php -r`, which also works in replicas that do not have the file."""
    return path.read_text(encoding="utf-8").removeprefix("<?php")


def create_settings(environment: Environment) -> dict[str, Any]:
    """What `setting()` of hooks.php returns. It has no secrets. The first of `hosts` is the public host."""
    site, edge = environment.wordpress, environment.edge
    return {
        "vip": str(site.vip),
        "hosts": [edge.public_host, *edge.former_hosts] if edge else [],
        "internet_access": site.internet_access,
    }


def extra_configuration(environment: Environment, folder: str = FOLDER) -> str:
    """PHP code for wp-config.php: defines the settings, and runs `site.php` of `folder`."""
    # In the value of a variable, Kubernetes would replace `$(NAME)` and `$$`.
    settings = json.dumps(create_settings(environment)).replace("$", r"\u0024")
    return f"define('HAPROOF_SETTINGS', {_quote(settings)}); require_once {_quote(f'{folder}/site.php')};"


def _quote(text: str) -> str:
    return "'" + text.replace("\\", "\\\\").replace("'", "\\'") + "'"
