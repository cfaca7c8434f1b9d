"""The lab's command line: `haproof lab --help`."""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from enum import StrEnum
from functools import partial
from pathlib import Path
from typing import Annotated, Any, NoReturn

import typer

from common.options import Env, QuickGroup, describe_group
from common.poll import DeadlineExceeded, NotYet, poll
from lab.daemon.lock import DaemonRecord, LabBusyError, find_running_daemon
from lab.guests.login import list_running_guests, login_command
from lab.mirror.cache import cache_app
from lab.mirror.store import BuildError
from lab.paths import Paths
from lab.pve import hosts

# Slow libraries are imported inside functions, so that commands used in scripts start fast.
PVE_NODE = hosts.NODE
TASK_TIMEOUT_S = 600.0
DESIGNS = ("lab", "ha", "cluster")  # the environments that `doctor` checks by default
ADMIN_CONF = "/etc/kubernetes/admin.conf"
# `down --delete` removes these from the state directory; the token, keys and certificates stay. It also removes the
# emulated Cloudflare account: a new target has a new id and could not take over the public host.
MACHINE_DIRECTORIES = ("guests", "qemu-server", "storage", "tasks", "nas")
CLOUDFLARE_ACCOUNT_FILE = Path("edge/cloudflare.json")

DETAILS = (
    "It is an emulated Proxmox VE with real Debian machines, in an isolated network on this computer, whose own "
    "network does not change. Needs Linux and root."
)

app = typer.Typer(**describe_group("lab", DETAILS))
app.add_typer(cache_app, name="cache", cls=QuickGroup)
# Everything after the command's own options belongs to the other program.
PASS_THROUGH = {"allow_extra_args": True, "ignore_unknown_options": True, "help_option_names": []}


def _fail(message: str) -> NoReturn:
    typer.echo(f"lab: {message}", err=True)
    raise typer.Exit(1)


def _require_daemon(paths: Paths) -> DaemonRecord:
    daemon = find_running_daemon(paths)
    if daemon is None:
        _fail("the lab is not up; start it with `haproof lab up`")
    return daemon


def _is_cluster(daemon: DaemonRecord) -> bool:
    return hosts.read_count(Path(daemon.state)) > 1


def _request(operation: str, *arguments: object) -> Any:
    """Let the daemon run an operation of `lab.pve.by_hand`."""
    from lab.daemon import control

    paths = Paths.default()
    _require_daemon(paths)
    try:
        return control.request(paths, operation, *arguments)
    except control.ControlError as error:
        _fail(str(error))


def _request_of_nas(operation: str, name: str) -> None:
    """Nothing is done in a lab whose NAS has no exports."""
    if (Paths.default().state / "nas").exists():
        _request(operation, name)


def _list_hosts(daemon: DaemonRecord) -> list[dict[str, Any]]:
    from lab.mirror import content

    single = {"name": PVE_NODE, "power": "on", "address": content.ADDRESS}
    return list(_request("list_hosts")) if _is_cluster(daemon) else [single]


@app.command()
def up(
    share: Annotated[bool, typer.Option("--share", help="Use a lab that another checkout started.")] = False,
    source: Annotated[
        str,
        typer.Option(
            envvar="HAPROOF_LAB_SOURCE",
            help="Packages for the nodes: build (ready or compiled here), compile, or upstream (official releases).",
        ),
    ] = "build",
) -> None:
    """Start the lab. The first start builds its package mirror. Does nothing when the lab is up."""
    from lab import provider
    from lab.mirror import content

    try:
        daemon = provider.up(Paths.default(), share=share, source=source)
    except (provider.LabError, LabBusyError, BuildError) as error:
        _fail(str(error))
    address = hosts.create_hosts()[0].address if _is_cluster(daemon) else content.ADDRESS
    typer.echo(f"the lab is up: process {daemon.pid}, started from {daemon.folder}, API https://{address}:8006")


@app.command()
def down(
    delete: Annotated[
        bool, typer.Option("--delete", help="Also delete all machines, their disks, backups and backup jobs.")
    ] = False,
) -> None:
    """Stop the lab. Shuts down its machines; removes its processes, mounts, namespaces, cgroups and loop devices."""
    from lab import provider
    from lab.mirror import choice
    from lab.pve.backups import JOBS_FILE
    from lab.pve.ha_config import HA_FILE

    paths = Paths.default()
    try:
        provider.down(paths)
    except provider.LabError as error:
        _fail(str(error))
    if delete:
        for name in MACHINE_DIRECTORIES:
            shutil.rmtree(paths.state / name, ignore_errors=True)
        for file in (CLOUDFLARE_ACCOUNT_FILE, hosts.HOSTS_FILE, HA_FILE, JOBS_FILE, choice.FILE):
            (paths.state / file).unlink(missing_ok=True)
    typer.echo("the lab is down" + (" and its machines are deleted" if delete else ""))


@app.command()
def status() -> None:
    """Show the lab's hosts, machines and resources. Exits with 1 when it is not up."""
    from rich.console import Console
    from rich.table import Table

    from lab.daemon import resources

    paths = Paths.default()
    daemon = find_running_daemon(paths)
    used = resources.find_resources(paths)
    if daemon is None:
        leftovers = f"; a crashed lab left {used}: remove them with `haproof lab down`" if used else ""
        typer.echo(f"the lab is not up{leftovers}")
        raise typer.Exit(1)
    typer.echo(f"up since {daemon.started}: process {daemon.pid}, started from {daemon.folder}; {used}")
    is_cluster, all_hosts = _is_cluster(daemon), _list_hosts(daemon)
    for each in all_hosts if is_cluster else ():
        master = ", master of HA" if each["is_master"] else ""
        typer.echo(f"host {each['name']}: {each['power']}, API {each['address']}, BMC {each['bmc_address']}{master}")
    api = _connect_to_api(daemon)
    table = Table()
    # The tags have no room beside the hosts.
    for heading in ("id", "name", "state", "memory", "up", "host" if is_cluster else "tags"):
        table.add_column(heading, no_wrap=heading != "tags")
    up_names = [each["name"] for each in all_hosts if each["power"] == "on"]
    vms = [{**vm, "node": name} for name in up_names for vm in api.nodes(name).qemu.get(full=1)]
    vms += [
        {"vmid": vm["vmid"], "name": vm.get("name", ""), "node": vm["node"], "qmpstatus": "host down"}
        for vm in api.cluster.resources.get(type="vm")
        if vm["node"] not in up_names
    ]
    for vm in sorted(vms, key=lambda vm: int(vm["vmid"])):
        memory, limit = (int(vm.get(key) or 0) // 2**20 for key in ("mem", "maxmem"))
        state = "template" if vm.get("template") else str(vm["qmpstatus"])
        uptime = f"{vm.get('uptime', 0)} s"
        last = vm["node"] if is_cluster else vm.get("tags", "")
        table.add_row(str(vm["vmid"]), vm.get("name", ""), state, f"{memory}/{limit} MiB", uptime, last)
    Console().print(table)


def _find_vmid(paths: Paths, machine: str) -> int:
    guests = list_running_guests(paths)
    for vmid, name in guests.items():
        if machine in (name, str(vmid)):
            return vmid
    _fail(f"no machine {machine} is running; running: {', '.join(guests.values()) or 'none'}")


def _build_command(daemon: DaemonRecord, paths: Paths, vmid: int, argv: list[str]) -> list[str]:
    """The command that runs `argv` as root on a machine."""
    into_lab = ["nsenter", f"--net=/proc/{daemon.pid}/ns/net", f"--mount=/proc/{daemon.pid}/ns/mnt", "--wdns=/", "--"]
    return [*into_lab, *login_command(paths, vmid, argv)]


def _execute_on_machine(daemon: DaemonRecord, paths: Paths, vmid: int, argv: list[str]) -> NoReturn:
    """Replace this process with the command: input, output, terminal and exit code pass through."""
    command = _build_command(daemon, paths, vmid, argv)
    sys.stdout.flush()
    os.execvp(command[0], command)


@app.command(name="exec", context_settings={"allow_extra_args": True, "allow_interspersed_args": False})
def execute(
    context: typer.Context, machine: Annotated[str, typer.Argument(metavar="MACHINE", help="A machine's name or id.")]
) -> None:
    """Run a command as root on a machine. Usage: exec MACHINE -- CMD... Without CMD, open a shell.

    Input, output, terminal and exit code pass through unchanged.
    """
    paths = Paths.default()
    daemon = _require_daemon(paths)
    argv = context.args[1:] if context.args[:1] == ["--"] else context.args
    _execute_on_machine(daemon, paths, _find_vmid(paths, machine), argv or ["/bin/bash", "--login"])


class PowerCommand(StrEnum):
    """The commands of `qm`."""

    START = "start"
    STOP = "stop"
    SHUTDOWN = "shutdown"
    REBOOT = "reboot"
    RESET = "reset"
    SUSPEND = "suspend"
    RESUME = "resume"


@app.command()
def qm(power: PowerCommand, vmid: Annotated[int, typer.Argument(help="A machine's id, as `status` shows it.")]) -> None:
    """Start, stop, suspend or reset a machine. Like `qm` on Proxmox VE: qm start 220."""
    api = _connect_to_api(_require_daemon(Paths.default()))
    node = next((vm["node"] for vm in api.cluster.resources.get(type="vm") if vm["vmid"] == vmid), "localhost")
    vm = {"vmid": vmid, "name": f"{power} {vmid}", "node": node}
    _run_on_all(api, [vm], lambda machine: machine.status(power.value).post())


class Plug(StrEnum):
    """The states of a plug."""

    OFF = "off"
    ON = "on"


HostName = Annotated[str, typer.Argument(metavar="HOST", help="pve, pve2 or pve3.")]


@app.command()
def host(power: Plug, name: HostName) -> None:
    """Pull the plug of a host of a cluster, or put it back. Example: host off pve2."""
    typer.echo(_request("switch_power", name, power is Plug.ON))


@app.command()
def nas(power: Plug) -> None:
    """Cut the power of the NAS, or bring it back. Example: nas off."""
    typer.echo(_request("switch_nas", power is Plug.ON))


@app.command()
def migrate(
    machine: Annotated[str, typer.Argument(metavar="MACHINE", help="A machine's name or id.")], target: HostName
) -> None:
    """Move a machine to another host of a cluster, live if it runs."""
    typer.echo(_request("migrate", machine, target))


@app.command(context_settings=PASS_THROUGH)
def kubectl() -> None:
    """Run kubectl as cluster admin on a control-plane node. All arguments go to kubectl."""
    # Typer drops `--`, which kubectl needs before the command of `kubectl exec`.
    arguments = sys.argv[sys.argv.index("kubectl") + 1 :]
    paths = Paths.default()
    daemon = _require_daemon(paths)

    def is_control_plane(vmid: int) -> bool:
        test = _build_command(daemon, paths, vmid, ["test", "-e", ADMIN_CONF])
        try:
            return subprocess.run(test, stdin=subprocess.DEVNULL, check=False, timeout=5).returncode == 0
        except subprocess.TimeoutExpired:  # the machine is suspended
            return False

    vmid = next(filter(is_control_plane, list_running_guests(paths)), None)
    if vmid is None:
        _fail(f"no running machine has {ADMIN_CONF}: the cluster is not built yet, or suspended")
    _execute_on_machine(daemon, paths, vmid, ["kubectl", f"--kubeconfig={ADMIN_CONF}", *arguments])


def _connect_to_api(daemon: DaemonRecord) -> Any:
    """Move this process into the lab's network, and return a client of its Proxmox VE API."""
    from proxmoxer import ProxmoxAPI

    from common.tls_adapter import OwnCaAdapter
    from lab.daemon import namespace

    state = Path(daemon.state)
    addresses = [each["address"] for each in _list_hosts(daemon) if each["power"] == "on"]
    if not addresses:
        _fail(f"no host is up; start one with `haproof lab host on {PVE_NODE}`")
    namespace.join_network_of(daemon.pid)
    api = ProxmoxAPI(
        addresses[0],
        user="root@pam",
        token_name="haproof",
        token_value=(state / "api-token").read_text().strip(),
        verify_ssl=str(state / "pve-root-ca.pem"),
        timeout=30,
    )
    api._store["session"].mount("https://", OwnCaAdapter())  # proxmoxer has no option for it
    return api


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
    from proxmoxer import ResourceException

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
        _fail("; ".join(failed))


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
    all_hosts = _list_hosts(_require_daemon(Paths.default()))
    if down_names := [each["name"] for each in all_hosts if each["power"] != "on"]:
        _fail(f"all hosts must be up, and {down_names[0]} is not; nothing was changed")
    vms = ({**vm, "node": each["name"]} for each in all_hosts for vm in api.nodes(each["name"]).qemu.get())
    return [vm for vm in vms if not vm.get("template")]


@contextmanager
def _without_ha(api: Any) -> Iterator[None]:
    """Let HA ignore its machines while the block runs: a stop or start is then done when its task ends."""
    is_cluster = _is_cluster(_require_daemon(Paths.default()))
    rows = api.cluster.ha.status.current.get() if is_cluster else []
    states = {row["sid"]: row["request_state"] for row in rows if "sid" in row and row.get("crm_state") != "error"}
    try:
        for sid in states:
            api.cluster.ha.resources(sid).put(state="ignored")
        yield
    finally:
        for sid, state in states.items():
            api.cluster.ha.resources(sid).put(state=state)


@app.command()
def snapshot(name: str) -> None:
    """Take a snapshot of the disks of all machines. Running machines are suspended while it is taken."""
    if not re.fullmatch(r"[A-Za-z][A-Za-z0-9_-]{1,39}", name):
        _fail(f"invalid snapshot name {name}: use 2 to 40 letters, digits, - and _, and start with a letter")
    api = _connect_to_api(_require_daemon(Paths.default()))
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


@app.command()
def rollback(name: str) -> None:
    """Roll the disks of all machines back to a snapshot. Machines that were running are restarted."""
    api = _connect_to_api(_require_daemon(Paths.default()))
    vms = _list_vms(api)
    without_snapshot = [
        # The API also lists the machine's current state, without the time of a snapshot.
        vm["name"]
        for vm in vms
        if name not in {s["name"] for s in _select(api, vm).snapshot.get() if "snaptime" in s}
    ]
    if without_snapshot:
        _fail(f"{', '.join(without_snapshot)}: no snapshot {name}; nothing was changed")
    running = [vm for vm in vms if vm["status"] == "running"]
    with _without_ha(api):
        _run_on_all(api, running, lambda machine: machine.status.stop.post())
        _run_on_all(api, vms, lambda machine: machine.snapshot(name).rollback.post())
        _request_of_nas("roll_back_nas", name)
        _run_on_all(api, running, lambda machine: machine.status.start.post())
    typer.echo(f"rolled {len(vms)} machines back to {name} and restarted {len(running)}")


@app.command()
def logs(
    lines: Annotated[int, typer.Option("--lines", "-n", help="Number of lines to show.")] = 100,
) -> None:
    """Show the end of the lab's log."""
    log = Paths.default().state / "lab.log"
    if not log.exists():
        _fail(f"no log at {log}: the lab was never started on this computer")
    for line in log.read_text(errors="replace").splitlines()[-lines:]:
        typer.echo(line)


def _warn_of_slow_processors(names_or_files: tuple[str, ...]) -> None:
    from environments import load
    from lab.daemon import capacity

    try:
        environments = [load.load_environment(load.find_environment(name)) for name in names_or_files]
    except load.EnvironmentInvalid as error:
        _fail(str(error))
    processors = capacity.measure_processors()
    for environment in environments:
        if environment.hypervisor.provider != "lab":
            _fail(f'{environment.name} does not run on the lab: its hypervisor.provider is not "lab"')
        capacity.warn_of_shortage(environment, processors)


@app.command(name="doctor")
def examine(env: Env = "") -> None:
    """Check that this computer can run the lab. Prints each problem and its fix; exits with 1 if there is one.

    It also measures the processors, and warns if they are too slow for the drills of an environment: by default
    lab, ha and cluster.
    """
    from lab import provider

    _warn_of_slow_processors((env,) if env else DESIGNS)
    paths = Paths.default()
    if find_running_daemon(paths):  # its own memory and disk space would count as missing
        typer.echo("the lab is up: this computer can run it")
        return
    problems = provider.find_problems(paths)
    for problem in problems:
        typer.echo(problem)
    if problems:
        raise typer.Exit(1)
    typer.echo("this computer can run the lab")


@app.command()
def serve(
    content_directory: Annotated[
        Path | None, typer.Option("--content", help="Directory that the mirror serves. Default: build it.", exists=True)
    ] = None,
) -> None:
    """Run the lab's daemon in the foreground until Ctrl-C. `up` does this in the background."""
    from lab import provider
    from lab.daemon import supervisor
    from lab.mirror import content

    paths = Paths.default()
    try:
        content_path = content_directory or content.build(typer.echo, paths)
        supervisor.Supervisor(paths, provider.FOLDER, content_path).run()
    except (LabBusyError, BuildError, OSError) as error:
        _fail(str(error))


if __name__ == "__main__":
    app()
