"""Waits until NDB has a build's writes on disk: it confirms a commit from memory."""

import re
from collections.abc import Sequence
from dataclasses import dataclass

from common.poll import NotYet
from provisioning.action import Action, ActionFailed
from provisioning.actions.addons import retry_until_done
from provisioning.actions.sql_node import Database

TIMEOUT_S = 120
READ = (
    "SHOW GLOBAL STATUS WHERE Variable_name IN ('Ndb_last_commit_epoch_server', 'Ndb_connect_count'); "
    "SHOW ENGINE NDB STATUS"
)


@dataclass(frozen=True)
class Checkpoints:
    """What an SQL node knows: the global checkpoint of its last commit, and the newest one that has begun.

    `connections` rises when the whole cluster restarts, after which NDB uses the numbers of lost checkpoints again.
    """

    committed: int
    begun: int
    connections: int


def read_checkpoints(node: Database) -> Checkpoints:
    """Raises ActionFailed."""
    output = "\n".join("=".join(row) for row in node.query(READ))
    values = {name: int(value) for name, value in re.findall(r"(\w+)=(\d+)\b", output)}
    try:
        # The upper half of an epoch is the number of its checkpoint.
        committed, begun = values["Ndb_last_commit_epoch_server"] >> 32, values["latest_epoch"] >> 32
        return Checkpoints(committed, begun, values["Ndb_connect_count"])
    except KeyError as error:
        raise ActionFailed(f"the SQL node does not report {error}", machine=node.machine.name) from error


def await_saved(database: Database) -> None:
    """Wait until all that was committed through any SQL node is on the data nodes' disks; raises ActionFailed.

    NDB begins the checkpoint n + 2 only after it has saved the checkpoint n (`Dbdih::startGcpLab`).
    """
    for node, first in [(node, read_checkpoints(node)) for node in database.nodes]:

        def require_saved(node: Database = node, first: Checkpoints = first) -> None:
            now = read_checkpoints(node)
            if now.connections != first.connections:
                raise ActionFailed(
                    "the database has restarted, and may have lost this change", machine=node.machine.name
                )
            if now.begun < first.committed + 2:
                raise NotYet(f"NDB has not saved its checkpoint {first.committed}")

        if first.begun < first.committed + 2:
            retry_until_done("the database's changes on disk", require_saved, TIMEOUT_S, machine=node.machine.name)


@dataclass(frozen=True)
class Saved:
    """An action that writes to the database, and is done only when these writes are on disk."""

    action: Action
    database: Database

    @property
    def name(self) -> str:
        """That of the action."""
        return self.action.name

    def pending(self) -> Sequence[str]:
        """Those of the action."""
        return self.action.pending()

    def apply(self) -> None:
        """Raises ActionFailed."""
        self.action.apply()
        await_saved(self.database)
