"""Configuration drift: the changes that a build would make to the target now."""

from collections.abc import Mapping

from pytest_bdd import parsers, then

from clients.proxmox import select_tagged_vms
from common.errors import ActionFailed
from common.verdict import NotTested
from provisioning.action import OnlyForUser
from provisioning.bringup import create_actions
from provisioning.session import Session
from steps.assertions import assert_no_failures

# The build's actions that write configuration, by part of the target. The other actions bring about a state, such as
# joined nodes, which scenarios check directly.
PARTS: Mapping[str, tuple[str, ...]] = {
    "machines": ("machines configured",),
    "hosts of the machines": ("machines placed", "Proxmox HA declared"),
    # The first SSH connection to a machine pins its host key, which the preparation needs.
    "packages, files and services of the machines": ("machines reachable", "machines prepared", "images repaired"),
    "Kubernetes cluster": (
        "control plane configured",
        "pod network",
        "kubelet settings",
        "containerd upgraded",
        "Kubernetes upgraded",
    ),
    "load balancer": ("strictARP", "MetalLB", "MetalLB pool", "MetalLB key"),
    "database": (
        "NDB cluster started",
        "database and its user",
        "SQL nodes restarted",
        "former address of the database",
    ),
    "site": ("files placed", "virtual address at MetalLB", "site declared", "page cache removed", "indexes of plugins"),
    "backups of the site": ("backups declared",),
    "backups of the machines": ("machine backups declared",),
    "tunnel and the public name": ("public host named", "tunnel declared", "connector running"),
    "login before the administration": ("public forms closed", "administration guarded", "public forms opened"),
}
CACHE_PARTS: Mapping[str, tuple[str, ...]] = {"site": ("replicas open to the caches", "virtual address at the caches")}


@then(parsers.parse("a build would change nothing about the {part}"))
def no_drift(part: str, target: Session) -> None:
    """Plans the build's own actions without applying them.

    Raises NotTested if the target was built by other means, or if planning fails: it needs running machines and
    external files that the environment refers to, such as manifests.
    """
    environment = target.environment
    vms = select_tagged_vms(environment, target.hypervisor.vms())
    if not vms:
        raise NotTested(f"no machine carries the tag {environment.tag}: this target was built by other means")
    if halted := [m.name for m in environment.machines if m.vmid not in vms or vms[m.vmid].status != "running"]:
        raise NotTested(f"cannot plan a build while machines are not running: {', '.join(halted)}")
    names = (*PARTS[part], *CACHE_PARTS.get(part, ()))  # only a target with a page cache has the second ones
    chosen = [action for action in create_actions(environment, target.state) if action.name in names]
    try:
        changes = {one.name: [line for line in one.pending() if not isinstance(line, OnlyForUser)] for one in chosen}
    except ActionFailed as error:
        raise NotTested(f"cannot plan a build: {error}") from error
    assert_no_failures(
        {name: [f"expected no change by a build, found: {line}" for line in lines] for name, lines in changes.items()}
    )
