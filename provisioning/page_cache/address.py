"""Leads visitors to the page caches and these to the replicas, or visitors back to MetalLB."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import requests

from clients.kubernetes import Cluster
from clients.wordpress import WordPressClient
from common.errors import ActionFailed
from common.parallel import in_parallel
from common.poll import DeadlineExceeded, NotYet, poll
from environments.layout import LABELS, NAME, NAMESPACE, PROBE_PATH
from environments.model import Environment, Machine
from environments.roles import Role
from provisioning.action import Interruption
from provisioning.actions.addons import retry_until_done
from provisioning.actions.site import call_if_there, create_manifests
from provisioning.page_cache.layout import HAS_ADDRESS, NODE_PORT, TUNNEL_LISTENER
from provisioning.target.survey import Survey

SERVICE = "wordpress-cache"
READY_TIMEOUT_S = 60
# Open connections end when the address moves, and for a moment two machines answer for it.
MOVE_EFFECT, MOVE_S = "some requests from inside fail", 5
HAS_KEEPALIVED = f"test -e {HAS_ADDRESS}"
# Prints the status of a request for a PHP file, which the cache passes to a replica.
REQUEST_REPLICA = (
    f"bash -c 'exec 3<>/dev/tcp/{TUNNEL_LISTENER.replace(':', '/')} && "
    f'printf "GET {PROBE_PATH} HTTP/1.0\\r\\n\\r\\n" >&3 && read -r -t 10 _ status _ <&3 && echo $status\''
)


def create_service() -> dict[str, Any]:
    """The Service whose port on each worker leads to that worker's replicas only: the cache chooses the worker."""
    return {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": SERVICE, "namespace": NAMESPACE, "labels": {"app": SERVICE}},
        "spec": {
            "type": "NodePort",
            "selector": LABELS,
            "ports": [{"name": "http", "port": 80, "targetPort": 80, "nodePort": NODE_PORT, "protocol": "TCP"}],
            "externalTrafficPolicy": "Local",
            "sessionAffinity": "None",
            "publishNotReadyAddresses": False,
        },
    }


def read_site_service(cluster: Cluster) -> Any:
    """The site's Service; None if there is none yet. Raises ApiException."""
    return call_if_there(cluster.core.read_namespaced_service, NAME, NAMESPACE)


def move_service(cluster: Cluster) -> None:
    """Let MetalLB announce the declared address, if the site has a Service; raises ActionFailed."""
    if read_site_service(cluster) is None:
        return
    documents = [document for document in create_manifests(cluster.environment, "") if document["kind"] == "Service"]
    retry_until_done("the site's Service accepted", lambda: cluster.apply(documents))
    address = str(cluster.environment.service_address)

    def is_assigned() -> bool:
        return address in [ingress.ip for ingress in read_site_service(cluster).status.load_balancer.ingress or ()]

    poll(f"MetalLB assigns {address}", is_assigned, timeout_s=READY_TIMEOUT_S, interval_s=0.2)


@dataclass(frozen=True)
class CacheServiceDeclared:
    """Applies the Service through which the caches reach replicas."""

    cluster: Cluster
    name: str = "replicas open to the caches"

    def pending(self) -> Sequence[str]:
        """One line if it differs."""
        return self.cluster.differing([create_service()]) if self.cluster.exists() else [f"apply Service {SERVICE}"]

    def list_manual_settings(self) -> Sequence[str]:
        """Settings that the build does not declare."""
        return self.cluster.list_manual_settings([create_service()]) if self.cluster.exists() else []

    def apply(self) -> None:
        """Apply it; raises ActionFailed."""
        retry_until_done("the caches' Service accepted", lambda: self.cluster.apply([create_service()]))


@dataclass(frozen=True)
class AddressAtCaches:
    """Lets tunnel machines have the VIP. MetalLB gives it up only when one of them has it, so it always leads on."""

    survey: Survey
    cluster: Cluster
    name: str = "virtual address at the caches"

    @property
    def _environment(self) -> Environment:
        return self.survey.environment

    def _list_waiting(self) -> list[Machine]:
        running, shell = self.survey.running(), self.survey.shell
        machines = self._environment.cache_machines
        return [
            machine for machine in machines if machine not in running or shell.run(machine, HAS_KEEPALIVED).exit_code
        ]

    def _is_at_metallb(self) -> bool:
        service = read_site_service(self.cluster) if self.cluster.exists() else None
        return service is not None and service.spec.load_balancer_ip == str(self._environment.wordpress.vip)

    def pending(self) -> Sequence[str]:
        """A line for each machine that cannot have the address yet, and one if MetalLB has it."""
        vip = self._environment.wordpress.vip
        lines = [f"let {machine.name} have {vip}" for machine in self._list_waiting()]
        if self._is_at_metallb():
            step = f"move {vip} from MetalLB to the caches, and MetalLB to {self._environment.service_address}"
            lines.append(Interruption(step, MOVE_EFFECT, MOVE_S))
        return lines

    def apply(self) -> None:
        """Start keepalived, then move MetalLB; raises ActionFailed if a cache cannot serve a site that works."""
        shell, machines, vip = self.survey.shell, self._environment.cache_machines, self._environment.wordpress.vip
        if self._is_at_metallb() and self._site_works():
            in_parallel(machines, self._await_replica)
        in_parallel(
            machines, lambda machine: shell.check(machine, f"touch {HAS_ADDRESS} && systemctl start keepalived")
        )

        def has_owner() -> bool:
            return any(shell.check(machine, f"ip -o -4 address show to {vip}").strip() for machine in machines)

        poll(f"a tunnel machine has {vip}", has_owner, timeout_s=READY_TIMEOUT_S, interval_s=0.2)
        move_service(self.cluster)

    def _site_works(self) -> bool:
        with suppress(requests.RequestException):
            return WordPressClient(f"http://{self._environment.wordpress.vip}", "").request("GET", PROBE_PATH).ok
        return False

    def _await_replica(self, machine: Machine) -> None:
        def responds() -> bool:
            if (status := self.survey.shell.run(machine, REQUEST_REPLICA).stdout.strip()) != "200":
                raise NotYet(f"HTTP {status}" if status else "no response")
            return True

        try:
            poll("the cache reaches a replica", responds, timeout_s=READY_TIMEOUT_S, interval_s=1)
        except DeadlineExceeded as error:
            reason = f"{error}; it must reach port {NODE_PORT} of the workers. MetalLB keeps the site's address"
            raise ActionFailed(reason, machine=machine.name) from error


@dataclass(frozen=True)
class AddressAtMetalLb:
    """Gives the VIP back to MetalLB after the cache was removed from the file."""

    survey: Survey
    cluster: Cluster
    name: str = "virtual address at MetalLB"

    def _list_owners(self) -> list[Machine]:
        machines = [machine for machine in self.survey.list_with_page_cache() if machine.role is Role.TUNNEL]
        return [machine for machine in machines if not self.survey.shell.run(machine, HAS_KEEPALIVED).exit_code]

    def pending(self) -> Sequence[str]:
        """One line if a tunnel machine can still have it."""
        step = f"move {self.survey.environment.wordpress.vip} from the caches to MetalLB"
        return [Interruption(step, MOVE_EFFECT, MOVE_S)] if self._list_owners() else []

    def apply(self) -> None:
        """Move MetalLB, and stop keepalived while MetalLB still repeats its announcement; raises ActionFailed."""
        owners = self._list_owners()
        move_service(self.cluster)
        script = f"systemctl stop keepalived && rm {HAS_ADDRESS}"
        in_parallel(owners, lambda machine: self.survey.shell.check(machine, script))
