"""A site that exists already, on loopback: the API of Kubernetes and that of WordPress."""

import json
import os
import re
import ssl
import subprocess
import sys
import threading
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

from lab.daemon.certificates import ensure_certificate
from tests.support.served import run_server

ROOT = Path(__file__).parents[2]
TOKEN, PASSWORD = "token-of-the-cluster", "password-of-the-author"
PAGE = b"<html><body><main><p>The first post of this blog</p></main></body></html>"
NFS = {"nfs": {"server": "127.0.0.1", "path": "/srv"}}
LOCAL = {"hostPath": {"path": "/var/lib/rancher/k3s/storage/pvc-1"}}


def make_node(name, port, *, control_plane=False, version="v1.30.14"):
    labels = {"node-role.kubernetes.io/control-plane": ""} if control_plane else {}
    return {
        "metadata": {"name": name, "labels": labels},
        "status": {
            "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}, {"type": "Hostname", "address": name}],
            "conditions": [{"type": "DiskPressure", "status": "False"}, {"type": "Ready", "status": "True"}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": port}},
            "nodeInfo": {"kubeletVersion": version, "osImage": "Debian GNU/Linux 12", "systemUUID": f"uuid-{name}"},
        },
    }


def make_pod(namespace, name, node, labels, spec, owner=None):
    owners = [{"kind": "ReplicaSet", "name": owner, "controller": True}] if owner else []
    return {
        "metadata": {"namespace": namespace, "name": name, "labels": labels, "ownerReferences": owners},
        "spec": {"nodeName": node, **spec},
        "status": {"phase": "Running"},
    }


def make_deployment(namespace, name, replicas, spec):
    return {
        "metadata": {"namespace": namespace, "name": name},
        "spec": {"replicas": replicas, "template": {"spec": spec}},
        "status": {"readyReplicas": replicas},
    }


def make_objects(port, *, replicas=("node2", "node3"), volume=NFS, database="mariadb:3306"):
    """Return the API's objects by path: one control-plane node, two workers, and MariaDB on the first of these."""
    container = {
        "image": "registry.example:5000/library/wordpress:6.8@sha256:00",
        "env": [{"name": "WORDPRESS_DB_HOST", "value": database}],
        "volumeMounts": [{"name": "files", "mountPath": "/var/www/html"}],
    }
    spec = {"containers": [container], "volumes": [{"name": "files", "persistentVolumeClaim": {"claimName": "data"}}]}
    other = {"containers": [{"image": "other"}]}
    labels = {"app": "press", "pod-template-hash": "5d9"}
    pods = [make_pod("blog", f"press-5d9-{node}", node, labels, spec, "press-5d9") for node in replicas]
    pods.append(make_pod("blog", "mariadb-0", "node2", {"app": "press", "tier": "db"}, other))
    pods.append(make_pod("kube-system", "coredns-1", "node1", {"k8s-app": "kube-dns"}, other))
    service = {"metadata": {"namespace": "blog", "name": "mariadb"}, "spec": {"selector": {"tier": "db"}}}
    nodes = [make_node(f"node{number}", port, control_plane=number == 1) for number in (1, 2, 3)]
    claim = {"accessModes": ["ReadWriteMany" if volume is NFS else "ReadWriteOnce"], "volumeName": "pv"}
    deployments = [
        make_deployment("blog", "press", len(replicas), spec),
        make_deployment("kube-system", "dns", 1, other),
    ]
    return {
        "/api/v1/namespaces/kube-system": {"metadata": {"uid": "0a1b2c3d"}},
        "/api/v1/nodes": {"items": nodes},
        "/api/v1/pods": {"items": pods},
        "/api/v1/services": {"items": [service]},
        "/apis/apps/v1/deployments": {"items": deployments},
        "/apis/apps/v1/statefulsets": {"items": []},
        "/apis/apps/v1/daemonsets": {"items": []},
        "/api/v1/namespaces/blog/persistentvolumeclaims/data": {"spec": claim},
        "/api/v1/persistentvolumes/pv": {"spec": volume},
    }


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.site.requests.append((self.command, self.path))
        status, content, *cookie = self.server.site.respond(self, body)
        self.send_response(status)
        self.send_header("Content-Type", "text/html" if isinstance(content, bytes) else "application/json")
        for value in cookie:
            self.send_header("Set-Cookie", value)
        self.end_headers()
        self.wfile.write(content if isinstance(content, bytes) else json.dumps(content).encode())

    do_POST = do_DELETE = do_PUT = do_PATCH = do_GET

    def log_message(self, *_):
        pass


class ServedSite:
    """Both APIs at one port. `api_is_up` and `is_up` are called for each request. `module` is the command."""

    module, may_drain, protected = "haproof", True, ()

    def __init__(self, folder: Path, port: int):
        self.folder, self.port, self.url = folder, port, f"http://127.0.0.1:{port}"
        self.objects, self.requests = make_objects(port), []
        self.items = {"posts": {}, "media": {}}
        self.api_is_up = self.is_up = lambda: True
        self._ids, self._lock = count(1), threading.Lock()
        kubeconfig = {
            "current-context": "home",
            "contexts": [{"name": "home", "context": {"cluster": "home", "user": "me"}}],
            "clusters": [{"name": "home", "cluster": {"server": self.url}}],
            "users": [{"name": "me", "user": {"token": TOKEN}}],
        }
        (folder / "kubeconfig").write_text(json.dumps(kubeconfig))
        (folder / "password").write_text(PASSWORD)

    def write_file(self, more: str = "", *, user: bool = False) -> str:
        login = f'site.user = "author"\nsite.password = "file:{self.folder}/password"\n' if user else ""
        file = self.folder / "home.toml"
        file.write_text(
            f'name = "home"\nkubeconfig = "{self.folder}/kubeconfig"\nsite.url = "{self.url}"\n{login}{more}'
        )
        return str(file)

    def start(self, *arguments: str) -> "subprocess.Popen[str]":
        """Start `haproof` in the site's folder."""
        homes = {f"XDG_{name}_HOME": str(self.folder / name.lower()) for name in ("STATE", "CONFIG", "DATA")}
        return subprocess.Popen(
            [sys.executable, "-m", self.module, *arguments, "--env=home.toml"],
            cwd=self.folder,
            env={**os.environ, **homes, "PYTHONPATH": str(ROOT), "COLUMNS": "80"},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def run(self, *arguments: str) -> tuple[int, str]:
        """The exit code, and the output without the lines of progress that a slow API causes."""
        process = self.start(*arguments)
        output = process.communicate()[0]
        return process.returncode, re.sub(r"(?m)^Waiting for Kubernetes: .*\n", "", output)

    def respond(self, request, body):
        url = urlsplit(request.path)
        if url.path.startswith("/api"):
            if not self.api_is_up() or request.headers["Authorization"] != f"Bearer {TOKEN}":
                return (401 if self.api_is_up() else 503), {}
            if request.command != "GET" or url.path.startswith("/api/v1/nodes/"):
                return self._respond_to_drain(url.path.split("/"), json.loads(body or "{}"))
            return (200, self.objects[url.path]) if url.path in self.objects else (404, {})
        if not self.is_up():
            return 503, b"no healthy upstream"
        with self._lock:
            return self._respond_as_wordpress(request, url.path, dict(parse_qsl(url.query)), body)

    def _respond_to_drain(self, words, body):
        """An evicted Pod is on node1 at once."""
        if words[-1] == "selfsubjectaccessreviews":
            return 201, {"status": {"allowed": self.may_drain}}
        if words[-1] == "eviction":
            if words[-2] in self.protected:
                return 429, {}
            self.find("pods", words[-2])["spec"]["nodeName"] = "node1"
            return 201, {}
        node = self.find("nodes", words[-1])
        if body:
            node["metadata"]["annotations"] = {key: one for key, one in body["metadata"]["annotations"].items() if one}
            node["spec"] = body["spec"]
        return 200, node

    def find(self, resource, name):
        return next(one for one in self.objects[f"/api/v1/{resource}"]["items"] if one["metadata"]["name"] == name)

    def _respond_as_wordpress(self, request, path, query, body):
        if path == "/wp-login.php":
            is_right = dict(parse_qsl(body.decode()))["pwd"] == PASSWORD
            return (302, b"", "wordpress_logged_in_1=author") if is_right else (200, b"Wrong password")
        if "rest_route" in query:
            has_cookie = "wordpress_logged_in" in request.headers.get("Cookie", "") and request.headers["X-WP-Nonce"]
            basic = f"Basic {b64encode(f'author:{PASSWORD}'.encode()).decode()}"
            if not (has_cookie or request.headers["Authorization"] == basic):
                return 401, {"code": "rest_forbidden"}
            return 200, self._respond_by_rest(request, query, body)
        files = {urlsplit(item["source_url"]).path: item["bytes"] for item in self.items["media"].values()}
        pages = {"/": PAGE, "/wp-includes/version.php": b"", "/wp-admin/admin-ajax.php": b"nonce", **files}
        return (200, pages[path]) if path in pages else (404, b"not found")

    def _respond_by_rest(self, request, query, body):
        kind, _, number = query["rest_route"].removeprefix("/wp/v2/").partition("/")
        if kind == "users":
            return {"id": 7}
        items = self.items[kind]
        if request.command == "DELETE":
            return {"deleted": bool(items.pop(int(number)))}
        if request.command == "GET":
            status, first = query.get("status", "inherit"), int(query["offset"])
            found = [
                one for one in items.values() if query["search"] in one["title"]["raw"] and one["status"] == status
            ]
            return [{**one, "bytes": None} for one in found[first : first + int(query["per_page"])]]
        if kind == "posts":
            post = json.loads(body)
            item = {"title": {"raw": post["title"]}, "content": {"raw": post["content"]}, "status": post["status"]}
        else:
            name = request.headers["Content-Disposition"].split('"')[1]
            item = {"title": {"raw": name.removesuffix(".png")}, "status": "inherit", "bytes": body}
            item["source_url"] = f"https://blog.example.org/wp-content/uploads/{name}"
        item["id"] = next(self._ids)
        items[item["id"]] = item
        return {**item, "bytes": None}


@contextmanager
def serve_site(folder: Path) -> Iterator[ServedSite]:
    with run_server(ThreadingHTTPServer(("127.0.0.1", 0), Handler)) as server:
        server.site = ServedSite(folder, server.server_port)
        yield server.site


@contextmanager
def serve_by_https(site: ServedSite) -> Iterator[tuple[str, Path]]:
    """Serve the same site at a second port; yields its URL and its CA."""
    (site.folder / "tls").mkdir()
    certificate, key, ca = ensure_certificate(site.folder / "tls", ["127.0.0.1"])
    context, server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    context.load_cert_chain(certificate, key)
    server.socket, server.site = context.wrap_socket(server.socket, server_side=True), site
    with run_server(server):
        yield f"https://127.0.0.1:{server.server_port}", ca
