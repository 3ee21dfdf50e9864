"""Helpers for app tests: run a burst, wait for a job's state, inspect a job."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

from echomq import Bound, EchoMQ, Flow, Job, JobContext, State, Worker, chain, metrics, mint
from echomq.app.client.flow_sending import _Numbering
from echomq.app.jobs.flow_tree import checked_tops
from echomq.flows import Node
from echomq.identity.minter import wall_clock_ms
from support.consumer_scene import until
from support.servers import wait_until

Rows = Callable[[], list[dict[str, bytes]]]
"""The type of the `dead_rows` fixture: returns the rows of dead jobs, oldest first."""


async def state_is(job: Job[Any], state: State) -> None:
    """Wait until the job is in `state`."""

    async def met() -> bool:
        return await job.astate() is state

    await until(met, f"{job.id} is {state.value}")


async def id_is(mq: EchoMQ, queue: str, job_id: str, state: State) -> None:
    """Wait until the job with this id is in `state`."""

    async def met() -> bool:
        return await mq.arun(metrics.state(queue, job_id)) is state

    await until(met, f"{job_id} is {state.value}")


def facts(job: JobContext) -> tuple[object, ...]:
    """Return the fields of a job's context."""
    return job.id, job.name, job.attempt, job.failures, job.lane, job.queue, dict(job.meta)


def burst(mq: EchoMQ, **options: Any) -> None:
    """Runs everything that can be claimed now."""
    Worker(mq, burst=True, **options).run()


@contextmanager
def live_worker(mq: EchoMQ) -> Iterator[None]:
    """Run a worker in a thread while the block lasts."""
    worker = Worker(mq)
    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(worker.run)
        try:
            wait_until(lambda: running.done() or any(each.idle or each.tally.claimed for each in worker.consumers))
            yield
        finally:
            worker.stop()
        running.result()


def envelope(mq: EchoMQ, job: Job[Any]) -> dict[str, Any]:
    """Return a job's payload as parsed JSON."""
    return json.loads(mq.run(metrics.row(job.queue, job.id))["payload"])


def ahead(mq: EchoMQ, queue: str) -> tuple[int, int]:
    """Return the numbers of pending and scheduled jobs in a queue."""
    now = mq.run(metrics.counts(queue))
    return now.pending, now.schedule


def nodes_of(*tops: Flow[Any]) -> tuple[Node, ...]:
    """Return a flow's nodes as its sender would send them to the server."""
    return _Numbering(checked_tops(tops), mint(), wall_clock_ms()).nodes


def orphaned(call: Bound[Any]) -> Job[Any]:
    """Send a job that dies outside a run, because its child is removed. A worker then owes it `on_dead`."""
    sent = chain(call.job.mq.remote("removed", queue=call.job.defaults.queue).s(), call).enqueue()
    sent.children[0].job.remove()
    return sent.job
