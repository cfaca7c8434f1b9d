"""Update the README from a run on `lab` and one on `cached`: `python -m tests.support.readme FOLDER FOLDER`."""

import io
import re
import shutil
import sys
from collections.abc import Sequence
from pathlib import Path

from PIL import Image
from playwright.sync_api import Browser, sync_playwright

from certificate.output.page import RESULTS, DrillView, list_drills
from certificate.record import Record
from chaos.drills import DRILLS
from common.verdict import Verdict

ROOT = Path(__file__).parents[2]
PICTURE = ROOT / "docs/certificate.png"
HEAD = "| drill | `lab.toml` | `cached.toml`: visitors who need WordPress | readers of stored pages |\n"
HEAD += "|---|---|---|---|\n"
# The width fits the page and stays readable in a README; the scale is for high-resolution screens.
WIDTH_PX, SCALE, COLOURS = 1100, 1.5, 96
BOTTOM = "[...document.querySelectorAll('.row')].at(-1).getBoundingClientRect().bottom"


def describe(drill: DrillView | None) -> str:
    """Return what visitors noticed, after the result unless the drill passed."""
    if drill is None:
        return "not tested"
    result = "" if drill.verdict is Verdict.PROVEN else f"**{RESULTS.get(drill.verdict, drill.verdict)}**"
    noticed = str(drill.loss or "").removeprefix("visitors notice ").replace("\N{NO-BREAK SPACE}", " ")
    return ": ".join(filter(None, (result, noticed)))


def describe_readers(drill: DrillView | None) -> str:
    """Return what readers of stored pages noticed."""
    if not (drill and drill.impact and drill.impact.readers):
        return "not tested"
    return drill.impact.readers.noticed.replace("\N{NO-BREAK SPACE}", " ") or "nothing"


def table(runs: Sequence[Path]) -> str:
    """Return a Markdown table with a row for each core drill, a column for each run, and one for the last's readers."""
    columns = [{drill.name: drill for drill in list_drills(Record.read(run), run)} for run in runs]
    rows = (
        (
            f"`{name}`" + f", {drill.hold_s:g} s" * bool(drill.rounds),
            *(describe(column.get(name)) for column in columns),
            describe_readers(columns[-1].get(name)),
        )
        for name, drill in DRILLS.items()
        if drill.core
    )
    return HEAD + "".join(f"| {' | '.join(row)} |\n" for row in rows)


def draw(browser: Browser, page: Path, file: Path) -> None:
    """Save a screenshot of the page, from its top to the end of its table, as PNG."""
    with browser.new_context(viewport={"width": WIDTH_PX, "height": 2000}, device_scale_factor=SCALE) as context:
        tab = context.new_page()
        tab.goto(page.resolve().as_uri())
        height = tab.evaluate(BOTTOM) + 12
        screenshot = tab.screenshot(clip={"x": 0, "y": 0, "width": WIDTH_PX, "height": height})
    image = Image.open(io.BytesIO(screenshot)).convert("P", palette=Image.Palette.ADAPTIVE, colors=COLOURS)
    image.save(file, optimize=True)


if __name__ == "__main__":
    lab, cached = map(Path, sys.argv[1:])
    new_table, page = table((lab, cached)), ROOT / "README.md"
    page.write_text(re.sub(re.escape(HEAD) + r"(\|.*\n)*", lambda _: new_table, page.read_text()))
    with sync_playwright() as playwright:
        chromium = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=["--no-sandbox"])
        draw(chromium, cached / "certificate.html", PICTURE)
