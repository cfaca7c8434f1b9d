"""Drills on a site that haproof did not build: its machines are VMs of the lab's API, and all else is on loopback."""

import json
import shlex
from dataclasses import replace
from datetime import datetime
from types import SimpleNamespace

import pytest

from certificate.record import Record
from chaos.budgets import BudgetContext
from chaos.commands import _run_each_machine
from chaos.drills import Drill, FaultStep
from chaos.evaluation.drill import DrillResult
from chaos.evaluation.report import write_report
from chaos.evaluation.service import ServiceResult
from chaos.existing import drills, runner
from chaos.existing.ledger import SiteData
from chaos.existing.report import format_machine_table
from chaos.faults import cutoff
from chaos.faults.healer import start_healer
from chaos.faults.journal import Journal
from chaos.faults.kinds import KINDS, PodFault
from chaos.own.drills import load_own_drills
from chaos.own.feature import FeatureInvalid
from chaos.record.probe import ProbePlan, run_probe
from clients.ssh import Shell
from common.errors import ActionFailed
from common.poll import poll
from common.verdict import Finding, NotTested, Verdict
from existing.cluster.session import SiteSession, open_site
from health.existing import SiteState
from health.part_state import HEALTHY_STATE
from nightly.rotation import list_due_drills
from steps.drills import DrillRunner
from steps.existing_site import list_site_scenarios
from tests.support import short_drills
from tests.support.existing_site import LOCAL, PASSWORD, make_deployment, make_objects, serve_by_https, serve_site
from tests.support.lab_client import SECRET, TOKEN, LabClient

pytestmark = pytest.mark.slow
ALLOWED = "[chaos]\nallowed = true\nprobes_per_second = 5\n"
BROKEN = Finding(Verdict.REFUTED, "it did not come back")
FEATURE = 'Feature: Mine\n  Scenario: Cut\n    When the power of "{}" is cut for {} seconds\n    Then {}\n'


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    with serve_site(tmp_path) as served:
        yield served


@pytest.fixture
def pve(site, tmp_path):
    """The nodes as the VMs 101 to 103; the API of Kubernetes needs the first."""
    lab = LabClient(tmp_path / "pve")
    lab.make_template()
    for number in (1, 2, 3):
        lab.make_vm(100 + number, name=f"node{number}", tags="haproof-home", start=True)
    lab.runs = lambda vmid: lab.hypervisor.status(lab.hypervisor.inventory.get(vmid)).state == "running"
    site.api_is_up = lambda: lab.runs(101)
    (tmp_path / "token").write_text(SECRET)
    with lab.served() as (port, ca):
        login = f'token_id = "{TOKEN}"\ntoken = "file:{tmp_path}/token"'
        lab.tables = f'[hypervisor]\napi_url = "https://127.0.0.1:{port}"\nca = "{ca}"\n{login}\n{ALLOWED}'
        yield lab


@pytest.fixture
def session_with_ssh(site, pve, monkeypatch):
    """Its commands are put together, and `true` runs in their place."""
    command = Shell.command
    monkeypatch.setattr(Shell, "command", lambda *arguments: command(*arguments) and ["true"])
    return open_site(site.write_file(f'{pve.tables}[ssh]\nuser = "me"\nprivate_key = "file:{site.folder}/password"'))


def run_short_drill(site, file, monkeypatch, say=lambda line: None):
    """Run the drill of node2 with seconds in place of minutes."""
    short_drills.shorten_drills(monkeypatch)
    session, folder = open_site(file), site.folder / "record"
    drill = drills.create_machine_drills(session.facts)[session.facts.machines[1]]
    with start_healer(session.state, file) as healer:
        runner.SiteDrillRun(session, healer, drill, 1, folder, "again", say).run()
    return write_report(folder), "\n".join(format_machine_table({"node2": folder}, session.facts))


def test_check_reads_only_and_names_the_promises_that_apply(site):
    site.write_file(f'other_machines = {{ nas = "127.0.0.2" }}\n{ALLOWED}', user=True)
    code, output = site.run("check", "-q")
    assert code == 0, output
    assert {method for method, _ in site.requests} == {"GET"}
    assert "weak point: blog/mariadb has only 1 Pod on node2" in output
    record = Record.read(next((site.folder / "out/home").glob("2*")))
    assert record.outcome == "checked, not certified"
    assert [row.promise.id for row in record.promises] == ["P1", "P2", "P3", "P5", "P7", "P12"]
    assert "only for targets that haproof builds: P4, P6" in record.summary
    assert PASSWORD not in output
    assert [machine.state for machine in record.machines] == ["running"] * 4
    assert "<b>nas</b>" in next(site.folder.glob("out/home/2*/certificate.html")).read_text()
    assert "No host was tested" in next(site.folder.glob("out/home/2*/certificate.html")).read_text()
    assert "stops without node2" in next(site.folder.glob("out/home/2*/site.html")).read_text()
    assert "site down until it is back" in output
    assert record.versions["workload"] == "blog/deployment/press: 2 Pods on node2, node3"


def test_check_fails_for_one_replica_on_a_local_volume(site):
    site.objects = make_objects(site.port, replicas=("node3",), volume=LOCAL)
    site.write_file()
    code, output = site.run("check", "-q")
    assert (code, "is on that node's disk" in " ".join(output.split())) == (1, True), output


def test_site_that_does_without_a_machine_passes_early_and_keeps_nothing(site, pve, monkeypatch):
    (site.folder / "wiki").mkdir()
    with serve_site(site.folder / "wiki") as wiki:

        def lose_wiki_for_good(line):
            if line.startswith("injected"):
                wiki.is_up = lambda: False

        file = site.write_file(f'watch = ["{wiki.url}", "{site.url}", "{site.url}/gone"]\n{pve.tables}', user=True)
        result, table = run_short_drill(site, file, monkeypatch, lose_wiki_for_good)
    assert result.finding.verdict is Verdict.PROVEN, result.finding
    assert f"{wiki.url}/: down " in table
    assert (f"{site.url}/: no outage" in table, "/gone" in table) == (True, False)
    assert "down until back  notice nothing" in table
    assert "The prediction (site down until it is back) was wrong" in table
    assert result.faults[0].heal_began_s - result.faults[0].inject_began_s < 9
    assert {one.item_type for one in result.writes if one.acknowledged} == {"post", "upload"}
    assert " 0 of " in table
    assert site.items == {"posts": {}, "media": {}}
    assert pve.runs(102)


def test_drill_that_outlasts_its_prediction_stops_before_an_eviction(site, pve, monkeypatch):
    def go_down(line):
        if line.startswith("injected"):
            site.is_up = lambda: pve.runs(102)

    monkeypatch.setattr(runner.Gate, "check", lambda *_: 1.0)  # the seconds for which a Pod with data stays
    result, _ = run_short_drill(site, site.write_file(pve.tables), monkeypatch, go_down)
    assert "would evict a Pod that may have data" in (site.folder / "record/history.jsonl").read_text()
    assert (result.finding.verdict is Verdict.PROVEN, pve.runs(102)) == (False, True)


def set_longhorn(site, robustness):
    volume = {"metadata": {"name": "pv-1"}, "status": {"state": "attached", "robustness": robustness}}
    site.objects["/apis/longhorn.io/v1beta2/volumes"] = {"items": [volume]}


def test_store_that_degrades_after_the_plan_prevents_the_fault(site, pve, monkeypatch):
    lines = []

    def degrade(line):
        lines.append(line)
        set_longhorn(site, "degraded")

    with pytest.raises(NotTested, match="refused: the Longhorn volume pv-1 is degraded"):
        run_short_drill(site, site.write_file(pve.tables), monkeypatch, degrade)
    assert any(line.endswith("steady") for line in lines)
    assert not any(line.startswith("injected") for line in lines)


def test_store_that_does_not_rebuild_fails_the_drill(site, pve, monkeypatch):
    def degrade(line):
        if line.startswith("injected"):
            set_longhorn(site, "degraded")

    monkeypatch.setattr(runner, "REBUILD_TIMEOUT_S", 0)
    result, _ = run_short_drill(site, site.write_file(pve.tables), monkeypatch, degrade)
    assert (result.finding.verdict, "pv-1 is degraded" in result.finding.reason) == (Verdict.REFUTED, True)


def test_each_machine_ends_with_a_drill_that_did_not_pass(site, capsys):
    results = iter([(BROKEN, None)])
    finding = _run_each_machine(open_site(site.write_file()), {"node1": None, "node2": None}, lambda _: next(results))
    assert (finding, "the drill of node1 did not pass" in capsys.readouterr().out) == (BROKEN, True)


def test_node_that_is_down_is_unhealthy_and_so_is_another_store_unless_accepted(site):
    site.objects["/api/v1/nodes"]["items"][2]["status"]["conditions"] = []
    for name in ("game", "postgres"):
        broken = make_deployment("other", name, 1, {"containers": [{"image": name}]}) | {"status": {}}
        site.objects["/apis/apps/v1/deployments"]["items"].append(broken)
    states = SiteState(open_site(site.write_file())).states()
    assert (states["nodes"].text, states["workloads"].text) == ("node3 not Ready", "other/deployment/postgres 0 of 1")
    accepted = open_site(site.write_file('chaos.accepted_risks = ["degraded:other/postgres"]'))
    assert SiteState(accepted).states()["workloads"] == HEALTHY_STATE


def test_lost_draft_fails_the_drill(site, pve, monkeypatch):
    def lose_a_draft(line):
        if line.startswith("injected"):
            del site.items["posts"][min(site.items["posts"])]

    result, table = run_short_drill(site, site.write_file(pve.tables, user=True), monkeypatch, lose_a_draft)
    assert result.finding.verdict is Verdict.REFUTED
    assert "acknowledged and lost" in table


def test_site_that_is_back_only_with_a_pulled_plug_fails_and_gets_no_write(site, monkeypatch):
    plugged = [True]

    def follow(line):
        if line.startswith(">>> "):
            plugged[0] = "Pull the plug of node2" not in line

    site.is_up = lambda: plugged[0]
    monkeypatch.setattr(cutoff, "is_up", lambda _: plugged[0])
    monkeypatch.setattr(cutoff.ManualFault, "unsupported_reason", lambda *_: "")  # there is no terminal
    result, table = run_short_drill(site, site.write_file(f"{ALLOWED}manual_power = true"), monkeypatch, follow)
    assert result.finding.verdict is Verdict.REFUTED, result.finding
    assert "site down" in table
    assert "; weak point: blog/mariadb has only 1 Pod on node2" in " ".join(table.split())
    assert {method for method, _ in site.requests} == {"GET"}


def test_outage_of_visitors_breaks_no_promise_about_the_api_or_the_recovery(site, pve):
    site.module, site.is_up = short_drills.__name__, lambda: pve.runs(101)
    site.write_file(pve.tables)
    code, output = site.run("certify", "--chaos=home", "-k", "node1 or api or recovery")
    record = Record.read(next((site.folder / "out/home").glob("2*")))
    assert (code, record.outcome) == (1, "not certified"), output
    assert "2 failed: P2, P3, 1 failed by design: P1, 3 not tested: P5, P7, P12" in record.summary
    assert record.promises[0].outage_s > 0


@pytest.mark.parametrize(
    ("name", "part"),
    [
        ("api", {"services": (ServiceResult(drills.API, (), (), None, 0.0, BROKEN),)}),
        ("recovery", {"drill_findings": (BROKEN,)}),
        ("recovery", {"unrecovered": (BROKEN,)}),
    ],
)
def test_api_and_recovery_fail_for_their_own_part_of_a_drill(site, name, part):
    session = open_site(site.write_file())
    scenario = next(one for one in list_site_scenarios(session) if one.name == name)
    runner = DrillRunner(session, "home.toml", 1, site.folder, print)
    request = SimpleNamespace(getfixturevalue=lambda _: runner)
    with pytest.raises(NotTested, match="no drill has a result for node1"):
        scenario.run(session, request)
    api = ServiceResult(drills.API, (), (), None, 0.0, Finding(Verdict.PROVEN))
    failed_elsewhere = DrillResult((), (api,), (), None, 1.0, (), BROKEN)
    runner.done.update({f"machine-node{number}": failed_elsewhere for number in (1, 2, 3)})
    scenario.run(session, request)
    runner.done["machine-node1"] = replace(failed_elsewhere, **part)
    with pytest.raises(AssertionError, match="without node1: it did not come back"):
        scenario.run(session, request)


def test_killed_drill_is_healed_while_the_api_is_down(site, pve):
    file = site.write_file(pve.tables, user=True)
    (site.folder / "mine.feature").write_text(FEATURE.format("node1", 600, "no acknowledged write is lost"))
    with site.start("chaos", "run", "own-cut", "--chaos=home") as drill:
        try:
            assert any(line.startswith("injected power cut") for line in drill.stdout)
            assert not pve.runs(101)
            assert site.items["posts"]
        finally:
            drill.kill()
    report = open_site(file, recall=True).state.heal_report
    poll("the healer", lambda: report.exists() and report.read_text() != "", timeout_s=120)
    assert "healed: power cut of node1" in report.read_text()
    assert pve.runs(101)


def test_commands_work_with_the_file_of_a_site(site, pve):
    site.module = short_drills.__name__
    nightly = f'[nightly]\ndrill_hours = "02:00-05:00"\nmetrics_file = "{site.folder}/metrics.prom"'
    site.write_file(pve.tables + nightly, user=True)
    (site.folder / "mine.feature").write_text(FEATURE.format("node3", 1, "no acknowledged write is lost"))
    for command in (
        "certify --chaos=home -k 'node2 or cut or drafts'",
        "chaos run each-machine --chaos=home --dry-run",
        "night run",
        "night setup --chaos=home --dry-run",
        "status",
    ):
        code, output = site.run(*shlex.split(command))
        assert code == 0, output
    page = min(site.folder.glob("out/home/2*/certificate.html")).read_text()
    assert "the failure of node1, node3" in page, "a worker is not like another one here"


def try_fault(session, name):
    """Plan, inject and undo an owner's fault of node2; return the journal's first line, or why it is not tested."""
    step = FaultStep(name, "node2", 1, peers="node3" if "partition" in name else "")
    drill, journal = Drill("own", "", (step,), lambda _: {}, scenario="Any"), Journal(session.state.journal_file)
    try:
        (fault,) = drills.plan_fault(session, drill, SiteState(session).roles(), 1)
    except NotTested as error:
        return str(error)
    journal.add(fault.pending_heals)
    fault.kind.await_start(session, fault.targets)
    fault.kind.inject_all(session, fault.targets)
    assert fault.kind.manual_fix(session.environment, fault.machines[0])
    return journal.heal(session)[0]


def test_every_fault_is_refused_or_reads_only_what_the_file_of_a_site_has(session_with_ssh):
    for name, kind in KINDS.items():
        is_refused = kind.hits_host or isinstance(kind, PodFault) or name.startswith(("export", "NAS"))
        reason = ": this fault is only for targets that haproof builds" if is_refused else ""
        assert try_fault(session_with_ssh, name) == f"{name} of node2{reason}"
    site, facts = session_with_ssh.site, session_with_ssh.facts
    without_vms = {"machines": tuple(machine.model_copy(update={"vmid": 0}) for machine in facts.machines)}
    session = SiteSession.of(site.model_copy(update={"hypervisor": None}), facts.model_copy(update=without_vms))
    assert try_fault(session, "network down") == "network cut of node2"


def test_status_and_heal_work_while_the_api_is_down(site, pve):
    session = open_site(site.write_file(pve.tables))
    drill = drills.create_machine_drills(session.facts)[session.facts.machines[0]]
    (fault,) = drills.plan_fault(session, drill, SiteState(session).roles(), 1)
    Journal(session.state.journal_file).add(fault.pending_heals)
    fault.kind.inject_all(session, fault.targets)
    code, output = site.run("status", "--json")
    answer = json.loads(output)
    assert (code, answer["parts"]["machines"]) == (3, "down: node1")
    assert answer["commands"][0].endswith("heal --env home.toml")
    assert site.run("heal") == (0, "healed: power cut of node1\n")


def test_journal_knows_a_machine_without_a_vm_by_its_name(site):
    session = open_site(site.write_file(f"{ALLOWED}manual_power = true"))
    roles, journal = SiteState(session).roles(), Journal(session.state.journal_file)
    (fault,) = drills.select_targets(drills.create_machine_drills(session.facts)[roles.machines[2]], roles, 1)
    journal.add(replace(fault, kind=cutoff.BY_HAND).pending_heals)
    assert journal.heal(session) == ["plug pulled of node3"]


def test_ledger_deletes_a_draft_that_arrives_during_the_deletion(site, monkeypatch):
    data = SiteData(open_site(site.write_file(user=True)), "12345678")
    client, late = data.login.client, [f"{data.prefix}{2:016x}"]
    client.save_draft(f"{data.prefix}{1:016x}", "text")
    delete = type(client).delete

    def delete_after_a_late_write(*arguments):
        if late:
            client.save_draft(late.pop(), "text")
        delete(*arguments)

    monkeypatch.setattr(type(client), "delete", delete_after_a_late_write)
    data.delete()
    assert (late, site.items["posts"]) == ([], {})


def test_ledger_deletes_only_what_drills_wrote_and_finds_more_than_a_page(site):
    settings = open_site(site.write_file(user=True))
    data = SiteData(settings, "12345678")
    for number in range(101):
        data.login.client.save_draft(f"{data.prefix}{number:016x}", "text")
    data.login.client.save_draft(f"{data.prefix}notes of the owner", "text")
    assert len(data.read()) == 101
    SiteData(settings).delete()
    assert [post["title"]["raw"] for post in site.items["posts"].values()] == [f"{data.prefix}notes of the owner"]
    (site.folder / "password").write_text("another password")
    with pytest.raises(ActionFailed, match="as author: the login"):
        SiteData(settings).read()


@pytest.mark.parametrize(
    ("then", "reason"),
    [("no acknowledged write is lost", "set site.user"), ("the database is unavailable for at most 1 s", "not probe")],
)
def test_own_drill_that_demands_what_is_not_measured_is_not_tested(site, then, reason):
    (site.folder / "mine.feature").write_text(FEATURE.format("worker", 5, then))
    (own,) = load_own_drills(site.write_file())
    with pytest.raises(NotTested, match=reason):
        drills.fit_own_drill(own.drill, open_site(site.write_file()).facts, drills.VISITORS)


@pytest.mark.parametrize(
    ("host", "line", "reason"),
    [
        ("mariadb", "", ""),
        ("192.0.2.50:3306", "", 'if they serve that address: virtual_addresses = ["192.0.2.50"]'),
        ("192.0.2.50:3306", 'other_machines = { db = "192.0.2.50" }', ""),
        ("192.0.2.50:3306", 'virtual_addresses = ["192.0.2.50"]', ""),
        ("192.0.2.50:3306", 'virtual_addresses = ["192.0.2.51"]', "192.0.2.50 is none of the machines"),
        ("$(HOST)", "", "the Pods do not show where the database is"),
        ("$(HOST)", 'virtual_addresses = ["192.0.2.50"]', "site.database"),
        ("$(HOST)", 'other_machines = { nas = "192.0.2.50" }', "site.database"),
        ("$(HOST)", 'site.database = "mariadb"', ""),
    ],
)
def test_drafts_are_tested_only_if_the_machines_have_the_database(site, host, line, reason):
    site.objects = make_objects(site.port, database=host)
    session = open_site(site.write_file(line, user=True))
    gaps = [text for text in drills.describe_drills(session) if text.startswith("lost drafts are not tested")]
    assert [reason in text for text in gaps] == [True] * bool(reason)
    assert bool(drills.explain_untested_store(session, "post")) == bool(reason)


def test_uploads_on_a_volume_without_a_known_server_are_not_tested(site):
    site.objects = make_objects(site.port, volume={"csi": {"driver": "example.org"}})
    assert "the volume data" in drills.explain_untested_store(open_site(site.write_file(user=True)), "upload")


@pytest.mark.parametrize("hold_s", [5, 300, 600])
def test_own_drill_demands_no_less_than_the_built_in_one(site, hold_s):
    (site.folder / "mine.feature").write_text(FEATURE.format("node3", hold_s, "no acknowledged write is lost"))
    (own,), state = load_own_drills(site.write_file()), SiteState(open_site(site.write_file()))
    facts = state.session.facts
    context = BudgetContext(state.timers(), state.roles(), facts.machines[2:], hold_s)
    budgets = drills.fit_own_drill(own.drill, facts, drills.EDITORS).budgets(context)
    assert max(budget.total_s for budget in budgets.values()) <= drills.compute_takeover(facts).total_s
    assert budgets["public"].takeover == (hold_s > 5)


def test_own_drill_with_a_misspelled_node_gets_a_suggestion(site):
    (site.folder / "mine.feature").write_text(FEATURE.format("nod2", 5, "visitors notice nothing"))
    with pytest.raises(FeatureInvalid, match=r"mean\s+node2"):
        load_own_drills(site.write_file())


def test_night_drills_the_machine_that_waited_longest_and_none_by_hand(site, pve):
    hours, now = '[nightly]\ndrill_hours = "02:00-05:00"', datetime(2026, 1, 5, 3).astimezone()
    due = list_due_drills(open_site(site.write_file(pve.tables + hours)).environment, {"machine-node1": now}, now)
    assert [drill.name for drill in due] == ["machine-node2", "machine-node3", "machine-node1"]
    assert (
        list_due_drills(open_site(site.write_file(f"{ALLOWED}manual_power = true\n{hours}")).environment, {}, now) == []
    )


def test_site_with_https_is_probed_and_takes_an_application_password(site):
    with serve_by_https(site) as (url, ca):
        (file := site.folder / "https.toml").write_text(
            f'name = "home"\nkubeconfig = "{site.folder}/kubeconfig"\n[site]\nurl = "{url}"\nca = "{ca}"\n'
            f'user = "author"\napplication_password = "file:{site.folder}/password"'
        )
        session = open_site(str(file))
        plan = ProbePlan.model_validate_json(runner.plan_site_probes(session).model_dump_json())
        errors = {probe.service: run_probe(probe, 0).error for probe in plan.probes}
        data = SiteData(session, "12345678")
        data.login.client.upload(f"{data.prefix}{1:016x}.png", b"image")
        assert [item.item_type for item in data.read()] == ["upload"]
    assert errors == {"public": "", "page/public": "", "api/read": ""}
    assert ("POST", "/wp-login.php") not in site.requests
