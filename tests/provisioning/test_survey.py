"""Data that a build reads from machines before it starts, and the NDB node ids that it derives from them."""

import subprocess

import pytest

from common.errors import ActionFailed
from environments.model import Environment, Machine
from environments.roles import Role
from provisioning.actions.restarts import find_restart_reasons
from provisioning.target.survey import KUBEADM_MARKER, READ, Contents, ndb_configuration, node_ids, parse

CONFIG = """\
[ndbd default]
NoOfReplicas=2
DataMemory=128M
[ndb_mgmd default]
DataDir=/data
[ndb_mgmd]
NodeId=1
HostName=10.20.20.210
[ndbd]
NodeId=2
HostName=10.20.20.211
[ndbd]
NodeId=3
HostName=10.20.20.212
[api]
HostName=10.20.20.210
"""
CURRENT = ndb_configuration(CONFIG.splitlines())


def create_contents(node_id: int) -> Contents:
    return parse(f"node id\t{node_id}")


def declare_node_id(environment: Environment, name: str, node_id: int) -> Environment:
    machines = [m.model_copy(update={"node_id": node_id}) if m.name == name else m for m in environment.machines]
    return environment.model_copy(update={"machines": tuple(machines)})


def test_survey_rows_are_parsed_by_key() -> None:
    contents = parse(
        "hostname\tsrvdbm01\ndisk\t/dev/sda1 10240 /\ndisk\t/dev/sdb  512 /var/log\nunit\tndbmtd\n"
        "file system\t/data/ndb_2_fs\nfile system\t/data/ndb_13_fs\nschema\tsys\nschema\tblog\n"
        "schema\tmy@002ddb@0024\nno row\n"
    )
    assert contents.first("hostname") == "srvdbm01"
    assert contents.file_systems == {2, 13}
    assert contents.schemas == {"blog", "my-db$"}
    assert contents.mounted_gib == {"/": 10, "/var/log": 0.5}
    assert contents.roles == {Role.NDB_DATA}
    assert contents.node_id is None


def test_machine_has_no_role_in_the_cluster_while_kubeadm_is_unfinished(tmp_path):
    marker = tmp_path / "unfinished"
    script = READ.replace("/etc/kubernetes", str(tmp_path)).replace(KUBEADM_MARKER, str(marker))
    (tmp_path / "kubelet.conf").write_text("    server: https://master:6443\n")

    def read_roles():
        return parse(subprocess.check_output(["bash", "-c", script], text=True)).roles

    assert Role.WORKER in read_roles()
    marker.touch()
    assert Role.WORKER not in read_roles()


def test_ndb_configuration_has_settings_and_node_ids() -> None:
    assert CURRENT.defaults == {"NoOfReplicas": "2", "DataMemory": "128M"}
    assert CURRENT.members == {
        "ndb_mgmd": {"10.20.20.210": 1},
        "ndbd": {"10.20.20.211": 2, "10.20.20.212": 3},
    }


def test_new_database_gets_node_ids_in_start_order(environment: Environment) -> None:
    assert node_ids(environment) == {"srvdbm-mgm01": 1, "srvdbm01": 2, "srvdbm02": 3, "srvdbm-sql01": 4}


def test_members_keep_node_ids_and_new_members_get_free_ones(environment: Environment) -> None:
    contents = {
        environment.machine(name): create_contents(node_id)
        for name, node_id in {"srvdbm01": 3, "srvdbm-sql01": 7}.items()
    }
    ids = node_ids(environment, contents)
    assert ids == {"srvdbm01": 3, "srvdbm-sql01": 7, "srvdbm-mgm01": 1, "srvdbm02": 2}


def test_lost_data_node_gets_node_id_of_its_address(environment: Environment) -> None:
    assert node_ids(environment, {}, CURRENT)["srvdbm02"] == 3


def test_declared_node_id_of_data_node_has_priority(environment: Environment) -> None:
    contents = {environment.machine("srvdbm-mgm01"): create_contents(9)}
    ids = node_ids(declare_node_id(environment, "srvdbm01", 9), contents)
    assert (ids["srvdbm01"], ids["srvdbm-mgm01"]) == (9, 1)


def test_duplicate_node_id_is_rejected(environment: Environment) -> None:
    contents = {environment.machine(name): create_contents(2) for name in ("srvdbm01", "srvdbm02")}
    with pytest.raises(ActionFailed, match=r"srvdbm02 and srvdbm01 both have the NDB node id 2"):
        node_ids(environment, contents)


@pytest.mark.parametrize(
    ("cores", "memory", "mounted_gib", "reasons"),
    [
        ("4", "4096", {"/": 19.3, "/boot/efi": 0.2, "/var/log": 3.8}, []),
        ("4", "current=4096", {}, []),
        ("2", "4096", {"/": 19.5, "/var/log": 3.8}, ["cores 2 → 4"]),
        ("4", "2048", {"/": 9.8, "/var/log": 3.8}, ["memory 2048 → 4096", "file system 10 → 20 GiB"]),
        ("4", "4096", {"/": 19.5, "/var/log": 1.9}, ["/var/log 2 → 4 GiB"]),
        ("4", "4096", {"/": 19.5}, ["/var/log moves to its own disk, which takes longer with many files"]),
    ],
)
def test_machine_restarts_to_apply_declared_resources(
    environment: Environment, cores: str, memory: str, mounted_gib: dict[str, float], reasons: list[str]
) -> None:
    declared = {"cores": 4, "memory_mib": 4096, "disk_gib": 20, "disks_gib": {"/var/log": 4}}
    machine: Machine = environment.machine("srvdbm01").model_copy(update=declared)
    vm_options = [{"key": "cores", "value": cores}, {"key": "memory", "value": memory, "pending": "4096"}]
    assert find_restart_reasons(machine, vm_options, mounted_gib) == reasons
