"""examples/fastapi_answers shows an answer as it is made, in a real Chromium, and only to whoever asked."""

from __future__ import annotations

import asyncio
import json
import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from echomq import EchoMQ
from echomq.protocol.keys import keys
from support.browser import IN_BROWSER, browsing, check_looks, expect, shared_browser
from support.consumer_scene import until
from support.examples import ROOT
from support.nginx import nginx, wait_for_port
from support.servers import Server, free_port, wait_until
from support.web import over_http

pytestmark = [mark for mark in IN_BROWSER if mark.name != "usefixtures"]  # those fixtures are the dashboard's

JSON = {"Content-Type": "application/json"}
MARKUP = "<img src=x onerror=document.title='run'> <b>Why?</b>"
REST = (
    "\n\nI can't say, but you can reload this page while I write, or kill my worker and start another. "
    "Either way, you get every word once and in order. "
)
HALTING_WORKER = """
import asyncio, sys
from pathlib import Path
from echomq import Worker
from examples.fastapi_answers import tasks

async def halting(question, model=tasks.model):
    words = 0
    async for word in model(question):
        words += 1
        while words > Path(sys.argv[1]).stat().st_size:
            await asyncio.sleep(0.02)
        yield word.upper() if question == "Again?" else word

tasks.model = halting
Worker(tasks.mq, lease=3_600).run()
"""
"""Yields only as many words as a file has bytes. To one question, it gives another answer than the next worker will."""

Start = Callable[..., subprocess.Popen[bytes]]


@pytest.fixture(scope="module")
def browser_runner() -> Iterator[asyncio.Runner]:
    with shared_browser() as runner:
        yield runner


@pytest.fixture
def start(server: Server, tmp_path: Path) -> Iterator[Start]:
    """Starts Python in the repository's root. All that it starts write to one log, and are killed at the end."""
    with ExitStack() as stack:
        log = stack.enter_context((tmp_path / "log").open("ab"))
        how = {
            "cwd": ROOT,
            "env": os.environ | {"ECHOMQ_URL": server.url, "SECRET_KEY": "test"},
            "stdout": log,
            "stderr": log,
        }

        def python(*words: str) -> subprocess.Popen[bytes]:
            process = stack.enter_context(subprocess.Popen([sys.executable, *words], **how))
            stack.callback(process.kill)
            return process

        yield python
    print(text := (tmp_path / "log").read_text())
    assert "Traceback" not in text


@pytest.fixture
def url(start: Start, tmp_path: Path) -> str:
    pytest.importorskip("uvicorn", reason="uvicorn comes with the dev group, not with the test group")
    site, log = start("-m", "uvicorn", "examples.fastapi_answers.web:app", "--port", "0"), tmp_path / "log"
    wait_until(lambda: "running on" in log.read_text() or site.poll() is not None)
    return re.findall(r"running on (\S+)", log.read_text())[0]


async def ask(page, question: str) -> str:
    """Return the id of the job."""
    await page.goto("/")
    await page.get_by_label("Question").fill(question)
    await page.get_by_role("button", name="Ask").click()
    await shows(page, "Answering…")
    return page.url.partition("#")[2]


async def shows(page, state: str, answer: str | None = None) -> None:
    await expect(page.get_by_role("status")).to_have_text(state)
    if answer is not None:
        await expect(page.locator("#answer")).to_have_js_property("textContent", answer)


def let_lapse(server: Server, *job_ids: str) -> None:
    """End the leases of these jobs. One that was short enough to wait for might also end while its worker lives."""
    with server.client() as client:
        for job_id in job_ids:
            client.execute("ZADD", keys("answers").active, "XX", 1, job_id)
            client.execute("DEL", f"{keys('answers').job(job_id)}:lock")


async def test_answer_stream_resumes_after_a_page_reload_and_a_worker_kill(
    browser_runner, server, start, url, tmp_path
):
    (words := tmp_path / "words").write_text("." * 3)
    worker = start("-c", HALTING_WORKER, str(words))
    async with browsing(url) as page, browsing(url) as other:
        job_ids = await ask(page, MARKUP), await ask(other, "Again?")
        await shows(page, "Answering…", "You asked: <img ")
        await page.reload()
        await shows(page, "Answering…", "You asked: <img ")
        words.write_text("." * 6)
        await shows(page, "Answering…", f"You asked: {MARKUP}\n\nI ")
        await shows(other, "Answering…", "YOU ASKED: AGAIN?\n\nI CAN'T SAY, BUT ")

        worker.kill()
        worker.wait()
        let_lapse(server, *job_ids)
        start("-m", "examples.fastapi_answers.tasks")
        await shows(page, "Done.", f"You asked: {MARKUP}{REST}")
        await shows(other, "Done.", f"You asked: Again?{REST}")
        assert await page.evaluate("source.readyState === EventSource.CLOSED")
        assert (await page.locator("#answer *").count(), await page.title()) == (0, "Answers")
        assert await check_looks(page) == []
        await page.reload()
        await shows(page, "Done.", f"You asked: {MARKUP}{REST}")


async def test_example_page_and_documented_script_resume_streaming_after_an_nginx_502(browser_runner, start, tmp_path):
    (words := tmp_path / "words").write_text("." * 2)
    start("-c", HALTING_WORKER, str(words))
    port = free_port()
    uvicorn = "-m", "uvicorn", "examples.fastapi_answers.web:app", "--port", str(port)
    wait_for_port(port, web := start(*uvicorn))
    (script,) = re.findall(r"(?s)```js\n(.*?)```", (ROOT / "docs/streams.md").read_text(encoding="utf-8"))
    with nginx(tmp_path, port) as url:
        # The second page is not made by `browsing`, to which a 502 is a fault.
        async with browsing(url) as strict, await strict.context.browser.new_page(base_url=url) as page:
            job_id = await ask(page, "Why?")
            box = "document.body.appendChild(document.createElement('pre'))"
            await page.evaluate(f"() => {{ {script}; listen('{job_id}?manual', {box}) }}")

            async def both_show(state: str, text: str) -> None:
                await shows(page, state, text)
                await expect(page.locator("pre")).to_have_js_property("textContent", text)

            await both_show("Answering…", "You asked: ")
            web.kill()
            for path in (job_id, "?manual"):
                await until(lambda path=path: f'{path} HTTP/1.1" 502' in (tmp_path / "access.log").read_text())
            await both_show("Reconnecting…", "You asked: ")
            start(*uvicorn)
            words.write_text("." * 100)
            await both_show("Done.", f"You asked: Why?{REST}")


async def test_only_the_asking_browser_can_read_the_answer_stream(browser_runner, server, url):
    async with browsing(url) as page, EchoMQ(server.url) as mq:
        job_id = await ask(page, "Why?")
        await mq.handle(job_id, queue="answers").acancel()
        await shows(page, "It was cancelled.", "")

        sent = over_http(url, "/answers", method="POST", headers=JSON, body=json.dumps({"question": "And mine?"}))
        own_ticket = sent.headers["set-cookie"].partition(";")[0]
        for path in (job_id, "nonsense", "%C3%A9"):
            for cookie in ("", "ticket=é", own_ticket):
                assert over_http(url, f"/answers/{path}", headers={"Cookie": cookie}).status == 404

        stranger = await page.context.browser.new_page()  # not by `browsing`, to which a 404 is a fault
        async with stranger:
            await stranger.goto(page.url)
            await shows(stranger, "That answer is not available.", "")
