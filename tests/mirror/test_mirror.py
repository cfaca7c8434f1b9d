"""The logic of the package mirror, and its proxy with a misbehaving archive."""

import asyncio
import errno
import json
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterator
from pathlib import Path

import httpx
import pytest
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse
from starlette.routing import Route
from starlette.testclient import TestClient

from environments.load import find_environment, load_environment
from lab.mirror import apt, versions
from lab.mirror.aptproxy import ATTEMPTS_CACHED, Archive, Download, is_immutable
from lab.mirror.content import URL, recipes
from lab.mirror.recipes.debs import PACKAGES, REPOSITORY
from lab.mirror.recipes.images import IMAGES, registry_config
from lab.mirror.recipes.manifests import MANIFESTS

LISTING = """\
http://archive.invalid/debian|bookworm|main
http://archive.invalid/debian/|bookworm|contrib
http://archive.invalid/security|bookworm-security|main
https://elsewhere.invalid|nodistro|main
"""


def create_client(tmp_path: Path, respond: Callable[[httpx.Request], httpx.Response]) -> TestClient:
    upstream = httpx.AsyncClient(transport=httpx.MockTransport(respond))
    archive = Archive("http://archive.invalid/debian/", tmp_path / "cached", upstream)
    return TestClient(Starlette(routes=[Route("/debian/bookworm/{path:path}", archive.serve)]))


@pytest.fixture(autouse=True)
def _skip_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    async def return_immediately(_: float) -> None:
        return None

    monkeypatch.setattr("lab.mirror.aptproxy.asyncio.sleep", return_immediately)
    assert asyncio.sleep is return_immediately


def test_sources_are_grouped_by_suite() -> None:
    assert apt.parse(LISTING, "bookworm") == (
        apt.Source("http://archive.invalid/debian/", "bookworm", ("main", "contrib")),
        apt.Source("http://archive.invalid/security/", "bookworm-security", ("main",)),
    )


@pytest.mark.parametrize(
    ("path", "immutable"),
    [
        ("pool/main/c/containerd/containerd_1_amd64.deb", True),
        ("dists/bookworm/main/binary-amd64/by-hash/SHA256/00", True),
        ("dists/bookworm/InRelease", False),
    ],
)
def test_only_files_that_never_change_are_immutable(path: str, immutable: bool) -> None:
    assert is_immutable(path) is immutable


def test_package_is_fetched_once(tmp_path: Path) -> None:
    requested_paths = []

    def respond(request: httpx.Request) -> httpx.Response:
        requested_paths.append(request.url.path)
        return httpx.Response(200, content=b"a package")

    with create_client(tmp_path, respond) as client:
        for _ in range(2):
            assert client.get("/debian/bookworm/pool/a.deb").content == b"a package"
    assert requested_paths == ["/debian/pool/a.deb"]


def test_index_is_revalidated_and_reused_if_unchanged(tmp_path: Path) -> None:
    conditions = []

    def respond(request: httpx.Request) -> httpx.Response:
        conditions.append(request.headers.get("if-modified-since"))
        if conditions[-1]:
            return httpx.Response(304)
        return httpx.Response(200, content=b"index", headers={"last-modified": "Sat, 01 Nov 2025 00:00:00 GMT"})

    with create_client(tmp_path, respond) as client:
        for _ in range(2):
            assert client.get("/debian/bookworm/dists/bookworm/InRelease").content == b"index"
    assert conditions == [None, "Sat, 01 Nov 2025 00:00:00 GMT"]


def test_missing_file_is_not_retried(tmp_path: Path) -> None:
    requested_paths = []

    def respond(request: httpx.Request) -> httpx.Response:
        requested_paths.append(request.url.path)
        return httpx.Response(404)

    with create_client(tmp_path, respond) as client:
        assert client.get("/debian/bookworm/pool/none.deb").status_code == 404
    assert len(requested_paths) == 1


def test_failed_request_to_archive_is_retried(tmp_path: Path) -> None:
    responses: Iterator[httpx.ConnectTimeout | httpx.Response] = iter(
        [httpx.ConnectTimeout("slow"), httpx.Response(503), httpx.Response(200, content=b"late")]
    )

    def respond(request: httpx.Request) -> httpx.Response:
        response = next(responses)
        if isinstance(response, httpx.ConnectTimeout):
            raise response
        return response

    with create_client(tmp_path, respond) as client:
        assert client.get("/debian/bookworm/pool/a.deb").content == b"late"


async def interrupt_after(body: bytes) -> AsyncIterator[bytes]:
    yield body
    raise httpx.ReadError("cut")


@pytest.mark.parametrize("path", ["pool/a.deb", "dists/bookworm/InRelease"])
def test_interrupted_download_is_neither_served_nor_cached(tmp_path: Path, path: str) -> None:
    with create_client(tmp_path, lambda _: httpx.Response(200, content=interrupt_after(b"half"))) as client:
        assert client.get(f"/debian/bookworm/{path}").status_code == 504
    assert [path for path in (tmp_path / "cached").rglob("*") if path.is_file()] == []


def test_interrupted_download_ends_stream_to_node(tmp_path: Path) -> None:
    async def read_stream() -> list[bytes]:
        download, chunks = Download(tmp_path / "partial"), []
        download.set_headers({"content-length": "100"})
        download.write(b"half")
        stream = download.follow()
        chunks.append(await anext(stream))
        download.finish(HTTPException(504))
        with pytest.raises(HTTPException):
            await anext(stream)
        return chunks

    assert asyncio.run(read_stream()) == [b"half"]
    assert not (tmp_path / "partial").exists()


@pytest.mark.parametrize("resumable", [True, False])
def test_interrupted_download_is_resumed(tmp_path: Path, resumable: bool) -> None:
    ranges = []

    def respond(request: httpx.Request) -> httpx.Response:
        ranges.append(request.headers.get("range"))
        if not ranges[-1]:
            return httpx.Response(200, content=interrupt_after(b"half of "), headers={"content-length": "14"})
        return httpx.Response(206, content=b"a pack") if resumable else httpx.Response(200, content=b"half of a pack")

    with create_client(tmp_path, respond) as client:
        assert client.get("/debian/bookworm/pool/a.deb").content == b"half of a pack"
    assert ranges == [None, "bytes=8-"]
    assert (tmp_path / "cached/pool/a.deb").read_bytes() == b"half of a pack"


def test_package_is_streamed_to_all_nodes_during_one_download(tmp_path: Path) -> None:
    requested_paths, first_chunk_received = [], asyncio.Event()

    async def body() -> AsyncIterator[bytes]:
        yield b"first"
        await first_chunk_received.wait()
        yield b" last"

    def respond(request: httpx.Request) -> httpx.Response:
        requested_paths.append(request.url.path)
        return httpx.Response(200, content=body())

    async def read_first_chunk_and_all(response: Response) -> tuple[bytes, bytes]:
        assert isinstance(response, StreamingResponse)
        chunks = [bytes(chunk) async for chunk in _signal_first_chunk(response.body_iterator, first_chunk_received)]
        return chunks[0], b"".join(chunks)

    async def request_from_two_nodes() -> list[tuple[bytes, bytes]]:
        async with httpx.AsyncClient(transport=httpx.MockTransport(respond)) as upstream:
            archive = Archive("http://archive.invalid/", tmp_path, upstream)
            scope = {"type": "http", "path_params": {"path": "pool/a.deb"}}
            responses = [await archive.serve(Request(scope)) for _ in range(2)]
            return list(await asyncio.gather(*(read_first_chunk_and_all(response) for response in responses)))

    assert asyncio.run(request_from_two_nodes()) == [(b"first", b"first last")] * 2
    assert requested_paths == ["/pool/a.deb"]


async def _signal_first_chunk(chunks: AsyncIterable[object], received: asyncio.Event) -> AsyncIterator[bytes]:
    async for chunk in chunks:
        received.set()
        assert isinstance(chunk, bytes)
        yield chunk


def test_full_disk_is_reported_to_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def raise_disk_full(self: Download, chunk: bytes) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(Download, "write", raise_disk_full)
    with create_client(tmp_path, lambda _: httpx.Response(200, content=b"index")) as client:
        response = client.get("/debian/bookworm/dists/bookworm/InRelease")
    assert response.status_code == 507
    assert "no room" in response.text
    assert [path for path in (tmp_path / "cached").rglob("*") if path.is_file()] == []


def test_cached_index_is_served_while_archive_is_unreachable(tmp_path: Path) -> None:
    cached_index = tmp_path / "cached/dists/bookworm/InRelease"
    cached_index.parent.mkdir(parents=True)
    cached_index.write_bytes(b"yesterday's")

    requested_paths = []

    def respond(request: httpx.Request) -> httpx.Response:
        requested_paths.append(request.url.path)
        raise httpx.ConnectError("unreachable")

    with create_client(tmp_path, respond) as client:
        for _ in range(3):
            assert client.get("/debian/bookworm/dists/bookworm/InRelease").content == b"yesterday's"
    assert len(requested_paths) == ATTEMPTS_CACHED  # further requests use the cache at once


def test_path_outside_archive_returns_404(tmp_path: Path) -> None:
    with create_client(tmp_path, lambda _: httpx.Response(200, content=b"x")) as client:
        assert client.get("/debian/bookworm/pool/%2e%2e/%2e%2e/etc/passwd").status_code == 404


def test_lab_environment_uses_urls_and_versions_of_mirror() -> None:
    environment = load_environment(find_environment("lab"))
    assert str(environment.kubernetes.packages.url).rstrip("/") == f"{URL}/{REPOSITORY}"
    for manifest in (environment.metallb.manifest, environment.kubernetes.cni.manifest):
        assert str(manifest.url).removeprefix(f"{URL}/manifests/") in MANIFESTS
    assert environment.metallb.version == versions.METALLB
    assert environment.kubernetes.cni.version == versions.FLANNEL
    assert versions.KUBERNETES.startswith(f"{environment.kubernetes.version}.")


def test_recipes_follow_their_dependencies() -> None:
    earlier: set[str] = set()
    for recipe in recipes():
        assert {dependency.name for dependency in recipe.needs} <= earlier
        earlier.add(recipe.name)


def test_image_names_are_unique_across_registries() -> None:
    names = [(image.name, image.tag) for image in IMAGES]
    assert len(set(names)) == len(names)


def test_packages_have_only_dependencies_of_upstream() -> None:
    """With more of them, the lab would hide a package that a build must install itself."""
    depends = {package.name: {relation.split()[0] for relation in package.depends} for package in PACKAGES}
    assert depends["kubeadm"] == {"cri-tools"}
    required = {"conntrack", "ethtool", "iproute2", "iptables", "kubernetes-cni", "mount", "util-linux"}
    assert depends["kubelet"] == required | {"init-system-helpers"}  # the latter for the script after installation


def test_kubelet_package_creates_the_folders_of_upstream() -> None:
    (kubelet,) = (package for package in PACKAGES if package.name == "kubelet")
    assert {"etc/kubernetes/manifests", "var/lib/kubelet"} <= {path.rpartition("/")[0] for path in kubelet.files}


def test_served_registry_is_read_only(tmp_path: Path) -> None:
    config = json.loads(json.dumps(registry_config(tmp_path, "127.0.0.1:1", read_only=True)))
    assert config["storage"]["maintenance"]["readonly"]["enabled"] is True
