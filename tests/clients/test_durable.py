"""What a build reports as done is on disk, and what a power cut has interrupted is finished or begun again."""

import os
import subprocess
from types import SimpleNamespace
from unittest import mock

import pytest

from clients import durable
from clients.local_state import State
from clients.ssh import HostKeyChanged, Shell
from common.errors import ActionFailed
from common.parallel import in_parallel
from provisioning.actions import checkpoint
from provisioning.actions.machines import MachinesReachable
from provisioning.build import run_actions
from provisioning.nodes.texts import render
from provisioning.target import first_build
from provisioning.target.host_proof import HostProofs
from tests.support.loop_disk import mount_loop_disk, needs_loop_devices


def run_script(script, **options):
    return subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=False, timeout=60, **options)


# Commands


@pytest.fixture
def machine_disk(tmp_path, monkeypatch):
    """The only disk that SYNC finds, so that it does not sync this computer's."""
    with mount_loop_disk(tmp_path / "machine") as mounted:
        mine = durable.SYNC.replace("sync -f / ", "sync -f ").replace(" -O rw", f" -O rw -M {mounted.root}")
        monkeypatch.setattr(durable, "SYNC", mine)
        yield mounted


@needs_loop_devices
def test_changes_of_a_command_are_on_disk_when_it_ends(machine_disk):
    done = run_script(durable.make_durable(f"cat > {machine_disk.root}/file; echo out; exit 3 # end"), input="text")
    assert (done.returncode, done.stdout, done.stderr) == (3, "out\n", "")
    machine_disk.cut_power()
    assert (machine_disk.root / "file").read_text() == "text"


@needs_loop_devices
def test_changes_of_a_long_command_are_on_disk_before_it_ends(machine_disk, tmp_path, monkeypatch):
    monkeypatch.setattr(durable, "SYNC", f"{{ {durable.SYNC} && echo >> {tmp_path}/syncs; }}")
    wait_for_syncs = f": > {tmp_path}/syncs; until test $(wc -l < {tmp_path}/syncs) -ge 2; do sleep 0.05; done"
    run_script(durable.make_durable(f"echo text > {machine_disk.root}/file; {wait_for_syncs}; kill -9 $$ $!"))
    machine_disk.cut_power()
    assert (machine_disk.root / "file").read_text() == "text\n"


def test_command_fails_if_its_changes_cannot_be_synced(monkeypatch):
    monkeypatch.setattr(durable, "SYNC", "false")
    assert run_script(durable.make_durable("true")).returncode == os.EX_IOERR


def test_only_the_commands_that_apply_an_action_sync(environment, tmp_path, monkeypatch):
    shell, synced = Shell(environment, State(tmp_path)), []

    def run(command, **_):
        synced.append("sync -f" in command[-1])
        return subprocess.CompletedProcess(command, 0, "", "")

    def run_on_machines():
        shell.check(environment.machines[0], "true")
        in_parallel(environment.machines[:1], lambda machine: shell.check(machine, "true"))
        return ["a change"]

    monkeypatch.setattr(subprocess, "run", run)
    run_actions([mock.Mock(pending=run_on_machines, apply=run_on_machines)], mock.Mock())
    run_on_machines()
    assert synced == [False, False, True, True, False, False]


# The database


def create_node(*readings):
    """An SQL node that reports these checkpoints: of its last commit, the newest one, and its connections."""
    rows = [
        [
            ("Ndb_connect_count", str(connections)),
            ("Ndb_last_commit_epoch_server", str(committed << 32 | 7)),
            ("ndbcluster", "binlog", f"latest_epoch={begun << 32 | 1}, latest_trans_epoch=0"),
        ]
        for committed, begun, connections in readings
    ]
    return mock.Mock(query=mock.Mock(side_effect=rows))


@pytest.fixture
def _without_pauses(monkeypatch):
    monkeypatch.setattr("time.sleep", lambda _: None)


@pytest.mark.usefixtures("_without_pauses")
def test_action_waits_for_two_checkpoints_after_the_last_commit_of_each_sql_node():
    idle, busy = create_node((3, 50, 0)), create_node((50, 50, 0), (51, 51, 0), (52, 52, 0))
    checkpoint.Saved(mock.Mock(), SimpleNamespace(nodes=(idle, busy))).apply()
    assert (idle.query.call_count, busy.query.call_count) == (1, 3)


def test_action_fails_if_the_database_restarts_before_it_has_saved():
    with pytest.raises(ActionFailed, match="may have lost this change"):
        checkpoint.await_saved(SimpleNamespace(nodes=(create_node((50, 50, 0), (50, 60, 1)),)))


@pytest.fixture
def initialise(tmp_path, tmp_path_factory):
    """Runs the script that creates the SQL node's tables, with a mysqld that runs the given command at its end."""
    values = {"directory": tmp_path, "config": "none", "installing": tmp_path_factory.mktemp("state") / "installing"}

    def run(last_command="true", argument="", boot="one"):
        script = render("initialise-mysql.sh.j2", **values).replace("sync -f", "sync")
        script = script.replace("cat /proc/sys/kernel/random/boot_id", f"echo {boot}")
        mysqld = f'test -z "$(ls -I lost+found)"; mkdir mysql; {last_command}; touch ibdata1 #'
        run_script(f"set -- {argument}\n{script.replace('/usr/sbin/mysqld', mysqld)}")
        return sorted(os.listdir(tmp_path))

    return run


def test_interrupted_initialisation_of_mysqld_begins_again(initialise):
    assert initialise("kill -9 $$") == [".haproof-unfinished", "mysql"]
    assert initialise() == initialise("touch again") == ["ibdata1", "mysql"]


@pytest.mark.parametrize(("boot", "files"), [("one", ["of-the-package"]), ("two", ["ibdata1", "mysql"])])
def test_tables_of_the_package_are_replaced_only_after_a_restart_in_between(initialise, tmp_path, boot, files):
    assert initialise(argument="before-package") == []
    (tmp_path / "of-the-package").touch()
    initialise(argument="before-package", boot=boot)
    initialise(argument="after-package", boot=boot)
    assert initialise(boot=boot) == files


def test_data_of_mysqld_are_never_deleted(initialise, tmp_path):
    (tmp_path / "shop").mkdir()
    initialise(argument="before-package")
    assert initialise(argument="after-package", boot="two") == initialise() == ["shop"]


@pytest.mark.parametrize(
    ("tables", "posts", "state", "is_removed"),
    [
        (["wp_users"], [], {}, True),
        (["wp_options", "wp_posts"], [], {}, True),
        (["wp_options", "wp_posts"], [("1",)], {}, False),
        ([], [], {}, False),
        (["other_posts"], [], {}, False),
        (["wp_users"], [], {"is_unfinished": False}, False),
        (["wp_users"], [], {"find_restore": lambda _: "a backup"}, False),
        (["wp_users"], [], {"find_site_evidence": lambda: "uploads"}, False),
    ],
)
def test_only_half_an_installation_of_wordpress_is_removed(monkeypatch, tables, posts, state, is_removed):
    database = mock.Mock(query=lambda sql: posts if "LIMIT" in sql else [(name,) for name in tables])
    database.site.database = "wordpress"
    monkeypatch.setattr(first_build, "Database", lambda *_: database)
    unfinished = {"is_unfinished": True, "find_restore": lambda _: "", "find_site_evidence": str}
    survey = mock.Mock(contents={database.machine: None}, **(unfinished | state))
    assert bool(first_build.SiteBegun(survey).pending()) is is_removed


# The first boot


@pytest.fixture
def context(environment, tmp_path, monkeypatch):
    """One machine that responds, and on which SSH fails once."""
    monkeypatch.setattr("provisioning.actions.machines.is_responding", lambda _: True)
    monkeypatch.setattr(MachinesReachable, "_find_unready", lambda _: environment.machines[:1])
    monkeypatch.setattr(HostProofs, "check", mock.Mock())
    shell = mock.Mock(wait=mock.Mock(side_effect=[ActionFailed("connection refused"), None]))
    return mock.Mock(environment=environment, proofs=HostProofs(tmp_path), shell=shell)


def test_new_machine_without_ssh_boots_as_a_new_instance(context, environment):
    machine = environment.machines[0]
    former = context.proofs.create_hash(machine)
    MachinesReachable(context).apply()
    assert former != context.hypervisor.call.call_args.kwargs["cipassword"] == context.proofs.create_hash(machine)
    context.hypervisor.reboot.assert_called_once_with(machine.vmid)
    HostProofs.check.assert_called_once()


def test_new_machine_with_other_host_keys_must_prove_its_identity(context, environment):
    context.proofs.create_hash(environment.machines[0])
    context.shell.wait.side_effect = [HostKeyChanged("another key"), None]
    MachinesReachable(context).apply()
    assert context.hypervisor.mock_calls == []
    HostProofs.check.assert_called_once()


@pytest.mark.parametrize("error", [ActionFailed("connection refused"), HostKeyChanged("another key")])
def test_proven_machine_keeps_its_pinned_key_and_its_power(context, error):
    context.shell.wait.side_effect = error
    with pytest.raises(ActionFailed):
        MachinesReachable(context).apply()
    assert context.hypervisor.mock_calls == context.shell.forget.mock_calls == []
