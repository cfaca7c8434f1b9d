"""Data that do not outlast their Pod. A volume holds data unless its path, its program or its owner says otherwise."""

import re
from collections.abc import Iterator, Sequence
from pathlib import PurePosixPath

from clients.kubeconfig import Item
from common.grouping import group_pairs
from environments.site import ExistingSite
from existing.cluster.annotations import DISPOSABLE_VOLUMES, read_words
from existing.cluster.disruption import is_drained
from existing.cluster.facts import Danger, Eviction, Risk
from existing.cluster.objects import ClusterObjects, get_owner, list_containers, list_nodes, remove_kind
from existing.cluster.products import etcd
from existing.cluster.products.programs import (
    WORDPRESS,
    Program,
    has_wordpress_image,
    keeps_nothing,
    list_data_folders,
    recognise,
)
from existing.cluster.scheduling.nodes import read_toleration_s
from existing.cluster.volumes import LASTING, get_source, read_volume

LAYOUT = ("containers", "initContainers", "volumes", "tolerations", "nodeSelector", "affinity")
OTHER_FILES = re.compile(r"backup|dump|\blogs?\b|initdb|^/etc/|^/tmp|cache|plugins|themes")
SCRATCH = re.compile(
    r"^(/var)?/run(/|$)|^/dev/|^/csi(/|$)|/([\w.-]*[._-])?(te?mp|tmpfs|caches?|scratch|logs?|sockets?|transcodes?)(/|$)"
)
SCRATCH_NAME = re.compile(r"(^|-)(te?mp|tmpfs|cache|scratch|logs?|sockets?|work(ing)?-?dir|conf-dir)(-dir|-volume)?$")


def list_fleeting_data(
    objects: ClusterObjects, site: ExistingSite, workload: str, *, is_wordpress: bool
) -> Iterator[Risk]:
    """Of all applications; `workload` is the site's. For the same Pods, a later risk is the greater one."""
    members = set(map(id, etcd.list_pods(objects)))
    for owner, pods in objects.groups.items():
        name, shared = remove_kind(owner), site.shared_volumes if owner == workload else None
        disposable = [one.rpartition("/")[2] for one in site.disposable_volumes if one.startswith(f"{name}/")]
        disposable += read_words(objects, owner, DISPOSABLE_VOLUMES) or ()
        losses: dict[tuple[str, Eviction | None], list[Item]] = {}
        last_layout, own = None, []
        for pod in (pod for pod in pods if id(pod) not in members):
            layout = [pod["spec"].get(field) for field in LAYOUT]
            if layout != last_layout:  # the Pods of a workload are mostly alike
                last_layout = layout
                own = [
                    *_iterate_losses(objects, pod, shared, disposable, is_wordpress=is_wordpress and owner == workload)
                ]
            for loss in own:
                losses.setdefault(loss, []).append(pod)
        for (text, eviction), losers in losses.items():
            machines = list_nodes(losers)
            yield Risk(danger=Danger.DATA, name=name, text=f"{name} {text}", machines=machines, eviction=eviction)


def _iterate_losses(
    objects: ClusterObjects, pod: Item, shared: Sequence[str] | None, disposable: Sequence[str], *, is_wordpress: bool
) -> Iterator[tuple[str, Eviction | None]]:
    programs = _group_containers(pod, is_wordpress=is_wordpress)
    yield from _list_unknown_data(objects, pod, programs, [*disposable, *(shared or ())])
    # A sidecar often has the image of its server, and not its volume.
    reasons = [[_explain_loss(objects, shared, pod, one, c) for c in own] for one, own in programs.items()]
    if text := ", and ".join(texts[0] for texts in reasons if all(texts)):
        yield text, None


def _group_containers(pod: Item, *, is_wordpress: bool) -> dict[Program, list[Item]]:
    """By the programs that haproof knows."""
    programs = group_pairs((program, one) for one in pod["spec"]["containers"] if (program := recognise(one)))
    if is_wordpress:
        programs.setdefault(WORDPRESS, pod["spec"]["containers"])
    return programs


def _list_unknown_data(
    objects: ClusterObjects, pod: Item, programs: dict[Program, list[Item]], harmless: Sequence[str]
) -> Iterator[tuple[str, Eviction | None]]:
    """By the mounts alone. Of a program whose data folders are known, no other folder has data."""
    known = [container for program, own in programs.items() if program.folders for container in own]
    known += [container for container in list_containers(pod) if keeps_nothing(objects, pod, container)]
    judged = {mount["name"] for container in known for mount in container.get("volumeMounts", [])}
    sidecars = [one for one in pod["spec"].get("initContainers", []) if one.get("restartPolicy") == "Always"]
    mounts = [mount for one in (*pod["spec"]["containers"], *sidecars) for mount in one.get("volumeMounts", [])]
    fleeting, moving = {}, {}
    for mount in mounts:
        is_scratch = SCRATCH.search(mount["mountPath"]) or SCRATCH_NAME.search(mount.get("subPath") or mount["name"])
        if mount.get("readOnly") or mount["name"] in judged or is_scratch:
            continue
        source, volume = get_source(pod, mount), read_volume(objects, pod, mount)
        if volume and volume.is_on_each_node and not volume.is_read_only and volume.name not in harmless:
            moving[volume.name] = mount["mountPath"]
        elif _ends_with_pod(source) and mount["name"] not in harmless:
            fleeting[mount["name"]] = mount["mountPath"]
    name = remove_kind(get_owner(pod))
    if fleeting:
        stays = not is_drained(pod)
        eviction = Eviction(toleration_s=None if stays else read_toleration_s(pod["spec"]), is_drained=not stays)
        yield f"may keep data in {_list_paths(fleeting)}, lost with its Pod{_advise(name, fleeting)}", eviction
    if moving:
        text = f"may keep data in {_list_paths(moving)}, a folder of each node, and starts empty on another node"
        yield f"{text}{_advise(name, moving)}", None


def _ends_with_pod(source: Item) -> bool:
    """One in memory does not even outlast a reboot, so it is not meant for data."""
    return "ephemeral" in source or ("emptyDir" in source and (source["emptyDir"] or {}).get("medium") != "Memory")


def _list_paths(volumes: dict[str, str]) -> str:
    return " and ".join(volumes.values())


def _advise(name: str, volumes: dict[str, str]) -> str:
    return f" (if not, add {' and '.join(f'{name}/{volume}' for volume in volumes)} to disposable_volumes)"


def _explain_loss(
    objects: ClusterObjects, shared: Sequence[str] | None, pod: Item, program: Program, container: Item
) -> str:
    """How the container's data are lost with its node; empty if they last. Only the site has `shared` volumes."""
    reason = f"has no volume for its {program.data}, which a power cut deletes"
    reason += " unless a plugin stores them elsewhere" if program is WORDPRESS else ""
    for mount in _list_data_mounts(pod, program, container):
        volume, is_replicated = read_volume(objects, pod, mount), len(objects.groups[get_owner(pod)]) > 1
        if volume and volume.is_on_each_node and not (program is WORDPRESS and is_replicated):
            reason = f"keeps its {program.data} in a folder of each node, and starts empty on another node"
            if program is WORDPRESS and shared is not None:
                if volume.name in shared:
                    return ""
                reason += f' (if it is a network mount, set shared_volumes = ["{volume.name}"])'
        elif volume or (program is WORDPRESS and mount.get("readOnly")):
            return ""
        else:
            place = "an emptyDir" if "emptyDir" in get_source(pod, mount) else "an ephemeral volume"
            reason = f"keeps its {program.data} in {place}, which is lost with its Pod"
    return reason


def _list_data_mounts(pod: Item, program: Program, container: Item) -> Sequence[Item]:
    """The innermost mount above each data folder. Without one, those to which a configuration may send the data."""
    mounts = sorted(container.get("volumeMounts", []), key=lambda mount: -len(mount["mountPath"]))
    folders = [PurePosixPath(folder) for folder in list_data_folders(program, container)]
    above = [next((one for one in mounts if folder.is_relative_to(one["mountPath"])), None) for folder in folders]
    if any(above):
        return list(filter(None, above))
    is_configured = any("configMap" in get_source(pod, one) and "initdb" not in one["mountPath"] for one in mounts)
    may_differ = not has_wordpress_image(container) if program is WORDPRESS else is_configured
    if folders and not (may_differ and folders == [*map(PurePosixPath, program.folders)]):
        return []
    written = (one for one in mounts if not (one.get("readOnly") or OTHER_FILES.search(one["mountPath"])))
    return [one for one in written if get_source(pod, one).keys() & {*LASTING, "emptyDir"}]
