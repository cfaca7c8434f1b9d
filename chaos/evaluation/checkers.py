"""Checks of a whole drill. Those of single services are in `chaos.evaluation.rules`.

A check reads the record and yields findings, but none if all is well. If it cannot decide, it yields an inconclusive
one with the reason. To add a check, write a function and list it in CHECKERS.
"""

from collections.abc import Callable, Iterable, Sequence

from chaos.evaluation.injected import InjectedFault
from chaos.record.history import Aborted, History, ProbeResult
from common.verdict import Finding, Verdict

Checker = Callable[[History, Sequence[InjectedFault]], Iterable[Finding]]


def drill_was_not_stopped(history: History, _: Sequence[InjectedFault]) -> Iterable[Finding]:
    """A drill that stopped early has failed if the target was the reason; otherwise it proves nothing."""
    for aborted in history.select(Aborted):
        if aborted.failed:
            yield Finding(Verdict.REFUTED, aborted.reason)
        else:
            yield Finding(Verdict.INCONCLUSIVE, f"the drill stopped early: {aborted.reason}")


def faults_were_injected_and_undone(_: History, faults: Sequence[InjectedFault]) -> Iterable[Finding]:
    """Without a fault, nothing was tested; one that was not undone makes every outage longer."""
    if not faults:
        yield Finding(Verdict.INCONCLUSIVE, "no fault was injected, so nothing was tested")
    for fault in faults:
        for done_s, problem in ((fault.inject_ended_s, "was not completed"), (fault.heal_ended_s, "was never undone")):
            if done_s is None:
                yield Finding(Verdict.INCONCLUSIVE, f"{fault.name} of {', '.join(fault.targets)} {problem}")


def services_were_probed(history: History, _: Sequence[InjectedFault]) -> Iterable[Finding]:
    """Without probes, nothing was measured."""
    if not history.select(ProbeResult):
        yield Finding(Verdict.INCONCLUSIVE, "nothing was probed")


def drill_finished(history: History, _: Sequence[InjectedFault]) -> Iterable[Finding]:
    """Without its last phase, a drill has not compared what was written with what exists."""
    if history.phase("end") is None and not history.select(Aborted):
        yield Finding(Verdict.INCONCLUSIVE, "the drill did not finish")


# In this order: of findings with the same verdict, a result shows the first.
CHECKERS: Sequence[Checker] = (
    drill_was_not_stopped,
    faults_were_injected_and_undone,
    services_were_probed,
    drill_finished,
)
