"""Writes the reference pages of promises and drills: `python -m tests.support.catalogue`."""

import tomllib
from collections.abc import Iterable, Sequence
from pathlib import Path

from certificate.features import get_tags, list_scenarios
from certificate.promises import EXISTING_SITE
from chaos.drills import DRILLS, Drill, FaultStep
from chaos.faults.kinds import KINDS
from chaos.faults.selection import CANDIDATES, GROUPS
from chaos.own.sentences import SENTENCES
from results.names import OF_MACHINES, SERVICES
from results.tolerances import CACHE_TOLERANCES, TOLERANCES

ROOT = Path(__file__).parents[2]
FEATURES = ROOT / "features"
SOURCE = "In a clone, `python -m tests.support.catalogue` writes this page."
PROMISES_PAGE = """\
# Promises

A [certificate](../concepts/certificate.md) has one verdict for each promise. P marks the promises of the baseline
design, and M its improvements. Not every [design](../concepts/designs.md) keeps all of them.

{built}

## On an existing site
The other promises do not apply to an [existing site](../start/existing-site.md).

{existing}

{source}
"""
DRILLS_PAGE = """\
# Drills, faults and services

[Run drills](../chaos.md) explains their use. A certification runs the **core** drills. A fault can last longer than
listed, so that another machine has time to take over. `upgrade` and `update` [measure maintenance](../versions.md).
An existing site has [other drills](../start/existing-site.md).

{drills}

## Faults
For `haproof chaos strike` and [your own drills](../own-drills.md): {faults}.

## Targets of faults
A machine's name, or one machine of these: {selectors}.

These mean all of their machines: {groups}.

## Services
`chaos.promises_s` accepts the id of each service that the drill probes.

{services}

## Gherkin steps
{steps}

## Tolerances
{tolerances}

{source}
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
        tolerances="\n".join(f"- {text}" for text in (*TOLERANCES, *CACHE_TOLERANCES)),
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
