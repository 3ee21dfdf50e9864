"""examples/status_page.py shows what the queues are doing."""

from __future__ import annotations

import runpy

import pytest

from echomq import jobs, mint
from support.examples import ROOT
from support.servers import Server


async def test_status_page_shows_pending_active_and_failed_jobs(
    server: Server, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    import httpx

    monkeypatch.setenv("ECHOMQ_URL", server.url)
    example = runpy.run_path(str(ROOT / "examples" / "status_page.py"))
    async with example["mq"] as mq, httpx.AsyncClient(transport=httpx.ASGITransport(example["app"])) as browser:
        await mq.arun(jobs.enqueue_many(queue, [(mint(), b'{"v":1,"job":"send"}') for _ in range(3)]))
        failed, active = [await mq.arun(jobs.claim(queue)) for _ in range(2)]
        await mq.arun(jobs.retry(queue, failed.id, failed.token, delay_ms=0, max_attempts=1, error="no <b>"))
        page = (await browser.get("http://localhost/")).text
    assert f"<td>{queue}<td>1<td>1<td>-<td>1<td>-<td>no worker is alive" in page
    assert f"<td>{active.id}<td>send" in page
    assert f"<td>send<td>1<td>no &lt;b&gt;<td>{failed.id}" in page
