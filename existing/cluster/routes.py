"""Ingresses, HTTPRoutes and Traefik's IngressRoutes, and the Pods that carry them out."""

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import partial

from clients.kubeconfig import Item
from common.grouping import group_pairs
from existing.cluster.objects import (
    ClusterObjects,
    get_annotations,
    get_name,
    get_namespace,
    get_owner,
    has_image,
    list_balanced_addresses,
    mentions,
    once_per_cluster,
    remove_port,
)

NETWORKING, GATEWAYS = "networking.k8s.io/v1", "gateway.networking.k8s.io/v1"
GATEWAY_LABELS = ("gateway.networking.k8s.io/gateway-name", "gateway.envoyproxy.io/owning-gateway-name")
TRAEFIK = ("traefik.io/v1alpha1", "traefik.containo.us/v1alpha1")
# By a word in the name of a class or of its controller: the images that requests pass.
CONTROLLERS = {
    "nginx": r"ingress-nginx/controller(-chroot)?|nginx-ingress(-controller)?|ingress-nginx(-controller)?",
    "traefik": "traefik",
    "haproxy": "haproxy-ingress|haproxytech/kubernetes-ingress",
    "contour": "envoy",
    "kong": "kong(-gateway)?",
    "apisix": "apisix",
    "caddy": "caddy/ingress",
    "cilium": "cilium",
    "pomerium": "pomerium/ingress-controller",
}


@dataclass(frozen=True)
class WebRoute:
    """Sends requests for `hosts` and below `path` to `services`. An empty host stands for any.

    `find_pods` returns none if haproof does not know its controller. `list_guards` returns the hosts that the
    controller asks about each request, such as a login provider.
    """

    name: str
    hosts: list[str]
    services: set[str]
    find_pods: Callable[[], list[Item]]
    path: str = "/"
    is_encrypted: bool = False
    list_guards: Callable[[], list[str]] = list

    def rank(self, host: str, path: str) -> tuple[int, int] | None:
        """Of all routes that take a request, the greatest gets it; None if this one does not take it."""
        ranks = [2 if one == host else 1 if one else 0 for one in self.hosts or [""] if fnmatchcase(host, one or "*")]
        is_below = f"{path.rstrip('/')}/".startswith(f"{self.path.rstrip('/')}/")
        return (max(ranks), len(self.path)) if ranks and is_below else None


@once_per_cluster
def list_routes(objects: ClusterObjects) -> Sequence[WebRoute]:
    """Of all namespaces."""
    return [*_list_ingresses(objects), *_list_http_routes(objects), *_list_traefik_routes(objects)]


@once_per_cluster
def index_routes(objects: ClusterObjects) -> dict[str, list[WebRoute]]:
    """By each of their hosts and of their Services."""
    return group_pairs((key, route) for route in list_routes(objects) for key in (*route.hosts, *route.services))


def list_controllers(objects: ClusterObjects) -> set[str]:
    """The workloads that carry out routes."""
    return {get_owner(pods[0]) for route in list_routes(objects) if (pods := route.find_pods())}


@once_per_cluster
def list_published_workloads(objects: ClusterObjects) -> set[str]:
    """Those that a route leads to, and the controllers."""
    backends = [objects.list_backends(service) for route in list_routes(objects) for service in route.services]
    return {get_owner(pods[0]) for pods in backends if pods} | list_controllers(objects)


def _name_services(route: Item, references: list[Item]) -> set[str]:
    return {f"{one.get('namespace') or get_namespace(route)}/{one['name']}" for one in references if one.get("name")}


def _cut_path(path: str | None) -> str:
    """Before the first character of a pattern."""
    return re.split(r"[(*$\[?{]|\.[*+]", (path or "/").lstrip("^"))[0] or "/"


def _list_ingresses(objects: ClusterObjects) -> Iterator[WebRoute]:
    for item in objects.list_optional(NETWORKING, "ingresses"):
        spec, find = item["spec"], partial(_find_ingress_pods, objects, item)
        default = [{"backend": spec["defaultBackend"]}] if spec.get("defaultBackend") else []
        guards = partial(_list_ingress_guards, objects, item)
        for rule in spec.get("rules") or [{}]:
            for path in (*rule.get("http", {}).get("paths", []), *default):
                services = _name_services(item, [path["backend"].get("service", {})])
                place = _cut_path(path.get("path")), bool(spec.get("tls"))
                yield WebRoute(f"Ingress {get_name(item)}", [rule.get("host", "")], services, find, *place, guards)


def _list_http_routes(objects: ClusterObjects) -> Iterator[WebRoute]:
    for item in objects.list_optional(GATEWAYS, "httproutes"):
        hosts, find = item["spec"].get("hostnames", []), partial(_find_gateway_pods, objects, item)
        for rule in item["spec"].get("rules", []):
            services = _name_services(item, rule.get("backendRefs", []))
            guards = partial(_list_gateway_guards, objects, item, rule)
            for match in rule.get("matches") or [{}]:
                path = _cut_path(match.get("path", {}).get("value"))
                yield WebRoute(f"HTTPRoute {get_name(item)}", hosts, services, find, path, True, guards)


def _list_traefik_routes(objects: ClusterObjects) -> Iterator[WebRoute]:
    find = partial(_find_controller, objects, "traefik", "")
    has_traefik = any(mentions(pods[0], "traefik") for pods in objects.groups.values())
    for version in TRAEFIK:
        for item in objects.list_optional(version, "ingressroutes", is_needed=has_traefik):
            is_encrypted = "tls" in item["spec"] or "websecure" in item["spec"].get("entryPoints", [])
            for rule in item["spec"].get("routes", []):
                texts = re.findall("`(.*?)`", rule.get("match", ""))
                hosts = [one for one in texts if one[:1] != "/"]
                path = min((one for one in texts if one[:1] == "/"), default="")
                own = [one for one in rule.get("services", []) if "@" not in one.get("name", "")]
                names = {name.replace("/", "-") for name in _name_services(item, rule.get("middlewares") or [])}
                place = _cut_path(path), is_encrypted, partial(_list_middleware_guards, objects, names)
                yield WebRoute(f"IngressRoute {get_name(item)}", hosts, _name_services(item, own), find, *place)


def _list_ingress_guards(objects: ClusterObjects, ingress: Item) -> list[str]:
    annotations = get_annotations(ingress)
    names = annotations.get("traefik.ingress.kubernetes.io/router.middlewares", "").replace("@kubernetescrd", "")
    urls = [url for key, url in annotations.items() if key.endswith("/auth-url")]
    return [*map(remove_port, urls), *_list_middleware_guards(objects, {*names.replace(",", " ").split()})]


def _list_middleware_guards(objects: ClusterObjects, names: set[str]) -> list[str]:
    """Traefik's middlewares are named `NAMESPACE-NAME`, and may be chains of others."""
    items = [one for version in TRAEFIK for one in objects.list_optional(version, "middlewares")] if names else []
    known, waiting, hosts = {get_name(one).replace("/", "-"): one for one in items}, sorted(names), []
    for name in waiting:
        if item := known.pop(name, None):
            chain = _name_services(item, item["spec"].get("chain", {}).get("middlewares", []))
            waiting += [one.replace("/", "-") for one in sorted(chain)]
            hosts += [remove_port(item["spec"]["forwardAuth"]["address"])] if "forwardAuth" in item["spec"] else []
    return hosts


def _list_gateway_guards(objects: ClusterObjects, route: Item, rule: Item) -> list[str]:
    """Traefik's middlewares, and the external authorisation of Envoy Gateway."""
    filters = _name_services(route, [one.get("extensionRef", {}) for one in rule.get("filters", [])])
    hosts = _list_middleware_guards(objects, {name.replace("/", "-") for name in filters})
    is_envoy = any(GATEWAY_LABELS[1] in pod["metadata"].get("labels", {}) for pod in _find_gateway_pods(objects, route))
    targets = {get_name(route), *_name_services(route, route["spec"].get("parentRefs", []))}
    for policy in objects.list_optional("gateway.envoyproxy.io/v1alpha1", "securitypolicies") if is_envoy else ():
        spec = policy["spec"]
        if targets & _name_services(policy, [*spec.get("targetRefs", []), spec.get("targetRef", {})]):
            for server in (spec.get("extAuth", {}).get(protocol, {}) for protocol in ("http", "grpc")):
                services = _name_services(policy, [*server.get("backendRefs", []), server.get("backendRef", {})])
                hosts += [".".join(name.split("/")[::-1]) for name in sorted(services)]
    return hosts


def _find_ingress_pods(objects: ClusterObjects, ingress: Item) -> list[Item]:
    """By its class; or else behind the Service that has the Ingress's address."""
    classes = {get_name(one): one for one in objects.list_optional(NETWORKING, "ingressclasses")}
    key = "ingressclass.kubernetes.io/is-default-class"
    default = next((name for name, one in classes.items() if get_annotations(one).get(key) == "true"), "")
    annotated = get_annotations(ingress).get("kubernetes.io/ingress.class")
    name = ingress["spec"].get("ingressClassName") or annotated or default
    parent = {"tailscale.com/parent-resource": ingress["metadata"]["name"]}
    if pods := objects.select({**parent, "tailscale.com/parent-resource-ns": get_namespace(ingress)}):
        return pods
    services = (objects.service_hosts.get(address, "") for address in list_balanced_addresses(ingress))
    by_address = next(filter(None, map(objects.list_backends, services)), [])
    return _find_controller(objects, name, classes.get(name, {}).get("spec", {}).get("controller", "")) or by_address


def _find_gateway_pods(objects: ClusterObjects, route: Item) -> list[Item]:
    """Those of its first Gateway that has any."""
    for parent in route["spec"].get("parentRefs", []):
        namespace = parent.get("namespace") or get_namespace(route)
        standard, envoy = ({label: parent["name"]} for label in GATEWAY_LABELS)
        if pods := objects.select(standard, namespace) or objects.select(envoy):
            return pods
        gateway = objects.find(GATEWAYS, "gateways", f"{namespace}/{parent['name']}")
        if name := gateway.get("spec", {}).get("gatewayClassName"):
            controller = objects.find(GATEWAYS, "gatewayclasses", name).get("spec", {}).get("controllerName", "")
            if pods := _find_controller(objects, name, controller):
                return pods
    return []


@once_per_cluster
def _find_controller(objects: ClusterObjects, class_name: str, controller: str) -> list[Item]:
    """The Pods of the one workload that serves a class; none if several may."""
    products = [images for word, images in CONTROLLERS.items() if word in f"{class_name} {controller}"]
    images = "|".join(products or CONTROLLERS.values())
    groups = [pods for pods in objects.groups.values() if has_image(pods[0], images)]
    option = rf'(ingress.?class={re.escape(class_name)}|controller-class={re.escape(controller)})"'
    groups = [pods for pods in groups if mentions(pods[0], option)] or (groups if products or not class_name else [])
    return groups[0] if len(groups) == 1 else []
