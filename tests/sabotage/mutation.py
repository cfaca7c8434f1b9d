"""A mutation: one change that breaks promises of a healthy target, and its undo."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass

from clients.durable import SYNC, changing
from common.verdict import Verdict
from environments.model import Machine
from environments.roles import Role
from tests.sabotage.features import CLAIMS, LAYERS, SCENARIOS
from tests.sabotage.harness import MutationHarness

TargetChange = Callable[[MutationHarness], AbstractContextManager[None]]
MachineSelector = Callable[[MutationHarness], Machine]


@dataclass(frozen=True)
class Mutation:
    """One change of the target, and the failures that it must cause.

    `scenarios`: names of scenarios that must fail. `reason_pattern`: a regular expression that the reason of the
    failure must match. `may`: promises that may fail as well. `rollback`: only a snapshot can undo the change.
    `plugin`: a module for pytest's -p that changes the suite instead of the target.
    """

    name: str
    scenarios: tuple[str, ...]
    reason_pattern: str
    apply: TargetChange
    may: tuple[str, ...] = ()
    rollback: bool = False
    plugin: str = ""
    verdict: Verdict = Verdict.REFUTED

    @property
    def breaks(self) -> frozenset[str]:
        """The promises of its scenarios, and the names of those without a promise."""
        return frozenset(claim for name in self.scenarios for claim in CLAIMS[name])

    @property
    def may_fail(self) -> frozenset[str]:
        """The promises that must or may fail. The scenarios of P14 need all machines, the database and the site."""
        promises = self.breaks.union(self.may)
        return promises | {"P14"} if promises & {"P1", "P2", "P3", "P5", "P7", "P12"} else promises

    @property
    def is_disruptive(self) -> bool:
        """Whether a drill or another disruptive scenario must detect it, or a rollback must undo it."""
        return self.rollback or any("acceptance" not in SCENARIOS[name] for name in self.scenarios)

    @property
    def layer(self) -> str:
        """The layer of its first scenario."""
        return next(iter(SCENARIOS[self.scenarios[0]] & LAYERS))


def select(role: Role, at: int = 0) -> MachineSelector:
    """Return a function that selects the machine of a role at index `at`."""
    return lambda harness: harness.with_role(role, at)


def run_on(machine_of: MachineSelector, change: str, undo: str) -> TargetChange:
    """Change a machine with one script and undo that with another, both as root. Both survive a power cut."""

    @contextmanager
    def apply(harness: MutationHarness) -> Iterator[None]:
        machine = machine_of(harness)
        try:
            harness.run(machine, f"{change}\n{SYNC}")
            yield
        finally:
            with changing():
                harness.run(machine, undo)

    return apply


def disable_unit(machine_of: MachineSelector, unit: str) -> TargetChange:
    """Disable a service at boot without stopping it."""
    return run_on(machine_of, f"systemctl disable -q {unit}", f"systemctl enable -q --now {unit}")


def render_edit(path: str, expression: str) -> str:
    """Return a script that edits a file with sed and keeps a copy; it fails if `expression` changes nothing."""
    return (
        f"cp -p {path} {path}.sabotage; sed -i '{expression}' {path}; "
        f"if cmp -s {path} {path}.sabotage; then echo nothing to change in {path} >&2; exit 1; fi"
    )


@contextmanager
def change_nothing(_: MutationHarness) -> Iterator[None]:
    """Do not change the target: the mutation changes the suite, or is a test's example."""
    yield


def combine_changes(*changes: TargetChange) -> TargetChange:
    """Apply several changes in order, and undo them in reverse order."""

    @contextmanager
    def apply(harness: MutationHarness) -> Iterator[None]:
        with ExitStack() as undo:
            for change in changes:
                undo.enter_context(change(harness))
            yield

    return apply
