"""A job's timeline and the picture of its flow, in a real Chromium."""

from __future__ import annotations

import asyncio

import pytest

from echomq import EchoMQ, chain, current_job, group
from echomq.dashboard import dashboard_wsgi
from echomq.dashboard.server import serving
from support import shop_stories
from support.apps import burst
from support.browser import IN_BROWSER, PHONE, browsing, check_looks, expect, picture

pytestmark = IN_BROWSER

TAGS = "</title><img src=x>\"'&{0}"


@pytest.fixture
def mq(server_url):
    with EchoMQ(server_url, keep_info=True) as app:
        yield app


async def test_job_page_shows_the_timeline_and_links_a_failed_flow_to_its_cause(mq):
    _, export = await asyncio.to_thread(shop_stories.tell, mq)
    with serving(dashboard_wsgi(mq, allow=lambda _: "write")) as url:
        async with browsing(url, timezone_id="Europe/Berlin") as page:
            await page.goto("job?id=order-17")
            await expect(page.locator(".steps .failed b")).to_have_text(["Attempt 1", "invoice"])
            await expect(page.locator(".steps .ongoing b")).to_have_text("paid")
            await picture(page, "timeline", 465)
            wrong = await check_looks(page)
            await page.goto(f"job?id={export.id}")
            await expect(page.locator("#flow .count")).to_contain_text("40 completed")
            await picture(page, "flow", 385)
            wrong += await check_looks(page)
            await page.locator("#flow .cause").click()
            await expect(page.locator("pre").first).to_have_text('region="asia"')
            await page.goto(f"job?id={export.id}")
            await page.set_viewport_size(PHONE)
            await expect(page.locator("#flow [aria-current] > rect")).to_be_in_viewport(ratio=0.95)
            await page.reload()
            await expect(page.locator("#flow [aria-current]")).to_be_in_viewport()
            await page.get_by_role("link", name=") failed: ConnectionError").click()
            await expect(page.locator("pre").first).to_have_text('region="asia"')
    assert wrong == []


def failed_flow(mq):
    def refuse() -> None:
        raise ValueError(TAGS)

    @mq.job(name=TAGS, max_attempts=1)
    def part(note: str, card: str) -> str:
        for number in range(120):
            current_job().step(f"{TAGS}{number}", str, TAGS)
        current_job().step("card", str, card)
        return card if note else current_job().step(TAGS, refuse)

    sent = chain(part.s(TAGS, "4111"), group(part.s("", "4111"), part.s(TAGS, "4111")), part.s(TAGS, "4111")).enqueue()
    while sent.job.state() != "dead":
        burst(mq)
    return sent.children[0].job


async def test_timeline_and_flow_escape_html_and_mask_values_for_read_only_users(mq):
    dead = await asyncio.to_thread(failed_flow, mq)
    pages = dashboard_wsgi(mq, allow=lambda _: "read", mask=lambda name, value: "*" if value == "4111" else value)
    with serving(pages) as url:
        async with browsing(url) as page:
            await page.goto(f"job?id={dead.id}")
            await expect(page.locator("p.typed").last).to_contain_text(f"failed in step {TAGS}: ValueError: {TAGS}")
            await expect(page.locator("#flow .strong")).to_have_text([TAGS] * 4)
            await page.get_by_role("link", name="more").click()
            await expect(page.locator(".steps .inside")).to_have_count(122)
            await expect(page.locator("main img, main button")).to_have_count(0)
            assert not [each for each in await page.locator("#flow, .steps").all_text_contents() if '"4111"' in each]
