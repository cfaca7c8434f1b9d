"""Finds the machine that has a virtual address now: in this computer's ARP table, both have one MAC address."""

import socket
from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from clients.reachability import is_responding
from common import background
from environments.site import SiteMachine

TABLE = Path("/proc/thread-self/net/arp")
COMPLETE = 0x2  # ATF_COM


def find_holders(hosts: Collection[str], machines: Sequence[SiteMachine]) -> dict[str, str]:
    """The machine of each name or address that has one. It is found only from the same network, after a connection."""
    addresses = {}
    for host in hosts:
        with suppress(OSError, UnicodeError):
            addresses[host] = socket.gethostbyname(host)
    if not _read_table().keys() & addresses.values():
        return {}
    places = {str(address): machine for machine in machines for address in machine.addresses.values()}
    background.gather({one: partial(is_responding, one, machine.port) for one, machine in places.items()}, None, False)
    table, holders = _read_table(), {}
    for host, address in addresses.items():
        names = [machine.name for one, machine in places.items() if one in table and table[one] == table.get(address)]
        if len(names) == 1:  # a router with proxy ARP answers for all
            holders[host] = names[0]
    return holders


def _read_table() -> dict[str, str]:
    rows = map(str.split, TABLE.read_text().splitlines()[1:]) if TABLE.exists() else ()
    return {address: mac for address, _, flags, mac, *_ in rows if int(flags, 16) & COMPLETE}
