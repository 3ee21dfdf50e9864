"""A click acts once and on what it showed, and Back and a reload always work. These tests also run in Firefox."""

from __future__ import annotations

import asyncio
import threading
from contextlib import contextmanager

import pytest

from echomq import EchoMQ
from echomq.dashboard import dashboard_wsgi
from echomq.dashboard.actions import ACTIONS
from echomq.dashboard.server import serving
from support.browser import IN_BROWSER, browsing, expect, middle
from support.every_button import ways
from support.pages import dead

pytestmark = IN_BROWSER

JUST_LOADED = b"main { animation-play-state: paused !important; animation-delay: -200ms !important }"
"""Stops a page's clock at 200 ms, so that the second click of a double click is in time on a busy machine too."""
BUTTONS_IN_REACH = """() => [...document.querySelectorAll("main button")].filter((button) => {
    const box = button.getBoundingClientRect()
    return document.elementFromPoint(box.x + box.width / 2, box.y + box.height / 2) === button
}).length"""


@pytest.fixture
def mq(server_url):
    with EchoMQ(server_url) as app:
        yield app


@pytest.fixture
def url(mq):
    with serving(dashboard_wsgi(mq, allow=lambda _: "write")) as address:
        yield address


class SlowDashboard:
    """While `is_slow`, it responds to a POST only after `release`, and its pages stay as if they had just loaded."""

    def __init__(self, mq):
        self.pages, self.is_slow, self.posts = dashboard_wsgi(mq, allow=lambda _: "write"), False, 0
        self.performed, self.release = threading.Semaphore(0), threading.Event()

    def __call__(self, environ, respond):
        if environ["PATH_INFO"] == "/static/dash.css":
            (style,) = self.pages(environ | {"HTTP_ACCEPT_ENCODING": "", "HTTP_IF_NONE_MATCH": ""}, lambda *_: None)
            respond("200 OK", [("Content-Type", "text/css"), ("Cache-Control", "no-store")])
            return [style + JUST_LOADED * self.is_slow]
        body = self.pages(environ, respond)
        if environ["REQUEST_METHOD"] == "POST" and self.is_slow:
            self.posts += 1
            self.performed.release()
            self.release.wait(120)
        return body

    @contextmanager
    def slowly(self):
        self.is_slow, self.posts = True, 0
        self.release.clear()
        try:
            yield
        finally:
            self.is_slow = False
            self.release.set()


def button(page, text):
    return page.locator("main button").get_by_text(text, exact=True).first


async def press(page, text):
    """Press a button, and wait for the next page."""
    await page.evaluate("document.body.id = 'old'")
    await button(page, text).click()
    await expect(page.locator("body:not(#old) h1")).to_be_visible()
    await page.wait_for_load_state()


async def fill(page, typed):
    for name, text in (typed or {}).items():
        for field in await page.locator(f".question [name={name}]:visible").all():
            await field.fill(text)


async def test_double_click_on_any_button_acts_once(mq):
    all_ways, dashboard = await asyncio.to_thread(ways, mq), SlowDashboard(mq)
    assert all_ways.keys() == ACTIONS.keys()
    with serving(dashboard) as url:
        async with browsing(url) as page:
            for do, way in all_ways.items():
                await page.goto(way.page)
                for text in way.buttons[:-1]:
                    await press(page, text)
                    await fill(page, way.typed)
                await button(page, way.buttons[-1]).hover()
                spot = await middle(button(page, way.buttons[-1]))
                with dashboard.slowly():
                    await page.mouse.click(*spot)
                    assert await asyncio.to_thread(dashboard.performed.acquire, timeout=120), do
                    await page.mouse.click(*spot)  # a second click before the answer
                    dashboard.release.set()
                    await expect(page.locator(".said"), do).to_contain_text(way.subject)
                    await page.wait_for_load_state()
                    assert await page.evaluate(BUTTONS_IN_REACH) == 0, do  # nor could one just after it press anything
                    assert dashboard.posts == 1, do


async def test_double_click_does_not_answer_the_question_that_it_opens(mq):
    dashboard, job_id = SlowDashboard(mq), await asyncio.to_thread(dead, mq, "boom")
    with serving(dashboard) as url:
        async with browsing(url) as page:
            await page.goto(f"job?id={job_id}")
            with dashboard.slowly():
                dashboard.release.set()
                await press(page, "Delete")
                assert (await page.locator("main button").count(), await page.evaluate(BUTTONS_IN_REACH)) == (1, 0)


async def test_back_and_reload_work_after_every_form_and_show_no_message_again(mq, url):
    async with browsing(url) as page:
        for do, way in (await asyncio.to_thread(ways, mq)).items():
            await page.goto(way.page)
            steps = 0
            for text in way.buttons:
                if await (fields := page.locator(".question :is(input, textarea):visible")).count():
                    await fields.first.fill("wrong, {")
                    await press(page, text)
                    await expect(page.locator("[aria-invalid]"), do).to_be_focused()
                    await fill(page, way.typed)
                    steps += 1
                await press(page, text)
                steps += 1
            await expect(page.locator(".said"), do).to_contain_text(way.subject)
            for move in (page.reload, *[page.go_back] * (steps if len(way.buttons) > 1 else 0)):
                await move()
                await expect(page.locator("#places"), do).to_be_visible()
                assert await page.locator(".said, #mistake").count() == 0, do


async def test_reload_of_a_wrong_value_shows_the_form(mq, url):
    async with browsing(url) as page:
        await page.goto("ask?do=set-queue&queue=default&setting=rate")
        await fill(page, {"value": "100"})
        await press(page, "Set the limit")
        await expect(page.locator("#mistake")).to_contain_text("Rate '100' is not a rate")
        assert (await page.reload()).request.method == "GET"
        await expect(page.get_by_label("Rate, such as")).to_be_focused()


@pytest.mark.parametrize("by", ["pointer", "focus"])
async def test_rows_stay_while_the_reader_is_in_their_table(mq, url, by):
    send = mq.job(name="send")(lambda: None)
    await mq.aenqueue_many(send.options(lane=lane).s() for lane in ("globex", "globex", "acme"))
    async with browsing(url) as page:
        await page.goto("lanes")
        pause, rows = page.get_by_role("button", name="Pause: globex"), page.locator("tbody tr")
        await (pause.hover() if by == "pointer" else pause.focus())
        spot = await middle(pause)
        await mq.aenqueue_many(send.options(lane="acme").s() for _ in range(5))
        await page.wait_for_event("response", lambda answer: answer.url.endswith("/lanes"))
        while "acme" not in (await (await page.wait_for_event("response")).text()).partition("globex")[0]:
            pass
        await page.wait_for_event("request")  # the page has now dealt with the new order
        assert (await page.locator("main[data-held]").count(), await middle(pause)) == (1, spot)
        await (page.mouse.click(*spot) if by == "pointer" else page.keyboard.press("Enter"))
        await expect(page.locator(".said")).to_have_text("Paused the lane globex of default.")

        await page.mouse.move(0, 0)
        await mq.aenqueue_many(send.options(lane="globex").s() for _ in range(9))
        await expect(rows.first).to_contain_text("globex in defaultpaused11")
        assert [await page.locator(part).count() for part in (".said", "main[data-held]")] == [1, 0]
