"""A home cluster behind a real HTTP server. `python -m tests.support.overview` writes the manual's generated parts."""

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from clients.kubeconfig import ClusterUnreadable
from existing.advice.overview import survey_cluster
from existing.advice.overview_output import format_overview
from existing.rules import Rule
from tests.support.clusters import DISK, NFS, RBD, homelab
from tests.support.served import run_server

DOCS = Path(__file__).parents[2] / "docs"


def create_home():
    cluster = homelab().workload("rook-ceph/rook-ceph-osd", "ceph/ceph", "n1 n2 n3")
    cluster.app("n1", NFS, key="photos/immich", host="photos.example.org", env={"DB_HOSTNAME": "postgres"})
    cluster.workload("photos/postgres", "postgres:17", "n3", DISK, "/var/lib/postgresql/data", stateful=True)
    cluster.app("n2", RBD, key="home/assistant", host="home.example.org")
    cluster.app("n3", NFS, key="status/kuma", host="status.example.org")
    return cluster.app("n1 n2", key="web/docs", host="docs.example.org")


@contextmanager
def serve_cluster(cluster, folder: Path) -> Iterator[Path]:
    """Yields its kubeconfig. Only GET is answered."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            try:
                status, body = 200, cluster.read(self.path)
            except ClusterUnreadable as error:
                status, body = error.status, {}
            self.send_response_only(status)
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())

    with run_server(ThreadingHTTPServer(("127.0.0.1", 0), Handler)) as server:
        kubeconfig = {
            "current-context": "home",
            "contexts": [{"name": "home", "context": {"cluster": "home", "user": "me"}}],
            "clusters": [{"name": "home", "cluster": {"server": f"http://127.0.0.1:{server.server_port}"}}],
            "users": [{"name": "me", "user": {"token": "none"}}],
        }
        (folder / "kubeconfig").write_text(json.dumps(kubeconfig))
        yield folder / "kubeconfig"


def render_pages() -> dict[Path, str]:
    overview = survey_cluster(create_home(), Path("~/.kube/config"))
    lines = format_overview(overview, Path("out/cluster/20270104T090000Z/cluster.html"))
    lines = "\n".join(lines).replace(str(Path.home() / ".kube"), "$HOME/.kube").splitlines()
    rows = [f"| {rule} | {rule.statement} | {rule.basis} | {rule.evidence} |" for rule in Rule]
    parts = {
        DOCS.parent / "README.md": "\n".join(["```", *lines[: lines.index("", 2)], "```"]),
        DOCS / "start/existing-site.md": "\n".join(["```", *lines, "```"]),
        DOCS / "concepts/predictions.md": "\n".join(
            ["| rule | what it says | basis | evidence |", "|---" * 4 + "|", *rows]
        ),
    }
    block = re.compile(r"(?s)(<!-- generated -->\n).*?(<!-- end of generated -->)")
    return {
        page: block.sub(lambda m, text=text: f"{m[1]}\n{text}\n\n{m[2]}", page.read_text())
        for page, text in parts.items()
    }


if __name__ == "__main__":
    for file, content in render_pages().items():
        file.write_text(content)
