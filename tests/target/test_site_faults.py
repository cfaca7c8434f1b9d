"""Faults of a built site: the build reports the cause of each in one error, and the next build repairs the target."""

import re
from collections.abc import Iterator
from unittest import mock

import pytest
from pydantic import BaseModel

from clients.kubernetes import REQUEST_TIMEOUT_S, Cluster
from common.poll import NotYet, poll
from environments.layout import NAMESPACE, SELECTOR
from environments.model import Environment, Machine
from environments.roles import Role
from provisioning.action import Action, BuildFailed
from provisioning.actions.ndb import NdbStarted
from provisioning.actions.site import SiteDeclared, SiteInstalled, SiteRunning, unready_replicas
from provisioning.build import run_actions
from provisioning.session import Session
from tests.support.live_lab import build, build_target

pytestmark = pytest.mark.lab
TIMEOUT_S = 60


@pytest.fixture(scope="module")
def built_target(lab_target: Session) -> Session:
    """The lab's target, for which a build changes nothing."""
    result = build()
    assert result.stderr.endswith("\nnothing changed\n"), result.stderr
    return lab_target


@pytest.fixture
def target(built_target: Session) -> Iterator[Session]:
    """The lab's target; afterwards a build repairs it, without the actions that create machines."""
    yield built_target
    build_target(built_target, since=NdbStarted.name)


def get_first_machine(target: Session, role: Role) -> Machine:
    return target.environment.with_role(role)[0]


def change_settings(environment: Environment, **sections: dict[str, object]) -> Environment:
    """Return the environment with other values for some keys of its sections."""

    def change_section(name: str, keys: dict[str, object]) -> BaseModel:
        section: BaseModel = getattr(environment, name)
        return section.model_copy(update=keys)

    return environment.model_copy(update={name: change_section(name, keys) for name, keys in sections.items()})


def run_failing_action(action: Action) -> str:
    """Run an action that must fail, and return the error message, which must name the action."""
    with pytest.raises(BuildFailed) as raised:
        run_actions([action], mock.Mock())
    message = str(raised.value)
    assert f"stopped at “{action.name}”" in message
    return message


def test_missing_image_is_reported_and_site_keeps_running(target: Session) -> None:
    environment = change_settings(target.environment, wordpress={"image": "wordpress:no-such"})
    cluster = Cluster(environment, target.shell)
    SiteDeclared(cluster).apply()
    message = run_failing_action(SiteRunning(cluster, TIMEOUT_S))
    assert re.search(r"no such image; correct wordpress.image.*wordpress:no-such", message)
    assert re.search(r"srvk8s-worker0\d", message)
    assert not SiteInstalled(cluster, target.database).pending()


def test_missing_export_is_reported_with_server_and_path(target: Session) -> None:
    server, worker = get_first_machine(target, Role.NFS), get_first_machine(target, Role.WORKER)
    source = f"{target.environment.address_from(worker, server)}:{target.environment.nfs.export}"
    cluster = target.cluster
    target.shell.check(server, "mv /etc/ganesha/ganesha.conf /srv/ && echo > /etc/ganesha/ganesha.conf")
    target.shell.check(server, "systemctl restart nfs-ganesha")
    try:
        pods = cluster.core.list_namespaced_pod(NAMESPACE, label_selector=SELECTOR, _request_timeout=REQUEST_TIMEOUT_S)
        pod_name = pods.items[0].metadata.name
        cluster.core.delete_namespaced_pod(
            pod_name, NAMESPACE, grace_period_seconds=0, _request_timeout=REQUEST_TIMEOUT_S
        )

        def has_failed_mount() -> bool:
            reasons = unready_replicas(cluster)
            if not any(source in line for line in reasons):
                raise NotYet("; ".join(reasons))
            return True

        poll("a mount that fails", has_failed_mount, timeout_s=TIMEOUT_S, interval_s=1)
        message = run_failing_action(SiteRunning(cluster, 5))
    finally:
        target.shell.check(server, "mv /srv/ganesha.conf /etc/ganesha/ && systemctl restart nfs-ganesha")
    assert "every replica of the site" in message
    assert re.search(r"srvk8s-worker0\d: FailedMount", message)
    assert source in message


@pytest.mark.faults
def test_manually_changed_password_is_reported(target: Session) -> None:
    database, cluster = target.database, target.cluster
    database.query(f"ALTER USER {database.account} IDENTIFIED BY 'another one'")
    message = run_failing_action(SiteInstalled(cluster, database, 5))
    assert "does not have the password of the Secret" in message
    assert f"machine: {database.machine.name}" in message
    assert target.environment.wordpress.database_password.reveal() not in message


@pytest.mark.faults
def test_stopped_sql_node_is_named_during_installation(target: Session) -> None:
    database, cluster = target.database, target.cluster
    target.shell.check(database.machine, "systemctl stop mysql")
    message = run_failing_action(SiteInstalled(cluster, database, 10))
    assert "cannot connect to its database at 172.31.0.120:3306 on srvdbm-sql01" in message
    assert "machine: srvdbm-sql01" in message


@pytest.mark.faults
def test_tunnel_client_with_revoked_token_gets_new_token(target: Session) -> None:
    shell, tunnel_client = target.shell, get_first_machine(target, Role.TUNNEL)
    shell.check(
        tunnel_client, "echo TUNNEL_TOKEN=revoked > /etc/cloudflared/environment && systemctl restart cloudflared"
    )
    assert "give the connector the tunnel's token" in build("lab", "--plan").stderr
