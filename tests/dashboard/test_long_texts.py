"""Pages cut the endless texts that earlier versions could store."""

from __future__ import annotations

from typing import Any

from echomq import EchoMQ, lanes
from echomq.dashboard import dashboard_wsgi
from support.long_texts import LONG, store_long_texts
from support.servers import Server


def test_pages_truncate_long_texts_and_link_long_named_lanes_by_id(server: Server, queue: str) -> None:
    def get(path: str, query: str) -> str:
        request = {"REQUEST_METHOD": "GET", "PATH_INFO": path, "QUERY_STRING": query, "HTTP_HOST": "localhost"}
        return b"".join(site(request, lambda status, _: statuses.append(status))).decode()

    statuses: list[str] = []
    with EchoMQ(server.url) as mq:
        job_id = store_long_texts(mq.run, queue)
        site: Any = dashboard_wsgi(mq, allow=lambda _: "write")
        pages = {path: get(path, f"queue={queue}") for path in ("/", "/jobs", "/lanes", "/schedules", "/time")}
        pages["/job"] = get("/job", f"queue={queue}&id={job_id}")
    assert set(statuses) == {"200 OK"}
    assert [path for path, page in pages.items() if len(page) > 100_000] == []
    assert f"lane={lanes.lane_id(LONG)}" in pages["/lanes"]
