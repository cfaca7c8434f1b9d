"""The CPU time of commands that need no target: `python -m tests.benchmarks.commands [OTHER_CHECKOUT [DRILL]]`.

The other checkout needs a `.venv`, and gets a column.
DRILL is the folder of a large record, such as one of `hypervisor-lost`.
"""

import os
import resource
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

ROOT = Path(__file__).parents[2]
ROUNDS = 3
COMMANDS = (
    "chaos list",
    "chaos steps",
    "chaos faults",
    "chaos judge format-5/drill",
    "compare format-4/drill format-5/drill",
    "compare certificate-4 certificate-5",
    "certificate verify certificate-5 --key certificate-5/signer.pem",
    "certificate judge certificate-5",
    "certificate example",
    "certificate history",
    "load report format-5/load",
    "load report format-5/capacity",
    "restore --print-sql dump.sql",
    "lab cache list",
    "night rules",
    "night setup --ci gitlab",
)


def measure_cpu_s(checkout: Path, command: str, folder: Path) -> float:
    """With compiled modules, as an installation has them."""
    variables = {
        "PYTHONPATH": str(checkout),
        "PYTHONDONTWRITEBYTECODE": "",
        "PYTHONPYCACHEPREFIX": f"{folder}/bytecode",
    }
    variables |= {f"XDG_{kind}_HOME": f"{folder}/{kind}" for kind in ("CACHE", "STATE", "DATA")}
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    argv = [checkout / ".venv/bin/python", "-m", "haproof", *command.split()]
    done = subprocess.run(argv, cwd=folder, env=os.environ | variables, capture_output=True, text=True, check=False)
    assert done.returncode != 2, f"{command}: {done.stderr}"  # other codes are results
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def main() -> None:
    checkouts = [ROOT, *(Path(name).resolve() for name in sys.argv[1:2])]
    with TemporaryDirectory() as name:
        folder = shutil.copytree(ROOT / "tests/samples", Path(name), dirs_exist_ok=True)
        (folder / "dump.sql").write_text("CREATE TABLE wp_a (id int PRIMARY KEY);\nINSERT INTO wp_a VALUES (1);\n")
        for command in (*COMMANDS, *(f"chaos judge {Path(drill).resolve()}" for drill in sys.argv[2:])):
            best_s = (min(measure_cpu_s(one, command, folder) for _ in range(ROUNDS)) for one in checkouts)
            sys.stdout.write(f"{command[:50]:<52}{''.join(f'{took_s:7.2f} s' for took_s in best_s)}\n")


if __name__ == "__main__":
    main()
