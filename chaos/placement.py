"""Gives each worker its replica back after a drill."""

from collections.abc import Callable

from chaos.state import UNREACHABLE_ERRORS
from provisioning.actions.site import SiteRunning
from provisioning.clients.kubernetes import Cluster

MOVE_TIMEOUT_S = 180


def spread_replicas(cluster: Cluster, say: Callable[[str], None]) -> None:
    """Kubernetes moves the replica of a worker that is down for five minutes, or short of disk space, and never back.

    The drill's result does not depend on this, so an error is only shown.
    """
    action = SiteRunning(cluster, MOVE_TIMEOUT_S)
    try:
        if changes := action.pending():
            say(f"after the drill: {'; '.join(changes)}")
            action.apply()
    except UNREACHABLE_ERRORS as error:
        say(f"a worker may be without a replica until the next build: {error}")
