"""A step without a way back begins with a backup of the target as it is."""

from unittest import mock

import pytest

from clients.proxmox import Vm
from common.errors import ActionFailed
from environments.load import find_environment, load_environment
from environments.roles import Role
from environments.secret import SecretRef
from provisioning.actions.sql_node import Database
from provisioning.backup import precaution
from provisioning.backup.precaution import EndpointMoveBackedUp, FormerNodesBackedUp, Precaution
from provisioning.backup.settings import FOLDER, UNIT
from provisioning.target.survey import parse

LAB, HA, NAS = (load_environment(find_environment(name)) for name in ("lab", "ha", "nas"))


@pytest.fixture
def calls(monkeypatch):
    calls = mock.Mock()
    monkeypatch.setattr(SecretRef, "reveal", lambda _: "for tests")
    for name in ("install_backups", "back_up_now"):
        monkeypatch.setattr(precaution, name, getattr(calls, name))
    return calls


def create_survey(environment, built=None, rows="", ready=()):
    """`built` is the file of the last build, and `ready` names the machines on which an SQL node works."""
    names = [machine.name for machine in (built or environment).machines]
    survey = mock.Mock(environment=environment, contents={environment.machines[0]: parse(rows)})
    survey.recorded.return_value, survey.removed.return_value = names, {}
    survey.contents_by_role.return_value = survey.contents
    survey.shell.run = lambda machine, *_, **__: mock.Mock(exit_code=int(machine.name not in ready), stdout="nodes 2")
    return survey


def read_files(calls):
    return calls.install_backups.call_args.args[3]


def test_file_without_backups_and_without_that_choice_stops_the_step(calls):
    undecided = Precaution(create_survey(LAB.model_copy(update={"backup": None})))
    assert undecided.plan([]) == []
    for call in (lambda: undecided.plan(["upgrade"]), undecided.back_up):
        with pytest.raises(
            ActionFailed, match=r'(?s)did not start.*\[backup\]\n +repository = .*without = \["backup"\]'
        ):
            call()
    undecided.survey.may_have_visitors.return_value = False
    assert undecided.plan(["upgrade"]) == ["upgrade"], "a first build has nothing to lose"


def test_owner_who_chose_none_gets_no_backup(calls):
    chosen = Precaution(create_survey(LAB.model_copy(update={"backup": None, "without": ("backup",)})))
    assert chosen.plan(["upgrade"])[0].startswith("make no backup")
    chosen.back_up()
    assert not calls.mock_calls


def test_backups_are_installed_first_and_a_failure_stops_the_step(calls):
    calls.back_up_now.side_effect = ActionFailed("full")
    with pytest.raises(ActionFailed, match="did not start, because the backup failed: full"):
        Precaution(create_survey(LAB)).back_up()
    assert [call[0] for call in calls.mock_calls] == ["install_backups", "back_up_now"]


@pytest.mark.parametrize(("environment", "rows"), [(NAS, ""), (HA, "nas\tplace")], ids=["to a NAS", "from a NAS"])
def test_files_are_saved_where_they_are_before_a_move(calls, environment, rows):
    Precaution(create_survey(environment, rows=rows)).back_up()
    assert ("Requires=" in read_files(calls)[f"/etc/systemd/system/{UNIT}.service"]) is bool(rows)


def test_redundancy_is_added_after_a_backup_of_the_only_sql_node(calls):
    action = EndpointMoveBackedUp(create_survey(HA, LAB, f"endpoint\t{LAB.first_control_plane.name}"))
    assert action.pending()[0] == "back up the site"
    action.apply()
    assert calls.install_backups.call_args.args[4] == [HA.with_role(Role.NDB_SQL)[0]]
    assert f"host={HA.sql_address}\n" not in read_files(calls)[f"{FOLDER}/my.cnf"], "no node has that address yet"
    assert EndpointMoveBackedUp(create_survey(HA, rows=f"endpoint\t{HA.api_address}")).pending() == []


@pytest.mark.parametrize("works", [True, False])
def test_removed_sql_node_is_backed_up_if_it_works(calls, works):
    removed = HA.with_role(Role.NDB_SQL)[1]
    smaller = HA.model_copy(update={"machines": tuple(one for one in HA.machines if one != removed)})
    survey = create_survey(smaller, HA, ready=[removed.name] * works)
    survey.removed.return_value = {removed.name: Vm(removed.vmid, removed.name, "running", frozenset(), False, True)}
    survey.config.return_value = {f"ipconfig{n}": f"ip={card}" for n, card in enumerate(HA.interfaces(removed))}
    action = FormerNodesBackedUp(survey)
    assert action.pending() == ["back up the site", f"there is no way back from the removal of {removed.name}"] * works
    if works:
        action.apply()
        assert f" {removed.name}={Database(HA, None, removed).own_address}" in read_files(calls)[f"{FOLDER}/backup"]
