"""Writes the reference pages of promises and drills: `python -m tests.support.catalogue`."""

import tomllib
from collections.abc import Iterable, Sequence
from pathlib import Path

from certificate.features import get_tags, list_scenarios
from certificate.promises import EXISTING_SITE
from chaos.drills import DRILLS, Drill, FaultStep
from chaos.evaluation.doubt import TIMED_FETCHES_S
from chaos.faults.kinds import KINDS
from chaos.faults.selection import CANDIDATES, GROUPS
from chaos.own.sentences import SENTENCES
from results import tolerances
from results.names import OF_MACHINES, SERVICES

ROOT = Path(__file__).parents[2]
FEATURES = ROOT / "features"
SOURCE = "In a clone, `python -m tests.support.catalogue` writes this page."
PROMISES_PAGE = """\
# Promises

A [certificate](../concepts/certificate.md) has one verdict for each promise. Ids with P are the promises of the
baseline design, and ids with M are improvements on that design. Not every [design](../concepts/designs.md) keeps all
promises.

{built}

In these texts, a *master* is a control-plane node, and a *hypervisor* is a Proxmox VE host. M5 applies only to a site
with [its files on a NAS](../nas.md). Its limit is for the [wait](../concepts/evaluation.md#outages) until a person's
next confirmed order, post or upload.

## On an existing site
Only these promises apply to an [existing site](../start/existing-site.md):

{existing}

{source}
"""
DRILLS_PAGE = """\
# Drills, faults and services

These are the built-in drills; [Run drills](../chaos.md) explains how to use them. A certification runs the **core**
drills. A fault can last longer than listed, so that another machine has time to take over. Two more drills, `upgrade`
and `update`, [measure maintenance](../versions.md). An existing site has [other drills](../start/existing-site.md).
The [glossary](../concepts/glossary.md#names-in-commands-keys-and-reports) explains names such as `announcer`.

{drills}

## Faults
`haproof chaos strike` and [your own drills](../own-drills.md) accept these faults: {faults}.

## Targets of faults
Name a machine, or use one of these words to select a single machine: {selectors}.

Each of these words selects a group of machines: {groups}.

## Services
A drill measures the outages of these services. In `chaos.promises_s`, use the id of a service that the drill probes.

{services}

## Gherkin steps
[Your own drills](../own-drills.md) consist of these steps.

{steps}

## Tolerances
{tolerances}
{source}
"""
# The rules of `tolerances.TOLERANCES` and `CACHE_TOLERANCES`, which certificates store in a shorter form. Change both.
TOLERANCES = f"""\
A drill forgives the following. Each certificate lists the tolerances that applied to its run.

- **Short delays.** If every request gets its response, a pause is no outage if it is shorter than \
{tolerances.RESPONSE_MAX_S:g} s. For pages,
  posts and uploads, the threshold is {tolerances.PAGE_RESPONSE_MAX_S:g} s.
- **Measurement error.** An outage may exceed its limit by the interval between two probes.
- **One brief failure** of a service is reported, but does not fail the drill. A brief failure is one failed request, or
  one interruption of up to {tolerances.ADDRESS_CLAIM_MAX_S:g} s. It is forgiven in these cases:
  - It is the service's only failure.
  - It is the service's only failure that began while no fault was active.
  - It is the service's last failure, and a single request that follows {tolerances.SERVED_IN_A_ROW} served requests. \
This case applies only if
    the other two cases forgive nothing.
- **Chance.** Requests reach the replicas at random. The share of failed requests may therefore exceed the share of lost
  replicas by {tolerances.SHARE_DEVIATIONS:g} standard deviations.
- **Slow responses after the repair.** A response is slow if it takes more than {tolerances.RESPONSE_MAX_S:g} s, and \
more than {tolerances.SLOWER_FACTOR:g} times as long as
  before the fault. A service has recovered only if fewer than half of its last responses are slow.
- **Relapses.** After the repair, a service may fail again {tolerances.RELAPSES - 1} times, within its downtime limit. \
If the service fails more
  often, it must then work for twice as long as the pause between those failures, but for no more than \
{tolerances.QUIET_MAX_S:g} s.
- **Requests lost in the network.** On an existing site, single failed requests that are more than \
{tolerances.STEADY_S:g} s apart may never have
  reached the site. If only such requests break a limit, the drill is inconclusive.

Two kinds of limit are stricter:

- **Your own limit of 0 s** forgives no delay, measurement error or brief failure. No request may fail, and no response
  may take {tolerances.RESPONSE_MAX_S:g} s longer than before the fault.
- **Cached pages.** No failed request is forgiven. While another cache takes over, a pause of \
{tolerances.RESPONSE_MAX_S:g} s counts as an outage.
  If the drill allows no outage of cached pages, each page may take at most {tolerances.STORED_PAGE_MAX_S:g} s.

### Unmeasured requests
These requests are evaluated twice, as served and as failed. If the two results differ, the drill is
[inconclusive](../concepts/evaluation.md#time-that-was-not-measured).

- requests that the runner sent more than {tolerances.PROBE_LATE_MAX_S:g} s late, or did not send at all
- requests that a CDN answered from its cache
- failed or slow requests after a repair had already taken {tolerances.HEAL_MAX_S:g} s, or after a repair had failed
- failed or slow requests while the runner had at least {tolerances.CPU_TAKEN_MIN_PERCENT:g} % CPU steal

If the target runs on the runner, as on the lab, the same applies to failed or slow requests during an overload:

| overload | begins at | ends |
| --- | --- | --- |
| CPU | {tolerances.CPU_WAIT_MIN_PERCENT:g} % CPU wait | when the wait is lower, and the processors are less than \
{tolerances.CPU_BUSY_MIN_PERCENT:g} % busy |
| disk or memory | {tolerances.STALL_MIN_PERCENT:g} % disk wait or memory wait | when the wait is lower |

If an overload has lasted {tolerances.LONG_OVERLOAD_S:g} s or more, the next {tolerances.OVERLOAD_RECOVERY_S:g} s \
count as part of it.

A page cache lets readers [wait longer for a slow page](../page-cache.md#changes-and-outages), also after an overload
has ended. If the cache timed the page during CPU steal or an overload, the request is also evaluated without that extra
wait. The CPU steal or the overload must cover half of the {TIMED_FETCHES_S:g} s before the cache stored its copy.
"""


def render_pages() -> dict[Path, str]:
    """The content of each page."""
    return {
        ROOT / "docs/reference/promises.md": _render_promises(),
        ROOT / "docs/reference/drills.md": _render_drills(),
    }


def _render_promises() -> str:
    promises = tomllib.loads((FEATURES / "promises.toml").read_text())["promise"]
    built = [(row["id"], row["text"], _link_features(row["id"])) for row in promises]
    existing = [(row["id"], row[EXISTING_SITE]) for row in promises if EXISTING_SITE in row]
    return PROMISES_PAGE.format(
        built=_format_table(("id", "promise", "scenarios"), built),
        existing=_format_table(("id", "promise"), existing),
        source=SOURCE,
    )


def _link_features(promise: str) -> str:
    scenarios = [scenario for scenario in list_scenarios(FEATURES) if promise in get_tags(scenario)]
    files = dict.fromkeys(Path(scenario.feature.filename).relative_to(FEATURES) for scenario in scenarios)
    return ", ".join(f"[{file.with_suffix('')}](../../features/{file})" for file in files)


def _render_drills() -> str:
    services = {**SERVICES, **{f"{kind}/MACHINE": f"{name} MACHINE" for kind, name in OF_MACHINES.items()}}
    return DRILLS_PAGE.format(
        drills=_format_table(("drill", "what happens", "faults", "core"), map(_describe_drill, DRILLS.values())),
        faults=_format_names(KINDS),
        selectors=_format_names(name for name in CANDIDATES if name not in GROUPS),
        groups=_format_names(sorted(GROUPS)),
        services=_format_table(("id", "name in reports"), ((f"`{key}`", name) for key, name in services.items())),
        steps=_format_table(("step", "meaning"), ((f"`{sentence}`", sentence.meaning) for sentence in SENTENCES)),
        tolerances=TOLERANCES,
        source=SOURCE,
    )


def _describe_drill(drill: Drill) -> tuple[str, ...]:
    faults = "; ".join(map(_describe_fault, drill.steps))
    return f"`{drill.name}`", drill.description, faults, "yes" if drill.core else ""


def _describe_fault(step: FaultStep) -> str:
    start = f"after {step.after_s:g} s, " if step.after_s else ""
    return f"{start}`{step.fault}` for {step.hold_s:g} s"


def _format_names(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def _format_table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "\n".join(f"| {' | '.join(row)} |" for row in (header, ["---"] * len(header), *rows))


if __name__ == "__main__":
    for page, content in render_pages().items():
        page.write_text(content)
