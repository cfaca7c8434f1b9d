"""`haproof lab cache`: show or clean the entries of `lab.mirror.store`."""

import shutil
import time

import typer

from lab.mirror.store import BuildError, Entry, apt_archive, builds, key, size_bytes
from lab.paths import Paths


def _format_entry(entry: Entry) -> str:
    age_days = (time.time() - entry.used) / 86_400
    state = "  unfinished" if entry.partial else ""
    return f"{entry.size_bytes / 2**20:9.1f} MiB  used {age_days:4.1f} days ago  {entry.path.name}{state}"


def list_entries() -> None:
    """Show every entry with its size and last use."""
    paths = Paths.default()
    entries = builds(paths).entries()
    for entry in entries:
        typer.echo(_format_entry(entry))
    apt_bytes = size_bytes(apt_archive(paths))
    typer.echo(f"{apt_bytes / 2**20:9.1f} MiB  Debian packages")
    typer.echo(f"{(sum(e.size_bytes for e in entries) + apt_bytes) / 2**20:9.1f} MiB in {paths.cache}")


def prune(everything: bool) -> None:
    """Remove the entries that no recipe needs, or all of them; raises typer.Exit during a build."""
    # The list of entries must not wait for these imports.
    from lab.mirror.content import MINORS, SOURCES, URL, recipes  # noqa: PLC0415
    from lab.mirror.recipes.nas import NasSystem  # noqa: PLC0415
    from lab.mirror.recipes.virtual import VirtualTemplate  # noqa: PLC0415
    from lab.mirror.recipes.virtual_13 import VirtualTemplate13  # noqa: PLC0415

    paths = Paths.default()
    try:
        current = [recipe for source in SOURCES for recipe in recipes(source)]
        current += [recipe for minor in MINORS for recipe in recipes(kubernetes=minor)]
        current += [VirtualTemplate(URL), VirtualTemplate13(URL), NasSystem()]
        keep = set() if everything else {key(recipe) for recipe in current}
        for entry in builds(paths).prune(keep):
            typer.echo(f"removed {_format_entry(entry)}")
    except BuildError as error:
        typer.echo(str(error), err=True)
        raise typer.Exit(1) from error
    if everything:
        shutil.rmtree(apt_archive(paths), ignore_errors=True)
