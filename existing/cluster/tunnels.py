"""Clients of tunnels. They connect outwards, so that no Service or route shows them."""

import re
from dataclasses import dataclass

from clients.kubeconfig import Item
from existing.cluster.objects import ClusterObjects, has_image, list_arguments, once_per_cluster, remove_port

TUNNELS = "cloudflared|newt|frpc|ngrok|inlets(-pro)?|rathole"
HOSTNAME = re.compile(r"""hostname\W+?([\w*][\w.*-]*)(?:(?!hostname).)*?service\W+(https?://[\w.:-]+)""", re.DOTALL)


@dataclass(frozen=True)
class Tunnel:
    """`origins` has the host behind each public host of its settings. One that `is_remote` gets them from its provider.

    `is_certain` unless only the name of its workload suggests a tunnel.
    """

    owner: str
    origins: dict[str, str]
    is_remote: bool
    is_certain: bool


@once_per_cluster
def list_tunnels(objects: ClusterObjects) -> list[Tunnel]:
    """Of all namespaces."""
    tunnels = []
    for owner, (pod, *_) in objects.groups.items():
        is_certain = has_image(pod, TUNNELS) or any(map(_runs_cloudflared, pod["spec"]["containers"]))
        if is_certain or re.search(rf"\b({TUNNELS}|tunnel)\b", owner.rpartition("/")[2]):
            settings = objects.read_settings(pod)
            origins = {host: remove_port(url) for host, url in HOSTNAME.findall(settings)}
            is_remote = not re.search(r"service: *.?http|--url|proxy-dns", settings)
            tunnels.append(Tunnel(owner, origins, is_remote, is_certain))
    return tunnels


def _runs_cloudflared(container: Item) -> bool:
    variables = {one["name"] for one in container.get("env", [])}
    return "TUNNEL_TOKEN" in variables or {"tunnel", "run"} <= {*list_arguments(container)}
