"""Which parts run each day and before a release. The tier of each commit is `make test`."""

import random
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from common.version import read_release
from tests.suites.due import list_due
from tests.suites.results import PASSED, read_latest
from tests.suites.table import DELETE, PARTS, Part

DAY, RELEASE = "day", "release"
EACH_DAY = ("certify-lab",)
EACH_RELEASE = ("certify-lab", "certify-nas", "drills", "takeover", "some-mutations", "some-interruptions", "records")
RELEASE_MINUTES = 360


def list_runnable(variables: Mapping[str, str]) -> list[str]:
    """The parts that need no folder, or whose folder is given."""
    return [name for name, part in PARTS.items() if not part.needs or variables[part.needs]]


def draw_release(root: Path, variables: Mapping[str, str]) -> list[str]:
    """The parts of each release, and as many others as fit its hours. The version and the seed decide which."""
    names, others = list(EACH_RELEASE), [name for name in list_runnable(variables) if name not in EACH_RELEASE]
    random.Random(f"{read_release(root)} {variables['SEED']}").shuffle(others)
    for name in others:
        if sum(PARTS[one].minutes for one in (*names, name)) <= RELEASE_MINUTES:
            names.append(name)
    return names


def plan_tier(root: Path, tier: str, variables: Mapping[str, str]) -> list[Part]:
    """The tier's parts that are due. Each of them begins and ends with an empty lab."""
    due = list_due(root)
    if tier == DAY:
        overdue = [name for name in due if name in list_runnable(variables) and name not in EACH_DAY]
        names = [*EACH_DAY, *overdue[:1]]
    else:
        failed = [name for name, run in read_latest(root, "part").items() if run.verdict != PASSED]
        names = [*draw_release(root, variables), *failed]
    parts = [PARTS[name] for name in dict.fromkeys(names) if name in due]
    return [replace(part, before=(DELETE, *part.before), after=(*part.after, DELETE)) for part in parts]
