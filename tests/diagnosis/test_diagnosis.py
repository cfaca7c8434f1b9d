"""`status` follows a request to the first layer that fails, and quotes that layer's own error."""

import json
import subprocess
from base64 import b64encode
from dataclasses import replace
from io import StringIO
from types import SimpleNamespace

import pytest
from rich.console import Console

from clients.ssh import CommandResult
from diagnosis import checks as status
from diagnosis import trace as tracing
from diagnosis.cause import CRASHING, Cause, MachineReport, SiteState, Trace
from diagnosis.database import ATTEMPTS_MAX, parse_server, read_server
from diagnosis.network import parse_node
from diagnosis.output import show
from diagnosis.replicas import parse_replicas
from diagnosis.trace import Tracer
from environments.roles import Role
from health.part_state import HEALTHY_STATE, PartState
from provisioning.target import manual
from tests.chaos.test_chaos_fault import ENVIRONMENT, create_target
from tests.diagnosis.test_status import HEALTHY, UNREACHABLE, analyze, change_checks, power_off

PAGE = "<html><body>Hello world!</body></html>"
(SQL_NODE,) = ENVIRONMENT.with_role(Role.NDB_SQL)
WORKERS = [machine.name for machine in ENVIRONMENT.with_role(Role.WORKER)]
HELP = "-----\nread-only FALSE\nsql-mode STRICT_ALL_TABLES\n"
SETTINGS = "setting net.ipv4.ip_forward = {}\nsetting net.bridge.bridge-nf-call-iptables = 1\n"


def print_replica(page=(200, PAGE), administration=400, probe=None, log=(), rendering=None):
    """What replicas.sh prints."""
    lines = [
        "replica wordpress-abc 10.244.1.2",
        f"response /wp-admin/admin-ajax.php {administration} MA==",
        'probe {"stage": "files"}',
        f"probe {json.dumps(probe or {'stage': 'done'})}",
        f"response / {page[0]:03} {b64encode(page[1].encode()).decode()}",
        *(f"log {line}" for line in log),
        *([f"rendering {json.dumps(rendering)}"] if rendering else []),
    ]
    return "\n".join(lines) + "\n"


@pytest.fixture
def conclude(monkeypatch):
    """The answer for what the machines print. `others` is what all workers but the first print."""

    def run(replica, site=HEALTHY_STATE, *, others=None, server="", node="", announcers=1, drift=()):
        outputs = dict.fromkeys(WORKERS, replica if others is None else others) | {WORKERS[0]: replica}
        monkeypatch.setattr(tracing, "read_replicas", lambda _, m, __: parse_replicas(m.name, outputs[m.name]))
        monkeypatch.setattr(tracing, "read_server", lambda _: parse_server(SQL_NODE, server))
        monkeypatch.setattr(tracing, "read_node", lambda _, m, __: parse_node(node if m.name in WORKERS else ""))
        monkeypatch.setattr(tracing, "find_owners", lambda *_: set(range(announcers)))
        monkeypatch.setattr(Tracer, "_sample_vip", lambda _: site != UNREACHABLE)
        monkeypatch.setattr(Tracer, "_list_events", lambda _: [])
        monkeypatch.setattr(Tracer, "_list_conditions", lambda _: [])
        monkeypatch.setattr(Tracer, "_list_drift", lambda _: drift)
        target = create_target(shell=None, database=SimpleNamespace(nodes=[SimpleNamespace(machine=SQL_NODE)]))
        return analyze(change_checks(HEALTHY, {"site": site}, public=site, trace=Tracer(target, "lab", 60).trace()))

    return run


def test_replicas_that_serve_people_are_healthy(conclude):
    assert conclude(print_replica()).site is SiteState.HEALTHY


def test_empty_page_is_explained_by_wordpress(conclude):
    rendering = {"error": 'The theme directory "next" does not exist.', "theme": "twentytwenty"}
    answer = conclude(print_replica((200, ""), rendering=rendering), PartState("an empty page"))
    assert answer.sentence == (
        'The site is down: WordPress responds with an empty page: The theme directory "next" does not exist.'
    )
    assert "option_value = 'twentytwenty'" in answer.commands[0]


@pytest.mark.parametrize(
    ("file", "moved"),
    [
        ("wp-content/plugins/shop/includes/cart.php", "wp-content/plugins/shop"),
        ("wp-content/mu-plugins/fix.php", "wp-content/mu-plugins/fix.php"),
        ("wp-content/object-cache.php", "wp-content/object-cache.php"),
        ("wp-includes/load.php", None),
        ("wp-content/plugins/a;reboot/b.php", None),
    ],
)
def test_fatal_error_is_quoted_and_only_optional_code_is_moved_away(conclude, file, moved):
    line = (
        f"[Sat Dec 26 03:00:00 2026] [php:error] [pid 9] PHP Fatal error:  Uncaught Error: no in /var/www/html/{file}:3"
    )
    answer = conclude(
        print_replica((500, "<p>There has been a critical error.</p>"), log=[line]), PartState("HTTP 500")
    )
    assert f"HTTP 500: PHP Fatal error: Uncaught Error: no in /var/www/html/{file}:3" in answer.sentence
    assert answer.evidence[0] == "the response: There has been a critical error."
    assert ("two minutes" in answer.evidence[1]) is bool(moved)
    path = f"{ENVIRONMENT.nfs.export}/{moved}"
    assert answer.commands == ((f"haproof lab exec srv-nfs01 -- mv {path} {path}.off",) if moved else ())


def test_one_broken_replica_is_found_although_the_visitor_got_another(conclude):
    broken = print_replica((403, "Forbidden"), probe={"stage": "files", "error": "scandir(): Stale file handle"})
    answer = conclude(broken, others=print_replica())
    assert (answer.site, f"cannot write on {WORKERS[0]}: PHP cannot read" in answer.sentence) == (
        SiteState.REDUCED,
        True,
    )
    assert answer.commands[0].endswith("delete pod wordpress-abc")


def test_read_only_database_stops_editors(conclude):
    probe = {"stage": "post", "number": 1290, "error": "The MySQL server is running with the --read-only option"}
    answer = conclude(print_replica(probe=probe), server=f"setting\tread_only\t1\npersisted\tread_only\tON\n{HELP}")
    assert answer.site is SiteState.REDUCED
    assert "editors cannot write: read_only is ON in the database on srvdbm-sql01: error 1290" in answer.sentence
    assert answer.commands == (
        'echo "SET GLOBAL read_only = OFF; RESET PERSIST read_only" | haproof lab exec srvdbm-sql01 -- mysql',
    )


def test_only_idle_connections_of_the_largest_holder_are_killed(conclude):
    clients = [(1, "report", "Sleep"), (2, "report", "Sleep"), (3, "wordpress", "Sleep"), (4, "report", "Query")]
    server = "".join(f"client\t{id_}\t{user}\t10.0.0.9\t{command}\t900\t\t\n" for id_, user, command in clients)
    probe = {"stage": "database", "number": 1040, "error": "Too many connections"}
    answer = conclude(print_replica((500, ""), probe=probe), PartState("HTTP 500"), server=server)
    assert answer.sentence == "The site is down: the database on srvdbm-sql01: error 1040, Too many connections."
    assert answer.evidence[0].startswith("report@10.0.0.9 has 2 idle connections")
    assert [command.split(" | ")[0] for command in answer.commands] == ['echo "KILL 1; KILL 2"']
    assert answer.evidence[-1].startswith("repeat a command that gets the same error")


@pytest.mark.parametrize(
    ("number", "refusals", "errors"),
    [
        (1040, 0, ()),
        (1040, 5, ()),
        (1040, ATTEMPTS_MAX, ("root cannot connect either: ERROR 1040 (HY000)",)),
        (2002, 1, ("ERROR 2002 (HY000)", "error in the log")),
    ],
)
def test_only_a_server_without_a_free_connection_is_asked_again(tmp_path, number, refusals, errors):
    programs = f"""
        ip() {{ echo inet 192.0.2.1/24; }}; journalctl() {{ echo error in the log; }}
        timeout() {{ shift; "$@"; }}; mysqld() {{ :; }}; find() {{ :; }}
        mysql() {{
            input=$(cat); echo >> attempts
            [ $(wc -l < attempts) -gt {refusals} ] || {{ echo 'ERROR {number} (HY000)' >&2; return 1; }}
            case $input in *@@max_connections*) printf 'setting\\tmax_connections\\t20\\n'; esac
        }}
    """

    def run(_, script, stdin):
        command = ["sh", "-c", programs + script]
        done = subprocess.run(command, input=stdin, cwd=tmp_path, capture_output=True, text=True, check=True)
        return CommandResult(done.returncode, done.stdout, done.stderr)

    server = read_server(SimpleNamespace(address="192.0.2.1", machine=SQL_NODE, shell=SimpleNamespace(run=run)))
    assert (server.settings, server.errors) == ({} if errors else {"max_connections": "20"}, errors)


@pytest.mark.parametrize(
    ("age_s", "start", "commands"), [(1, "The site works; these", 0), (600, "The site works for", 1)]
)
def test_lock_of_a_running_backup_is_no_fault_and_a_forgotten_one_is(conclude, age_s, start, commands):
    probe = {"stage": "post", "number": 1205, "error": "Lock wait timeout exceeded"}
    answer = conclude(print_replica(probe=probe), server=f"client\t7\troot\tlocalhost\tSleep\t{age_s}\t\t\n")
    assert (answer.sentence.startswith(start), len(answer.commands)) == (True, commands)
    assert f"connection 7 of root@localhost, Sleep for {age_s} s" in answer.evidence


def test_full_database_names_its_largest_tables(conclude):
    server = f"table\twordpress/def/wp_posts\t{2**20}\ntable\twordpress/def/wp_log\t{200 * 2**20}\n"
    answer = conclude(print_replica(probe={"stage": "post", "number": 1114, "error": "full"}), server=server)
    assert "raise ndb.data_memory_mib" in answer.sentence
    assert answer.evidence == ("the largest tables: wordpress.wp_log 200 MiB, wordpress.wp_posts 1 MiB",)


def test_unknown_error_is_quoted_without_a_command_and_stays_text(conclude):
    probe = {"stage": "post", "number": 1644, "error": "[red]no\x1b[2J posts"}
    answer = conclude(print_replica(probe=probe), server=f"now\tsql_mode\tANSI\nnow\tread_only\tOFF\n{HELP}")
    file = StringIO()
    show(ENVIRONMENT, answer, HEALTHY, Console(file=file, width=200))
    assert answer.commands == ()
    assert file.getvalue().splitlines()[:5] == [
        "The site works for visitors, but editors cannot write: the database on srvdbm-sql01: "
        "error 1644, [red]no [2J posts.",
        "",
        "haproof knows no command that repairs this.",
        "",
        "- changed by SET on srvdbm-sql01: sql_mode = ANSI",
    ]


def test_error_page_without_a_cause_is_no_unfinished_check():
    answer = analyze(change_checks(HEALTHY, {"site": PartState("HTTP 500")}))
    assert (answer.site, answer.commands) == (SiteState.REDUCED, ())
    assert answer.sentence.endswith("a request to 172.31.0.100 failed (HTTP 500), and no cause was found.")


def test_check_that_hangs_is_neither_healthy_nor_a_cause(conclude):
    answer = conclude(print_replica(probe={"stage": "upload"}))
    assert (answer.sentence, answer.commands) == ("The site works; these checks did not finish: editors.", ())
    assert "waits for the file server" in answer.evidence[0]


@pytest.mark.parametrize(
    ("options", "phrase", "commands"),
    [
        ({"node": SETTINGS.format(0)}, "net.ipv4.ip_forward is 0 on srvk8s-worker01, srvk8s-worker02, srvk8s", 3),
        ({"node": SETTINGS.format(1), "announcers": 0}, "no node announces 172.31.0.100", 0),
        ({"node": "unreached srvk8s-worker02\nrule policy drop;"}, "loses packets to srvk8s-worker02", 0),
        ({"drift": ("a build would apply Service wordpress",)}, "objects differ from the environment file", 2),
        ({}, "No cause was found", 0),
    ],
)
def test_way_from_the_virtual_address_to_the_replicas_is_followed(conclude, options, phrase, commands):
    answer = conclude(print_replica(), UNREACHABLE, **options)
    assert (answer.site, phrase in answer.sentence, len(answer.commands)) == (SiteState.DOWN, True, commands), answer


@pytest.mark.parametrize(
    ("node", "cause"),
    [(SETTINGS.format(0), "net.ipv4.ip_forward is 0"), ("rule policy drop;", "database on srvdbm-sql01: no response")],
)
def test_network_explains_replicas_that_wait_for_their_database(conclude, node, cause):
    answer = conclude(print_replica((0, ""), probe={"stage": "database"}), UNREACHABLE, node=node)
    assert cause in (answer.sentence if answer.is_certain else answer.evidence[0])


def test_worker_that_does_not_report_in_time_leaves_its_replica_unchecked(conclude, monkeypatch):
    gather = Tracer._gather
    monkeypatch.setattr(
        Tracer, "_gather", lambda self, work: gather(self, {k: work[k] for k in {*work} - {WORKERS[1]}})
    )
    answer = conclude(print_replica())
    assert (answer.site, answer.evidence) == (SiteState.REDUCED, (f"{WORKERS[1]} has not reported its replicas",))


def test_second_announcer_is_a_fault_although_requests_arrive(conclude):
    answer = conclude(print_replica(), announcers=2, node="rule th dport 7946 drop")
    assert "with a fault: several nodes announce 172.31.0.100" in answer.sentence
    assert answer.evidence[0] == "srvk8s-worker01: th dport 7946 drop"


def test_machine_without_power_comes_before_the_error_that_it_causes():
    trace = Trace(PartState("cannot write"), pages=(Cause("the database: error 2002", ()),))
    answer = analyze(replace(power_off("srvdbm-sql01"), trace=trace))
    assert answer.sentence == "The site is down: the SQL node srvdbm-sql01 has no power."


def test_lost_worker_does_not_hide_the_cause():
    checks = change_checks(power_off(WORKERS[0]), {"site": PartState("HTTP 500")}, public=PartState("HTTP 500"))
    answer = analyze(replace(checks, trace=Trace(pages=(Cause("a plugin fails", ("mv a b",)),))))
    assert (answer.sentence, len(answer.commands)) == ("The site is down: a plugin fails.", 2)


def test_service_that_crashes_is_quoted_and_not_restarted():
    output = (
        "LoadState=loaded\nActiveState=active\n\nLoadState=loaded\nActiveState=activating\nSubState=auto-restart\n"
        'journal kubelet Started kubelet.\njournal kubelet E1226 03:00:00 "command failed" err="unknown flag: --x"\n'
    )
    report = status.parse_machine_report(ENVIRONMENT, Role.WORKER, output)
    assert report.stopped == {"kubelet": CRASHING}
    answer = analyze(replace(HEALTHY, inside={**HEALTHY.inside, WORKERS[0]: report}))
    assert (answer.commands, answer.evidence) == (
        (),
        ('journal of kubelet: E1226 03:00:00 "command failed" err="unknown flag: --x"',),
    )


def test_masked_service_is_unmasked():
    report = status.parse_machine_report(ENVIRONMENT, Role.NDB_DATA, "LoadState=masked\nActiveState=inactive\n")
    answer = analyze(replace(HEALTHY, inside={**HEALTHY.inside, "srvdbm01": report}))
    assert [command.split(" -- ")[1] for command in answer.commands] == [
        "systemctl unmask ndbmtd",
        "systemctl restart ndbmtd",
    ]


def test_secret_in_a_log_is_hidden(monkeypatch):
    report = MachineReport({"mysql": "failed"}, journal=("denied with the password s3cr3t-of-the-site",))
    monkeypatch.setattr(
        status, "run_checks", lambda *_: replace(HEALTHY, inside={**HEALTHY.inside, "srvdbm01": report})
    )
    monkeypatch.setattr(type(ENVIRONMENT.wordpress.database_password), "reveal", lambda _: "s3cr3t-of-the-site")
    answer, _ = status.diagnose(SimpleNamespace(environment=ENVIRONMENT), "lab", 1)
    assert answer.evidence == ("denied with the password (hidden)",)


def test_statement_reaches_mysql_unchanged():
    command = manual.on_database(ENVIRONMENT, SQL_NODE, "SELECT '$HOME', \"a\"", "my$db").split(" | ")[0]
    shown = subprocess.run(["sh", "-c", command], capture_output=True, text=True, check=True).stdout
    assert shown == "USE `my$db`; SELECT '$HOME', \"a\"\n"
