"""Chooses who may reach the virtual address of a new site with a public host, where Access protects nothing."""

from ipaddress import IPv4Network

from clients.arp import read_route
from environments.model import Environment


def list_vip_clients(environment: Environment) -> list[str]:
    """The site's own network with its tunnel machines and nodes, the Pods, and this computer."""
    vip = environment.wordpress.vip
    own = next(network.cidr for network in environment.networks.values() if vip in network.cidr)
    clients = [own, environment.kubernetes.pod_subnet]
    if (source := read_route(vip).get("prefsrc")) and not IPv4Network(source).subnet_of(own):
        clients.append(IPv4Network(source))
    return list(map(str, clients))
