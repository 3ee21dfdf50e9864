"""A page in the Chromium on PATH. Importing this skips the test file where there is no Playwright."""

from __future__ import annotations

import os
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from importlib.resources import files
from pathlib import Path
from typing import Any

import pytest

# The headless shell is the same engine, at less cost.
NAMES = ("chromium-headless-shell", "chromium")
CHROMIUM = next(filter(None, map(shutil.which, NAMES)), None)
playwright = pytest.importorskip("playwright.async_api", reason="browser tests need Playwright, from the dev group")
expect = playwright.expect
expect.set_options(timeout=60_000)


@asynccontextmanager
async def browsing(url: str, **options: Any) -> AsyncIterator[Any]:
    """Start a browser on the test's own loop. A script error, a missing file or a CSP violation fails the test."""
    complaints: list[str] = []
    async with playwright.async_playwright() as driver:
        browser = await driver.chromium.launch(executable_path=CHROMIUM, args=["--disable-gpu", "--disable-quic"])
        try:
            usual = {"viewport": {"width": 1280, "height": 760}, "reduced_motion": "reduce", "timezone_id": "UTC"}
            page = await browser.new_page(base_url=url, **usual | options)
            page.set_default_timeout(60_000)
            page.on("pageerror", lambda error: complaints.append(f"{page.url}: {error}"))
            page.on("console", lambda line: line.type == "error" and complaints.append(f"{page.url}: {line.text}"))
            yield page
        finally:
            await browser.close()
            assert not complaints, complaints


async def serious(page: Any, *rules: str) -> list[str]:
    """Return what axe-core finds serious or critical, by all its rules or the given ones."""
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


async def picture(page: Any, name: str) -> None:
    """Take a picture for the manual, if ECHOMQ_TEST_PICTURES names a folder."""
    if folder := os.environ.get("ECHOMQ_TEST_PICTURES"):
        await page.screenshot(path=Path(folder, f"{name}.png"))
