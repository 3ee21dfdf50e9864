"""The page of a job that resumes, in a real Chromium."""

from __future__ import annotations

import asyncio

import pytest

from echomq import EchoMQ
from echomq.dashboard import dashboard_wsgi
from echomq.dashboard.server import serving
from support.browser import IN_BROWSER, browsing, check_looks, expect
from support.resuming_order import BILL, waiting_order

pytestmark = IN_BROWSER


@pytest.fixture
def mq(server_url):
    with EchoMQ(server_url) as app:
        yield app


def hide_cards(name, value):
    return "****" if name == "card" else value


async def test_job_page_masks_step_values_and_can_skip_the_signal_wait(mq):
    job = await asyncio.to_thread(waiting_order, mq)
    with serving(dashboard_wsgi(mq, allow=lambda _: "write", mask=hide_cards)) as url:
        async with browsing(url) as page:
            await page.goto("jobs")
            await expect(page.get_by_text("it waits for signal <i>review</i>")).to_be_visible()
            await page.goto(f"job?id={job.id}")
            steps = await page.locator("ol.steps").inner_text()
            for text in (BILL, "<script>x</script>", '"****"', '"by transfer"', "17", "timed out", "sent 2 jobs"):
                assert text in steps
            assert "4111" not in await page.content()
            assert await check_looks(page) == []
            await page.get_by_role("button", name="Continue without the signal").click()
            await page.get_by_role("button", name="Run").click()
            await expect(page.get_by_text("Made 1 job due now in")).to_be_visible()
    assert "signal" not in (await job.ainfo()).why


async def test_form_for_running_a_changed_copy_warns_that_recorded_steps_will_run_again(mq):
    job = await asyncio.to_thread(waiting_order, mq, "gather")
    with serving(dashboard_wsgi(mq, allow=lambda _: "write")) as url:
        async with browsing(url) as page:
            await page.goto(f"job?id={job.id}")
            await expect(page.locator(".acts button")).to_have_text(["Cancel", "Delete"])
            await job.acancel()
            await page.get_by_role("button", name="Edit and run a copy").click()
            await expect(page.get_by_text("it repeats the steps that this job has recorded")).to_be_visible()
