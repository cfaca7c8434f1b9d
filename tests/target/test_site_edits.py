"""Edits of the lab's environment file while its site has 20 posts and 20 images: no edit loses any of them.

`make edits` runs all edits, `make test` a few short ones that its seed selects.
"""

import copy
import hashlib
import random
import secrets
import subprocess
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

import pytest
import requests
from rich.console import Console

from clients.proxmox import select_tagged_vms
from clients.public import PublicHost
from clients.wordpress import Media, Post, WordPressClient, png
from environments.load import parse_environment
from environments.model import Environment
from environments.roles import Role
from provisioning.action import BuildFailed
from provisioning.actions.site import create_private_route
from provisioning.backup.rebuild import open_repository
from provisioning.backup.restore import list_backups
from provisioning.bringup import create_actions
from provisioning.build import run_actions
from provisioning.consent import accept
from provisioning.report import ProgressPrinter
from provisioning.session import Session
from provisioning.target.identity import identify_target
from tests.provisioning.test_edits import EDITS, FILE, RAW, Raw, setting
from tests.support.live_lab import build_target

pytestmark = pytest.mark.lab
COUNT = 20
# `make test` has three minutes for these tests.
SELECTED_COUNT = 3
OTHER_PASSWORD = "HAPROOF_OTHER_PASSWORD"


@dataclass(frozen=True)
class Edit:
    """An edit by its name in `EDITS`, and its expected result.

    `error`: part of the error message, if the build rejects the edit. `outages`: outages that the plan announces.
    `harmless`: the edit changes nothing on the target.
    """

    name: str
    error: str = ""
    outages: tuple[str, ...] = ()
    harmless: bool = False

    @property
    def short(self) -> bool:
        """Whether `make test` may run the edit."""
        return self.harmless or bool(self.error)


EXPECTED = (
    Edit("data nodes in the other order", harmless=True),
    Edit("keys of addresses in the other order", harmless=True),
    Edit("machines in the other order", harmless=True),
    Edit("another schema", "the site is in the schema wordpress"),
    Edit("another export", "the site's files are in"),
    Edit("another size of the redo log", "redo log"),
    Edit("a new control plane as endpoint", "reaches the API by the name"),
    Edit("data nodes exchange addresses", "VM 211 has"),
    Edit("another title"),
    Edit("another password of the database"),
    Edit("another virtual address"),
    Edit("another public host beside the former"),
    Edit("a second management node", outages=("no database",)),
    Edit("one more worker"),
    Edit("one worker less"),
)
PASSWORD = {"another password of the database": setting("wordpress.database_password", f"env:{OTHER_PASSWORD}")}


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Leave edits that the seed does not select to `make edits`."""
    if "edit" in metafunc.fixturenames:
        seed = metafunc.config.getoption("--seed", default=None) or 0
        selected = random.Random(seed).sample([edit for edit in EXPECTED if edit.short], SELECTED_COUNT)
        marks = {edit: () if edit in selected else (pytest.mark.edits,) for edit in EXPECTED}
        metafunc.parametrize("edit", [pytest.param(edit, marks=marks[edit], id=edit.name) for edit in EXPECTED])


@dataclass
class Content:
    """Published content; `uploads` has the digest of each file."""

    site: WordPressClient
    posts: list[Post] = field(default_factory=list)
    uploads: dict[Media, str] = field(default_factory=dict)

    def list_missing(self, vip: str) -> list[str]:
        """Return the posts and files that `vip` does not serve as published, with the HTTP status."""
        missing = []
        site = WordPressClient(f"http://{vip}", "")
        for post in self.posts:
            response = site.request("GET", f"/?p={post.id}")
            if response.status_code != requests.codes.ok or post.title not in response.text:
                missing.append(f"{post.title}: {response.status_code}")
        for file, digest in self.uploads.items():
            response = site.request("GET", file.path)
            if hashlib.sha256(response.content).hexdigest() != digest:
                missing.append(f"{file.path}: {response.status_code}")
        return missing


def log_in_as_editor(environment: Environment) -> WordPressClient:
    """Return a client that is logged in as the administrator."""
    route = create_private_route(Session(*identify_target(environment)).shell)
    site = WordPressClient(f"http://{environment.wordpress.vip}", route=route)
    site.log_in(environment.wordpress.admin_user, environment.wordpress.admin_password.reveal())
    return site


def publish_content(environment: Environment) -> Content:
    content = Content(log_in_as_editor(environment))
    for number in range(COUNT):
        content.posts.append(content.site.publish(f"Edited {secrets.token_hex(4)}", f"Post {number}"))
        image = png(secrets.token_bytes(3))
        content.uploads[content.site.upload(f"edited-{number}.png", image)] = hashlib.sha256(image).hexdigest()
    return content


@pytest.fixture(scope="module")
def content(lab_target: Session) -> Iterator[Content]:
    """Posts and images; deleted after the tests."""
    published = publish_content(lab_target.environment)
    yield published
    site = log_in_as_editor(lab_target.environment)
    for post in published.posts:
        site.delete("posts", post.id)
    for file in published.uploads:
        site.delete("media", file.id)


def open_edited_session(change: Callable[[Raw], None]) -> Session:
    """Return a session of the same target with a changed environment file."""
    raw = copy.deepcopy(RAW)
    change(raw)
    return Session(*identify_target(parse_environment(raw, FILE)))


@pytest.fixture
def target(lab_target: Session, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Session]:
    """The lab's target; afterwards a build restores its settings, and machines that the edit added are deleted."""
    monkeypatch.setenv(OTHER_PASSWORD, secrets.token_hex(16))
    is_unchanged = "edit" in request.fixturenames and request.getfixturevalue("edit").short
    yield lab_target
    if is_unchanged:
        return
    build_target(lab_target)
    hypervisor, environment = lab_target.hypervisor, lab_target.environment
    declared = {machine.vmid for machine in environment.machines}
    for vm in select_tagged_vms(environment, hypervisor.vms()).values():
        if not vm.template and vm.vmid not in declared:
            hypervisor.task("delete", f"qemu/{vm.vmid}")


def find_page_error(host: PublicHost) -> str:
    """Return why the public host serves no front page; empty if it does."""
    try:
        status = host.get("/").status
    except OSError as error:
        return str(error)
    return "" if status == requests.codes.ok else str(status)


def build_during_requests(session: Session, public_host: PublicHost) -> tuple[int, list[str]]:
    """Build during constant requests to the public host; returns the number of changes and the errors.

    An error counts if the next request fails as well.
    """
    errors: list[str] = []
    with session.locked("a test of edits"), ThreadPoolExecutor(1) as pool:
        build = pool.submit(session.build, ProgressPrinter(Console(stderr=True)), ask=accept)
        while not build.done():
            if (error := find_page_error(public_host)) and find_page_error(public_host):
                errors.append(error)
        return build.result().changed, errors


def create_plan(session: Session) -> str:
    changes: Mapping[str, tuple[str, ...]] = session.build(
        ProgressPrinter(Console(stderr=True), plan=True), plan=True
    ).changes
    return "\n".join(line for lines in changes.values() for line in lines)


def test_edit_keeps_published_content(target: Session, content: Content, edit: Edit) -> None:
    session = open_edited_session(PASSWORD.get(edit.name) or EDITS[edit.name])
    public_host = PublicHost.of(target.environment.public_side)
    if edit.error:
        with pytest.raises(BuildFailed) as raised:
            build_during_requests(session, public_host)
        assert edit.error in str(raised.value)
        assert content.list_missing(str(target.environment.wordpress.vip)) == []
        return
    planned_changes = create_plan(session) if edit.outages else ""
    assert [outage for outage in edit.outages if outage not in planned_changes] == []
    change_count, errors = build_during_requests(session, public_host)
    assert bool(change_count) is not edit.harmless
    assert edit.outages or not errors, f"{len(errors)} requests failed, and the plan announced no outage: {errors[0]}"
    assert content.list_missing(str(session.environment.wordpress.vip)) == []
    assert edit.harmless or create_plan(session) == "", "a second build would change the target"


@pytest.mark.edits
def test_backups_move_to_another_machine_over_ssh(target: Session, tmp_path: Path) -> None:
    """The other machine is a worker."""
    environment, shell = target.environment, target.shell
    backup_server = environment.with_role(Role.WORKER)[0]
    key = tmp_path / "key"
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(key)], check=True)
    folder = f"~{environment.ssh.user}/.ssh"
    shell.check(backup_server, f"cat >> {folder}/authorized_keys", stdin=key.with_suffix(".pub").read_text())
    host_key = shell.check(backup_server, "cut -d ' ' -f 1,2 /etc/ssh/ssh_host_ed25519_key.pub").strip()
    repository = f"sftp:{environment.ssh.user}@{environment.address(backup_server)}:backups-{secrets.token_hex(4)}"
    settings = {**RAW["backup"], "repository": repository, "private_key": f"file:{key}", "host_key": host_key}
    session = open_edited_session(setting("backup", settings))
    with session.locked("a test of edits"):
        session.build(ProgressPrinter(Console(stderr=True)), ask=accept)
    assert session.environment.backup
    with open_repository(session.environment.backup) as run_script:
        backups = list_backups(run_script, session.environment.backup, "restic")
    assert [backup.identity for backup in backups] == [environment.identity], "expected the first backup only"


@pytest.mark.edits
def test_other_edit_after_interrupted_build_keeps_content(target: Session, content: Content) -> None:
    """The first build stops after the machines got new units, and before the database restarts."""
    first_session = open_edited_session(EDITS["a second management node"])
    actions = create_actions(first_session.environment, first_session.state)
    names = [action.name for action in actions]
    with first_session.locked("a test of edits"):
        run_actions(actions[: names.index("machines prepared") + 1], ProgressPrinter(Console(stderr=True)))
    build_during_requests(
        open_edited_session(EDITS["data nodes in the other order"]), PublicHost.of(target.environment.public_side)
    )
    assert content.list_missing(str(target.environment.wordpress.vip)) == []
