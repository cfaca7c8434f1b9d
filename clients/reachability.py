"""Whether a machine is up, without a login."""

import socket
import struct

from urllib3.util.connection import create_connection

from environments.model import Machine
from environments.site import SSH_PORT, SiteMachine


def is_responding(address: str, port: int = 22) -> bool:
    """Whether a host responds at `address`; a refused connection counts.

    From version 9.8 on, OpenSSH blocks an address after about 15 quick connections without a login (sshd_config(5),
    PerSourcePenalties). So on Linux, the probe ends the handshake with a reset in place of its last packet, like a
    health check of HAProxy, and the server gets no connection.
    """
    options: list[tuple[int, int, int | bytes]] = [(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))]
    if hasattr(socket, "TCP_QUICKACK"):
        options.append((socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0))
    try:
        create_connection((address, port), timeout=0.5, socket_options=options).close()
    except ConnectionRefusedError:
        return True
    except OSError:
        return False
    return True


def is_up(machine: Machine) -> bool:
    """Whether a machine accepts or refuses a connection."""
    port = machine.port if isinstance(machine, SiteMachine) else SSH_PORT
    return is_responding(str(next(iter(machine.addresses.values()))), port)
