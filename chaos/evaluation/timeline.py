"""Draws a drill's timeline: faults, outages of each service, and response times; for light and dark mode."""

import math
from collections.abc import Callable, Iterator
from html import escape

from chaos.evaluation.drill import DrillResult
from chaos.evaluation.injected import group_rounds
from chaos.evaluation.loss import is_delay_only
from chaos.evaluation.outages import Outage
from chaos.evaluation.service import ServiceResult
from chaos.record.history import History, ProbeResult, WriteResult
from results.impact import TICKS_S
from results.names import get_service_order, name_service
from results.tolerances import PAGE_RESPONSE_MAX_S, RESPONSE_MAX_S

# In pixels: the width of the picture and of its margins, the height of a service's row and of a fault's line, and more.
WIDTH, LEFT, RIGHT, ROW = 900, 196, 14, 19
TOP_MARGIN, LINE, LATENCY_HEIGHT, LEGEND_HEIGHT = 8, 17, 92, 58
LATENCY_MIN_S, LATENCY_MAX_S = 1e-3, 10.0  # the scale of response times
CHARACTER = 8  # a generous estimate of its mean width, in pixels
TICKS_MAX = 10
MACHINES_MAX = 5  # so many machines are not named one by one
# Services whose response times are shown, with their CSS classes.
LATENCY_CLASSES = {"vip": "a", "write/row": "b"}
STYLE = """
text{font:13px -apple-system,"Segoe UI",Roboto,"Noto Sans",Ubuntu,Cantarell,"Helvetica Neue",Arial,
"DejaVu Sans Condensed",sans-serif;fill:#18212b}
.soft{fill:#59636e}.grid{stroke:#d9dee4}.up{fill:#d7e9dd}.all{fill:#c62f22}.some{fill:url(#some)}.late{fill:#e3b341}
.fault{fill:#5b6b7b;opacity:.14}.edge{stroke:#5b6b7b;stroke-dasharray:3 3}.due{stroke:#1d2329;stroke-width:2}
.a,.b{fill:none;stroke-width:2;stroke-linecap:round}.a{stroke:#2f7ebc}.b{stroke:#d9822b}.dot{stroke-width:9}
#some path{stroke:#d9822b}#some rect{fill:#f8dcc0}
@media(prefers-color-scheme:dark){text{fill:#e6eaee}.soft{fill:#9aa5b1}.grid{stroke:#333b44}.up{fill:#234132}
.all{fill:#f0655a}.fault{fill:#a9b8c7}.edge{stroke:#a9b8c7}.due{stroke:#e6eaee}#some rect{fill:#4a3420}}
"""
HATCH = (
    '<pattern id="some" width="6" height="6" patternUnits="userSpaceOnUse" patternTransform="rotate(45)">'
    '<rect width="6" height="6"/><path d="M1.5 0V6" stroke-width="3"/></pattern>'
)


def render_svg(history: History, result: DrillResult) -> str:
    """Faults, the outages of each service, and the response times of two services, from left to right."""
    origin_s, until_s = history.header.at_s, history.ended_s
    scale = (WIDTH - LEFT - RIGHT) / max(until_s - origin_s, 1.0)

    def x(at_s: float) -> float:
        return LEFT + (at_s - origin_s) * scale

    services = sorted(result.services, key=lambda one: get_service_order(one.name))
    top = TOP_MARGIN + LINE * max(1, len(result.faults))
    latency_top = top + ROW * len(services) + 24
    bottom = latency_top + LATENCY_HEIGHT
    parts = [f"<style>{STYLE}</style><defs>{HATCH}</defs>"]
    for at_s in _ticks(until_s - origin_s):
        left = f"{x(origin_s + at_s):.1f}"
        parts.append(f'<path class="grid" d="M{left} {top}V{bottom}"/>')
        parts.append(f'<text class="soft" x="{left}" y="{bottom + 16}" text-anchor="middle">{at_s:g} s</text>')
    for line, fault in enumerate(result.faults):
        began, ended = x(fault.inject_began_s), x(until_s if fault.heal_ended_s is None else fault.heal_ended_s)
        line_top, machines = TOP_MARGIN + LINE * line, fault.targets
        named = ", ".join(machines) if len(machines) < MACHINES_MAX else f"{len(machines)} machines"
        parts.append(f'<path class="fault" d="M{began:.1f} {top}H{ended:.1f}V{bottom}H{began:.1f}z"/>')
        parts.append(f'<path class="edge" d="M{began:.1f} {line_top + 4}V{bottom}M{ended:.1f} {top}V{bottom}"/>')
        parts.append(_label(f"{fault.name}: {named}", began, line_top + 12))
    for row, service in enumerate(services):
        middle = top + ROW * row + ROW / 2
        parts.append(
            f'<text x="{LEFT - 8}" y="{middle + 4.5}" text-anchor="end">{escape(name_service(service.name))}</text>'
        )
        parts.append(_bar("up", x(origin_s), x(until_s), middle, 5))
        for outage in service.outages:
            kind = _css_class(outage, until_s)
            ends = x(outage.began_s), x(outage.end_s(until_s))
            parts.append(_bar(kind, *ends, middle, 5 if kind == "late" else 13))
        parts += [
            f'<path class="due" d="M{x(at_s):.1f} {middle - 8}v16"/>'
            for at_s in _list_limits_s(service, result, until_s)
        ]
    parts += _latencies(history, latency_top, x)
    parts += _legend(bottom + 42)
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {bottom + LEGEND_HEIGHT}" '
        f'width="{WIDTH}" height="{bottom + LEGEND_HEIGHT}">{"".join(parts)}</svg>\n'
    )


def _label(text: str, edge: float, baseline: int) -> str:
    """A text to the right of `edge`, or to its left if it may not fit and there is more room."""
    if edge > WIDTH / 2 and edge + CHARACTER * len(text) > WIDTH - RIGHT:
        return f'<text x="{edge - 5:.1f}" y="{baseline}" text-anchor="end">{escape(text)} →</text>'
    return f'<text x="{edge + 5:.1f}" y="{baseline}">{escape(text)}</text>'


def _bar(kind: str, began: float, ended: float, middle: float, height: int) -> str:
    """A horizontal bar around `middle`; even the shortest is wide enough to be visible."""
    width = max(ended - began, 1.5)
    return f'<rect class="{kind}" x="{began:.1f}" y="{middle - height / 2:.1f}" width="{width:.1f}" height="{height}"/>'


def _css_class(outage: Outage, until_s: float) -> str:
    if is_delay_only(outage, until_s):
        return "late"
    return "all" if outage.total else "some"


def _list_limits_s(service: ServiceResult, result: DrillResult, until_s: float) -> Iterator[float]:
    """The time limit of a service after each fault, unless the fault's round has ended before it."""
    for (faults, next_s), (_, limit) in zip(group_rounds(result.faults), service.rounds, strict=False):
        if limit and limit.seconds:
            limits_s = (fault.inject_began_s + limit.seconds for fault in faults)
            yield from (at_s for at_s in limits_s if at_s < min(next_s, until_s))


def _ticks(length_s: float) -> range:
    step_s = next((step for step in TICKS_S if length_s / step <= TICKS_MAX), TICKS_S[-1])
    return range(0, int(length_s) + 1, step_s)


def _latencies(history: History, top: float, x: Callable[[float], float]) -> Iterator[str]:
    """One dot for each response, on a logarithmic scale; several on the same pixel are drawn once."""
    decades = math.log10(LATENCY_MAX_S / LATENCY_MIN_S)

    def y(latency_s: float) -> float:
        share = math.log10(min(max(latency_s, LATENCY_MIN_S), LATENCY_MAX_S) / LATENCY_MIN_S) / decades
        return top + LATENCY_HEIGHT - 6 - share * (LATENCY_HEIGHT - 14)

    for latency_s, named in ((1e-3, "1 ms"), (1e-1, "0.1 s"), (10.0, "10 s")):
        yield f'<path class="grid" d="M{LEFT} {y(latency_s):.0f}H{WIDTH - RIGHT}"/>'
        yield f'<text class="soft" x="{LEFT - 8}" y="{y(latency_s) + 4:.0f}" text-anchor="end">{named}</text>'
    yield f'<text x="{LEFT - 8}" y="{top - 6}" text-anchor="end">response times</text>'
    events = [*history.select(ProbeResult), *(write.as_probe for write in history.select(WriteResult))]
    for place, (service, kind) in enumerate(LATENCY_CLASSES.items()):
        left = LEFT + 130 * place
        yield f'<path class="{kind} dot" d="M{left + 5} {top - 10}h0"/>'
        yield f'<text x="{left + 14}" y="{top - 6}">{name_service(service)}</text>'
        successes = [event for event in events if event.service == service and event.ok]
        dots = {(round(x(one.intended_s)), round(y(one.ended_s - one.intended_s))) for one in successes}
        yield f'<path class="{kind}" d="{"".join(f"M{left} {up}h0" for left, up in sorted(dots))}"/>'


def _legend(middle: float) -> Iterator[str]:
    """Explains the colours."""
    late = f"answered late, under {RESPONSE_MAX_S:g} s (pages and posts {PAGE_RESPONSE_MAX_S:g} s)"
    marks = (("all", "unavailable", 120), ("some", "some requests failed", 176), ("late", late, 326))
    left = float(LEFT)
    for kind, named, width in marks:
        yield _bar(kind, left, left + 16, middle, 5 if kind == "late" else 13)
        yield f'<text x="{left + 22}" y="{middle + 4.5}">{named}</text>'
        left += width
    yield f'<path class="due" d="M{left + 2} {middle - 8}v16"/>'
    yield f'<text x="{left + 9}" y="{middle + 4.5}">time limit</text>'
