"""Starts and stops the lab and joins its network, for environments with `hypervisor.provider = "lab"`."""

import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from common.poll import DeadlineExceeded, NotYet, poll
from common.provider_interface import ProviderDown, ProviderError
from lab import installation, nas
from lab.daemon import control, doctor, namespace, resources
from lab.daemon.lock import DaemonRecord, LabBusyError, find_running_daemon
from lab.guests.driver import VirtualMachines
from lab.guests.virtual import qemu
from lab.mirror import choice, content
from lab.mirror.recipes.nas import NasSystem
from lab.mirror.store import BuildError, builds
from lab.paths import Paths
from lab.pve import hosts

if TYPE_CHECKING:
    from environments.model import Environment

FOLDER = Path(__file__).resolve().parent.parent  # this checkout
SHARE = "HAPROOF_LAB_SHARE"  # set to 1: use a lab that another checkout started
SOURCE = "HAPROOF_LAB_SOURCE"  # one of `content.SOURCES`; overrides the environment file
START_TIMEOUT_S = 120.0
STOP_TIMEOUT_S = 60.0

# Commands for manual repairs: on a machine, on the hypervisor, or to restart its API.
# `provisioning.target.manual` fills in the placeholders.
MANUAL_COMMANDS = {
    "machine": "haproof lab exec {machine} -- {command}",
    "hypervisor": "haproof lab {command}",
    "api": "haproof lab down && haproof lab up",
}
offer_installation = installation.offer_installation  # `haproof certify` calls it before it opens the target


class LabError(Exception):
    """The lab cannot be started or stopped; the message says why and what to do."""


def _print_progress(line: str) -> None:
    sys.stderr.write(f"{line}\n")


def up(paths: Paths, *, share: bool = False, source: str = "build", kubernetes: str = "") -> DaemonRecord:
    """Start the lab if it is not up, wait for its API, and return the lab's daemon.

    Raises LabBusyError when another checkout started the lab, unless `share` is set; LabError when this machine lacks
    something or the daemon does not start; BuildError when the mirror's content cannot be built, or the running lab
    does not serve the version `kubernetes`. Without that argument, the lab starts with the version that it had last.
    """
    share = share or os.environ.get(SHARE) == "1"
    daemon = find_running_daemon(paths)
    if daemon is None:
        namespace.leave_joined_network()  # in that of a stopped lab, downloads and the host's kernel settings fail
        kubernetes = kubernetes or choice.read_served(paths)
        source = choice.choose_source(paths, source)
        if problems := find_problems(paths, source, kubernetes):
            raise LabError("this machine cannot run the lab:\n" + "\n".join(f"- {problem}" for problem in problems))
        content_path = content.build(_print_progress, paths, source, kubernetes)
        choice.keep_served(paths, kubernetes)
        choice.keep_source(paths, source)
        _print_progress("starting the lab")
        process = _spawn(paths, content_path)
        try:
            _wait_until_ready(paths, process)
        except DeadlineExceeded as error:
            raise LabError(f"the lab did not start: {error}; see {paths.state}/lab.log") from error
        daemon = find_running_daemon(paths)
    elif daemon.folder != str(FOLDER) and not share:
        raise LabBusyError(daemon)
    else:
        _wait_until_ready(paths, None)
    if daemon is None:
        raise LabError(f"the lab stopped right after its start; see {paths.state}/lab.log")
    if kubernetes:
        choice.require_served(paths, kubernetes)
    return daemon


def down(paths: Paths) -> None:
    """Stop the lab and remove what is left of it, from any checkout.

    Raises LabError when something cannot be removed.
    """
    daemon = find_running_daemon(paths)
    if daemon is not None:
        os.kill(daemon.pid, signal.SIGTERM)
        try:
            poll(
                "stop of the lab", lambda: find_running_daemon(paths) is None, timeout_s=STOP_TIMEOUT_S, interval_s=0.1
            )
        except DeadlineExceeded:
            os.kill(daemon.pid, signal.SIGKILL)
    try:
        poll("stop of the lab", lambda: find_running_daemon(paths) is None, timeout_s=10, interval_s=0.05)
        resources.remove_leftovers(paths)
    except (DeadlineExceeded, OSError, subprocess.CalledProcessError) as error:
        raise LabError(f"the lab has stopped, but not everything could be removed: {error}") from error


def enter(**options: str) -> None:
    """Move the calling thread, and threads it starts later, into the lab's network. Starts the lab if it is not up.

    `options` are the environment's `provider_options`: `source`, `virtual_machines` (names separated by spaces),
    `hosts` (1 or 3), `nas` (one of `nas.VARIANTS`), and `kubernetes` (the version that the mirror serves). Idempotent.
    Raises ProviderError.
    """
    kubernetes = options.pop("kubernetes", content.MINORS[0])
    default_source = options.pop("source", "build")
    source = os.environ.get(SOURCE) or default_source
    names = options.pop("virtual_machines", "").split()
    host_count = options.pop("hosts", "1")
    variant = options.pop("nas", "")
    if options:
        raise ProviderError(
            f"the lab has no provider option {', '.join(sorted(options))}; "
            "its options are hosts, kubernetes, nas, source and virtual_machines"
        )
    if host_count not in ("1", "3"):
        raise ProviderError(f'the provider option hosts of the lab must be "1" or "3", not "{host_count}"')
    if variant and variant not in nas.VARIANTS:
        raise ProviderError(f'the provider option nas of the lab must be {" or ".join(nas.VARIANTS)}, not "{variant}"')
    paths = Paths.default()
    try:
        daemon = up(paths, source=source, kubernetes=kubernetes)
        if variant:
            namespace.leave_joined_network()  # for downloads
            system = builds(paths).ensure(NasSystem(), {}, _print_progress) / "root"
            control.request(paths, "provide_nas", variant, str(system))
        choose_virtual_machines(paths, names)
        if hosts.read_count(Path(daemon.state)) != int(host_count):
            control.request(paths, "resize", int(host_count))
        namespace.join_network_of(daemon.pid)
    except (LabError, control.ControlError, LabBusyError, BuildError, OSError) as error:
        raise ProviderError(str(error)) from error


def choose_virtual_machines(paths: Paths, names: list[str]) -> None:
    """Let machines with these names (`all`: every machine) be virtual machines from their first boot on.

    Raises LabError when this computer cannot run any, and BuildError when their disk image cannot be built.
    """
    image = ""
    if names:
        if problem := qemu.find_problem():
            raise LabError(problem)
        image = str(choice.build_virtual_disk(_print_progress, paths))
    VirtualMachines(names, image).write(paths)


def enter_running(**_: str) -> None:
    """Like `enter`, for a lab that is already up, started from any checkout.

    Raises ProviderDown when it is not up, and ProviderError.
    """
    paths = Paths.default()
    daemon = find_running_daemon(paths)
    if daemon is None or not (paths.run / "ready").exists():
        raise ProviderDown("the lab is not up" if daemon is None else "the lab is still starting", "haproof lab up")
    try:
        namespace.join_network_of(daemon.pid)
    except OSError as error:
        raise ProviderError(f"cannot join the lab's network: {error.strerror}; run this with sudo") from error


def find_problems(paths: Paths, source: str = "build", kubernetes: str = content.MINORS[0]) -> list[str]:
    """What this machine lacks to build and run the lab, one sentence each."""
    return doctor.find_problems(doctor.examine(paths, content.is_built(paths, source, kubernetes)))


def warn_before_drills(environment: "Environment") -> None:
    """Warn if this computer is too slow for them. `haproof certify` calls it before the build."""
    from lab.daemon import capacity  # noqa: PLC0415 - it loads the model, which would slow every lab command

    capacity.warn_of_shortage(environment, capacity.measure_processors())


def _spawn(paths: Paths, content_path: Path) -> "subprocess.Popen[bytes]":
    paths.state.mkdir(parents=True, exist_ok=True)
    with (paths.state / "lab.log").open("ab") as log:
        return subprocess.Popen(
            [sys.executable, "-m", "lab", "serve", "--content", str(content_path)],
            cwd=FOLDER,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )


def _wait_until_ready(paths: Paths, process: "subprocess.Popen[bytes] | None") -> None:
    def ready() -> bool:
        # Two runs may start the lab at once: the slower run's daemon exits, and that run uses the other's lab.
        if process is not None and process.poll() is not None and find_running_daemon(paths) is None:
            log = paths.state / "lab.log"
            last = log.read_text(errors="replace").strip().rpartition("\n")[2]
            raise LabError(f"the lab's daemon exited at once with {process.returncode}: {last}; see {log}")
        if find_running_daemon(paths) is None or not (paths.run / "ready").exists():
            raise NotYet("starting")
        return True

    poll("the lab's API", ready, timeout_s=START_TIMEOUT_S, interval_s=0.1)
