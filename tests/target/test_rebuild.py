"""All machines of the lab's target are deleted; one command builds them again and restores the site from its backup.

`make rebuild` runs this test. It prints how long that command takes.
"""

import time
from collections.abc import Callable

import pytest

from clients.local_state import State
from clients.proxmox import Vm, select_tagged_vms
from clients.public import PublicHost
from common.parallel import in_parallel
from environments.roles import Role
from provisioning.backup.rebuild import NEWEST, open_repository
from provisioning.backup.restore import list_backups
from provisioning.backup.settings import UNIT
from provisioning.session import Session
from provisioning.target.identity import hash_placement, identify_target
from tests.support.live_lab import build, run_haproof
from tests.target.test_site_edits import find_page_error, log_in_as_editor, publish_content

pytestmark = [pytest.mark.lab, pytest.mark.rebuild]
BACKUP_TIMEOUT_S = 600


def back_up(session: Session) -> str:
    """Make a backup; returns the source for `haproof restore`."""
    environment = session.environment
    session.shell.check(environment.with_role(Role.NFS)[0], f"systemctl start {UNIT}", timeout_s=BACKUP_TIMEOUT_S)
    assert environment.backup
    with open_repository(environment.backup) as run_script:
        backups = list_backups(run_script, environment.backup, "restic")
    own_backups = [backup for backup in backups if backup.identity == environment.identity]
    # The lab's repository also has backups of earlier targets, and of those of `make neighbours`.
    return NEWEST if own_backups == backups else own_backups[0].id


def delete_target(session: Session) -> None:
    """Delete all machines, and the runner's state of the target."""

    def delete(vm: Vm) -> None:
        if vm.status != "stopped":
            session.hypervisor.stop(vm.vmid)
        session.hypervisor.task("delete", f"qemu/{vm.vmid}")

    vms = select_tagged_vms(session.environment, session.hypervisor.vms()).values()
    in_parallel([vm for vm in vms if not vm.template], delete)
    State.keep_identity(hash_placement(session.environment), "")
    session.state.remove()


def test_target_is_rebuilt_from_environment_file_and_backup(lab_target: Session, say: Callable[[str], None]) -> None:
    content = publish_content(lab_target.environment)
    backup = back_up(lab_target)
    delete_target(lab_target)

    started_s = time.monotonic()
    result = run_haproof("restore", backup)
    say(result.stderr)
    say(f"built from the backup in {time.monotonic() - started_s:.0f} s")
    assert result.returncode == 0, result.stdout + result.stderr

    session = Session(*identify_target(lab_target.environment))
    assert session.environment.identity == lab_target.environment.identity
    assert content.list_missing(str(session.environment.wordpress.vip)) == []
    assert find_page_error(PublicHost.of(session.environment.public_side)) == ""
    plan = build("lab", "--plan")
    assert plan.returncode == 0, plan.stdout + plan.stderr

    site = log_in_as_editor(session.environment)
    for post in content.posts:
        site.delete("posts", post.id)
    for file in content.uploads:
        site.delete("media", file.id)
