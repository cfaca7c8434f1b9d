"""HTML pages in a real browser: self-contained, readable on a phone and in dark mode."""

import re
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Browser, sync_playwright

from certificate.output import page
from certificate.record import FILE
from load.capacity import report as capacity_report
from load.results import report
from load.results.record import EventMark, Sample
from tests.load.test_load import count_one_minute, create_search, write_capacity_result, write_record
from tests.support import readme
from tests.support.certified import LOST, write_run

CHROMIUM = shutil.which("chromium") or ""
WIDTH_PX = 360
MIN_FONT_SIZE_PX = 10.5  # the smallest size that is readable on a phone
# The size of each text in a picture as the screen shows it: its font size, multiplied by the picture's scale.
FONT_SIZES_PX = """[...document.querySelectorAll('svg text')].map(
    each => parseFloat(getComputedStyle(each).fontSize) * Math.hypot(each.getScreenCTM().a, each.getScreenCTM().b))"""
# Pictures and tables that are wider than the page scroll within it.
SCROLLABLE = """[...document.querySelectorAll('svg:not([aria-hidden]), table')].map(each => each.parentElement).every(
    each => ['auto', 'scroll'].includes(getComputedStyle(each).overflowX) && each.clientWidth <= innerWidth)"""
PAGES = ("certificate", "drill", "load", "capacity")
CERTIFICATE_MAX_BYTES, README_PICTURE_MAX_BYTES = 3_000_000, 250_000
# The text that is visible without scrolling: every line that ends within the window.
FIRST_SCREEN = """[...document.querySelectorAll('h1, .head p, dd, .spot, .row > summary')].filter(
    each => each.getBoundingClientRect().bottom <= innerHeight).map(each => each.innerText.replace(/\\s+/g, ' '))"""
pytestmark = [pytest.mark.slow, pytest.mark.skipif(not CHROMIUM, reason="chromium is not installed: make setup")]


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with sync_playwright() as playwright:
        # Chromium's sandbox does not work for root, which the lab needs. The tests only open their own pages.
        chromium = playwright.chromium.launch(executable_path=CHROMIUM, args=["--no-sandbox"])
        yield chromium
        chromium.close()


@pytest.fixture(scope="module")
def pages(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    """One page of each kind."""
    folder = tmp_path_factory.mktemp("pages")
    marks = [EventMark(what="rolling update", began_s=10, ended_s=20)]
    samples = [Sample(at_s=at, machine=f"srvk8s-worker0{at % 3 + 1}", cpu=0.2 * (at % 4)) for at in range(60)]
    write_record(folder / "load", count_one_minute(failed=3), *marks, *samples)
    report.write(folder / "load")
    capacity_report.write(
        write_capacity_result(folder / "capacity", create_search(), create_search("a worker is down", 17.0, 19.0))
    )
    run = folder / "run"
    run.mkdir()
    record = write_run(run)
    (run / "certificate.html").write_text(page.render_certificate(record, run))
    (run / FILE).write_text(record.model_dump_json())
    return {
        "certificate": run / "certificate.html",
        "drill": run / "drills/worker-power/report.html",
        "load": folder / "load" / report.PAGE,
        "capacity": folder / "capacity" / report.PAGE,
    }


@pytest.mark.parametrize("scheme", ["light", "dark"])
@pytest.mark.parametrize("name", PAGES)
def test_page_is_self_contained_and_readable_on_phone(
    name: str, scheme: Any, pages: dict[str, Path], browser: Browser
) -> None:
    errors: list[str] = []
    with browser.new_context(color_scheme=scheme, viewport={"width": WIDTH_PX, "height": 800}) as context:
        page = context.new_page()
        page.on("console", lambda message: errors.append(message.text) if message.type == "error" else None)
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.on("requestfailed", lambda request: errors.append(request.url))
        page.on("request", lambda request: errors.append(request.url) if request.url.startswith("http") else None)
        page.goto(pages[name].as_uri())
        page.evaluate("document.querySelectorAll('details').forEach(each => each.open = true)")
        width_px = page.evaluate("document.documentElement.scrollWidth")
        background, foreground = (
            page.evaluate(f"getComputedStyle(document.body).{property_name}")
            for property_name in ("backgroundColor", "color")
        )
        font_sizes_px, wide_elements_scroll = page.evaluate(FONT_SIZES_PX), page.evaluate(SCROLLABLE)
        text_colours = page.evaluate(
            "[...document.querySelectorAll('svg text')].map(each => getComputedStyle(each).fill)"
        )
    assert errors == []
    assert width_px <= WIDTH_PX
    assert (compute_brightness(background) < 0.5) is (scheme == "dark")
    assert abs(compute_brightness(background) - compute_brightness(foreground)) > 0.6
    assert {(compute_brightness(colour) > 0.5) for colour in text_colours} <= {scheme == "dark"}
    assert min(font_sizes_px, default=MIN_FONT_SIZE_PX) >= MIN_FONT_SIZE_PX
    assert bool(font_sizes_px) is (name in ("load", "capacity"))  # others embed their pictures
    assert wide_elements_scroll


def test_first_screen_of_certificate_summarizes_results(pages: dict[str, Path], browser: Browser) -> None:
    with browser.new_context(viewport={"width": 1280, "height": 800}) as context:
        certificate = context.new_page()
        certificate.goto(pages["certificate"].as_uri())
        lines = certificate.evaluate(FIRST_SCREEN)
        certificate.click(".spot >> text=srv-nfs01")
        evidence = certificate.locator("details[open]").inner_text()
    assert lines[:2] == [
        "Certified with limits: without srv-nfs01, WordPress is down until it is back (43 s in the drill)",
        "16 of 18 promises were tested: 14 hold, 2 cannot hold with this design. Not tested: M1, M2.",
    ]
    assert lines.pop(2) == f"None lost in {len(LOST)} passed drills."
    assert lines[2].startswith(
        "Masters are redundant: when one fails, the other takes over (P1): two control-plane nodes"
    )
    assert lines[3].endswith("srv-tunnel01, WordPress is down until it is back.")
    assert lines[4].startswith("Until the machine is back: srv-nfs01 43 s, srvdbm-sql01 38 s, srv-tunnel01 26 s.")
    assert "other failures, listed below. Proxmox VE is emulated" in lines[5]
    assert "srvk8s-worker02 worker site down 6.0 s" in lines
    assert "srv-nfs01 file server down until it is back" in lines
    assert "srvk8s-master01 control-plane node like srvk8s-master02" in lines
    assert "srvdbm-sql01 SQL node power cut, 15 s 38 s of 105 s - passed" in lines
    assert len([line for line in lines if line.endswith("passed")]) == len(LOST)
    assert "Visitors were without the site for 43.0 s of 180 s allowed; nothing took over." in evidence
    assert pages["certificate"].stat().st_size < CERTIFICATE_MAX_BYTES


def test_readme_picture_is_small(pages: dict[str, Path], browser: Browser, tmp_path: Path) -> None:
    readme.draw(browser, pages["certificate"], tmp_path / "page.png")
    assert (tmp_path / "page.png").stat().st_size < README_PICTURE_MAX_BYTES


def compute_brightness(colour: str) -> float:
    """Return the brightness of `rgb(r, g, b)`, from 0 to 1 (ITU-R BT.709)."""
    red, green, blue = (int(part) / 255 for part in re.findall(r"\d+", colour)[:3])
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue
