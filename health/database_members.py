"""Follows the members of the database cluster for a drill, which polls every few seconds."""

from collections.abc import Mapping
from dataclasses import replace
from functools import cached_property

from clients.probe_login import build_login
from common.ndb_status import StatusChannel
from provisioning.actions.ndb import MemberState, NdbCluster, has_joined
from provisioning.actions.sql_node import Database

TIMEOUT_S = 1.0
# The data nodes form a ring for their heartbeats. A node that was excluded is no other node's neighbour.
NEIGHBOURS_SQL = "SELECT left_node FROM ndbinfo.membership"


class MemberWatch:
    """Repeats `NdbCluster.show` only after a change. Each SSH login takes CPU time that the target may need."""

    def __init__(self, ndb: NdbCluster) -> None:
        self._ndb = ndb
        self._known: tuple[list[dict[int, str]], Mapping[int, MemberState]] | None = None

    def read(self) -> Mapping[int, MemberState]:
        """The members' states by node id; raises ActionFailed.

        The first call only logs in: a single check needs no persistent sessions.
        """
        known = self._known
        seen = self._look() if known else []
        if known and any(seen) and seen == known[0]:
            return known[1]
        members = self._ndb.show()
        # After a change during the login, it is unknown to which states the members belong.
        self._known = (seen if any(seen) and seen == self._look() else [], members)
        return members

    @cached_property
    def _channels(self) -> list[StatusChannel]:
        return [StatusChannel(build_login(self._ndb.shell, server)) for server in self._ndb.management]

    def _look(self) -> list[dict[int, str]]:
        return [self._ask(channel) for channel in self._channels]

    @staticmethod
    def _ask(channel: StatusChannel) -> dict[int, str]:
        try:
            return channel.read_node_states(TIMEOUT_S, "NDB MGM API")
        except OSError:
            return {}


class ReturnWatch:
    """Counts a data node that was absent as joined only when the other data nodes have accepted it.

    A node that was excluded while it hung does not know that yet. The node reconnects to the management server, which
    reports the node as started for some seconds, until the node shuts down.
    """

    def __init__(self, ndb: NdbCluster) -> None:
        self._ndb = ndb
        self._absent: set[int] = set()

    def correct(self, members: Mapping[int, MemberState]) -> Mapping[int, MemberState]:
        """Return `members` with unaccepted nodes as starting; raises ActionFailed. Logs in only during a rejoin."""
        ids = {self._ndb.node_id(machine, members) for machine in self._ndb.data}
        missing = {id_ for id_ in ids if not has_joined(members, id_)}
        self._absent |= missing
        servers = [one for one in self._ndb.sql if has_joined(members, self._ndb.node_id(one, members))]
        if missing or not self._absent or len(ids) == 1 or not servers:
            return members
        rows = Database(self._ndb.environment, self._ndb.shell, servers[0]).query(NEIGHBOURS_SQL)
        if {int(neighbour) for (neighbour,) in rows} == ids:
            self._absent.clear()
        return {id_: replace(state, starting=True) if id_ in self._absent else state for id_, state in members.items()}
