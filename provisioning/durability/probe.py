"""Finds out whether the replicas of a target wait until their writes are on disk."""

import re
from pathlib import Path

from clients.kubernetes import Cluster
from clients.pods import execute
from clients.ssh import CommandResult
from common.errors import ActionFailed
from environments.layout import NAMESPACE
from provisioning.actions.site import site_pods
from provisioning.nas.jobs import AS_SITE_ARGV
from provisioning.php import read_code

COMMAND = ["php", "-r", read_code(Path(__file__).with_name("probe.php"))]
PROBE_TIMEOUT_S = 120


def list_wait_problems(cluster: Cluster) -> list[str]:
    """A line for each Ready replica that was seen not to wait; empty only if all were seen to wait.

    Changes nothing of the site. If the answer is unknown, raises ActionFailed, ApiException or DeadlineExceeded.
    """
    pods = [
        pod.metadata.name
        for pod in site_pods(cluster)
        if not pod.metadata.deletion_timestamp and any(status.ready for status in pod.status.container_statuses or ())
    ]
    if not pods:
        raise ActionFailed("no replica is Ready, so it is unknown whether the site waits for the disks")
    command = [*AS_SITE_ARGV, *COMMAND]  # a NAS that squashes root does not let root read wp-config.php
    results = {pod: execute(cluster.core, NAMESPACE, pod, command, PROBE_TIMEOUT_S) for pod in pods}
    return [f"replica {pod} {problem}" for pod, result in results.items() if (problem := explain_result(result))]


def explain_result(result: CommandResult) -> str:
    """What is wrong with a replica in which COMMAND has run; empty if it waits. Raises ActionFailed if unknown."""
    if error := re.search(r"^haproof has no clock: (.*)", result.stdout, re.MULTILINE):
        return f"cannot read NDB's checkpoints: {error[1]}"
    if advance := re.search(r"^haproof checkpoints: (-?\d+)$", result.stdout, re.MULTILINE):
        return "" if int(advance[1]) >= 2 else "confirms writes before they are on disk"
    raise ActionFailed("it is unknown whether a replica waits for the disks", output=result.stdout + result.stderr)
