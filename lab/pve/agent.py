"""Emulates QEMU's guest agent: the driver runs the commands, but only while the real agent in the guest responds."""

import shlex

from lab.pve import vmconfig
from lab.pve.driver import Driver, DriverError, Interface
from lab.pve.errors import PveError
from lab.pve.inventory import Inventory

AGENT_NOT_RUNNING = "QEMU guest agent is not running"


class GuestAgent:
    """Runs commands inside guests. Every method raises PveError if the guest has no working agent."""

    def __init__(self, driver: Driver, inventory: Inventory) -> None:
        self._driver = driver
        self._inventory = inventory

    def check(self, vmid: int) -> None:
        """Raise unless the agent is enabled and the guest runs."""
        machine = self._inventory.get(vmid)
        if not vmconfig.agent_enabled(machine.config):
            raise PveError(500, "No QEMU guest agent configured")
        state = self._driver.status(vmid).state
        if state == "stopped":
            raise PveError(500, f"VM {vmid} is not running")
        if state == "paused":
            raise PveError(500, AGENT_NOT_RUNNING)

    def ping(self, vmid: int) -> None:
        """Raise unless a command can be run in the guest."""
        self._run(vmid, ["true"])

    def interfaces(self, vmid: int) -> tuple[Interface, ...]:
        """The network interfaces as the guest sees them."""
        self.check(vmid)
        try:
            return self._driver.interfaces(vmid)
        except DriverError as error:
            raise PveError(500, AGENT_NOT_RUNNING) from error

    def host_name(self, vmid: int) -> str:
        """The guest's host name."""
        return self._run(vmid, ["hostname"]).strip()

    def _run(self, vmid: int, argv: list[str]) -> str:
        self.check(vmid)
        try:
            result = self._driver.execute(vmid, argv)
        except DriverError as error:
            raise PveError(500, AGENT_NOT_RUNNING) from error
        if result.exit_code:
            raise PveError(500, f"Agent error: {shlex.join(argv)} exited {result.exit_code}")
        return result.stdout.decode(errors="replace")
