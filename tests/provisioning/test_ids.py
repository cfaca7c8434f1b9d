"""The settings of NDB that keep ids rising and let transactions wait, and how they reach an existing target."""

from unittest import mock

import pytest

from clients.ssh import CommandResult
from environments.load import find_environment, load_environment
from environments.roles import Role
from environments.secret import SecretRef
from provisioning.actions.ndb import Running
from provisioning.actions.sql_node import Database, SqlNodesRestarted
from provisioning.nodes.job import NdbJob, NdbMember
from provisioning.nodes.texts import digest, ndb_config

MEMBERS = [NdbMember(name=f"node{n}", address=f"10.0.0.{n}", node_id=n) for n in range(1, 5)]
JOB = NdbJob.model_construct(
    replicas=1,
    data_memory_mib=512,
    heartbeat_interval_ms=1500,
    parameters={"MaxNoOfTables": "512"},
    default_storage_engine="ndbcluster",
    data_directory="/data",
    management=MEMBERS[:1],
    data=MEMBERS[1:2],
    sql=MEMBERS[2:],
)


@pytest.mark.parametrize("nodes", [1, 2])
def test_sql_nodes_reserve_no_ids(nodes: int) -> None:
    lines = ndb_config(JOB.model_copy(update={"sql": JOB.sql[:nodes]}), Role.NDB_SQL, "node3").splitlines()
    assert "ndb_autoincrement_prefetch_sz=1" in lines


@pytest.mark.parametrize(("parameters", "timeout"), [({}, 8000), ({"TransactionDeadlockDetectionTimeout": "3s"}, "3s")])
def test_owner_can_change_the_wait_for_locks(parameters: dict[str, str], timeout: object) -> None:
    config = ndb_config(JOB.model_copy(update={"parameters": parameters}), Role.NDB_DATA, "node2")
    assert [line for line in config.splitlines() if "Deadlock" in line] == [
        f"TransactionDeadlockDetectionTimeout={timeout}"
    ]


@pytest.mark.parametrize("serving", [0, 1])
def test_sql_node_that_serves_the_site_restarts_last(serving: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SecretRef, "reveal", lambda _: "a password for tests")
    environment = load_environment(find_environment("ha"))
    machines = environment.with_role(Role.NDB_SQL)
    shell, ndb = mock.Mock(), mock.Mock(running=lambda *_: Running.OUTDATED)
    shell.run.return_value = CommandResult(0, f"{machines[serving].name}\n", "")
    SqlNodesRestarted(Database(environment, shell), ndb, lambda: machines, str).apply()
    assert [call.args[0] for call in ndb.restart.call_args_list] == [machines[1 - serving], machines[serving]]


@pytest.mark.parametrize(("nodes", "restarts"), [(1, False), (2, True)])
def test_only_sql_node_needs_no_restart_for_that(nodes: int, restarts: bool) -> None:
    config = ndb_config(JOB.model_copy(update={"sql": JOB.sql[:nodes]}), Role.NDB_SQL, "node3")
    assert (digest(config) != digest(config.replace("prefetch_sz=1", "prefetch_sz=512"))) is restarts
