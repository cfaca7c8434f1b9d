"""Pure functions for the database, the files, the site and the public side; without a target."""

import inspect
import json
import re
import socket
import subprocess
import zlib
from contextlib import nullcontext
from pathlib import Path
from unittest import mock

import pytest
import requests
from hypothesis import given
from hypothesis import strategies as st
from kubernetes.client import (
    V1Deployment,
    V1DeploymentCondition,
    V1DeploymentStatus,
    V1Node,
    V1NodeSpec,
    V1ObjectMeta,
    V1Pod,
    V1PodSpec,
    V1PodStatus,
)

from chaos.record.ledger import PREFIX, TABLE_PREFIX
from clients.local_state import State
from clients.public import PublicResponse, redirects_to_login
from clients.ssh import Shell
from clients.wordpress import Post, WordPressClient, png
from common.errors import ActionFailed
from environments.model import AddressRange, Environment
from environments.roles import Role
from lab.nfs.rpc import parse_results, read_record
from lab.nfs.xdr import Reader, Writer
from provisioning.actions import updates
from provisioning.actions.ndb import MemberState, NdbCluster, has_joined, parse_show
from provisioning.actions.preparation import create_node_job, ndb_members
from provisioning.actions.site import (
    SiteRunning,
    create_manifests,
    create_secret,
    select_pods_to_move,
    unready_replicas,
)
from provisioning.actions.sql_node import Database, quote_schema, quote_sql
from provisioning.actions.updates import pending_updates
from provisioning.edge.connector import render_token_file
from provisioning.openpgp import armor_key
from provisioning.target.survey import node_ids
from steps.cluster.pods import Pod
from steps.site import administration, public_host, storage, wordpress
from steps.site import database as site_database
from steps.site.administration import list_spellings
from steps.site.backup import parse_fingerprints, start_empty_cluster
from steps.site.database import check_engines
from steps.site.logins import shows_site_login
from steps.site.public_host import build_address_patterns, find_addresses

CLUSTER_STATUS = """\
Connected to management server at localhost port 1186 (using cleartext)
[ndbd(NDB)]     3 node(s)
id=2    @10.20.20.211  (mysql-9.7.4 ndb-9.7.4, Nodegroup: 0, *)
id=3    @10.20.20.212  (mysql-9.7.4 ndb-9.7.4, starting, Nodegroup: 0)
id=7    @10.20.20.213  (mysql-9.7.4 ndb-9.7.4, no nodegroup)

[mysqld(API)]   2 node(s)
id=4    @10.20.20.220  (mysql-9.7.4 ndb-9.7.4)
id=5 (not connected, accepting connect from any host)
"""


# -- the database


def test_status_of_database_cluster_is_parsed() -> None:
    states = parse_show(CLUSTER_STATUS)
    assert states == {
        2: MemberState("10.20.20.211", starting=False, group=0, program="ndbd", host="10.20.20.211"),
        3: MemberState("10.20.20.212", starting=True, group=0, program="ndbd", host="10.20.20.212"),
        7: MemberState("10.20.20.213", starting=True, group=None, program="ndbd", host="10.20.20.213"),
        4: MemberState("10.20.20.220", starting=False, group=None, program="mysqld", host="10.20.20.220"),
        5: MemberState(None, starting=False, group=None, program="mysqld", host="any host"),
    }
    assert [has_joined(states, number) for number in (2, 3, 4, 5, 7, 99)] == [True, False, True, False, False, False]


# Node IDs may have any order. Here, a program on a data node's machine is connected, too (ID 3).
STATUS_WITH_OTHER_IDS = """\
[ndbd(NDB)]     2 node(s)
id=12 (not connected, accepting connect from srvdbm01)
id=11   @10.20.20.212  (mysql-8.0.36 ndb-8.0.36, Nodegroup: 0)

[ndb_mgmd(MGM)] 1 node(s)
id=49   @10.20.20.210  (mysql-8.0.36 ndb-8.0.36)

[mysqld(API)]   3 node(s)
id=3    @10.20.20.211  (mysql-8.0.36 ndb-8.0.36)
id=51 (not connected, accepting connect from any host)
id=52   @172.31.0.120  (mysql-8.0.36 ndb-8.0.36)
"""


def test_node_ids_are_read_from_management_server(environment: Environment) -> None:
    shell = mock.Mock()
    shell.check.return_value = STATUS_WITH_OTHER_IDS
    ndb = NdbCluster(environment, shell)
    assert [ndb.node_id(machine) for machine in ndb.members] == [49, 12, 11, 52]
    assert shell.check.call_count == 1
    assert [has_joined(ndb.show(), ndb.node_id(machine)) for machine in ndb.data] == [False, True]


def test_member_unknown_to_management_server_has_configured_node_id(environment: Environment) -> None:
    ndb = NdbCluster(environment, mock.Mock())
    assert [ndb.node_id(machine, {}) for machine in ndb.members] == [1, 2, 3, 4]


def test_node_ids_follow_start_order(environment: Environment) -> None:
    management, data, sql = ndb_members(environment, node_ids(environment))
    assert [member.node_id for member in (*management, *data, *sql)] == [1, 2, 3, 4]
    assert [member.address for member in sql] == ["10.20.20.220"], "data nodes reach the SQL node in their own network"


def test_host_names_resolve_to_addresses_in_shared_network(environment: Environment) -> None:
    sql = environment.machine("srvdbm-sql01")
    hosts = create_node_job(environment, sql).hosts
    assert (hosts["srvdbm01"], hosts["srvk8s-worker01"]) == ("10.20.20.211", "172.31.0.21")
    assert create_node_job(environment, environment.machine("srvk8s-worker01")).hosts["srvdbm-sql01"] == "172.31.0.120"


@given(st.text())
def test_sql_literal_escapes_quotes_and_backslashes(text: str) -> None:
    literal = quote_sql(text)
    assert re.fullmatch(r"'(?:[^'\\]|\\.)*'", literal, re.DOTALL)
    assert re.sub(r"\\(.)", r"\1", literal[1:-1], flags=re.DOTALL) == text


def test_schema_name_is_escaped_for_grants() -> None:
    assert quote_schema("word_press") == r"`word\_press`"
    assert quote_schema("a%`b") == r"`a\%``b`"


def test_database_grants_match_design_document(
    environment: Environment, tmp_path_factory: pytest.TempPathFactory
) -> None:
    database = Database(environment, Shell(environment, State(tmp_path_factory.mktemp("state"))))
    assert database.account == "'wordpress'@'172.31.0.%'"
    assert database.grants[1] == "GRANT ALL PRIVILEGES ON wordpress.* TO wordpress@172.31.0.%"
    assert str(database.address) == "172.31.0.120"


def test_grants_on_schema_with_underscore_are_recognised(environment: Environment) -> None:
    """Otherwise every build would revoke them and grant them again. `mysql --batch` doubles backslashes."""
    site = environment.wordpress.model_copy(update={"database": "word_press"})
    account, shell = "`wordpress`@`172.31.0.%`", mock.Mock()
    rows = f"GRANT USAGE ON *.* TO {account}\nGRANT ALL PRIVILEGES ON `word\\_press`.* TO {account}\n"
    rows += f"GRANT SELECT, INSERT, UPDATE ON `haproof\\_clock`.* TO {account}\n"
    rows += f"GRANT SELECT, INSERT, UPDATE, DELETE ON `haproof\\_sessions`.* TO {account}\n"
    shell.check = lambda _, command, **__: rows if "--raw" in command else rows.replace("\\", "\\\\")
    database = Database(environment.model_copy(update={"wordpress": site}), shell)
    assert database.granted() == database.grants


def test_table_with_other_engine_is_reported() -> None:
    assert check_engines({"wp_posts": "ndbcluster", "wp_plugin": "InnoDB"})["wp_plugin"]
    assert not check_engines({"wp_posts": "ndbcluster"})["wp_posts"]


def test_second_cluster_has_room_for_as_many_tables(environment: Environment) -> None:
    target, ndb = mock.Mock(environment=environment), NdbCluster(environment, mock.Mock())
    target.shell.check.side_effect = [*[""] * 3, ActionFailed("the disk is full"), *[""] * 3]
    with (
        pytest.raises(ActionFailed, match="disk is full"),
        start_empty_cluster(target, ndb, Database(environment, target.shell)),
    ):
        pass
    config = target.shell.check.call_args_list[3].kwargs["stdin"]
    assert f"MaxNoOfTables={environment.ndb.parameters['MaxNoOfTables']}\n" in config


def test_fingerprint_changes_with_table_content() -> None:
    counts: list[tuple[str, ...]] = [("wp_posts", "2")]
    assert parse_fingerprints([("wp_posts", "123")], counts) != parse_fingerprints([("wp_posts", "124")], counts)
    assert parse_fingerprints([("wp_posts", "123")], counts) == parse_fingerprints([("wp_posts", "123")], counts)


# -- the files


@given(st.lists(st.binary(max_size=40)), st.integers(0, 2**64 - 1))
def test_xdr_reader_returns_written_values(parts: list[bytes], number: int) -> None:
    writer = Writer().uint(len(parts)).hyper(number)
    for part in parts:
        writer.opaque(part)
    data = writer.bytes()
    assert len(data) % 4 == 0
    reader = Reader(data)
    assert (reader.uint(), reader.hyper()) == (len(parts), number)
    assert [reader.opaque() for _ in parts] == parts
    with pytest.raises(ValueError, match="too early"):
        reader.uint()


def test_record_fragments_are_joined() -> None:
    """RFC 5531, section 11: a fragment's header has its length, and the highest bit marks the last one."""
    stream = bytearray(b"\0\0\0\4abcd" + b"\x80\0\0\2ef")

    def read(size: int) -> bytes:
        chunk = bytes(stream[:size])
        del stream[:size]
        return chunk

    assert read_record(read) == b"abcdef"


@given(st.binary(max_size=64))
def test_invalid_rpc_reply_raises_only_expected_errors(data: bytes) -> None:
    try:
        parse_results(data)
    except (OSError, ValueError):
        return


# -- the site


def test_only_secret_contains_password(environment: Environment) -> None:
    manifests = json.dumps(create_manifests(environment, "1"))
    assert '"secretKeyRef"' in manifests
    assert "lab-password" not in manifests
    assert "data" not in {key for document in create_manifests(environment, "1") for key in document}
    wordpress = environment.wordpress.model_copy(update={"database_password": mock.Mock(reveal=lambda: "p")})
    assert create_secret(environment.model_copy(update={"wordpress": wordpress, "mail": None}))["data"] == {
        "password": "cA=="
    }


def test_manifests_match_design_document(environment: Environment) -> None:
    service, volume, claim, deployment = create_manifests(environment, "1")
    assert service["spec"]["loadBalancerIP"] == "172.31.0.100"
    assert volume["metadata"]["name"] == "wp-pv"
    assert volume["spec"]["nfs"] == {"server": "172.31.0.240", "path": "/mnt/shared/wordpress"}
    assert claim["metadata"]["name"] == "wp-pvc"
    assert deployment["spec"]["replicas"] == 3
    container = deployment["spec"]["template"]["spec"]["containers"][0]
    assert container["image"] == "wordpress:latest"
    assert {"name": "WORDPRESS_DB_HOST", "value": "172.31.0.120:3306"} in container["env"]
    assert container["args"][:3] == ["apache2-foreground", "-c", "MaxRequestWorkers 40"]


def test_replica_has_time_to_copy_wordpress_to_a_hard_disk(environment: Environment) -> None:
    """3000 files with five syncs of 25 ms each; the official image never continues an interrupted copy."""
    probe = create_manifests(environment, "1")[-1]["spec"]["template"]["spec"]["containers"][0]["startupProbe"]
    assert probe["periodSeconds"] * probe["failureThreshold"] > 3000 * 5 * 0.025


@pytest.mark.parametrize(
    ("installed", "offered", "pending"),
    [
        ("6.9.4", ["7.0.1", "6.9.5"], ["6.9.5"]),
        ("6.9", ["6.9.1"], ["6.9.1"]),
        ("6.9.4", ["7.0.1", "6.9.4"], []),
        ("6.9.10", ["6.9.9"], []),
    ],
)
def test_security_update_is_newer_release_of_same_branch(
    installed: str, offered: list[str], pending: list[str]
) -> None:
    assert pending_updates(installed, offered) == pending


def test_plugins_do_not_run_as_root_when_updates_are_listed(monkeypatch: pytest.MonkeyPatch) -> None:
    """They write caches and logs into the site's folder, which the site could no longer change."""
    execute = mock.Mock(return_value=mock.Mock(stdout=f"{updates.RESULT}[]"))
    replica = mock.Mock(**{"metadata.deletion_timestamp": None, "status.container_statuses": [mock.Mock(ready=True)]})
    monkeypatch.setattr(updates, "execute", execute)
    monkeypatch.setattr(updates, "site_pods", lambda _: [replica])
    assert updates._run_php(mock.Mock(), "") == []
    assert execute.call_args.args[3][:3] == ["setpriv", "--reuid=33", "--regid=33"]


def test_wordpress_client_ignores_proxy_of_runner(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server(("127.0.0.1", 0)) as proxy, socket.create_server(("127.0.0.1", 0)) as closed:
        monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{proxy.getsockname()[1]}")
        monkeypatch.setenv("no_proxy", "")
        site = f"http://127.0.0.1:{closed.getsockname()[1]}"
        proxy.settimeout(0.2)
        with pytest.raises(requests.RequestException):
            WordPressClient(site).request("POST", "/wp-login.php", data={"pwd": "p"}, timeout_s=0.2)
        with pytest.raises(TimeoutError):
            proxy.accept()


@given(st.binary(min_size=3, max_size=3))
def test_image_is_png_with_given_colour(colour: bytes) -> None:
    image = png(colour)
    assert image.startswith(b"\x89PNG\r\n\x1a\n")
    start = image.index(b"IDAT") + 4
    length = int.from_bytes(image[start - 8 : start - 4], "big")
    assert zlib.decompress(image[start : start + length]) == b"\0" + colour


# -- the public side


@pytest.mark.parametrize(
    ("status", "location", "expected"),
    [
        (302, "https://team.cloudflareaccess.com/cdn-cgi/access/login/www.example.org?kid=1", True),
        (200, "https://team.cloudflareaccess.com/cdn-cgi/access/login/www.example.org?kid=1", False),
        (302, "http://team.cloudflareaccess.com/cdn-cgi/access/login/www.example.org", False),
        (302, "https://team.cloudflareaccess.com.example.net/cdn-cgi/access/login/www.example.org", False),
        (302, "https://team.cloudflareaccess.com/cdn-cgi/access/login/other.example.org", False),
        (302, "https://www.example.org/wp-login.php?redirect_to=%2Fcdn-cgi%2Faccess%2Flogin%2F", False),
        (302, "", False),
    ],
)
def test_redirect_to_cloudflare_access_login_is_recognised(status: int, location: str, expected: bool) -> None:
    assert redirects_to_login(status, location, "www.example.org") is expected


@pytest.mark.parametrize(
    ("text", "owner"),
    [
        ("see http://172.31.0.100/x", "the virtual address"),
        ('"172.31.0.21"', "srvk8s-worker01"),
        ("10.244.3.17:80", "a Pod's address"),
        ("10.20.20.220", "srvdbm-sql01"),
    ],
)
def test_internal_address_is_found_in_headers_and_body(environment: Environment, text: str, owner: str) -> None:
    patterns = build_address_patterns(environment)
    for response in (PublicResponse(200, {}, text.encode()), PublicResponse(302, {"location": (text,)}, b"")):
        (failure,) = find_addresses(response, patterns)
        assert owner in failure


@pytest.mark.parametrize("text", ["172.31.0.1001", "1172.31.0.100", "version 10.244", "172.31.0.10", ""])
def test_similar_number_is_not_reported_as_address(environment: Environment, text: str) -> None:
    assert not find_addresses(PublicResponse(200, {"x": (text,)}, text.encode()), build_address_patterns(environment))


@pytest.mark.parametrize(("public_title", "same"), [("Fish &amp; Chips &#8211; “Fresh”", True), ("Index of /", False)])
def test_public_front_page_has_title_of_virtual_address(
    environment: Environment, monkeypatch: pytest.MonkeyPatch, public_title: str, same: bool
) -> None:
    """An editor has changed the title in WordPress, so it is not the declared one."""
    monkeypatch.setattr(public_host, "read_page", lambda _: "<title>Fish &#038; Chips \u2013 “Fresh”</title>")
    monkeypatch.setattr(public_host, "PUBLIC_TIMEOUT_S", 0)
    public = mock.Mock()
    public.get.return_value = PublicResponse(200, {}, f"<title>{public_title}</title>".encode())
    with nullcontext() if same else pytest.raises(AssertionError, match="Index of"):
        public_host.front_page(public, environment)


def test_extra_replica_has_title_of_virtual_address(environment: Environment, monkeypatch: pytest.MonkeyPatch) -> None:
    titles = iter(["Changed &amp; New", "Changed &#038; New", "Another Site"])
    monkeypatch.setattr(wordpress, "read_page", lambda _: f"<title>{next(titles)}</title>")
    replicas = (Pod("first", "10.244.1.2", "srvk8s-worker01"), Pod("second", "10.244.2.2", "srvk8s-worker02"))
    with pytest.raises(AssertionError, match=r"^second: expected the title “Changed & New” .*, found “Another Site”$"):
        wordpress.one_more_answers(replicas, environment, mock.Mock())


def test_post_is_found_on_site_with_static_front_page(
    environment: Environment, monkeypatch: pytest.MonkeyPatch
) -> None:
    """WordPress lists the posts there, whatever the front page is (tried with 7.1.4)."""
    pages = {"/": "Welcome", "/?post_type=post": "Welcome. News"}
    visitor = mock.Mock()
    visitor.request.side_effect = lambda _, path: mock.Mock(status_code=200, text=f"<html>{pages[path]}</html>")
    monkeypatch.setattr(wordpress, "connect_to_wordpress", lambda _: visitor)
    editor = wordpress.SiteEditor(visitor, posts=[Post(1, "News")])
    wordpress.list_shows(editor, environment, (), mock.Mock())
    pages["/"] = "News"
    old = mock.Mock()
    old.request.return_value = mock.Mock(status_code=200, text="<html>Welcome</html>")
    with pytest.raises(AssertionError, match="first: expected “News” in the list of posts"):
        wordpress.list_shows(
            editor, environment, (Pod("first", "10.244.1.2", "srvk8s-worker01"),), mock.Mock(at=lambda _: old)
        )


def test_leftovers_of_scenarios_are_found_like_those_of_drills() -> None:
    client = mock.Mock()
    editor = wordpress.SiteEditor(client)
    editor.publish()
    editor.upload()
    assert client.publish.call_args.args[0].startswith(PREFIX)
    assert client.upload.call_args.args[0].startswith(PREFIX)


def test_mounts_of_killed_run_are_removed(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(storage, "PLACE", f"{tmp_path}/mount-")
    for folder in ("mount-killed", "mount-own/.haproof-mount-killed", "mount-own/.haproof-mount-own", "mount-own/site"):
        (tmp_path / folder).mkdir(parents=True)
    shell = mock.Mock()
    shell.check.side_effect = lambda _, script, timeout_s: subprocess.run(["sh", "-c", script], check=False)
    storage.Mounts(shell, (mock.Mock(),), f"{tmp_path}/mount-own", ".haproof-mount-own").clear()
    assert [str(path.relative_to(tmp_path)) for path in tmp_path.rglob("*")] == ["mount-own", "mount-own/site"]


def test_table_of_killed_run_is_found_by_next_one() -> None:
    database = mock.Mock()
    assert next(inspect.unwrap(site_database.table)(database, None)).startswith(TABLE_PREFIX)


def test_connector_may_ask_time_servers_but_not_listen() -> None:
    """systemd-timesyncd receives on an open port while it waits: all the time where a firewall blocks time servers."""
    sockets = [
        'tcp LISTEN 0 128 0.0.0.0:22 0.0.0.0:* users:(("sshd",pid=411,fd=3))',
        'udp UNCONN 0 0 0.0.0.0:44314 0.0.0.0:* users:(("systemd-timesyn",pid=302,fd=12))',
    ]
    target = mock.Mock()
    target.environment.with_role.return_value = (mock.Mock(),)
    target.shell.check.side_effect = lambda *_: "\n".join(sockets)
    public_host.no_port(target)
    sockets.append('udp UNCONN 0 0 0.0.0.0:5355 0.0.0.0:* users:(("systemd-resolve",pid=301,fd=11))')
    with pytest.raises(AssertionError, match=r"listens on udp 0\.0\.0\.0:5355"):
        public_host.no_port(target)


def test_protected_paths_are_tested_in_all_spellings() -> None:
    spellings = list_spellings()
    assert len(spellings) == len(set(spellings)) == 30
    assert {"/wp-admin", "//wp-admin", "/WP-ADMIN", "/%77p-login.php", "/x/%2e%2e/wp-login.php"} <= set(spellings)


@pytest.mark.parametrize("is_guarded", [True, False])
def test_corrected_spelling_must_lead_to_login_of_access(*, is_guarded: bool) -> None:
    """With permalinks that contain titles, WordPress 7.1 redirects /wp-admin%20 to /wp-admin."""
    login = "https://team.cloudflareaccess.com/cdn-cgi/access/login/www.example.org?kid=1"
    corrected = "/wp-admin" if is_guarded else "/open"
    responses = {
        "/wp-admin%20": PublicResponse(301, {"location": (f"https://www.example.org{corrected}",)}, b""),
        "/open": PublicResponse(200, {}, b"site"),
    }
    public = mock.Mock(get=lambda path: responses.get(path, PublicResponse(302, {"location": (login,)}, b"")))
    public.name = "www.example.org"
    with nullcontext() if is_guarded else pytest.raises(AssertionError, match=r"/wp-admin%20: .* found 200"):
        administration.all_guarded(public)


def test_wordpress_login_page_is_recognised() -> None:
    assert shows_site_login(PublicResponse(200, {}, b'<form name="loginform" id="loginform">'))
    assert not shows_site_login(PublicResponse(302, {}, b'id="loginform"'))
    assert not shows_site_login(PublicResponse(200, {}, b"welcome"))


def test_armored_key_is_not_armored_again() -> None:
    text = armor_key(bytes(range(200)))
    assert armor_key(text.encode()) == text
    header, separator, *lines = text.splitlines()
    assert (header, separator) == ("-----BEGIN PGP PUBLIC KEY BLOCK-----", "")
    assert all(len(line) <= 64 for line in lines[:-1])


def test_token_file_of_tunnel_client_is_systemd_environment_file() -> None:
    assert render_token_file("abc=") == "TUNNEL_TOKEN=abc=\n"


def test_address_range_is_formatted_with_first_and_last_address() -> None:
    assert str(AddressRange.model_validate({"first": "172.31.0.100", "last": "172.31.0.110"})) == (
        "172.31.0.100-172.31.0.110"
    )


@pytest.mark.parametrize(
    ("nodes", "moved"),
    [
        ({"a": "w1", "b": "w2", "c": "w3"}, {}),
        ({"a": "w1", "b": "w1", "c": "w2"}, {"b": "w1"}),
        ({"a": "w1", "b": "w1", "c": "w1"}, {"b": "w1", "c": "w1"}),
        ({"a": "w1", "b": "w2", "c": "w3", "d": "w3"}, {}),
        ({"a": "w1", "b": None, "c": "m1"}, {}),
    ],
)
def test_replicas_on_shared_worker_are_moved_if_another_is_free(
    nodes: dict[str, str | None], moved: dict[str, str]
) -> None:
    assert select_pods_to_move(nodes, {"w1", "w2", "w3"}) == moved


def test_no_replica_moves_to_cordoned_worker(environment: Environment, monkeypatch: pytest.MonkeyPatch) -> None:
    """Kubernetes would place the new Pod on the same worker again, in every build."""
    first, second, cordoned = (machine.name for machine in environment.with_role(Role.WORKER))
    pods = [
        V1Pod(metadata=V1ObjectMeta(name=name), spec=V1PodSpec(containers=[], node_name=node))
        for name, node in {"a": first, "b": first, "c": second}.items()
    ]
    monkeypatch.setattr("provisioning.actions.site.pods_of", lambda *_: pods)
    monkeypatch.setattr("provisioning.actions.site.unready_replicas", lambda _: [])
    node = V1Node(metadata=V1ObjectMeta(name=cordoned), spec=V1NodeSpec())
    cluster = mock.Mock(environment=environment)
    cluster.core.list_node.return_value.items = [node]
    site = SiteRunning(cluster)
    assert site.pending() == [f"move Pod b off {first}, which has another one"]
    node.spec.unschedulable = True
    assert site.pending() == []


def test_replicas_are_replaced_if_their_directory_moved_to_another_disk(
    environment: Environment, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The file server rejects the handles of their mounts for good. A replica that still starts has a new mount."""
    worker = environment.with_role(Role.WORKER)[0]

    def create_pod(name: str, *, started: bool) -> V1Pod:
        container = mock.Mock(started=started, ready=False)
        return V1Pod(
            metadata=V1ObjectMeta(name=name, namespace="default", uid=f"uid-{name}"),
            spec=V1PodSpec(containers=[], node_name=worker.name),
            status=V1PodStatus(container_statuses=[container]),
        )

    pods = [create_pod("stale", started=True), create_pod("slow", started=True), create_pod("new", started=False)]
    monkeypatch.setattr("provisioning.actions.site.site_pods", lambda _: pods)
    monkeypatch.setattr("provisioning.actions.site.pods_of", lambda *_: [])
    unready = iter([["0 of 3 replicas are Ready"], []])
    monkeypatch.setattr("provisioning.actions.site.unready_replicas", lambda _: next(unready))
    cluster = mock.Mock(environment=environment)
    cluster.core.list_node.return_value.items = []
    cluster.shell.run.side_effect = lambda _, script, **__: mock.Mock(
        stdout="stat: cannot read file system information for '…': Stale file handle" if "uid-stale" in script else ""
    )
    SiteRunning(cluster).apply()
    assert [call.args[0] for call in cluster.core.delete_namespaced_pod.call_args_list] == ["stale"]
    assert cluster.shell.run.call_count == 2


def test_reasons_of_unready_replicas_are_reported_with_the_newest_last(monkeypatch: pytest.MonkeyPatch) -> None:
    current = V1DeploymentCondition(
        type="ReplicaFailure", status="True", reason="FailedCreate", message="exceeded quota"
    )
    resolved = V1DeploymentCondition(type="ReplicaFailure", status="False", reason="FailedCreate", message="long ago")
    counts = {"observed_generation": 1, "ready_replicas": 2, "updated_replicas": 2, "replicas": 2}
    cluster = mock.Mock()
    cluster.apps.read_namespaced_deployment.return_value = V1Deployment(
        metadata=V1ObjectMeta(generation=1),
        spec=mock.Mock(replicas=3),
        status=V1DeploymentStatus(conditions=[resolved, current], **counts),
    )
    cluster.core.list_namespaced_event.return_value.items = []
    assert unready_replicas(cluster) == ["2 of 3 replicas are Ready", "FailedCreate: exceeded quota"]
    pod = mock.Mock(**{"metadata.name": "a", "spec.node_name": "w"})
    monkeypatch.setattr("provisioning.actions.site.pods_of", lambda *_: [pod])
    cluster.core.list_namespaced_event.return_value.items = [
        mock.Mock(reason="FailedMount", message=message, last_timestamp=at, **{"involved_object.name": "a"})
        for message, at in (("now", 2), ("at the last boot", 1))
    ]
    assert unready_replicas(cluster)[-1] == "Pod a on w: FailedMount: now"
