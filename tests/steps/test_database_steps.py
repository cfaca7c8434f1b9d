"""Steps that need two SQL nodes, which the environment of the mutation tests lacks."""

from types import SimpleNamespace

import pytest

from steps.site.database import ids_rise, same_stored_programs


def create_database(**programs):
    site = SimpleNamespace(database="wordpress")
    nodes = [
        SimpleNamespace(machine=SimpleNamespace(name=name), site=site, query=lambda _, rows=rows: rows)
        for name, rows in programs.items()
    ]
    return SimpleNamespace(nodes=nodes)


@pytest.mark.parametrize("other", [[], [("trigger", "audit", "another text")]])
def test_trigger_that_a_failover_would_lose_fails(other):
    trigger = [("trigger", "audit", "text")]
    same_stored_programs(create_database(sql01=trigger, sql02=trigger))
    with pytest.raises(AssertionError, match="sql02: expected the trigger audit as on sql01"):
        same_stored_programs(create_database(sql01=trigger, sql02=other))


def test_ids_from_reserved_ranges_fail():
    ids_rise([1, 2, 3, 4])
    with pytest.raises(AssertionError, match="expected rising ids"):
        ids_rise([1, 513, 2, 514])
