"""Host-wide kernel settings that guests need or change. They are recorded at the start and restored at the end."""

import json
import os
from collections.abc import Mapping
from pathlib import Path

ROOT = Path("/proc/sys")

# Minimum values: ten systemd guests use 126 of the default 128 inotify instances, and the eleventh fails.
MINIMUMS = {"fs/inotify/max_user_instances": 8192, "fs/inotify/max_user_watches": 524288}
# kubelet in a guest writes these host-wide settings.
WRITTEN_BY_GUESTS = (
    "kernel/panic",
    "kernel/panic_on_oops",
    "vm/overcommit_memory",
    "kernel/keys/root_maxkeys",
    "kernel/keys/root_maxbytes",
)
CONNTRACK_MAX = "net/netfilter/nf_conntrack_max"


def plan_changes(current: Mapping[str, int], cores: int) -> dict[str, int]:
    """The settings to write, given the current values of those that exist.

    kube-proxy compares nf_conntrack_max for equality with max(32768 x cores, 131072) (its defaults maxPerCore
    and min) and cannot write it inside a guest, so the machine must already have that value.
    """
    changes = {name: least for name, least in MINIMUMS.items() if name in current and current[name] < least}
    exact = max(cores * 32768, 131072)
    if CONNTRACK_MAX in current and current[CONNTRACK_MAX] != exact:
        changes[CONNTRACK_MAX] = exact
    return changes


def apply(record: Path) -> None:
    """Record the current values in `record`, then write the new ones; raises OSError.

    Call it in the host's network namespace. An existing record is kept: it has the values from before the lab.
    """
    names = [*MINIMUMS, *WRITTEN_BY_GUESTS, CONNTRACK_MAX]
    current = {name: int((ROOT / name).read_text()) for name in names if (ROOT / name).exists()}
    if not record.exists():
        other = _find_other_record(record)
        record.write_text(other.read_text() if other else json.dumps(current))
    for name, value in plan_changes(current, os.cpu_count() or 1).items():
        (ROOT / name).write_text(str(value))


def restore(record: Path) -> None:
    """Restore the recorded values and delete the record, if there is one; raises OSError.

    While another lab runs, the values stay: its kube-proxy would not start again without them. That lab restores them.
    """
    if not record.exists():
        return
    for name, value in ({} if _find_other_record(record) else json.loads(record.read_text())).items():
        path = ROOT / name
        if path.exists() and int(path.read_text()) != value:
            path.write_text(str(value))
    record.unlink()


def _find_other_record(record: Path) -> Path | None:
    """The record of a lab whose folder is beside this one's, as all are in /run."""
    return next((other for other in record.parent.parent.glob(f"*/{record.name}") if other != record), None)
