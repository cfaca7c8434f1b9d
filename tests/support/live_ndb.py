"""A real NDB cluster on loopback, from the programs of the lab's mirror and with the settings of an environment."""

import random
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

from common.poll import NotYet, poll
from environments.model import Environment
from lab.mirror.recipes.mysql import LOADER, ClusterPrograms, SqlPrograms
from lab.mirror.store import Recipe, builds
from lab.paths import Paths

_PORTS = iter(random.SystemRandom().sample(range(20_000, 32_768), 10_000))
DATA_NODES = (2, 3)
OPERATIONS_MAX = 3000  # in a transaction: less than any environment allows, so that tests reach it quickly
CLUSTER_CONFIG = """\
[ndbd default]
NoOfReplicas=2
DataMemory={ndb.data_memory_mib}M
DataDir={folder}
AutomaticThreadConfig=0
MaxNoOfExecutionThreads=2
SchedulerSpinTimer=0
FragmentLogFileSize=8M
# On a busy computer, nodes must not take each other for dead.
HeartbeatIntervalDbDb=30000
HeartbeatIntervalDbApi=30000
TimeBetweenWatchDogCheck=60000
TimeBetweenWatchDogCheckInitial=60000
MaxDMLOperationsPerTransaction={operations}
{parameters}
[ndb_mgmd]
NodeId=1
HostName=127.0.0.1
PortNumber={port}
DataDir={folder}
[ndbd]
NodeId=2
HostName=127.0.0.1
[ndbd]
NodeId=3
HostName=127.0.0.1
[mysqld]
[api]
"""


@cache
def build_recipe(recipe: Recipe) -> Path:
    """The recipe's folder in the mirror's cache; builds it if it is missing."""
    return builds(Paths.default()).ensure(recipe, {need.name: build_recipe(need) for need in recipe.needs}, print)


def find_free_port() -> int:
    """Below the ports of outgoing connections, one of which could take the port before its server starts."""
    while True:
        with suppress(OSError), socket.create_server(("127.0.0.1", next(_PORTS))) as free:
            return free.getsockname()[1]


def create_command(program: str) -> list[str]:
    """The start of a command line for mysqld or its client, which bring their own libraries."""
    root = build_recipe(SqlPrograms())
    libraries = root / "libraries"
    return [str(libraries / LOADER), "--library-path", str(libraries), str(root / "bin" / program), "--no-defaults"]


@dataclass
class LiveNdb:
    folder: Path
    management_port: int
    data_nodes: list[subprocess.Popen] = field(default_factory=list)

    @property
    def socket(self) -> Path:
        return self.folder / "mysql.sock"

    def create_client_command(self, database: str) -> list[str]:
        return [*create_command("mysql"), "-S", str(self.socket), "-uroot", "-NBr", f"--database={database}"]

    def query(self, sql: str, database: str = "") -> list[list[str]]:
        """The rows of `sql`, run as root; raises RuntimeError with the server's message."""
        command = self.create_client_command(database)
        done = subprocess.run(command, input=f"SET NAMES utf8mb4; {sql}", capture_output=True, text=True, check=False)
        if done.returncode:
            raise RuntimeError(done.stderr.strip())
        return [line.split("\t") for line in done.stdout.splitlines()]

    @contextmanager
    def run_sql_node(self, engine: str = "ndbcluster") -> Iterator[None]:
        """Run the SQL node of `folder`. The cluster has room for a second one, with another folder."""
        folder, programs = self.folder, build_recipe(SqlPrograms())
        server = [*create_command("mysqld"), "--user=root", f"--datadir={folder}/sql", f"--basedir={programs}"]
        server += [f"--lc-messages-dir={programs}/share", "--performance-schema=OFF", "--disable-log-bin"]
        server += ["--innodb-flush-method=nosync", "--innodb-buffer-pool-size=64M", "--secure-file-priv=NULL"]
        subprocess.run([*server, "--initialize-insecure"], check=True, capture_output=True)
        server += ["--ndbcluster", f"--ndb-connectstring=127.0.0.1:{self.management_port}", "--mysqlx=0"]
        server += [f"--default-storage-engine={engine}", "--default-tmp-storage-engine=InnoDB"]
        server += ["--ndb-autoincrement-prefetch-sz=1", "--ndb-read-backup=OFF"]
        server += ["--skip-networking", f"--socket={self.socket}"]

        def creates_tables() -> bool:
            try:
                self.query("CREATE DATABASE IF NOT EXISTS ready; CREATE TABLE ready.t (a int) ENGINE=ndbcluster")
                self.query("DROP TABLE ready.t")
            except RuntimeError as error:
                raise NotYet(f"{error}; {(folder / 'sql.log').read_text()[-500:]}") from None
            return True

        with run_server(server, folder / "sql.log"):
            poll("NDB", creates_tables, timeout_s=180)
            yield


@contextmanager
def run_server(command: list, log: Path) -> Iterator[subprocess.Popen]:
    command = ["setpriv", "--pdeathsig=KILL", *command]  # else some outlive a test run that is killed
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            yield process
        finally:
            process.kill()


@contextmanager
def live_ndb(environment: Environment) -> Iterator[LiveNdb]:
    """Yield a cluster of two data nodes and one SQL node, which listens on a Unix socket only."""
    programs = build_recipe(ClusterPrograms()) / "bin"
    with ExitStack() as stack:
        # Not pytest's folder: its path is too long for a socket.
        folder = Path(tempfile.mkdtemp(prefix="ndb-"))
        stack.callback(shutil.rmtree, folder)
        cluster, ndb = LiveNdb(folder, find_free_port()), environment.ndb
        parameters = "\n".join(f"{name}={value}" for name, value in ndb.parameters.items())
        config = CLUSTER_CONFIG.format(
            operations=OPERATIONS_MAX, ndb=ndb, folder=folder, parameters=parameters, port=cluster.management_port
        )
        (folder / "config.ini").write_text(config)
        connect = f"--ndb-connectstring=127.0.0.1:{cluster.management_port}"
        management = ["--nodaemon", "--config-cache=false", "--bind-address=127.0.0.1", "-f", folder / "config.ini"]
        stack.enter_context(run_server([programs / "ndb_mgmd", *management], folder / "management.log"))
        for node in DATA_NODES:
            data = [programs / "ndbmtd", "--foreground", f"--ndb-nodeid={node}", connect, "--connect-retry-delay=1"]
            cluster.data_nodes.append(stack.enter_context(run_server(data, folder / f"data-{node}.log")))
        stack.enter_context(cluster.run_sql_node(ndb.default_storage_engine))
        yield cluster
