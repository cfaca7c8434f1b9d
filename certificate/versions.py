"""The versions of the target's components, and of haproof."""

import platform
import subprocess
import sys
from collections.abc import Callable, Mapping
from importlib import metadata
from pathlib import Path
from typing import Any

from kubernetes.client.exceptions import ApiException

from certificate.history.setup import UNKNOWN
from certificate.record import Software
from clients.kubernetes import REQUEST_TIMEOUT_S, UNAVAILABLE
from clients.pods import execute
from common.errors import ActionFailed
from common.version import read_installed_commit, read_release
from environments.layout import NAMESPACE, SELECTOR
from environments.model import Machine
from environments.roles import Role
from provisioning.session import Session

LIBRARIES = ("pytest", "pytest-bdd", "pytest-testinfra", "proxmoxer", "kubernetes", "PyMySQL", "requests", "cloudflare")
GIT_TIMEOUT_S = SCRIPT_TIMEOUT_S = 30
STATUS = ("--no-optional-locks", "status", "--porcelain")  # a git that is killed would leave its lock in the checkout
CODE = ("--", ".", ":!docs", ":!*.md")  # for git: all files but the documentation, where runs store their results
WORDPRESS = 'include "/var/www/html/wp-includes/version.php"; echo $wp_version;'
# NFS-Ganesha has a version of its own; the kernel's NFS server has that of the kernel.
NFS = 'if pgrep -x ganesha.nfsd >/dev/null; then ganesha.nfsd -v; else echo "nfsd of Linux $(uname -r)"; fi'
# Errors of a component that cannot be reached; the certificate then lists its version as unknown.
VERSION_ERRORS = (ActionFailed, ApiException, OSError, *UNAVAILABLE)


def read_component_versions(session: Session) -> dict[str, str]:
    """The versions of a target's components by name."""
    components = {name: read_version(read) for name, read in list_components(session).items()}
    return components | {name: metadata.version(name) for name in LIBRARIES}


def list_components(session: Session) -> Mapping[str, Callable[[], str]]:
    """The function that reads each component's version; it raises one of VERSION_ERRORS."""
    components: dict[str, Callable[[], str]] = {
        "Proxmox VE API": session.hypervisor.version,
        "Kubernetes nodes": lambda: _read_node_versions(session),
        "MetalLB": lambda: _read_speaker_image(session),
        "etcd": lambda: _run_in_pods(session, "kube-system", "component=etcd", ["etcd", "--version"]),
        "MySQL NDB Cluster": lambda: session.database.query("SELECT VERSION()")[0][0],
        "WordPress": lambda: _run_in_pods(session, NAMESPACE, SELECTOR, ["php", "-r", WORDPRESS]),
        "WordPress image": lambda: _read_site_image(session),
        "PHP": lambda: _run_in_pods(session, NAMESPACE, SELECTOR, ["php", "-r", "echo PHP_VERSION;"]),
        "NFS server": lambda: _run_on_machine(session, Role.NFS, NFS),
    }
    if session.environment.nfs.server:  # a client cannot read it
        del components["NFS server"]
    if session.environment.with_role(Role.TUNNEL):
        components["connector"] = lambda: _run_on_machine(session, Role.TUNNEL, "cloudflared --version")
    if session.environment.page_cache:
        components["page cache"] = lambda: _run_on_machine(session, Role.TUNNEL, "varnishd -V 2>&1 | head -n 1")
    if session.environment.helm:
        components["Helm"] = lambda: _run(session, session.environment.first_control_plane, "helm version --short")
    return components


def _read_node_versions(session: Session) -> str:
    listed = session.cluster.core.list_node(_request_timeout=REQUEST_TIMEOUT_S).items
    versions = {
        f"kubelet {info.kubelet_version}, {info.container_runtime_version}, {info.os_image}, {info.kernel_version}"
        for info in (node.status.node_info for node in listed)
    }
    return "; ".join(sorted(versions))


def _list_running_pods(session: Session, namespace: str, selector: str) -> list[Any]:
    listed = session.cluster.core.list_namespaced_pod(
        namespace, label_selector=selector, field_selector="status.phase=Running", _request_timeout=REQUEST_TIMEOUT_S
    )
    return list(listed.items)


def _read_speaker_image(session: Session) -> str:
    """The image of MetalLB's speakers, with its version."""
    pods = _list_running_pods(session, "metallb-system", "component=speaker")
    return "; ".join(sorted({pod.spec.containers[0].image for pod in pods})) or "no speaker"


def _read_site_image(session: Session) -> str:
    """The image of the site's replicas, with its digest, because a tag may be built again."""
    images = {
        f"{pod.spec.containers[0].image}, {status.image_id}"
        for pod in _list_running_pods(session, NAMESPACE, SELECTOR)
        for status in pod.status.container_statuses or []
    }
    return "; ".join(sorted(images)) or "no replica"


def _run_in_pods(session: Session, namespace: str, selector: str, argv: list[str]) -> str:
    """The first line that a command prints in the matching Pods; different ones are joined."""
    outputs = {
        execute(session.cluster.core, namespace, pod.metadata.name, argv).stdout.partition("\n")[0]
        for pod in _list_running_pods(session, namespace, selector)
    }
    return "; ".join(sorted(outputs)) or "no running Pod"


def _run_on_machine(session: Session, role: Role, script: str) -> str:
    """The first line that a script prints on the first machine with a role."""
    return _run(session, session.environment.with_role(role)[0], script)


def _run(session: Session, machine: Machine, script: str) -> str:
    return session.shell.check(machine, script, timeout_s=SCRIPT_TIMEOUT_S).strip().partition("\n")[0]


def read_version(read: Callable[[], str]) -> str:
    """A component's version, or `unknown` with the type of the error."""
    try:
        return read()
    except VERSION_ERRORS as error:
        return f"{UNKNOWN}: {type(error).__name__}"


def read_software_version(root: Path) -> Software:
    """The version of the checkout or the installation in `root`; its commit is empty if it is unknown."""
    commit, changes = read_installed_commit(), ""
    if (root / ".git").exists():  # git would also report a repository of the user's around an installation
        commit, changes = run_git(root, "rev-parse", "HEAD"), run_git(root, *STATUS, *CODE)
    python = f"{platform.python_version()} on {sys.platform}"
    return Software(commit=commit, changed=bool(changes), python=python, release=read_release(root))


def run_git(root: Path, *words: str) -> str:
    """The output of git in `root`; empty if it fails."""
    try:
        done = subprocess.run(
            ["git", "-C", str(root), *words], capture_output=True, text=True, timeout=GIT_TIMEOUT_S, check=False
        )
    except (OSError, subprocess.TimeoutExpired):
        return ""
    return done.stdout.strip() if done.returncode == 0 else ""
