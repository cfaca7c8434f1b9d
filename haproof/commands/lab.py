"""The commands of `haproof lab`. Each only passes its arguments on to `lab`, which no other module may import."""

from pathlib import Path
from typing import Annotated, Literal

import typer

from common.options import Env, QuickGroup, describe_group

DETAILS = (
    "It is an emulated Proxmox VE with real Debian machines, in an isolated network on this computer, whose own "
    "network does not change. Needs Linux and root."
)
# Everything after the command's own options belongs to the other program.
PASS_THROUGH = {"allow_extra_args": True, "ignore_unknown_options": True, "help_option_names": []}
HostName = Annotated[str, typer.Argument(metavar="HOST", help="pve, pve2 or pve3.")]
Machine = Annotated[str, typer.Argument(metavar="MACHINE", help="A machine's name or id.")]
Plug = Literal["off", "on"]
PowerCommand = Literal["start", "stop", "shutdown", "reboot", "reset", "suspend", "resume"]

app = typer.Typer(**describe_group("lab", DETAILS))
cache_app = typer.Typer(help="Show or clean the cache of built packages and images.")
app.add_typer(cache_app, name="cache", cls=QuickGroup)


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
    from lab.commands import lifecycle

    lifecycle.up(share, source)


@app.command()
def down(
    delete: Annotated[
        bool, typer.Option("--delete", help="Also delete all machines, their disks, backups and backup jobs.")
    ] = False,
) -> None:
    """Stop the lab. Shuts down its machines; removes its processes, mounts, namespaces, cgroups and loop devices."""
    from lab.commands import lifecycle

    lifecycle.down(delete)


@app.command()
def status() -> None:
    """Show the lab's hosts, machines and resources. Exits with 1 when it is not up."""
    from lab.commands.status import show_status

    show_status()


@app.command(name="exec", context_settings={"allow_extra_args": True, "allow_interspersed_args": False})
def execute(context: typer.Context, machine: Machine) -> None:
    """Run a command as root on a machine. Usage: exec MACHINE -- CMD... Without CMD, open a shell.

    Input, output, terminal and exit code pass through unchanged.
    """
    from lab.commands import shell

    shell.execute(machine, context.args)


@app.command()
def qm(power: PowerCommand, vmid: Annotated[int, typer.Argument(help="A machine's id, as `status` shows it.")]) -> None:
    """Start, stop, suspend or reset a machine. Like `qm` on Proxmox VE: qm start 220."""
    from lab.commands import machines

    machines.switch_power(power, vmid)


@app.command()
def host(power: Plug, name: HostName) -> None:
    """Pull the plug of a host of a cluster, or put it back. Example: host off pve2."""
    from lab.commands import daemon

    typer.echo(daemon.request("switch_power", name, power == "on"))


@app.command()
def nas(power: Plug) -> None:
    """Cut the power of the NAS, or bring it back. Example: nas off."""
    from lab.commands import daemon

    typer.echo(daemon.request("switch_nas", power == "on"))


@app.command()
def migrate(machine: Machine, target: HostName) -> None:
    """Move a machine to another host of a cluster, live if it runs."""
    from lab.commands import daemon

    typer.echo(daemon.request("migrate", machine, target))


@app.command(context_settings=PASS_THROUGH)
def kubectl() -> None:
    """Run kubectl as cluster admin on a control-plane node. All arguments go to kubectl."""
    from lab.commands import shell

    shell.run_kubectl()


@app.command()
def snapshot(name: str) -> None:
    """Take a snapshot of the disks of all machines. Running machines are suspended while it is taken."""
    from lab.commands import machines

    machines.take_snapshot(name)


@app.command()
def rollback(name: str) -> None:
    """Roll the disks of all machines back to a snapshot. Machines that were running are restarted."""
    from lab.commands import machines

    machines.roll_back(name)


@app.command()
def logs(lines: Annotated[int, typer.Option("--lines", "-n", help="Number of lines to show.")] = 100) -> None:
    """Show the end of the lab's log."""
    from lab.commands.status import show_log

    show_log(lines)


@app.command(name="doctor")
def examine(env: Env = "") -> None:
    """Check that this computer can run the lab. Prints each problem and its fix; exits with 1 if there is one.

    It also measures the processors, and warns if they are too slow for the drills of an environment: by default
    lab, ha and cluster.
    """
    from lab.commands import doctor

    doctor.examine(env)


@app.command()
def serve(
    content_directory: Annotated[
        Path | None, typer.Option("--content", help="Directory that the mirror serves. Default: build it.", exists=True)
    ] = None,
) -> None:
    """Run the lab's daemon in the foreground until Ctrl-C. `up` does this in the background."""
    from lab.commands import lifecycle

    lifecycle.serve(content_directory)


@cache_app.command("list")
def list_entries() -> None:
    """Show every entry with its size and last use."""
    from lab.commands import cache

    cache.list_entries()


@cache_app.command()
def prune(
    everything: Annotated[
        bool,
        typer.Option("--all", help="Also remove current entries and Debian packages; the next start builds all again."),
    ] = False,
) -> None:
    """Remove entries that this version of haproof does not use, and unfinished builds.

    Entries that a running lab serves stay.
    """
    from lab.commands import cache

    cache.prune(everything)
