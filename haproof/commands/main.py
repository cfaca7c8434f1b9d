"""The commands of `haproof` that are in no group. Each group has a module of its own."""

import importlib
import signal
import subprocess
import sys
from pathlib import Path
from typing import Annotated, Any, NoReturn

import typer

from common.errors import CommandError
from common.options import DEFAULT_ENV, GROUPS, Chaos, Confirm, Env, GiveUp, Json, Plan, QuickGroup, Yes
from haproof.commands.chaos import heal, status
from haproof.location import TREE

TO_PYTEST = {"allow_extra_args": True, "ignore_unknown_options": True}


class LazyGroups(QuickGroup):
    """Replaces the placeholder of a group with its commands when it is chosen."""

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        """As in click."""
        if args[0] in GROUPS:
            module = importlib.import_module(f"haproof.commands.{args[0]}")
            self.commands[args[0]] = typer.main.get_group(module.app)
            self.commands[args[0]].name = args[0]
        return super().resolve_command(ctx, args)


app = typer.Typer(cls=LazyGroups, no_args_is_help=True, rich_markup_mode=None, pretty_exceptions_enable=False)


def _print_version(is_asked: bool) -> None:
    if is_asked:
        from common.version import read_release

        typer.echo(f"haproof {read_release(TREE)}")
        raise typer.Exit


@app.callback()
def main(
    version: Annotated[
        bool,
        typer.Option("--version", callback=_print_version, is_eager=True, help="Print the version, and exit."),
    ] = False,
) -> None:
    """Build a highly available WordPress from one file, and test each promise made about it."""


@app.command()
def init(
    name: Annotated[str, typer.Argument(help="Name of the site; the file is NAME.toml.")],
    design: Annotated[
        str,
        typer.Option(help="Built-in design: seed, ha-seed, or for the lab: lab, ha, supported, cached, cluster, nas."),
    ] = "seed",
    api_url: Annotated[str, typer.Option(metavar="URL", help="Proxmox VE, such as https://192.0.2.5:8006.")] = "",
    ca: Annotated[str, typer.Option(metavar="FILE", help="Copy of the host's /etc/pve/pve-root-ca.pem.")] = "",
    token_id: Annotated[str, typer.Option(help="Name of the API token: USER@REALM!NAME.")] = "",
    token: Annotated[str, typer.Option(help="Where its value is: env:NAME or file:PATH.")] = "",
    node: Annotated[str, typer.Option(help="Node of Proxmox VE.")] = "",
    storage: Annotated[str, typer.Option(help="Storage for the disks of machines.")] = "",
    import_storage: Annotated[str, typer.Option(help="Storage for the cloud image.")] = "",
    cluster_bridge: Annotated[str, typer.Option(help="Bridge for Kubernetes and the site.")] = "",
    database_bridge: Annotated[str, typer.Option(help="Bridge for the database.")] = "",
    title: Annotated[str, typer.Option(help="Title of the site.")] = "",
    admin_user: Annotated[str, typer.Option(help="Login name of its administrator.")] = "",
    admin_email: Annotated[str, typer.Option(help="E-mail address of its administrator.")] = "",
    public_host: Annotated[
        str, typer.Option(help="Host name at Cloudflare; without one, the site is not public.")
    ] = "",
    account_id: Annotated[str, typer.Option(help="ID of the Cloudflare account.")] = "",
    zone_id: Annotated[str, typer.Option(help="ID of the domain's zone at Cloudflare.")] = "",
    cloudflare_token: Annotated[str, typer.Option(help="Where its API token is: env:NAME or file:PATH.")] = "",
    page_cache: Annotated[str, typer.Option(metavar="yes|no", help="Cache public pages on the tunnel machines.")] = "",
    nas: Annotated[str, typer.Option(metavar="ADDRESS:/EXPORT", help="NAS for the site's files, or none.")] = "",
    backup_repository: Annotated[
        str, typer.Option(metavar="URL|none", help="restic's repository on another device; none for no backups.")
    ] = "",
    backup_private_key: Annotated[str, typer.Option(help="SSH key for an sftp: repository: file:PATH.")] = "",
    backup_host_key: Annotated[str, typer.Option(help="Host key of its machine: ssh-ed25519 AAAA...")] = "",
) -> None:
    """Write the environment file of a new site.

    Reads nodes, storages, bridges and free VM ids from Proxmox VE, and asks for what no option says. Creates passwords
    and an SSH key in the folder NAME.secrets. Then checks the host and all downloads; nothing is changed there.
    """
    given = {key: value for key, value in locals().items() if key not in ("name", "design") and value}
    from provisioning.init.command import run

    run(name, design, given, Path.cwd())


@app.command()
def plan(
    env: Env = DEFAULT_ENV,
    give_up: GiveUp = None,
    as_json: Json = False,
    report: Annotated[Path | None, typer.Option(metavar="FILE", help="Also write it to FILE, without secrets.")] = None,
) -> None:
    """Show what a build would change.

    Also lists the promises that would stay untested, and the drills that the changes can affect.

    Exit codes: 0 nothing to change, 1 an error, 7 changes.
    """
    _build_target(env, plan=True, give_up=give_up or (), as_json=as_json, report=report)


@app.command()
def build(
    env: Env = DEFAULT_ENV, plan: Plan = False, yes: Yes = False, give_up: GiveUp = None, as_json: Json = False
) -> None:
    """Build the target, or apply edits of its file.

    A second run changes nothing. After a failure or Ctrl-C, run the same command again to continue.

    Exit codes: 0 done, 1 an error, 7 a plan with changes, 130 Ctrl-C.
    """
    _build_target(env, plan=plan, yes=yes, give_up=give_up or (), as_json=as_json)


@app.command()
def update(env: Env = DEFAULT_ENV, plan: Plan = False, yes: Yes = False, as_json: Json = False) -> None:
    """Install security updates on all machines.

    After a build, each machine in turn gets all updates of its packages, and restarts. To measure what visitors notice
    of that, run `haproof chaos run update` instead.

    Exit codes: as for build.
    """
    _build_target(env, plan=plan, yes=yes, as_json=as_json, update=True)


@app.command(context_settings=TO_PYTEST)
def certify(
    context: typer.Context,
    env: Env = "",
    chaos: Chaos = "",
    yes: Annotated[
        bool, typer.Option("--yes", help="Allow steps that interrupt visitors, and install what the lab lacks.")
    ] = False,
    as_json: Json = False,
) -> None:
    """Build, test every promise, and sign a certificate.

    Without --env, it certifies the lab, with permission for drills. Other options go to pytest, such as --drills all,
    --seed N, --no-build, --out FOLDER and -k WORD; -q hides scenarios that pass, and -v shows pytest's own output.

    Exit codes: 0 nothing failed, 1 a scenario failed, 2 not started or Ctrl-C, 3 a crash or a later error, 4 a wrong
    option, 5 no scenario is selected, 6 inconclusive.
    """
    from haproof.scenarios import run_scenarios

    permission = chaos if env or chaos else DEFAULT_ENV
    arguments = [f"--chaos={permission}", *(["--yes"] if yes else []), *context.args]
    raise typer.Exit(run_scenarios(env or DEFAULT_ENV, arguments, install=True, yes=yes, as_json=as_json))


@app.command(context_settings=TO_PYTEST)
def check(
    context: typer.Context,
    env: Env = "",
    as_json: Json = False,
    kubeconfig: Annotated[
        str, typer.Option(metavar="FILE", help="Instead of --env: predict outages of all applications of a cluster.")
    ] = "",
    kube_context: Annotated[
        str, typer.Option("--context", metavar="NAME", help="With --kubeconfig: another context than its current one.")
    ] = "",
    namespaces: Annotated[
        list[str] | None,
        typer.Option("--namespace", metavar="NAME", help="With --kubeconfig: only its applications; may be repeated."),
    ] = None,
    group_by: Annotated[
        str | None,
        typer.Option(
            metavar="LABEL", help="With --kubeconfig: also lose all nodes with each value; by default, zones."
        ),
    ] = None,
    fail_on: Annotated[
        str | None,
        typer.Option(metavar="LOSS", help="With --kubeconfig: down-until-back, down, errors, unknown, or seconds."),
    ] = None,
    junit: Annotated[
        Path | None, typer.Option(metavar="FILE", help="With --kubeconfig: write a JUnit case for each application.")
    ] = None,
) -> None:
    """Test the target as it is, without a build or a drill.

    Without --env, it checks the lab. Other options go to pytest, such as -k WORD.

    With --kubeconfig, it only reads the cluster's API, and prints the worst node of each published application. Its
    page goes to --out FOLDER. With --fail-on, it fails if an application would lose that much.

    Exit codes: as for certify.
    """
    has_cluster_options = kube_context or any(one is not None for one in (namespaces, group_by, fail_on, junit))
    if (kubeconfig and env) or (has_cluster_options and not kubeconfig):
        raise typer.BadParameter("use either --env, or --kubeconfig with its options")
    if kubeconfig:
        from haproof.overview import Options, run

        options = Options(kubeconfig, kube_context, namespaces or [], group_by, fail_on, junit, as_json, context.args)
        raise typer.Exit(run(options))
    from haproof.scenarios import run_scenarios

    arguments = ["--no-build", "-m", "acceptance", *context.args]
    raise typer.Exit(run_scenarios(env or DEFAULT_ENV, arguments, as_json=as_json))


@app.command()
def accept_cluster(env: Env) -> None:
    """Record another cluster for an existing site.

    Drills and nightly runs refuse a cluster other than the one that they saw first. Afterwards they use the one to
    which the kubeconfig leads now.

    Exit codes: 0 done, 2 an error.
    """
    from existing.cluster import session

    facts = session.accept_cluster(env).facts
    typer.echo(f"Recorded: {facts.origin}, with {facts.workload.name}.")


@app.command()
def compare(
    before: Annotated[Path, typer.Argument(help="Folder with certificates, drills, load tests or an overview.")],
    after: Annotated[Path, typer.Argument(help="Folder with the same tests after a change.")],
    as_json: Json = False,
    markdown: Annotated[Path | None, typer.Option(metavar="FILE", help="Also write it to FILE, as Markdown.")] = None,
    junit: Annotated[Path | None, typer.Option(metavar="FILE", help="Also write it to FILE, as JUnit XML.")] = None,
    show_all: Annotated[bool, typer.Option("--all", help="Also show the figures that are the same.")] = False,
) -> None:
    """Say whether a change has made anything worse.

    Compares outages, lost writes, response times and capacity, beyond their noise. Prints the answer, then what has
    changed or is in doubt. Needs no target. Of two overviews of check --kubeconfig, it compares each application's
    worst loss.

    Exit codes: 0 all was compared, and nothing is worse or has failed; 1 worse, or a later run has failed; 2 an error;
    3 in doubt or not comparable.
    """
    from haproof.compare.command import run

    raise typer.Exit(run(before, after, as_json=as_json, markdown=markdown, junit=junit, show_all=show_all))


app.command()(status)
app.command()(heal)


@app.command()
def report(
    env: Env = DEFAULT_ENV,
    out: Annotated[Path | None, typer.Option(metavar="FILE", help="New file; by default in this folder.")] = None,
) -> None:
    """Write a file for a bug report, without secrets.

    It has versions, settings, the plan, the last build and test run, and the machines' recent errors. Nothing is sent,
    and nothing is changed.
    """
    from haproof.report import run

    run(env, out)


@app.command()
def withdraw(
    pages: Annotated[list[str] | None, typer.Argument(metavar="URL...", help="URLs or paths of pages.")] = None,
    env: Env = DEFAULT_ENV,
    everything: Annotated[bool, typer.Option("--all", help="All pages, with lists and feeds.")] = False,
) -> None:
    """Purge pages from all page caches at once.

    Change or delete the post in WordPress first. Exit codes: 0 done, 1 an error, or a cache was not reached.
    """
    from provisioning.page_cache.withdraw import run

    raise typer.Exit(run(env, pages or (), everything=everything))


@app.command()
def restore(
    source: Annotated[
        str, typer.Argument(metavar="newest|ID|FOLDER", help="A backup, or a folder with an existing WordPress.")
    ],
    env: Env = DEFAULT_ENV,
    plan: Plan = False,
    yes: Yes = False,
    as_json: Json = False,
    print_sql: Annotated[
        bool, typer.Option("--print-sql", help="Only print a dump as it is converted for NDB; the source is its file.")
    ] = False,
) -> None:
    """Build a new target with the site of a backup or a folder.

    Exit codes: as for build.
    """
    if not print_sql:
        _build_target(env, plan=plan, yes=yes, restore=source, as_json=as_json)
    if not Path(source).is_file():
        raise CommandError(f"--print-sql: expected the file of a dump, such as FOLDER/site.sql, found {source}")
    # The process that a restore pipes into MySQL.
    code = subprocess.call([sys.executable, "-m", "provisioning.dumps", source])
    if code < 0:
        raise CommandError(f"{source} cannot be printed: {signal.strsignal(-code)}")
    raise typer.Exit(1 if code else 0)


@app.command()
def remove(env: Env, confirm: Confirm = "") -> None:
    """List what builds have created, or delete it.

    Exit codes: 0 nothing is left, 1 an error, 2 only listed.
    """
    from provisioning.removal import main as remove_target

    remove_target(env, confirm)


for group, summary in GROUPS.items():
    app.add_typer(typer.Typer(), name=group, help=summary)


def _build_target(env: str, **options: Any) -> NoReturn:
    from haproof.build import Build

    raise typer.Exit(Build(env, **options).run())
