"""Controls cloudflared, the connector of the tunnel, on its machine."""

import hashlib
from dataclasses import dataclass

from clients.ssh import Shell
from environments.model import Machine

UNIT = "cloudflared"
TOKEN_FILE = "/etc/cloudflared/environment"
EDGE_PORT = 7844  # where Cloudflare accepts connections of tunnels


@dataclass(frozen=True)
class Connector:
    """cloudflared on one machine. Methods raise Unreachable if the machine does not respond."""

    shell: Shell
    machine: Machine

    def has_token(self, token: str) -> bool:
        """Whether the machine has this token. Only a hash of its file is read."""
        output = self.shell.run(self.machine, f"sha256sum {TOKEN_FILE}").stdout
        return output.partition(" ")[0] == hashlib.sha256(render_token_file(token).encode()).hexdigest()

    def is_running(self) -> bool:
        """Whether the unit is active, and enabled for the next boot."""
        script = f"systemctl is-active --quiet {UNIT} && systemctl is-enabled --quiet {UNIT}"
        return self.shell.run(self.machine, script).exit_code == 0

    def is_connected(self) -> bool:
        """Whether there is a connection to Cloudflare."""
        script = f"ss -Htn state established dport = :{EDGE_PORT}"
        return bool(self.shell.run(self.machine, script).stdout.strip())

    def start(self, token: str) -> None:
        """Store the token and restart the unit; raises ActionFailed."""
        script = (
            f"umask 077 && cat > {TOKEN_FILE}.new && mv {TOKEN_FILE}.new {TOKEN_FILE} && "
            f"systemctl enable --quiet {UNIT} && systemctl restart {UNIT}"
        )
        self.shell.check(self.machine, script, stdin=render_token_file(token))

    def read_log(self) -> str:
        """The last lines of the unit's journal."""
        return self.shell.run(self.machine, f"journalctl -u {UNIT} -n 5 --no-pager -o cat").stdout


def render_token_file(token: str) -> str:
    """The content of `TOKEN_FILE`, which systemd reads as environment variables."""
    return f"TUNNEL_TOKEN={token}\n"
