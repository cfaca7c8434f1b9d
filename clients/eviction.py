"""Which Pods a drain evicts, and which Pods block a drain. Builds and drills share this rule.

The rule is the same as in `kubectl drain --ignore-daemonsets --delete-emptydir-data`.
"""

from collections.abc import Iterable, Mapping
from typing import Any

MIRROR = "kubernetes.io/config.mirror"  # annotation of static Pods
Pod = Mapping[str, Any]  # as in the API's JSON


def must_leave(pod: Pod) -> bool:
    """Whether a drain waits for a Pod: true unless the Pod is static, finished, or owned by a DaemonSet."""
    return (
        MIRROR not in (pod["metadata"].get("annotations") or {})
        and not any(owner["kind"] in ("DaemonSet", "Node") for owner in _list_owners(pod))
        and pod["status"].get("phase") not in ("Succeeded", "Failed")
    )


def list_refusals(pods: Iterable[Pod]) -> list[str]:
    """A line for each Pod that nothing would replace. While such a Pod exists, a drain evicts nothing."""
    return [
        f"the Pod {pod['metadata']['namespace']}/{pod['metadata']['name']} has no controller, "
        "so nothing would replace it"
        for pod in pods
        if must_leave(pod)
        and not pod["metadata"].get("deletionTimestamp")
        and not any(owner.get("controller") for owner in _list_owners(pod))
    ]


def _list_owners(pod: Pod) -> list[Mapping[str, Any]]:
    return pod["metadata"].get("ownerReferences") or []
