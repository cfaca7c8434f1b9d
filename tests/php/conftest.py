"""The site in the lab's image, behind the lab's Cloudflare, for tests with the marker `emulation`."""

from types import SimpleNamespace
from unittest import mock

import pytest

from clients.cloudflare import Account
from clients.local_state import State
from lab.mirror.recipes.wordpress import WordPress
from lab.mirror.store import builds
from lab.paths import Paths
from provisioning.edge.forms import FormsOpened
from provisioning.edge.publish import AccessDeclared, TunnelDeclared
from steps.cluster.pods import Pod
from steps.site.scripts import DELETE_FOLDERS, ReplicaShell, TemporaryFiles
from steps.site.wordpress import MARK
from tests.support.live_edge import cloudflared, live_edge
from tests.support.live_site import live_site, private_network, run_mail_server, use_loopback
from tests.support.sessions import create_table

REPLICA = Pod("replica", "127.0.0.1", "worker")


@pytest.fixture(scope="module")
def edge(tmp_path_factory):
    # The builds need this computer's network.
    cloudflared()
    builds(Paths.default()).ensure(WordPress(), {}, print)
    with private_network(), live_edge(tmp_path_factory.mktemp("edge")) as running:
        yield running


@pytest.fixture(scope="module")
def inbox(edge):
    with run_mail_server(edge.state) as folder:
        yield folder


@pytest.fixture(scope="module")
def site(edge, inbox, tmp_path_factory):
    environment, folder = use_loopback(edge.environment, edge.state), tmp_path_factory.mktemp("site")
    account = Account(environment)
    for action in (AccessDeclared(account, State(folder)), FormsOpened(account), TunnelDeclared(account)):
        action.apply()
    with (
        edge.connector(account.token(account.tunnel())),
        live_site(environment, folder) as running,
        mock.patch("steps.site.scripts.execute", running.execute),
        mock.patch("provisioning.actions.updates.execute", running.execute),
    ):
        create_table()
        yield running


@pytest.fixture
def shell(site):
    return ReplicaShell(SimpleNamespace(environment=site.environment, core=None), REPLICA)


@pytest.fixture
def files(shell):
    yield TemporaryFiles(shell, f"{MARK}0123")
    shell.run("sh", "-c", DELETE_FOLDERS)
