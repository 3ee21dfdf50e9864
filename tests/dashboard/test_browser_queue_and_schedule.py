"""The pages of a queue and of a schedule, and the clock's rows, in a real Chromium and with markup in every text."""

from __future__ import annotations

import pytest

from echomq import EchoMQ, jobs
from echomq.dashboard import dashboard_wsgi
from echomq.dashboard.server import serving
from echomq.protocol.verbs import admin, history
from support.browser import IN_BROWSER, OVERFLOW, PHONE, browsing, check_looks, expect
from support.pages import busy_workers

pytestmark = IN_BROWSER

QUEUE, JOB, SCHEDULE, TEXT = (f"<b>{each}\"'</b>&amp;#?" for each in ("queue", "job", "schedule", "text"))


def charge(note: str, card: str) -> None: ...


@pytest.fixture
def site(server_url):
    """Mounted under the name that the manual suggests, by a mount that leaves it in the path."""
    with EchoMQ(server_url, default_queue=QUEUE, queues=["plain"]) as mq:
        job = mq.job(name=JOB)(charge)
        job.every(minutes=1, first_in=1_800, name=SCHEDULE, overlap="skip").register(TEXT, "secret")
        mq.run(history.add(QUEUE, [(JOB, history.Totals(3, 1, 1, 4, 8_000_000, 4, 80, 5_000_000, 50))]))
        pages = dashboard_wsgi(
            mq, allow=lambda _: "write", mask=lambda name, value: "*" if name == "card" else value, prefix="/queue"
        )
        with serving(pages) as url:
            yield mq, f"{url}queue/"


async def kill_a_run(mq):
    await mq.schedule(SCHEDULE).arun_now()
    claimed = await mq.arun(jobs.claim(QUEUE))
    await mq.arun(jobs.retry(QUEUE, claimed.id, claimed.token, delay_ms=0, max_attempts=1, error=TEXT))


async def test_user_can_view_history_then_change_limits_and_pause_on_the_queue_page(site):
    mq, url = site
    await kill_a_run(mq)
    async with browsing(url) as page:
        main = page.locator("main")
        await page.goto("")
        await page.get_by_role("link", name=QUEUE).first.click()
        await expect(page.locator("h1")).to_have_text(f"Queue {QUEUE}")
        await page.get_by_role("link", name="Last month").click()
        await page.get_by_role("link", name=JOB).click()
        await expect(main).to_contain_text(f"All runs of {JOB}")
        await expect(page.get_by_role("img", name="Run time: 2s on average, 5s at most")).to_be_visible()

        for label, typed in (("Ceiling", "5"), ("Rate", "9/2s"), ("Keep dead for", "7d"), ("Keep completed", "8")):
            await page.get_by_role("button", name=f"Change: {label}", exact=True).click()
            await expect(page.locator("h1")).to_contain_text(QUEUE)
            await page.locator(".question input:focus").fill(typed)
            await page.keyboard.press("Enter")
            await expect(page.get_by_role("row", name=label)).to_contain_text(typed)
        await page.get_by_role("button", name="Change: Keep dead", exact=True).click()
        await page.get_by_label("Dead jobs to keep").fill("0")
        await page.get_by_role("button", name="Set the limit").click()
        await expect(page.get_by_role("link", name="Go back")).to_be_focused()
        await page.get_by_role("button", name="Set the limit and delete 1 dead job").click()
        await page.get_by_role("button", name=f"Pause: {QUEUE}").click()
        await expect(main).to_contain_text("Paused the queue")
        info = await mq.queue(QUEUE).ainfo()
        assert (info.ceiling, info.rate, info.keep_dead, info.keep_completed, info.paused) == (5, "9/2s", 0, 8, True)
        assert not await check_looks(page)
        await page.get_by_role("button", name=f"Resume: {QUEUE}").click()
        await expect(main).to_contain_text("Resumed the queue")


@pytest.fixture
def served(site):
    with busy_workers(site[0]) as queues:
        yield queues


async def test_schedule_can_be_opened_from_the_time_page_then_run_and_paused(site, served):
    mq, url = site
    await kill_a_run(mq)
    await mq.jobs[JOB].options(queue="plain").every(hours=1, first_in=1_800, name="hourly").aregister("", "")
    async with browsing(url) as page:
        main = page.locator("main")
        await page.goto("time")
        await expect(page.locator("#rows a")).to_have_text([QUEUE, SCHEDULE, "plain", "hourly"])
        await page.get_by_role("slider", name="now").press("End")
        await expect(page.locator("#told")).to_contain_text(": 0 more due, 0 pending")  # only workers create runs
        served += [QUEUE, "plain"]
        await expect(page.locator("#told")).to_contain_text(": 25 more due, 25 pending")
        await expect(page.locator("#rows b")).to_have_text(["1 pending", "24 pending"])

        await page.locator("#rows a", has_text=SCHEDULE).click()
        await expect(page.locator("h1")).to_have_text(f"Schedule {SCHEDULE}")
        await expect(page.locator(".box")).to_have_text(f'note="{TEXT}" card="*"')
        await expect(page.get_by_role("table", name="Last runs")).to_contain_text(TEXT)
        assert "secret" not in await page.content()
        await page.get_by_role("button", name=f"Run now: {SCHEDULE}").click()
        await page.get_by_role("button", name="Run it now").click()
        await expect(main).to_contain_text("Sent 1 job")
        running = await mq.arun(jobs.claim(QUEUE))
        await mq.arun(admin.update_progress(QUEUE, running.id, "0.25", number=True))
        await page.get_by_role("button", name=f"Pause: {SCHEDULE}").click()
        await expect(page.get_by_role("progressbar")).to_have_js_property("position", 0.25)
        assert (await mq.schedule(SCHEDULE).ainfo()).paused
        assert not await check_looks(page)
        await page.get_by_role("button", name=f"Resume: {SCHEDULE}").click()
        await expect(page.get_by_role("table", name="Next runs").locator("tbody tr")).to_have_count(5)

        await mq.job(name="shop.reports.quarterly.nightly")(lambda: None).aenqueue()
        await page.set_viewport_size(PHONE | {"width": 320})
        await page.goto("jobs?state=pending")
        lines = "(link) => [...link.childNodes].filter((each) => each.data).map((each) => {"
        lines += "const range = new Range(); range.selectNode(each); return range.getClientRects().length })"
        assert await page.get_by_role("link", name="quarterly").evaluate(lines) == [1, 1, 1, 1]
        await page.goto(f"queue-info?name={'long' * 15}")
        assert not await page.evaluate(OVERFLOW)


async def test_schedule_can_be_backfilled_from_its_page(site):
    _, url = site
    async with browsing(url) as page:
        await page.goto("schedules")
        await page.get_by_role("link", name=SCHEDULE).click()
        await page.get_by_role("button", name=f"Backfill: {SCHEDULE}").click()
        await page.locator(".question input:focus").fill("2025-03-01")
        assert not await check_looks(page)
        await page.get_by_label("Until (exclusive").fill("2025-03-01 0:05")
        await page.keyboard.press("Enter")
        await expect(page.locator("h1")).to_have_text(f"Send 5 jobs for {SCHEDULE}?")
        assert not await check_looks(page)
        await page.get_by_role("button", name="Send 5 jobs").click()
        await expect(page.locator("main")).to_contain_text("Sent 5 jobs for past times of the schedule")
