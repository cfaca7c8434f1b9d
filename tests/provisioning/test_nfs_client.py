"""The id by which a NAS tells the machines of two targets apart. No test touches this computer's /sys."""

import shutil
import subprocess

import pytest

from environments.roles import Role
from provisioning.actions.preparation import create_node_job
from provisioning.nodes import facts, nfs_client, roles
from tests.provisioning.test_nodes import FakeHost, job  # noqa: F401 - a fixture

SET_NOW, AT_BOOT = "set the id of the running NFS client", "set the NFS client's id at boot"


def plan(monkeypatch, whole_job, role, **fact_values):
    node, host = next(node for node in whole_job.nodes if node.role is role), FakeHost(**fact_values)
    host.plan_operations(monkeypatch, lambda: roles.prepare(whole_job, node))
    return node.nfs_id, host.planned


def test_each_machine_of_each_target_has_its_own_lasting_id(environment):
    def list_ids(identity):
        return [create_node_job(environment.identified(identity), one).nfs_id for one in environment.machines]

    live, test = list_ids("0123456789ab"), list_ids("ba9876543210")
    assert len({*live, *test}) == 2 * len(environment.machines)
    assert list_ids("0123456789ab") == live
    assert max(map(len, live)) < 64


@pytest.mark.parametrize("role", [Role.CONTROL_PLANE, Role.WORKER, Role.NFS])
def test_id_is_set_before_the_client_is_installed(monkeypatch, job, role):  # noqa: F811
    mounting = job.model_copy(update={"nfs": job.nfs.model_copy(update={"mounts": True})})
    nfs_id, planned = plan(monkeypatch, mounting, role)
    written = [one["src"].getvalue() if "src" in one else one.get("packages", "") for one in planned.values()]
    installed = next(index for index, one in enumerate(written) if "nfs-common" in one)
    assert f"options nfs nfs4_unique_id={nfs_id}\n" in written[:installed]
    assert SET_NOW not in planned


@pytest.mark.skipif(not shutil.which("systemd-tmpfiles"), reason="needs systemd-tmpfiles")
@pytest.mark.parametrize("is_loaded", [True, False])
def test_boot_sets_the_id_only_of_a_loaded_module(monkeypatch, job, tmp_path, is_loaded):  # noqa: F811
    identifier = tmp_path / "identifier"
    monkeypatch.setattr(nfs_client, "IDENTIFIER", str(identifier))
    if is_loaded:
        identifier.write_text("(null)\n")
    nfs_id, planned = plan(monkeypatch, job, Role.WORKER)
    subprocess.run(["systemd-tmpfiles", "--create", "-"], input=planned[AT_BOOT]["src"].getvalue().encode(), check=True)
    assert [file.read_text() for file in tmp_path.glob("identifier")] == [nfs_id] * is_loaded


@pytest.mark.parametrize(
    ("present", "option", "differs"),
    [
        (None, None, False),
        ("(null)", "", True),
        ("(null)", "of-a-shared-kernel", True),
        ("(null)", "{id}", False),
        ("another", "{id}", True),
        ("{id}", "", False),
    ],
)
def test_running_client_gets_the_id_once(monkeypatch, job, tmp_path, present, option, differs):  # noqa: F811
    identifier, parameter = tmp_path / "identifier", tmp_path / "parameter"
    monkeypatch.setattr(nfs_client, "IDENTIFIER", str(identifier))
    nfs_id, planned = plan(monkeypatch, job, Role.WORKER, NfsIdDiffers=True)
    if present:
        identifier.write_text(f"{present}\n".format(id=nfs_id))
        parameter.write_text(f"{option}\n".format(id=nfs_id))
    fact = facts.NfsIdDiffers()

    def read_fact():
        command = fact.command(nfs_id, str(identifier), str(parameter))
        return fact.process([subprocess.check_output(["sh", "-c", command], text=True)])

    assert read_fact() is differs
    if differs:
        subprocess.run(["sh", "-c", *planned[SET_NOW]["commands"]], check=True)
        assert not read_fact()
        assert parameter.read_text() == f"{option}\n".format(id=nfs_id)
