"""Removes the page cache from its machines after it was removed from the file."""

from collections.abc import Sequence
from dataclasses import dataclass

from clients.kubernetes import Cluster
from common.parallel import in_parallel
from common.scripts import read_script
from environments.layout import NAMESPACE
from environments.roles import Role
from provisioning.actions.site import call_if_there
from provisioning.page_cache import layout
from provisioning.page_cache.address import SERVICE
from provisioning.target.survey import Survey

REMOVE_CACHE = read_script(
    __file__,
    "remove-cache.sh",
    *(layout.CONNECTOR_DROP_IN, layout.TUNNEL_LISTENER, layout.UNIT, layout.RESETS_UNIT, layout.MOUNT_UNIT),
    *(layout.CRAWLER_UNIT, layout.LOG_UNIT_FILE, layout.CRAWLER_TIMER_FILE),
    *(layout.RESETS_UNIT_FILE, layout.RESETS, layout.MOUNT_UNIT_FILE, layout.EMPTIED, layout.FILLED_CHECK),
    *(layout.RELOAD, layout.KEEPALIVED_DROP_IN, layout.CRAWLER_UNIT_FILE, layout.CRAWLER, layout.UNIT_FILE),
    layout.CONFIG,
)
# This script can also run again after an interruption.
REMOVE_RULES = f"""set -e
systemctl disable --quiet --now {layout.RULES_UNIT}
rm -f {layout.RULES} {layout.RULES_UNIT_FILE}
systemctl daemon-reload
"""


@dataclass(frozen=True)
class CachesRemoved:
    """Removes the caches, their Service and its firewall; run it when neither the VIP nor the tunnel leads there."""

    survey: Survey
    cluster: Cluster
    name: str = "page cache removed"

    def pending(self) -> Sequence[str]:
        """A line for each machine that has a part of it."""
        return [
            f"{machine.name}: remove the " + ("page cache" if machine.role is Role.TUNNEL else "cache's firewall")
            for machine in self.survey.list_with_page_cache()
        ]

    def apply(self) -> None:
        """Remove them; raises ActionFailed and ApiException."""
        machines, shell = self.survey.list_with_page_cache(), self.survey.shell
        caches = [machine for machine in machines if machine.role is Role.TUNNEL]
        in_parallel(caches, lambda machine: shell.check(machine, REMOVE_CACHE))
        call_if_there(self.cluster.core.delete_namespaced_service, SERVICE, NAMESPACE)
        in_parallel(machines, lambda machine: shell.check(machine, REMOVE_RULES))
