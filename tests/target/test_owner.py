"""An owner begins with `haproof init` and an existing site: it is certified, and its content stays as it was.

`make owner SITE=FOLDER` runs this test in a separate lab. FOLDER has a site as docs/import.md describes it, with a
static front page and the administrator `editor`. A target that an earlier run built is used again.
"""

import hashlib
import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from certificate.record import Record
from certificate.verdict import Outcome
from chaos.record.ledger import delete_leftovers
from clients.proxmox import select_tagged_vms
from common.verdict import Verdict
from environments.roles import Role
from lab import provider
from lab.paths import Paths
from provisioning.backup.content import CACHE
from provisioning.session import Session, open_session
from tests.support.live_lab import ROOT, wait_until_healthy
from tests.support.owner_file import (
    DEFAULT_STATE,
    NAME,
    add_planned_lines,
    list_init_arguments,
    read_values,
    write_mirror_file,
)

pytestmark = [pytest.mark.lab, pytest.mark.owner]
SITE = "HAPROOF_OWNER_SITE"
# The rows of a site's content. WordPress caches embedded pages as posts and metadata when a visitor opens them.
CONTENT = {
    "wp_posts": "post_type != 'oembed_cache'",
    "wp_postmeta": "meta_key NOT LIKE '%oembed%'",
    "wp_comments": "TRUE",
    "wp_commentmeta": "TRUE",
    "wp_terms": "TRUE",
    "wp_term_taxonomy": "TRUE",
    "wp_term_relationships": "TRUE",
}
# The mirror's own repositories have no components; Debian's has.
WRONG = """\
extends = ["{file}"]
name = "{name}"
ndb.packages = {{ url = "http://172.31.0.1/debian/trixie", suite = "trixie", components = ["mysql-cluster-9.7"] }}
wordpress.image = "wordpress:0.0"
edge.api_token = "file:{token}"
"""


def run(say, *arguments, cwd=ROOT):
    """Run a module as an owner does, show its output, and return the exit code and the output."""
    say(f"$ python -m {shlex.join(arguments)}")
    lines = []
    with subprocess.Popen(
        [sys.executable, "-m", *arguments],
        cwd=cwd,
        env=os.environ | {"PYTHONPATH": str(ROOT)},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as process:
        for line in process.stdout:
            say(line.rstrip())
            lines.append(line)
    return process.returncode, "".join(lines)


def run_init(say, folder):
    """The lab has no internet, so `init` writes its file and then misses the manifests, which the mirror will give."""
    code, output = run(say, "haproof", *list_init_arguments(), cwd=folder)
    errors = output.partition("the build cannot get all that it needs")[2].splitlines()[1:]
    assert (code, [line.split()[1] for line in errors]) == (1, ["kubernetes.cni.manifest:", "metallb.manifest:"])


def read_rows(session: Session) -> set[tuple[str, ...]]:
    """Return the names of the site's tables, and each row of its content."""
    database, schema = session.database, session.database.site.database
    rows = {("table", name) for (name,) in database.query(f"SHOW TABLES FROM `{schema}`")}
    for table, condition in CONTENT.items():
        rows |= {(table, *row) for row in database.query(f"SELECT * FROM `{schema}`.{table} WHERE {condition}")}
    return rows


def read_files(session: Session) -> dict[str, str]:
    """Return the digest of each file of the site by its path."""
    environment = session.environment
    find = (
        "find . -path ./.haproof-updates -prune -o -type f -exec sha256sum --zero {} +"  # new replicas register there
    )
    script = f"cd {shlex.quote(environment.nfs.export)} && {find}"
    lines = session.shell.check(environment.with_role(Role.NFS)[0], script, timeout_s=600).split("\0")[:-1]
    return {path: digest for digest, path in (line.split("  ./", 1) for line in lines)}


@pytest.fixture(scope="module")
def site():
    if not os.environ.get(SITE) or Paths.default().state == Path(DEFAULT_STATE):
        pytest.skip("needs a site and a lab of its own: make owner SITE=FOLDER")
    return Path(os.environ[SITE]).resolve()


@pytest.fixture(scope="module")
def file(site, say):
    """The owner's file. The runner's state is kept beside it: the default lab's target has the same addresses."""
    folder = Paths.default().state / NAME
    folder.mkdir(parents=True, exist_ok=True)
    file = folder / "my.toml"
    # `init` checks the addresses of real repositories. The lab's network has no route to them.
    provider.enter(kubernetes=read_values("supported")["hypervisor.provider_options.kubernetes"])
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_STATE_HOME", str(folder / "state"))
        if not (folder / f"{NAME}.toml").exists():
            run_init(say, folder)
        write_mirror_file(file)
        add_planned_lines(file)
        yield file


@pytest.fixture(scope="module")
def owners_target(file, site, say):
    """The target with the owner's site. An ordinary build refuses a target whose restore was interrupted."""
    session, options = open_session(str(file)), (f"--env={file}", "--yes")
    if (
        not select_tagged_vms(session.environment, session.hypervisor.vms())
        or run(say, "haproof", "build", *options)[0]
    ):
        assert run(say, "haproof", "restore", str(site), *options)[0] == 0
    session = open_session(str(file))
    wait_until_healthy(session, timeout_s=600)
    delete_leftovers(session)  # of an earlier run that was killed
    return session


def test_one_plan_names_all_wrong_remote_settings_and_creates_nothing(file, say):
    hypervisor = open_session(str(file)).hypervisor
    if hypervisor.vms():
        pytest.skip("an earlier run has built the target")
    wrong, token = file.with_name("wrong.toml"), file.with_name("revoked-token")
    token.write_text("a-token-that-cloudflare-does-not-know")
    wrong.write_text(WRONG.format(file=file.name, name=NAME, token=token))
    for command in ("plan", "build"):
        code, output = run(say, "haproof", command, f"--env={wrong}")
        keys = ("ndb.packages.components", "wordpress.image", "edge.api_token")
        assert (code, [key for key in keys if key not in output], hypervisor.vms()) == (1, [], {})


def test_site_is_brought_in_with_its_files_and_its_front_page(owners_target, site):
    paths = (path for path in (site / "wp-content").rglob("*") if path.is_file() and path != site / CACHE)
    brought = {str(path.relative_to(site)): hashlib.sha256(path.read_bytes()).hexdigest() for path in paths}
    assert brought.items() - read_files(owners_target).items() == set()
    options = f"`{owners_target.database.site.database}`.wp_options"
    front = owners_target.database.query(f"SELECT option_value FROM {options} WHERE option_name = 'show_on_front'")
    assert front == [("page",)]


def test_plan_leaves_only_the_unbuilt_promises_untested(owners_target, file, say):
    code, output = run(say, "pytest", f"--env={file}", "--chaos", NAME, "--plan")
    assert "can test 16 of 18 promises; not tested: M1, M2\n" in output
    assert code == 0


def test_target_is_certified_and_keeps_its_content(owners_target, file, say):
    rows, files = read_rows(owners_target), read_files(owners_target)
    code, output = run(say, "pytest", f"--env={file}", "--chaos", NAME)
    page = re.search(r"(\S+)/certificate\.html", output)
    assert page, "the run wrote no certificate"
    record = Record.read(ROOT / page[1])
    tested = (Verdict.PROVEN, Verdict.REFUTED)
    assert {
        "exit code": code,
        "certified": record.outcome in (Outcome.CERTIFIED, Outcome.LIMITED),
        "not tested": [row.promise.id for row in record.promises if row.verdict not in tested],
        "changed rows": sorted(rows ^ read_rows(owners_target)),
        "changed files": sorted(files.items() ^ read_files(owners_target).items()),
    } == {"exit code": 0, "certified": True, "not tested": ["M1", "M2"], "changed rows": [], "changed files": []}
    assert run(say, "certificate", "verify", page[1], "--env", NAME)[0] == 0
