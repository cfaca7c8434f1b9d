"""What a CI system shows of the latest night: its tests as JUnit XML, and its open problems as Markdown."""

import textwrap
from collections.abc import Mapping
from datetime import datetime
from pathlib import Path

from certificate.output.junit import Case, list_cases, render_cases
from certificate.record import Record
from common.verdict import Finding
from nightly import JUNIT, SUMMARY
from nightly.memory import Problem
from nightly.problems import describe_problems


def remove_files(folder: Path) -> None:
    """So that a night which does not end shows no results of an earlier one; raises OSError."""
    for name in (JUNIT, SUMMARY):
        (folder / name).unlink(missing_ok=True)


def write_junit(folder: Path, began: datetime, record: Record | None, others: Mapping[str, Finding]) -> None:
    """Write the scenarios of the check's `record`, and the `others` by name; raises OSError."""
    cases = [*(list_cases(record) if record else ()), *(Case("Night", name, one) for name, one in others.items())]
    folder.mkdir(parents=True, exist_ok=True)
    (folder / JUNIT).write_bytes(render_cases(folder.name, began, cases))


def write_summary(folder: Path, problems: Mapping[str, Problem]) -> None:
    """Write the problems as a block of code, in which no text of a machine is markup; raises OSError."""
    text = textwrap.indent("\n\n".join(describe_problems(problems)), "    ")
    body = f"Open problems:\n\n{text}" if problems else "No problem is open."
    (folder / SUMMARY).write_text(f"## haproof {folder.name}\n{body}\n", encoding="utf-8", errors="replace")
