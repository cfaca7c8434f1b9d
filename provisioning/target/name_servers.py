"""Checks the name servers that new machines inherit: Proxmox VE copies their host's into cloud-init's settings."""

import logging
from collections.abc import Iterator, Sequence
from ipaddress import ip_address

from clients.proxmox import ProxmoxClient
from environments.model import Environment, Machine
from provisioning.actions.machines import format_name_servers

LOG = logging.getLogger(__name__)
TAILSCALE = "100.100.100.100"  # served by the client on the host itself


def check_inherited_name_servers(
    environment: Environment, hypervisor: ProxmoxClient, host: str, new: Sequence[Machine]
) -> Iterator[str]:
    """A problem if `new` machines on `host` would certainly resolve no name; logs a warning if they may not."""
    networks = sorted({next(iter(one.addresses)) for one in new if not format_name_servers(environment, one)})
    if not networks:
        return
    settings = hypervisor.on(host).call("get", "dns")
    servers = [str(settings[key]) for key in ("dns1", "dns2", "dns3") if settings.get(key)]
    remote = [address for address in map(ip_address, servers) if not (address.is_loopback or address.is_unspecified)]
    found = f"machines would get the name servers of {host} ({', '.join(servers) or 'none'})"
    remedy = f"set `nameservers` in {' and '.join(f'[networks.{name}]' for name in networks)}"
    if not remote:
        yield f"{found}, and resolve no name: {remedy}"
    elif all(address.version == 6 or str(address) == TAILSCALE for address in remote):  # machines are given only IPv4
        LOG.warning("%s, which they may not reach; if apt fails, %s", found, remedy)
