"""Which long tests are due: those without a pass, and those that have executed a file that has changed since."""

import subprocess
from functools import cache, partial
from pathlib import Path

from certificate.versions import CODE
from tests.suites.results import PASSED, Result, read_latest
from tests.suites.table import PARTS
from tests.suites.trace import Trace

RECORDING = "certificate/example.html"  # it is made from a result, so it outdates none
JUDGE = "chaos/evaluation/"  # for most parts, `records` tests a change there without a lab


class Changes:
    """What has changed in a checkout since the commits of results, committed or not."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._list_files, self._read_versions = cache(self._list_files), cache(self._read_versions)

    def explain(self, result: Result) -> str:
        """Why the result may not hold for today's code; empty if it does."""
        if result.changed:
            return "it ran with code that was not committed"
        try:
            files = self._list_files(result.commit)
        except subprocess.CalledProcessError:
            return f"this clone lacks its commit, {result.commit[:7]}"
        if not PARTS[result.part].tests_judge:
            files = [name for name in files if not name.startswith(JUDGE)]
        trace = Trace.read(self._root, result.part)
        for name in files:
            if trace is None or trace.is_affected(name, partial(self._read_versions, result.commit, name)):
                return f"{name} has changed"
        return ""

    def _list_files(self, commit: str) -> list[str]:
        changed = self._run_git("diff", "--name-only", "--no-renames", commit or "none", *CODE)
        new = self._run_git("ls-files", "--others", "--exclude-standard", *CODE)
        return [name for name in (changed + new).splitlines() if name != RECORDING]

    def _read_versions(self, commit: str, name: str) -> tuple[str, str]:
        """The file's text then and now; empty where the file does not exist."""
        file = self._root / name
        return self._run_git("show", f"{commit}:{name}", check=False), file.read_text() if file.exists() else ""

    def _run_git(self, *words: str, check: bool = True) -> str:
        return subprocess.run(["git", *words], cwd=self._root, capture_output=True, text=True, check=check).stdout


def list_due(root: Path) -> dict[str, str]:
    """Each part that is due, with the reason. Failed parts come first, and then those that have waited longest."""
    latest, changes = read_latest(root, "part"), Changes(root)
    failed = {name: f"its last run {run.verdict}" for name, run in latest.items() if run.verdict != PASSED}
    new = {name: "it has never run" for name in PARTS if name not in latest}
    passed = sorted((run for run in latest.values() if run.verdict == PASSED), key=lambda run: run.ended)
    return failed | new | {run.name: why for run in passed if (why := changes.explain(run))}
