"""The file of `haproof init` is built at the first attempt, with its series of WordPress, and then patched.

Runner and machines share the lab's resolver, which remembers missing names. The tests depend on their order, and need
an empty lab of their own: `make long SUITE=new-site`.
"""

import socket
import sys
from contextlib import ExitStack
from dataclasses import replace
from json import dumps
from pathlib import Path

import pytest

from certificate.versions import list_components
from clients.public import PublicHost
from common.poll import poll
from lab import provider, wordpress_org
from lab.mirror import content, store
from lab.mirror.recipes import kubernetes_1_36, new_wordpress
from lab.mirror.recipes.images import registry_config
from lab.paths import Paths
from provisioning.report import WOULD_CHANGE
from provisioning.session import open_session
from provisioning.target.releases import find_following, read_containerd
from tests.support.current_wordpress import SERIES
from tests.support.live_site import run_process
from tests.support.owner_file import DEFAULT_STATE, NAME, read_values, write_mirror_file
from tests.target.test_owner import run, run_init
from tests.target.test_site_edits import build_during_requests, create_plan, publish_content

pytestmark = [pytest.mark.lab, pytest.mark.owner]
REGISTRY_PORT, PACKAGES_PORT = 5001, 8001
# The mirror has one containerd. This is the same program, in a package of the next minor version.
LATER = find_following(".".join(kubernetes_1_36.VERSIONS["containerd"].split(".")[:2]))
LATER_PACKAGES = replace(
    kubernetes_1_36.CONTAINERD_PACKAGES,
    name="later-containerd",
    packages=(replace(kubernetes_1_36.CONTAINERD_PACKAGE, version=f"{LATER}.0-1"),),
)


def build_beside_mirror(*recipes):
    """Return the folder of the last recipe. The mirror's own last one only links its parts."""
    parts = content.recipes(kubernetes=kubernetes_1_36.MINOR)[:-1]
    return content.build_all(store.builds(Paths.default()), [*parts, *recipes], print)


def edit(file, **values):
    """Set keys, with `__` for the dots; None removes one."""
    values = {key.replace("__", "."): value for key, value in values.items()}
    kept = [line for line in file.read_text().splitlines() if line.partition(" = ")[0] not in values]
    added = [f"{key} = {dumps(value)}" for key, value in values.items() if value is not None]
    file.write_text("\n".join((*kept, *added, "")))


def listens(port):
    with socket.socket() as attempt:
        return attempt.connect_ex((content.ADDRESS, port)) == 0


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """For the owner's files, in the lab's network. The later WordPress and containerd are served beside its mirror."""
    if Paths.default().state == Path(DEFAULT_STATE):
        pytest.skip("needs a lab of its own: make long SUITE=new-site")
    folder, recipe = tmp_path_factory.mktemp(NAME), new_wordpress.create_images(SERIES)
    images, packages = build_beside_mirror(recipe.needs[-1], recipe), build_beside_mirror(LATER_PACKAGES)
    provider.enter(kubernetes=kubernetes_1_36.MINOR)
    shared = socket.gethostbyname(wordpress_org.HOSTS[0]) == wordpress_org.ADDRESS
    assert shared, "this computer does not ask the servers of /etc/resolv.conf, so it cannot share the lab's resolver"
    config = folder / "registry.json"
    config.write_text(dumps(registry_config(images / "registry", f"{content.ADDRESS}:{REGISTRY_PORT}", read_only=True)))
    commands = {
        REGISTRY_PORT: ["docker-registry", "serve", config],
        PACKAGES_PORT: [sys.executable, "-m", "http.server", "-b", content.ADDRESS, "-d", packages, str(PACKAGES_PORT)],
    }
    with ExitStack() as servers, pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_STATE_HOME", str(folder / "state"))
        for port, command in commands.items():
            servers.enter_context(run_process(command, folder / f"{port}.log"))
            poll(f"port {port}", lambda port=port: listens(port), timeout_s=60)
        yield folder


@pytest.fixture(scope="module")
def file(folder, say):
    run_init(say, folder)
    file = folder / "my.toml"
    write_mirror_file(file)
    edit(file, edge__resolve=None, edge__proxy=None)
    edit(file, kubernetes__registry_mirror=f"{content.URL}:{REGISTRY_PORT}", wordpress__image=f"wordpress:{SERIES}")
    return file


def test_first_build_succeeds_although_the_owner_has_asked_for_plan_and_status(file, say):
    assert not open_session(str(file)).hypervisor.vms(), "the lab is not empty"
    assert run(say, "haproof", "plan", f"--env={file}")[0] == WOULD_CHANGE
    assert run(say, "haproof", "status", f"--env={file}")[0] != 0
    assert run(say, "haproof", "build", f"--env={file}")[0] == 0
    assert create_plan(open_session(str(file))) == ""


def test_site_has_the_series_that_init_names_and_keeps_posts_and_files(file):
    session = open_session(str(file))
    site = session.environment.wordpress
    assert f"{list_components(session)['WordPress']()}.".startswith(f"{SERIES}.")
    engines = f"SELECT DISTINCT LOWER(engine) FROM information_schema.tables WHERE table_schema = '{site.database}'"
    assert session.database.query(engines) == [("ndbcluster",)]
    assert publish_content(session.environment).list_missing(str(site.vip)) == []


def build_without_outage(file):
    session = open_session(str(file))
    changes, errors = build_during_requests(session, PublicHost.of(session.environment.public_side))
    assert (changes > 0, errors, create_plan(session)) == (True, [], "")
    return session


def test_later_containerd_comes_without_an_outage(file):
    url = f"{content.URL}:{PACKAGES_PORT}/{LATER_PACKAGES.path}"
    edit(file, kubernetes__containerd__version=LATER, kubernetes__containerd__packages__url=url)
    session = build_without_outage(file)
    assert {read_containerd(session.shell, node) for node in session.environment.cluster_machines} == {LATER}


def test_other_image_comes_without_an_outage_and_the_site_keeps_its_wordpress(file):
    image = read_values("supported")["wordpress.image"]
    edit(file, wordpress__image=image)
    components = list_components(build_without_outage(file))
    assert components["WordPress image"]().startswith(f"{image},")
    assert f"{components['WordPress']()}.".startswith(f"{SERIES}.")
