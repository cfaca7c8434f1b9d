"""drift-detection.md lists everything that the build declares, and its mutations and scenarios exist."""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, fields
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from certificate.features import list_scenarios
from clients import cloudflare as account
from clients.local_state import State
from environments.load import find_environment, load_environment
from environments.model import Environment
from provisioning import bringup
from provisioning.actions.addons import pool_documents
from provisioning.actions.kubeadm import JoinSecrets, cluster_documents, init_document, join_document
from provisioning.actions.machines import desired_config
from provisioning.actions.site import create_manifests, create_secret
from provisioning.actions.site_files import create_config_map
from steps.drift import PARTS
from tests.sabotage.catalogue import ALL_MUTATIONS
from tests.sabotage.features import FEATURES, SCENARIOS

PAGE = (Path(__file__).parent / "drift-detection.md").read_text()
MUTATIONS = {mutation.name: mutation for mutation in ALL_MUTATIONS}
NO_MUTATION = "-"
COMMON_FIELDS = {"apiVersion", "kind", "metadata"}  # every Kubernetes object has them; the page does not list them


@dataclass(frozen=True)
class Row:
    """A row of a table of the page, with the headings above it."""

    headings: str
    cells: tuple[str, ...]

    @property
    def names(self) -> set[str]:
        """The names in backticks in the first cell."""
        return set(re.findall(r"`([^`]+)`", self.cells[0]))


def parse_rows(page: str) -> Iterator[Row]:
    """Yield every row of the page's tables, without their header rows."""
    chapter = section = ""
    lines = page.splitlines()
    for line, following in zip(lines, [*lines[1:], ""], strict=True):
        if heading := re.match(r"(##+) (.*)", line):
            chapter, section = (heading[2], "") if heading[1] == "##" else (chapter, heading[2])
        elif line.startswith("| ") and not following.startswith("|--"):
            yield Row(f"{chapter} / {section}", tuple(cell.strip() for cell in line.strip("|").split(" | ")))


ROWS = tuple(parse_rows(PAGE))


def list_documented_names(heading: str) -> set[str]:
    """Return the names in backticks in the first column of the tables below a heading."""
    names = {name for row in ROWS if heading in row.headings for name in row.names}
    assert names, f"drift-detection.md has no table below {heading}"
    return names


def find_unlisted_fields(document: Mapping[str, Any], listed: set[str]) -> list[str]:
    """Return the paths of values in a document that contain no name of `listed`."""

    def visit(value: Any, path: tuple[str, ...]) -> Iterator[str]:
        if {*path, ".".join(path[-2:])} & listed:
            return
        if isinstance(value, dict) and value:
            for key, inner in value.items():
                yield from visit(inner, (*path, str(key)))
        elif isinstance(value, list) and value and isinstance(value[0], dict):
            for inner in value:
                yield from visit(inner, path)
        else:
            yield ".".join(path)

    return sorted({*visit({key: value for key, value in document.items() if key not in COMMON_FIELDS}, ())})


@pytest.fixture
def environment() -> Environment:
    environment = load_environment(find_environment("lab"))
    password = mock.Mock(reveal=lambda: "password")
    site = environment.wordpress.model_copy(update={"database_password": password})
    return environment.model_copy(update={"wordpress": site, "mail": None})


def test_every_field_of_every_kubernetes_object_is_listed(environment: Environment) -> None:
    control_plane, secrets = environment.cluster_machines[1], JoinSecrets("token", "sha256:0", "key")
    documents = [
        create_secret(environment),
        create_config_map("default"),
        *create_manifests(environment, "1"),
        *pool_documents(environment),
        *cluster_documents(environment, "v1.30.4"),
        init_document(environment, control_plane, "key"),
        join_document(environment, control_plane, secrets),
    ]
    unlisted = {
        document["kind"]: find_unlisted_fields(document, list_documented_names(f"`{document['kind']}`"))
        for document in documents
    }
    assert {kind: paths for kind, paths in unlisted.items() if paths} == {}


def test_unlisted_fields_are_found() -> None:
    document = {"kind": "Service", "spec": {"ports": [{"port": 80}], "type": "LoadBalancer", "selector": {"a": "b"}}}
    assert find_unlisted_fields(document, {"type"}) == ["spec.ports.port", "spec.selector.a"]
    assert find_unlisted_fields(document, {"type", "selector", "ports.port"}) == []


def test_every_setting_of_a_virtual_machine_is_listed(environment: Environment) -> None:
    settings = {key.rstrip("0123456789") for key in desired_config(environment, environment.machines[-1], "key")}
    assert settings - list_documented_names("Machines on the hypervisor") == set()


def test_every_cloudflare_object_is_listed() -> None:
    listed = list_documented_names("Cloudflare")
    for kind in (account.Tunnel, account.Record, account.Policy, account.Application, account.ServiceToken):
        assert kind.__name__ in listed
        if kind is not account.Tunnel:  # the page has rows for its rules instead
            assert {field.name for field in fields(kind)} - {"id", "name"} - listed == set(), kind.__name__


def test_every_database_parameter_is_listed() -> None:
    template = (Path(bringup.__file__).parent / "nodes/templates/ndb-config.ini.j2").read_text()
    parameters = set(re.findall(r"^(\w+)=", template, re.MULTILINE))
    assert {"NoOfReplicas", "HeartbeatIntervalDbDb"} <= parameters
    assert parameters - list_documented_names("The database") == set()


def test_every_action_is_listed_with_the_scenario_that_checks_it(
    environment: Environment, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(bringup, "ProxmoxClient", mock.Mock(return_value=mock.Mock(vms=dict)))
    on_hosts = environment.model_copy(update={"hypervisor": load_environment(find_environment("cluster")).hypervisor})
    actions = [action.name for action in bringup.create_actions(on_hosts, State(tmp_path))]
    scenario_by_action = {
        name: row.cells[1] for row in ROWS if "Actions of the build" in row.headings for name in row.names
    }
    assert list(scenario_by_action) == actions
    scenario_by_step = {step.name: scenario.name for scenario in list_scenarios(FEATURES) for step in scenario.steps}
    for part, actions_of_part in PARTS.items():
        scenario = scenario_by_step[f"a build would change nothing about the {part}"]
        assert {action: scenario_by_action[action] for action in actions_of_part} == dict.fromkeys(
            actions_of_part, scenario
        )
    without_scenario = {
        "template",
        "hypervisor checked",
        "earlier commands ended",
        "package keys checked",
        "file compared with the target",
        "file compared with the disks",
        "name servers applied",
        "site backed up",
        "removed SQL nodes backed up",
        "site begun",
        "site finished",
        "target recorded",
    }
    assert {action for action, scenario in scenario_by_action.items() if scenario not in SCENARIOS} == without_scenario


def test_every_listed_mutation_is_detected_by_its_scenario() -> None:
    for row in ROWS:
        if len(row.cells) == 2:
            continue
        mutation, scenario = row.cells[1].strip("`"), row.cells[2]
        if mutation == NO_MUTATION:
            assert scenario, row
            continue
        assert mutation in MUTATIONS, row
        assert scenario in MUTATIONS[mutation].scenarios, row
