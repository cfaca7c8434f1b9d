"""Records the output in the manual again: `python -m tests.support.transcripts TARGET [PAGE ...]`.

A `console` block after the comment `<!-- recorded: TARGET -->` has one command and its output. TARGET is the design
that must be built on the running lab, or `empty`. The command may end with one filter, such as `| grep …`.
"""

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.dumps import create_dump, write_site

ROOT = Path(__file__).parents[2]
LINES_MAX, TIMEOUT_S = 32, 900
BLOCK = re.compile(r"(<!-- recorded: (\w+) -->\n```console\n\$ (.*)\n)(?s:.*?)(?=^```$)", re.MULTILINE)
PROGRESS = re.compile(r"… |✓ .*: no change| *[\d.]+ s  | *\d+ of \d+ s  |(building|drill) .*, \d+ (s|min)")
EXAMPLE = re.compile(r"<!-- file: ([\w.-]+) -->\n```\w+\n(.*?)^```$", re.MULTILINE | re.DOTALL)
PLUGIN_TABLE = "CREATE TABLE wp_forms (id int PRIMARY KEY, message text, FULLTEXT KEY search (message)) ENGINE=InnoDB;"


def run(command: str, page: str) -> str:
    """The output at 80 columns, in a new folder with the files that `page` shows after `<!-- file: NAME -->`."""
    command, _, line_filter = command.partition(" | ")
    with TemporaryDirectory() as folder:
        (Path(folder) / "old-site").mkdir()
        write_site(Path(folder) / "old-site", create_dump(more=PLUGIN_TABLE))
        for name, text in EXAMPLE.findall(page):
            (Path(folder) / name).write_text(text)
        variables = os.environ | {"PYTHONPATH": str(ROOT), "COLUMNS": "80", "HAPROOF_COMMAND": "haproof"}
        output = subprocess.run(
            [sys.executable, "-m", *shlex.split(command)],
            cwd=folder,
            env=variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        ).stdout
    if line_filter:
        output = subprocess.run(
            shlex.split(line_filter), input=output, capture_output=True, text=True, check=True
        ).stdout
    return shorten(output.replace(f"{folder}/", "").replace(str(ROOT), "…"))


def shorten(output: str) -> str:
    """With one line “…” in place of each run of progress, and of the middle of a long output."""
    lines = ["…" if PROGRESS.match(line) else line.rstrip() for line in output.strip("\n").splitlines()]
    lines = [line for line, before in zip(lines, ["", *lines], strict=False) if not line == before == "…"]
    if len(lines) > LINES_MAX:
        lines[LINES_MAX // 4 : -LINES_MAX * 3 // 4] = ["…"]
    return "".join(f"{line}\n" for line in lines)


def record(page: str, target: str) -> str:
    """The page with new output in the blocks for `target`."""
    return BLOCK.sub(lambda block: block[1] + run(block[3], page) if block[2] == target else block[0], page)


if __name__ == "__main__":
    for file in [*map(Path, sys.argv[2:])] or sorted((ROOT / "docs").rglob("*.md")):
        file.write_text(record(file.read_text(), sys.argv[1]))
