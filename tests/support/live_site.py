"""One replica of the site without Kubernetes: the lab's image, started as the build's manifests say. Needs root.

It runs with MariaDB in a network namespace that has only a loopback interface, and which the calling thread joins.
"""

import base64
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from ipaddress import IPv4Address
from pathlib import Path

import psutil
import pymysql
import requests

from clients.ssh import CommandResult
from clients.wordpress import WordPressClient
from common.poll import NotYet, poll
from environments.layout import NAMESPACE
from environments.model import Environment
from environments.secret import SecretRef
from lab import smtp
from lab.daemon import certificates, credentials, namespace
from lab.mirror.recipes.images import PATH
from lab.mirror.recipes.wordpress import WordPress
from lab.mirror.store import builds
from lab.paths import Paths
from provisioning.actions.site import create_manifests, create_secret
from provisioning.actions.site_files import create_config_map
from tests.support.live_edge import CHECKOUT

VIP = IPv4Address("127.0.0.100")
# Arguments: the image, an empty folder, then folders and where to mount them up to `--`, then the command.
START_CONTAINER = """
set -e
mount -t tmpfs tmpfs "$2"; mkdir "$2/upper" "$2/work" "$2/root"; root=$2/root
mount -t overlay overlay -o "lowerdir=$1,upperdir=$2/upper,workdir=$2/work" "$root"
mount -t proc proc "$root/proc"; mount --rbind /dev "$root/dev"; mount -t tmpfs tmpfs "$root/dev/shm"
shift 2
while [ "$1" != -- ]; do mkdir -p "$root$2"; mount --bind "$1" "$root$2"; shift 2; done
shift
exec chroot "$root" env -C /var/www/html "$@"
"""


@contextmanager
def private_network() -> Iterator[None]:
    with open("/proc/thread-self/ns/net") as former:
        namespace.enter_new_network()
        try:
            subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
            yield
        finally:
            namespace.join_network(former.fileno())


@contextmanager
def run_process(command: list, log: Path, **arguments) -> Iterator[subprocess.Popen]:
    with log.open("a") as output, subprocess.Popen(command, stdout=output, stderr=output, **arguments) as process:
        try:
            yield process
        finally:
            process.kill()


def query(sql: str, database: str | None = "wordpress") -> tuple:
    with pymysql.connect(host="127.0.0.1", user="root", database=database, autocommit=True) as connection:
        cursor = connection.cursor()
        cursor.execute(sql)
        return cursor.fetchall()


@contextmanager
def run_database(folder: Path) -> Iterator[None]:
    """MariaDB with the empty database `wordpress`; it accepts every login."""
    folder.mkdir()
    options = [f"--datadir={folder}", "--user=root", "--skip-grant-tables", "--bind-address=127.0.0.1"]
    options += ["--socket=s", "--innodb-flush-method=nosync", "--innodb-log-file-size=4M"]

    def create_database() -> bool:
        try:
            query("CREATE DATABASE wordpress", None)
        except pymysql.OperationalError as error:
            raise NotYet(str(error)) from error
        return True

    with run_process(["/usr/sbin/mariadbd", "--no-defaults", *options], folder / "log"):
        poll("MariaDB", create_database, timeout_s=60, interval_s=0.2)
        yield


def use_loopback(environment: Environment, folder: Path) -> Environment:
    """The environment with a VIP on loopback and with passwords in `folder`."""
    credentials.ensure_secrets(folder)
    values = {
        "vip": VIP,
        "internet_access": False,
        "database_password": SecretRef(reference=f"file:{folder}/wordpress-db-password"),
        "admin_password": SecretRef(reference=f"file:{folder}/wordpress-admin-password"),
    }
    password, ca = SecretRef(reference=f"file:{folder}/imap-password"), f"{folder}/edge/{certificates.CA_NAME}"
    mail = environment.mail.model_copy(update={"host": "127.0.0.1", "password": password, "ca": ca})
    return environment.model_copy(update={"wordpress": environment.wordpress.model_copy(update=values), "mail": mail})


@contextmanager
def run_mail_server(state: Path) -> Iterator[Path]:
    """The lab's SMTP server; yields the folder with the e-mails."""
    for name in ("tmp", "new"):
        (state / "Maildir" / name).mkdir(parents=True)
    with socket.create_server(("127.0.0.1", smtp.PORT)) as listening:
        command = [sys.executable, "-m", "lab.smtp", state, state / "Maildir", str(listening.fileno())]
        with run_process(command, state / "smtp.log", cwd=CHECKOUT, pass_fds=[listening.fileno()]):
            yield state / "Maildir/new"


@dataclass
class LiveSite:
    environment: Environment
    folder: Path
    replica: ExitStack
    pid: int = 0
    variables: dict[str, str] | None = None
    image: Path | None = None  # in place of the lab's
    address: IPv4Address = VIP

    @property
    def volume(self) -> Path:
        return self.folder / "volume"

    @property
    def log(self) -> str:
        return (self.folder / "replica.log").read_text()

    def visit(self, host: str = "") -> WordPressClient:
        return WordPressClient(f"http://{self.address}", host)

    def _create_volume(self, volume: dict) -> Path:
        if "persistentVolumeClaim" in volume:
            return self.volume
        if "configMap" in volume:
            files = {name: text.encode() for name, text in create_config_map(NAMESPACE)["data"].items()}
        else:
            data = create_secret(self.environment)["data"]
            files = {item["path"]: base64.b64decode(data[item["key"]]) for item in volume["secret"]["items"]}
        folder = self.folder / volume["name"]
        folder.mkdir(exist_ok=True)
        for name, content in files.items():
            (folder / name).write_bytes(content)
        return folder

    def replace(self, **changes) -> None:
        """Start a new replica in place of the running one; `changes` replace fields of the container."""
        self.replica.close()
        pod = create_manifests(self.environment, "1")[-1]["spec"]["template"]["spec"]
        container = pod["containers"][0] | changes
        volumes = {volume["name"]: self._create_volume(volume) for volume in pod["volumes"]}
        mounts = [word for mount in container["volumeMounts"] for word in (volumes[mount["name"]], mount["mountPath"])]
        self.variables = {variable["name"]: variable.get("value", "secret") for variable in container["env"]}
        self.variables |= {"WORDPRESS_DB_HOST": "127.0.0.1:3306", "PATH": PATH.partition("=")[2]}
        self.variables["HAPROOF_ADDRESS"] = str(self.address)
        image = self.image or builds(Paths.default()).ensure(WordPress(), {}, print) / "root"
        command = ["unshare", "--mount", "--pid", "--kill-child", "sh", "-c", START_CONTAINER, "sh", image]
        command += [self.folder / "container", *mounts, "--", *(container.get("command") or ["docker-entrypoint.sh"])]
        log = self.folder / "replica.log"
        process = self.replica.enter_context(run_process([*command, *container["args"]], log, env=self.variables))

        def is_ready() -> bool:
            assert process.poll() is None, self.log[-2000:]
            try:
                return self.visit().request("GET", container["readinessProbe"]["httpGet"]["path"]).ok
            except requests.ConnectionError:
                return False

        poll("the replica", is_ready, timeout_s=120, interval_s=0.2)
        (first,) = psutil.Process(process.pid).children()
        self.pid = first.pid
        self.replica.callback(process.wait)  # it exits after all processes of the container
        self.replica.callback(first.kill)

    def execute(self, _core, _namespace, _pod, argv: list[str], timeout_s: float = 60) -> CommandResult:
        """Replaces `clients.pods.execute`."""
        command = ["nsenter", "-t", str(self.pid), "--mount", "--pid", "--root", "--wd", *argv]
        done = subprocess.run(
            command, env=self.variables, capture_output=True, text=True, timeout=timeout_s, check=False
        )
        return CommandResult(done.returncode, done.stdout, done.stderr)

    @contextmanager
    def plugin(self, code: str) -> Iterator[None]:
        """Run PHP code as a plugin. Each has a new name, because PHP caches files."""
        path = self.volume / f"wp-content/mu-plugins/{os.urandom(4).hex()}.php"
        path.parent.mkdir(exist_ok=True)
        path.write_text(f"<?php {code}")
        try:
            yield
        finally:
            path.unlink()


@contextmanager
def live_site(environment: Environment, folder: Path, create=LiveSite) -> Iterator[LiveSite]:
    """An installed site; call it within `private_network`, with an environment of `use_loopback`."""
    with run_database(folder / "database"), ExitStack() as replica:
        site, settings = create(environment, folder, replica), environment.wordpress
        (folder / "container").mkdir()
        site.volume.mkdir()
        shutil.chown(site.volume, 33, 33)
        site.replace()
        site.visit(environment.public_side.public_host).install(
            settings.title, settings.admin_user, settings.admin_password.reveal(), settings.admin_email
        )
        yield site
