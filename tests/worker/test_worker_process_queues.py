"""A worker claims a job with `process=True` when a process is free for it, if its queue has only such jobs."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from echomq import EchoMQ, metrics
from support.servers import Server, wait_until
from support.subprocesses import NOTING, Start, noted, starting

TASKS = f"""{NOTING}
def held() -> None:
    note("begun", 0)
    while not (here / "go").exists():
        time.sleep(0.01)

for name in ("video", "audio", "mixed"):
    mq.job(name=name, queue=os.environ["QUEUE"] + name, process=True)(held)
mq.job(name="plain", queue=os.environ["QUEUE"] + "mixed")(held)
"""


@pytest.fixture
def start(tmp_path: Path, server: Server, queue: str) -> Iterator[Start]:
    with starting(tmp_path, TASKS, server, queue, signal.SIGINT) as start:
        yield start


@pytest.mark.slow
@pytest.mark.parametrize(("names", "claimed"), [(["video"], 2), (["video", "audio"], 2), (["mixed"], 4)])
def test_process_only_queues_claim_no_more_jobs_than_the_pool_size(
    start: Start, mq: EchoMQ, queue: str, tmp_path: Path, names: list[str], claimed: int
) -> None:
    jobs = [mq.remote(name, queue=queue + name).enqueue() for name in names for _ in range(4)]
    worker = start("--pool", "2", "--burst", *(f"--queue={queue}{name}" for name in names))
    wait_until(lambda: len(noted(tmp_path / "begun")) == 2, seconds=40, what="two jobs")
    assert sum(mq.run(metrics.counts(queue + name)).active for name in names) == claimed
    (tmp_path / "go").touch()
    assert worker.wait() == 0
    assert {job.state() for job in jobs} == {"completed"}


@pytest.mark.slow
def test_heartbeat_reports_pool_size_as_concurrency_for_process_only_queues(
    start: Start, mq: EchoMQ, queue: str
) -> None:
    def slots(*name: str) -> list[int | None]:
        return [each.concurrency for each in mq.inspect.workers(*(queue + each for each in name))]

    start("--pool", "2")
    wait_until(lambda: all(map(slots, ("video", "audio", "mixed"))), seconds=40, what="its heartbeats")
    assert (slots("video"), slots("mixed"), slots()) == ([2], [10], [10])
