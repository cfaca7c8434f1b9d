"""What each SQL node keeps itself is saved and restored: the real script and restic, with two servers of MariaDB.

Tables of the engine Aria stand for those of NDB, and both servers get them.
"""

import json
import os
import shlex
import shutil
import subprocess
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import datetime, timedelta
from pathlib import Path

import pytest

from common.errors import ActionFailed
from common.poll import poll
from environments.model import Backup
from provisioning.backup.objects import ObjectImport, SqlServer, create_dump_filter, create_list_script
from provisioning.backup.rebuild import choose_backup
from provisioning.backup.settings import DUMP, NODES
from provisioning.nodes.texts import render
from tests.support.live_site import run_process
from tests.support.restic import create_repository

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(
        not (shutil.which("restic") and os.path.exists("/usr/sbin/mariadbd")), reason="needs restic and MariaDB"
    ),
]
NAMES, ACCOUNT = ("sql01", "sql02"), "'site'@'%'"
# Both stand in for MySQL's programs. The address of a node is its name, and `serving` has the virtual address.
CLIENT = """#!/bin/bash
host=$(cat {folder}/serving) arguments=()
for argument; do
    case $argument in
        --host=*) host=${{argument#*=}} ;;
        --defaults-extra-file=* | --set-gtid-purged=*) ;;
        *) argument=${{argument/@@hostname/\\'$host\\'}}; arguments+=("${{argument/ndbcluster/Aria}}") ;;
    esac
done
test -e {folder}/down-$host && host=down
exec {program} --no-defaults --user=root --socket={sockets}/$host "${{arguments[@]}}"
"""
SHARED = "CREATE TABLE wp_posts (id int, title text) ENGINE=Aria; INSERT INTO wp_posts VALUES (1, 'order');"
OWN = """
CREATE TABLE `-of {name} é` (id int) ENGINE=InnoDB; INSERT INTO `-of {name} é` VALUES (7);
CREATE TABLE wp_search (node text) ENGINE=InnoDB; INSERT INTO wp_search VALUES ('{name}');
CREATE DEFINER = lost@elsewhere FUNCTION wp_node() RETURNS text DETERMINISTIC RETURN '{name}';
CREATE VIEW wp_view_{name} AS SELECT title FROM wp_posts;
CREATE EVENT wp_expire ON SCHEDULE EVERY 1 DAY DO DELETE FROM wp_search;
DELIMITER //
CREATE DEFINER = lost@elsewhere PROCEDURE wp_count_{name}() BEGIN DO 1; SELECT COUNT(*) FROM wp_posts; END//
CREATE TRIGGER wp_sign BEFORE INSERT ON wp_posts FOR EACH ROW BEGIN DO 1; SET NEW.title = '{name}'; END//
"""


def run(script, stdin="", **options):
    done = subprocess.run(["sh", "-c", script], input=stdin, capture_output=True, text=True, check=False, **options)
    if done.returncode:
        raise ActionFailed("a command failed", output=done.stderr)
    return done.stdout


def connect(sockets, name):
    mysql = f"mariadb --no-defaults --user=root --socket={sockets}/{name} --default-character-set=utf8mb4 -NB"
    return SqlServer(
        name,
        mysql,
        lambda sql: [tuple(line.split("\t")) for line in run(mysql, sql).splitlines()],
        lambda path, script: run(f"({script}) < {shlex.quote(path)}"),
    )


@pytest.fixture(scope="module")
def sockets(tmp_path_factory):
    folder = tmp_path_factory.mktemp("sql")
    with ExitStack() as stack:
        for name in NAMES:
            options = ["--no-defaults", f"--datadir={folder}/{name}.data", "--innodb-log-file-size=4M"]
            options += ["--innodb-flush-method=nosync", *(["--user=root"] if os.getuid() == 0 else [])]
            install = ["mariadb-install-db", *options, "--skip-test-db", "--auth-root-authentication-method=normal"]
            subprocess.run(install, check=True, capture_output=True)
            command = ["/usr/sbin/mariadbd", *options, "--skip-networking", f"--socket={folder}/{name}"]
            stack.enter_context(run_process(command, folder / "log"))
        for name in NAMES:
            poll("MariaDB", (folder / name).exists, timeout_s=120, interval_s=0.1)
            connect(folder, name).query(f"CREATE USER {ACCOUNT}; GRANT ALL ON wordpress.* TO {ACCOUNT}")
        yield folder


@dataclass
class Site:
    folder: Path
    servers: list
    variables: dict

    def ask(self, index, sql):
        return [row[0] for row in self.servers[index].query(f"USE wordpress; {sql}")]

    def empty(self):
        for server in self.servers:
            server.query("DROP DATABASE IF EXISTS wordpress; CREATE DATABASE wordpress")

    def back_up(self, names=NAMES):
        paths = {"account": "/dev/null", "dump": f"{self.folder}{DUMP}", "export": self.folder / "site"}
        paths["done"] = self.folder / "done"
        values = {"host": "target", "keep": {"daily": 7}, "sql_nodes": [(name, name) for name in names]}
        script = render("backup.sh.j2", restic="restic", database="wordpress", **paths, **values)
        run(script, env=self.variables)

    def restic(self, arguments):
        return run(f"restic {arguments}", env=self.variables)

    def list_tags(self):
        return [sorted(row["tags"]) for row in json.loads(self.restic("snapshots --json"))]

    def restore(self, count):
        """Restore the newest backup of any kind on so many servers."""
        self.empty()
        self.restic(f"restore latest --target {self.folder}/restored")
        folder, first = f"{self.folder}/restored{self.folder}", self.servers[0]
        first.load(folder + DUMP, f"{create_dump_filter('Aria', ACCOUNT)} | {first.mysql} wordpress")
        for server in self.servers[1:count]:
            server.query(f"USE wordpress; {SHARED}")
        objects = ObjectImport(self.servers[:count], "wordpress", "Aria", ACCOUNT)
        objects.run(run(create_list_script(folder)))
        return objects


@pytest.fixture
def site(sockets, tmp_path):
    """The second node serves it."""
    for folder in ("bin", "site"):
        (tmp_path / folder).mkdir()
    (tmp_path / "site/index.php").touch()
    (tmp_path / "serving").write_text("sql02")
    for name, program in (("mysql", "mariadb"), ("mysqldump", "mariadb-dump")):
        (tmp_path / "bin" / name).write_text(CLIENT.format(folder=tmp_path, sockets=sockets, program=program))
        (tmp_path / "bin" / name).chmod(0o700)
    create_repository(tmp_path / "repository", "for tests")
    variables = {"PATH": f"{tmp_path}/bin:{os.environ['PATH']}", "RESTIC_CACHE_DIR": f"{tmp_path}/cache"}
    variables |= {"RESTIC_REPOSITORY": f"{tmp_path}/repository", "RESTIC_PASSWORD": "for tests"}
    site = Site(tmp_path, [connect(sockets, name) for name in NAMES], variables)
    site.empty()
    for server in site.servers:
        server.query(f"USE wordpress; {SHARED}{OWN.format(name=server.name)}")
    return site


def assert_has_objects(site, index, name):
    assert site.ask(index, f"SELECT id FROM `-of {name} é`") == ["7"]
    assert site.ask(index, f"CALL wp_count_{name}(); SELECT * FROM wp_view_{name}") == ["1", "order"]


def assert_has_shared_names(site, index, name):
    signed = "INSERT INTO wp_posts VALUES (2, ''); SELECT title FROM wp_posts WHERE id = 2"
    assert site.ask(index, f"SELECT wp_node(); SELECT node FROM wp_search; {signed}") == [name] * 3


def test_objects_of_both_nodes_come_back_on_two_nodes_and_on_one(site, caplog):
    site.back_up()
    assert site.list_tags() == [["haproof"]]
    assert not list(Path(f"{site.folder}{NODES}").parent.iterdir())
    assert "wp_search" in site.restore(2).list_shared_names()
    for index, name in enumerate(reversed(NAMES)):
        assert_has_objects(site, index, name)
        assert_has_shared_names(site, index, name)
    events = "SELECT status FROM information_schema.events"
    assert [site.ask(index, events) for index in (0, 1)] == [["ENABLED"], ["DISABLED"]]

    site.restore(1)
    for name in NAMES:
        assert_has_objects(site, 0, name)
    assert_has_shared_names(site, 0, "sql02")
    assert site.ask(0, "SELECT node FROM `wp_search@sql01`") == ["sql01"]
    assert "the table wp_search of sql01 is restored as wp_search@sql01" in caplog.text


def test_view_of_one_node_does_not_replace_a_table_of_the_other(site, caplog):
    site.ask(0, "DROP TABLE wp_search; CREATE VIEW wp_search AS SELECT 1")
    site.back_up()
    site.restore(1)
    assert site.ask(0, "SELECT node FROM wp_search") == ["sql02"]
    assert "a part of views.sql of sql01 is only in the backup" in caplog.text


def test_one_node_has_its_routines_saved_and_a_broken_view_makes_the_backup_incomplete(site):
    site.ask(1, "CREATE TABLE gone (id int); CREATE VIEW broken AS SELECT id FROM gone; DROP TABLE gone")
    with pytest.raises(ActionFailed, match="because it lacks a part of the database"):
        site.back_up(["sql02"])
    site.ask(1, "DROP VIEW broken")
    site.back_up(["sql02"])
    assert site.list_tags() == [["haproof-incomplete"], ["haproof"]]
    site.restore(1)
    assert_has_objects(site, 0, "sql02")
    assert_has_shared_names(site, 0, "sql02")
    assert site.ask(0, "SELECT event_name FROM information_schema.events") == ["wp_expire"]


def test_orders_are_saved_while_a_node_is_down_and_no_restore_skips_them_unasked(site, environment, monkeypatch):
    for days, tags in ((20, "haproof"), (9, "haproof-incomplete,haproof-lacks-node")):
        time = datetime.now().astimezone() - timedelta(days=days)
        site.restic(f"backup --host target --tag {tags} --time '{time:%F %T}' {site.folder}/site")
    (site.folder / "down-sql02").touch()
    for _ in range(2):
        with pytest.raises(ActionFailed, match="because it lacks what only these SQL nodes have: sql02"):
            site.back_up()
    assert site.list_tags() == [["haproof"], *[["haproof-incomplete", "haproof-lacks-node"]] * 2]
    site.restore(1)
    assert_has_objects(site, 0, "sql01")

    monkeypatch.setenv("RESTIC_PASSWORD", "for tests")
    backup = Backup.model_validate({"repository": f"{site.folder}/repository", "password": "env:RESTIC_PASSWORD"})
    environment = environment.model_copy(update={"backup": backup})
    with pytest.raises(ActionFailed, match="the newest backup is incomplete") as refusal:
        choose_backup(environment, "newest")
    _, newest, lack, complete, loss = str(refusal.value).splitlines()
    assert lack.strip() == "lacks what only one SQL node had"
    assert loss.strip() == "lacks all that the site got in the 480 h after it"
    source = choose_backup(environment, newest.split(":")[0].strip())
    assert source.remarks == ("this backup lacks what only one SQL node had",)
    assert source.snapshot.export == f"{site.folder}/site"
    assert "is not restored" in choose_backup(environment, complete.split(":")[0].strip()).remarks[0]
