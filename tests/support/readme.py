"""Update the README's picture and the recorded example from a run: `python -m tests.support.readme FOLDER`."""

import io
import re
import shutil
import sys
from pathlib import Path

from PIL import Image
from playwright.sync_api import Browser, sync_playwright

from certificate import EXAMPLE

ROOT = Path(__file__).parents[2]
PICTURE = ROOT / "docs/images/certificate.png"
# The width fits the page and stays readable in a README; the scale is for high-resolution screens.
WIDTH_PX, SCALE, COLOURS = 1100, 1.5, 96
BOTTOM = "[...document.querySelectorAll('.row')].at(-1).getBoundingClientRect().bottom"
LABEL = (
    '<p style="padding: .5rem 1rem; background: var(--panel); border: 1px solid var(--line)"><b>This is a recording</b>'
    " of a run on the embedded lab. It says nothing about your site, and its evidence and signature are left out.</p>"
)


def label_recording(page: str) -> str:
    """The page of a certificate with LABEL at its top, without the links to its other files or a clone's path."""
    page = re.sub(r'<a href="(?!#)[^"]*">(.*?)</a>', r"\1", page).replace("<title>", "<title>Recording: ", 1)
    page = re.sub(r"<code>\S*python -m haproof ", "<code>haproof ", page)
    return re.sub(r"<body>", lambda tag: tag[0] + LABEL, page, count=1)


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
    EXAMPLE.write_text(label_recording((Path(sys.argv[-1]) / "certificate.html").read_text()))
    with sync_playwright() as playwright:
        chromium = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=["--no-sandbox"])
        draw(chromium, Path(sys.argv[-1]) / "certificate.html", PICTURE)
