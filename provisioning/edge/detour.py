"""Keeps the public host up while the site's VIP changes."""

from collections.abc import Sequence
from dataclasses import dataclass

from clients.cloudflare import Account, IngressRule
from clients.kubernetes import Cluster
from environments.roles import Role
from provisioning.page_cache.address import read_site_service


@dataclass(frozen=True)
class TunnelDetoured:
    """Routes the tunnel to a worker while the VIP changes; `TunnelDeclared` routes it back."""

    account: Account
    cluster: Cluster
    name: str = "public host during the change"

    def _rules(self) -> list[IngressRule]:
        """The tunnel's new rules, with a worker instead of the old VIP; empty if the VIP does not change."""
        environment = self.cluster.environment
        tunnel = self.account.tunnel() if self.cluster.exists() else None
        if tunnel is None or (service := read_site_service(self.cluster)) is None:
            return []
        old_vip, rules = service.spec.load_balancer_ip, self.account.ingress(tunnel)
        if old_vip == str(environment.service_address) or all(rule.service != f"http://{old_vip}" for rule in rules):
            return []
        worker = environment.address(environment.with_role(Role.WORKER)[0])
        worker_url = f"http://{worker}:{service.spec.ports[0].node_port}"
        return [rule._replace(service=worker_url) if rule.service == f"http://{old_vip}" else rule for rule in rules]

    def pending(self) -> Sequence[str]:
        """One line if the VIP is about to change."""
        vip = self.cluster.environment.service_address
        return [f"route the public host to a worker until MetalLB's address is {vip}"] if self._rules() else []

    def apply(self) -> None:
        """Change the tunnel's rules; raises ActionFailed."""
        rules, tunnel = self._rules(), self.account.tunnel()
        if rules and tunnel:
            self.account.set_ingress(tunnel, rules)
