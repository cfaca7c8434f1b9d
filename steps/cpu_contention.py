"""Interference: whether load on one part of the target slows down another part."""

import statistics
import time
from collections.abc import Iterator

import pymysql
import pytest
from pytest_bdd import then, when

from chaos.faults.kinds import FaultTarget, get_kind
from common.parallel import in_parallel
from common.verdict import Emulated
from environments.model import Machine
from environments.roles import Role
from provisioning.actions.sql_node import PORT
from provisioning.session import Session
from steps.cluster.nodes import find_containers
from steps.guests import Guests

QUERIES = 200
EXPIRES_S = 120.0  # then the load ends by itself
# Queries may take twice as long, plus a few milliseconds of noise: visitors would not notice that.
FACTOR_MAX, NOISE_MS = 2.0, 5.0


def measure_median_ms(target: Session) -> float:
    """The median time in which the SQL node counts the site's posts, over one connection; raises pymysql.Error."""
    site = target.environment.wordpress
    took_s = []
    with pymysql.connect(
        host=str(target.database.address),
        port=PORT,
        user=site.database_user,
        password=site.database_password.reveal().encode(),  # PyMySQL would encode a text as Latin-1
        database=site.database,
    ) as connection:
        for _ in range(QUERIES):
            began_s = time.monotonic()
            with connection.cursor() as cursor:
                cursor.execute("SELECT COUNT(*) FROM wp_posts")
                cursor.fetchall()
            took_s.append(time.monotonic() - began_s)
    return 1000 * statistics.median(took_s)


@pytest.fixture
def busy_workers(target: Session, guests: Guests) -> Iterator[tuple[Machine, ...]]:
    """The workers; their load ends after the scenario. Raises Emulated if the database shares their processors."""
    workers = target.environment.with_role(Role.WORKER)
    if shared := find_containers(workers, guests):
        raise Emulated(f"containers that share processors with the database: {', '.join(sorted(shared))}")
    yield workers
    kind = get_kind("processors busy")
    in_parallel(workers, lambda machine: kind.heal(target, machine))


@when("every processor of every worker is busy", target_fixture="query_times")
def workers_busy(target: Session, busy_workers: tuple[Machine, ...]) -> tuple[float, float]:
    """The median query time before and during the load, in milliseconds."""
    kind = get_kind("processors busy")
    before_ms = measure_median_ms(target)
    in_parallel(busy_workers, lambda machine: kind.inject(target, FaultTarget(machine, expires_s=EXPIRES_S)))
    return before_ms, measure_median_ms(target)


@then("the database answers as fast as before")
def as_fast(query_times: tuple[float, float]) -> None:
    """Compares the medians of many queries."""
    before_ms, during_ms = query_times
    most_ms = FACTOR_MAX * before_ms + NOISE_MS
    assert during_ms <= most_ms, (
        f"expected a median query time up to {most_ms:.1f} ms ({before_ms:.1f} ms without load), "
        f"found {during_ms:.1f} ms"
    )
