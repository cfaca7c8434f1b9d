"""Layers are on disk before containerd records them, and damaged ones are repaired from their archives."""

import gzip
import io
import os
import shutil
import subprocess
import sys
import tarfile

import pytest

from provisioning.images import layers, unpack
from tests.support.loop_disk import mount_loop_disk, needs_loop_devices

pytestmark = pytest.mark.skipif(not shutil.which("zstd"), reason="needs zstd")
FILES = {"usr/bin/php": os.urandom(200_000), "etc/php.ini": b"memory_limit = 1G\n", "etc/empty": b""}


def create_archive(files=FILES, links=None):
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, target in (links or {}).items():
            link = tarfile.TarInfo(name)
            link.type, link.linkname = tarfile.SYMTYPE, target
            archive.addfile(link)
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size, member.mode, member.uid, member.gid = len(content), 0o755, os.getuid(), os.getgid()
            archive.addfile(member, io.BytesIO(content))
    return buffer.getvalue()


def read_files(folder):
    return {name: (folder / name).read_bytes() for name in FILES if (folder / name).exists()}


def compress_with_zstd(data):
    return subprocess.run(["zstd"], input=data, capture_output=True, check=True).stdout


@needs_loop_devices
@pytest.mark.parametrize("compress", [gzip.compress, compress_with_zstd, bytes])
def test_layer_is_on_disk_when_its_stream_ends(tmp_path, compress):
    """Reads as containerd does: without a buffer, each file before the next header, and then the rest."""
    (tmp_path / "blob").write_bytes(compress(create_archive()))
    with mount_loop_disk(tmp_path / "node") as node, (tmp_path / "blob").open("rb") as blob:
        command = [sys.executable, "-IS", unpack.__file__, node.root]
        with subprocess.Popen(command, stdin=blob, stdout=subprocess.PIPE, bufsize=0) as processor:
            with tarfile.open(fileobj=processor.stdout, mode="r|", bufsize=512) as archive:
                for member in archive:
                    content = archive.extractfile(member).read()
                    with pytest.raises(subprocess.TimeoutExpired):
                        processor.wait(0.1)
                    (node.root / member.name).parent.mkdir(parents=True, exist_ok=True)
                    (node.root / member.name).write_bytes(content)
            processor.stdout.read()
        assert processor.returncode == 0
        node.cut_power()
        assert read_files(node.root) == FILES


def test_processor_ends_when_containerd_gives_up(tmp_path):
    command = [sys.executable, unpack.__file__, tmp_path]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as processor:
        processor.stdin.write(gzip.compress(b"not all of this is read"))
        processor.stdin.close()
        processor.stdout.read(1)
        processor.stdout.close()
        assert processor.wait(30) == 0


@pytest.fixture
def store(tmp_path, monkeypatch):
    """The file that containerd's content store returns for any digest."""
    monkeypatch.setattr(layers, "CTR", ("sh", "-c", f"'cat {tmp_path}/blob'"))
    return tmp_path / "blob"


def test_empty_short_and_missing_files_are_written_again(store, tmp_path):
    store.write_bytes(gzip.compress(create_archive()))
    folder = tmp_path / "fs"
    layers.repair("digest", folder, layers.find_damage("digest", folder))
    assert layers.find_damage("digest", folder) == set()
    inode = (folder / "usr/bin/php").stat().st_ino
    os.truncate(folder / "usr/bin/php", 4096)
    os.truncate(folder / "etc/php.ini", 0)
    (folder / "etc/empty").unlink()
    damaged = layers.find_damage("digest", folder)
    assert len(damaged) == 3
    layers.repair("digest", folder, damaged)
    assert read_files(folder) == FILES
    assert ((folder / "usr/bin/php").stat().st_ino, (folder / "etc/empty").stat().st_mode & 0o777) == (inode, 0o755)


def test_repair_writes_nothing_outside_the_layer(store, tmp_path):
    folder, outside = tmp_path / "fs", tmp_path / "outside"
    folder.mkdir()
    outside.mkdir()
    store.write_bytes(create_archive({"../outside/one": b"1", "link/two": b"2"}, {"link": str(outside)}))
    layers.repair("digest", folder, layers.find_damage("digest", folder))
    assert list(outside.iterdir()) == []
