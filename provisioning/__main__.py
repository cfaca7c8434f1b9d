"""`python -m provisioning`: `haproof build`, with `restore` and `update` as options."""

from typing import Annotated

import typer

from common.options import DEFAULT_ENV, Env, GiveUp, Json, Plan, Yes, run_command


def main(
    env: Env = DEFAULT_ENV,
    plan: Plan = False,
    yes: Yes = False,
    give_up: GiveUp = None,
    restore: Annotated[str, typer.Option(metavar="newest|ID|FOLDER", help="As `haproof restore`.")] = "",
    as_json: Json = False,
    update: Annotated[bool, typer.Option("--update", help="As `haproof update`.")] = False,
) -> None:
    """As `haproof build`."""
    from haproof.build import Build

    build = Build(env, plan=plan, yes=yes, give_up=give_up or (), restore=restore, update=update, as_json=as_json)
    raise typer.Exit(build.run())


if __name__ == "__main__":
    run_command(main)
