"""After Ctrl-C, a load test sends no more load and cuts no power, even if a library hides the interrupt."""

from unittest import mock

import pytest
import requests

from environments.model import Visit
from load import disruptions, leftovers, run
from load.plan import Plan
from load.workers.arrivals import Shape, build_segments
from tests.common.test_interrupts import discard_interrupt, replace_interrupt
from tests.load.test_load import LAB, LAB_SUBJECT
from tests.load.test_load_disruptions import without_marks  # noqa: F401 - a fixture

pytestmark = pytest.mark.usefixtures("_default_handler")
with_libraries = pytest.mark.parametrize("library", [discard_interrupt, replace_interrupt])


@with_libraries
@pytest.mark.parametrize("prepare", [run.check_site, run.list_pages])
def test_interrupt_of_a_request_before_the_load_is_raised(prepare, library, monkeypatch):
    def get(*_, **__):
        library()
        return mock.Mock(status_code=200, is_redirect=False, content=b"[]")

    monkeypatch.setattr(requests.Session, "get", get)
    plan = Plan(url="http://127.0.0.1:9/", segments=build_segments(Shape.CONSTANT, 1, 1), weights={Visit.READ: 1})
    with pytest.raises(KeyboardInterrupt):
        prepare(LAB_SUBJECT, plan)


@with_libraries
def test_interrupt_of_the_clean_up_between_trials_is_raised(library, monkeypatch):
    monkeypatch.setattr(leftovers, "delete_marked_content", lambda _: library())
    with pytest.raises(KeyboardInterrupt):
        leftovers.delete_written_content(mock.Mock())


@with_libraries
@pytest.mark.parametrize(
    ("moment", "expected"),
    [
        ("check_healthy", []),
        ("roles", []),
        ("inject", ["inject", "heal"]),
        ("heal", ["inject", "search", "heal"]),
    ],
)
def test_interrupt_around_a_power_cut_ends_the_search_and_heals(moment, expected, library, monkeypatch):
    calls = mock.Mock(**{f"{moment}.side_effect": lambda *_: library()})
    monkeypatch.setattr(disruptions, "TargetState", lambda _: calls)
    monkeypatch.setattr(disruptions, "Journal", lambda _: calls)
    monkeypatch.setattr(disruptions, "KINDS", {"power cut": calls})
    monkeypatch.setattr(disruptions, "PendingHeal", mock.Mock())
    monkeypatch.setattr(disruptions, "SiteRunning", mock.Mock())
    monkeypatch.setattr(disruptions, "start_healer", mock.MagicMock())
    monkeypatch.setattr(disruptions, "select_machines", lambda *_: LAB.machines[:1])
    outage = disruptions.MachineOutage("data node", settled_s=0)
    with pytest.raises(KeyboardInterrupt), disruptions.keep_outage(mock.Mock(), "lab", outage, seed=0):
        calls.search()
    assert [name for name, *_ in calls.mock_calls if name in ("inject", "search", "heal")] == expected
