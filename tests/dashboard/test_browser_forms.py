"""Typed times are in the reader's zone, and pages fit a phone and large text."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from echomq import EchoMQ
from echomq.dashboard import dashboard_wsgi
from echomq.dashboard.routes import PAGES
from echomq.dashboard.server import serving
from support import shop, shop_stories
from support.browser import IN_BROWSER, OVERFLOW, PHONE, browsing, check_looks, expect

pytestmark = IN_BROWSER

JOBS = (("mail", "dead"), ("orders", "scheduled"), ("reports", "awaiting_children"))


@pytest.fixture
def site(server_url):
    with EchoMQ(server_url, tz="America/Lima") as mq, serving(dashboard_wsgi(mq, allow=lambda _: "write")) as url:
        yield mq, url


async def test_shared_filter_keeps_its_times_and_new_ones_are_in_the_readers_zone(site):
    async def submit(page, **typed):
        for label, text in typed.items():
            await page.get_by_label(label).fill(text)
        async with page.expect_navigation():
            await page.get_by_role("button", name="Filter").click()
        return [await time.get_attribute("datetime") for time in await page.locator(".lead time").all()]

    async with browsing(site[1], timezone_id="Europe/Berlin") as berlin:
        await berlin.goto("jobs")
        times = await submit(berlin, Since="2025-03-01 9:00", Until="2025-03-02")
        await expect(berlin.get_by_label("Since")).to_have_value("2025-03-01 9:00")
        async with browsing(site[1], timezone_id="Asia/Tokyo") as tokyo:
            await tokyo.goto(berlin.url)
            await expect(tokyo.get_by_label("Since")).to_have_value("2025-03-01 08:00:00 UTC")
            assert await submit(tokyo) == times == ["2025-03-01T08:00:00+00:00", "2025-03-02T22:59:59.999000+00:00"]
            await tokyo.goto(berlin.url.replace("until=2025-03-02", "until=1h"))
            await expect(tokyo.get_by_label("Until")).to_have_value("1h")
            assert (await submit(tokyo, Since="2025-03-01 9:00"))[0] == "2025-03-01T00:00:00+00:00"

            printed = await tokyo.locator(".lead time").first.inner_text()
            assert (await submit(tokyo, Since=printed))[0] == "2025-03-01T00:00:00+00:00"
            assert await submit(berlin, Since=printed) == []
            await expect(berlin.locator("#mistake")).to_contain_text("is not a time in Europe/Berlin")
            assert await check_looks(berlin) == []


async def test_job_is_rescheduled_in_the_readers_zone(site):
    mq, url = site
    job = await mq.job(name="remind")(lambda: None).after(hours=1).aenqueue()
    async with browsing(url, timezone_id="Asia/Tokyo") as page:
        await page.goto(f"ask?do=reschedule&queue=default&id={job.id}")
        await expect(page.locator(".question")).to_contain_text("Times are in Asia/Tokyo,")
        await page.get_by_label("New time").fill("2040-01-04 9:00")
        await page.keyboard.press("Enter")
        await expect(page.locator(".said")).to_be_visible()
    assert (await job.ainfo()).due == datetime(2040, 1, 4, tzinfo=UTC)


@pytest.fixture
def outage(server_url):
    with shop.lively(server_url) as mq, shop.outage(mq), serving(dashboard_wsgi(mq, allow=lambda _: "write")) as url:
        shop_stories.tell(mq)
        mq.schedule("digest").backfill(datetime(2025, 3, 1, tzinfo=UTC), datetime(2025, 3, 9, tzinfo=UTC))
        yield url, [mq.inspect.jobs(queue, state=state).page(size=1).jobs[0].id for queue, state in JOBS]


async def test_no_page_scrolls_sideways_on_a_phone_or_with_large_text(outage):
    url, ids = outage
    paths = [*PAGES, *(f"job?id={job_id}" for job_id in ids), "schedule-info?queue=mail&name=digest"]
    paths += ["jobs?state=retrying", "jobs?since=soon", "ask?do=retry&state=dead", "ask?do=limit-lane&name=acme"]
    paths += ["ask?do=set-queue&queue=mail&setting=keep_dead&value=1&sure=1"]
    wrong = []
    async with browsing(url, timezone_id="Europe/Berlin") as page:
        tab = await page.context.new_cdp_session(page)

        async def resize(text_size, width):
            await tab.send("Page.setFontSizes", {"fontSizes": {"standard": text_size}})
            await page.set_viewport_size({"width": width, "height": 800})

        for path in paths:
            await page.goto(url + path)
            await page.evaluate("document.querySelectorAll('details').forEach((each) => { each.open = true })")
            for size in ((16, 320), (16, 360), (24, 380), (32, 380), (24, 1100), (32, 1100)):
                await resize(*size)
                wrong += [(path, *size)] * await page.evaluate(OVERFLOW)
        assert wrong == []

        await resize(16, PHONE["width"])
        await page.goto("server")
        assert await page.locator("#memory a", has_text="webhooks").evaluate("a => a.getClientRects().length") == 1
        assert min(await page.locator("#places a").evaluate_all("all => all.map(a => a.offsetHeight)")) >= 44
