"""Whether the installed software still gets fixes. A check without a result gives a warning, too."""

from collections.abc import Iterator
from datetime import UTC, date, datetime

from certificate.record import Notice
from certificate.support import (
    IMAGE_AGE,
    PLACES,
    RUNTIME_FIXES,
    create_unknown,
    warn_of_image,
    warn_of_runtime,
    warn_of_support,
    warn_of_unknown,
)
from certificate.versions import VERSION_ERRORS, list_components, read_version
from clients.pods import execute
from common.poll import DeadlineExceeded
from environments.layout import NAMESPACE
from provisioning.actions.package_keys import list_sources
from provisioning.actions.site import site_pods
from provisioning.nodes.packages import CONTAINERD_PACKAGE
from provisioning.remote.apt import Repository
from provisioning.remote.findings import Problem
from provisioning.session import Session

# dpkg writes this file when it installs Apache. An image's own date may come from a commit or from a later layer.
APACHE_INSTALLED = ["stat", "-c", "%Y", "/var/lib/dpkg/info/apache2-bin.list"]
FIRST_IMAGE = date(2014, 1, 1)  # reproducible builds give their files dates before there were images


def list_warnings(target: Session, today: date) -> list[Notice]:
    """Warnings about the ends of support, the age of the site's image, and the source of containerd."""
    entries, versions = {entry for entry, _ in PLACES.values()}, {}
    for name, read in list_components(target).items():
        if name in entries:
            try:
                versions[name] = read_version(read)
            except DeadlineExceeded:
                versions[name] = "no response"
    return [
        *warn_of_support(versions, today),
        *warn_of_unknown(versions),
        *_check_image(target, today),
        *_check_runtime(target),
    ]


def _check_image(target: Session, today: date) -> Iterator[Notice]:
    """The oldest replica decides: each worker keeps the build of a tag that it pulled first."""
    try:
        cluster = target.cluster
        pods = [
            pod for pod in site_pods(cluster) if pod.status.phase == "Running" and not pod.metadata.deletion_timestamp
        ]
        times = [execute(cluster.core, NAMESPACE, pod.metadata.name, APACHE_INSTALLED).stdout.strip() for pod in pods]
    except (*VERSION_ERRORS, DeadlineExceeded) as error:
        yield create_unknown(IMAGE_AGE, f"a replica cannot be asked ({type(error).__name__})")
        return
    days = [datetime.fromtimestamp(int(time), UTC).date() for time in times if time.isdigit()]
    known = [day for day in days if day > FIRST_IMAGE]
    if known:
        yield from warn_of_image(min(known), today)
    if not pods or len(known) < len(pods):
        yield create_unknown(IMAGE_AGE, "it has no dated Debian package of Apache" if pods else "no replica runs")


def _check_runtime(target: Session) -> Iterator[Notice]:
    """Debian's own containerd has no package source in the environment file."""
    runtime = target.environment.kubernetes.containerd
    if runtime is None:
        return
    used = next(used for used in list_sources(target.environment) if used.name == "containerd")
    try:
        yield from warn_of_runtime(runtime.version, Repository(used).list_releases(CONTAINERD_PACKAGE))
    except Problem as problem:
        yield create_unknown(RUNTIME_FIXES, str(problem))
