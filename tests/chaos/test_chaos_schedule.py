"""Random schedules: reproducible by their seed, only permitted faults, reduced to the smallest that still fails."""

from collections.abc import Sequence
from itertools import combinations

from hypothesis import given
from hypothesis import strategies as st

from chaos.drills import FaultStep
from chaos.planning import count_machines_down, select_targets
from chaos.schedule import FAULTS, create_drill, create_schedule, reduce_schedule
from tests.chaos.test_chaos_fault import FACTS


@given(st.integers(0, 10**6), st.integers(1, 6), st.floats(10, 120), st.integers(1, 4))
def test_schedule_respects_its_limits(seed: int, count: int, duration_s: float, down_max: int) -> None:
    drill = create_schedule(FACTS, seed, count, duration_s, down_max)
    assert drill == create_schedule(FACTS, seed, count, duration_s, down_max)
    assert 1 <= len(drill.steps) <= count
    assert drill.hold_s <= duration_s + 0.2
    assert count_machines_down(select_targets(drill, FACTS, seed)) <= down_max
    for earlier, later in combinations(drill.steps, 2):
        if earlier.selector == later.selector:
            assert earlier.after_s + earlier.hold_s < later.after_s


@given(st.sets(st.integers(0, 7), min_size=1, max_size=3), st.integers(8, 12))
def test_reduced_schedule_has_only_needed_faults(needed: set[int], count: int) -> None:
    steps = [FaultStep("power cut", f"machine{number}", 5, number) for number in range(count)]
    attempts = []

    def fails(subset: Sequence[FaultStep]) -> bool:
        attempts.append(subset)
        return needed <= {int(step.after_s) for step in subset}

    assert {int(step.after_s) for step in reduce_schedule(steps, fails)} == needed
    assert len(attempts) <= count


@given(st.integers(0, 10**6))
def test_partition_overlaps_no_other_fault_of_data_nodes(seed: int) -> None:
    steps = create_schedule(FACTS, seed, 6, 60, 4).steps
    for step in (step for step in steps if step.fault == "partition"):
        concurrent_steps = [
            other
            for other in steps
            if other.after_s < step.after_s + step.hold_s and step.after_s < other.after_s + other.hold_s
        ]
        assert [other for other in concurrent_steps if other.selector.startswith("srvdbm0")] == [step]


def test_schedules_cover_all_machines_and_faults() -> None:
    steps = [step for seed in range(200) for step in create_schedule(FACTS, seed, 4, 90, 4).steps]
    assert {step.selector for step in steps} == {machine.name for machine in FACTS.machines}
    assert {step.fault for step in steps} == {fault for fault, _ in FAULTS}


def test_reduced_schedule_has_shortest_failing_durations() -> None:
    """Two faults are needed, one for at least nine seconds: its 30 s are halved once, as 7.5 s would be too short."""
    steps = [FaultStep("hang", "a", 30, 0), FaultStep("hang", "b", 20, 40), FaultStep("hang", "c", 30, 70)]

    def fails(subset: Sequence[FaultStep]) -> bool:
        durations_s = {step.selector: step.hold_s for step in subset}
        return durations_s.get("a", 0) >= 9 and "c" in durations_s

    reduced_steps = reduce_schedule(steps, fails)
    assert {step.selector: step.hold_s for step in reduced_steps} == {"a": 15, "c": 5}
    assert fails(reduced_steps)


def test_schedule_describes_its_faults() -> None:
    drill = create_drill([FaultStep("hang", "srvdbm01", 5, 10), FaultStep("power cut", "srv-nfs01", 8.5, 2)], 7)
    assert drill.description == "power cut of srv-nfs01 at 2 s for 8.5 s; hang of srvdbm01 at 10 s for 5 s"
    assert drill.hold_s == 15
