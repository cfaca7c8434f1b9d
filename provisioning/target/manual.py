"""Commands for manual repairs: on a machine, on the hypervisor, or to restart the hypervisor's API."""

import re
from pathlib import Path
from urllib.parse import urlsplit

from common.command import spell
from common.folders import abbreviate_home
from common.provider_interface import import_provider
from environments.model import Environment, Machine

# A provider whose machines need other commands has its own MANUAL_COMMANDS.
MANUAL_COMMANDS = {
    "machine": "ssh -i {key} {user}@{address} sudo {command}",
    "hypervisor": "ssh root@{host} {command}",
    "api": "ssh root@{host} systemctl restart pveproxy pvedaemon",
}


def on_machine(environment: Environment, machine: Machine, command: str) -> str:
    """The command line that runs `command` as root on `machine`."""
    return _read_commands(environment)["machine"].format(
        key=abbreviate_home(environment.ssh.private_key.path or Path()),
        user=environment.ssh.user,
        address=environment.address(machine),
        machine=machine.name,
        command=command,
    )


def on_database(environment: Environment, machine: Machine, statement: str, schema: str = "") -> str:
    """The command line that runs SQL as root on an SQL node. It is piped, because SSH would drop its quotes."""
    use = f"USE `{schema}`; " if schema else ""
    text = re.sub(r'([$`"\\])', r"\\\1", f"{use}{statement}")
    return f'echo "{text}" | {on_machine(environment, machine, "mysql")}'


def on_hypervisor(environment: Environment, command: str, node: str = "") -> str:
    """The command line that runs `command` as root on the hypervisor; of several, on `node`."""
    return _read_commands(environment)["hypervisor"].format(host=host(environment, node), command=command)


def restart_api(environment: Environment) -> str:
    """The command line that restarts the hypervisor's API."""
    return _read_commands(environment)["api"].format(host=host(environment))


def host(environment: Environment, node: str = "") -> str:
    """The host in the URL of the hypervisor's API; of several, in that of `node`."""
    hypervisor = environment.hypervisor
    return str(urlsplit(str(hypervisor.hosts.get(node, hypervisor).api_url)).hostname)


def _read_commands(environment: Environment) -> dict[str, str]:
    package = environment.hypervisor.provider
    commands: dict[str, str] = import_provider(package).MANUAL_COMMANDS if package else MANUAL_COMMANDS
    return {place: spell(command) for place, command in commands.items()}
