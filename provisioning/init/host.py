"""Fits a design to a Proxmox VE host: its node, storages, bridges, cores and free VM ids."""

from collections.abc import Collection, Mapping, Sequence
from ipaddress import IPv4Interface
from itertools import count
from typing import Any

from clients.proxmox import ProxmoxClient, Vm
from clients.proxmox_transport import PARSE_ERRORS, HypervisorError
from environments.model import Environment, Hypervisor, Machine, Network
from provisioning.actions.machines import TEMPLATE_TAG
from provisioning.init.prompt import Questions

VMID_STEP = 1000  # ids keep their last digits, which show a machine's role


def list_nodes(access: Hypervisor) -> Sequence[str]:
    """The names of the nodes; raises HypervisorError."""
    try:
        return ProxmoxClient(access, read_only=True).nodes()
    except PARSE_ERRORS as error:
        raise HypervisorError(f"{access.api_url} returned something that Proxmox VE does not") from error


def fit_to_host(
    design: Environment, access: Hypervisor, machines: Sequence[Machine], questions: Questions
) -> dict[str, Any]:
    """The settings with which `machines` of the design fit on the host; raises HypervisorError and NoAnswer."""
    node = questions.choose("node", "Node", list_nodes(access), access.node)
    host = ProxmoxClient(access.model_copy(update={"node": node}), read_only=True)
    storages, bridges, vms = host.call("get", "storage"), host.call("get", "network", type="any_bridge"), host.vms()

    def choose_storage(key: str, question: str, content: str) -> str:
        names = sorted(row["storage"] for row in storages if content in row["content"].split(","))
        return questions.choose(key, question, names, getattr(access, key))

    template = _find_template_id(access, vms)
    return {
        "hypervisor": {
            "node": node,
            "storage": choose_storage("storage", "Storage for disks", "images"),
            "import_storage": choose_storage("import_storage", "Storage for the cloud image", "import"),
            "template": {"vmid": template},
        },
        "networks": {
            name: {"bridge": _choose_bridge(name, network, bridges, questions)}
            for name, network in design.networks.items()
        },
        "machines": _fit_machines(machines, {*vms, template}, int(host.call("get", "status")["cpuinfo"]["cpus"])),
    }


def _choose_bridge(name: str, network: Network, bridges: Sequence[Mapping[str, Any]], questions: Questions) -> str:
    """A bridge on which the host has an address of this network; else any that has no other network's."""
    addresses = {row["iface"]: IPv4Interface(row["cidr"]).ip if row.get("cidr") else None for row in bridges}
    choices = [bridge for bridge, address in addresses.items() if address and address in network.cidr]
    choices = choices or [bridge for bridge, address in addresses.items() if not address]
    key = f"{name}_bridge"
    if key in questions.given or (network.bridge not in choices and not any(addresses[each] for each in choices)):
        # A bridge without an address may belong to something else, so it is never chosen unasked.
        return questions.ask(key, f"Bridge for {network.cidr}", network.bridge)
    return questions.choose(key, f"Bridge for {network.cidr}", sorted(choices), network.bridge)


def _find_template_id(access: Hypervisor, vms: Mapping[int, Vm]) -> int:
    """A free id, or that of the template of another target on this node, if it has the same name."""
    return next(
        vmid
        for vmid in count(access.template.vmid)
        if vmid not in vms
        or (TEMPLATE_TAG in vms[vmid].tags and vms[vmid].on_node and vms[vmid].name == access.template.name)
    )


def _fit_machines(machines: Sequence[Machine], taken: Collection[int], cores: int) -> list[dict[str, Any]]:
    """A row for each machine that differs from the design."""
    shift = next(shift for shift in count(0, VMID_STEP) if all(each.vmid + shift not in taken for each in machines))
    rows = [
        {"name": machine.name}
        | ({"vmid": machine.vmid + shift} if shift else {})
        | ({"cores": cores} if machine.cores > cores else {})
        for machine in machines
    ]
    return [row for row in rows if len(row) > 1]
