"""`--plan` says which promises stay untested, and its lines change that."""

import tomllib
from types import SimpleNamespace

import pytest

from certificate.features import get_tags, list_scenarios, needs_nas, needs_page_cache
from common.verdict import NotTested
from environments.edge_gaps import forecast_edge_gaps
from environments.load import find_environment, load_environment, merge_settings
from environments.model import Environment
from steps import drills
from steps.forecast import FEATURES, describe_run, forecast_run, format_forecast, list_step_checks
from tests.support.owner_file import NAME, add_planned_lines, write_guide_file

SCENARIOS = [one for one in list_scenarios(FEATURES) if not (needs_page_cache(one) or needs_nas(one))]
SEED = tomllib.loads(find_environment("seed").read_text())
PLACEHOLDERS = {
    '"ADDRESS"': '"other@example.org"',
    '"URL"': '"rest:https://backups.example.org/"',
    '"TYPE KEY"': '"ssh-ed25519 AAAA"',
}


def add_lines(settings, lines):
    for line in lines:
        filled = line
        for placeholder, value in PLACEHOLDERS.items():
            filled = filled.replace(placeholder, value)
        settings = merge_settings(settings, tomllib.loads(filled))
    return settings


def forecast(settings, named="seed"):
    return forecast_run(Environment.model_validate(settings), named)


def list_lines(result):
    return list(dict.fromkeys(line for obstacle in result.obstacles for line in obstacle.lines))


@pytest.fixture(scope="module")
def complete():
    """seed.toml with the lines that its forecast names."""
    return add_lines(SEED, list_lines(forecast(SEED)))


def test_file_of_the_guide_names_each_missing_line_with_its_promises():
    promises = {}
    for obstacle, ids in forecast(SEED).obstacles.items():
        promises.setdefault(obstacle.lines[0].partition(" = ")[0], set()).update(ids)
    assert promises.pop("chaos.allowed") >= {"P1", "P2", "P3", "P4", "P5", "P6", "P7", "P9", "P12", "P13", "M3"}
    assert promises == {
        "chaos.machines_down_max": {"P6", "P12", "P14"},
        "edge.outside": {"P9"},
        "edge.imap": {"P10"},
        "edge.unauthorised_email": {"P10"},
        "backup.repository": {"M3"},
        "machine_backups.storage": {"M3"},
    }


def test_named_lines_leave_only_the_unbuilt_promises(complete):
    result = forecast(complete)
    assert (result.untested, result.obstacles) == (("M1", "M2"), {})


def test_owners_file_for_the_lab_leaves_only_the_unbuilt_promises(tmp_path):
    write_guide_file(tmp_path / "my.toml")
    add_planned_lines(tmp_path / "my.toml")
    environment = load_environment(tmp_path / "my.toml")
    assert forecast_run(environment, NAME).untested == ("M1", "M2")
    assert (environment.public_side.mailbox, bool(environment.public_side.imap)) == (None, True)


def without(settings, *keys):
    return {key: value for key, value in settings.items() if key not in keys}


def test_one_kind_of_backup_is_enough(complete):
    assert forecast(without(complete, "backup")).obstacles == {}
    assert forecast(without(complete, "backup", "machine_backups")).untested == ("M1", "M2", "M3")


def test_machines_without_disks_leave_file_systems_untested(complete):
    result = forecast(complete | {"machines": [without(machine, "disks_gib") for machine in complete["machines"]]})
    assert result.untested == ("M1", "M2", "M4")
    assert 'in [[machines]]: disks_gib = { "/var/log" = 2 }' in format_forecast(result)


def test_site_without_public_host_leaves_its_promises_untested(complete):
    machines = [machine for machine in complete["machines"] if machine["role"] != "tunnel"]
    result = forecast(without(complete, "edge") | {"machines": machines})
    assert result.untested == ("P9", "P10", "M1", "M2")


def test_full_network_has_no_room_for_another_machine(complete):
    result = forecast(add_lines(complete, ['metallb.range = "172.31.0.2-172.31.0.254"']))
    assert result.untested == ("P13", "M1", "M2", "M3")


def test_short_limit_of_outages_is_named_with_one_value_that_suffices(complete):
    hasty = add_lines(complete, ["chaos.stop_after_s = 5"])
    (line,) = list_lines(forecast(hasty))
    assert line.startswith("chaos.stop_after_s = ")
    assert forecast(add_lines(hasty, [line])).untested == ("M1", "M2")


@pytest.mark.parametrize("named", ["", "another"])
def test_scenarios_that_need_the_option_are_those_that_a_run_stops(complete, named):
    environment, stopped = Environment.model_validate(complete), set()
    fixtures = {"target": SimpleNamespace(environment=environment), "target_is_new": False}
    for scenario in SCENARIOS:
        node = SimpleNamespace(iter_markers=[SimpleNamespace(name=tag) for tag in get_tags(scenario)].copy)
        request = SimpleNamespace(node=node, getfixturevalue=fixtures.get)
        try:
            drills.permission.__wrapped__(
                request, SimpleNamespace(option=SimpleNamespace(chaos=named, restore_test=False))
            )
        except NotTested:
            stopped.add(scenario.name)
    (obstacle,) = forecast_run(environment, named).obstacles
    assert (obstacle.lines, obstacle.scenarios) == (("--chaos seed",), stopped)


def test_checks_belong_to_steps_and_scenarios_that_exist(complete):
    steps = {step.name for scenario in SCENARIOS for step in scenario.steps}
    assert {step for step, _, _ in list_step_checks(Environment.model_validate(complete))} <= steps
    names = {name for gap in forecast_edge_gaps(Environment.model_validate(SEED)) for name in gap.scenarios}
    assert names <= {scenario.name for scenario in SCENARIOS}


def test_forecast_fits_a_terminal_except_for_lines_to_copy():
    lines = format_forecast(forecast(SEED, "")).splitlines()
    assert "      in [chaos]: machines_down_max = 11" in lines
    assert [line for line in lines if len(line) > 80 and not line.startswith("      in [")] == []


def test_plan_of_a_build_prints_the_forecast():
    assert describe_run(load_environment(find_environment("lab")), "lab").splitlines() == [
        "A full test run can test 16 of 18 promises; not tested: M1, M2",
        "  M1: the target has one host (hypervisor.hosts)",
        "  M2: the target has no shared storage (hypervisor.shared_storage)",
        "That run: haproof certify --env=lab --chaos lab",
    ]
