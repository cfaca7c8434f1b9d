"""The start scripts of a replica, run in temporary folders: many replicas at once, killed at any point."""

import hashlib
import os
import re
import shutil
import signal
import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import pytest

from common.poll import poll
from lab.mirror.recipes.wordpress import SOURCES
from provisioning.php import FOLDER, read_files

pytestmark = pytest.mark.slow
REPLICAS = 3
PHRASES = 8  # keys and salts of wp-config.php


def write_program(path: Path, text: str) -> None:
    """Write an executable shell script."""
    path.parent.mkdir(exist_ok=True)
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)


@dataclass(frozen=True)
class WordPressImage:
    """The image's start script in a test folder, with fake programs that take precedence over the machine's."""

    folder: Path

    @property
    def volume(self) -> Path:
        """The volume that replicas share."""
        return self.folder / "html"

    @property
    def source(self) -> Path:
        """The files that the script copies."""
        return self.folder / "source"

    def start(self, *first: Path, **variables: str) -> "subprocess.Popen[str]":
        """Start a replica in its own process group; programs in the folders `first` take precedence."""
        path = ":".join(map(str, (*first, self.folder / "bin", os.environ["PATH"])))
        return subprocess.Popen(
            ["sh", self.folder / "start.sh", "apache2-foreground"],
            env={"PATH": path, "WORDPRESS_DB_HOST": "192.0.2.1", **variables},
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )


@pytest.fixture
def image(tmp_path: Path) -> WordPressImage:
    image = WordPressImage(tmp_path)
    scripts = {name: read_files()[name] for name in ("start.sh", "fill-volume.sh")}
    # The script waits a quarter of the usual time, and takes the lock of a killed replica after 10 missed heartbeats.
    for old, new in {
        "/var/www/html": str(image.volume),
        "/usr/src/wordpress": str(image.source),
        FOLDER: str(tmp_path),
        "beats_missed_max=20": "beats_missed_max=10",
        "sleep 1\n": "sleep 0.25\n",
    }.items():
        assert old in "".join(scripts.values())
        scripts = {name: script.replace(old, new) for name, script in scripts.items()}
    for name, script in scripts.items():
        (tmp_path / name).write_text(script)
    write_program(tmp_path / "bin/docker-entrypoint.sh", 'exec "$@"')
    write_program(tmp_path / "bin/php", "")
    # The fake web server prints the digest of its settings.
    write_program(tmp_path / "bin/apache2-foreground", f"echo serving $(sha256sum < {image.volume}/wp-config.php)")
    # The fake setpriv keeps the current user, who owns the test's files.
    write_program(tmp_path / "bin/setpriv", 'while [ "${1#--}" != "$1" ]; do shift; done; exec "$@"')
    image.volume.mkdir()
    for name in ("index.php", "wp-includes/version.php", "wp-content/themes/x/style.css", ".htaccess"):
        (image.source / name).parent.mkdir(parents=True, exist_ok=True)
        (image.source / name).write_text(f"this is {name}\n")
    for n in range(100):
        (image.source / f"wp-includes/file{n}.php").write_text("x" * n)
    shutil.copy(SOURCES / "wp-config-docker.php", image.source)
    return image


def assert_complete(image: WordPressImage) -> None:
    """Assert that every file is complete; a killed replica may leave only hidden temporary files."""

    def read_tree(folder: Path) -> dict[str, bytes]:
        paths = {str(path.relative_to(folder)): path for path in folder.rglob("*") if path.is_file()}
        return {name: path.read_bytes() for name, path in paths.items() if not name.startswith(".wordpress-")}

    installed, expected = read_tree(image.volume), read_tree(image.source)
    settings, template = installed.pop("wp-config.php").decode(), expected.pop("wp-config-docker.php").decode()
    assert installed == expected
    phrases = re.findall(r"define\('\w+(?:KEY|SALT)', getenv_docker\('\w+', '([^']+)'\)\);", settings)
    assert len(set(phrases)) == len(phrases) == PHRASES
    assert all(len(phrase) == 64 for phrase in phrases)
    for phrase in phrases:
        settings = settings.replace(phrase, "put your unique phrase here")
    assert settings == template
    assert (image.volume / "wp-config.php").stat().st_mode & 0o777 == 0o600


def kill(replica: "subprocess.Popen[str]") -> None:
    """Kill a replica with its child processes, as a power cut would; it may have exited already."""
    if replica.poll() is None:
        os.killpg(replica.pid, signal.SIGKILL)
        replica.communicate()


def wait_for_start(replicas: "list[subprocess.Popen[str]]") -> set[str]:
    """Return the digests of the settings with which the replicas started; all must have started."""
    try:
        outputs = [replica.communicate(timeout=60) for replica in replicas]
    finally:
        for replica in replicas:
            kill(replica)
    assert [replica.returncode for replica in replicas] == [0] * len(replicas), outputs
    return {output.removeprefix("serving ").split()[0] for output, _ in outputs}


def test_concurrent_replicas_install_one_complete_copy(image: WordPressImage) -> None:
    settings_digests = wait_for_start([image.start() for _ in range(REPLICAS)])
    assert settings_digests == {hashlib.sha256((image.volume / "wp-config.php").read_bytes()).hexdigest()}
    assert_complete(image)
    assert not list(image.volume.glob(".wordpress-*"))


# Where the first replica is killed: the program that it calls, the number of that call, and the shell commands that run
# before the call hangs.
KILL_POINTS = {
    "copying": ("cp", 1, '/bin/cp "$@" && rm -rf "$3/index.php" "$3/wp-content"'),
    "moving the first": ("mv", 1, ""),
    "moving the third": ("mv", 3, ""),
    "last moved": ("mv", 4, '/bin/mv "$@"'),
    "writing phrases": ("base64", 4, ""),
    "linking the settings": ("ln", 1, ""),
    "settings linked": ("ln", 1, '/bin/ln "$@"'),
}


@pytest.mark.parametrize(("program", "call_number", "completed_work"), KILL_POINTS.values(), ids=KILL_POINTS)
def test_next_replicas_finish_copy_of_killed_replica(
    image: WordPressImage, program: str, call_number: int, completed_work: str
) -> None:
    reached, count = image.folder / "reached", image.folder / "count"
    write_program(
        image.folder / "hanging" / program,
        f"""
        echo >>{count}
        [ $(wc -l <{count}) = {call_number} ] || exec {shutil.which(program)} "$@"
        {completed_work}
        touch {reached}
        exec sleep 600
        """,
    )
    first_replica = image.start(image.folder / "hanging")
    try:
        poll(f"first replica at {program}", reached.exists, timeout_s=30, interval_s=0.02)
    finally:
        kill(first_replica)
    settings_digests = wait_for_start([image.start() for _ in range(REPLICAS)])
    assert len(settings_digests) == 1, "expected all replicas to use the same salts"
    assert_complete(image)


def test_restart_restores_missing_files_and_keeps_others(image: WordPressImage) -> None:
    settings_digests = wait_for_start([image.start()])
    (image.volume / "wp-content/themes/x/style.css").write_text("an editor's own")
    (image.volume / "wp-content/uploads").mkdir()
    (image.volume / "wp-content/uploads/1.png").write_bytes(b"1")
    (image.volume / "index.php").unlink()  # as if the replica was killed before it copied this file
    assert wait_for_start([image.start() for _ in range(REPLICAS)]) == settings_digests
    assert (image.volume / "wp-content/themes/x/style.css").read_text() == "an editor's own"
    assert (image.volume / "wp-content/uploads/1.png").read_bytes() == b"1"
    assert (image.volume / "index.php").read_text() == "this is index.php\n"


@pytest.mark.parametrize(
    ("break_image", "message"),
    [
        (lambda image: image.volume.rmdir(), "No such file or directory"),
        (lambda image: write_program(image.folder / "bin/cp", "exit 1"), "copying failed"),
    ],
    ids=["no volume", "cp fails"],
)
def test_failed_copy_is_reported_and_web_server_does_not_start(
    image: WordPressImage, break_image: Callable[[WordPressImage], object], message: str
) -> None:
    break_image(image)
    replica = image.start()
    out, err = replica.communicate(timeout=30)
    assert (replica.returncode, out) == (1, "")
    assert f"WordPress cannot be put into {image.volume}: " in err
    assert message in err


def test_plugin_of_an_imported_site_gets_no_file_of_the_images_version(image: WordPressImage) -> None:
    (image.volume / "wp-content/themes/x").mkdir(parents=True)
    (image.volume / "wp-content/themes/x/own.css").write_text("own")
    wait_for_start([image.start()])
    assert [path.name for path in (image.volume / "wp-content/themes/x").iterdir()] == ["own.css"]


def test_site_without_htaccess_gets_the_images_and_keeps_its_own(image: WordPressImage) -> None:
    """Earlier images of the lab had none."""
    settings_digests = wait_for_start([image.start()])
    (image.volume / ".htaccess").unlink()
    assert wait_for_start([image.start() for _ in range(REPLICAS)]) == settings_digests
    assert_complete(image)
    (image.volume / ".htaccess").write_text("own")
    wait_for_start([image.start()])
    assert (image.volume / ".htaccess").read_text() == "own"
