"""Reads a cluster with the owner's kubeconfig, with any authentication method. Only `ClusterWriter` makes changes."""

import json
import os
import re
import socket
import ssl
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from functools import cached_property, partial
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import urllib3
import websocket
import yaml
from kubernetes import client, config
from kubernetes.stream.ws_client import PortForward

from clients.kube_login import create_pool, load_login
from clients.kube_retry import announcing_delay, repeat_request

Item = dict[str, Any]  # an object of the API, as JSON
SYSTEM_NAMESPACE = "/api/v1/namespaces/kube-system"
NO_FILE = "File does not exist: "  # the library's error message
REQUIRED = ("nodes", "pods", "services", "deployments", "statefulsets", "daemonsets")
RESOURCE_PATH = re.compile(r"/(?:api|apis/[^/]+)/[^/]+(?:/namespaces/[^/]+(?=/))?/([^/?]+)(/[^/?]+)?(/[^/?]+)?")
RIGHTS = (
    "to get the namespace kube-system, and in all namespaces to list nodes, pods, services, deployments, statefulsets "
    "and daemonsets; docs/start/existing-site.md has a ClusterRole for a full check"
)
LOGIN_COMMANDS = {"gcp": "gke-gcloud-auth-plugin", "azure": "kubelogin"}  # by the auth-provider that each replaces
PARSE_ERRORS = (config.ConfigException, yaml.YAMLError, LookupError, TypeError, ValueError, AttributeError)


class ClusterUnreadable(OSError):
    """The kubeconfig cannot be used, or the API does not respond or refuses; `status` is a refusal's HTTP code."""

    def __init__(self, message: str, status: int = 0) -> None:
        super().__init__(message)
        self.status = status


@dataclass(frozen=True)
class ClusterReader:
    """A client of the API. Keys from the kubeconfig pass through the private `folder`, instead of /tmp.

    With `repeats`, the client retries temporary failures and reports slow requests. Measurements must see all failures.
    """

    kubeconfig: Path
    context: str | None
    folder: Path
    timeout_s: float = 10.0
    repeats: bool = False

    @cached_property
    def _api(self) -> tuple[client.Configuration, urllib3.PoolManager]:
        try:
            self._require_file()
            settings, tls, advice = load_login(self.kubeconfig, self.context_name or None, self.folder)
        except ssl.SSLError:
            raise ClusterUnreadable(f"{self.kubeconfig} has a certificate or a key that cannot be used") from None
        except ClusterUnreadable:
            raise
        except OSError as error:
            raise ClusterUnreadable(f"{error.filename or self.kubeconfig} cannot be read ({error.strerror})") from None
        except PARSE_ERRORS as error:  # messages of these errors may quote a key
            if str(error).startswith(NO_FILE):
                raise ClusterUnreadable(f"it names {str(error).removeprefix(NO_FILE)}, which does not exist") from None
            self._refuse_removed_provider()
            wanted = f"the context {self.context}" if self.context else "a current context"
            message = f"{self.kubeconfig} is not a kubeconfig with {wanted}{self._offer_contexts()}"
            raise ClusterUnreadable(message) from None
        if not (settings.api_key or settings.cert_file):
            self._refuse_removed_provider()
            if isinstance(plugin := self._find_entry("user").get("exec"), dict):
                problem = f"has failed: {advice}" if advice else "is not installed or has failed"
                raise ClusterUnreadable(f"it logs in with the command {plugin.get('command')}, which {problem}")
        try:
            return settings, create_pool(settings, tls, str(self._find_entry("cluster").get("proxy-url") or ""))
        except ValueError:  # the message has the proxy's login
            raise ClusterUnreadable("its proxy-url cannot be used; expected one with http:// or https://") from None

    def _refuse_removed_provider(self) -> None:
        provider = self._find_entry("user").get("auth-provider")
        if isinstance(provider, dict) and (command := LOGIN_COMMANDS.get(str(provider.get("name")))):
            raise ClusterUnreadable(f"its auth-provider was removed in Kubernetes 1.26; use {command}") from None

    def _require_file(self) -> None:
        """Raise OSError unless the kubeconfig is one readable file: the library treats a missing file as empty."""
        if os.pathsep in str(self.kubeconfig):
            merge = "KUBECONFIG=FILE:FILE kubectl config view --flatten > NEW"
            raise ClusterUnreadable(f"expected one file, without `{os.pathsep}` in its path; to merge several: {merge}")
        self.kubeconfig.read_bytes()

    def _read_entries(self, kind: str) -> tuple[dict[str, Item], str]:
        """The file's entries of a kind, such as `user`, by their names; and the context in use."""
        try:
            file = yaml.safe_load(self.kubeconfig.read_bytes())
            entries = {str(one["name"]): dict(one[kind]) for one in file[f"{kind}s"]}
        except (OSError, *PARSE_ERRORS):
            return {}, ""
        return entries, self.context or str(file.get("current-context") or "")

    def _offer_contexts(self) -> str:
        contexts, used = self._read_entries("context")
        names = ", ".join(f"{name} (in use)" if name == used else name for name in contexts)
        return f"; `context` selects one of: {names}" if contexts.keys() - {used} else ""

    def _find_entry(self, kind: str) -> Item:
        """The `user` or the `cluster` of the context."""
        name = self._read_entries("context")[0].get(self.context_name, {}).get(kind, "")
        return self._read_entries(kind)[0].get(str(name), {})

    @cached_property
    def context_name(self) -> str:
        """`context`, or else the file's current context; empty if the file cannot be read."""
        return self.context or self._read_entries("context")[1]

    @property
    def server(self) -> str:
        """The address of the API, without credentials; raises ClusterUnreadable."""
        return re.sub(r"(?<=//).*@", "", str(self._api[0].host))

    def read(self, path: str) -> Item:
        """The object at a path of the API; raises ClusterUnreadable."""
        return self._request("GET", path)

    @contextmanager
    def forward(self, namespace: str, pod: str, port: int) -> Iterator[socket.socket]:
        """A connection to a port of a Pod, as by `kubectl port-forward`; raises ClusterUnreadable."""
        settings, pool = self._api
        url = f"ws{self.server.removeprefix('http').rstrip('/')}/api/v1/namespaces/{namespace}/pods/{pod}/portforward"
        options: dict[str, Any] = {"http_no_proxy": ["*"]}
        if isinstance(pool, urllib3.ProxyManager) and (proxy := pool.proxy):
            login = tuple(map(unquote, proxy.auth.split(":", 1))) if proxy.auth else None
            options = {"http_proxy_host": proxy.host, "http_proxy_port": proxy.port, "http_proxy_auth": login}
        tls = {"context": pool.connection_pool_kw["ssl_context"], "server_hostname": settings.tls_server_name}
        try:
            stream = websocket.create_connection(
                f"{url}?ports={port}",
                self.timeout_s,
                header=self._create_headers(),
                subprotocols=["v4.channel.k8s.io"],
                sslopt={key: value for key, value in tls.items() if value},
                redirect_limit=0,
                **options,
            )
        except (websocket.WebSocketException, OSError) as error:
            status = getattr(error, "status_code", 0)
            cause = "its user needs the rights to get and to create pods/portforward" if status == 403 else ""
            message = f"the API at {self.server} forwards no port of {pod}: {cause or status or type(error).__name__}"
            raise ClusterUnreadable(message, status) from error
        with closing(PortForward(stream, [port])) as ports:
            yield ports.socket(port)

    def _create_headers(self) -> dict[str, str]:
        return {login["key"]: login["value"].strip() for login in self._api[0].auth_settings().values()}

    def _request(self, method: str, path: str, content: Item | None = None) -> Item:
        pool, headers, body = self._api[1], self._create_headers(), json.dumps(content) if content else None
        if body:
            headers["Content-Type"] = "application/merge-patch+json" if method == "PATCH" else "application/json"
        url = f"{self.server.rstrip('/')}{path}"
        request = partial(pool.request, method, url, body=body, headers=headers, timeout=self.timeout_s, retries=False)
        try:
            # To an eviction, 429 is the answer of a disruption budget.
            if self.repeats and not path.endswith("/eviction"):
                with announcing_delay(f"Kubernetes: {method} {path}"):
                    reply = repeat_request(request, is_read=method == "GET", timeout_s=self.timeout_s)
            else:
                reply = request()
            if reply.status in (200, 201):
                return dict(json.loads(reply.data, object_hook=_drop_managed_fields))
        except (urllib3.exceptions.HTTPError, OSError) as error:
            problem = f"does not answer ({type(error).__name__})"
            if failed := re.search(r"certificate verify failed: ([\w -]*\w)", str(error)):
                problem = f"has a certificate that is not trusted ({failed[1]}); see certificate-authority"
            raise ClusterUnreadable(f"the API at {self.server} {problem}{self._offer_contexts()}") from error
        except (ValueError, TypeError) as error:
            raise ClusterUnreadable(f"{self.server} is not the API of Kubernetes") from error
        advice = {401: "; its login is not valid", 403: f"; its user needs the right {_name_right(method, path)}"}
        message = f"the API at {self.server} answers {method} {path} with {reply.status}{advice.get(reply.status, '')}"
        raise ClusterUnreadable(message, reply.status)

    def list_all(self, resource: str) -> list[Item]:
        """The objects of all namespaces, such as `pods`; raises ClusterUnreadable."""
        group = "apis/apps/v1" if resource in ("deployments", "statefulsets", "daemonsets") else "api/v1"
        return list(self.read(f"/{group}/{resource}").get("items") or [])


def _name_right(method: str, path: str) -> str:
    """The verb and the resource of a request, in RBAC terms; all of RIGHTS for a request that every command needs."""
    resource, name, subresource = match.groups("") if (match := RESOURCE_PATH.match(path)) else (path, "", "")
    verb = {"GET": "get" if name else "list", "POST": "create"}.get(method, method.lower())
    is_required = path == SYSTEM_NAMESPACE or (verb == "list" and resource in REQUIRED)
    return RIGHTS if is_required else f"to {verb} {resource}{subresource}"


def _drop_managed_fields(item: Item) -> Item:
    """Remove `managedFields`, which makes up half of each object."""
    item.pop("managedFields", None)
    return item


class ClusterWriter(ClusterReader):
    """A client that can also change objects, for a drain."""

    def send(self, method: str, path: str, content: Item) -> Item:
        """POST an object, or PATCH an object with a JSON merge patch; raises ClusterUnreadable."""
        return self._request(method, path, content)
