"""A mirror has one version of Kubernetes with what goes with it, and a lab says when it has another one."""

import os
import re

import pytest
from starlette.testclient import TestClient
from typer.testing import CliRunner

from environments.load import find_environment, load_environment
from haproof.commands.lab import app
from lab import provider
from lab.daemon.lock import DaemonRecord
from lab.guests.driver import VirtualMachines
from lab.guests.virtual import qemu
from lab.mirror import apt, choice, content
from lab.mirror.recipes import binaries, debian13, debs, kubernetes_1_36, kubernetes_1_37
from lab.mirror.recipes.virtual import VirtualTemplate
from lab.mirror.recipes.virtual_13 import VirtualTemplate13
from lab.mirror.server import create_app
from lab.mirror.store import BuildError, Cache
from lab.mirror.versions import WITH_1_36, WITH_1_37
from lab.paths import Paths


@pytest.mark.parametrize(("minor", "compiled"), [("1.30", "kubernetes"), ("1.36", "kubernetes-1.36")])
def test_one_kubernetes_and_one_helm_are_compiled(minor, compiled):
    names = [recipe.name for recipe in content.recipes("compile", minor) if isinstance(recipe, binaries.GoPrograms)]
    assert [name for name in names if name.startswith("kubernetes")] == [compiled]
    assert len([name for name in names if name.startswith("helm")]) == 1


@pytest.mark.parametrize(
    ("source", "minor", "message"),
    [
        ("build", "1.29", "expected one of: 1.30, 1.36, 1.37"),
        ("upstream", "1.36", 'only with source = "build"'),
        ("upstream", "1.37", 'only with source = "build"'),
    ],
)
def test_version_that_the_mirror_lacks_is_refused(source, minor, message):
    with pytest.raises(BuildError, match=message):
        content.assembly(source, minor)


@pytest.mark.parametrize(
    ("versions", "parts", "reported"),
    [(WITH_1_36, kubernetes_1_36, {"v1.36.7", "36"}), (WITH_1_37, kubernetes_1_37, {"v1.37.3", "37"})],
)
def test_modules_pin_the_versions_that_packages_and_images_claim(versions, parts, reported):
    for name, version in versions.items():
        if name != "pause":  # our own program
            folders = [
                folder for folder in binaries.MODULES.iterdir() if f"{name}-{version}".startswith(f"{folder.name}.")
            ]
            (module,) = (folder / "go.mod" for folder in folders)
            assert re.search(rf" v{re.escape(version)}$", module.read_text(), re.MULTILINE), name
    assert set(re.findall(r"git(?:Version|Minor)=(\S+)", parts.KUBERNETES.ldflags)) == reported


@pytest.mark.parametrize("parts", [kubernetes_1_36, kubernetes_1_37])
def test_later_packages_bring_no_more_than_those_of_upstream(parts):
    depends = {package.name: {each.split()[0] for each in package.depends} for package in parts.PACKAGES.packages}
    assert depends["kubeadm"] == set()
    assert depends["kubelet"] == {"iptables", "kubernetes-cni", "mount", "util-linux", "init-system-helpers"}


def test_mirror_for_an_upgrade_is_made_of_the_parts_of_the_version_before():
    before, after = (content.recipes(kubernetes=minor)[:-1] for minor in ("1.36", "1.37"))
    added = {"kubernetes-1.37", "etcd-3.7", "images-1.37", "packages-1.37"}
    assert {recipe.name for recipe in after} >= added
    assert {repr(recipe) for recipe in after if recipe.name not in added} == {repr(recipe) for recipe in before}


def test_mirror_for_an_upgrade_serves_both_repositories_with_one_key(tmp_path, monkeypatch):
    monkeypatch.setattr(debs, "publish", lambda folder, key: (folder / "Release.key").write_text(key.name))
    monkeypatch.setattr(debs, "pack", lambda each, version, _, into, __: (into / f"{each.name}_{version}").touch())
    *parts, assembly = content.recipes(kubernetes="1.37")
    made = {recipe.name: tmp_path / recipe.name for recipe in parts}
    for folder in (*made.values(), made["images-1.37"] / "registry", tmp_path / "content"):
        folder.mkdir()
    for recipe in (kubernetes_1_36.PACKAGES, kubernetes_1_37.PACKAGES, assembly):
        recipe.build(tmp_path / recipe.name, made, print)
    assert (tmp_path / "content/registry").resolve() == made["images-1.37"] / "registry"
    client = TestClient(create_app(tmp_path / "content", (), tmp_path / "apt"))
    for minor, release in (("1.36", "1.36.7"), ("1.37", "1.37.3")):
        assert client.get(f"/core:/stable:/v{minor}/deb/Release.key").text == "signing-key"
        for package in (f"kubeadm_{release}", "cri-tools_1.37.0", "kubernetes-cni_1.9.1"):
            assert client.get(f"/core:/stable:/v{minor}/deb/amd64/{package}-1.1").is_success


def test_mirror_has_what_the_supported_environment_names():
    environment = load_environment(find_environment("supported"))
    kubernetes, tags = environment.kubernetes, environment.kubernetes.image_tags
    assert environment.hypervisor.provider_options["kubernetes"] == kubernetes.version == kubernetes_1_36.MINOR
    assert kubernetes.packages.url.path == f"/{kubernetes_1_36.PACKAGES.path}"
    assert kubernetes.containerd.packages.url.path == f"/{kubernetes_1_36.CONTAINERD_PACKAGES.path}"
    assert WITH_1_36["containerd"].startswith(f"{kubernetes.containerd.version}.")
    assert environment.hypervisor.template.image_url.path == f"/images/{debian13.IMAGE}"
    manifests = {manifest.url.path for manifest in (environment.metallb.manifest, kubernetes.cni.manifest)}
    assert manifests == {f"/manifests/{name}" for name in kubernetes_1_36.MANIFESTS.files}
    images = {f"{image.name}:{image.tag}" for image in kubernetes_1_36.IMAGES.images}
    assert {f"etcd:{tags['etcd']}", f"coredns/coredns:{tags['dns']}", f"library/{environment.wordpress.image}"} < images


def test_debian_13_has_its_security_updates(monkeypatch):
    listing = "http://archive.invalid/debian|bookworm|main\nhttp://archive.invalid/security|bookworm-security|main"
    monkeypatch.setattr(apt, "sources", lambda release: apt.parse(listing, release))
    assert [(source.uri, source.suite) for source in apt.beside("trixie")] == [
        ("http://archive.invalid/debian/", "trixie"),
        ("http://archive.invalid/security/", "trixie-security"),
    ]


@pytest.fixture
def lab(tmp_path, monkeypatch):
    """The paths of a lab that starts without a daemon, and the versions that it was started with."""
    paths, started = Paths(tmp_path / "state", tmp_path / "run", tmp_path), []
    daemon = DaemonRecord(os.getpid(), str(provider.FOLDER), "", "")
    monkeypatch.setattr(provider, "find_running_daemon", lambda _: daemon if started else None)
    monkeypatch.setattr(provider, "find_problems", lambda *_: [])
    monkeypatch.setattr(content, "build", lambda *arguments: arguments[-1])
    monkeypatch.setattr(provider, "_spawn", lambda _, built: started.append(built))
    monkeypatch.setattr(provider, "_wait_until_ready", lambda *_: None)
    return paths, started


def test_running_lab_with_another_version_says_what_to_do(lab):
    paths, started = lab
    provider.up(paths)
    with pytest.raises(BuildError, match=r"(?s)has Kubernetes 1.30, and the environment needs 1.36.*lab down"):
        provider.up(paths, kubernetes="1.36")
    assert (started, choice.read_served(paths)) == (["1.30"], "1.30")


@pytest.mark.parametrize(
    ("minor", "recipe"), [("1.30", VirtualTemplate), ("1.36", VirtualTemplate13), ("1.37", VirtualTemplate13)]
)
def test_virtual_machines_get_the_debian_that_the_lab_serves(lab, monkeypatch, minor, recipe):
    paths, _ = lab
    monkeypatch.setattr(qemu, "find_problem", lambda: "")
    monkeypatch.setattr(Cache, "ensure", lambda _, asked, *__: paths.cache / type(asked).__name__)
    provider.up(paths, kubernetes=minor)
    provider.choose_virtual_machines(paths, ["srv-nfs01"])
    assert VirtualMachines.read(paths).image == str(paths.cache / recipe.__name__ / "disk.raw")


def test_running_lab_is_stopped_for_an_upgrade_without_losing_its_machines(lab):
    paths, _ = lab
    provider.up(paths, kubernetes="1.36")
    with pytest.raises(BuildError, match=r"(?s)needs 1.37.*lab down`.*Do not add --delete"):
        provider.up(paths, kubernetes="1.37")


def test_lab_for_an_upgrade_accepts_the_version_before_and_no_other(lab):
    paths, started = lab
    provider.up(paths, kubernetes="1.37")
    provider.up(paths, kubernetes="1.36")
    assert (started, choice.read_served(paths)) == (["1.37"], "1.37")
    with pytest.raises(BuildError, match="Add --delete"):
        provider.up(paths, kubernetes="1.30")


@pytest.mark.parametrize(("asked", "served"), [("", "1.36"), ("1.30", "1.30"), ("1.37", "1.37")])
def test_lab_starts_with_its_last_version_unless_another_one_is_needed(lab, asked, served):
    paths, started = lab
    provider.up(paths, kubernetes="1.36")
    started.clear()
    provider.up(paths, kubernetes=asked)
    assert started == [served]


@pytest.mark.parametrize(
    ("first", "asked", "used"),
    [
        ("build", "build", "build"),
        ("compile", "build", "compile"),
        (None, "build", "compile"),  # a lab of an earlier version
        (None, "upstream", "upstream"),
    ],
)
def test_machines_keep_the_compiled_kubernetes_until_they_are_deleted(lab, monkeypatch, first, asked, used):
    paths, started = lab
    monkeypatch.setattr(content, "build", lambda _, __, source, ___: source)
    if first:
        provider.up(paths, source=first)
    (paths.state / "guests/111").mkdir(parents=True)
    for _ in range(2):
        started.clear()
        provider.up(paths, source=asked)
        assert started == [used]
    (paths.state / "guests/111").rmdir()
    started.clear()
    provider.up(paths, source=asked)
    assert started == [asked]


@pytest.mark.parametrize(("options", "served"), [([], "1.36"), (["--delete"], "1.30")])
def test_lab_keeps_its_version_only_with_its_machines(tmp_path, monkeypatch, options, served):
    paths = Paths(tmp_path / "state", tmp_path / "run", tmp_path / "cache")
    monkeypatch.setattr(Paths, "default", lambda: paths)
    monkeypatch.setattr("lab.provider.down", lambda _: None)
    choice.keep_served(paths, "1.36")
    assert CliRunner().invoke(app, ["down", *options]).exit_code == 0
    assert choice.read_served(paths) == served
