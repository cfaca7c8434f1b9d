"""Reads the operating systems of machines (their guests) with testinfra over SSH, from all machines in parallel."""

import json
import shlex
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from ipaddress import IPv4Interface
from typing import Any, TypeVar

import testinfra

from clients.ssh import Shell
from environments.model import Machine

Result = TypeVar("Result")


@dataclass(frozen=True)
class Guests:
    """Gives checks access to machines, as testinfra's host objects; each command on a host is a new SSH connection."""

    shell: Shell

    def host(self, machine: Machine) -> Any:
        """Testinfra's host for `machine`, as root.

        SSH connections are not shared: the process of a shared one would outlive the run.
        """
        return testinfra.get_host(
            f"ssh://{self.shell.environment.address(machine)}",
            ssh_extra_args=shlex.join(self.shell.options()),
            controlpersist=0,  # to testinfra: do not share connections (to OpenSSH it would mean: share them for ever)
            sudo=True,
        )

    def run_on_each(self, machines: Iterable[Machine], function: Callable[[Any], Result]) -> dict[str, Result]:
        """Call `function` with the host of each machine; returns the results by machine name, and raises its errors."""
        selected = tuple(machines)
        with ThreadPoolExecutor(max_workers=max(1, len(selected))) as pool:
            results = pool.map(lambda machine: function(self.host(machine)), selected)
            return dict(zip((machine.name for machine in selected), results, strict=True))


def read_addresses(host: Any) -> dict[str, set[IPv4Interface]]:
    """The global IPv4 addresses of a guest, by the MAC address of their network card in lower case."""
    by_mac: dict[str, set[IPv4Interface]] = {}
    for link in json.loads(host.check_output("ip -j address show")):
        for info in link.get("addr_info", []):
            if info.get("family") == "inet" and info.get("scope") == "global":
                interface = IPv4Interface(f"{info['local']}/{info['prefixlen']}")
                by_mac.setdefault(str(link.get("address", "")).lower(), set()).add(interface)
    return by_mac
