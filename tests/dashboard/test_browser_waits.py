"""Finding waits and answering them, in a real Chromium."""

from __future__ import annotations

import asyncio

import pytest

from echomq import EchoMQ
from echomq.dashboard import dashboard_wsgi
from echomq.dashboard.server import serving
from support.browser import IN_BROWSER, browsing, check_looks, expect
from support.waiting_shop import NAME, PAYMENT, VALUE, orders, result_of

pytestmark = IN_BROWSER


@pytest.fixture
def mq(server_url):
    with EchoMQ(server_url) as app:
        yield app


def hide_cards(name, value):
    return "****" if name.startswith("<b>") else value


async def test_jobs_waiting_for_a_signal_can_be_listed_and_cancelled_without_affecting_others(mq):
    jobs = await asyncio.to_thread(orders, mq, "signal", "signal", "nap", "retry")
    with serving(dashboard_wsgi(mq, allow=lambda _: "write")) as url:
        async with browsing(url) as page:
            await page.goto("jobs?state=scheduled")
            counts = f"Retrying 1 · Waiting for a signal 2 ({NAME} 2) · Sleeping 1 (nap 1)"
            await expect(page.locator("#waits")).to_have_text(counts)
            await expect(page.locator("tbody .bad")).to_have_text(["retrying"])
            await expect(page.locator("tbody time")).to_have_count(4)
            assert "UTC" not in await page.locator("tbody").inner_text()
            assert await check_looks(page) == []
            await page.get_by_role("link", name=f"{NAME} 2").click()
            await expect(page.get_by_label("Waits for")).to_have_value(f"signal:{NAME}")
            await page.get_by_role("button", name="Cancel all").click()
            await expect(page.locator("dl")).to_contain_text(f"signal:{NAME}")
            await page.get_by_role("button", name="Cancel 2 jobs").click()
            await expect(page.get_by_text("Cancelled 2 jobs in default.")).to_be_visible()
    assert [(await job.ainfo()).state for job in jobs] == ["dead", "dead", "scheduled", "scheduled"]


async def test_job_is_found_by_own_id_and_signalling_it_requires_write_access(mq):
    (job,) = await asyncio.to_thread(orders, mq, "signal")
    role = "read"
    with serving(dashboard_wsgi(mq, allow=lambda _: role, mask=hide_cards)) as url:
        async with browsing(url) as page:
            await page.goto("jobs")
            await page.get_by_label("Text, or").fill("<u>order-0")
            await page.get_by_label("Waits for").fill("signal")
            await page.get_by_role("button", name="Filter").click()
            await page.get_by_role("link", name="Open the job with a matching own id").click()
            await expect(page.get_by_role("heading", level=1)).to_have_text("order")
            await expect(page.get_by_role("button", name="Send the signal")).to_have_count(0)
            role = "write"
            await page.reload()
            await page.get_by_role("button", name="Send the signal").click()
            await expect(page.get_by_role("heading", level=1)).to_have_text(f"Send the signal {NAME}")
            await expect(page.get_by_text("Payment (an object with card, day)")).to_be_visible()
            assert await check_looks(page) == []
            await page.get_by_label("Value, as JSON").fill(VALUE)
            await page.get_by_role("button", name="Send the signal").click()
            await expect(page.get_by_text(f"Sent the signal {NAME} to the job")).to_be_visible()
            assert "&lt;i&gt;4111" not in await page.content()
    assert await asyncio.to_thread(result_of, mq, job) == PAYMENT
