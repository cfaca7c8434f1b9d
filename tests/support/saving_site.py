"""The lab's image, with Apache and mod_php, on a real NDB cluster on loopback. Needs root."""

import json
import os
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from unittest import mock

import psutil
import pymysql
import requests

from clients.ssh import CommandResult
from common.poll import NotYet, poll
from environments.model import Environment
from environments.sections.storage import CHECKPOINT_INTERVAL_MIN_MS
from provisioning.actions.session_table import define_sessions
from provisioning.actions.sql_node import FURTHER_GRANTS, Database
from provisioning.durability.clock import READ_EPOCH
from provisioning.durability.table import CLOCK, CREATE_CLOCK
from provisioning.php import FOLDER
from tests.support.live_ndb import DATA_NODES, LiveNdb, live_ndb, run_server
from tests.support.live_plugins import SCRIPTS
from tests.support.live_site import VIP, LiveSite, private_network, use_loopback

PLUGIN = Path(__file__).parents[1] / "durability/trials.php"
LIMIT_S, PROCESSES = 15, 8  # of the tests' site: less than those of any environment
SET_INTERVAL = 7090  # a debugging command of NDB's data nodes


class NdbSite(LiveSite):
    """Its address for the database is a link to the socket of an SQL node."""

    url = f"http://{VIP}"

    def replace(self, **changes) -> None:
        command = ["env", f"WORDPRESS_DB_HOST=localhost:{FOLDER}/sql.sock", "sh", f"{FOLDER}/start.sh"]
        super().replace(command=command, **changes)
        self.variables["WORDPRESS_DB_HOST"] = command[1].partition("=")[2]

    def lead_to(self, server: Path) -> None:
        (self.folder / "haproof").mkdir(exist_ok=True)
        os.link(server, self.folder / "link")
        os.replace(self.folder / "link", self.folder / "haproof/sql.sock")
        (self.folder / "link").unlink(missing_ok=True)

    def open_browser(self) -> requests.Session:
        return self.visit().session

    def php(self, code: str) -> CommandResult:
        """Run code in WordPress, as WP-CLI would."""
        start = f"$_SERVER['HTTP_HOST'] = '{VIP}'; $_SERVER['REQUEST_URI'] = '/'; require 'wp-load.php'; "
        user = ["setpriv", "--reuid=www-data", "--regid=www-data", "--clear-groups"]
        return self.execute(None, None, None, [*user, "php", "-r", start + code], timeout_s=300)

    def run(self, script: str, *arguments):
        """As `PluginSite.run`."""
        code = (SCRIPTS / f"{script}.php").read_text().removeprefix("<?php")
        start = f"require ABSPATH . 'wp-admin/includes/admin.php'; $arguments = json_decode('{json.dumps(arguments)}');"
        done = self.php(
            f'{start} wp_set_current_user(1); echo "\\n", json_encode((function () use ($arguments) {{ {code} }})());'
        )
        assert done.exit_code == 0, done
        return json.loads(done.stdout.splitlines()[-1])


@dataclass
class SavingSite:
    site: NdbSite
    cluster: LiveNdb
    database: Database
    stack: ExitStack

    def connect(self, server: Path | None = None) -> pymysql.Connection:
        """As the site's account."""
        login = {"user": "wordpress", "password": "secret", "database": "wordpress"}
        return pymysql.connect(
            unix_socket=str(server or self.cluster.socket), autocommit=True, read_timeout=10, **login
        )

    def query(self, sql: str) -> tuple:
        with self.connect() as connection, connection.cursor() as cursor:
            cursor.execute(sql)
            return cursor.fetchall()

    def list_events(self) -> list[tuple[str, int]]:
        """What the plugin has done, each with its checkpoint."""
        log = self.site.volume / "trials.log"
        lines = log.read_text().splitlines() if log.exists() else []
        return [(event, int(index)) for event, index in map(str.split, lines)]

    def await_writes(self, count: int = 1) -> None:
        poll("the writes", lambda: len(self.list_events()) >= count, timeout_s=30, interval_s=0.02)

    def try_out(self, trial: str, method: str = "POST", **parameters) -> requests.Response:
        return self.site.visit().request(method, "/", params={"trial": trial, **parameters}, timeout_s=120)

    def read_checkpoint(self, cursor) -> int:
        cursor.execute(f"INSERT INTO {CLOCK} VALUES (-2, 0, 0) ON DUPLICATE KEY UPDATE tick = tick + 1")
        cursor.execute(READ_EPOCH)
        return int(cursor.fetchone()[1]) >> 32

    def set_interval(self, interval_ms: int) -> None:
        for node, process in zip(DATA_NODES, self.cluster.data_nodes, strict=True):
            if process.poll() is not None:
                continue
            with socket.create_connection(("127.0.0.1", self.cluster.management_port)) as management:
                management.sendall(f"dump state\nnode: {node}\nargs: {SET_INTERVAL} {interval_ms}\n\n".encode())
                assert b"result: Ok" in management.makefile("rb").read(len("dump state reply\nresult: Ok"))

    @contextmanager
    def without_checkpoints(self) -> Iterator[None]:
        """NDB commits, and saves nothing, as while a disk stalls."""
        self.set_interval(1_000_000)
        try:
            yield
        finally:
            self.set_interval(CHECKPOINT_INTERVAL_MIN_MS)

    def start_data_nodes(self) -> None:
        """Start those that have exited, and wait until all have joined."""
        for index, node in enumerate(self.cluster.data_nodes):
            if node.poll() is not None:
                log = self.cluster.folder / f"data-{DATA_NODES[index]}.log"
                self.cluster.data_nodes[index] = self.stack.enter_context(run_server(node.args[2:], log))
        self.await_rows("SELECT 1 FROM ndbinfo.nodes WHERE status = 'STARTED' HAVING COUNT(*) = 2")
        self.await_rows("SELECT 1 FROM ndbinfo.membership WHERE arb_state = 'ARBIT_RUN'")
        self.await_rows("SELECT 1 FROM wordpress.wp_users")

    def await_rows(self, sql: str, server: LiveNdb | None = None) -> None:
        def has_rows() -> bool:
            try:
                return bool((server or self.cluster).query(sql))
            except RuntimeError as error:
                raise NotYet(str(error)) from error

        poll(sql, has_rows, timeout_s=300)

    @contextmanager
    def second_sql_node(self) -> Iterator[tuple[subprocess.Popen, Path]]:
        """Yields its process and its socket."""
        folder = self.cluster.folder
        other = LiveNdb(folder / "other", self.cluster.management_port)
        other.folder.mkdir()
        commands = (child.cmdline() for child in psutil.Process().children())
        first = next(command for command in commands if f"--socket={self.cluster.socket}" in command)
        command = [word.replace(f"={folder}/", f"={other.folder}/") for word in first]
        subprocess.run(
            [*command[: command.index("--ndbcluster")], "--initialize-insecure"], check=True, capture_output=True
        )
        with run_server(command, other.folder / "sql.log") as process:
            self.await_rows("SELECT 1 FROM wordpress.wp_users", other)
            create_account(other)
            yield process, other.socket


def create_account(server: LiveNdb) -> None:
    server.query(
        "CREATE USER wordpress IDENTIFIED BY 'secret'; GRANT ALL ON wordpress.* TO wordpress; "
        + "".join(f"{grant} TO wordpress; " for grant in FURTHER_GRANTS.values())
    )


def open_database(environment: Environment, cluster: LiveNdb) -> Database:
    """The build's client, with the local server in place of a machine."""

    def check(_machine, _command, stdin: str, **_) -> str:
        return "\n".join("\t".join(row) for row in cluster.query(stdin))

    return Database(environment, mock.Mock(check=check, run=lambda *a, **k: CommandResult(0, check(*a, **k), "")))


@contextmanager
def saving_site(environment: Environment, folder: Path) -> Iterator[SavingSite]:
    """An installed site with the plugin `trials.php`, in a network namespace of its own."""
    environment = use_loopback(environment, folder).model_copy(update={"mail": None})
    parameters = environment.ndb.parameters | {"TimeBetweenGlobalCheckpoints": str(CHECKPOINT_INTERVAL_MIN_MS)}
    environment = environment.model_copy(update={"ndb": environment.ndb.model_copy(update={"parameters": parameters})})
    with private_network(), live_ndb(environment) as cluster, ExitStack() as stack, ExitStack() as replica:
        site, database, settings = (
            NdbSite(environment, folder, replica),
            open_database(environment, cluster),
            environment.wordpress,
        )
        cluster.query(f"{database.create_statement} CREATE TABLE wordpress.wp_trials (id varchar(40) PRIMARY KEY)")
        create_account(cluster)
        cluster.query(CREATE_CLOCK + define_sessions())
        (folder / "container").mkdir()
        site.volume.mkdir()
        shutil.chown(site.volume, 33, 33)
        site.lead_to(cluster.socket)
        site.replace()
        site.visit().install(
            settings.title, settings.admin_user, settings.admin_password.reveal(), settings.admin_email
        )
        with site.plugin(PLUGIN.read_text().removeprefix("<?php")):
            yield SavingSite(site, cluster, database, stack)
