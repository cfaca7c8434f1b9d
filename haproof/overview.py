"""`haproof check --kubeconfig FILE`: a first answer for all applications of a cluster, without an environment file."""

import argparse
import os
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory

import typer

from common.errors import CommandError
from common.folders import abbreviate_home
from common.text import escape_line
from existing.advice.overview import survey_cluster
from existing.advice.overview_output import format_overview, write_overview_page
from existing.advice.text import wrap
from existing.cluster.machines import SiteUnclear
from existing.cluster.session import DISCOVERY_TIMEOUT_S, MALFORMED, explain_malformed
from provisioning.clients.kubeconfig import ClusterReader, ClusterUnreadable

INCONCLUSIVE = 6  # exit code, as that of a check with a file


class WrongOption(CommandError):
    """Its exit code is that of a check with a file."""

    exit_code = 4


def run(kubeconfig: str, context: str, arguments: Sequence[str], *, as_json: bool) -> int:
    """Print the overview, and write its page below `--out` of `arguments`; returns the exit code.

    Raises CommandError.
    """
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument("--out", type=Path, nargs="?", default=Path("out"))
    options, others = parser.parse_known_args(arguments)
    if others or not options.out:
        found = " ".join(arguments)
        raise WrongOption(_wrap(f"--kubeconfig takes only --context NAME, --out FOLDER and --json; found {found}"))
    file = Path(os.path.expanduser(kubeconfig)).absolute()
    shown = abbreviate_home(file)
    try:
        with TemporaryDirectory() as keys:
            reader = ClusterReader(file, context or None, Path(keys), DISCOVERY_TIMEOUT_S, repeats=True)
            overview = survey_cluster(reader, shown)
    except (ClusterUnreadable, SiteUnclear, *MALFORMED) as error:
        message = explain_malformed(error) if isinstance(error, MALFORMED) else str(error)
        raise CommandError(_wrap(f"--kubeconfig: {message.replace('`context`', '--context')}")) from error
    folder = options.out / "cluster" / f"{datetime.now(UTC):%Y%m%dT%H%M%SZ}"
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        page = write_overview_page(folder, overview)
    except OSError as error:
        message = f"{folder} cannot be written ({error.strerror}); name another folder with --out"
        raise CommandError(_wrap(message)) from error
    typer.echo(overview.format_json() if as_json else "\n".join(format_overview(overview, page)))
    return INCONCLUSIVE if overview.is_inconclusive else 0


def _wrap(error: str) -> str:
    return wrap(escape_line(error), "", "  ")
