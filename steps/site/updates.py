"""Whether WordPress has its security updates."""

from datetime import UTC, datetime, timedelta

from pytest_bdd import given, then

from clients.kubernetes import Cluster
from common.verdict import NotApplicable, NotTested
from environments.model import Environment
from provisioning.actions.updates import read_releases
from steps.cluster.pods import Pod

UPDATE_GRACE = timedelta(days=1)  # WordPress looks for updates every 12 hours


@given("a site that can ask for updates")
def asks_for_updates(environment: Environment) -> None:
    """Does not apply if the site has no Internet access."""
    if not environment.wordpress.internet_access:
        raise NotApplicable("the site cannot reach api.wordpress.org (wordpress.internet_access)")


@then("no security update of WordPress is overdue")
def up_to_date(cluster: Cluster, replicas: tuple[Pod, ...]) -> None:
    """A release is overdue a day after its package was published."""
    assert replicas, "expected a replica that can ask for updates, found none"
    releases = read_releases(cluster)
    if not releases.offered:
        raise NotTested("the site gets no response of api.wordpress.org; allow HTTPS to it")
    ages = {version: datetime.now(UTC) - date for version in releases.pending if (date := releases.offered[version])}
    overdue = [version for version, age in ages.items() if age > UPDATE_GRACE]
    assert not overdue, (
        f"expected the latest release of its branch, found {releases.installed} with {', '.join(overdue)} pending for "
        "more than a day; a build installs it"
    )
    if undated := [version for version in releases.pending if version not in ages]:
        raise NotTested(f"WordPress {undated[0]} is pending, and its date is unknown; a build installs it")
