"""Which drills a pending edit can affect: those of the parts that a build would change."""

import re
import shlex
from collections.abc import Iterator, Mapping, Sequence

from chaos.drills import DRILLS, RUNS
from chaos.planning import forecast_gaps
from common.command import spell
from common.text import fill
from environments.model import Environment
from environments.permission import explain_denial
from environments.roles import Role

NODES = ("worker-power", "announcer-power")
KUBERNETES = (*NODES, "other-master-power")
DATABASE, FILES, TUNNEL = ("data-node-power", "sql-power"), ("file-server-power",), ("connector-power",)
HOSTS = ("hypervisor-lost",)
ALL = (*KUBERNETES, *DATABASE, *FILES, *TUNNEL, *HOSTS)
BY_ROLE: Mapping[str, Sequence[str]] = {
    Role.CONTROL_PLANE: KUBERNETES,
    Role.WORKER: (*NODES, *FILES),
    Role.NDB_MANAGEMENT: DATABASE,
    Role.NDB_DATA: DATABASE,
    Role.NDB_SQL: DATABASE,
    Role.NFS: FILES,
    Role.TUNNEL: TUNNEL,
}
# Names of a build's actions. A change by any other one affects the machines that it names, or else everything.
ACTIONS: Mapping[Sequence[str], Sequence[str]] = {
    KUBERNETES: (
        *("control plane configured", "kubelet settings", "control planes joined", "pod network", "cluster DNS spread"),
        *("Kubernetes API", "cluster ready", "Kubernetes upgraded", "containerd upgraded"),
    ),
    NODES: ("workers joined", "strictARP", "MetalLB", "MetalLB pool", "MetalLB key"),
    (*NODES, *DATABASE, *FILES): ("site declared", "site running"),
    DATABASE: ("NDB cluster started", "SQL nodes restarted", "former address of the database"),
    TUNNEL: ("tunnel declared", "connector running", "public host answers"),
    (*FILES, *HOSTS): ("files placed",),
    HOSTS: ("machines placed", "drives on shared storage", "Proxmox HA declared"),
    (): (
        *("hypervisor checked", "file compared with the target", "file compared with the disks", "target recorded"),
        *("earlier commands ended", "package keys checked", "template", "worker labels", "title and administrator"),
        *("database and its user", "former passwords and accounts", "WordPress patched", "site begun", "site finished"),
        *("public host named", "administration guarded", "public forms opened", "public forms closed"),
        *("public host during the change", "backups declared", "machine backups declared"),
        *("site backed up", "removed SQL nodes backed up", "indexes of plugins"),
    ),
}
FIRST_BUILD = ("first control plane", "site installed")


def list_affected_drills(environment: Environment, changes: Mapping[str, Sequence[str]]) -> list[str]:
    """The drills for the `changes` of a plan, by action; none for a first build, and none that the design lacks."""
    if any(changes.get(action) for action in FIRST_BUILD):
        return []
    names = {name for action, lines in changes.items() for line in lines for name in _select(environment, action, line)}
    affected = [DRILLS[name] for name in ALL if name in names]
    impossible = {gap.drill for gap in forecast_gaps(environment, affected) if not gap.line} if affected else ()
    return [drill.name for drill in affected if drill.name not in impossible]


def _select(environment: Environment, action: str, line: str) -> Sequence[str]:
    for drills, actions in ACTIONS.items():
        if action in actions:
            return drills
    words = set(re.findall(r"[\w-]+", line))
    roles = [machine.role for machine in environment.machines if machine.name in words]
    return [name for role in roles for name in BY_ROLE[role]] or ALL


def describe_affected_drills(environment: Environment, env: str, names: Sequence[str]) -> Iterator[str]:
    """Lines with the command that runs these drills, and the one that compares their results."""
    yield fill(f"These changes can affect the drills {', '.join(names)}.")
    gaps = forecast_gaps(environment, [DRILLS[name] for name in names])
    if denial := explain_denial(environment, environment.name):
        yield fill(f"They cannot run yet: {denial}")
    yield from dict.fromkeys(f"{gap.drill} needs in [chaos]: {gap.line}" for gap in gaps if gap.line)
    words = ["haproof", "chaos", "run", *names, f"--runs={RUNS}", f"--env={env}", f"--chaos={environment.name}"]
    yield "Run them before the build, with the file as it was before the edit:"
    yield f"  {spell(shlex.join([*words, '--seed=1', '--out=out/before']))}"
    yield "After the build, run them again with --out=out/after, and then:"
    yield f"  {spell('haproof compare out/before out/after')}"
