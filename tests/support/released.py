"""The commands of a release: `python -m tests.support.released COMMIT` writes them to a file in FOLDER."""

import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
FOLDER = ROOT / "tests/samples/released"
RELEASES = ("f032c5c", "a9dca51", "f56515b5")


def list_targets(makefile: str) -> set[str]:
    """The targets of all rules; a rule may have several."""
    return set(" ".join(re.findall(r"^([a-z][a-z -]*):", makefile, re.MULTILINE)).split())


def list_commands(commands_page: str, makefile: str) -> set[str]:
    """Each command, each with each of its options, and each make target."""
    commands = {f"make {target}" for target in list_targets(makefile)}
    for name, section in re.findall(r"^#+ `(.+)`\n((?:(?!#).*\n)*)", commands_page, re.MULTILINE):
        cells = " ".join(re.findall(r"^\| `(.+?)` \|", section, re.MULTILINE))
        commands |= {name, *(f"{name} {option}" for option in re.findall(r"(?<!\S)--?[a-z][a-z-]*", cells))}
    return commands


def write_file(commit: str) -> None:
    def git(*words):
        return subprocess.run(["git", *words], cwd=ROOT, capture_output=True, text=True, check=True).stdout

    (page,) = git("ls-tree", "--name-only", commit, "docs/commands.md", "docs/reference/commands.md").split()
    commands = list_commands(git("show", f"{commit}:{page}"), git("show", f"{commit}:Makefile"))
    (FOLDER / f"{commit}.txt").write_text("".join(f"{command}\n" for command in sorted(commands)))


def read_lines(commit: str) -> list[str]:
    return (FOLDER / f"{commit}.txt").read_text().splitlines()


if __name__ == "__main__":
    write_file(sys.argv[1])
