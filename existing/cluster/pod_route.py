"""The way of a password to an existing site without HTTPS: the Kubernetes API forwards a port of the site's Pod."""

import socket
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path

import requests
from pydantic import BaseModel

from clients.kubeconfig import ClusterReader, ClusterUnreadable
from clients.private_route import NoRoute
from clients.wordpress import WordPressClient, is_confidential
from existing.cluster.objects import get_namespace, is_alive, is_ready, select_pods

USUAL_PORTS = (80, 8080)  # a Pod need not declare its ports
PROBE_TIMEOUT_S = 5
LOGIN_FORM = 'name="pwd"'


@dataclass(frozen=True)
class PodPort:
    """A route to one port of one Pod."""

    cluster: ClusterReader
    namespace: str
    pod: str
    port: int

    def connect(self) -> AbstractContextManager[socket.socket]:
        """Raises ClusterUnreadable."""
        return self.cluster.forward(self.namespace, self.pod, self.port)


class PodRoute(BaseModel, frozen=True, extra="forbid"):
    """To the first Pod of `workloads` that shows the login form of the site at `url`."""

    kubeconfig: Path
    context: str | None
    folder: Path
    workloads: tuple[str, ...]
    url: str

    @contextmanager
    def connect(self) -> Iterator[socket.socket]:
        """A connection for one request; raises NoRoute."""
        try:
            with self._find_port().connect() as connection:
                yield connection
        except ClusterUnreadable as error:
            raise NoRoute(
                f"site.password is sent only through the Kubernetes API, since site.url has no HTTPS: {error}"
            ) from error

    def _find_port(self) -> PodPort:
        cluster = ClusterReader(self.kubeconfig, self.context, self.folder)
        if not is_confidential(cluster.server):
            raise ClusterUnreadable(f"the API at {cluster.server} has none either")
        pods = [pod for pod in cluster.list_all("pods") if is_alive(pod) and is_ready(pod)]
        for pod in (pod for workload in self.workloads for pod in select_pods(workload, pods)):
            declared = [port["containerPort"] for one in pod["spec"]["containers"] for port in one.get("ports") or ()]
            for number in dict.fromkeys([*declared, *USUAL_PORTS]):
                port = PodPort(cluster, get_namespace(pod), pod["metadata"]["name"], number)
                if self._shows_login(port):
                    return port
        raise ClusterUnreadable(f"no Ready Pod of {', '.join(self.workloads)} shows {self.url}/wp-login.php")

    def _shows_login(self, port: PodPort) -> bool:
        """Raises ClusterUnreadable if the API refuses to forward ports."""
        visitor = WordPressClient(self.url, route=port).privately()
        try:
            return LOGIN_FORM in visitor.request("GET", "/wp-login.php", timeout_s=PROBE_TIMEOUT_S).text
        except requests.RequestException as error:
            if isinstance(cause := error.__cause__, ClusterUnreadable) and cause.status == requests.codes.forbidden:
                raise cause from None
            return False
