"""The id of a target: random, and written into the descriptions of its machines by the first build.

Tags, the runner's state and all objects at Cloudflare contain it. The environment's name, the hypervisor's address
and its node can change. Two files describe the same target only if VM ids, names and addresses are the same.
"""

import hashlib
import re
import secrets
from collections.abc import Mapping
from typing import Any

from clients.local_state import State
from clients.proxmox import ProxmoxClient
from clients.proxmox_transport import HypervisorError, RetryPolicy
from common.errors import ActionFailed
from environments.model import Environment, Machine

KNOWN_TIMEOUT_S = 5  # for the hypervisor's response, if the runner knows the id already
DESCRIBED = re.compile(r"^haproof target ([0-9a-f]{12})$", re.MULTILINE)
TAGGED = re.compile(r"(?:^|[;, ])haproof-([0-9a-f]{12})(?=$|[;, ])")


def format_identity(identity: str) -> str:
    """The line with the id in a machine's description."""
    return f"haproof target {identity}"


def parse_identity(config: Mapping[str, Any]) -> str:
    """The id in a VM's description, or else in its tags; empty if there is none."""
    match = DESCRIBED.search(str(config.get("description", ""))) or TAGGED.search(str(config.get("tags", "")))
    return match[1] if match else ""


def find_common_identity(environment: Environment, configs: Mapping[Machine, Mapping[str, Any]]) -> str:
    """The common id of the machines of `environment`; empty if none has one.

    Raises ActionFailed if they belong to several targets, or if none has an address of this file.
    """
    ids = {identity: machine.name for machine, config in configs.items() if (identity := parse_identity(config))}
    where = f"on {environment.hypervisor.api_url}"
    if len(ids) > 1:
        owners = ", ".join(f"{name} to {identity}" for identity, name in ids.items())
        raise ActionFailed(
            f"the machines {where} belong to different targets: {owners}; nothing was changed. Choose other VM ids"
        )
    addressed = {machine: str(config["ipconfig0"]) for machine, config in configs.items() if "ipconfig0" in config}
    if addressed and not any(f"ip={environment.address(m)}/" in address for m, address in addressed.items()):
        machine, address = next(iter(addressed.items()))
        raise ActionFailed(
            f"VM {machine.vmid} {where} is the {machine.name} of another environment file: it has {address}, and no "
            "machine there has an address of this file; nothing was changed. Choose other VM ids"
        )
    return next(iter(ids), "")


def read_identity(environment: Environment, hypervisor: ProxmoxClient) -> tuple[str, bool]:
    """The id of the target, empty if there is none, and whether an earlier version built it.

    Raises HypervisorError and ActionFailed.
    """
    vms = hypervisor.vms()
    there = [m for m in environment.machines if m.vmid in vms and vms[m.vmid].on_node and vms[m.vmid].name == m.name]
    former = any(f"haproof-{environment.name}" in vms[machine.vmid].tags for machine in there)
    return find_common_identity(environment, {machine: hypervisor.config(machine.vmid) for machine in there}), former


def hash_placement(environment: Environment) -> str:
    """A short digest of hypervisor, node and VM ids; the runner remembers the id of a new target by it."""
    hypervisor = environment.hypervisor
    ids = sorted(machine.vmid for machine in environment.machines)
    return hashlib.sha256(f"{hypervisor.api_url} {hypervisor.node} {ids}".encode()).hexdigest()[:12]


def identify_target(environment: Environment, restored: str = "") -> tuple[Environment, State]:
    """The environment with its target's id, and the runner's state of that target.

    A target without an id gets the one of its backup, `restored`, or else a new one; the next build writes it to its
    machines. If the hypervisor is down, the last known id is used. Raises HypervisorError and ActionFailed.
    """
    remembered = State.identity_at(hash_placement(environment))
    known = restored or remembered
    retry_policy = RetryPolicy(response_timeout_s=KNOWN_TIMEOUT_S, retry_timeout_s=0) if known else None
    try:
        identity, former = read_identity(environment, ProxmoxClient(environment.hypervisor, retry_policy))
    except HypervisorError:
        if not known:
            raise
        identity, former = known, False
    if restored and identity not in ("", restored):
        raise ActionFailed(
            f"the machines on {environment.hypervisor.api_url} belong to the target {identity}, and the backup is of "
            f"{restored}; nothing was changed. Choose a backup of that target, or delete its machines first"
        )
    chosen = identity or known or secrets.token_hex(6)
    if chosen != remembered:
        State.keep_identity(hash_placement(environment), chosen)
    state = State.of(chosen, former=environment.name if former else None)
    return environment.identified(chosen, former=former), state
