"""The versions in the file decide what is installed, and those of a built target cannot change halfway."""

import copy
from types import SimpleNamespace

import pytest

from common.errors import ActionFailed
from environments.load import (
    FOLDER,
    find_environment,
    load_environment,
    merge_settings,
    read_settings,
    validate_settings,
)
from provisioning.actions.addons import name_flannel_image
from provisioning.actions.control_plane import parse_settings
from provisioning.actions.kubeadm import Kubeadm, cluster_documents
from provisioning.actions.preparation import nfs_job
from provisioning.nodes import kubernetes, nfs
from provisioning.nodes.job import ContainerdJob, KubernetesJob
from provisioning.target.edits import check_cluster, check_runtime
from provisioning.target.survey import parse
from tests.provisioning.test_edits import FILE, RAW, build_live_target, try_build
from tests.provisioning.test_nodes import SOURCE, FakeHost
from tests.support.memory_target import MemoryTarget

SUPPORTED = load_environment(find_environment("supported"))


def edit(**changes):
    return validate_settings(merge_settings(copy.deepcopy(RAW), changes), FILE)


def use_packages(minor):
    return {"packages": {"url": f"http://172.31.0.1/core:/stable:/v{minor}/deb"}}


@pytest.mark.parametrize("name", ["lab", "seed", "ha", "ha-seed"])
def test_released_designs_keep_their_versions(name):
    environment = validate_settings(read_settings(FOLDER / f"{name}.toml"), FILE)
    cluster = environment.kubernetes
    assert (cluster.version, cluster.cni.version, cluster.containerd, cluster.image_tags) == (
        "1.30",
        "0.25.6",
        None,
        {},
    )
    assert (environment.metallb.version, environment.hypervisor.template.debian) == ("0.13.12", 12)


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"version": "1.32", **use_packages("1.32")}, "Upgrade to 1.31 first"),
        ({"version": "1.36", **use_packages("1.36")}, "For 1.36, restore a backup of the site on a new target"),
        ({"version": "1.29", **use_packages("1.29")}, "For 1.29, restore a backup"),
        ({"version": "1.36"}, 'Restore version = "1.30"'),
        (use_packages("1.36"), "kubernetes.packages: its url has 1.36, and version is 1.30"),
    ],
)
def test_other_kubernetes_is_refused_before_any_change(changes, message):
    before = build_live_target()[0]
    target = before.copy()
    assert message in try_build(target, edit(kubernetes=changes))
    assert target == before


@pytest.mark.parametrize(
    ("changes", "key"),
    [
        ({"kubernetes": {"version": "1.36"}}, "kubernetes.packages"),
        ({"kubernetes": {"cni": {"version": "0.28.11"}}}, "kubernetes.cni.manifest"),
        ({"metallb": {"version": "0.16.2"}}, "metallb.manifest"),
    ],
)
def test_new_target_gets_no_other_version_than_the_declared_one(changes, key):
    target = MemoryTarget()
    assert f"{key}: its url has" in try_build(target, edit(**changes))
    assert target == MemoryTarget()


def test_kubeadm_of_another_version_creates_no_node():
    """The address of a repository need not name its version."""
    scripts = []
    shell = SimpleNamespace(check=lambda _, script, **__: scripts.append(script) or "v1.30.4\n")
    with pytest.raises(ActionFailed, match=r"v1.30.4 is installed, and kubernetes.version is 1.36"):
        Kubeadm(SUPPORTED, shell).run(SUPPORTED.first_control_plane, "init", [])
    assert scripts == ["kubeadm version -o short"]


@pytest.mark.parametrize(
    ("installed", "is_declared", "effect"),
    [
        ("2.3", True, ""),
        ("", False, ""),
        ("2.2", True, ""),
        ("2.1", True, "containerd.io 2.1"),
        ("2.4", True, "containerd.io 2.4"),
        ("", True, "Debian's containerd"),
        ("2.3", False, "containerd.io 2.3"),
    ],
)
def test_containerd_of_a_node_is_replaced_only_by_the_next_minor_version(installed, is_declared, effect):
    cluster = SUPPORTED.kubernetes.model_copy(update={} if is_declared else {"containerd": None})
    node = SUPPORTED.first_control_plane
    survey = SimpleNamespace(
        contents_by_role=lambda *_: {node: parse("endpoint\tany\nversion\t1.36")},
        shell=SimpleNamespace(check=lambda *_: f"{installed}\n"),
    )
    rejected = check_runtime(SUPPORTED.model_copy(update={"kubernetes": cluster}), survey)
    assert [one.effect for one in rejected] == ([f"{node.name} has {effect}"] if effect else [])


def test_declared_containerd_is_pinned_before_it_is_installed(monkeypatch):
    runtime = ContainerdJob(source=SOURCE, version="2.3")
    job = KubernetesJob(
        source=SOURCE, registry_mirror="http://192.0.2.1", sysctls={}, containerd=runtime, cni_registry="ghcr.io"
    )
    host = FakeHost()
    host.plan_operations(monkeypatch, lambda: kubernetes.container_runtime(job))
    names = list(host.planned)
    assert names.index("pin the version of containerd") < names.index("install containerd")
    assert "Pin: version 2.3.*" in host.planned["pin the version of containerd"]["src"].getvalue()
    assert "containerd" not in host.planned["install prerequisites"]["packages"]
    assert "set the mirror of ghcr.io" in names


def test_images_follow_the_file():
    cluster, _ = cluster_documents(SUPPORTED, "v1.36.7")
    assert (cluster["etcd"], cluster["dns"]) == ({"local": {"imageTag": "3.6.17-0"}}, {"imageTag": "v1.14.6"})
    assert name_flannel_image(SUPPORTED.kubernetes.cni) == "ghcr.io/flannel-io/flannel:v0.28.11"
    assert name_flannel_image(edit().kubernetes.cni) == "docker.io/flannel/flannel:v0.25.6"


@pytest.mark.parametrize(
    ("is_newer", "line"), [(False, "Enable_RQUOTA = false;\n}"), (True, "Allow_Set_Io_Flusher_Fail = true;\n}")]
)
def test_only_a_newer_ganesha_gets_its_new_setting(monkeypatch, is_newer, line):
    host = FakeHost(NewerThanDebian12=is_newer)
    host.plan_operations(monkeypatch, lambda: nfs.ganesha(nfs_job(SUPPORTED)))
    assert line in host.planned["write exports of nfs-ganesha"]["src"].getvalue()


@pytest.mark.parametrize(("of_worker", "keys"), [("srvk8s-master01", []), ("other", ["control_plane_endpoint"])])
def test_own_api_server_of_a_kubelet_is_not_the_endpoint(of_worker, keys):
    endpoints = {"srvk8s-master02": "172.31.0.12", "srvk8s-worker01": of_worker}
    contents = {SUPPORTED.machine(name): parse(f"endpoint\t{endpoint}") for name, endpoint in endpoints.items()}
    survey = SimpleNamespace(contents_by_role=lambda *_: contents, lacks=lambda *_: False, recorded=lambda _: ())
    assert [edit.key.removeprefix("kubernetes.") for edit in check_cluster(SUPPORTED, survey)] == keys
    assert parse_settings("endpoint 172.31.0.12\nendpoint 172.31.0.10\n", "172.31.0.12").endpoint == "172.31.0.10"
