"""`haproof load`: send load to a site, find its capacity, and write reports."""

from pathlib import Path
from typing import Annotated, Literal

import typer

from common.options import DEFAULT_ENV, Env, Json, Plan, describe_group

app = typer.Typer(**describe_group("load"))
ShapeName = Literal["constant", "ramp", "steps", "spike"]
To = Annotated[str, typer.Option(help="Where visitors go: vip, public, or a URL (only that page is requested).")]
Chaos = Annotated[
    str,
    typer.Option(metavar="NAME", help="Repeat the environment's name to permit writes, overload and power cuts."),
]
ConfirmHost = Annotated[
    str, typer.Option(metavar="HOST", help="Repeat the URL's host to confirm that its owner agrees (other sites only).")
]
Contact = Annotated[
    str, typer.Option(help="E-mail address or URL in the User-Agent, for the site's owner (default: load.contact).")
]
Workers = Annotated[int, typer.Option(min=1, help="Worker processes on this machine.")]
Visits = Annotated[
    str,
    typer.Option(
        help="Replaces load.weights; comma-separated: page, read, search, comment, order, edit, publish, upload."
    ),
]
LocustfilePath = Annotated[
    Path | None, typer.Option(metavar="FILE", help="Your own locustfile: its users are the visits (docs/load.md).")
]
AccessLogs = Annotated[
    list[Path] | None,
    typer.Option(metavar="FILE...", help="The files of an access log, also compressed: its peak and its pages."),
]
MoreFiles = Annotated[list[Path] | None, typer.Argument(hidden=True)]  # of --access-log
LogHosts = Annotated[
    list[str] | None,
    typer.Option(metavar="HOST", help="A host of the log whose visitors count; repeatable (default: the site's own)."),
]
Out = Annotated[Path | None, typer.Option(help="Folder for the results, must not exist (default: below out/).")]


@app.command("run")
def run_once(
    rate: Annotated[
        float | None,
        typer.Option(
            help="Arrivals per second; for `spike`, the base rate (default: 10, or the peak of --access-log)."
        ),
    ] = None,
    duration: Annotated[float, typer.Option(help="Seconds during which visitors arrive.")] = 60.0,
    shape: Annotated[ShapeName, typer.Option(help="How the rate changes during the run.")] = "constant",
    to: To = "vip",
    env: Env = DEFAULT_ENV,
    workers: Workers = 1,
    seed: Annotated[int | None, typer.Option(help="Random (Poisson) arrivals by this seed (default: even).")] = None,
    visits: Visits = "",
    rolling_update: Annotated[
        bool, typer.Option("--rolling-update", help="Replace every replica during the run (needs --chaos NAME).")
    ] = False,
    chaos: Chaos = "",
    bind: Annotated[str, typer.Option(help="Address to listen on for remote workers.")] = "127.0.0.1",
    port: Annotated[int, typer.Option(help="Port to listen on for remote workers (default: any free one).")] = 0,
    remote_workers: Annotated[
        int, typer.Option("--remote-workers", "--elsewhere", min=0, help="Number of remote workers to wait for.")
    ] = 0,
    out: Out = None,
    confirm_host: ConfirmHost = "",
    contact: Contact = "",
    dry_run: Plan = False,
    locustfile: LocustfilePath = None,
    as_json: Json = False,
    access_log: AccessLogs = None,
    more_files: MoreFiles = None,
    log_host: LogHosts = None,
) -> None:
    """Send visitors and measure how long they wait.

    Exit codes: 0 the objective was met, or there is none; 1 it was missed; 2 nothing was sent; 3 the run is invalid,
    or its results could not be saved.
    """
    from load.campaign import Campaign, list_log_files
    from load.run import CoordinatorAddress

    logs, count = list_log_files(access_log, more_files, log_host), workers + remote_workers
    test = Campaign(env, to, chaos, count, visits, out, contact, dry_run, locustfile, logs, log_host, confirm_host)
    address = CoordinatorAddress(bind, port, remote_workers)
    test.run_test(shape, rate, duration, seed, address, rolling_update=rolling_update, as_json=as_json)


@app.command("capacity")
def find_capacity(
    start: Annotated[
        float | None, typer.Option(help="Arrivals per second in the first trial (default: 4; fewer with orders).")
    ] = None,
    duration: Annotated[float, typer.Option(help="Seconds per short trial; longer if its visits need that.")] = 20.0,
    to: To = "vip",
    env: Env = DEFAULT_ENV,
    chaos: Chaos = "",
    workers: Workers = 1,
    seed: Annotated[int, typer.Option(help="For the arrivals, and for the choice of machines to power off.")] = 1,
    visits: Visits = "",
    degraded: Annotated[
        bool, typer.Option("--degraded", help="Search again with a worker, then with a data node, powered off.")
    ] = False,
    out: Out = None,
    contact: Contact = "",
    dry_run: Plan = False,
    locustfile: LocustfilePath = None,
    hold: Annotated[
        float | None, typer.Option(help="Seconds for which the result must hold (default: 120, or ten visits).")
    ] = None,
    access_log: AccessLogs = None,
    more_files: MoreFiles = None,
    log_host: LogHosts = None,
    orders: Annotated[
        bool, typer.Option("--orders", help="How many orders an hour? Each visitor orders (needs wordpress.test_shop).")
    ] = False,
) -> None:
    """Find the highest rate that meets load.objective for minutes, and say what limits it.

    Raises the rate until the site fails, and so needs --chaos NAME.

    Exit codes: 0 found; 1 the peak does not fit, also if only without a machine, or even the lowest rate misses the
    objective; 2 nothing was sent; 3 the search stopped early or a trial was invalid: the report has the results so far,
    marked incomplete.
    """
    from load.campaign import Campaign, list_log_files

    logs = list_log_files(access_log, more_files, log_host)
    search = Campaign(env, to, chaos, workers, visits, out, contact, dry_run, locustfile, logs, log_host)
    search.find_capacity(start, duration, hold, seed, degraded=degraded, orders=orders)


@app.command()
def work(
    master: Annotated[str, typer.Argument(metavar="HOST:PORT", help="--bind and --port of the `load run` to join")],
    workers: Workers = 1,
) -> None:
    """Send a share of another machine's load test. Ends with that test, and reads its secret from standard input."""
    from load import campaign

    campaign.work(master, workers)


@app.command("report")
def report_again(folder: Annotated[Path, typer.Argument(help="Of a load test or a capacity search.")]) -> None:
    """Evaluate the results again. Rewrites the page, JSON and CSV; needs no target. Exit codes as for `run`."""
    from load import outcome

    outcome.report_again(folder)
