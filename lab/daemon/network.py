"""The lab's network: the node's bridges, and the interfaces that connect guests to them."""

import os
import subprocess
from contextlib import suppress
from ipaddress import IPv4Interface
from pathlib import Path

from pyroute2 import IPRoute, NetlinkError

from lab import edge, wordpress_org
from lab.daemon import namespace
from lab.pve import hypervisor
from lab.pve.hosts import MANAGEMENT_NETWORK

# The node's bridges, and an Internet of the lab's own where visitors meet the edge.
# The lab never forwards packets from one to another; it rejects them, as a router without a route does.
BRIDGES = (*hypervisor.BRIDGES, hypervisor.NodeBridge("internet", IPv4Interface(edge.NETWORK)))
LOCAL_TABLE = 255  # of the addresses that are the machine's own (ip-route(8))
# The default route leads to this bridge without members, so that RULES can reject packets to the Internet. Without a
# route, the kernel reports “unreachable” at most once a second to each sender, and other connections wait.
NOWHERE = "nowhere"
# UDP sockets ignore “network unreachable” (icmp_err_convert, `fatal`), but not this message.
REFUSE = ("-j", "REJECT", "--reject-with", "icmp-admin-prohibited")
RULES = (
    ("iptables", "-A", "FORWARD", *REFUSE),
    ("iptables", "-A", "OUTPUT", "-o", NOWHERE, *REFUSE),
    # Guests and visitors reach neither the hosts of a cluster nor their BMCs.
    ("iptables", "-A", "INPUT", "!", "-i", "lo", "-d", str(MANAGEMENT_NETWORK), *REFUSE),
)
QUEUE_HANDLE = 1 << 16  # "1:" in tc(8)
NAME_SERVER = BRIDGES[0].address.ip  # the hypervisor's; for machines that declare no name server


def build() -> None:
    """Create the bridges and the rules in the current network namespace, which is not connected to the host's.

    Raises OSError, and CalledProcessError when iptables fails.
    """
    # Programs learn at once that the Internet is unreachable. If packets were dropped, connections would wait for 30 s
    # and DNS queries for 4 s, which WordPress sends while it renders a page.
    for rule in RULES:
        subprocess.run(rule, check=True, capture_output=True)
    settings = Path("/proc/sys/net/ipv4")
    (settings / "icmp_ratelimit").write_text("0")
    (settings / "ip_forward").write_text("1")
    # Packets within a bridge are not filtered; the file exists only with br_netfilter.
    hook = Path("/proc/sys/net/bridge/bridge-nf-call-iptables")
    if hook.exists():
        hook.write_text("0")
    with IPRoute() as links:
        loopback = links.link_lookup(ifname="lo")[0]
        links.link("set", index=loopback, state="up")
        # The lab accepts connections to every address of these networks, where cloudflared looks for the edge.
        for region in edge.TUNNEL_REGIONS.values():
            links.route("add", dst=str(region), oif=loopback, type="local", table=LOCAL_TABLE, scope="host")
        links.addr("add", index=loopback, address=wordpress_org.ADDRESS, prefixlen=32)
        for bridge in BRIDGES:
            index = _add_bridge(links, bridge.name, address=f"02:00:{bridge.address.ip.packed.hex(':')}")
            links.addr("add", index=index, address=str(bridge.address.ip), prefixlen=24)
        links.route("add", dst="0.0.0.0/0", oif=_add_bridge(links, NOWHERE))


def _add_bridge(links: IPRoute, name: str, **attributes: str) -> int:
    """Create a bridge; returns its index."""
    links.link("add", ifname=name, kind="bridge", **attributes)
    index: int = links.link_lookup(ifname=name)[0]
    links.link("set", index=index, state="up")
    return index


def create_visitors_namespace() -> int:
    """Create a network namespace that is connected to `internet` only; see `create_namespace`."""
    return create_namespace("visitors", "internet", edge.VISITORS_ADDRESS)


def create_namespace(link: str, bridge: str, address: str) -> int:
    """Create a network namespace with an address on `bridge`; it exists while the returned descriptor is open."""
    original = os.open(namespace.CURRENT_NETWORK, os.O_RDONLY)
    namespace.enter_new_network()
    created = os.open(namespace.CURRENT_NETWORK, os.O_RDONLY)
    namespace.join_network(original)
    with IPRoute() as links:
        links.link("add", ifname=link, kind="veth", peer={"ifname": "eth0", "net_ns_fd": created})
        index = links.link_lookup(ifname=link)[0]
        links.link("set", index=index, master=links.link_lookup(ifname=bridge)[0], state="up")
    namespace.join_network(created)
    with IPRoute() as links:
        index = links.link_lookup(ifname="eth0")[0]
        links.addr("add", index=index, address=address, prefixlen=24)
        for name in ("lo", "eth0"):
            links.link("set", index=links.link_lookup(ifname=name)[0], state="up")
    namespace.join_network(original)
    os.close(original)
    return created


def add_tap(name: str, bridge: str) -> None:
    """Create the host's interface for a virtual machine's NIC; raises OSError if there is no such bridge."""
    with IPRoute() as links:
        masters = links.link_lookup(ifname=bridge)
        if not masters:
            raise OSError(f"there is no bridge {bridge}")
        links.link("add", ifname=name, kind="tuntap", mode="tap")
        links.link("set", index=links.link_lookup(ifname=name)[0], master=masters[0], state="up")


def name_bridge(host: str | None, bridge: str) -> str:
    """The interface of a bridge of a cluster's host; None: of the single host."""
    return f"{host}-{bridge}" if host else bridge


def move_link(name: str, bridge: str) -> None:
    """Put the interface `name` on another bridge, if it exists; raises OSError if there is no such bridge."""
    with IPRoute() as links:
        masters = links.link_lookup(ifname=bridge)
        if not masters:
            raise OSError(f"there is no bridge {bridge}")
        for index in links.link_lookup(ifname=name):
            links.link("set", index=index, master=masters[0])
    # All bridges forget where they saw which address. QEMU tells them by announcing a guest that has moved.
    for flush in Path("/sys/class/net").glob("*/bridge/flush"):
        with suppress(FileNotFoundError):  # the bridge is already removed
            flush.write_text("1")


def remove_link(name: str) -> None:
    """Remove the interface `name`, if there is one."""
    with IPRoute() as links:
        for index in links.link_lookup(ifname=name):
            links.link("del", index=index)


def set_link(name: str, up: bool) -> bool:
    """Switch the interface `name` on or off; False if it does not exist."""
    with IPRoute() as links:
        indexes = links.link_lookup(ifname=name)
        if indexes:
            links.link("set", index=indexes[0], state="up" if up else "down")
        return bool(indexes)


def set_delivery(name: str, delivers: bool) -> None:
    """Deliver or drop all packets that leave by the interface `name`, if it exists; its link stays as it is.

    Raises OSError.
    """
    with IPRoute() as links:
        for index in links.link_lookup(ifname=name):
            try:
                if not delivers:
                    links.tc("replace", "pfifo", index, QUEUE_HANDLE, limit=0)
                elif any(queue["handle"] == QUEUE_HANDLE for queue in links.get_qdiscs(index)):
                    links.tc("del", "pfifo", index, QUEUE_HANDLE, limit=0)
            except NetlinkError as error:
                raise OSError(error.code, f"queue of {name}: {os.strerror(error.code)}") from error
