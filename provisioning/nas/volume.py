"""Stops and starts the site's replicas, and replaces their volume. Functions raise ActionFailed and ApiException."""

from typing import Any

from clients.kubernetes import REQUEST_TIMEOUT_S, Cluster
from common.errors import ActionFailed
from common.poll import NotYet
from environments.layout import LABELS, NAME, NAMESPACE, SELECTOR
from provisioning.actions.addons import retry_until_done
from provisioning.actions.site import CLAIM, VOLUME, call_if_there, create_manifests
from provisioning.nas.place import Place

TIMEOUT_S = 180


def _list_users(cluster: Cluster) -> list[Any]:
    """The Pods with the site's claim; also those that have ended keep it from being deleted."""
    pods = cluster.core.list_namespaced_pod(NAMESPACE, _request_timeout=REQUEST_TIMEOUT_S).items
    claims = ((pod, volume.persistent_volume_claim) for pod in pods for volume in pod.spec.volumes or ())
    return [pod for pod, claim in claims if claim and claim.claim_name == CLAIM]


def require_no_other_users(cluster: Cluster) -> None:
    """Raises ActionFailed for a Pod of the owner, which would go on writing to the old place."""
    others = [
        pod.metadata.name for pod in _list_users(cluster) if not LABELS.items() <= (pod.metadata.labels or {}).items()
    ]
    if others:
        raise ActionFailed(
            f"the claim {CLAIM} is also used by {', '.join(others)}; delete such Pods until the files have moved"
        )


def scale(cluster: Cluster, replicas: int) -> None:
    """Set the number of replicas, if the site has a Deployment."""
    call_if_there(cluster.apps.patch_namespaced_deployment_scale, NAME, NAMESPACE, {"spec": {"replicas": replicas}})


def stop_replicas(cluster: Cluster) -> None:
    """Returns when kubelet has confirmed the end of each one."""
    scale(cluster, 0)

    def require_none() -> None:
        if pods := _list_users(cluster):
            if not all(pod.metadata.deletion_timestamp for pod in pods):  # evicted ones stay otherwise
                delete = cluster.core.delete_collection_namespaced_pod
                delete(NAMESPACE, label_selector=SELECTOR, _request_timeout=REQUEST_TIMEOUT_S)
            raise NotYet(f"Pod {pods[0].metadata.name} is still on {pods[0].spec.node_name}")

    retry_until_done("the end of all replicas", require_none, TIMEOUT_S)


def delete_volume(cluster: Cluster) -> None:
    """Delete claim and volume, whose source cannot change. No file is deleted."""
    core = cluster.core

    def delete() -> None:
        if call_if_there(core.delete_namespaced_persistent_volume_claim, CLAIM, NAMESPACE):
            raise NotYet(f"the claim {CLAIM} is still there")
        if call_if_there(core.delete_persistent_volume, VOLUME):
            raise NotYet(f"the volume {VOLUME} is still there")

    retry_until_done("the deletion of the old volume", delete, TIMEOUT_S)


def create_volume(cluster: Cluster, place: Place) -> None:
    """Create volume and claim, unless they exist."""
    documents = create_manifests(cluster.environment, "", place)
    of_volume = [document for document in documents if document["kind"].startswith("PersistentVolume")]
    retry_until_done("the site's volume accepted", lambda: cluster.apply(of_volume))
