"""Blocks until a job ends. The wait itself runs in a `ResultWaiter`, on the app's background loop.

When no loop can run in a background thread (under gevent, or at program exit), the job is polled instead. Inside
`mq.testing()`, jobs run only if the test runs them, so a long wait also checks that a worker serves the queue.
"""

from __future__ import annotations

import logging
import threading
import time
from contextlib import suppress
from math import inf
from typing import Final

from echomq.app.client.backend import Connected
from echomq.app.client.no_worker_warning import NoWorkerWarning
from echomq.app.client.timed_reads import read_in_time, remaining_timeout, time_left
from echomq.app.client.wait_in_job import warning_if_long
from echomq.app.errors import ResultTimeoutError
from echomq.protocol.call import Plan
from echomq.protocol.errors import DisconnectedError, EchoMQError
from echomq.protocol.replies import State
from echomq.protocol.verbs import metrics, workers
from echomq.protocol.verbs.results import JobStatus, statuses
from echomq.wire.gevent_patches import threads_are_greenlets

log: Final = logging.getLogger("echomq")

PATIENCE_S = 5.0
"""How long a wait in a test lasts before it checks for a worker. This gives the test's worker time to start."""
ADVICE: Final = "inside mq.testing(), jobs run only when you call mq.drain_blocking() or await mq.drain()"
_LONGEST_PAUSE_S: Final = 0.2


def ending(mq: Connected, queue: str, job_id: str, timeout_s: float | None) -> JobStatus:
    """Return a job's final status, or its last known status after `timeout_s`."""
    if mq.backend.eager is not None:
        return mq.backend.eager.ending(job_id)
    began, status = time.monotonic(), JobStatus(State.UNKNOWN)
    try:
        (status,) = read_in_time(mq, statuses(queue, (job_id,)), timeout_s)
    except DisconnectedError:
        if timeout_s == 0:
            raise
    if status.is_final or (left_s := time_left(timeout_s, began)) == 0:
        return status
    if must_poll():
        return _poll(mq, queue, job_id, left_s)
    wait = warning_if_long(mq.aending(queue, job_id, left_s), job_id, timeout_s)
    return mq.backend.connections.loop_thread.run(wait)


def must_poll() -> bool:
    """Return whether a blocking wait must poll, because it cannot use a background thread."""
    return threads_are_greenlets() or not threading.main_thread().is_alive()


def _poll(mq: Connected, queue: str, job_id: str, timeout_s: float | None) -> JobStatus:
    began = time.monotonic()
    until = inf if timeout_s is None else began + timeout_s
    status, pause_s = JobStatus(State.UNKNOWN), 0.002
    no_worker = NoWorkerWarning(queue)
    while True:
        with suppress(DisconnectedError):
            (status,) = read_in_time(mq, statuses(queue, (job_id,)), remaining_timeout(timeout_s, began))
        if status.is_final or (left_s := until - time.monotonic()) <= 0:
            return status
        if timeout_s is None:
            with suppress(EchoMQError):
                mq.run(no_worker.check())
        time.sleep(min(pause_s, left_s))  # until the next poll
        pause_s = min(pause_s * 1.5, _LONGEST_PAUSE_S)


def is_watched(mq: Connected, timeout_s: float | None) -> bool:
    """Whether a wait for a result should check that a worker serves the job's queue.

    That is so in a test that uses a server, if the wait may last longer than `PATIENCE_S`.
    """
    return mq.backend.test is not None and mq.backend.eager is None and (timeout_s is None or timeout_s > PATIENCE_S)


def watched_ending(mq: Connected, queue: str, job_id: str, timeout_s: float | None) -> JobStatus:
    """Wait for a job's final status. In a test, also check after `PATIENCE_S` that a worker serves the queue."""
    if is_watched(mq, timeout_s):
        if (status := ending(mq, queue, job_id, PATIENCE_S)).is_final:
            return status
        mq.run(check_served(queue, job_id, timeout_s))
        timeout_s = timeout_s and timeout_s - PATIENCE_S
    return ending(mq, queue, job_id, timeout_s)


async def awatched_ending(mq: Connected, queue: str, job_id: str, timeout_s: float | None) -> JobStatus:
    """Async version of `watched_ending`."""
    if is_watched(mq, timeout_s):
        if (status := await mq.aending(queue, job_id, PATIENCE_S)).is_final:
            return status
        await mq.arun(check_served(queue, job_id, timeout_s))
        timeout_s = timeout_s and timeout_s - PATIENCE_S
    return await warning_if_long(mq.aending(queue, job_id, timeout_s), job_id, timeout_s)


def check_served(queue: str, job_id: str, timeout_s: float | None) -> Plan[None]:
    """If the job is waiting and no worker serves its queue, log a warning, or raise if the wait has no timeout."""
    if (yield workers.seen(queue)):
        return
    # Read the state again, because a drain may just have finished the job.
    state: State = yield metrics.state(queue, job_id)
    if state in (State.PENDING, State.SCHEDULED, State.AWAITING_CHILDREN):
        text = f"job {job_id} is {state}, and no worker serves queue {queue}: {ADVICE}"
        if timeout_s is None:
            raise ResultTimeoutError(f"{text}; to wait for a worker, pass a timeout", state)
        log.warning("%s", text)
