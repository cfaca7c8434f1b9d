"""What an application needs, what it may need, and how its owner settles that."""

import shlex

import pytest

from tests.existing.test_rescheduling import DOWN, NOTHING, annotate
from tests.support.clusters import DISK, homelab

WHOLE_SECRET = {"envFrom": [{"secretRef": {"name": "login"}}]}


def of_release(name, label="instance"):
    return {"labels": {f"app.kubernetes.io/{label}": name}}


def with_shop(secret="login"):
    """Another application has a cache on n3."""
    cluster = homelab().app(envFrom=[{"secretRef": {"name": secret}}], **of_release("login"))
    cluster.app(key="shop/shop", host="shop.example.org", env={"REDIS_ADDR": "redis:6379"}, **of_release("shop"))
    return cluster.workload("shop/redis", "redis:8", "n3", port=6379, **of_release("shop"))


def with_database(release="login", **app):
    cluster = homelab().app(**app, **of_release("login"))
    return cluster.workload("apps/db", "postgres:17", "n3", DISK, stateful=True, port=5432, **of_release(release))


def with_learning(**env):
    cluster = homelab().app(env={"LEARNING_URL": "http://learning:3003", **env})
    return cluster.workload("apps/learning", "own", "n3", DISK, "/cache", port=3003)


def with_replica_set():
    url = "mongodb://mongo-0.mongo:27017,mongo-1.mongo:27017,mongo-2.mongo:27017/app"
    cluster = (
        homelab().app(env={"DATABASE_URL": url}).workload("apps/mongo", "mongo:8", "n3 n1 n2", DISK, stateful=True)
    )
    return cluster.edit("services", "apps/mongo", spec={"clusterIP": "None"})


CELLS = {
    "optional-learning": (with_learning(), "down until back, if it needs apps/learning"),
    "no-proxy-is-no-need": (
        with_learning(NO_PROXY="web,learning,localhost"),
        "down until back, if it needs apps/learning",
    ),
    "backend-named-in-image": (
        homelab()
        .app(**of_release("deploy", "part-of"))
        .workload("apps/repo", "own", "n3", **of_release("deploy", "part-of")),
        "down 356 s, if it needs apps/repo",
    ),
    "own-database-behind-secret": (with_database(**WHOLE_SECRET), "down until back"),
    "own database without a Secret": (with_database(), "down until back, if it needs apps/db"),
    "database of a neighbour": (
        with_database("wiki", **WHOLE_SECRET).app(key="apps/wiki", host="w.example.org", **of_release("wiki")),
        "nothing",
    ),
    "cache of another application": (with_shop(), "nothing"),
    "Secret named after that cache": (with_shop("shop-redis"), "down 356 s, if it needs shop/redis"),
    "each member is named": (with_replica_set(), "errors 48 s"),
    "needed by the owner's word": (
        annotate(with_learning(), "deployments", "apps/web", needs="apps/learning"),
        "down until back",
    ),
    "short name, with spaces": (
        annotate(with_learning(), "deployments", "apps/web", needs=" learning , "),
        "down until back",
    ),
    "not needed by the owner's word": (annotate(with_learning(), "deployments", "apps/web", needs=""), "nothing"),
    "mistyped name": (annotate(with_learning(), "deployments", "apps/web", needs="apps/lerning"), "nothing known"),
    "address outside the cluster": (
        homelab().workload("apps/web", "own", "n1").balance("apps/web", "192.0.2.9"),
        "nothing",
    ),
}


@pytest.mark.parametrize("name", CELLS)
def test_cell_of_a_node_that_has_no_pod_of_the_application(name):
    cluster, cell = CELLS[name]
    assert cluster.survey()["apps/web"].predictions["n3"].brief == cell


def apply_command(cluster, command):
    *_, target, namespace, _, assignment = shlex.split(command.replace("\\\n", ""))
    kind, name = target.split("/")
    key = f"{namespace.removeprefix('--namespace=')}/{name}"
    return cluster.edit(f"{kind}s", key, metadata={"annotations": dict([assignment.split("=")])})


def with_unknown_announcer():
    cluster = homelab().workload("apps/web", "own", "n1").balance("apps/web", "192.0.2.9")
    return annotate(cluster, "deployments", "apps/web", needs="").workload(
        "net/agent", "own", "n1 n2 n3", spec={"hostNetwork": True}
    )


@pytest.mark.parametrize(
    ("cluster", "loss"),
    [
        (with_learning(), DOWN),
        (homelab().app(env={"API_URL": {"secretKeyRef": {"name": "a", "key": "b"}}}), NOTHING),
        (with_unknown_announcer(), NOTHING),
        (
            homelab().app(env={"STORE": "s:1"}).workload("apps/s", "own", "n1 n2 n3", DISK, stateful=True),
            "33 % of requests fail for about 48 s",
        ),
    ],
)
def test_printed_annotation_settles_the_doubt(cluster, loss):
    row = cluster.survey()["apps/web"]
    assert row.predictions["n3"].loss.may_be_worse
    row = apply_command(cluster, *row.questions[-1].commands).survey()["apps/web"]
    assert (str(row.predictions["n3"].loss), row.questions) == (loss, [])
