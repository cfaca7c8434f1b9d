"""Which long tests are due: those without a pass, and those whose subject has changed since their last one."""

import re
import subprocess
from collections.abc import Iterable
from fnmatch import fnmatch
from pathlib import Path

from tests.suites.results import Result, read_results
from tests.suites.table import PARTS, PARTS_OF_SUITES, SUITES

PASSED = "passed"
RECORDING = "certificate/example.html"  # it is made from a result, so it outdates none
# Patterns of paths, in which * also matches a slash.
PRODUCT = (
    *("certificate/*", "chaos/*", "common/*", "conftest.py", "environments/*", "existing/*", "features/*"),
    *("diagnosis/*", "haproof/*", "lab/*", "load/*", "nightly/*", "provisioning/*", "steps/*"),
    *("clients/*", "health/*", "results/*"),
)
BUILD = ("provisioning/actions/*", "provisioning/nodes/*", "provisioning/bringup.py", "provisioning/build.py")
FAULTS = (
    "chaos/faults/*",
    "chaos/*runner.py",
    "chaos/injector.py",
    "chaos/traffic.py",
    "chaos/drills.py",
    "chaos/schedule.py",
)
JUDGE = ("chaos/evaluation/*", "chaos/record/*", "chaos/budgets.py", "results/*")
CACHE = ("provisioning/page_cache/*", "*/page-cache*", "*/page_cache.py", "environments/cached.toml")
HOSTS = ("*/hosts.py", "*/proxmox_ha.py", "lab/pve/*", "environments/cluster.toml")
EXISTING = ("existing/*", "chaos/existing/*", "health/existing*", "*/existing_site.py", "environments/site.py")
SCENARIOS = ("features/*", "steps/*")
WORDPRESS = ("provisioning/php/*", "*/sql_node.py", "*/ndb.py", "lab/mirror/recipes/mysql.py")
UNSYNCED = ("lab/guests/unsynced.py", "lab/guests/container.py")
# What a part tests beyond `make test`. The files that its steps name count too. A part without a row tests everything.
SUBJECTS = {
    "incidents": ("diagnosis/*", "health/*", "haproof/report.py", "*/package_keys.py"),
    "neighbours": ("provisioning/target/*", "provisioning/removal.py", "provisioning/edge/*", "*/actions/machines.py"),
    "rebuild": ("provisioning/backup/*", *BUILD),
    "hosts": (*HOSTS, "provisioning/removal.py"),
    "edits": (*BUILD, "provisioning/target/*", "provisioning/consent.py", "provisioning/edge/*"),
    "stampede": CACHE,
    "each-machine": (*CACHE, *FAULTS, *JUDGE),
    "page-cache": CACHE,
    "capacity": ("load/*", *CACHE),
    "lost-worker": ("load/*",),
    "busy-site": ("provisioning/php/*", "provisioning/nas/place.py", "*/ganesha.conf.j2", "lab/nfs/*"),
    "hypervisor-lost": (*HOSTS, *FAULTS, *JUDGE),
    "hypervisor-emptied": (*HOSTS, *FAULTS, *JUDGE),
    "splits": (*FAULTS, *JUDGE, "provisioning/nodes/*"),
    "slow-cores": (*JUDGE, "chaos/runner.py", "chaos/traffic.py"),
    "ruler": JUDGE,
    "drills": (*FAULTS, *JUDGE, "features/chaos/*", "steps/drills.py", *BUILD),
    "sabotage-checks": SCENARIOS,
    "sabotage-drills": (*SCENARIOS, *JUDGE),
    "quiet-calm": (*SCENARIOS, *JUDGE),
    "quiet-busy": (*SCENARIOS, *JUDGE),
    "upgrades": (
        "*/upgrade.py",
        "*/updates.py",
        "*/system_updates.py",
        "*/rolling.py",
        "*/drain.py",
        "*/maintenance.py",
    ),
    "takeover": (*BUILD, "provisioning/target/*", "common/formats.py"),
    "interruptions": (*BUILD, "provisioning/target/*", "provisioning/action.py"),
    "build-power-cuts": (*BUILD, *UNSYNCED, "provisioning/target/*", "*/durable.py", "provisioning/images/*"),
    "power-cuts": (*WORDPRESS, *UNSYNCED, "provisioning/nodes/*", "provisioning/durability/*"),
    "shop-power-cuts": (*WORDPRESS, *UNSYNCED),
    "repairs": (*BUILD, *FAULTS),
    "pipeline": ("haproof/compare/*", "certificate/history/*", "chaos/baseline.py", *FAULTS),
    "ci-jobs": ("nightly/*", "chaos/affected.py", "tests/support/ci_jobs.py"),
    "predictions": EXISTING,
    "scheduler": ("existing/*", "tests/support/control_plane.py", "tests/support/seeded_clusters.py"),
    "own-files": ("chaos/own/*", "*/own_drills.py", "haproof/launcher.py", "haproof/scenarios.py", "pyproject.toml"),
    "home": (*EXISTING, *FAULTS),
    "remedies": (*EXISTING, *FAULTS),
    "volumes": EXISTING,
    "owner": (
        "provisioning/init/*",
        "provisioning/dumps/*",
        "provisioning/protection/*",
        "provisioning/backup/*",
        "provisioning/edge/*",
        "*seed.toml",
    ),
    "new-site": (
        "provisioning/init/*",
        "*seed.toml",
        "*/public_name.py",
        "*/releases.py",
        "lab/daemon/names.py",
        *BUILD,
    ),
    "plugins": WORDPRESS,
    "shop": WORDPRESS,
    "vm": ("lab/guests/virtual/*", "lab/mirror/recipes/virtual*", "provisioning/nodes/nfs.py"),
    "emulation": ("lab/*", "provisioning/php/*"),
}


def list_subjects(part: str) -> tuple[str, ...]:
    """The patterns of a part's subject, and of the tests that it runs."""
    commands = " ".join(step.command for step in PARTS[part].steps) if part in PARTS else ""
    modules = [name.replace(".", "/") for name in re.findall(r"-m (tests\.\S+)", commands)]
    tests = [f"{path}*" for path in (*re.findall(r"\btests/\S+", commands), *modules)]
    return (*SUBJECTS.get(part, PRODUCT), *tests)


def list_parts(result: Result) -> Iterable[str]:
    """The parts that a result stands for."""
    if result.kind == "suite":
        return SUITES.get(result.name, (result.name,))
    return (f"certify-{result.name}" if result.kind == "certification" else result.name,)


class Changes:
    """What has changed in a checkout since the commits of results, committed or not."""

    def __init__(self, root: Path) -> None:
        self._root, self._since = root, {}

    def list_files(self, result: Result) -> list[str] | None:
        """The changed files of the result's subject; None if the checkout lacks its commit."""
        if result.commit not in self._since:
            self._since[result.commit] = self._compare(result.commit)
        if (files := self._since[result.commit]) is None:
            return None
        patterns = {pattern for part in list_parts(result) for pattern in list_subjects(part)}
        return [file for file in files if any(fnmatch(file, pattern) for pattern in patterns)]

    def _compare(self, commit: str) -> list[str] | None:
        files = []
        for words in (f"diff --name-only --no-renames {commit or 'none'} --", "ls-files --others --exclude-standard"):
            done = subprocess.run(["git", *words.split()], cwd=self._root, capture_output=True, text=True, check=False)
            if done.returncode:
                return None
            files += done.stdout.splitlines()
        return [file for file in files if file != RECORDING]


def list_due(root: Path) -> dict[str, str]:
    """Each part of a suite that is due, with the reason."""
    latest, changes = {result.name: result for result in read_results(root) if result.kind == "part"}, Changes(root)
    return {name: why for name in PARTS_OF_SUITES if (why := _explain(latest.get(name), changes))}


def _explain(result: Result | None, changes: Changes) -> str:
    if result is None:
        return "it has never run"
    if result.verdict != PASSED:
        return f"its last run {result.verdict}"
    if result.changed:
        return "it ran with code that was not committed"
    if (files := changes.list_files(result)) is None:
        return f"this clone lacks its commit, {result.commit[:7]}"
    return "".join(files[:1]) + (f" and {len(files) - 1} more" if files[1:] else "")
