"""Before the first machine exists, one plan names all that a build cannot download. All servers are on loopback."""

import gzip
import json
import shutil
from hashlib import sha256
from types import SimpleNamespace
from unittest import mock

import pytest

from clients.local_state import State
from common.errors import ActionFailed
from environments.load import merge_settings
from lab.mirror.recipes.signing import SigningKey, gpg
from provisioning.action import BuildFailed
from provisioning.actions.addons import ManifestApplied
from provisioning.nodes.packages import BY_SOURCE
from provisioning.remote.needs import Needs
from provisioning.remote.registry import locate_manifest
from tests.provisioning.test_package_keys import UNLIMITED
from tests.support.hosts import serve_site
from tests.support.web_files import serve_files

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not shutil.which("gpg"), reason="needs GnuPG")]
VERSIONS = {"Kubernetes": "1.36.7-1.1", "containerd": "2.3.1-1~debian.13"}
INDEX = "".join(
    f"Package: {name}\nVersion: {VERSIONS.get(source, '1')}\n\n"
    for source, names in BY_SOURCE.items()
    for name in names
)
MANIFEST = b"{kind: DaemonSet, spec: {template: {spec: {containers: [{image: 'quay.io/a/b:1'}]}}}}"
IMAGES = (
    *("a/b:1", "library/wordpress:6.8", "flannel-io/flannel:v0.28.11", "etcd:3.6.17-0", "coredns/coredns:v1.14.6"),
    *(f"kube-{name}:v1.36.7" for name in ("apiserver", "controller-manager", "scheduler", "proxy")),
)
ID = "0" * 32
RECORDS = f"/zones/{ID}/dns_records"
ACCOUNT = (
    RECORDS,
    *(
        f"/accounts/{ID}/{path}"
        for path in ("cfd_tunnel", "access/identity_providers", "access/apps", "access/service_tokens")
    ),
)


def list_nothing(request):
    request.response_headers["Content-Type"] = "application/json"
    return json.dumps({"success": True, "result": []})


def demand_token(request):
    request.response_headers["WWW-Authenticate"] = f'Bearer realm="http://{request.headers["Host"]}/token",service="a"'
    return 200 if request.headers["Authorization"] == "Bearer anonymous" else 401


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("remote")
    SigningKey().build(folder, {}, print)
    (folder / "Release").write_text("SHA256:\n 00 1 Packages\n 00 1 main/binary-amd64/Packages.gz\n")
    gpg([["--import", folder / "secret.key"], ["--clearsign", "-o", folder / "InRelease", folder / "Release"]])
    with serve_site(folder) as served:
        yield served


@pytest.fixture
def world(site, tmp_path, monkeypatch):
    monkeypatch.setattr("clients.cloudflare.RETRIES", 0)
    files = {
        **dict.fromkeys(("/InRelease", "/dists/trixie/InRelease"), (site.folder / "InRelease").read_bytes()),
        **dict.fromkeys(("/image.raw", "/index.yaml"), 200),
        **dict.fromkeys(ACCOUNT, list_nothing),
        **{f"/v2/{image.replace(':', '/manifests/')}": demand_token for image in IMAGES},
        "/Packages": INDEX,
        "/dists/trixie/main/binary-amd64/Packages.gz": gzip.compress(INDEX.encode()),
        "/key": (site.folder / "Release.key").read_bytes(),
        "/sums": "00  image.raw",
        "/manifest": MANIFEST,
        "/token": '{"token": "anonymous"}',
    }
    with serve_files(files) as url:
        flat = {"packages": {"url": url, "key_url": f"{url}/key", "key_sha256": sha256(files["/key"]).hexdigest()}}
        manifest = {"manifest": {"url": f"{url}/manifest", "sha256": sha256(MANIFEST).hexdigest()}}
        account = {"account_id": ID, "zone_id": ID, "ca": None, "api_token": f"file:{site.folder}/token"}
        settings = {
            "hypervisor": {"template": {"image_url": f"{url}/image.raw", "image_checksum": f"url:{url}/sums"}},
            "kubernetes": {**flat, "containerd": flat, "cni": manifest, "registry_mirror": url},
            "metallb": manifest,
            "ndb": {"packages": {**flat["packages"], "suite": "trixie", "components": ["main"]}},
            "helm": {**flat, "repositories": {"bitnami": url}},
            "edge": {**flat, **account},
        }

        def load(**changes):
            environment = site.load(**merge_settings(settings, changes))
            return environment.model_copy(update={"edge": environment.edge.model_copy(update={"api_url": url})})

        def check(*, is_new=True, **changes):
            environment = load(**changes)
            return Needs(environment, State(tmp_path), environment.machines if is_new else (), is_new).find_problems()

        yield SimpleNamespace(files=files, url=url, load=load, check=check)


def test_right_file_has_no_problem(world):
    assert world.check() == []


def test_one_plan_names_a_wrong_component_a_missing_tag_and_a_revoked_token(site, world):
    world.files.update(dict.fromkeys(ACCOUNT, 401))
    session = site.open(world.load(ndb={"packages": {"components": ["mian"]}}, wordpress={"image": "wordpress:0"}))
    for plan in (True, False):
        with pytest.raises(BuildFailed) as raised:
            session.build(mock.Mock(), plan=plan)
        component, image, token = (line for line in str(raised.value).splitlines() if line.startswith("- "))
        assert component == f"- ndb.packages.components: {world.url}/dists/trixie has no mian; it has main"
        assert image == f"- wordpress.image: {world.url} has no image wordpress:0"
        assert token.startswith("- edge.api_token: no request with it is accepted")
    assert session.hypervisor.vms() == {}


def test_each_problem_names_its_setting(world):
    world.files.update({"/image.raw": 404, "/sums": "00  other.raw", "/other": UNLIMITED, RECORDS: 403})
    world.files.update({"/Packages": INDEX.replace("cri-tools", "other"), "/v2/a/b/manifests/1": 404})
    other_key = {"key_url": f"{world.url}/other", "key_sha256": sha256(UNLIMITED.encode()).hexdigest()}
    problems = world.check(
        kubernetes={"containerd": {"version": "2.4"}, "image_tags": {"etcd": "3.6.99-0"}},
        ndb={"packages": {"suite": "forky"}},
        helm={"packages": other_key},
        metallb={"manifest": {"sha256": "0" * 64}},
    )
    expected = {
        "hypervisor.template.image_url": "responds with 404",
        "hypervisor.template.image_checksum": "lists no checksum for image.raw",
        "kubernetes.packages.url": "has no package cri-tools",
        "kubernetes.containerd.version": "has no containerd.io 2.4 (newest: 2.3.1)",
        "ndb.packages.url or .suite": "forky/Release responds with 404",
        "helm.packages.key_url": "is signed by the key",
        "kubernetes.cni.manifest": "has no image quay.io/a/b:1",
        "metallb.manifest": "not the pinned",
        "kubernetes.image_tags.etcd": "has no image registry.k8s.io/etcd:3.6.99-0",
        "edge.api_token, .account_id or .zone_id": "Zone · DNS · Edit",
    }
    assert [problem.key for problem in problems if problem.is_certain] == [*expected]
    assert [problem for problem in problems if expected[problem.key] not in problem.text] == []


@pytest.mark.parametrize("response", [429, 503, lambda request: request.connection.shutdown(2) or 500])
def test_what_this_computer_cannot_read_is_no_error_unless_it_needs_the_file_itself(world, response):
    world.files.update(dict.fromkeys(world.files, response))
    problems = world.check()
    assert [problem.key for problem in problems if problem.is_certain] == [
        "kubernetes.cni.manifest",
        "metallb.manifest",
    ]
    assert len(problems) > 2


def test_manifest_is_downloaded_once_and_again_only_if_its_copy_is_damaged(world, tmp_path):
    def plan():
        cluster = mock.Mock(**{"shell.state": State(tmp_path)})
        return ManifestApplied(cluster, world.load().metallb.manifest, "MetalLB", lambda document: document)._documents

    assert world.check() == []
    world.files["/manifest"] = 429
    assert (world.check(), plan()[0]["kind"]) == ([], "DaemonSet")
    (copy,) = State(tmp_path).manifests.iterdir()
    copy.write_bytes(MANIFEST[:-9])
    with pytest.raises(ActionFailed, match="429"):
        plan()
    world.files["/manifest"] = MANIFEST
    assert (plan()[0]["kind"], copy.read_bytes()) == ("DaemonSet", MANIFEST)


def test_built_target_needs_no_download_and_a_controller_is_a_warning(world):
    world.files.clear()
    (problem,) = world.check(is_new=False, hypervisor={"hosts": {"pve3": {"bmc": {"user": "other"}}}})
    assert (problem.key, problem.is_certain) == ("hypervisor.hosts.pve3.bmc", False)


@pytest.mark.parametrize(
    ("image", "url"),
    [
        ("wordpress", "https://registry-1.docker.io/v2/library/wordpress/manifests/latest"),
        ("me/site:1.2", "https://registry-1.docker.io/v2/me/site/manifests/1.2"),
        ("own.example:5000/site:1@sha256:ab", "https://own.example:5000/v2/site/manifests/sha256:ab"),
        ("quay.io/a/b:1", "http://mirror.example/v2/a/b/manifests/1?ns=quay.io"),
    ],
)
def test_image_is_sought_where_containerd_pulls_it(image, url):
    assert locate_manifest(image, {"quay.io": "http://mirror.example/"}) == url
