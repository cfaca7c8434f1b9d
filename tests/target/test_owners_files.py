"""The installed package uses an owner's files on the lab's target: a feature file, a locustfile and three lines.

`make own-files` runs these tests. Each begins in an empty folder.
"""

import json
import os
import secrets
import shlex
import subprocess

import pytest
import requests

from certificate.record import Record
from certificate.verdict import Outcome
from common.verdict import Verdict
from environments.roles import Role
from provisioning.session import open_session
from results.drill_verdict import DrillVerdict
from tests.support.lab_plugins import LabSite
from tests.support.live_lab import wait_until_healthy
from tests.support.wheel import install_wheel

pytestmark = [pytest.mark.lab, pytest.mark.owner]
FEATURE = """\
Feature: What our site must survive

  Scenario: A data node fails
    When the power of "srvdbm01" is cut for 30 seconds
    Then visitors are without pages for at most 10 seconds
    And no acknowledged write is lost

  Scenario: The SQL node fails
    When the power of "srvdbm-sql01" is cut for 15 seconds
    Then visitors are without pages for at most 5 seconds
"""
LOCUSTFILE = """\
from locust import HttpUser, task


class Reader(HttpUser):
    @task
    def search(self):
        self.client.get("/?s=shoes", name="search for shoes")
"""
THREE_LINES = 'name = "mine"\nkubeconfig = "{kubeconfig}"\nsite.url = "{url}"\n'
FOR_DRILLS = """\
site.user = "{user}"
site.password = "file:{folder}/password"

[hypervisor]
provider = "lab"
api_url = "{hypervisor.api_url}"
ca = "{hypervisor.ca}"
token_id = "{hypervisor.token_id}"
token = "file:{folder}/token"
tag = "{tag}"

[chaos]
allowed = true
probes_per_second = 10
"""
# Kubernetes counts a node's silence from its last heartbeat, and looks at it only now and then.
HEARTBEAT_S, CONTROLLER_INTERVAL_S = 10, 5


@pytest.fixture(scope="module")
def installed(tmp_path_factory, say):
    """A function that runs the installed command in a folder, and returns its exit code and its output as one line."""
    program = install_wheel(tmp_path_factory.mktemp("installed")) / "bin/haproof"
    variables = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"} | {"COLUMNS": "80"}

    def run(folder, arguments):
        say(f"$ haproof {arguments}")
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        words = []
        with subprocess.Popen([program, *shlex.split(arguments)], cwd=folder, env=variables, text=True, **streams) as p:
            for line in p.stdout:
                say(line.rstrip())
                words += line.split()
        return p.returncode, " ".join(words)

    return run


@pytest.fixture(scope="module")
def built(installed, tmp_path_factory):
    assert installed(tmp_path_factory.mktemp("build"), "build --yes")[0] == 0
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("HAPROOF_LAB_SHARE", "1")  # the installed package has started the lab
        yield open_session("lab")


@pytest.fixture
def haproof(installed, built, tmp_path):
    wait_until_healthy(built)
    (tmp_path / "my.toml").write_text('extends = ["lab"]\nname = "lab"\n')
    return lambda arguments: installed(tmp_path, arguments)


@pytest.fixture
def three_lines(built, tmp_path):
    """The file of the lab's target as a site that haproof did not build."""
    assert built.cluster.kubeconfig  # reading it writes the file
    file = tmp_path / "mine.toml"
    file.write_text(THREE_LINES.format(kubeconfig=built.state.kubeconfig, url=LabSite(built).vip_url))
    return file


@pytest.fixture
def author(built, tmp_path):
    """The name of a new author, whose password is in a file."""
    administrator, name, password = LabSite(built).log_in(requests.Session()), "drills", secrets.token_hex(16)
    (tmp_path / "password").write_text(password)
    fields = {"username": name, "email": f"{name}@example.org", "password": password, "roles": ["author"]}
    number = administrator._rest("POST", "users", json=fields)["id"]
    yield name
    administrator._rest("DELETE", f"users/{number}", params={"force": "true", "reassign": "false"})


def read_certificate(folder):
    (page,) = folder.glob("out/*/2*/certificate.html")
    return Record.read(page.parent)


def read_drill(folder, name):
    (file,) = folder.glob(f"out/*/*-{name}/verdict.json")
    return json.loads(file.read_text())


def test_feature_file_runs_and_a_limit_that_is_too_strict_fails(haproof, tmp_path):
    (tmp_path / "ours.feature").write_text(FEATURE)
    code, _ = haproof("certify --env my.toml --chaos lab -m own_drill -q")
    record = read_certificate(tmp_path)
    kept, too_strict = record.own_drills
    assert (kept.name, kept.verdict) == ("Own drill: A data node fails", Verdict.PROVEN)
    assert (too_strict.name, too_strict.verdict) == ("Own drill: The SQL node fails", Verdict.REFUTED)
    assert "5 s" in too_strict.reason.replace("\N{NO-BREAK SPACE}", " ")
    assert (code, record.outcome) == (1, Outcome.NOT_CERTIFIED)


def test_locustfile_runs(haproof, tmp_path):
    (tmp_path / "ours.py").write_text(LOCUSTFILE)
    assert haproof("load run --env my.toml --locustfile ours.py --rate 3 --duration 10")[0] == 0
    (report,) = tmp_path.glob("out/lab/load-*/report.html")
    assert "search for shoes" in report.read_text()


def test_three_lines_give_the_machines_and_the_workload(haproof, built, three_lines, tmp_path):
    code, output = haproof(f"check --env {three_lines.name} -q")
    record = read_certificate(tmp_path)
    nodes = built.environment.with_role(Role.CONTROL_PLANE, Role.WORKER)
    assert (code, record.outcome) == (0, Outcome.CHECKED)
    assert [(one.name, one.role) for one in record.machines] == [(node.name, node.role) for node in nodes]
    assert "workload default/deployment/wordpress: 3 Pods on" in output
    assert "of 6 promises" in record.summary
    assert "that haproof builds: P4, P6, P8, P9, P10, P11, P13, P14, M1, M2, M3, M4, M5" in record.summary


def test_lost_worker_gives_the_same_result_as_with_the_full_file(haproof, built, three_lines, author, tmp_path):
    environment = built.environment
    (tmp_path / "token").write_text(environment.hypervisor.token.reveal())
    more = FOR_DRILLS.format(user=author, folder=tmp_path, hypervisor=environment.hypervisor, tag=environment.tag)
    three_lines.write_text(three_lines.read_text() + more)

    assert haproof("chaos run worker-power --env my.toml --chaos lab")[0] == 0
    full = DrillVerdict(**read_drill(tmp_path, "worker-power")).visitors
    (worker,) = full.machines
    wait_until_healthy(built)
    assert haproof(f"chaos run machine-{worker} --env {three_lines.name} --chaos mine")[0] == 0
    result = read_drill(tmp_path, f"machine-{worker}")
    short = DrillVerdict(**result).visitors

    assert short.public.kind == full.inside.kind == "partial"
    assert short.public.length_s == pytest.approx(full.inside.length_s, abs=HEARTBEAT_S + CONTROLLER_INTERVAL_S)
    assert {kind: one["lost"] for kind, one in result["writes"].items()} == {"post": [], "upload": []}
