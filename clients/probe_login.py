"""The SSH login of probes."""

from clients.ssh import Shell
from environments.model import Machine


def build_login(shell: Shell, machine: Machine) -> tuple[str, ...]:
    """The ssh command with options and the machine's address; ssh exits within seconds if the machine is down."""
    short_timeouts = {"ConnectTimeout": "2", "ServerAliveInterval": "1", "ServerAliveCountMax": "3"}
    # The default post-quantum key exchange takes 0.1 s on a busy machine, and nothing here is secret.
    options = shell.options(**short_timeouts, KexAlgorithms="^curve25519-sha256")
    return ("ssh", *options, str(shell.environment.address(machine)))
