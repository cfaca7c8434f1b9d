"""Lets actions of a build work on a `PluginSite`, as if its servers and files were on the machines of a target."""

import shlex
import subprocess
from collections.abc import Sequence

from clients.ssh import CommandResult, Shell
from environments.load import find_environment, load_environment
from environments.roles import Role
from provisioning.actions.indexes import IndexesAdded
from provisioning.actions.sql_node import Database
from tests.support.live_ndb import LiveNdb, create_command
from tests.support.live_plugins import PluginSite


class LocalShell(Shell):
    """Runs scripts on this computer. On an SQL node's machine, `mysql` reaches the server in `servers`."""

    def __init__(self, servers: dict[str, LiveNdb]) -> None:
        self.servers = servers

    def run(self, machine, script: str, *, stdin: str = "", timeout_s: float = 300) -> CommandResult:
        if "SELECT @@hostname" in script:  # at the site's address for the database, which the first one has
            return CommandResult(0, next(iter(self.servers)), "")
        if server := self.servers.get(machine.name):
            script = f'mysql() {{ {shlex.join([*create_command("mysql"), "-S", str(server.socket)])} "$@"; }}\n{script}'
        done = subprocess.run(
            ["sh", "-c", script], input=stdin, capture_output=True, text=True, errors="replace", check=False
        )
        return CommandResult(done.returncode, done.stdout, done.stderr)


def create_index_action(site: PluginSite, other_servers: Sequence[LiveNdb] = ()) -> IndexesAdded:
    environment = load_environment(find_environment("ha" if other_servers else "lab"))
    environment = environment.model_copy(
        update={
            "wordpress": environment.wordpress.model_copy(update={"database": site.database}),
            "nfs": environment.nfs.model_copy(update={"export": str(site.root)}),
        }
    )
    names = (machine.name for machine in environment.with_role(Role.NDB_SQL))
    shell = LocalShell(dict(zip(names, [site.cluster, *other_servers], strict=True)))
    return IndexesAdded(Database(environment, shell), lambda: environment.machines)
