"""Which Kubernetes and containerd the nodes have, and whether a build can take them to the declared versions."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from clients.ssh import Shell
    from environments.model import Environment, Machine
    from provisioning.target.survey import Contents

GUIDE = "docs/versions.md"
# The parts of a node that are upgraded. While one is, a file of its name is in `survey.UPGRADING`.
CONTROL_PLANE, KUBELET, CONTAINERD = "control-plane", "kubelet", "containerd"
VERSION_KEYS = {CONTROL_PLANE: "version", KUBELET: "kubelet version"}  # in `Contents`
FIRST_WITH_CONTAINERD_2 = "1.36"
# Kubernetes of these versions brings a new minor version of etcd, whose guide wants this release on all members first.
ETCD_BEFORE = {"1.34": "3.5.26", "1.37": "3.6.11"}


def parse_version(version: str) -> tuple[int, ...]:
    """The numbers of a version, such as v1.36.7 or 3.6.17-0, for comparisons; `packaging` refuses some tags."""
    return tuple(map(int, re.findall(r"\d+", version)))


def find_following(minor: str) -> str:
    """The next minor version, such as 2.4 after 2.3."""
    major, number = parse_version(minor)
    return f"{major}.{number + 1}"


def read_containerd(shell: Shell, machine: Machine) -> str:
    """The minor version of a node's package containerd.io; empty if it has none. Raises ActionFailed."""
    script = r"dpkg-query --show containerd.io 2>/dev/null | sed -n 's/.*\t\([0-9]*\.[0-9]*\).*/\1/p'"
    return shell.check(machine, script).strip()


def list_minors(nodes: Mapping[Machine, Contents]) -> list[str]:
    """The minor versions of all API servers and kubelets of the cluster, oldest first."""
    minors = {disk.first(key) for disk in nodes.values() if disk.first("endpoint") for key in VERSION_KEYS.values()}
    return sorted(minors - {""}, key=parse_version)


def list_behind(environment: Environment, nodes: Mapping[Machine, Contents], part: str) -> list[Machine]:
    """The nodes on which `part` is older than declared, or half upgraded; control-plane nodes come first.

    The endpoint leads them: a controller manager must not be newer than the API server that it uses.
    """
    key, first = VERSION_KEYS[part], environment.first_control_plane
    return [
        machine
        for machine in sorted(environment.cluster_machines, key=lambda node: node != first)
        if (disk := nodes.get(machine))
        and disk.first("endpoint")
        and (disk.first(key) not in ("", environment.kubernetes.version) or part in disk.all("upgrading"))
    ]


def explain_obstacles(environment: Environment, nodes: Mapping[Machine, Contents]) -> Iterator[tuple[str, str]]:
    """Why the cluster cannot get the declared version, each with the way that works."""
    wanted, minors = environment.kubernetes.version, list_minors(nodes)
    if minors in ([], [wanted]):
        return
    oldest, newest = minors[0], minors[-1]
    following = find_following(oldest)
    restore = f'Restore version = "{newest}", and its packages.\n    '
    new_target = f"{restore}For {wanted}, restore a backup of the site on a new target\n    (see {GUIDE})"
    if parse_version(newest) > parse_version(wanted):
        yield f"the cluster has {newest}, and cannot be downgraded", new_target
    elif not environment.kubernetes.containerd and parse_version(wanted) >= parse_version(FIRST_WITH_CONTAINERD_2):
        yield f"the cluster has {oldest}, and {wanted} does not support Debian's containerd", new_target
    elif following != wanted:
        steps = f"Upgrade to {following} first, or restore a backup of the site on a new target\n    (see {GUIDE})"
        yield f"the cluster has {oldest}, and no minor version may be skipped", steps
    elif least := ETCD_BEFORE.get(wanted):
        tags = {disk.first("etcd") for disk in nodes.values()} - {""}
        if old := sorted(tag for tag in tags if parse_version(tag) < parse_version(least)):
            yield f"etcd is {old[0]}, and {wanted} needs {least} before", f"{restore}Update etcd first (see {GUIDE})"
