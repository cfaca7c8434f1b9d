"""Annotations by which owners settle what the cluster does not show. haproof cannot verify them."""

import re

from existing.cluster.objects import ClusterObjects, get_annotations

NEEDS, MEMBERS_NEEDED, ADDRESS_NODES = "haproof/needs", "haproof/members-needed", "haproof/address-nodes"
DISPOSABLE_VOLUMES, MULTI_WRITER_VOLUMES = "haproof/disposable-volumes", "haproof/multi-writer-volumes"


def read_words(objects: ClusterObjects, owner: str, annotation: str) -> list[str] | None:
    """From the workload `NAMESPACE/KIND/NAME`, or else from its Pods; None if neither has the annotation."""
    items = filter(None, (objects.workloads.get(owner), *objects.groups.get(owner, [])[:1]))
    values = [get_annotations(item)[annotation] for item in items if annotation in get_annotations(item)]
    return split_words(values[0]) if values else None


def split_words(value: str) -> list[str]:
    """Commas, semicolons and spaces separate them."""
    return re.findall(r"[^\s,;]+", value)


def read_members_needed(objects: ClusterObjects, owner: str) -> tuple[int, str]:
    """How many Pods of a workload have to run, or 0 if its owner does not say; and the problem of a wrong value."""
    if (words := read_words(objects, owner, MEMBERS_NEEDED)) is None:
        return 0, ""
    count = len(objects.groups[owner])
    if words in ([str(number)] for number in range(1, count + 1)):
        return int(words[0]), ""
    return 0, f"how many Pods {owner} needs: {MEMBERS_NEEDED} must be a number from 1 to {count}"
