"""`haproof lab qm`, `snapshot` and `rollback`: tasks of the API on one machine or on all."""

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import typer
from proxmoxer import ResourceException

from common.poll import DeadlineExceeded, NotYet, poll
from lab.commands.daemon import connect_to_api, fail, has_cluster, list_hosts, request, require_daemon
from lab.paths import Paths

TASK_TIMEOUT_S = 600.0


def switch_power(command: str, vmid: int) -> None:
    """Run a command of `qm`, such as `start`, and wait for its end."""
    api = connect_to_api(require_daemon())
    node = next((vm["node"] for vm in api.cluster.resources.get(type="vm") if vm["vmid"] == vmid), "localhost")
    vm = {"vmid": vmid, "name": f"{command} {vmid}", "node": node}
    _run_on_all(api, [vm], lambda machine: machine.status(command).post())


def take_snapshot(name: str) -> None:
    """Save the disks of all machines and of the NAS."""
    if not re.fullmatch(r"[A-Za-z][A-Za-z0-9_-]{1,39}", name):
        fail(f"invalid snapshot name {name}: use 2 to 40 letters, digits, - and _, and start with a letter")
    api = connect_to_api(require_daemon())
    vms = _list_vms(api)
    running = [vm for vm in vms if _select(api, vm).status.current.get()["qmpstatus"] == "running"]
    # All disks must be of the same moment, or the database's nodes do not match.
    try:
        _run_on_all(api, running, lambda machine: machine.status.suspend.post())
        _run_on_all(api, vms, lambda machine: machine.snapshot.post(snapname=name))
        _request_of_nas("snapshot_nas", name)
    finally:
        _run_on_all(api, running, _resume)
    typer.echo(f"took snapshot {name} of {len(vms)} machines")


def roll_back(name: str) -> None:
    """Put the disks of a snapshot back, if every machine has that snapshot."""
    api = connect_to_api(require_daemon())
    vms = _list_vms(api)
    without_snapshot = [
        # The API also lists the machine's current state, without the time of a snapshot.
        vm["name"]
        for vm in vms
        if name not in {s["name"] for s in _select(api, vm).snapshot.get() if "snaptime" in s}
    ]
    if without_snapshot:
        fail(f"{', '.join(without_snapshot)}: no snapshot {name}; nothing was changed")
    running = [vm for vm in vms if vm["status"] == "running"]
    with _without_ha(api):
        _run_on_all(api, running, lambda machine: machine.status.stop.post())
        _run_on_all(api, vms, lambda machine: machine.snapshot(name).rollback.post())
        _request_of_nas("roll_back_nas", name)
        _run_on_all(api, running, lambda machine: machine.status.start.post())
    typer.echo(f"rolled {len(vms)} machines back to {name} and restarted {len(running)}")


def _request_of_nas(operation: str, name: str) -> None:
    """Nothing is done in a lab whose NAS has no exports."""
    if (Paths.default().state / "nas").exists():
        request(operation, name)


def _select(api: Any, vm: dict[str, Any]) -> Any:
    """The API below a machine's path."""
    return api.nodes(vm["node"]).qemu(vm["vmid"])


def _get_finished_task(api: Any, upid: str) -> dict[str, Any]:
    task: dict[str, Any] = api.nodes(upid.split(":")[1]).tasks(upid).status.get()
    if task["status"] != "stopped":
        raise NotYet(str(task["status"]))
    return task


def _run_on_all(api: Any, vms: list[dict[str, Any]], start_task: Callable[[Any], str]) -> None:
    """Start a task on each machine, of which several may have the same name, and wait for all.

    `start_task` gets the machine's API and returns a UPID. Exits with the messages of the machines that failed.
    """
    upids, failed = [], []
    for vm in vms:
        try:
            upids.append((vm["name"], start_task(_select(api, vm))))
        except (ResourceException, DeadlineExceeded) as error:
            failed.append(f"{vm['name']}: {error}")
    for name, upid in upids:
        try:
            task = poll("task", partial(_get_finished_task, api, upid), timeout_s=TASK_TIMEOUT_S, interval_s=0.2)
        except DeadlineExceeded as error:
            task = {"exitstatus": str(error)}
        if task["exitstatus"] != "OK":
            failed.append(f"{name}: {task['exitstatus']}")
    if failed:
        fail("; ".join(failed))


def _resume(machine: Any) -> str:
    """Resume a machine after its snapshot, which continues after a Ctrl-C and locks the machine."""
    poll(
        "end of the snapshot",
        lambda: "lock" not in machine.status.current.get(),
        timeout_s=TASK_TIMEOUT_S,
        interval_s=0.2,
    )
    return str(machine.status.resume.post())


def _list_vms(api: Any) -> list[dict[str, Any]]:
    """The machines of all hosts; exits if a host is down."""
    all_hosts = list_hosts(require_daemon())
    if down_names := [each["name"] for each in all_hosts if each["power"] != "on"]:
        fail(f"all hosts must be up, and {down_names[0]} is not; nothing was changed")
    vms = ({**vm, "node": each["name"]} for each in all_hosts for vm in api.nodes(each["name"]).qemu.get())
    return [vm for vm in vms if not vm.get("template")]


@contextmanager
def _without_ha(api: Any) -> Iterator[None]:
    """Let HA ignore its machines while the block runs: a stop or start is then done when its task ends."""
    rows = api.cluster.ha.status.current.get() if has_cluster(require_daemon()) else []
    states = {row["sid"]: row["request_state"] for row in rows if "sid" in row and row.get("crm_state") != "error"}
    try:
        for sid in states:
            api.cluster.ha.resources(sid).put(state="ignored")
        yield
    finally:
        for sid, state in states.items():
            api.cluster.ha.resources(sid).put(state=state)
