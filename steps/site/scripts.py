"""Runs the PHP files of `steps/site/php/` in a replica, and puts files on the site for the time of a scenario."""

import json
import re
import secrets
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from clients.kubernetes import Cluster
from clients.pods import execute
from environments.layout import NAMESPACE
from provisioning.nas.jobs import AS_SITE_ARGV
from provisioning.php import read_code
from steps.cluster.pods import Pod
from steps.site.wordpress import FILES, MARK

SCRIPTS = Path(__file__).parent / "php"
RESULT = re.compile(r"^haproof-result:(.+)$", re.MULTILINE)  # plugins and PHP may print other lines
# Also the folders of a run that was killed.
DELETE_FOLDERS = f"rm -rf {FILES}/{MARK}* {FILES}/wp-content/{MARK}*"


@dataclass(frozen=True)
class ReplicaShell:
    """Runs commands in one replica, as the web server's user. Methods raise AssertionError if a command fails."""

    cluster: Cluster
    replica: Pod

    def run(self, *argv: str) -> str:
        """The output of a command."""
        result = execute(self.cluster.core, NAMESPACE, self.replica.name, [*AS_SITE_ARGV, *argv])
        output = " ".join((result.stdout + result.stderr).split())[-300:]
        assert result.exit_code == 0, f"expected {argv[0]} to succeed in {self.replica.name}, found: {output}"
        return result.stdout

    def run_php(self, script: str, *arguments: str) -> Any:
        """The result of a script that loads WordPress, at the virtual address."""
        vip = str(self.cluster.environment.wordpress.vip)
        output = self.run("php", "-r", read_code(SCRIPTS / script), "--", vip, *arguments)
        match = RESULT.search(output)
        assert match, f"expected a result of {script} in {self.replica.name}, found: {' '.join(output.split())[-300:]}"
        return json.loads(match[1])


@dataclass(frozen=True)
class TemporaryFiles:
    """Files on the site, in folders with a name that cannot be guessed."""

    shell: ReplicaShell
    name: str

    def write(self, parent: str, text: str, *names: str) -> list[str]:
        """Write files with this text to a folder in `parent`, such as `/wp-content/`; returns their URL paths."""
        script = 'mkdir -p "$1" && cd "$1" && text=$2 && shift 2 && for name; do printf %s "$text" > "$name"; done'
        self.shell.run("sh", "-ec", script, "sh", f"{FILES}{parent}{self.name}", text, *names)
        return [f"{parent}{self.name}/{name}" for name in names]

    def serve(self, script: str) -> str:
        """Let the web server run a script; returns its URL path. Security plugins forbid scripts in wp-content."""
        return self.write("/", (SCRIPTS / script).read_text(), script)[0]


@pytest.fixture
def replica_shell(cluster: Cluster, replicas: tuple[Pod, ...]) -> ReplicaShell:
    """In the first Ready replica."""
    assert replicas, "expected a Ready replica, found none"
    return ReplicaShell(cluster, replicas[0])


@pytest.fixture
def temporary_files(replica_shell: ReplicaShell) -> Iterator[TemporaryFiles]:
    """They are deleted after the scenario."""
    yield TemporaryFiles(replica_shell, f"{MARK}{secrets.token_hex(16)}")
    replica_shell.run("sh", "-c", DELETE_FOLDERS)
