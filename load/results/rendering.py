"""Renders the pages from `templates/`, and their charts as inline SVG."""

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from math import inf

from jinja2 import Environment, PackageLoader, StrictUndefined
from markupsafe import Markup

FIRST, SECOND, BAD, FAULT = "#2f7ebc", "#d9822b", "#c0392b", "#8a94a0"
MARGIN = 0.05  # share of the range of values that stays free at each end of an axis
TEMPLATES = Environment(loader=PackageLoader("load"), autoescape=True, undefined=StrictUndefined, trim_blocks=True)


@dataclass(frozen=True)
class Series:
    """Points (x, y). Infinity is the edge of the chart, and a `y` of NaN interrupts a line."""

    label: str
    colour: str
    points: Sequence[tuple[float, float]]
    style: str = "line"  # or dotted, dashed, dots, crosses, bar, band


@dataclass(frozen=True)
class Axis:
    """The axis reaches all values and `includes`. `names` replace the ticks at round numbers."""

    title: str = ""
    is_logarithmic: bool = False
    names: Mapping[float, str] = field(default_factory=dict)
    includes: Sequence[float] = ()

    def fit(self, values: Iterable[float], ticks_max: int) -> tuple[Callable[[float], float], dict[float, str]]:
        """A function that gives the position of a value, from 0 to 1; and the names of the ticks by position."""

        def scale(value: float) -> float:
            return (math.log10(value) if value > 0 else -inf) if self.is_logarithmic else value

        shown = [value for value in (*values, *self.includes) if math.isfinite(scale(value))] or [1.0]
        low, high = min(shown), max(shown)
        if math.isclose(low, high):
            low, high = low / 2, 2 * high or 1.0
        margin = MARGIN * (scale(high) - scale(low))
        start, end = scale(low) - margin, scale(high) + margin
        round_numbers = [digit * 10.0**power for power in range(-9, 10) for digit in (1, 2, 5)]
        ticks = [tick for tick in round_numbers if start <= scale(tick) <= end]
        if not self.is_logarithmic or len(ticks) < 2:
            step = next(step for step in round_numbers if step * ticks_max >= high - low)
            ticks = [step * count for count in range(int(low / step), int(high / step) + 2)]

        def place(value: float) -> float:
            return min(max((scale(value) - start) / (end - start), 0), 1)

        names = self.names or {tick: f"{tick:g}" for tick in ticks if start <= scale(tick) <= end}
        return place, {place(tick): name for tick, name in names.items()}


def draw_chart(x: Axis, y: Axis, series: Sequence[Series], height: int = 240) -> Markup:
    """A chart with its legend; `height` is that of the y axis, in pixels."""
    place_x, x_ticks = x.fit((point[0] for one in series for point in one.points), 10)
    place_y, y_ticks = y.fit((point[1] for one in series for point in one.points), height // 25)
    values = {"place_x": place_x, "place_y": place_y, "x_ticks": x_ticks, "y_ticks": y_ticks, "isnan": math.isnan}
    return Markup(TEMPLATES.get_template("chart.svg.j2").render(x=x, y=y, series=series, height=height, **values))
