"""`haproof load`: send load to a site, find its capacity, and write reports."""

import shlex
import shutil
import sys
import textwrap
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import dropwhile
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from common.command import spell
from common.errors import CommandError, expecting
from common.options import DEFAULT_ENV, Env, Json, Plan, describe_group
from common.redaction.filter import SecretFilter

if TYPE_CHECKING:
    from load.capacity.result import CapacityResult

OBJECTIVE_MISSED, INVALID = 1, 3  # exit codes of results
DEFAULT_RATE = 10.0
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


@contextmanager
def _exit_on(*error_types: type[Exception]) -> Iterator[None]:
    """Leave these errors and Ctrl-C to `common.exits`."""
    from load.results.record import INTERRUPTED

    try:
        with expecting(*error_types):
            yield
    except KeyboardInterrupt as error:
        raise CommandError(INTERRUPTED) from error


def _command() -> str:
    words = map(SecretFilter().text, dropwhile(lambda word: word == "load", sys.argv[1:]))
    return spell(shlex.join(["haproof", "load", *words]))


def _list_log_files(first: list[Path] | None, more: list[Path] | None, hosts: list[str] | None) -> tuple[Path, ...]:
    """A shell expands `--access-log access.log*` to one option and further arguments."""
    if more and not first:
        raise CommandError(f"unexpected argument “{more[0]}”; the files of a log follow --access-log")
    if hosts and not first:
        raise CommandError("--log-host needs --access-log")
    return (*(first or ()), *(more or ()))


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
    from rich.console import Console

    from certificate.output.evidence import make_private
    from load import campaign
    from load.results import report
    from load.results.record import read_header
    from load.run import CoordinatorAddress, read_secret
    from load.workers.arrivals import Shape, build_segments

    console = Console(stderr=True, highlight=False, soft_wrap=True, markup=False, emoji=False)
    length = f"{duration:g} s" if duration < 60 else f"{duration / 60:.3g} min"
    at_peak = rate is None and bool(access_log)
    if rate is None:
        rate = 1.0 if at_peak else DEFAULT_RATE
    amount = "the peak of the log" if at_peak else f"{rate:g} visitors per second"
    description = f"{amount} ({shape}) for {length}"
    options = campaign.RunOptions(
        _command(),
        env,
        to,
        chaos,
        workers + remote_workers,
        visits,
        out,
        confirm_host,
        contact,
        dry_run,
        locustfile,
        _list_log_files(access_log, more_files, log_host),
        tuple(log_host or ()),
    )
    with _exit_on(*campaign.EXPECTED_ERRORS):
        secret = read_secret() if remote_workers and not dry_run else ""
        segments = build_segments(Shape(shape), rate, duration)
        listen_at = CoordinatorAddress(bind, port, remote_workers, secret=secret)
        done = campaign.run_load_test(
            options,
            segments,
            seed,
            listen_at,
            description,
            console.print,
            rolling_update=rolling_update,
            at_peak=at_peak,
        )
        if done is None:
            return
        folder, summary = done
        header = read_header(folder)
        verdict = report.describe_result(header, summary)
        make_private(folder)
    figures = f"{report.describe_p95(summary)}, {summary.failed_share:.2%} failed"
    figures += f", {summary.throughput:.1f} successful per second"
    if summary.hit_ratio is not None:
        figures += f", {summary.hit_ratio:.0%} from the page cache"
    for warning in report.list_warnings(header, summary):
        console.print(warning)
    if orders := report.describe_orders(summary):
        console.print(orders)
    console.print(f"{verdict}; {figures}\n{folder / report.PAGE}")
    if as_json:
        typer.echo((folder / report.DATA).read_text(), nl=False)
    raise typer.Exit(_exit_code(invalid=bool(summary.invalid_reason), missed=verdict.startswith(report.MISSED)))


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
    from rich.console import Console

    from certificate.output.evidence import make_private
    from load import campaign

    if orders and (visits or locustfile or access_log):
        raise CommandError("--orders takes the place of --visits, --locustfile and --access-log: give only one of them")
    console = Console(stderr=True, highlight=False, soft_wrap=True, markup=False, emoji=False)
    options = campaign.RunOptions(
        _command(),
        env,
        to,
        chaos,
        workers,
        "order" if orders else visits,
        out,
        contact=contact,
        dry_run=dry_run,
        locustfile=locustfile,
        log_files=_list_log_files(access_log, more_files, log_host),
        log_hosts=tuple(log_host or ()),
    )
    with _exit_on(*campaign.EXPECTED_ERRORS):
        folder = campaign.search_capacity(options, start, duration, seed, console.print, degraded=degraded, hold_s=hold)
        if folder is None:
            return
        result = _report_capacity(folder, console.print)
        make_private(folder)
    if result.incomplete:
        typer.echo(f"incomplete: {result.incomplete}", err=True)
    raise typer.Exit(_capacity_exit_code(result))


def _exit_code(*, invalid: bool, missed: bool) -> int:
    return INVALID if invalid else OBJECTIVE_MISSED if missed else 0


def _capacity_exit_code(result: "CapacityResult") -> int:
    from load.capacity.answers import answer_questions

    is_bad = any(answer.is_bad for answer in answer_questions(result))
    without_capacity = not all(search.capacity.highest_passing_rate for search in result.searched)
    return _exit_code(invalid=bool(result.incomplete), missed=without_capacity or is_bad)


def _fit_terminal(text: str) -> str:
    """Break long lines between words; programs that read the output get whole lines."""
    if not (sys.stdout.isatty() and sys.stderr.isatty()):
        return text
    width = shutil.get_terminal_size().columns
    return "\n".join(textwrap.fill(line, width, subsequent_indent="  ") for line in text.splitlines())


def _report_capacity(folder: Path, say: Callable[[str], None]) -> "CapacityResult":
    """Write the report of a capacity search, and print its results."""
    from load.capacity import report as capacity_report
    from load.capacity.answers import answer_questions
    from load.results import report

    result = capacity_report.write(folder)
    if result.healthy and result.healthy.has_result:
        for answer in answer_questions(result):
            say(_fit_terminal(f"{answer.question}\n  {answer.text}"))
    for row in capacity_report.summarize_conditions(result):
        say(_fit_terminal(capacity_report.describe_capacity(row)))
    if warning := capacity_report.describe_unfinished(result):
        say(warning)
    say(str(folder / report.PAGE))
    return result


@app.command()
def work(
    master: Annotated[str, typer.Argument(metavar="HOST:PORT", help="--bind and --port of the `load run` to join")],
    workers: Workers = 1,
) -> None:
    """Send a share of another machine's load test. Ends with that test, and reads its secret from standard input."""
    from load.run import LoadNotStarted, read_secret, start_generator

    host, _, port = master.rpartition(":")
    if not host or not port.isdigit():
        raise CommandError(f"“{master}” is not the address of a coordinator: expected HOST:PORT")
    with _exit_on(LoadNotStarted), ExitStack() as ending:
        secret = read_secret()
        processes = [ending.enter_context(start_generator(["worker", host, port], secret)) for _ in range(workers)]
        codes = [process.wait() for process in processes]
    if any(codes):
        raise CommandError(f"a worker exited with code {max(codes)}: is `load run --bind` running at {master}?")


@app.command("report")
def report_again(folder: Annotated[Path, typer.Argument(help="Of a load test or a capacity search.")]) -> None:
    """Evaluate the results again. Rewrites the page, JSON and CSV; needs no target. Exit codes as for `run`."""
    from load.capacity.result import FILE as CAPACITY_FILE
    from load.results import report
    from load.results.record import RecordError, read_header

    with _exit_on(RecordError, OSError, ValueError):
        if (folder / CAPACITY_FILE).exists():
            raise typer.Exit(_capacity_exit_code(_report_capacity(folder, typer.echo)))
        summary = report.write(folder)
        verdict = report.describe_result(read_header(folder), summary)
    if orders := report.describe_orders(summary):
        typer.echo(orders)
    typer.echo(f"{verdict}; {report.describe_p95(summary)}, {summary.requests} requests; {folder / report.PAGE}")
    raise typer.Exit(_exit_code(invalid=bool(summary.invalid_reason), missed=verdict.startswith(report.MISSED)))
