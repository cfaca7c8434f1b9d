"""Which Pods a drain evicts, and which make it refuse. Builds and drills share this rule.

It is that of `kubectl drain --ignore-daemonsets --delete-emptydir-data`.
"""

from collections.abc import Iterable, Mapping
from typing import Any

MIRROR = "kubernetes.io/config.mirror"  # annotation of static Pods
Pod = Mapping[str, Any]  # as in the API's JSON


def must_leave(pod: Pod) -> bool:
    """Whether a drain waits for a Pod: it is not static, not finished, and not that of a DaemonSet."""
    return (
        MIRROR not in (pod["metadata"].get("annotations") or {})
        and not any(owner["kind"] in ("DaemonSet", "Node") for owner in _list_owners(pod))
        and pod["status"].get("phase") not in ("Succeeded", "Failed")
    )


def list_refusals(pods: Iterable[Pod]) -> list[str]:
    """A line for each Pod that an eviction would end for good. While there is one, a drain evicts nothing."""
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
