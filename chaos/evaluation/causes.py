"""Which services caused an outage of another one."""

from collections.abc import Mapping, Sequence

from chaos.evaluation.outages import Outage
from chaos.record.history import NOT_MOUNTED

# What each service needs; for those of single machines (`pod/…`), by the part before the slash.
DEPENDENCIES: Mapping[str, tuple[str, ...]] = {
    "public": ("vip",),
    "vip": ("pod",),
    "origin": ("pod",),
    "page/public": ("public", "pod", "sql"),
    "page": ("vip", "pod", "sql"),
    "pod": ("sql", "nfs"),
    "write/row": ("sql",),
    "write/post": ("vip", "pod", "sql"),
    "write/upload": ("vip", "pod", "sql", "nfs"),
    "sql": ("ndb",),
    "reader/public": ("reader/vip",),
    "api/write": ("api/read",),
}


def find_causes(
    service: str, outage: Outage, outages: Mapping[str, Sequence[Outage]], until_s: float
) -> tuple[str, ...]:
    """The causes of an outage: the services that `service` needs and that failed as well; if there are none, itself.

    Of a chain of dependencies, only the last failed one is a cause.
    """
    needed = DEPENDENCIES.get(service, DEPENDENCIES.get(service.partition("/")[0], ()))
    failed = [
        other
        for other in outages
        if {other, other.partition("/")[0]} & {*needed}
        and any(_overlap(outage, theirs, until_s) and not _is_consequence(theirs) for theirs in outages[other])
    ]
    if not failed:
        return (service,)
    return tuple(sorted({cause for other in failed for cause in find_causes(other, outage, outages, until_s)}))


def _is_consequence(outage: Outage) -> bool:
    """A node unmounts the volume after its last replica has left, as in a drain."""
    return [error for error, _ in outage.errors] == [NOT_MOUNTED]


def _overlap(one: Outage, other: Outage, until_s: float) -> bool:
    return one.began_s - one.error_s < other.end_s(until_s) and other.began_s - other.error_s < one.end_s(until_s)
