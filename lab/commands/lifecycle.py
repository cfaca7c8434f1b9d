"""`haproof lab up`, `down` and `serve`."""

import shutil
from pathlib import Path

import typer

from lab import provider
from lab.commands.daemon import failing_on, has_cluster
from lab.daemon.lock import LabBusyError
from lab.mirror import choice, content
from lab.mirror.store import BuildError
from lab.paths import Paths
from lab.pve import hosts
from lab.pve.backups import JOBS_FILE
from lab.pve.ha_config import HA_FILE

# `down --delete` removes these from the state directory; the token, keys and certificates stay. It also removes the
# emulated Cloudflare account: a new target has a new id and could not take over the public host.
MACHINE_DIRECTORIES = ("guests", "qemu-server", "storage", "tasks", "nas")
CLOUDFLARE_ACCOUNT_FILE = Path("edge/cloudflare.json")


def up(share: bool, source: str) -> None:
    """Start the lab, and print where it is."""
    with failing_on(provider.LabError, LabBusyError, BuildError):
        daemon = provider.up(Paths.default(), share=share, source=source)
    address = hosts.create_hosts()[0].address if has_cluster(daemon) else hosts.SINGLE_ADDRESS
    typer.echo(f"the lab is up: process {daemon.pid}, started from {daemon.folder}, API https://{address}:8006")


def down(delete: bool) -> None:
    """Stop the lab; with `delete`, also remove its machines."""
    paths = Paths.default()
    with failing_on(provider.LabError):
        provider.down(paths)
    if delete:
        for name in MACHINE_DIRECTORIES:
            shutil.rmtree(paths.state / name, ignore_errors=True)
        for file in (CLOUDFLARE_ACCOUNT_FILE, hosts.HOSTS_FILE, HA_FILE, JOBS_FILE, choice.FILE):
            (paths.state / file).unlink(missing_ok=True)
    typer.echo("the lab is down" + (" and its machines are deleted" if delete else ""))


def serve(content_directory: Path | None) -> None:
    """Run the daemon in this process; without a directory, build the mirror's content first."""
    from lab.daemon.supervisor import Supervisor  # noqa: PLC0415 - slow, and only the daemon needs it

    paths = Paths.default()
    with failing_on(LabBusyError, BuildError, OSError):
        Supervisor(paths, provider.FOLDER, content_directory or content.build(typer.echo, paths)).run()
