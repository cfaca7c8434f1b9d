"""What a night runs besides the check, and what it keeps."""

from datetime import UTC, datetime, timedelta

import pytest

from certificate.history.archive import Archive
from chaos.backups import BACKUP
from chaos.drills import DRILLS
from chaos.planning import REFUSED
from common.verdict import Finding, Verdict
from environments.hours import Hours
from environments.load import EnvironmentInvalid, find_environment, load_environment
from environments.model import Chaos
from environments.roles import Role
from nightly.rotation import RESTORE_TEST, WAIT_TEST, list_due_drills
from nightly.thinning import thin_out
from tests.sabotage.features import SCENARIOS

PASSED, FAILED = Finding(Verdict.PROVEN), Finding(Verdict.REFUTED, "down for 90 s")
FLUSHES = "No disk ignores flushes"
STOPPING = {"arbitrator-trap", "database-off", "everything-off"}


def test_restore_test_runs_weekly_and_after_a_failure_each_night(nights):
    assert [name for name, tags in SCENARIOS.items() if "restore_test" in tags] == [RESTORE_TEST]
    for finding in (PASSED, *[None] * 6, FAILED, PASSED, None):
        nights.run({RESTORE_TEST: finding or Finding(Verdict.NOT_TESTED)})
    assert [night for night, has_run in enumerate(nights.restore_tests) if has_run] == [0, 7, 8]


def test_drill_that_was_tested_longest_ago_runs(nights):
    with Archive.of_user() as archive:
        for drill in DRILLS.values():
            days = {"sql-power": 30, "worker-power": 20}.get(drill.name, 1)
            archive.store_verdicts("lab", nights.now - timedelta(days=days), {drill.description: Verdict.PROVEN})
    for _ in range(2):
        nights.run(chaos="lab")
    assert nights.drills == ["sql-power", "worker-power"]


def test_slower_drill_is_a_warning_that_ends_without_a_claim_of_repair(nights, mail, monkeypatch):
    monkeypatch.setattr("nightly.rotation.list_due_drills", lambda *_, **__: [DRILLS["worker-power"]])
    nights.slower = "slower than before: worker-power: site down, s: 78.0, usually 38.0"
    slow = nights.run(chaos="lab")
    assert ([one.text for one in slow.problems.values()], slow.has_failed) == ([nights.slower], False)
    assert nights.run().problems == slow.problems
    nights.slower = ""
    assert nights.run(chaos="lab").problems == {}
    assert mail.titles == ["haproof lab: 1 warning"]


def test_no_drill_runs_without_permission_outside_its_hours_or_on_a_broken_target(nights):
    nights.run()
    nights.run(chaos="other")
    nights.run({"A scenario": FAILED}, chaos="lab")
    nights.now += timedelta(hours=1, minutes=58)  # it would not end in time
    nights.run(chaos="lab")
    assert nights.drills == []


def test_drills_that_the_file_prevents_are_left_out(nights):
    environment = nights.environment.model_copy(update={"chaos": Chaos(allowed=True)})
    names = {drill.name for drill in list_due_drills(environment, {}, nights.now)}
    assert ("worker-power" in names, "everything-off" in names) == (True, False)
    assert len(list_due_drills(nights.environment, {}, nights.now)) > len(DRILLS) * 0.7


def list_left_out(environment, now):
    """The drills that are due only on a target that waits for its disks."""
    every = list_due_drills(environment, {}, now, is_durable=True)
    return {drill.name for drill in every} - {drill.name for drill in list_due_drills(environment, {}, now)}


@pytest.mark.parametrize("design", ["lab", "ha", "nas"])
def test_drills_that_stop_the_database_are_left_out(nights, design):
    environment = load_environment(find_environment(design)).model_copy(update={"nightly": nights.environment.nightly})
    assert list_left_out(environment, nights.now) == STOPPING


@pytest.mark.parametrize(
    ("findings", "is_chosen"),
    [
        ({WAIT_TEST: PASSED, FLUSHES: PASSED}, True),
        ({WAIT_TEST: PASSED, FLUSHES: Finding(Verdict.NOT_TESTED)}, False),
        ({WAIT_TEST: Finding(Verdict.NOT_TESTED), FLUSHES: PASSED}, False),
        ({FLUSHES: PASSED}, False),
        ({}, False),
    ],
)
def test_night_stops_the_database_only_after_its_check_has_seen_the_wait(nights, findings, is_chosen):
    with Archive.of_user() as archive:
        for drill in DRILLS.values():
            days = 30 if drill.name == "database-off" else 1
            archive.store_verdicts("lab", nights.now - timedelta(days=days), {drill.description: Verdict.PROVEN})
    nights.run(findings, chaos="lab")
    assert (len(nights.drills), nights.drills == ["database-off"]) == (1, is_chosen)


def test_drills_of_the_only_copy_of_the_data_are_left_out(nights):
    ndb = nights.environment.ndb.model_copy(update={"replicas": 1})
    left_out = list_left_out(nights.environment.model_copy(update={"ndb": ndb}), nights.now)
    assert left_out >= {*STOPPING, "data-node-killed", "data-node-power", "data-node-disk-full", "each-machine"}
    assert "worker-power" not in left_out


@pytest.mark.parametrize("role", [Role.NDB_DATA, Role.NDB_MANAGEMENT])
def test_loss_of_a_host_with_too_much_of_the_database_is_left_out(nights, role):
    environment = load_environment(find_environment("nas"))
    together = {*environment.with_role(role), environment.with_role(Role.NDB_DATA)[0]}
    first, *_, last = environment.hypervisor.host_names
    machines = tuple(
        one.model_copy(update={"host": first if one in together else last}) if one.role.startswith("ndb") else one
        for one in environment.machines
    )
    crowded = environment.model_copy(update={"machines": machines, "nightly": nights.environment.nightly})
    assert list_left_out(crowded, nights.now) == {*STOPPING, "hypervisor-lost"}


@pytest.mark.parametrize("named", [(), ("worker-packet-loss",)])
def test_drills_of_bad_links_run_only_if_the_file_names_them(nights, named):
    nightly = nights.environment.nightly.model_copy(update={"extra_drills": named})
    due = list_due_drills(nights.environment.model_copy(update={"nightly": nightly}), {}, nights.now)
    assert tuple(drill.name for drill in due if drill.splits) == named


def test_failed_drill_is_open_until_it_passes_again(nights, webhook):
    nights.drill_finding = FAILED
    nights.run(chaos="lab")
    assert nights.run().has_failed
    with Archive.of_user() as archive:
        archive.store_verdicts("lab", nights.now, {DRILLS[nights.drills[0]].description: Verdict.PROVEN})
    assert not nights.run().has_failed
    failure, repair = (message["message"] for message in webhook.messages)
    assert f"down for 90 s\nAfter a repair: haproof chaos run {nights.drills[0]} --env site.toml" in failure
    assert f"Repaired: the drill {nights.drills[0]}" in repair


@pytest.mark.parametrize(
    ("hours", "now", "left_min"),
    [
        ("02:00-05:00", "2026-12-14 03:00", 120),
        ("02:00-05:00", "2026-12-14 05:00", 0),
        ("sat,sun 02:00-05:00", "2026-12-14 03:00", 0),
        ("sun 23:00-04:00", "2026-12-14 03:00", 60),
        ("sun 23:00-04:00", "2026-12-13 03:00", 0),
        ("sun 23:00-04:00", "2026-12-13 23:30", 270),
        ("fri..mon 02:00-05:00", "2026-12-14 02:00", 180),
    ],
)
def test_hours(hours, now, left_min):
    assert Hours.parse(hours).compute_time_left(datetime.fromisoformat(now)) == timedelta(minutes=left_min)


def test_drill_that_a_backup_prevents_is_one_warning_and_stays_due(nights):
    nights.drill_finding = Finding(Verdict.NOT_TESTED, f"not tested: {REFUSED}{BACKUP}: vzdump runs on pve")
    (problem,) = nights.run(chaos="lab").problems.values()
    nights.drill_finding = Finding(Verdict.PROVEN)
    assert (BACKUP in problem.text, nights.run(chaos="lab").problems) == (True, {})
    assert nights.drills == nights.drills[:1] * 2


def test_night_that_starts_outside_its_hours_is_refused(site_file):
    site_file.write_text(f'{site_file.read_text()}at = "06:00"\n')
    with pytest.raises(EnvironmentInvalid, match="nightly: nights start at 06:00, outside drill_hours"):
        load_environment(site_file)


def test_results_stay_bounded_and_other_files_stay(tmp_path):
    (tmp_path / "notes").mkdir()
    for days in range(800):
        now = datetime(2026, 1, 1, 3, tzinfo=UTC) + timedelta(days=days)
        for suffix in ("", f"-drill-{days % 20}"):
            (tmp_path / f"{now:%Y%m%dT%H%M%SZ}{suffix}").mkdir()
        assert list(thin_out(tmp_path, now, 14)) == []
    names = [path.name for path in tmp_path.iterdir()]
    assert ("notes" in names, sum("-drill" in name for name in names), len(names)) == (True, 20, 1 + 20 + 15 + 10)
