"""A worker keeps working, or says why it may not, when a library has patched its process."""

from __future__ import annotations

import re
import signal
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from echomq import EchoMQ, State, metrics
from support.servers import Server, wait_until
from support.subprocesses import NOTING, Process, Start, noted, starting

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("fresh_interpreters")]

TASKS = (
    NOTING
    + """
@mq.job(name="quick")
async def quick() -> None:
    pass

@mq.job(name="apart", process=True)
def apart() -> None:
    pass

@mq.job(name="nests")
def nests() -> None:
    import nest_asyncio
    nest_asyncio.apply()

@mq.job(name="freezes")
def freezes() -> None:
    from freezegun import freeze_time
    with freeze_time("2020-01-01"):
        note("frozen", 0)
        while not (here / "thaw").exists():
            time.sleep(0.01)
"""
)
GREQUESTS = "from gevent import monkey; monkey.patch_all(thread=False, select=False)\n"
"""What `import grequests` does."""


@pytest.fixture
def start(tmp_path: Path, server: Server, queue: str) -> Iterator[Start]:
    with starting(tmp_path, TASKS, server, queue, signal.SIGINT) as start:
        yield start


@pytest.fixture
def app(mq: EchoMQ) -> EchoMQ:
    """An app with the same job names as `TASKS`, for enqueuing."""
    for name in ("quick", "apart", "nests", "freezes"):
        mq.job(name=name)(lambda: None)
    return mq


def run_backlog(app: EchoMQ, queue: str) -> None:
    completed = app.run(metrics.counts(queue)).completed
    app.enqueue_many(app.jobs["quick"].s() for _ in range(50))
    wait_until(lambda: app.run(metrics.counts(queue)).completed >= completed + 50, what="the end of the backlog")


def test_worker_runs_jobs_after_nest_asyncio_is_applied(start: Start, app: EchoMQ, queue: str) -> None:
    worker = start()
    app.jobs["nests"].enqueue().get(timeout=50)
    run_backlog(app, queue)
    worker.signal(signal.SIGTERM)
    assert worker.wait() == 0
    assert "Traceback" not in worker.log


def test_worker_runs_jobs_after_a_freeze_time_block(start: Start, app: EchoMQ, queue: str, tmp_path: Path) -> None:
    worker = start()
    freezing = app.jobs["freezes"].enqueue()
    wait_until(lambda: noted(tmp_path / "frozen"))
    run_backlog(app, queue)
    (tmp_path / "thaw").touch()
    wait_until(lambda: freezing.state() is State.COMPLETED)
    run_backlog(app, queue)
    assert "Traceback" not in worker.log


def test_worker_obeys_sigterm_after_gevent_has_patched_sockets(start: Start, app: EchoMQ, queue: str) -> None:
    worker = start(tasks=GREQUESTS + TASKS)
    run_backlog(app, queue)
    worker.signal(signal.SIGTERM)
    assert worker.wait() == 0
    assert "Traceback" not in worker.log


@pytest.mark.parametrize(
    ("patch", "named"),
    [
        (GREQUESTS, ["gevent"]),
        ("import eventlet; eventlet.monkey_patch(time=True)\n", ["eventlet"]),
        ("import eventlet; from gevent import monkey; monkey.patch_ssl()\n", []),
    ],
    ids=["grequests", "eventlet", "harmless"],
)
def test_starting_worker_warns_of_monkey_patches(
    tmp_path: Path, server: Server, queue: str, patch: str, named: list[str]
) -> None:
    with closing(Process(tmp_path, patch + TASKS, server, queue)) as worker:
        worker.wait_for_log("serving")
    assert re.findall(r"WARNING echomq.worker: (\w+) .*monkey-patched", worker.log) == named


TRACER = """
import sentry_sdk
from sentry_sdk.integrations.asyncio import enable_asyncio_integration

sentry_sdk.init(default_integrations=False)
mq.on_startup(lambda: enable_asyncio_integration())
"""


def test_stop_warns_of_no_coroutine_under_a_tracer_for_asyncio(start: Start, app: EchoMQ) -> None:
    worker = start(tasks=TASKS + TRACER)
    app.jobs["apart"].enqueue().get(timeout=50)
    worker.signal(signal.SIGTERM)
    assert worker.wait() == 0
    assert "never awaited" not in worker.log
