"""The backoff curve of unusual policies, and its line of Python."""

from __future__ import annotations

from datetime import timedelta
from functools import partial

import pytest

from echomq import EchoMQ, Exponential, Fixed, Jitter
from echomq.dashboard import dashboard_wsgi
from echomq.dashboard.server import serving
from echomq.protocol.backoff import delay_ms
from support.browser import IN_BROWSER, browsing, expect

pytestmark = IN_BROWSER


def linear(failures: int, step: float = 1) -> timedelta:
    return timedelta(seconds=failures * step)


@pytest.fixture
def site(server_url):
    with EchoMQ(server_url) as mq, serving(dashboard_wsgi(mq, allow=lambda _: "read")) as url:
        yield mq, url


def delays(job):
    """Return whether a job has jitter, and its delays without that."""
    policy = job.defaults.backoff
    inner = policy.inner if isinstance(policy, Jitter) else policy
    return inner is not policy, [delay_ms(inner, n) for n in range(1, job.defaults.max_attempts)]


async def test_line_of_python_gives_the_jobs_own_delays_with_and_without_jitter(site):
    mq, url = site
    policies = [[10, 60, 300], linear, Jitter(linear), Jitter(lambda n: linear(n, 0.5)), partial(linear, step=2), 0]
    policies += [Fixed(timedelta(days=2)), Jitter(Exponential(timedelta(seconds=0.05), timedelta(days=7)))]
    async with browsing(url) as page:
        for number, policy in enumerate(policies):
            has_jitter, own = delays(mq.job(name=f"job{number}", max_attempts=6, backoff=policy)(lambda: None))
            await page.goto(f"backoff?job=job{number}")
            for clicks in range(3):
                line = await page.locator("#code").inner_text()
                copy = eval(f"mq.job(name='copy{number}.{clicks}', {line})(lambda: None)", globals(), {"mq": mq})
                assert delays(copy) == (has_jitter != (clicks == 1), own), line
                assert (f"job{number}" in await page.locator("#whose").inner_text()) == (clicks != 1)
                await page.get_by_label("Jitter", exact=True).click()


async def test_totals_and_arrow_keys_hold_beyond_the_axes(site):
    mq, url = site
    mq.job(name="linear", max_attempts=200, backoff=linear)(lambda: None)
    mq.job(name="wide", max_attempts=1_000, backoff=Exponential(timedelta(seconds=0.05), timedelta(days=7)))(print)
    async with browsing(url) as page:
        await page.goto("backoff?job=linear")
        await expect(page.locator("#sum")).to_have_text("Gives up after 5h 31m")
        await page.goto("backoff?job=wide")
        await expect(page.locator("#sum")).to_have_text("Gives up after 6834d 17h")
        for handle, key, value in (
            ("attempts", "ArrowRight", 1_000),
            ("attempts", "ArrowLeft", 999),
            ("attempts", "Home", 1),
            ("attempts", "End", 1_000),
            ("cap", "ArrowUp", 7 * 86_400_000),
            ("cap", "ArrowDown", 86_400_000),
            ("base", "ArrowDown", 50),
            ("base", "PageUp", 500),
        ):
            await (slider := page.get_by_role("slider", name=handle)).press(key)
            await expect(slider).to_have_attribute("aria-valuenow", str(value))
