"""The results of a night, for the text collector of node_exporter. alerts.yml has rules for them."""

from datetime import datetime
from pathlib import Path

from prometheus_client import CollectorRegistry, Gauge, write_to_textfile

from certificate.record import Record
from common.verdict import Verdict
from nightly.memory import Memory


def write(file: Path, name: str, memory: Memory, record: Record | None, began: datetime, ended: datetime) -> None:
    """Replace the file at once with the metrics of the environment `name`, readable for node_exporter's user.

    Without a certificate, the metrics of promises and usage are left out. Raises OSError.
    """
    registry = CollectorRegistry()

    def add(metric: str, meaning: str, labels: tuple[str, ...], values: dict[tuple[str, ...], float]) -> None:
        gauge = Gauge(metric, meaning, ("environment", *labels), namespace="haproof", registry=registry)
        for key, value in values.items():
            gauge.labels(name, *key).set(value)

    add("night_end_timestamp_seconds", "When the last night ended.", (), {(): ended.timestamp()})
    add("night_duration_seconds", "How long the last night took.", (), {(): (ended - began).total_seconds()})
    add("messages_waiting", "Messages that the last night could not deliver.", (), {(): len(memory.outbox)})
    add(
        "problem_start_timestamp_seconds",
        "Since when a problem is open.",
        ("severity", "subject"),
        {(problem.severity, subject): problem.since.timestamp() for subject, problem in memory.problems.items()},
    )
    if record:
        add(
            "promise",
            "1 for the verdict that a promise got in the last check, else 0.",
            ("promise", "verdict"),
            {(row.promise.id, one): row.verdict is one for row in record.promises for one in Verdict},
        )
        add(
            "used_ratio",
            "How much is used of something that can run out; at 1 it has.",
            ("resource",),
            {(usage.name,): usage.share / usage.limit for usage in record.usage},
        )
    write_to_textfile(str(file), registry)
    file.chmod(0o644)
