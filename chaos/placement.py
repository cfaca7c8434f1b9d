"""Gives each worker its replica back after a drill."""

from collections.abc import Callable

from clients.kubernetes import Cluster
from health.built import UNREACHABLE_ERRORS
from provisioning.actions.site import SiteRunning

MOVE_TIMEOUT_S = 180


def spread_replicas(cluster: Cluster, say: Callable[[str], None]) -> str:
    """Kubernetes moves the replica of a worker that is down for five minutes, or short of disk space, and never back.

    Returns what haproof has done about it, for the record. The verdict does not depend on this: an error is only shown.
    """
    action, done = SiteRunning(cluster, MOVE_TIMEOUT_S), ""
    try:
        if changes := action.pending():
            say(f"after the drill: {'; '.join(changes)}")
            done = f"the replicas did not spread again by themselves, so haproof stepped in: {'; '.join(changes)}"
            action.apply()
    except UNREACHABLE_ERRORS as error:
        say(f"a worker may be without a replica until the next build: {error}")
    return done
