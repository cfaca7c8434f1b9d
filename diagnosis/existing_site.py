"""`status` of an existing site."""

import shlex
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import wait
from dataclasses import replace
from functools import partial

from chaos.existing.gate import select_open
from chaos.faults.journal import Journal
from chaos.faults.marks import Mark, read_drains, read_marks
from common import background
from common.command import spell
from common.text import fill
from diagnosis.cause import Conclusion
from diagnosis.cause import SiteState as Answer
from existing.cluster.facts import Danger
from existing.cluster.objects import DENIED
from existing.cluster.session import SiteSession
from health.existing import SiteState
from health.part_state import Kind, PartState


def diagnose_site(session: SiteSession, env: str, timeout_s: float) -> tuple[Conclusion, Mapping[str, PartState]]:
    """Whether the site works, and the state of each part. `env` is as on the command line."""
    brief, deadline_s = replace(session, limit_s=timeout_s - 0.5), time.monotonic() + timeout_s
    readers = {"marks on VMs": read_marks, "marks on nodes": read_drains}
    reading = {name: background.start(partial(read, brief)) for name, read in readers.items()}
    states = SiteState(brief).states(timeout_s)
    done = wait(reading.values(), max(0, deadline_s - time.monotonic())).done
    marks = [mark for one in done if not one.exception() for mark in one.result()]
    others = {name: state for name, state in states.items() if not state.is_healthy and name != "site"}
    wrong = [f"{name}: {state}" for name, state in others.items() if not state.is_late]
    degraded = [
        one.text for one in select_open(session.facts.risks, session.site.chaos) if one.danger is Danger.DEGRADED
    ]
    if degraded and not others:
        wrong, states = degraded, {**states, "stores": PartState("; ".join(degraded))}
    commands: list[str] = []
    if session.mismatch:
        return Conclusion(Answer.UNKNOWN, f"The kubeconfig: {session.mismatch}"), {}
    if marks or Journal(session.state.journal_file).list_pending():
        holder = session.state.holder() or next((mark.line.owner for mark in marks if not mark.has_ended), None)
        wrong.insert(0, f"a drill is at work: {holder}" if holder else f"a drill has left {_name_faults(marks)}")
        commands += [] if holder else [spell(f"haproof heal --env {shlex.quote(env)}")]
    if not commands and others.keys() & {"nodes", "replicas", "workloads"}:
        context = ["--context", name] if (name := session.facts.pin_context(session.site).context) else []
        kubectl = shlex.join(["kubectl", "--kubeconfig", str(session.site.kubeconfig_file), *context])
        commands += [] if states["nodes"].is_unread else [f"{kubectl} get nodes,pods -A -o wide"]
    conclude = partial(Conclusion, commands=tuple(commands), evidence=tuple(wrong))
    if states["site"].kind is Kind.UNFINISHED:
        return conclude(Answer.UNKNOWN, "The visit of the site did not finish."), states
    if not states["site"].is_healthy:
        return conclude(Answer.DOWN, f"The site is down: {states['site']}."), states
    if wrong:
        return conclude(Answer.REDUCED, f"The site works, but {wrong[0]}."), states
    unread = [resource for resource, reason in session.facts.unread if reason != DENIED]
    unread += [name for name, one in reading.items() if one not in done or one.exception()]
    if unchecked := others or unread:
        sentence = f"The site works; these checks did not finish: {', '.join(unchecked)}."
        return Conclusion(Answer.REDUCED, sentence), states
    return Conclusion(Answer.HEALTHY, "The site is healthy."), states


def _name_faults(marks: Sequence[Mark]) -> str:
    return ", ".join(f"“{one.fault}” on {one.label}" for mark in marks for one in mark.line.faults) or "a fault"


def format_status(answer: Conclusion, states: Mapping[str, PartState]) -> str:
    """The conclusion, its commands and the state of each part, as text for a terminal."""
    commands = [f"\n    {command}" for command in answer.commands]
    parts = [fill(f"{name:<11}{state}", hanging=" " * 11) for name, state in states.items()]
    return "\n".join([fill(answer.sentence), *commands, "", *parts, ""])
