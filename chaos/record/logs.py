"""Saves what the target logged while a drill's rule was broken: events of Kubernetes, and each machine's errors."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

from chaos.record.history import LOGS
from common import background
from common.quotes import shorten
from common.scripts import read_script
from environments.model import Machine
from health.built import MALFORMED_ERRORS, UNREACHABLE_ERRORS
from provisioning.any_session import AnySession
from results.redaction import Redactor

BEFORE_S, AFTER_S = 15.0, 10.0  # a cause comes before the failure, and may be logged after it
TIMEOUT_S, LINES_MAX = 30.0, 100
POD_LOGS = "/var/log/pods"
# It is no warning when kubelet stops a container, even after failed liveness probes.
EVENT_SELECTORS = ("type=Warning", "type=Normal,reason=Killing")
Events = Sequence[Mapping[str, Any]]


def save_logs(
    session: AnySession, list_events: Callable[[str], Events], span: tuple[float, float], folder: Path
) -> None:
    """Write LOGS, without secrets; `span` is by the wall clock. A source that fails has its error there instead.

    `list_events` takes a field selector.
    """
    since_s, until_s = span[0] - BEFORE_S, span[1] + AFTER_S
    script = read_script(__file__, "machine_logs.sh", round(since_s), round(until_s), LINES_MAX, POD_LOGS)

    def read_events() -> list[str]:
        events = [event for selector in EVENT_SELECTORS for event in list_events(selector)]
        return sorted(select_events(events, since_s, until_s))[:LINES_MAX]

    def read_machine(machine: Machine) -> list[str]:
        return session.shell.check(machine, script, timeout_s=TIMEOUT_S).splitlines()

    sources: dict[str, Callable[[], Iterable[str]]] = {
        "events of Kubernetes": read_events,
        **{f"logs of {machine.name}": partial(read_machine, machine) for machine in session.environment.machines},
    }
    reads = {name: partial(_read_source, source) for name, source in sources.items()}
    redactor, lines = Redactor.of(session.environment), [f"From {_format(since_s)} to {_format(until_s)}"]
    for name, found in background.gather(reads, TIMEOUT_S, [f"not read within {TIMEOUT_S:g} s"]).items():
        lines += ["", f"== {name}", *(shorten(redactor.text(line)) for line in found)]
    (folder / LOGS).write_text("\n".join([*lines, ""]), encoding="utf-8")


def select_events(events: Events, since_s: float, until_s: float) -> Iterator[str]:
    """A line for each event, in the API's JSON, that happened in this time or was repeated around it."""
    for event in events:
        first = event.get("firstTimestamp") or event.get("eventTime") or event["metadata"]["creationTimestamp"]
        last = event.get("lastTimestamp") or (event.get("series") or {}).get("lastObservedTime") or first
        first_s, last_s = (datetime.fromisoformat(text).timestamp() for text in (first, last))
        if first_s <= until_s and since_s <= last_s:
            about = f"{event['involvedObject'].get('kind')} {event['involvedObject'].get('name')}"
            yield f"{_format(last_s)} {about}: {event.get('reason')}: {event.get('message')}"


def _read_source(read: Callable[[], Iterable[str]]) -> list[str]:
    try:
        return list(read()) or ["none"]
    except (*UNREACHABLE_ERRORS, *MALFORMED_ERRORS) as error:
        return [f"not read: {type(error).__name__}: {error}"]


def _format(at_s: float) -> str:
    return f"{datetime.fromtimestamp(at_s, UTC):%FT%TZ}"
