"""The lab's site moves to the NAS and back, is restored there, and is removed. In this order.

`make long SUITE=nas-move` runs these tests. Each move is killed after each of its steps.
"""

import hashlib
import os
import secrets
import signal
import subprocess
import sys

import pytest

from clients.wordpress import png
from common.poll import poll
from environments.roles import Role
from provisioning.actions.site import read_place
from provisioning.nas.jobs import on_files
from provisioning.session import open_session
from tests.support import killed_move
from tests.support.lab_nas import describe_other_files, describe_tree, find_pool, find_site, list_folders
from tests.support.live_lab import ROOT, run_haproof, run_module, wait_until_healthy
from tests.target.test_rebuild import back_up, delete_target
from tests.target.test_site_edits import log_in_as_editor, publish_content

pytestmark = [pytest.mark.lab, pytest.mark.nas]
FILE = """extends = ["lab"]
[hypervisor]
provider_options = {{ nas = "{variant}" }}
[nfs]
server = "172.31.0.5"
path = "/mnt/tank/{export}"
"""
# What replicas write by themselves is in hidden files of haproof.
LIST_FILES = (
    "find . -name '.haproof*' -prune -o -printf '%p %y %m %n %l\\n' | sed 's/ d \\([0-9]*\\) [0-9]* $/ d \\1/' | sort; "
    "find . -name '.haproof*' -prune -o -type f -exec sha256sum {} + | sort"
)
ODD_FILES = r"""
mkdir -p 'odd/empty folder' && cd odd
echo 1 > 'Ünï cödé.txt'; echo 2 > "$(printf 'new\nline')"; echo 3 > ./-rf; echo 4 > Case; echo 5 > case
echo secret > of-root; chmod 600 of-root; ln -f case hard; ln -sfn ../index.php link; ln -sfn nowhere dangling
echo aaaa > rewritten; echo 6 > deleted
"""
# The same size and time as in the first copy.
CHANGE_QUIETLY = "cd odd; cp -p rewritten time; echo bbbb > rewritten; touch -r time rewritten; rm time deleted"


def write_file(folder, variant="root-squash", export="web"):
    file = folder / f"{variant}-{export}.toml"
    file.write_text(FILE.format(variant=variant, export=export))
    return str(file)


def run_on_files(session, script):
    environment = session.environment
    job = on_files(f"cd {environment.nfs.export} && {{ {script}\n}}")
    return session.shell.check(environment.with_role(Role.NFS)[0], job)


def build(env, *options):
    done = run_haproof("build", "--env", env, *options)
    return done.returncode, done.stdout + done.stderr


def assert_builds(env):
    code, output = build(env, "--yes")
    assert code == 0, output
    plan = run_haproof("plan", "--env", env)
    assert plan.returncode == 0, plan.stdout + plan.stderr


def kill_move(env, step):
    command = [sys.executable, "-m", killed_move.__name__, env, str(killed_move.STEPS.index(step))]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=600, check=False)
    assert done.returncode == -signal.SIGKILL, f"{step}: {done.stderr[-3000:]}"


def upload(content):
    data = png(secrets.token_bytes(3)) + secrets.token_bytes(100)
    content.uploads[content.site.upload(f"move-{secrets.token_hex(4)}.png", data)] = hashlib.sha256(data).hexdigest()


def move(env, steps, content, say):
    """Kill the move after each step. The site changes for as long as it runs."""
    session = open_session(env)
    stop = steps.index(("provisioning.nas.volume.scale", ", 0)"))
    run_on_files(session, ODD_FILES)
    for step in steps[:stop]:
        kill_move(env, step)
        upload(content)
    run_on_files(session, CHANGE_QUIETLY)
    before = run_on_files(session, LIST_FILES)
    for step in steps[stop:]:
        kill_move(env, step)
    say(f"the move was killed after {len(steps)} steps")
    assert_builds(env)
    assert run_on_files(session, LIST_FILES).splitlines() == before.splitlines()
    assert content.list_missing(str(session.environment.wordpress.vip)) == []
    upload(content)


@pytest.fixture(scope="module")
def env(lab_target, tmp_path_factory):
    return write_file(tmp_path_factory.mktemp("nas"))


@pytest.fixture(scope="module")
def content(lab_target):
    content = publish_content(lab_target.environment)
    back_up(lab_target)
    return content


@pytest.fixture(scope="module")
def other_files(env):
    open_session(env)
    files = describe_other_files()
    assert "web/blog/wp-config.php" in files
    return files


@pytest.fixture(autouse=True)
def other_files_are_unchanged(other_files):
    yield
    assert describe_other_files() == other_files


def test_move_needs_consent_and_a_fit_export(env, content, tmp_path):
    folders = list_folders()
    code, output = build(env)
    assert (code != 0, "--yes" in output) == (True, True), output
    code, output = build(write_file(tmp_path, export="photos"), "--yes")
    assert (code, "refuses the mount" in output, "Synology:" in output) == (1, True, True), output
    assert list_folders() == folders
    assert content.list_missing(str(open_session("lab").environment.wordpress.vip)) == []


def test_full_nas_is_not_filled(env, content):
    filler, space = find_pool() / "filler", os.statvfs(find_pool())
    subprocess.run(["fallocate", "--length", str(space.f_bavail * space.f_frsize - 2**29), filler], check=True)
    try:
        code, output = build(env, "--yes")
    finally:
        filler.unlink()
    assert (code, "MiB free; the files and a reserve need" in output) == (1, True), output


def test_undone_edit_starts_the_stopped_site_where_it_was(env, content):
    kill_move(env, ("provisioning.nas.volume.call_if_there", "'wp-pvc'"))
    assert_builds("lab")
    session = open_session("lab")
    assert not read_place(session.cluster).is_on_nas
    assert content.list_missing(str(session.environment.wordpress.vip)) == []


def test_site_moves_to_the_nas(env, content, say):
    move(env, killed_move.TO_NAS, content, say)
    session = open_session(env)
    assert (find_site(session) / "wp-config.php").stat().st_uid == 33
    assert run_module("haproof", "check", "--env", env) == 0


def test_backup_that_lacks_a_file_fails(env):
    session = open_session(env)
    file = find_site(session) / "of-the-nas-owner"
    file.touch(0o600)
    file.write_text("only for root")
    try:
        with pytest.raises(Exception, match="a command failed"):
            back_up(session)
        check = run_haproof("check", "--env", env, "-k", "last_backup")
        assert (check.returncode, file.name in check.stdout + check.stderr) == (1, True), check.stdout + check.stderr
    finally:
        file.unlink()
    back_up(session)


def test_status_names_the_nas_and_the_site_goes_on_after_it(env, content):
    assert run_module("lab", "nas", "off") == 0
    try:
        status = run_haproof("status", "--env", env)
    finally:
        assert run_module("lab", "nas", "on") == 0
    assert "the NAS at 172.31.0.5 does not respond" in " ".join(status.stdout.split()), status.stdout
    wait_until_healthy(open_session(env))
    upload(content)


def test_site_moves_back(env, content, say):
    folder = find_site(open_session(env))
    move("lab", killed_move.BACK, content, say)
    assert not read_place(open_session("lab").cluster).is_on_nas
    assert (folder / "wp-config.php").exists()


def test_restore_and_removal_leave_every_folder(content, tmp_path):
    """On a NAS that maps all users to one."""
    old = open_session("lab")
    backup, files = back_up(old), run_on_files(old, LIST_FILES)
    delete_target(old)
    env = write_file(tmp_path, "map-all")
    folders = {name: describe_tree(find_pool() / "web" / name) for name in list_folders()}
    assert run_module("haproof", "restore", backup, "--env", env) == 0
    session = open_session(env)
    assert run_on_files(session, LIST_FILES).splitlines() == files.splitlines()
    assert content.list_missing(str(session.environment.wordpress.vip)) == []
    content.site = poll("a login", lambda: log_in_as_editor(session.environment), timeout_s=60)
    upload(content)
    site = find_site(session)
    assert site.parent.name not in folders
    uploads = describe_tree(site / "wp-content/uploads")

    removal = run_haproof("remove", "--env", env, "--confirm", "lab")
    assert (removal.returncode, site.parent.name in removal.stderr) == (0, True), removal.stderr
    assert describe_tree(site / "wp-content/uploads") == uploads
    assert {name: describe_tree(find_pool() / "web" / name) for name in folders} == folders
