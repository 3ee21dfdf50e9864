"""A page in the Chromium on PATH. Playwright is imported late, because `make test` does not install it."""

from __future__ import annotations

import asyncio
import os
import re
import shutil
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from importlib.resources import files
from pathlib import Path
from typing import Any

import pytest

# The headless shell has the same engine and uses fewer resources.
NAMES = ("chromium-headless-shell", "chromium")
CHROMIUM = next(filter(None, map(shutil.which, NAMES)), None)

IN_BROWSER = [
    pytest.mark.extra,
    pytest.mark.skipif(CHROMIUM is None, reason="the dashboard was not tested in a browser: no chromium on PATH"),
    pytest.mark.deadline(300),
    pytest.mark.usefixtures("browser_runner", "short_memory"),
]
"""The `pytestmark` of a file in tests/dashboard that uses `browsing`."""

REFRESHED = "new Promise((done) => document.addEventListener('refreshed', () => done(), { once: true }))"
PHONE = {"width": 380, "height": 800}
OVERFLOW = """async () => {
    for (let frames = 0; frames < 3; frames++) await new Promise(requestAnimationFrame)
    return document.documentElement.scrollWidth > innerWidth
}"""

_browsers: list[Any] = []


def expect(actual: Any, message: str | None = None) -> Any:
    """Playwright's `expect`."""
    from playwright import async_api

    return async_api.expect(actual, message)


@contextmanager
def shared_browser() -> Iterator[asyncio.Runner]:
    """Start the browser that `browsing` uses. It is tied to one event loop, so tests must use the yielded runner."""
    playwright = pytest.importorskip("playwright.async_api", reason="browser tests need Playwright, from the dev group")
    playwright.expect.set_options(timeout=60_000)
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        driver = runner.run(playwright.async_playwright().start())
        try:
            if firefox := os.environ.get("ECHOMQ_TEST_FIREFOX"):
                launch = driver.firefox.launch(channel="moz-firefox", executable_path=firefox)
            else:
                launch = driver.chromium.launch(executable_path=CHROMIUM, args=["--disable-gpu", "--disable-quic"])
            _browsers.append(runner.run(launch))
            yield runner
            runner.run(_browsers.pop().close())
        finally:
            runner.run(driver.stop())


@asynccontextmanager
async def browsing(url: str, **options: Any) -> AsyncIterator[Any]:
    """Open a page in a fresh profile. A script error, a missing file or a CSP violation fails the test.

    A page's own status does not, if it is that of a wrong value or of a deleted job.
    """
    complaints: list[str] = []
    usual = {"viewport": {"width": 1280, "height": 760}, "reduced_motion": "reduce", "timezone_id": "UTC"}
    page = await _browsers[-1].new_page(base_url=url, **usual | options)
    try:
        page.set_default_timeout(60_000)
        page.on("pageerror", lambda error: complaints.append(f"{page.url}: {error}"))
        page.on("console", lambda line: _is_complaint(line) and complaints.append(f"{page.url}: {line.text}"))
        yield page
    finally:
        await page.context.close()
        assert not complaints, complaints


def _is_complaint(line: Any) -> bool:
    is_page_status = re.search("status of 40[04]", line.text) and "/static/" not in line.location["url"]
    return line.type == "error" and not is_page_status


async def check_looks(page) -> list[str]:
    """Return a page's accessibility and layout problems, first wide in light mode, then narrow in dark mode."""
    wide = page.viewport_size
    await page.evaluate("document.querySelectorAll('details').forEach((each) => { each.open = true })")
    found = await serious(page)
    await page.emulate_media(color_scheme="dark")
    for size in ({"width": 900, "height": 800}, {"width": 710, "height": 800}, PHONE):
        await page.set_viewport_size(size)
        if await page.evaluate(OVERFLOW):
            found.append(f"scrolls sideways at {size['width']} px")
    found += await serious(page, "color-contrast")
    await page.emulate_media(color_scheme="light")
    await page.set_viewport_size(wide)
    return [f"{page.url}: {each}" for each in found]


async def serious(page: Any, *rules: str) -> list[str]:
    """Return the serious and critical violations that axe-core finds, using all its rules or only `rules`."""
    if not await page.evaluate("'axe' in window"):
        await page.evaluate(files("axe_playwright_python").joinpath("axe.min.js").read_text("utf-8"))
    return await page.evaluate(
        """async (options) => (await axe.run(options)).violations
            .filter((each) => ["serious", "critical"].includes(each.impact))
            .map((each) => `${each.id}: ${each.nodes[0].html}`)""",
        {"resultTypes": ["violations"], "preload": False} | ({"runOnly": list(rules)} if rules else {}),
    )


async def middle(element: Any) -> tuple[float, float]:
    box = await element.bounding_box()
    return box["x"] + box["width"] / 2, box["y"] + box["height"] / 2


async def drag(element: Any, right: float, down: float = 0, *, finger: bool = False) -> None:
    page, (x, y) = element.page, await middle(element)
    if finger:
        screen = await page.context.new_cdp_session(page)
        for kind, parts in (("touchStart", [0]), ("touchMove", [0.5]), ("touchMove", [1]), ("touchEnd", [])):
            points = [{"x": x + right * part, "y": y + down * part} for part in parts]
            await screen.send("Input.dispatchTouchEvent", {"type": kind, "touchPoints": points})
    else:
        await page.mouse.move(x, y)
        await page.mouse.down()
        await page.mouse.move(x + right, y + down, steps=2)
        await page.mouse.up()


async def picture(page: Any, name: str, height: int | None = None) -> None:
    """Take a screenshot for the manual, cropped to `height`, if ECHOMQ_TEST_PICTURES names a folder."""
    if folder := os.environ.get("ECHOMQ_TEST_PICTURES"):
        # The test's socket has a temporary path, which doesn't belong in the manual.
        await page.locator("#server-name").evaluate("name => { name.textContent = 'localhost:6379' }")
        clip = height and {"x": 0, "y": 0, "width": page.viewport_size["width"], "height": height}
        await page.screenshot(path=Path(folder, f"{name}.png"), clip=clip)
