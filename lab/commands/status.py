"""`haproof lab status` and `logs`."""

import typer
from rich.console import Console
from rich.table import Table

from lab.commands.daemon import connect_to_api, fail, has_cluster, list_hosts
from lab.daemon import resources
from lab.daemon.lock import find_running_daemon
from lab.paths import Paths


def show_status() -> None:
    """Print the hosts, machines and resources; raises typer.Exit when the lab is not up."""
    paths = Paths.default()
    daemon = find_running_daemon(paths)
    used = resources.find_resources(paths)
    if daemon is None:
        leftovers = f"; a crashed lab left {used}: remove them with `haproof lab down`" if used else ""
        typer.echo(f"the lab is not up{leftovers}")
        raise typer.Exit(1)
    typer.echo(f"up since {daemon.started}: process {daemon.pid}, started from {daemon.folder}; {used}")
    is_cluster, all_hosts = has_cluster(daemon), list_hosts(daemon)
    for each in all_hosts if is_cluster else ():
        master = ", master of HA" if each["is_master"] else ""
        typer.echo(f"host {each['name']}: {each['power']}, API {each['address']}, BMC {each['bmc_address']}{master}")
    api = connect_to_api(daemon)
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


def show_log(lines: int) -> None:
    """Print the last lines of the daemon's log."""
    log = Paths.default().state / "lab.log"
    if not log.exists():
        fail(f"no log at {log}: the lab was never started on this computer")
    for line in log.read_text(errors="replace").splitlines()[-lines:]:
        typer.echo(line)
