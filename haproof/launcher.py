"""Starts the command line, with haproof's modules ahead of those in the user's folder."""

import os
import shlex
import shutil
import sys
from pathlib import Path

from haproof.location import TREE


def main() -> None:
    """Run the command in `sys.argv`, and exit."""
    sys.path.insert(0, str(TREE))
    # Children are started with `python -m`, which would prefer a `chaos.py` in the current folder.
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, (str(TREE), os.environ.get("PYTHONPATH"))))
    os.environ["PYTHONSAFEPATH"] = "1"
    os.environ["PYDANTIC_DISABLE_PLUGINS"] = "1"  # the search for plugins reads the metadata of every package
    from common.command import COMMAND
    from haproof.commands.main import app

    os.environ[COMMAND] = find_command(Path(sys.argv[0]))
    app(prog_name="haproof")


def find_command(script: Path) -> str:
    """What a user types to start `script` again; for a child of the command, what started that."""
    if script.name == "__main__.py":
        return os.environ.get("HAPROOF_COMMAND") or shlex.join([sys.executable, "-m", "haproof"])
    on_path = shutil.which(script.name)
    return shlex.quote(script.name if on_path and script.samefile(on_path) else str(script.absolute()))
