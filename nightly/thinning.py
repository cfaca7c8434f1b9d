"""Deletes old results of nights. Those of other commands are in other folders, and stay."""

import re
import shutil
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

from certificate.output.evidence import LATEST

MONTHS_KEPT = 12
NAME = re.compile(r"(\d{8}T\d{6}Z)(-[\w-]+)?")  # of a certificate's folder, or with a suffix that of a drill


def select_old(times: Mapping[str, datetime], now: datetime, keep_days: int) -> set[str]:
    """All but the results of the last days, the last certificate of recent months, and the last run of each drill."""
    kinds = {name: name.partition("-")[2] for name in sorted(times)}
    monthly = {f"{times[name]:%Y%m}": name for name, drill in kinds.items() if not drill}
    drills = {drill: name for name, drill in kinds.items() if drill}
    kept = {*list(monthly.values())[-MONTHS_KEPT:], *drills.values()}
    return {name for name, time in times.items() if now - time > timedelta(days=keep_days) and name not in kept}


def thin_out(folder: Path, now: datetime, keep_days: int) -> Iterator[str]:
    """Delete the old results in `folder`; yields an error for each that stays."""
    times = {}
    for path in folder.glob("*"):
        if (match := NAME.fullmatch(path.name)) and path.is_dir() and not path.is_symlink():
            with suppress(ValueError):  # no date
                times[path.name] = datetime.strptime(match[1], "%Y%m%dT%H%M%SZ").replace(tzinfo=UTC)
    for name in sorted(select_old(times, now, keep_days) - {(folder / LATEST).resolve().name}):
        try:
            shutil.rmtree(folder / name)
        except OSError as error:
            yield f"{folder / name} cannot be deleted: {error.strerror}"
