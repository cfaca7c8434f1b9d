"""Which workloads belong to one application: by the labels of their release, or else by their namespace."""

from clients.kubeconfig import Item
from existing.cluster.addresses import list_exposed_workloads
from existing.cluster.objects import ClusterObjects, get_labels, get_namespace, once_per_cluster
from existing.cluster.products.programs import is_store
from existing.cluster.routes import list_controllers, list_published_workloads

LABELS = ("app.kubernetes.io/instance", "release", "app.kubernetes.io/part-of")


def get_release(pod: Item) -> str:
    """`NAMESPACE/NAME`; empty if no label names one."""
    name = next(filter(None, map(get_labels(pod).get, LABELS)), "")
    return name and f"{get_namespace(pod)}/{name}"


def is_same_release(pod: Item, other: Item) -> bool:
    """Whether both Pods have one."""
    return get_release(pod) == get_release(other) != ""


def belongs_to_another(objects: ClusterObjects, store: Item, client: Item) -> bool:
    """Whether the store is installed with an application other than the client's."""
    if is_same_release(store, client):
        return False
    is_near = get_namespace(store) == get_namespace(client)
    return get_release(store) in _list_homes(objects) if is_near else has_application(objects, store)


def has_application(objects: ClusterObjects, store: Item) -> bool:
    """Whether its namespace publishes one."""
    return get_namespace(store) in _list_homes(objects)


@once_per_cluster
def _list_homes(objects: ClusterObjects) -> set[str]:
    """The releases and the namespaces that publish an application. An ingress controller or a database is none."""
    owners = {*list_published_workloads(objects), *list_exposed_workloads(objects)} - list_controllers(objects)
    pods = [pod for owner in owners if not is_store(pod := objects.groups[owner][0])]
    return {*map(get_namespace, pods), *map(get_release, pods)} - {""}
