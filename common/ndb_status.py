"""Asks a management server of NDB for the states of nodes, with `get status` of the MGM API's protocol."""

import re
import socket

MANAGEMENT_PORT = 1186
_STATUS = re.compile(r"^node\.(\d+)\.status: (\w+)$", re.MULTILINE)


def read_node_states(host: str, port: int, timeout_s: float, types: str) -> dict[int, str]:
    """States such as STARTED or NO_CONTACT by node id; `types` has some of `NDB MGM API`. Raises OSError."""
    with socket.create_connection((host, port), timeout_s) as connection:
        connection.sendall(f"get status\ntypes: {types}\n\n".encode())
        reply = b""
        while not reply.endswith(b"\n\n"):
            if not (part := connection.recv(65536)):
                raise OSError("the management server closed the connection")
            reply += part
    return {int(number): state for number, state in _STATUS.findall(reply.decode(errors="replace"))}
