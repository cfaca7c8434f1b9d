"""The site's files on a NAS, and how long people wait when a machine is lost."""

from pytest_bdd import then

from certificate.verdict import select_deciding_finding
from chaos.evaluation.drill import DrillResult
from common.errors import ActionFailed
from common.verdict import Inconclusive
from environments.model import Machine
from provisioning.actions.site import read_place
from provisioning.nas.client import SERVERS, is_client
from provisioning.nas.folder import NasFolder
from provisioning.nas.place import Place
from provisioning.session import Session
from steps.drills import check_finding

WAIT_MAX_S = 15


@then("the site's volume is a folder on the NAS with the marker of this target", target_fixture="place")
def volume_is_own_folder(target: Session) -> Place:
    """Reads the marker through the file server."""
    place, nfs = read_place(target.cluster), target.environment.nfs
    expected = f"expected the volume in a folder of {nfs.server}:{nfs.path}"
    assert place, f"{expected}, found no volume"
    assert place.is_declared(target.environment), f"{expected}, found {place}"
    try:
        NasFolder(target.shell, place).require_marked()
    except ActionFailed as error:
        if type(error) is not ActionFailed:  # nothing was read
            raise
        raise AssertionError(f"expected the folder of this target, found: {error.reason}") from error
    return place


@then("the file server has that folder mounted, and serves no files itself")
def file_server_is_client(target: Session, place: Place, file_server: Machine) -> None:
    """Otherwise its backups would fail, or would have old files."""
    assert is_client(target.shell, file_server, place), f"expected {place} mounted on {file_server.name} at each boot"
    states = target.shell.run(file_server, f"systemctl is-active {SERVERS}").stdout.split()
    assert "active" not in states, f"expected no NFS server on {file_server.name}, found one running"


@then(f"shoppers and editors go on within {WAIT_MAX_S} s")
def people_go_on(result: DrillResult) -> None:
    """In each round, also when its machines return. Without a test shop, editors stand in for shoppers."""
    if not result.waits:
        raise Inconclusive("the drill has measured no wait")
    longest_first = sorted(result.waits, key=lambda wait: wait.seconds, reverse=True)
    check_finding(select_deciding_finding(wait.judge(WAIT_MAX_S) for wait in longest_first), result.drill_findings)
