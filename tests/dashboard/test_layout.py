"""The frame around every page."""

from __future__ import annotations

import re
from threading import Event

import pytest

from echomq import EchoMQ, jobs, mint, workers
from echomq.dashboard import page_context, read_cache, shared_reads
from echomq.dashboard.request_response import Request
from echomq.dashboard.site import PAGES, Site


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


def server_name(response):
    return re.search('<small id="server-name">(.*?)</small>', response.body.decode())[1].replace("<wbr>", "")


@pytest.mark.parametrize(("database", "suffix"), [(0, ""), (3, ", database 3")])
def test_every_page_names_the_server_and_its_database_without_credentials(start_server, database, suffix):
    server = start_server(tcp=True)
    with server.client() as raw:
        raw.execute("ACL", "SETUSER", "shopkeeper", "on", ">hunter2", "~*", "&*", "+@all")
    with EchoMQ(f"valkey://shopkeeper:hunter2@127.0.0.1:{server.port}/{database}") as mq:
        site = Site(mq)
        responses = [site.respond(Request("GET", f"/{path}", {})) for path in [*PAGES, "no-such-page"]]
    assert {200, 404} <= {response.status for response in responses}
    assert {server_name(response) for response in responses} == {f"127.0.0.1:{server.port}{suffix}"}
    assert not any(re.search(b"hunter2|shopkeeper", response.body) for response in responses)


@pytest.mark.slow
def test_embedded_server_is_named_by_its_folder(tmp_path, monkeypatch):
    monkeypatch.delenv("ECHOMQ_URL", raising=False)
    monkeypatch.setenv("ECHOMQ_HOME", str(tmp_path / "<jobs>"))
    with EchoMQ(embedded=True) as mq:
        response = Site(mq).respond(Request("GET", "/", {}))
    assert server_name(response) == f"embedded server in {tmp_path}/&lt;jobs&gt;"
