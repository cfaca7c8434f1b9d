"""haproof as users install it."""

import subprocess
import sys
import sysconfig
import venv
from pathlib import Path

ROOT = Path(__file__).parents[2]
TIMEOUT_S = 600


def run(*argv, **options):
    return subprocess.run(argv, capture_output=True, text=True, timeout=TIMEOUT_S, check=False, **options)


def install_wheel(folder):
    """Make a virtual environment with the wheel. It borrows this one's libraries, as unit tests have no network."""
    built = run(sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", folder / "dist", cwd=ROOT)
    assert built.returncode == 0, built.stderr
    venv.create(folder)
    options = ("--no-deps", "--no-index", "--python", folder / "bin/python")
    installed = run(sys.executable, "-m", "uv", "pip", "install", *options, *(folder / "dist").iterdir())
    assert installed.returncode == 0, installed.stderr
    (next(folder.glob("lib/*/site-packages")) / "libraries.pth").write_text(sysconfig.get_path("purelib"))
    return folder
