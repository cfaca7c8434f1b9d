"""A build interrupts visitors of a live site only with the user's consent. Runs with --no-build change no machine."""

import io
from collections.abc import Sequence
from unittest import mock

import pytest
from rich.console import Console

from clients.proxmox import ProxmoxClient
from clients.proxmox_transport import HypervisorError
from common.statusline import Status, StatusLine
from environments.model import Environment
from environments.roles import Role
from provisioning.action import BuildFailed, Interruption, NoConsent
from provisioning.actions.ndb import Running
from provisioning.actions.ndb import format_plan_line as ndb_line
from provisioning.actions.preparation import format_plan_lines
from provisioning.actions.restarts import format_restart as restart_line
from provisioning.actions.sql_node import Database, DatabaseDeclared, MysqlAccount
from provisioning.build import Reporter, run_actions
from provisioning.consent import Ask, Consent, accept, refuse
from provisioning.edge.publish import ConnectorRunning
from provisioning.report import create_prompt

RESTART = Interruption("restart sql", "no database", 10)


class PlannedAction:
    """An action with one change; a plan lists it only if `planned`."""

    def __init__(self, name: str, line: str, *, planned: bool = True) -> None:
        self.name = name
        self.line = line
        self.planned = planned
        self.done = False

    def pending(self) -> Sequence[str]:
        return [] if self.done else [self.line]

    def apply(self) -> None:
        self.done = True


def build(actions: list[PlannedAction], ask: Ask, *, live: bool = True) -> None:
    """Run a build. Its plan lists the planned actions, and then fails as plans of new targets do."""

    def plan(reporter: Reporter) -> None:
        run_actions([action for action in actions if action.planned], reporter, plan=True)
        raise BuildFailed("later", mock.Mock())

    run_actions(actions, mock.Mock(), check=Consent(lambda: live, plan, ask).check)


def test_interruption_describes_effect_and_duration() -> None:
    assert RESTART == "restart sql; no database for about 10 s"
    assert Interruption("give up a.example", "it answers 404") == "give up a.example; it answers 404"


def test_build_without_consent_changes_nothing() -> None:
    actions = [PlannedAction("first", "write a file"), PlannedAction("second", RESTART)]
    with pytest.raises(NoConsent, match="nothing was changed") as raised:
        build(actions, refuse)
    assert f"  - {RESTART}" in str(raised.value)
    assert "--yes" in str(raised.value)
    assert not any(action.done for action in actions)


def test_unplanned_interruption_needs_consent_before_its_action() -> None:
    actions = [PlannedAction("first", "write a file"), PlannedAction("second", RESTART, planned=False)]
    with pytest.raises(NoConsent, match="it stopped before these steps"):
        build(actions, refuse)
    assert [action.done for action in actions] == [True, False]


def test_consent_is_requested_once_per_step() -> None:
    ask = mock.Mock(return_value=True)
    build([PlannedAction("first", "write a file"), PlannedAction("second", RESTART)], ask)
    ask.assert_called_once_with([RESTART])


@pytest.mark.parametrize(
    ("actions", "live"), [([PlannedAction("first", RESTART)], False), ([PlannedAction("first", "a file")], True)]
)
def test_no_consent_is_needed_if_no_visitor_is_interrupted(actions: list[PlannedAction], live: bool) -> None:
    ask = mock.Mock()
    build(actions, ask, live=live)
    ask.assert_not_called()
    assert actions[0].done


def test_build_without_changes_needs_no_plan_and_no_consent() -> None:
    action, live = PlannedAction("first", RESTART), mock.Mock()
    action.done = True
    run_actions([action], mock.Mock(), check=Consent(live, mock.Mock(), refuse).check)
    live.assert_not_called()


def test_status_line_names_the_plan_before_the_first_change(monkeypatch):
    line, lines = StatusLine(), []
    monkeypatch.setattr("provisioning.consent.LINE", line)
    with line.showing(lambda: Status("building 40 of 60: ", "site declared", ", 31 s")):
        Consent(lambda: True, lambda _: lines.append(line._text(80)), refuse).check(["write a file"])
        lines.append(line._text(80))
    assert lines == [
        "building 40 of 60: planning before the first change, 31 s",
        "building 40 of 60: site declared, 31 s",
    ]


def test_prompt_appears_in_terminals_only(monkeypatch: pytest.MonkeyPatch) -> None:
    output = io.StringIO()
    assert not create_prompt(Console(file=output), yes=False)([RESTART])
    assert output.getvalue() == ""
    assert create_prompt(Console(file=output), yes=True) is accept
    monkeypatch.setattr("sys.stdin", mock.Mock(isatty=lambda: True))
    for answer, consent in (("y", True), ("n", False), ("", False)):
        monkeypatch.setattr("builtins.input", lambda *_, answer=answer: answer)
        assert create_prompt(Console(file=output, force_terminal=True), yes=False)([RESTART]) is consent
    assert str(RESTART) in output.getvalue()


def test_restart_without_replica_interrupts_visitors(environment: Environment) -> None:
    without_replicas = environment.model_copy(
        update={
            "ndb": environment.ndb.model_copy(update={"replicas": 1}),
            "wordpress": environment.wordpress.model_copy(update={"replicas": 1}),
        }
    )

    def list_interrupting_roles(environment: Environment) -> set[Role]:
        return {
            machine.role
            for machine in environment.machines
            if isinstance(restart_line(environment, machine, ["x"]), Interruption)
        }

    assert list_interrupting_roles(environment) == {Role.NDB_SQL, Role.NFS, Role.TUNNEL}
    assert list_interrupting_roles(without_replicas) - list_interrupting_roles(environment) == {
        Role.NDB_DATA,
        Role.WORKER,
    }
    data = environment.with_role(Role.NDB_DATA)[0]
    assert not isinstance(ndb_line(data, Running.OUTDATED, 2), Interruption)
    assert isinstance(ndb_line(data, Running.OUTDATED, 1), Interruption)


def test_restart_of_connected_tunnel_client_interrupts_visitors() -> None:
    unit = "write the unit of the connector"
    assert isinstance(format_plan_lines("tunnel", [unit])[0], Interruption)
    assert not isinstance(format_plan_lines("tunnel", ["install the connector", unit])[1], Interruption), (
        "a first installation interrupts no visitor"
    )
    account, connector = mock.Mock(), mock.Mock(machine="tunnel", has_token=lambda _: False, is_running=lambda: True)
    for connected in (True, False):
        account.tunnel.return_value.connected = connected
        (line,) = ConnectorRunning(account, [connector], mock.Mock(return_value=["tunnel"])).pending()
        assert isinstance(line, Interruption) is connected


@pytest.mark.parametrize("has_second_password", [True, False])
def test_third_database_password_interrupts_visitors(environment: Environment, *, has_second_password: bool) -> None:
    """MySQL keeps two. After a build that was cut off, replicas may still have the oldest one."""
    secret = mock.Mock(reveal=lambda: "third")
    site = environment.wordpress.model_copy(update={"database_password": secret})
    database = Database(environment.model_copy(update={"wordpress": site}), mock.Mock())
    answers = {
        "accounts": [
            MysqlAccount("root", "localhost", "auth_socket"),
            MysqlAccount(site.database_user, site.database_clients, "caching_sha2_password"),
        ],
        "ready": True,
        "exists": True,
        "has_clock": True,
        "has_sessions": True,
        "reserves_ids": False,
        "creates_backup_reads": False,
        "list_backup_reads": {},
        "passwords": (has_second_password, "mark"),
        "admits": False,
        "granted": database.grants,
    }
    with mock.patch.multiple(database, **{name: mock.Mock(return_value=answer) for name, answer in answers.items()}):
        (line,) = DatabaseDeclared(database, lambda: [database.machine]).pending()
    assert isinstance(line, Interruption) is has_second_password


def test_read_only_hypervisor_client_sends_no_changes(environment: Environment) -> None:
    secret = mock.Mock(reveal=lambda: "secret")
    description = environment.hypervisor.model_copy(update={"token": secret, "ca": None})
    hypervisor = ProxmoxClient(description, read_only=True)
    with mock.patch.object(hypervisor, "_once", return_value=[]) as send:
        assert hypervisor.call("get", "qemu") == []
        for method, path in (("post", "qemu/111/status/stop"), ("put", "qemu/111/config"), ("delete", "qemu/111")):
            with pytest.raises(HypervisorError, match="with --no-build, changes to machines need --chaos"):
                hypervisor.call(method, path)
    assert send.call_count == 1
