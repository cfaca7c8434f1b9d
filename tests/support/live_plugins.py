"""The WordPress of the lab's image with haproof's files for NDB, run by this computer's PHP on a `LiveNdb`."""

import json
import os
import shutil
import signal
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import requests

from common.poll import poll
from lab.mirror.recipes.wordpress import WordPress
from tests.support.live_ndb import LiveNdb, build_recipe, find_free_port
from tests.support.processes import list_children

ROOT = Path(__file__).parents[2]
SCRIPTS = ROOT / "tests/plugins/php"
PASSWORD = "a password for tests"
# Many plugins finish their installation on the next page of the administration. WooCommerce selects its order tables.
FIRST_PAGES = ("/wp-admin/plugins.php", "/wp-admin/plugins.php", "/")


class SiteWithPlugins:
    """A site for tests of plugins. Subclasses have `url`, `log`, `mail`, `run`, `query`, `open_browser`, `log_in`."""

    def list_engines(self) -> dict[str, str]:
        return dict(
            self.query("SELECT TABLE_NAME, ENGINE FROM information_schema.TABLES WHERE TABLE_SCHEMA = SCHEMA()")
        )

    def list_notices(self) -> list[str]:
        rows = self.query("SELECT option_value FROM wp_options WHERE option_name LIKE 'haproof_ndb_notice_%'")
        return [row[0] for row in rows if row[0]]


@dataclass
class PluginSite(SiteWithPlugins):
    cluster: LiveNdb
    folder: Path
    database: str
    port: int

    @classmethod
    def install(cls, cluster: LiveNdb, folder: Path, database: str, image: Path | None = None) -> "PluginSite":
        """Install the WordPress of `image`, by default that of the lab's Debian 12."""
        site = cls(cluster, folder, database, find_free_port())
        shutil.copytree((image or build_recipe(WordPress()) / "root") / "usr/src/wordpress", site.root)
        shutil.copy(SCRIPTS / "wp-config.php", site.root)
        (folder / "php.log").touch()
        cluster.query(f"CREATE DATABASE {database}")
        site.run("install", PASSWORD)
        return site

    def add_plugins(self, folders: list[Path], must_use: list[Path]) -> None:
        """Copy and activate plugins."""
        (self.root / "wp-content/mu-plugins").mkdir(exist_ok=True)
        for file in must_use:
            shutil.copy(file, self.root / "wp-content/mu-plugins")
        for folder in folders:
            shutil.copytree(folder, self.root / "wp-content/plugins" / folder.name, dirs_exist_ok=True)
            assert self.run("activate", folder.name) is None, folder.name

    def open_first_pages(self) -> None:
        with self.open_browser() as browser:
            self.log_in(browser)
            for path in FIRST_PAGES:
                assert browser.get(f"{self.url}{path}", allow_redirects=False).status_code < 400, self.log[-2000:]

    @property
    def root(self) -> Path:
        return self.folder / "html"

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    @property
    def log(self) -> str:
        return (self.folder / "php.log").read_text()

    @property
    def mail(self) -> str:
        return (self.folder / "mail").read_text()

    def open_browser(self) -> requests.Session:
        return requests.Session()

    def start_php(self, *arguments: str | Path, **options: Any) -> subprocess.Popen:
        settings = {"error_log": self.folder / "php.log", "sendmail_path": f"'cat >> {self.folder}/mail'"}
        settings |= {"display_errors": "0", "memory_limit": "512M"}
        # Wordfence downloads rules with a client of its own when it is activated.
        settings |= {"allow_url_fopen": "0", "disable_functions": "curl_init,curl_exec,curl_multi_exec,fsockopen"}
        variables = {"ROOT": self.root, "URL": self.url, "DATABASE": self.database, "SOCKET": self.cluster.socket}
        variables |= {"HAPROOF_PHP": ROOT / "provisioning/php", "PHP_CLI_SERVER_WORKERS": "4"}
        command = ["php", *(f"-d{name}={value}" for name, value in settings.items()), *arguments]
        return subprocess.Popen(command, env=os.environ | variables, text=True, **options)

    def start(self, script: str, *arguments: Any, **options: Any) -> subprocess.Popen:
        """Start a file of SCRIPTS as the administrator. It gets `arguments` as `$arguments`."""
        return self.start_php(SCRIPTS / "run.php", script, json.dumps(arguments), stdout=subprocess.PIPE, **options)

    def finish(self, process: subprocess.Popen, line: str | None = None) -> Any:
        """The value that a started file returns, after it has read `line`."""
        output, _ = process.communicate(line)
        assert process.returncode == 0, f"{output[-2000:]}\n{self.log[-2000:]}"
        return json.loads(output.splitlines()[-1])

    def run(self, script: str, *arguments: Any) -> Any:
        return self.finish(self.start(script, *arguments))

    def query(self, sql: str) -> list[list[str]]:
        """Run SQL without WordPress."""
        return self.cluster.query(sql, self.database)

    @contextmanager
    def locking(self, select: str) -> Iterator[None]:
        """Keep the lock on the one row of `select` in a transaction of another connection."""
        command = [*self.cluster.create_client_command(self.database), "--unbuffered"]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:
            print(f"BEGIN; {select};", file=client.stdin, flush=True)
            assert client.stdout.readline()
            yield

    def describe(self, table: str) -> str:
        return "\n".join(row[-1] for row in self.query(f"SHOW CREATE TABLE {table}"))

    @contextmanager
    def serving(self) -> Iterator[None]:
        def listens() -> bool:
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", self.port)) == 0

        with self.start_php("-S", f"127.0.0.1:{self.port}", "-t", self.root, stderr=subprocess.DEVNULL) as server:
            try:
                poll("PHP's web server", listens, timeout_s=30, interval_s=0.05)
                yield
            finally:
                for pid in [*list_children(server.pid), server.pid]:
                    os.kill(pid, signal.SIGKILL)

    def log_in(self, browser: Any, user: str = "editor") -> None:
        browser.post(f"{self.url}/wp-login.php", data={"log": user, "pwd": PASSWORD}, allow_redirects=False)
