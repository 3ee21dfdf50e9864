"""The views of docs/streams.md, as they are printed, behind gzip middleware and a real nginx."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from queue import SimpleQueue

import httpx
import pytest

from echomq import EchoMQ
from echomq.errors import JobCancelled
from support.apps import burst
from support.examples import ROOT
from support.nginx import nginx, wait_for_port
from support.servers import free_port, wait_until

pytestmark = [pytest.mark.extra, pytest.mark.deadline(120)]

MANUAL = (ROOT / "docs/streams.md").read_text(encoding="utf-8")
FASTAPI_VIEW, DJANGO_VIEW, CANCELLING_BODY = re.findall(r"(?s)```py\n(.*?)```", MANUAL)[:3]
JOB = """
import os
from echomq import EchoMQ
answer = EchoMQ().remote("answer", queue=os.environ["QUEUE"])
"""
FASTAPI = f"""
from fastapi import FastAPI
from fastapi.middleware.gzip import GZipMiddleware
app = FastAPI()
app.add_middleware(GZipMiddleware)
{FASTAPI_VIEW}
{CANCELLING_BODY}
@app.get("/once/{{job_id}}")
async def once(job_id: str):
    body = events_then_cancel(answer.handle(job_id), None)
    return StreamingResponse(body, media_type="text/event-stream", headers=SSE_HEADERS)
"""
DJANGO = f"""
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.urls import path
settings.configure(ROOT_URLCONF="web", ALLOWED_HOSTS=["*"], MIDDLEWARE=["django.middleware.gzip.GZipMiddleware"])
{DJANGO_VIEW}
urlpatterns = [path("answers/<job_id>", listen)]
app, wsgi = get_asgi_application(), get_wsgi_application()
"""
UVICORN = "uvicorn web:app --timeout-graceful-shutdown 1 --port {}"
GUNICORN = "gunicorn web:wsgi --graceful-timeout 1 --bind 127.0.0.1:{}"


@pytest.fixture
def mq(server, queue):
    with EchoMQ(server.url, default_queue=queue) as mq:
        yield mq


@pytest.fixture
def site(server, queue, tmp_path):
    @contextmanager
    def serve(source: str, command: str) -> Iterator[httpx.Client]:
        pytest.importorskip(command.partition(" ")[0], reason="this web server comes with the dev group")
        (tmp_path / "web.py").write_text(JOB + source)
        port, env = free_port(), os.environ | {"ECHOMQ_URL": server.url, "QUEUE": queue}
        with subprocess.Popen([sys.executable, "-m", *command.format(port).split()], cwd=tmp_path, env=env) as web:
            try:
                wait_for_port(port, web)
                with nginx(tmp_path, port) as url, httpx.Client(base_url=url, timeout=50, trust_env=False) as client:
                    yield client
            finally:
                web.terminate()

    return serve


@pytest.mark.parametrize(
    ("source", "command"),
    [(FASTAPI, UVICORN), (DJANGO, UVICORN), (DJANGO, f"{GUNICORN} --threads 4"), (DJANGO, f"{GUNICORN} -k gevent")],
    ids=["FastAPI", "Django with ASGI", "Django with threads", "Django with gevent"],
)
def test_sse_view_sends_headers_and_each_item_without_buffering(mq, site, source, command):
    words = SimpleQueue()

    @mq.job(name="answer")
    def answer() -> Iterator[str]:
        yield from iter(words.get, None)

    path = f"/answers/{answer.enqueue().id}"
    with site(source, command) as client, client.stream("GET", path) as reply, ThreadPoolExecutor() as threads:
        assert reply.status_code == 200
        data = (line for line in reply.iter_lines() if line.startswith("data: "))
        threads.submit(burst, mq)
        try:
            for word in "abc":
                words.put(word)
                assert next(data) == f'data: "{word}"'
        finally:
            words.put(None)
        assert list(data) == ['data: "completed"']


def test_client_disconnect_cancels_the_job_unless_it_has_completed(mq, site, server):
    answer = mq.job(name="answer")(lambda: ["a"])
    completed = answer.enqueue()
    burst(mq)
    waiting = answer.enqueue()
    with site(FASTAPI, UVICORN) as client, server.client() as raw:
        assert "completed" in client.get(f"/once/{completed.id}").text
        with client.stream("GET", f"/once/{waiting.id}"):
            wait_until(lambda: raw.execute("PUBSUB", "CHANNELS", f"*{waiting.id}*"))
        with pytest.raises(JobCancelled, match="the reader has left"):
            waiting.get(50)
        wait_until(lambda: not raw.execute("PUBSUB", "CHANNELS", f"*{waiting.id}*"))
    assert completed.get(0) == ["a"]
