"""An outage in a real Chromium: how it looks, and running its retries now."""

from __future__ import annotations

import asyncio

import pytest

from echomq import EchoMQ, Worker
from echomq.dashboard import dashboard_wsgi
from echomq.dashboard.server import serving
from support import shop
from support.browser import IN_BROWSER, PHONE, browsing, check_looks, expect

pytestmark = IN_BROWSER

NASTY = """<img/src=x>"'&amp;</form>"""
RED = "rgb(180, 35, 24)"


@pytest.fixture
def outage_url(server_url):
    with shop.lively(server_url) as mq, shop.outage(mq), serving(dashboard_wsgi(mq, allow=lambda _: "write")) as url:
        yield url


async def test_overview_uses_red_for_failures_but_not_for_full_lanes(outage_url):
    async with browsing(outage_url) as page:
        await page.goto("")
        await expect(page.locator("main > .note").first).to_contain_text("Jobs are failing in mail. 50 retrying")
        await expect(page.locator("#places .alarm")).to_have_css("background-color", RED)
        mail = page.get_by_role("table", name="Queues").locator("tbody tr").first
        await expect(mail.locator(".spark .last")).to_be_visible()
        await expect(page.locator(".bars .last").last).to_have_css("fill", RED)
        await expect(page.get_by_text("lane acme is full")).not_to_have_css("color", RED)
        receipts = page.get_by_role("table", name="Schedules").locator("tbody tr").first
        for text in ("receipts", "retrying", "skipped"):
            await expect(receipts).to_contain_text(text)
        assert await check_looks(page) == []
        await page.set_viewport_size(PHONE)
        await expect(mail.get_by_role("link", name="50", exact=True)).to_have_css("color", RED)
        await page.get_by_role("link", name="See why").click()
        await expect(page.locator("main")).to_contain_text("8 dead, 50 retrying")


async def test_run_now_button_for_a_group_of_retrying_jobs_requires_write_access(server_url):
    access = ["read"]
    with EchoMQ(server_url, default_queue=NASTY) as mq:

        @mq.job(name=NASTY, max_attempts=2, backoff=3_600)
        async def job(card: str) -> None:
            raise OSError(NASTY)

        await mq.aenqueue_many(job.s("4242 4242") for _ in range(10))
        await asyncio.to_thread(Worker(mq, burst=True).run)
        with serving(dashboard_wsgi(mq, allow=lambda _: access[0], mask=lambda _name, _value: "****")) as url:
            async with browsing(url) as page:

                async def says(text: str) -> None:
                    await expect(page.locator("main")).to_contain_text(text)
                    assert await page.locator("main img").count() == 0
                    assert "4242 4242" not in await page.content()

                await page.goto("")
                await says(f"Jobs are failing in {NASTY}.")
                await page.get_by_role("link", name="See why").click()
                await says(f"OSError: {NASTY}")
                assert await page.get_by_role("button", name="retrying now").count() == 0
                access[0] = "write"
                await page.reload()
                await page.get_by_role("button", name=f"Run 10 retrying now: {NASTY}").click()
                await says(f"OSError: {NASTY}")
                await page.get_by_role("button", name="Run 10 jobs now").click()
                await says("Made 10 jobs due now")
        await asyncio.to_thread(Worker(mq, burst=True).run)
        assert await mq.inspect.jobs(state="dead").acount() == 10
