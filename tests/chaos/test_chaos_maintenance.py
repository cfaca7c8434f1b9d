"""Upgrades and updates as drills: what they refuse, and what they record."""

from types import SimpleNamespace
from unittest import mock

import pytest

from chaos.drills import DRILLS
from chaos.evaluation.injected import list_injected_faults
from chaos.maintenance import MAINTENANCE, RecordedSteps, prepare_maintenance
from chaos.planning import DrillNotStarted
from common.errors import ActionFailed
from environments.load import find_environment, load_environment
from provisioning.action import Interruption

LAB = load_environment(find_environment("lab"))
SESSION = SimpleNamespace(environment=LAB)


def create_action(name, *pending):
    return SimpleNamespace(name=name, pending=lambda: pending, apply=mock.Mock())


def test_no_certification_or_night_changes_a_target_for_good():
    assert not MAINTENANCE.keys() & DRILLS.keys()


@pytest.mark.parametrize("plan", [False, True])
def test_work_waits_for_the_probes(plan):
    earlier, work = create_action("machines restarted", "uncordon a"), create_action("machines updated", "restart a")
    assert prepare_maintenance(SESSION, [earlier], work, plan=plan) == [
        "This drill changes lab for good:",
        "  restart a",
    ]
    assert (earlier.apply.called, work.apply.called) == (not plan, False)


def test_drill_without_work_does_not_start():
    with pytest.raises(DrillNotStarted, match="all nodes have the version of Kubernetes in the file"):
        prepare_maintenance(SESSION, [], create_action("Kubernetes upgraded"))


def test_no_other_edit_interrupts_visitors_unmeasured():
    earlier = create_action("machines restarted", Interruption("restart srv-nfs01", "no files", 60))
    with pytest.raises(DrillNotStarted, match="needs a build of its own: restart srv-nfs01"):
        prepare_maintenance(SESSION, [earlier], create_action("machines updated", "restart a"))
    earlier.apply.assert_not_called()


def test_step_that_fails_is_never_recorded_as_undone():
    events = []
    watch = RecordedSteps(lambda _: None, SimpleNamespace(record=lambda event, **_: events.append(event)))
    with watch.during("kubelet upgrade", LAB.machines[0]):
        pass
    with pytest.raises(ActionFailed), watch.during("kubelet upgrade", LAB.machines[1]):
        raise ActionFailed("apt failed")
    faults = [(fault.targets, fault.heal_ended_s is not None) for fault in list_injected_faults(events)]
    assert faults == [(("srvk8s-master01",), True), (("srvk8s-master02",), False)]
