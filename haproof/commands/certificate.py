"""`haproof certificate`: verify a certificate, evaluate it again, and compare runs."""

from pathlib import Path
from typing import Annotated

import typer

from certificate import EXAMPLE
from common.options import DEFAULT_ENV, Env, Json, describe_group

app = typer.Typer(**describe_group("certificate"))
Folder = Annotated[Path, typer.Argument(help="A run's folder: out/ENVIRONMENT/TIME, or out/ENVIRONMENT/latest.")]


@app.command()
def verify(
    folder: Folder,
    env: Env = "",
    max_age: Annotated[str, typer.Option(help="Maximum time since the end of the run, such as 36h.")] = "",
    key: Annotated[
        list[Path] | None,
        typer.Option(
            help="Trust this key only, public or private; may be repeated (default: your own and pinned ones)."
        ),
    ] = None,
    as_json: Json = False,
) -> None:
    """Check the signature and every file; works offline.

    With --env or --max-age, the command is a gate: the run must also have passed.

    Exit codes: 0 unchanged and signed by a known key, 1 a file changed, or the gate refuses the run,
    2 an error, such as no signature that can be read, 3 the key is unknown: anybody may have signed it.
    """
    from certificate import commands

    commands.verify(folder, env, max_age, key, as_json=as_json)


@app.command()
def example() -> None:
    """Show where the recording of a certificate is; needs no target.

    Exit codes: 0 shown, 2 an error.
    """
    typer.echo(f"A recording of a run on the embedded lab. Open it in a browser:\n{EXAMPLE.resolve().as_uri()}")


@app.command()
def judge(folder: Folder) -> None:
    """Evaluate the scenarios' results again; needs no target.

    Exit codes: 0 the same verdicts, 1 the certificate has other verdicts, 2 an error.
    """
    from certificate import commands

    commands.judge(folder)


@app.command()
def history(
    env: Env = DEFAULT_ENV,
    last: Annotated[int, typer.Option(min=1, help="How many runs.")] = 10,
) -> None:
    """Show the verdicts and figures of past runs.

    After an edit of the file, figures are compared with those before it.

    Exit codes: 0 shown, 2 an error.
    """
    from certificate.history import command

    command.history(env, last)
