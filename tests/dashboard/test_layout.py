"""The frame around every page."""

from __future__ import annotations

from threading import Event

from echomq import EchoMQ, jobs, mint, workers
from echomq.dashboard import page_context, read_cache, shared_reads
from echomq.dashboard.request_response import Request
from echomq.dashboard.site import Site


def test_menu_keeps_its_counts_during_a_slow_refresh(server, queue, monkeypatch):
    answer, read = Event(), shared_reads.workers
    monkeypatch.setattr(read_cache, "_FRESH_S", 0)
    monkeypatch.setattr(read_cache, "_FRESHNESS_FACTOR", 0)
    with EchoMQ(server.url, default_queue=queue) as mq:
        site, request = Site(mq), Request("GET", "/server", {})
        mq.run(jobs.enqueue(queue, mint(), b"{}"))
        mq.run(workers.beat(queue, "w", "{}"))
        before = site.respond(request)
        monkeypatch.setattr(page_context, "_MENU_TIMEOUT_S", 0.001)
        monkeypatch.setattr(shared_reads, "workers", lambda names: answer.wait() and read(names))
        during = site.respond(request)
        answer.set()
    assert [b"Workers <small>1<" in each.body for each in (before, during)] == [True, True]
