"""Waits until NDB has a build's writes on disk: it confirms a commit from memory."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

from common.errors import ActionFailed
from common.poll import NotYet
from provisioning.action import Action
from provisioning.actions.addons import retry_until_done
from provisioning.actions.sql_node import Database
from provisioning.durability.clock import is_saved

TIMEOUT_S = 120
READ = (
    "SHOW GLOBAL STATUS WHERE Variable_name IN ('Ndb_last_commit_epoch_server', 'Ndb_connect_count'); "
    "SHOW ENGINE NDB STATUS"
)


@dataclass(frozen=True)
class Epochs:
    """What an SQL node knows: the epoch of its last commit, and the newest one.

    `connections` rises when the whole cluster restarts, after which NDB uses the numbers of lost epochs again.
    """

    committed: int
    newest: int
    connections: int


def read_epochs(node: Database) -> Epochs:
    """Raises ActionFailed."""
    output = "\n".join("=".join(row) for row in node.query(READ))
    values = {name: int(value) for name, value in re.findall(r"(\w+)=(\d+)\b", output)}
    try:
        return Epochs(values["Ndb_last_commit_epoch_server"], values["latest_epoch"], values["Ndb_connect_count"])
    except KeyError as error:
        raise ActionFailed(f"the SQL node does not report {error}", machine=node.machine.name) from error


def require_saved(node: Database, first: Epochs) -> None:
    """Raises NotYet until the commit that was the last one at `first` is on disk, and ActionFailed if it is lost."""
    now = read_epochs(node)
    if now.connections != first.connections:
        raise ActionFailed("the database has restarted, and may have lost this change", machine=node.machine.name)
    if not is_saved(first.committed, now.newest):
        raise NotYet("NDB has not saved its checkpoint")


def await_saved(database: Database) -> None:
    """Wait until all that was committed through any SQL node is on the data nodes' disks; raises ActionFailed."""
    for node, first in [(node, read_epochs(node)) for node in database.nodes]:
        if not is_saved(first.committed, first.newest):
            attempt = partial(require_saved, node, first)
            retry_until_done("the database's changes on disk", attempt, TIMEOUT_S, machine=node.machine.name)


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
