"""Mutations of the wait for the disks, and of the flushes that it relies on."""

from contextlib import AbstractContextManager

from environments.roles import Role
from provisioning.php import FOLDER
from tests.sabotage.harness import MutationHarness
from tests.sabotage.layers.database import edit_ndb_configuration
from tests.sabotage.layers.hypervisor import set_configuration
from tests.sabotage.layers.site import run_in_replica
from tests.sabotage.mutation import Mutation, TargetChange, run_on, select

CLOCK_FILE, WAIT_BEGINS = "saving-clock.php", "// The wait."
FLUSHES = ("No disk ignores flushes",)


def replace_wait(code: str) -> TargetChange:
    """Run `code` in place of the wait, in one replica."""
    file, copy = f"{FOLDER}/{CLOCK_FILE}", f"/dev/shm/{CLOCK_FILE}"
    edit = f'grep -q "{WAIT_BEGINS}" {file} && sed "s|{WAIT_BEGINS}|{code}|" {file} > {copy}'
    return run_in_replica(f"{edit} && mount --bind {copy} {file}", f"umount -l {file} && rm {copy}")


def ignore_flushes(harness: MutationHarness) -> AbstractContextManager[None]:
    """Let the hypervisor drop the flushes of a data node's disk."""
    disk = harness.session.hypervisor.config(harness.with_role(Role.NDB_DATA).vmid)["scsi0"]
    return set_configuration(Role.NDB_DATA, scsi0=f"{disk},cache=unsafe")(harness)


MUTATIONS = (
    Mutation(
        "no-wait-in-one-replica",
        ("Every replica confirms a write only when it is on disk",),
        "confirms writes before they are on disk",
        replace_wait("return true;"),
    ),
    Mutation(
        "sleep-in-place-of-the-wait",
        ("Editors wait for a data node's disk, and readers do not",),
        "expected no confirmation while a disk stalled",
        replace_wait("usleep(500000); return true;"),
    ),
    Mutation("disk-with-unsafe-cache", FLUSHES, "scsi0 to pass flushes on, found cache=unsafe", ignore_flushes),
    Mutation(
        "mount-without-barriers",
        FLUSHES,
        "expected / to send flushes, found nobarrier",
        run_on(select(Role.NDB_DATA), "mount -o remount,nobarrier /", "mount -o remount,barrier /"),
    ),
    Mutation(
        "redo-log-without-flushes",
        ("The data nodes save their log, and restart from the newest one",),
        "expected ODirectSyncFlag = 0, found 1",
        edit_ndb_configuration("/^NoOfReplicas=/a ODirectSyncFlag=1"),
        may=("P5", "P12"),  # the configuration is not as declared
    ),
)
