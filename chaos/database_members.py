"""Follows the members of the database cluster for a drill, which asks every few seconds."""

from collections.abc import Mapping

from common.ndb_status import MANAGEMENT_PORT, read_node_states
from environments.model import Machine
from provisioning.actions.ndb import MemberState, NdbCluster

TIMEOUT_S = 1.0


class MemberWatch:
    """Repeats `NdbCluster.show` only after a change. Its SSH login takes CPU time that the target may need."""

    def __init__(self, ndb: NdbCluster) -> None:
        self._ndb = ndb
        self._known: tuple[list[dict[int, str]], Mapping[int, MemberState]] | None = None

    def read(self) -> Mapping[int, MemberState]:
        """The members' states by node id; raises ActionFailed.

        The first call only logs in: a single check needs no access to the management servers' port.
        """
        known = self._known
        seen = self._look() if known else []
        if known and any(seen) and seen == known[0]:
            return known[1]
        members = self._ndb.show()
        # After a change during the login, it is unknown to which states the members belong.
        self._known = (seen if any(seen) and seen == self._look() else [], members)
        return members

    def _look(self) -> list[dict[int, str]]:
        return [self._ask(server) for server in self._ndb.management]

    def _ask(self, server: Machine) -> dict[int, str]:
        host = str(self._ndb.environment.address(server))
        try:
            return read_node_states(host, MANAGEMENT_PORT, TIMEOUT_S, "NDB MGM API")
        except OSError:
            return {}
