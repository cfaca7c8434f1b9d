"""Removes the page cache from its machines after it was removed from the file."""

from collections.abc import Sequence
from dataclasses import dataclass

from kubernetes.client.exceptions import ApiException
from requests import codes

from clients.kubernetes import REQUEST_TIMEOUT_S, Cluster
from common.parallel import in_parallel
from environments.layout import NAMESPACE
from environments.roles import Role
from provisioning.page_cache import layout
from provisioning.page_cache.address import SERVICE
from provisioning.target.survey import Survey

# Both can run again after an interruption. The connector must not be bound to the cache when that stops; it keeps its
# connections to the cache for a few seconds after the tunnel's rules have changed.
REMOVE_CACHE = f"""set -e
rm -f {layout.CONNECTOR_DROP_IN}
systemctl daemon-reload
for _ in $(seq 30); do
    test -n "$(ss -Htn state established dst {layout.TUNNEL_LISTENER})" || break
    sleep 1
done
systemctl disable --quiet --now {layout.UNIT} keepalived || true
systemctl disable --quiet --now {layout.RESETS_UNIT} || true
rm -f {layout.RESETS_UNIT_FILE} {layout.RESETS}
systemctl stop {layout.MOUNT_UNIT} || true
rm -f {layout.MOUNT_UNIT_FILE} {layout.EMPTIED} {layout.FILLED_CHECK} {layout.RELOAD}
rm -f /etc/keepalived/keepalived.conf {layout.KEEPALIVED_DROP_IN} {layout.CRAWLER_UNIT_FILE} {layout.CRAWLER}
rm -rf {layout.UNIT_FILE} {layout.CONFIG} /var/lib/private/{layout.CRAWLER_UNIT} /var/lib/{layout.CRAWLER_UNIT}
! dpkg --status varnish > /dev/null 2>&1 || DEBIAN_FRONTEND=noninteractive apt-get purge --yes varnish
rm -f {layout.LOG_UNIT_FILE} {layout.CRAWLER_TIMER_FILE}
"""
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
        try:
            self.cluster.core.delete_namespaced_service(SERVICE, NAMESPACE, _request_timeout=REQUEST_TIMEOUT_S)
        except ApiException as error:
            if error.status != codes.not_found:
                raise
        in_parallel(machines, lambda machine: shell.check(machine, REMOVE_RULES))
