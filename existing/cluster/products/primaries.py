"""Databases with one primary, and what promotes another member."""

from dataclasses import dataclass

from clients.kubeconfig import Item
from existing.cluster.facts import Start, Takeover, Timer
from existing.cluster.objects import ClusterObjects, get_image, get_labels, get_owner, list_arguments, once_per_cluster
from existing.rules import Rule

UNKNOWN = Takeover(rule=Rule.NO_TIME)


@dataclass(frozen=True)
class Product:
    """Its members have a label, or their workload has an owner, called `mark`. `operator` is the end of an image."""

    mark: str
    takeover: Takeover
    operator: str = ""


PRODUCTS = (
    Product(
        "cnpg.io/cluster",
        Takeover(rule=Rule.CNPG, steps=(("promotion", Timer(length_s=20)),), start=Start.NOT_READY),
        "cloudnative-pg",
    ),
    Product("MariaDB", UNKNOWN, "mariadb-operator"),
    Product(
        "spilo-role",
        Takeover(rule=Rule.PATRONI, steps=(("Patroni's lock expires", Timer(length_s=35)),), stops_without_api=True),
    ),
)


def is_primary(pod: Item) -> bool:
    """Whether a label says so."""
    return any("role" in key.lower() and value in ("primary", "master") for key, value in get_labels(pod).items())


def find_failover(objects: ClusterObjects, pod: Item) -> tuple[Takeover, str]:
    """For a primary, with the workload of the operator that has to run for it."""
    workload = objects.workloads.get(get_owner(pod), {"metadata": {}})
    marks = {*get_labels(pod), *(one["kind"] for one in workload["metadata"].get("ownerReferences") or [])}
    if not (product := next((one for one in PRODUCTS if one.mark in marks), None)):
        return UNKNOWN, ""
    operator = _find_operator(objects, product.operator) if product.operator else ""
    return product.takeover if operator or not product.operator else UNKNOWN, operator


@once_per_cluster
def _find_operator(objects: ClusterObjects, image: str) -> str:
    """Its webhook may be another Deployment of the same image."""
    for owner, (pod, *_) in objects.groups.items():
        container = pod["spec"]["containers"][0]
        is_helper = {"webhook", "cert-controller"} & {*list_arguments(container)}
        if "/deployment/" in owner and get_image(container).endswith(image) and not is_helper:
            return owner
    return ""
