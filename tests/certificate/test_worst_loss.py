"""The line of the verdict says the most that one failure costs visitors."""

from dataclasses import asdict
from pathlib import Path
from unittest.mock import Mock

import pytest

from certificate.limits import find_design_limits, list_irreplaceable
from certificate.output.terminal import write_outcome
from certificate.record import Record
from certificate.verdict import Outcome
from certificate.worst_loss import describe_worst_loss
from environments.load import find_environment, load_environment
from results.impact import VisitorLoss
from tests.support.drill_records import create_verdict

UNTIL_BACK = "without srv-nfs01, WordPress is down until it is back"
SCENARIO = Record.read(Path(__file__).parents[1] / "samples/certificate-2").scenarios[0]


def load(name):
    return load_environment(find_environment(name))


def create_round(machines, down_s, partial_s=0, hosts=""):
    loss = VisitorLoss(down_s, None, partial_s, None, 0, until_repaired=False)
    return {"machines": machines.split(), "hosts": hosts.split(), "loss": asdict(loss)}


@pytest.mark.parametrize(
    ("env", "names"),
    [("lab", {"srv-nfs01", "srvdbm-sql01", "srv-tunnel01"}), ("cached", {"srv-nfs01"}), ("cluster", {"srv-nfs01"})],
)
def test_machine_without_a_running_peer_is_a_limit_of_the_design(env, names):
    environment = load(env)
    assert {*list_irreplaceable(environment)} == names
    assert "P3" in find_design_limits(environment)


def test_data_nodes_without_a_copy_have_no_substitute_and_an_unused_tunnel_needs_none():
    lab = load("lab")
    environment = lab.model_copy(update={"edge": None, "ndb": lab.ndb.model_copy(update={"replicas": 1})})
    assert {*list_irreplaceable(environment)} == {"srv-nfs01", "srvdbm-sql01", "srvdbm01", "srvdbm02"}


@pytest.mark.parametrize(
    ("env", "rounds", "line"),
    [
        ("cached", [], UNTIL_BACK),
        ("cached", [("srv-nfs01", 105), ("srvk8s-worker01", 200)], f"{UNTIL_BACK} (105 s in the drill)"),
        ("lab", [("srvdbm-sql01", 38), ("srv-nfs01", 47)], f"{UNTIL_BACK} (47 s in the drill)"),
        (
            "cluster",
            [("srv-nfs01", 47), ("srv-nfs01 srvdbm01", 190, 0, "pve1"), ("srvdbm01 srvdbm02", 300)],
            f"{UNTIL_BACK} (47 s in the drill); "
            "without pve1, WordPress is down for 190 s, until Proxmox HA has restarted srv-nfs01",
        ),
        (None, [("node1", 0, 40), ("node2", 6)], "without node2, WordPress is down for 6.0 s"),
        (None, [("node1", 0, 40)], "without node1, some requests fail for 40 s"),
        (None, [("node1", 0)], ""),
    ],
)
def test_worst_single_loss_is_named(env, rounds, line, tmp_path):
    create_verdict(rounds=[create_round(*one) for one in rounds]).write(tmp_path / "verdict.json")
    scenario = SCENARIO.model_copy(update={"evidence": ("verdict.json", "log.txt")})
    assert describe_worst_loss(env and load(env), [scenario], tmp_path).split() == line.split()


def test_outage_that_only_the_repair_ended_has_no_length_of_its_own(tmp_path):
    lost = create_round("node2", 60)
    lost["loss"]["until_repaired"] = True
    create_verdict(rounds=[lost]).write(tmp_path / "verdict.json")
    line = describe_worst_loss(None, [SCENARIO.model_copy(update={"evidence": ("verdict.json",)})], tmp_path)
    assert " ".join(line.split()) == "without node2, WordPress is down until it is back (60 s in the drill)"


def test_only_the_line_of_a_certified_target_has_the_loss():
    stored = Record.read(Path(__file__).parents[1] / "samples/certificate-2")
    record, terminal = stored.model_copy(update={"worst_loss": UNTIL_BACK}), Mock()
    write_outcome(terminal, record)
    lines = [call.args[0] for call in terminal.write_line.call_args_list]
    assert lines[:2] == [f"Certified with limits: {UNTIL_BACK}", f"  {stored.summary}"]
    assert record.verdict_line == f"certified with limits: {UNTIL_BACK}; {stored.summary}"
    assert UNTIL_BACK not in record.model_copy(update={"outcome": Outcome.NOT_CERTIFIED}).verdict_line
