"""`haproof chaos`: run drills, undo leftover faults, evaluate records, and show what is broken."""

import gc
from pathlib import Path
from typing import Annotated

import typer

from common.options import DEFAULT_ENV, Chaos, Env, Json, Plan, describe_group

EXIT_CODES = "Exit codes: 0 passed, 1 failed, 2 not started or unreadable, 3 inconclusive or not tested."

app = typer.Typer(**describe_group("chaos", EXIT_CODES))
Name = Annotated[str, typer.Argument(help="Name of a drill from `list`, or upgrade, or update.")]
Seed = Annotated[int | None, typer.Option(help="Seed for random choices; by default a new one each time.")]
Out = Annotated[Path, typer.Option(help="Folder for records; each run creates a new one in it.")]
Verbose = Annotated[bool, typer.Option("--verbose", "-v", help="Also show all outages, and how limits are computed.")]


@app.command(name="list")
def list_drills(as_json: Json = False, env: Env = DEFAULT_ENV) -> None:
    """List all drills, with those of your feature files."""
    from chaos import listing

    listing.list_drills(env, as_json=as_json)


@app.command(name="steps")
def list_steps() -> None:
    """List the steps for your own feature files."""
    from chaos.own.sentences import format_sentences

    typer.echo(format_sentences(), nl=False)


@app.command(name="faults")
def list_faults() -> None:
    """List all faults, and the words that select their targets."""
    from chaos.faults.kinds import KINDS
    from chaos.faults.selection import CANDIDATES

    typer.echo("\n".join([*KINDS, "", f"targets: a machine's name, or {', '.join(CANDIDATES)}"]))


@app.command()
def run(
    name: Name,
    chaos: Chaos = "",
    env: Env = DEFAULT_ENV,
    seed: Seed = None,
    out: Out = Path("out"),
    verbose: Verbose = False,
    dry_run: Plan = False,
    more: Annotated[list[str] | None, typer.Argument(help="More drills, which run one after another.")] = None,
    runs: Annotated[int, typer.Option(min=1, help="How often each drill runs, each time with the next seed.")] = 1,
) -> None:
    """Run a drill and evaluate it. Ctrl-C undoes the fault and evaluates what was recorded until then.

    After a drill that has failed, no other starts.
    """
    from chaos import commands

    commands.run(name, chaos, env, seed, out, verbose=verbose, dry_run=dry_run, more=more or (), runs=runs)


@app.command(name="strike")
def inject_fault(
    fault: Annotated[str, typer.Argument(help="Name of a fault, see `faults`.")],
    target: Annotated[str, typer.Argument(help="A machine's name, or a target from `faults`.")],
    chaos: Chaos,
    env: Env = DEFAULT_ENV,
    seed: Seed = None,
    hold: Annotated[float, typer.Option(min=1, help="Seconds until the fault is undone.")] = 30,
    peers: Annotated[str, typer.Option(help="For a partition: the machines to cut it off from.")] = "",
    out: Out = Path("out"),
) -> None:
    """Inject one fault of your choice and undo it. Afterwards all must be healthy and nothing lost."""
    from chaos import commands

    commands.inject_fault(fault, target, chaos, env, seed, hold, peers, out)


@app.command()
def storm(
    chaos: Chaos,
    env: Env = DEFAULT_ENV,
    seed: Seed = None,
    drills: Annotated[int, typer.Option(min=1, help="Number of faults.")] = 4,
    duration: Annotated[float, typer.Option(min=10, help="Seconds within which all faults happen.")] = 90,
    shrink: Annotated[bool, typer.Option(help="Reduce a failing schedule to the smallest that still fails.")] = False,
    out: Out = Path("out"),
) -> None:
    """Inject random faults that overlap, and undo them. Afterwards all must be healthy and nothing lost."""
    from chaos import commands

    commands.storm(chaos, env, seed, drills, duration, out, shrink=shrink)


@app.command()
def heal(env: Env = DEFAULT_ENV) -> None:
    """Undo faults that a drill left behind.

    Exit codes: 0 no fault is left, 1 an error, 2 the target is in use.
    """
    from chaos import commands

    commands.heal(env)


@app.command()
def status(env: Env = DEFAULT_ENV, as_json: Json = False) -> None:
    """Say whether the site works, and what to type if not.

    Says at once what visitors get, and within a minute what is broken and what to type. Changes nothing.

    Exit codes: 0 healthy, 1 the site is down, 2 unknown, 3 it works, but something is broken or was not checked.
    """
    gc.set_threshold(100_000)  # by default, the collector takes a quarter of the CPU time of the imports
    from diagnosis.glance import glance_at

    if not as_json:
        glance_at(env)
    from diagnosis.command import print_status

    print_status(env, as_json=as_json)


@app.command(name="judge")
def judge_folder(
    folder: Annotated[Path, typer.Argument(help="Folder of a drill's record.")], verbose: Verbose = False
) -> None:
    """Evaluate a saved record again; needs no target."""
    from chaos.evaluation import command

    command.judge_folder(folder, verbose=verbose)
