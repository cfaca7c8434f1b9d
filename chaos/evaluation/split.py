"""What a record shows of a split target: addresses with two owners, and writes through several SQL nodes."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence

from chaos.evaluation.injected import InjectedFault
from chaos.record.history import History, StateChange, WriteResult
from common.verdict import Finding, Verdict
from health.part_state import NO_RESPONSE
from results.services import OWNERS

AND = " and "  # between the owners in a state


def describe_splits(history: History, faults: Sequence[InjectedFault]) -> list[str]:
    """A sentence for each address that had several owners, and one for the SQL nodes; empty without such data."""
    lines = list(_describe_owners(history))
    owners = _group_owners(history)
    unknown = [address for address, seen in owners.items() if any(one.state.startswith(NO_RESPONSE) for one in seen)]
    lines += [f"the owner of {address} was not always known" for address in unknown]
    if owners and not lines:
        lines.append("no address had two owners")
    return [*lines, *_describe_writes(history, faults)]


def addresses_have_one_owner_again(history: History, _: Sequence[InjectedFault]) -> Iterable[Finding]:
    """At the end of a drill that has looked for their owners."""
    for address, changes in _group_owners(history).items() if history.phase("end") else ():
        if (state := changes[-1].state).startswith(NO_RESPONSE):
            yield Finding(Verdict.INCONCLUSIVE, f"the owner of {address} is not known ({state})")
        elif AND in state:
            yield Finding(Verdict.REFUTED, f"after the repair, {state} still both have {address}")


def _group_owners(history: History) -> dict[str, list[StateChange]]:
    changes = defaultdict[str, list[StateChange]](list)
    for change in history.select(StateChange):
        if change.subject.startswith(OWNERS):
            changes[change.subject.removeprefix(OWNERS)].append(change)
    return changes


def _describe_owners(history: History) -> Iterator[str]:
    for address, changes in _group_owners(history).items():
        lengths_s = defaultdict[str, float](float)
        for change, until_s in zip(changes, [*(one.at_s for one in changes[1:]), history.ended_s], strict=True):
            if AND in change.state and not change.state.startswith(NO_RESPONSE):
                lengths_s[change.state] += until_s - change.at_s
        for owners, length_s in lengths_s.items():
            yield f"{owners} both had {address} for about {length_s:.0f} s"


def _describe_writes(history: History, faults: Sequence[InjectedFault]) -> Iterator[str]:
    """In the second half of the fault, when the database has had time to decide."""
    writes = [write for write in history.select(WriteResult) if write.machine]
    for fault in faults if writes else ():
        if fault.inject_ended_s is None or fault.heal_began_s is None:
            continue
        since_s, until_s = (fault.inject_ended_s + fault.heal_began_s) / 2, fault.heal_began_s
        late = [write for write in writes if since_s <= write.started_s and write.ended_s <= until_s]
        accepting = sorted({write.machine for write in late if write.acknowledged})
        yield f"during the fault, {AND.join(accepting) or 'no SQL node'} accepted writes"
