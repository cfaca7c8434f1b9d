"""Installs WordPress's security and maintenance releases, which images have only days later."""

import json
import re
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from typing import Any

from kubernetes.client.exceptions import ApiException

from clients.kubernetes import UNAVAILABLE, Cluster
from clients.pods import execute
from common.errors import ActionFailed
from common.poll import DeadlineExceeded
from environments.layout import NAMESPACE
from provisioning.action import Interruption
from provisioning.actions.site import site_pods
from provisioning.backup.precaution import Precaution
from provisioning.nas.jobs import AS_SITE_ARGV
from provisioning.php import SOURCES, read_code
from provisioning.target.releases import parse_version

INSTALL_TIMEOUT_S = 1200  # a full package has about 3000 files, and the file server syncs each one
RESULT = "haproof-result:"  # marks our line among those that plugins and PHP print


def _parse_release(version: str) -> tuple[int, ...]:
    return parse_version(version.partition("-")[0])


def pending_updates(installed: str, offered: Sequence[str]) -> list[str]:
    """Newer releases of the installed branch (6.8 for 6.8.1), oldest first: security and maintenance only."""
    branch = _parse_release(installed)
    numbers = {version: _parse_release(version) for version in offered}
    newer = [version for version, parts in numbers.items() if parts[:2] == branch[:2] and parts > branch]
    return sorted(newer, key=_parse_release)


@dataclass(frozen=True)
class Releases:
    """The site's version, and the versions that api.wordpress.org offers, with their times of release if known."""

    installed: str
    offered: dict[str, datetime | None]

    @property
    def pending(self) -> list[str]:
        """See `pending_updates`."""
        return pending_updates(self.installed, list(self.offered))


def _parse_date(text: str) -> datetime | None:
    try:
        return parsedate_to_datetime(text).astimezone(UTC)
    except ValueError:
        return None


def build_command(*arguments: str) -> list[str]:
    """The command that runs releases.php as the owner of the site's files."""
    code = read_code(SOURCES / "releases.php")
    return [*AS_SITE_ARGV, "php", "-r", code, "--", *arguments]


def _run_php(cluster: Cluster, *arguments: str, timeout_s: float = 60) -> Any:
    """The result of releases.php in one replica; all of them have the same files. Raises ActionFailed."""
    command = build_command(str(cluster.environment.wordpress.vip), *arguments)
    try:
        pods = [pod for pod in site_pods(cluster) if not pod.metadata.deletion_timestamp]
        ready = [pod for pod in pods if any(one.ready for one in pod.status.container_statuses or ())]
        if not ready:
            raise ActionFailed("no replica of the site is Ready")
        output = execute(cluster.core, NAMESPACE, ready[0].metadata.name, command, timeout_s)
    except (*UNAVAILABLE, ApiException, DeadlineExceeded) as error:
        raise ActionFailed(f"cannot run PHP in a replica: {error}") from error
    match = re.search(rf"^{RESULT}(.+)$", output.stdout, re.MULTILINE)
    if not match:
        raise ActionFailed("WordPress stopped before it had a result", output=output.stdout + output.stderr)
    return json.loads(match[1])


def read_releases(cluster: Cluster) -> Releases:
    """Nothing is offered if the site does not reach api.wordpress.org. Raises ActionFailed."""
    result = _run_php(cluster)
    return Releases(result["installed"], {version: _parse_date(date) for version, date in result["offered"].items()})


@dataclass(frozen=True)
class SitePatched:
    """Installs the latest release of the site's branch with WordPress's own updater; needs Internet access."""

    cluster: Cluster
    precaution: Precaution
    name: str = "WordPress patched"

    def pending(self) -> Sequence[str]:
        """The backup, and the release that is pending. None if the site cannot say: other actions report that."""
        if not self.cluster.environment.wordpress.internet_access or not self.cluster.exists():
            return []
        try:
            releases = read_releases(self.cluster)
        except ActionFailed:
            return []
        lines = [
            Interruption(f"update WordPress from {releases.installed} to {version}", "a maintenance page shows", 30)
            for version in releases.pending[-1:]
        ]
        return self.precaution.plan(lines)

    def apply(self) -> None:
        """Raises ActionFailed with WordPress's reason."""
        for version in read_releases(self.cluster).pending[-1:]:
            self.precaution.back_up()
            if reason := _run_php(self.cluster, version, timeout_s=INSTALL_TIMEOUT_S):
                raise ActionFailed(
                    f"cannot update WordPress to {version}; install it in the dashboard below Updates", output=reason
                )
