"""Before each fault on a site that haproof did not build: shows that the machines can go, or refuses."""

import json
import math
import os
import signal
import socket
import subprocess
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryFile

import psutil

from chaos.existing.eviction import Absence, list_preempted
from chaos.planning import REFUSED, PlannedFault
from clients.kubeconfig import ClusterUnreadable, Item
from common.verdict import NotTested
from environments.site import ExistingSite, SiteChaos, SiteMachine
from existing.cluster.facts import Danger, PartKind, Risk, SiteFacts
from existing.cluster.objects import ClusterObjects, explain_failed_reads, get_name
from existing.cluster.risks import list_risks
from existing.cluster.session import SiteSession
from health.built import MALFORMED_ERRORS
from results.redaction import Redactor

COMMAND_TIMEOUT_S, QUOTED_MAX = 60.0, 200
BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
FOR_MORE = 'for more, in [chaos]: health_command = "COMMAND", or settle_s = SECONDS'


class FaultRefused(NotTested):
    """A fault could do lasting harm."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"{REFUSED}{reason}")
        self.reason = reason


@dataclass(frozen=True)
class Gate:
    """Reads the cluster again for each question: Pods move, and stores degrade."""

    session: SiteSession

    def check_fault(self, fault: PlannedFault, *, ends_early: bool = False) -> float:
        """As `check`, for a fault that lasts as planned, or that `ends_early` when the site works again."""
        peers = [peer.name for target in fault.targets for peer in target.peers]
        if fault.kind.host in self.session.site.chaos.shared_hosts:  # any unknown guest there may be one of these
            peers += [machine.name for machine in self.session.facts.machines if not machine.host]
        return self.check([machine.name for machine in fault.machines], peers, Absence.of(fault, ends_early=ends_early))

    def check(self, machines: Collection[str], peers: Collection[str] = (), absence: Absence | None = None) -> float:
        """Raise FaultRefused unless a fault may hit these machines together now, and cut them off from `peers`.

        Returns the seconds after which it has to end, so that no Pod with data is evicted.
        """
        site, facts, absence = self.session.site, self.session.facts, absence or Absence()
        risks = select_open([*self._read_risks(), *self._list_lost_quorums(machines)], site.chaos)
        on_other_machines = [
            one for one in risks if one.danger is Danger.DATA and not one.concerns([*machines, *peers])
        ]
        risks = [one for one in risks if one.concerns([*machines, *peers])]
        risks += list_preempted(self._read_facts(), on_other_machines, machines) if on_other_machines else []
        limit_s = min((absence.compute_limit_s(facts, one) for one in risks if one.eviction), default=math.inf)
        if any(one.eviction for one in risks):
            risks = absence.select_run(site, self._read_facts(), risks, machines)
        if certain := [risk for risk in risks if risk.danger is not Danger.UNSEEN]:
            raise FaultRefused(f"{'; '.join(risk.text for risk in certain)}; {advise_acceptance(certain, site.chaos)}")
        if risks and len({*machines, *self.session.drilled}) > 1:
            unseen = ", ".join(risk.text for risk in risks)
            raise FaultRefused(f"haproof cannot read {unseen}, and drills one machine a run; {FOR_MORE}")
        if reason := run_health_command(site):
            raise FaultRefused(reason)
        return limit_s

    def explain_degraded(self) -> str:
        """Which stores lack a member; empty if none does. Raises FaultRefused if that cannot be read any more."""
        site = self.session.site
        degraded = [one.text for one in select_open(self._read_risks(), site.chaos) if one.danger is Danger.DEGRADED]
        return "; ".join(degraded) or run_health_command(site)

    def note_fault(self, machines: Collection[str]) -> None:
        """Call it when a fault starts, and when its machines are back."""
        self.session.drilled.update(machines)
        self._last_fault.touch()

    def compute_wait_s(self) -> float:
        """What is left of `chaos.settle_s` since the last fault, also one of an earlier run."""
        if not (settle_s := self.session.site.chaos.settle_s) or not self._last_fault.exists():
            return 0.0
        return min(settle_s, max(0.0, self._last_fault.stat().st_mtime + settle_s - time.time()))

    @property
    def _last_fault(self) -> Path:
        return self.session.state.folder / "last-fault"

    def _list_lost_quorums(self, machines: Collection[str]) -> Iterator[Risk]:
        """A database that loses most of its members at once may not start again by itself."""
        lost = self._read_facts().list_lost_parts(machines) if len(machines) > 1 else []
        for part in (one for one in lost if one.kind is PartKind.DATABASE and one.needs_majority):
            text = f"{part.name} would lose its quorum, and may then need to be started by hand"
            yield Risk(danger=Danger.DEGRADED, name=part.name, text=text)

    def _read_facts(self) -> SiteFacts:
        try:
            return self.session.read_facts()
        except ClusterUnreadable as error:
            raise FaultRefused(f"the cluster cannot be read: {error}") from error

    def _read_risks(self) -> list[Risk]:
        objects, facts = ClusterObjects(self.session.reader), self.session.facts
        try:
            self.session.require_same_cluster()
            risks = [*find_runner(facts.machines, objects.nodes), *list_risks(objects, self.session.site, facts)]
        except (ClusterUnreadable, *MALFORMED_ERRORS) as error:
            raise FaultRefused(f"the cluster cannot be read: {error}") from error
        known = {risk.key for risk in facts.risks}
        if hidden := [risk.text for risk in risks if risk.danger is Danger.UNSEEN and risk.key not in known]:
            raise FaultRefused(f"haproof can no longer read {', '.join(hidden)}")
        if failure := explain_failed_reads(one for one in objects.unread.items() if one not in facts.unread):
            raise FaultRefused(failure)
        return risks


def select_open(risks: Sequence[Risk], chaos: SiteChaos) -> list[Risk]:
    """The risks for which the file has no answer."""
    is_covered = bool(chaos.health_command or chaos.settle_s)
    return [
        one for one in risks if not (is_covered if one.danger is Danger.UNSEEN else one.key in chaos.accepted_risks)
    ]


def advise_acceptance(risks: Sequence[Risk], chaos: SiteChaos) -> str:
    """The line of the file that accepts these risks too."""
    keys = dict.fromkeys([*chaos.accepted_risks, *(risk.key for risk in risks)])
    return f"to accept that, in [chaos]: accepted_risks = {json.dumps(list(keys))}"


def find_runner(machines: Sequence[SiteMachine], nodes: Sequence[Item] = ()) -> Iterator[Risk]:
    """The machine on which haproof runs, by its name or address; from inside a container, by its kernel's boot ID."""
    name = socket.gethostname().lower().partition(".")[0]
    addresses = {one.address for interface in psutil.net_if_addrs().values() for one in interface}
    boot_id = BOOT_ID.read_text().strip() if BOOT_ID.exists() else "none"
    same_kernel = [get_name(node) for node in nodes if node["status"]["nodeInfo"].get("bootID") == boot_id]
    for machine in machines:
        has_address = any(str(one) in addresses and not one.is_loopback for one in machine.addresses.values())
        if has_address or machine.name.partition(".")[0] == name or same_kernel == [machine.name]:
            text = f"haproof runs on {machine.name}, and could not bring it back"
            yield Risk(danger=Danger.RUNNER, name=machine.name, text=text, machines=(machine.name,))


def run_health_command(site: ExistingSite) -> str:
    """Why `chaos.health_command` has failed, with its last line; empty if it has succeeded, or if there is none."""
    if not (command := site.chaos.health_command):
        return ""
    with TemporaryFile("w+", errors="replace") as output:
        with subprocess.Popen(
            ["sh", "-c", command], stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True
        ) as process:
            try:
                code = process.wait(COMMAND_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                return f"chaos.health_command did not end within {COMMAND_TIMEOUT_S:g} s"
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
        output.seek(0)
        line = Redactor.of(site).text(output.read()).strip().rpartition("\n")[2][:QUOTED_MAX]
    return f"chaos.health_command exited with {code}{': ' * bool(line)}{line}" if code else ""
