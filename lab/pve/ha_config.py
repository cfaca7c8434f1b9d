"""The configuration of Proxmox VE's HA: resources, and the rules (9.x) or groups (8.x) that place them."""

import hashlib
import json
import threading
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Literal

from common.atomic_file import write_json
from lab.pve import vmconfig
from lab.pve.errors import PveError
from lab.pve.hosts import Hosts

Entry = Mapping[str, Any]
Kind = Literal["resources", "rules", "groups"]
HA_FILE = "ha.json"  # in the state folder
NOUNS = {"resources": "resource", "rules": "rule", "groups": "group"}


def to_sid(vmid: int) -> str:
    """The id of a VM's resource."""
    return f"vm:{vmid}"


def to_vmid(sid: str) -> int:
    """The VM of a resource."""
    return int(sid.removeprefix("vm:"))


def parse_nodes(text: str) -> dict[str, int]:
    """Read `pve:2,pve2` as priorities by host."""
    parts = (item.partition(":") for item in vmconfig.split_list(text))
    return {name: int(priority or 0) for name, _, priority in parts}


class HaConfig:
    """The entries of each kind by id, with only the options that were set. Changes raise PveError."""

    def __init__(self, file: Path, hosts: Hosts) -> None:
        self._file = file
        self._hosts = hosts
        self._guard = threading.Lock()
        empty: dict[str, dict[str, Entry]] = {kind: {} for kind in NOUNS}
        self._entries: dict[str, dict[str, Entry]] = json.loads(file.read_text()) if file.exists() else empty

    def read(self, kind: Kind) -> Mapping[str, Entry]:
        """All entries of a kind."""
        return self._entries[kind]

    def get(self, kind: Kind, name: str) -> Entry:
        """Find an entry; raises PVE's error when there is none."""
        if name not in self._entries[kind]:
            raise PveError(500, f"no such {'' if kind == 'resources' else 'ha '}{NOUNS[kind]} '{name}'")
        return self._entries[kind][name]

    def digest(self, kind: Kind) -> str:
        """A SHA-1 of all entries of a kind."""
        return hashlib.sha1(json.dumps(self._entries[kind]).encode(), usedforsecurity=False).hexdigest()

    def get_request(self, vmid: int) -> str | None:
        """The state that a VM is to have; None if HA leaves it alone."""
        resource = self._entries["resources"].get(to_sid(vmid))
        state = "ignored" if resource is None else str(resource.get("state", "started"))
        return {"ignored": None, "enabled": "started"}.get(state, state)

    def get_placement(self, vmid: int) -> tuple[dict[str, int], bool]:
        """The hosts that may run a VM, with their priorities, and whether it returns to a better one."""
        sid = to_sid(vmid)
        resource = self._entries["resources"].get(sid, {})
        group = self._entries["groups"].get(resource.get("group", ""), {})
        rule = next((rule for rule in self._list_active_rules().values() if sid in _list_sids(rule)), group)
        others = {} if rule.get("strict") or rule.get("restricted") else {host.name: -1 for host in self._hosts}
        failback = bool(resource.get("failback", 1)) and not group.get("nofailback")
        return others | parse_nodes(rule.get("nodes", "")), failback

    def create(self, kind: Kind, name: str, entry: Entry) -> None:
        """Add an entry; raises PveError."""
        with self._change() as entries:
            if name in entries[kind]:
                noun = "resource ID" if kind == "resources" else f"ha {NOUNS[kind]}"
                raise PveError(500, f"create {noun.removesuffix(' ID')} failed: {noun} '{name}' already defined")
            self._check(kind, name, entry)
            entries[kind][name] = entry

    def update(
        self, kind: Kind, name: str, changes: Entry, deletes: Collection[str] = (), digest: str | None = None
    ) -> None:
        """Set and delete options of an entry; raises PveError."""
        with self._change() as entries:
            if digest and digest != self.digest(kind):
                raise PveError(500, "detected modified configuration - file changed by other user? Try again.")
            entry = {key: value for key, value in {**self.get(kind, name), **changes}.items() if key not in deletes}
            self._check(kind, name, entry)
            entries[kind][name] = entry

    def delete(self, kind: Kind, name: str, *, purge: bool = False) -> None:
        """Delete an entry; raises PveError. With `purge`, a resource leaves its rules, and empty rules are deleted."""
        with self._change() as entries:
            if kind == "resources" and name not in entries[kind]:
                raise PveError(500, f"cannot delete service '{name}', not HA managed!")
            self.get(kind, name)
            users = [sid for sid, resource in entries["resources"].items() if resource.get("group") == name]
            if kind == "groups" and users:
                raise PveError(500, f"delete ha group failed: ha group is used by service '{users[0]}'")
            del entries[kind][name]
            if purge:
                entries["rules"] = {
                    key: {**rule, "resources": ",".join(rest)}
                    for key, rule in entries["rules"].items()
                    if (rest := [sid for sid in _list_sids(rule) if sid != name])
                }

    def clear(self) -> None:
        """Delete all entries."""
        with self._change() as entries:
            for kind in NOUNS:
                entries[kind] = {}

    def _list_active_rules(self) -> dict[str, Entry]:
        return {name: rule for name, rule in self._entries["rules"].items() if not rule.get("disable")}

    def _check(self, kind: Kind, name: str, entry: Entry) -> None:
        if kind == "resources":
            return
        if not entry.get("nodes"):
            raise PveError(500, "missing value for required option 'nodes'")
        if unknown := [node for node in parse_nodes(entry["nodes"]) if node not in self._hosts]:
            raise PveError(500, f"cannot use non-existent node(s) {', '.join(unknown)}.")
        if unmanaged := [sid for sid in _list_sids(entry) if sid not in self._entries["resources"]]:
            raise PveError(500, f"cannot use unmanaged resource(s) {', '.join(unmanaged)}.")
        taken = {sid for key, rule in self._list_active_rules().items() if key != name for sid in _list_sids(rule)}
        if (twice := sorted(taken & {*_list_sids(entry)})) and not entry.get("disable"):
            reason = f"resource '{twice[0]}' is already used in another node affinity rule"
            raise PveError(400, f"Rule '{name}' is invalid.", {"resources": reason})

    @contextmanager
    def _change(self) -> Iterator[dict[str, dict[str, Entry]]]:
        """Change a copy: readers need no lock."""
        with self._guard:
            entries = {kind: dict(by_name) for kind, by_name in self._entries.items()}
            yield entries
            write_json(self._file, entries)
            self._entries = entries


def _list_sids(rule: Entry) -> tuple[str, ...]:
    return vmconfig.split_list(rule.get("resources", ""))
