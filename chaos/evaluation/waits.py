"""How long shoppers and editors waited in each round: from a first attempt until one of theirs was confirmed."""

from collections.abc import Iterable, Iterator, Sequence

from chaos.evaluation.doubt import find_covering, find_disturbances
from chaos.evaluation.injected import InjectedFault, group_rounds
from chaos.record.history import ORDER, History, TimeLimit, WriteResult
from results.services import PAGES
from results.timers import EDITOR_TIMEOUT_S
from results.tolerances import PAGE_RESPONSE_MAX_S
from results.waits import EDITORS, SHOPPERS, Wait

PEOPLE = {ORDER: SHOPPERS, "post": EDITORS, "upload": EDITORS}  # by what they write
ORDER_MAX_S = 3 * PAGE_RESPONSE_MAX_S  # the cart, the checkout, and the order


def measure_waits(history: History, faults: Sequence[InjectedFault]) -> tuple[Wait, ...]:
    """For each round, of shoppers and of editors if they took part. A request that the fault met counts from then."""
    by_person: dict[tuple[str, str], list[WriteResult]] = {}
    for write in history.select(WriteResult):
        if write.item_type in PEOPLE:
            by_person.setdefault((write.item_type, write.shopper), []).append(write)
    spans = [(PEOPLE[kind], *span) for (kind, _), writes in by_person.items() for span in _list_spans(writes)]
    disturbances, waits = find_disturbances(history, faults), []
    for group, next_s in group_rounds(faults):
        first = group[0]
        subject = first.host or ", ".join(dict.fromkeys(name for fault in group for name in fault.targets))
        for people in (SHOPPERS, EDITORS):
            in_round = [
                (max(began_s, first.inject_began_s), ended_s, is_over)
                for who, began_s, ended_s, is_over in spans
                if who == people and ended_s > first.inject_began_s and began_s < next_s
            ]
            if in_round:
                began_s, ended_s, is_over = max(in_round, key=lambda span: min(span[1], next_s) - span[0])
                doubt = find_covering(disturbances, began_s, ended_s)
                allowed_s = _compute_allowed_s(history.select(TimeLimit), first) if people == SHOPPERS else None
                seconds = min(ended_s, next_s) - began_s
                waits.append(
                    Wait(subject, people, seconds, is_over, doubt.describe(history) if doubt else "", allowed_s)
                )
    return tuple(waits)


def _list_spans(writes: Iterable[WriteResult]) -> Iterator[tuple[float, float, bool]]:
    """Of one person: from each first attempt to the end of the next one that was confirmed, and whether one was."""
    began_s = ended_s = None
    for write in sorted(writes, key=lambda write: write.started_s):
        began_s, ended_s = write.started_s if began_s is None else began_s, write.ended_s
        if write.acknowledged:
            yield began_s, ended_s, True
            began_s = None
    if began_s is not None and ended_s is not None:
        yield began_s, ended_s, False


def _compute_allowed_s(limits: Iterable[TimeLimit], fault: InjectedFault) -> float | None:
    """For as long as pages may fail; a request of that time may hang until its timeout, and then the order follows."""
    pages = [limit for limit in limits if limit.service in PAGES and limit.machine in ("", fault.targets[0])]
    if not pages:
        return None
    failing_s = max(limit.seconds + limit.second_outage_s for limit in pages)
    return failing_s + (EDITOR_TIMEOUT_S if failing_s else 0.0) + ORDER_MAX_S
