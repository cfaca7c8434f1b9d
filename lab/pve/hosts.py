"""The lab's hosts: one, or a cluster of three. Knows which of them run, and which the others take for online."""

import json
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass
from ipaddress import IPv4Network
from pathlib import Path
from typing import Literal

from common.atomic_file import write_json
from lab.pve.errors import PveError

NODE = "pve"  # the only host, or the first
NAMES = (NODE, "pve2", "pve3")
SINGLE_ADDRESS = "172.31.0.1"  # a single host is also the gateway of its guests
MANAGEMENT_NETWORK = IPv4Network("172.31.9.0/24")
HOSTS_FILE = "hosts.json"  # in the state folder; a lab without it has one host
MEMBERSHIP_DELAY_S = 5.0  # until corosync has noticed a loss and agreed on the new members
NO_QUORUM = "cluster not ready - no quorum?"


class Clock:
    """The time of the cluster's timers; tests replace it."""

    def now_s(self) -> float:
        """Seconds since any fixed moment."""
        return time.monotonic()

    def wait(self, duration_s: float) -> None:
        """Let the time pass that something takes on real hosts."""
        threading.Event().wait(duration_s)


@dataclass
class Host:
    """A host, with the addresses that it and its BMC have in a cluster. Times are the clock's; `cut_s` is the last."""

    name: str
    number: int
    address: str
    bmc_address: str
    power: Literal["on", "off", "booting"] = "on"
    cut_s: float = float("-inf")
    booted_s: float = float("-inf")

    @property
    def is_up(self) -> bool:
        """Whether Proxmox VE runs on it."""
        return self.power == "on"


def read_count(state: Path) -> int:
    """The number of hosts of the lab with this state folder."""
    file = state / HOSTS_FILE
    return int(json.loads(file.read_text())["hosts"]) if file.exists() else 1


def create_hosts(network: IPv4Network = MANAGEMENT_NETWORK) -> tuple[Host, ...]:
    """The three hosts of a cluster in this network."""
    return tuple(
        Host(name, number, str(network[10 + number]), str(network[20 + number]))
        for number, name in enumerate(NAMES, start=1)
    )


class Hosts:
    """The hosts that the lab has now. Their number is stored; their power is not: a new lab has all of them on."""

    def __init__(self, state: Path, clock: Clock | None = None, network: IPv4Network = MANAGEMENT_NETWORK) -> None:
        self.clock = clock or Clock()
        self._file = state / HOSTS_FILE
        self._all = create_hosts(network)
        self._count = read_count(state)

    def __iter__(self) -> Iterator[Host]:
        return iter(self._all[: self._count])

    def __len__(self) -> int:
        return self._count

    def __contains__(self, name: object) -> bool:
        return any(host.name == name for host in self)

    @property
    def is_cluster(self) -> bool:
        """Whether there are several hosts."""
        return self._count > 1

    def get(self, name: str) -> Host:
        """Find a host; raises PVE's error when there is none."""
        if name not in self:
            raise PveError(500, f"no such cluster node '{name}'")
        return self._all[NAMES.index(name)]

    def set_count(self, count: int) -> None:
        """Store the number of hosts. Those that leave are on when they join again."""
        write_json(self._file, {"hosts": count})
        self._count = count
        for host in self._all[count:]:
            host.power, host.cut_s = "on", float("-inf")

    def is_online(self, name: str) -> bool:
        """Whether the other hosts take it for a member: they notice a loss some seconds late."""
        host = self.get(name)
        return host.is_up or self.clock.now_s() < host.cut_s + MEMBERSHIP_DELAY_S

    @property
    def is_quorate(self) -> bool:
        """Whether most hosts are online."""
        return 2 * sum(self.is_online(host.name) for host in self) > self._count

    def check_quorum(self) -> None:
        """Raise PVE's error unless most hosts are online."""
        if not self.is_quorate:
            raise PveError(500, NO_QUORUM)

    def check_up(self, name: str) -> None:
        """Raise PVE's error for a host that does not answer."""
        if not self.get(name).is_up:
            raise PveError(595, "No route to host")
