"""The harness of the mutation tests: changes the target, runs scenarios, waits until it is healthy, rolls it back."""

import json
import tempfile
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path

from kubernetes.client.exceptions import ApiException

from clients.kubernetes import UNAVAILABLE, Cluster
from common.parallel import in_parallel
from common.poll import DeadlineExceeded, NotYet, poll
from common.verdict import Finding, Verdict
from environments.load import find_environment, load_environment
from environments.model import Environment, Machine
from environments.permission import explain_denial
from environments.roles import Role
from health.built import TargetState
from lab.daemon.supervisor import ADMINISTRATOR
from provisioning.build import Reporter
from provisioning.consent import accept
from provisioning.session import EXPECTED_ERRORS, Session, open_session
from steps.cluster.cluster import list_unready_workloads
from tests.sabotage import forked
from tests.sabotage.features import ROOT

SNAPSHOT = "built"
SCRIPT_TIMEOUT_S = 240
HEALTHY_TIMEOUT_S = 600  # Kubernetes waits up to 300 s before it restarts a container that exited several times
RUN_TIMEOUT_S = 3600  # all drills take half of it
OUTPUT_LENGTH = 4000  # last characters of pytest's output in error messages
COMPLETE_RUN = (0, 1)  # pytest's exit codes of a complete run
COLLECTOR = "tests.sabotage.collector"
KUBECTL = "export KUBECONFIG=/etc/kubernetes/admin.conf; "


class ScenariosNotRun(Exception):
    """The scenarios did not run; the message contains the end of pytest's output."""


class NotPermitted(Exception):
    """Mutation tests may not change this target; the message says why and what to do."""


# Errors that `prepare_harness` raises; each message says what to do.
PREPARATION_ERRORS = (NotPermitted, DeadlineExceeded, *EXPECTED_ERRORS)


@dataclass(frozen=True)
class MutationHarness:
    """A session without the target's lock: the pytest process that runs the scenarios takes the lock."""

    session: Session
    env: str

    @property
    def environment(self) -> Environment:
        """The target as declared."""
        return self.session.environment

    @cached_property
    def cluster(self) -> Cluster:
        """The Kubernetes API."""
        return self.session.cluster

    def with_role(self, role: Role, at: int = 0) -> Machine:
        """Return the machine of a role at index `at`."""
        return self.environment.with_role(role)[at]

    def run(self, machine: Machine, script: str, stdin: str = "") -> str:
        """Run `script` on a machine as root and return its output; raises ActionFailed."""
        return self.session.shell.check(machine, f"set -e; {script}", stdin=stdin, timeout_s=SCRIPT_TIMEOUT_S)

    def kubectl(self, arguments: str, stdin: str = "") -> str:
        """Run kubectl as the cluster's administrator and return its output; raises ActionFailed."""
        return self.run(self.with_role(Role.CONTROL_PLANE), f"{KUBECTL}kubectl {arguments}", stdin)

    def run_scenarios(
        self, scenarios: Collection[str], plugin: str = "", *, seed: int | None = None
    ) -> Mapping[str, Finding]:
        """Run scenarios with `pytest --no-build` and return the findings; raises ScenariosNotRun if one is missing.

        `seed` selects the machines that drills hit.
        """
        if not scenarios:
            return {}
        with tempfile.TemporaryDirectory() as folder:
            names, results, output = (Path(folder) / name for name in ("scenarios.json", "results.json", "output"))
            names.write_text(json.dumps(sorted(scenarios)))
            arguments = ["features", "-q", "--no-build", "--env", self.env, "--chaos", self.environment.name]
            arguments += ["--drills", "all", *([] if seed is None else ["--seed", str(seed)])]
            arguments += ["-p", COLLECTOR, "--scenarios", str(names), "--results", str(results)]
            # Hypothesis' plugin imports all of Hypothesis when a run ends: that adds half of the run's time.
            arguments += ["-p", "no:hypothesispytest", "-p", "no:cacheprovider", *(["-p", plugin] if plugin else [])]
            try:
                code = forked.run(arguments, ROOT, output, RUN_TIMEOUT_S)
            except forked.PytestTimeout as error:
                raise ScenariosNotRun(f"pytest {error}: {output.read_text()[-OUTPUT_LENGTH:]}") from error
            last_output = output.read_text()[-OUTPUT_LENGTH:].strip()
            if code not in COMPLETE_RUN or not results.exists():
                raise ScenariosNotRun(f"pytest exited with {code}: {last_output}")
            findings = json.loads(results.read_text())
        if missing := {*scenarios} - {*findings}:
            raise ScenariosNotRun(f"pytest wrote no result of {', '.join(sorted(missing))}: {last_output}")
        return {name: Finding(Verdict(verdict), reason) for name, (verdict, reason) in findings.items()}

    def wait_until_healthy(self) -> None:
        """Wait until every part of the target is healthy; raises DeadlineExceeded with the parts that are not."""
        state = TargetState(self.session)

        def is_healthy() -> bool:
            state.check_healthy()
            try:
                failures = [line for lines in list_unready_workloads(self.cluster).values() for line in lines]
            except (ApiException, *UNAVAILABLE) as error:
                raise NotYet(f"the Kubernetes API does not respond: {type(error).__name__}") from error
            if failures:
                raise NotYet("; ".join(failures))
            return True

        poll("a healthy target", is_healthy, timeout_s=HEALTHY_TIMEOUT_S, interval_s=1)

    @property
    def has_snapshot(self) -> bool:
        """Whether every machine has a snapshot to roll back to."""
        return all(self._has_snapshot(machine) for machine in self.environment.machines)

    def take_snapshot(self) -> None:
        """Replace the snapshots of all machines by new ones; raises HypervisorError.

        All machines are paused first. Snapshots of data nodes from different moments are no consistent database.
        """
        hypervisor, machines = self.session.hypervisor, self.environment.machines
        try:
            in_parallel(machines, lambda machine: hypervisor.suspend(machine.vmid))
            for machine in machines:
                if self._has_snapshot(machine):
                    hypervisor.task("delete", f"qemu/{machine.vmid}/snapshot/{SNAPSHOT}")
                hypervisor.task("post", f"qemu/{machine.vmid}/snapshot", snapname=SNAPSHOT)
        finally:
            in_parallel(machines, lambda machine: hypervisor.resume(machine.vmid))
        self.wait_until_healthy()

    def roll_back(self) -> None:
        """Roll all disks back, start every machine, and wait until the target is healthy; raises HypervisorError."""
        hypervisor, machines = self.session.hypervisor, self.environment.machines
        in_parallel([m for m in machines if hypervisor.power(m.vmid) != "stopped"], lambda m: hypervisor.stop(m.vmid))
        for machine in machines:
            hypervisor.task("post", f"qemu/{machine.vmid}/snapshot/{SNAPSHOT}/rollback")
        in_parallel(machines, lambda machine: hypervisor.start(machine.vmid))
        self.wait_until_healthy()

    def _has_snapshot(self, machine: Machine) -> bool:
        rows = self.session.hypervisor.call("get", f"qemu/{machine.vmid}/snapshot")
        return SNAPSHOT in {row["name"] for row in rows}


def with_administrator_token(session: Session) -> Session:
    """Return the session with the lab's administrator token: the token of builds may not take snapshots."""
    hypervisor = session.environment.hypervisor.model_copy(update={"token_id": ADMINISTRATOR})
    return replace(session, environment=session.environment.model_copy(update={"hypervisor": hypervisor}))


def prepare_harness(env: str, chaos: str, reporter: Reporter, *, snapshot: bool) -> MutationHarness:
    """Build the target, wait until it is healthy, and take a snapshot if `snapshot`; raises PREPARATION_ERRORS."""
    if load_environment(find_environment(env)).hypervisor.provider != "lab":
        raise NotPermitted(
            "mutation tests roll all disks back, and what was written since is lost: they run on the lab only, and "
            f'{env} does not have provider = "lab" in [hypervisor]'
        )
    session = open_session(env)
    if reason := explain_denial(session.environment, chaos):
        raise NotPermitted(reason)
    session = with_administrator_token(session)
    with session.locked("preparing mutation tests"):
        session.build(reporter, ask=accept)
        harness = MutationHarness(session, env)
        harness.wait_until_healthy()
        if snapshot:
            harness.take_snapshot()
    return harness
