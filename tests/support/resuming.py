"""Helpers for tests of jobs that resume."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from echomq import EchoMQ, Job, State, Worker, current_job, metrics
from echomq.protocol.verbs.for_tests import make_due
from support.apps import burst
from support.servers import wait_until


def after(mq: EchoMQ, **span: float) -> None:
    """Let this much time pass in the app's default queue, and run what is due."""
    mq.run(make_due(mq.default_queue, timedelta(**span) // timedelta(milliseconds=1)))
    burst(mq)


def row(job: Job[Any]) -> dict[str, bytes]:
    return job.mq.run(metrics.row(job.queue, job.id))


def stop_now(mq: EchoMQ, worker: Worker) -> None:
    """From a plain job, stop its worker and wait until the server knows."""
    job = current_job()
    worker.stop()
    wait_until(lambda: mq.run(metrics.row(job.queue, job.id)).get("run", b"").endswith(b"stopping"))


def entries(job: Job[Any]) -> set[str]:
    """The entries of a job's memo."""
    return {name[2:] for name in row(job) if name.startswith("m:")}


def death(job: Job[Any]) -> str:
    """Check that a job died on its first failure, and return its error."""
    info = job.info()
    assert (info.state, info.failures) == (State.DEAD, 1), info
    return info.error or ""
