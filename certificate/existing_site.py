"""What the certificate of an existing site has instead of the parts of haproof's own design."""

import tomllib
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from certificate.limits import Limit
from certificate.promises import EXISTING_SITE, Promise
from certificate.record import MachineRecord, Notice
from clients.kubeconfig import ClusterUnreadable
from clients.proxmox_transport import HypervisorError
from clients.reachability import is_responding
from environments.secret import SecretMissing
from environments.site import OTHER
from existing.cluster.facts import SiteFacts
from existing.cluster.objects import is_ready
from existing.cluster.session import SiteSession
from existing.cluster.weak_points import (
    describe_parts,
    explain_weak_control_plane,
    group_by_host,
    list_unexamined,
    list_weak_points,
)


def read_site_promises(path: Path, facts: SiteFacts) -> tuple[Promise, ...]:
    """The promises that any site makes, in words that fit any site."""
    promises = []
    for row in (row for row in tomllib.loads(path.read_text())["promise"] if EXISTING_SITE in row):
        reason = "a provider runs the control plane" if row["id"] == "P1" and not facts.control_planes else ""
        promises.append(
            Promise(id=row["id"], text=row[EXISTING_SITE], layer=row["layer"], built=not reason, reason=reason)
        )
    return tuple(promises)


def find_site_limits(facts: SiteFacts) -> Mapping[str, Limit]:
    """Like `certificate.limits.find_design_limits`. The design never excuses a failure that visitors would notice."""
    reason = explain_weak_control_plane(facts)
    return {"P1": Limit(reason, "api/read")} if reason else {}


def describe_site(session: SiteSession, promises: Path) -> dict[str, Any]:
    """The fields of a certificate that describe the target."""
    facts = session.facts
    states = _read_states(session)
    machines = tuple(
        MachineRecord(
            name=machine.name,
            role=machine.role,
            addresses={network: str(address) for network, address in machine.addresses.items()},
            host=(machine.host or "") if len(group_by_host(facts)) > 1 else "",
            state=states.get(machine.name, "unknown"),
        )
        for machine in facts.machines
    )
    rows = tomllib.loads(promises.read_text())["promise"]
    weak_points = list_weak_points(facts).items()
    return {
        "versions": {facts.distribution: facts.version, "image of the site": facts.image, **_list_parts(facts)},
        "machines": machines,
        "warnings": tuple(
            Notice(subject=f"weak point: {subject}", text=f"weak point: {text}") for subject, text in weak_points
        ),
        "not_applicable": tuple(row["id"] for row in rows if EXISTING_SITE not in row),
    }


def _list_parts(facts: SiteFacts) -> dict[str, str]:
    """The parts and what was not examined, as in the terminal output."""
    parts = [*describe_parts(facts), *(("not examined", text) for text in list_unexamined(facts))]
    return {kind: "; ".join(text for name, text in parts if name == kind) for kind, _ in parts}


def _read_states(session: SiteSession) -> dict[str, str]:
    """Each machine's state from the hypervisor. Without a VM, a Ready node or a responding non-node is `running`."""
    machines = session.facts.machines
    running = [m.name for m in machines if m.role == OTHER and is_responding(str(session.site.address(m)), m.port)]
    with suppress(ClusterUnreadable):
        running += [node["metadata"]["name"] for node in session.reader.list_all("nodes") if is_ready(node)]
    states = dict.fromkeys(running, "running")
    with suppress(HypervisorError, SecretMissing):
        vms = session.hypervisor.vms()
        states |= {machine.name: vms[machine.vmid].status for machine in machines if machine.vmid in vms}
    return states
