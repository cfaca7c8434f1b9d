"""Whether the replicas wait until their writes are on the data nodes' disks, also while one of these stalls."""

import shlex
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from dataclasses import dataclass
from functools import partial
from itertools import pairwise

from pytest_bdd import then, when

from clients.wordpress import WordPressClient, WordPressError
from common.page import explain_incomplete_page
from common.verdict import Inconclusive
from environments.roles import Role
from provisioning.actions.ndb import DATA_DIRECTORY
from provisioning.durability.probe import list_wait_problems
from provisioning.session import Session
from steps.assertions import assert_no_failures, failure_unless
from steps.cluster.pods import Pod
from steps.site.wordpress import ReplicaTunnels, SiteEditor

STALL_S = 8.0
# A response that was ready when the stall began may still be on its way.
WAIT_MIN_S = STALL_S - 3
PAUSE_S, REQUEST_TIMEOUT_S = 0.5, 60.0
# Freezes the file system of a directory for some seconds, as a backup of the machine does. One process does both, and
# ignores signals: on a frozen root file system, no second login may be possible.
STALL = """\
import fcntl, os, signal, sys, time
FIFREEZE, FITHAW = 0xC0045877, 0xC0045878
for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
    signal.signal(number, signal.SIG_IGN)
directory = os.open(sys.argv[1], os.O_RDONLY)
fcntl.ioctl(directory, FIFREEZE)
try:
    time.sleep(float(sys.argv[2]))
finally:
    fcntl.ioctl(directory, FITHAW)
"""


@dataclass(frozen=True)
class Pauses:
    """The longest time between two responses during a stall, in seconds by replica."""

    editors_s: Mapping[str, float]
    readers_s: Mapping[str, float]


@then("each replica waits for two checkpoints after a write")
def replicas_wait(target: Session) -> None:
    """Writes in each replica, and reads NDB's checkpoints before and after."""
    assert_no_failures({"the site": list_wait_problems(target.cluster)})


def measure_pauses(requests: Sequence[Callable[[], object]], stall: Callable[[], object]) -> list[float]:
    """Repeat each request from before `stall` until after it; returns the longest time between its responses."""

    def repeat(request: Callable[[], object], first_s: float, stalling: "Future[object]") -> float:
        answered_s, is_over = [first_s], False
        while not is_over:
            is_over = bool(wait([stalling], PAUSE_S).done)
            request()
            answered_s.append(time.monotonic())
        return max(later_s - earlier_s for earlier_s, later_s in pairwise(answered_s))

    with ThreadPoolExecutor(len(requests) + 1) as pool:
        for first in [pool.submit(request) for request in requests]:  # a first request may compile PHP's files
            first.result()
        first_s, stalling = time.monotonic(), pool.submit(stall)
        pauses = [pool.submit(repeat, request, first_s, stalling) for request in requests]
        stalling.result()
        return [pause.result() for pause in pauses]


def read_front_page(reader: WordPressClient) -> None:
    """Raises AssertionError unless it is complete, or a redirect."""
    reply = reader.request("GET", "/", timeout_s=REQUEST_TIMEOUT_S)
    problem = "" if reply.is_redirect else explain_incomplete_page(reply.status_code, reply.content)
    assert not problem, f"expected the front page while a disk stalls, found {problem}"


@when("the disk of a data node stalls while each replica has an editor and a reader", target_fixture="pauses")
def stall_disk(
    target: Session, editor: SiteEditor, replicas: tuple[Pod, ...], replica_tunnels: ReplicaTunnels
) -> Pauses:
    """NDB completes no checkpoint meanwhile. Each editor overwrites a private post of its own."""
    assert replicas, "expected a Ready replica, found none"
    saves, reads = [], []
    for replica in replicas:
        editor.save_private()
        saves.append(partial(_overwrite, replica_tunnels.at(replica, editor.client), editor.posts[-1].id))
        reads.append(partial(read_front_page, replica_tunnels.at(replica)))
    node = target.environment.with_role(Role.NDB_DATA)[-1]
    script = shlex.join(["python3", "-c", STALL, DATA_DIRECTORY, f"{STALL_S:g}"])
    pauses_s = measure_pauses([*saves, *reads], partial(target.shell.check, node, script))
    names = [replica.name for replica in replicas]
    return Pauses(dict(zip(names, pauses_s, strict=False)), dict(zip(names, pauses_s[len(names) :], strict=True)))


def _overwrite(client: WordPressClient, post: int) -> None:
    try:
        client.overwrite(post, f"A test of this site: {time.time()}", REQUEST_TIMEOUT_S)
    except WordPressError as error:
        raise AssertionError(f"expected a post to be saved after the stall, found: {error}") from error


@then("each editor waits for that disk")
def editors_wait(pauses: Pauses) -> None:
    """A replica that only sleeps for a fixed time confirms writes throughout."""
    assert_no_failures(
        {
            name: failure_unless(
                pause_s >= WAIT_MIN_S,
                f"expected no confirmation while a disk stalled for {STALL_S:g} s, found one every {pause_s:.1f} s",
            )
            for name, pause_s in pauses.editors_s.items()
        }
    )


@then("each reader is served meanwhile")
def readers_are_served(pauses: Pauses) -> None:
    """If readers are almost as slow as the stall is long, the pause of editors shows nothing."""
    assert_no_failures(
        {
            name: failure_unless(pause_s < STALL_S, f"expected pages during the stall, found none for {pause_s:.1f} s")
            for name, pause_s in pauses.readers_s.items()
        }
    )
    if (slowest_s := max(pauses.readers_s.values())) >= WAIT_MIN_S:
        raise Inconclusive(f"pages took {slowest_s:.1f} s too, so it is unknown whether editors waited for the disk")
