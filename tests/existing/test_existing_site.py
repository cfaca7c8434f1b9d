"""The file of a site that exists already, and what is discovered of it."""

import json

import pytest

from environments.load import EnvironmentInvalid
from existing.cluster.session import open_site
from existing.cluster.weak_points import explain_dependence, list_weak_points
from provisioning.session import open_session
from tests.support.existing_site import (
    LOCAL,
    TOKEN,
    make_deployment,
    make_node,
    make_objects,
    make_pod,
    serve_by_https,
    serve_site,
)
from tests.support.lab_client import SECRET, LabClient
from tests.support.lab_client import TOKEN as TOKEN_ID


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    with serve_site(tmp_path) as served:
        yield served


def get_container(site):
    return site.objects["/apis/apps/v1/deployments"]["items"][0]["spec"]["template"]["spec"]["containers"][0]


def test_three_lines_give_machines_workload_and_weak_points(site):
    facts = open_site(site.write_file()).facts
    assert [machine.role for machine in facts.machines] == ["control-plane", "worker", "worker"]
    assert (facts.workload.name, facts.workload.nodes) == ("blog/deployment/press", ("node2", "node3"))
    assert (facts.node_grace_s, facts.database.nodes) == (40, ("node2",))
    assert {*list_weak_points(facts)} == {"control plane", "database", "CoreDNS", "volume data"}
    assert {method for method, _ in site.requests} == {"GET"}


def test_one_replica_on_a_local_volume_is_a_weak_point(site):
    site.objects = make_objects(site.port, replicas=("node3",), volume=LOCAL)
    assert list_weak_points(open_site(site.write_file()).facts)["replicas"] == (
        "blog/deployment/press has only 1 Pod on node3, and its volume data is on that node's disk"
    )


def test_folder_of_each_node_may_be_a_network_mount(site):
    site.objects = make_objects(site.port, volume=LOCAL)
    facts = open_site(site.write_file()).facts
    assert str(facts.workload.volumes[0]).endswith("a folder of each node")
    assert list_weak_points(facts)["uploads"].endswith("share it only if it is a network mount")


def test_parts_that_only_one_machine_has_are_named(site):
    site.objects = make_objects(site.port, database="192.0.2.20")
    facts = open_site(site.write_file('other_machines = { db = "192.0.2.20" }')).facts
    assert {machine.name: explain_dependence(facts, machine.name) for machine in facts.machines} == {
        "node1": "CoreDNS has only 1 Pod on node1; the volume data is reached only at node1",
        "node2": "",
        "node3": "",
        "db": "the database is reached only at db",
    }


@pytest.mark.parametrize(
    ("value", "host", "is_inside"),
    [
        ("mariadb.blog.svc.cluster.local.", "mariadb.blog.svc.cluster.local", True),
        ("mariadb.blog", "mariadb.blog", True),
        ("mariadb.example.org", "mariadb.example.org", False),
        ("192.0.2.7:3306", "192.0.2.7", False),
        ("$(HOST):3306", "", False),
    ],
)
def test_database_is_found_by_the_variable(site, value, host, is_inside):
    get_container(site)["env"][0]["value"] = value
    facts = open_site(site.write_file()).facts
    assert (facts.database_host, bool(facts.database)) == (host, is_inside)


def test_database_host_comes_from_a_config_map_and_never_from_a_secret(site):
    site.objects["/api/v1/namespaces/blog/configmaps/wp"] = {"data": {"MARIADB_HOST": "mariadb"}}
    secret = {"name": "WORDPRESS_DB_HOST", "valueFrom": {"secretKeyRef": {"name": "wp", "key": "host"}}}
    get_container(site).update(env=[secret], envFrom=[{"configMapRef": {"name": "wp"}}, {"secretRef": {"name": "wp"}}])
    assert open_site(site.write_file()).facts.database.name == "blog/mariadb"
    assert not [path for _, path in site.requests if "secrets" in path]


def test_grace_period_of_k3s_and_of_kubeadm(site):
    node = make_node("node1", site.port, control_plane=True, version="v1.35.1+k3s1")
    site.objects["/api/v1/nodes"]["items"][0] = node
    facts = open_site(site.write_file()).facts
    assert (facts.distribution, facts.version, facts.node_grace_s) == ("k3s", "1.35.1", 50)
    arguments = ["server", "--kube-controller-manager-arg", "node-monitor-grace-period=20s"]
    node["metadata"]["annotations"] = {"k3s.io/node-args": json.dumps(arguments)}
    assert open_site(site.write_file()).facts.node_grace_s == 20
    spec = {"containers": [{"command": ["kube-controller-manager", "--node-monitor-grace-period=16s"]}]}
    site.objects["/api/v1/pods"]["items"].append(
        make_pod("kube-system", "kube-controller-manager-a", "node1", {}, spec)
    )
    assert open_site(site.write_file()).facts.node_grace_s == 20, "either may be the leader"
    del node["metadata"]["annotations"]
    assert open_site(site.write_file()).facts.node_grace_s == 16


def test_two_sites_in_a_cluster_need_a_line(site):
    second = make_deployment("shop", "shop", 1, {"containers": [{"image": "bitnami/wordpress"}]})
    site.objects["/apis/apps/v1/deployments"]["items"].append(second)
    with pytest.raises(EnvironmentInvalid, match='workload = "shop/deployment/shop"'):
        open_site(site.write_file())
    assert open_site(site.write_file('site.workload = "blog/deployment/press"')).facts.replicas == 2


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ('site.user = "author"', "site: expected user with either"),
        ('site.user = "a"\nsite.application_password = "env:A"', "over HTTPS only"),
        ('site.user = "a"\nsite.password = "a secret"', "never the secret itself"),
        ('site.workload = "press"', "expected NAMESPACE/deployment/NAME"),
        ('context = "work"', "is not a kubeconfig with the context work; `context` selects one of: home"),
        ('chaos.accepted_risks = ["all"]', "such as data:blog/db"),
        ('other_machines = { db = "127.0.0.1" }', "has the name or the address of node1"),
        ("[ndb]", "ndb: unknown key"),
    ],
)
def test_bad_file_gets_one_error(site, line, error):
    with pytest.raises(EnvironmentInvalid, match=error) as raised:
        open_site(site.write_file(line))
    assert len(raised.value.errors) == 1


@pytest.mark.parametrize("content", ["", "[]", f"users: [{{token: {TOKEN}", "\udcff"])
def test_bad_kubeconfig_is_not_quoted(site, content):
    (site.folder / "kubeconfig").write_text(content, errors="surrogateescape")
    with pytest.raises(EnvironmentInvalid, match="is not a kubeconfig") as raised:
        open_site(site.write_file())
    assert TOKEN not in str(raised.value)


def edit_kubeconfig(site, user, server=None):
    settings = json.loads((file := site.folder / "kubeconfig").read_text())
    settings["users"][0]["user"], settings["clusters"][0]["cluster"]["server"] = user, server or site.url
    file.write_text(json.dumps(settings))


@pytest.mark.parametrize(
    ("user", "error"),
    [
        ({"exec": {"apiVersion": "v1", "command": "no-such-login"}}, "no-such-login, which is not installed"),
        ({"client-certificate": "gone.crt"}, "gone.crt, which does not exist"),
        ({"tokenFile": "gone.token"}, "gone.token cannot be read"),
        ({"token": TOKEN}, "certificate that is not trusted"),
    ],
)
def test_mistake_in_the_kubeconfig_names_its_cause(site, user, error):
    with serve_by_https(site) as (url, _):
        edit_kubeconfig(site, user, url)
        with pytest.raises(EnvironmentInvalid, match=error):
            open_site(site.write_file())


def test_token_file_may_end_with_a_newline(site):
    (site.folder / "token").write_text(f"{TOKEN}\n")
    edit_kubeconfig(site, {"tokenFile": "token"})
    assert open_site(site.write_file()).facts.replicas == 2


def test_commands_for_built_targets_refuse_the_file(site):
    with pytest.raises(EnvironmentInvalid, match="only for targets that haproof builds"):
        open_session(site.write_file())
    assert not site.requests


def test_site_is_recalled_while_its_api_is_down(site, monkeypatch):
    monkeypatch.setattr("clients.kube_retry.REPEAT_MAX_S", 0)
    facts = open_site(site.write_file()).facts
    site.api_is_up = lambda: False
    assert open_site(site.write_file(), recall=True).facts.model_dump() == facts.model_dump()
    with pytest.raises(EnvironmentInvalid, match="with 503"):
        open_site(site.write_file())


def test_only_vms_with_the_tag_are_machines_by_uuid_or_name(site, tmp_path, monkeypatch):
    lab = LabClient(tmp_path / "pve")
    lab.make_template()
    lab.make_vm(101, tags="haproof-home")
    lab.make_vm(102, name="node2", tags="haproof-home")
    lab.make_vm(103, name="node3", tags="prod")
    uuid = lab.config(101)["smbios1"].removeprefix("uuid=")
    site.objects["/api/v1/nodes"]["items"][0]["status"]["nodeInfo"]["systemUUID"] = uuid.upper()
    monkeypatch.setenv("PVE_TOKEN", SECRET)
    with lab.served() as (port, ca):
        table = f'api_url = "https://127.0.0.1:{port}"\nca = "{ca}"\ntoken_id = "{TOKEN_ID}"\ntoken = "env:PVE_TOKEN"'
        machines = open_site(site.write_file(f"[hypervisor]\n{table}")).facts.machines
        info = site.objects["/api/v1/nodes"]["items"][1]["status"]["nodeInfo"]
        info["systemUUID"] = "11111111-2222-3333-4444-555555555555"
        namesake = open_site(site.write_file(f"[hypervisor]\n{table}")).facts.machines[1]
        info["systemUUID"] = info["systemUUID"].replace("-", "")
        without_smbios = open_site(site.write_file(f"[hypervisor]\n{table}")).facts.machines[1]
    assert (namesake.vmid, namesake.is_barred, without_smbios.vmid) == (0, True, 102)
    assert "VM 102 has its name, but not its UUID" in namesake.no_vm
    assert [machine.vmid for machine in machines] == [101, 102, 0]
    assert machines[2].no_vm.endswith("qm set 103 --tags 'prod;haproof-home'")
