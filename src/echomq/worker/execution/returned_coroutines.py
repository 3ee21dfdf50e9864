"""Awaits a coroutine returned by a plain function, such as a decorator's plain wrapper around an `async def`.

If the function's thread has entered middleware or dependencies, the thread must wait for the coroutine and then exit
them itself. The coroutine is still cancelled like any other: at its timeout, by a cancel request, and when the grace
period is over.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable
from typing import Any

from echomq.app.jobs.job_context import JobContext, afinish_steps
from echomq.app.jobs.retry_snooze_discard import Cancelled
from echomq.app.jobs.returned_values import afinished
from echomq.runtime.cancellation import RunToken
from echomq.worker.execution import timeouts


def unless_cancelled(work: Awaitable[Any], token: RunToken | None) -> Awaitable[Any]:
    """Return the awaitable that a plain job function returned, or raise `Cancelled` if the run was cancelled.

    A cancellation that arrived while the function ran in its thread had no task to interrupt, so it is applied here.
    """
    if token is not None and token.reason is not None:
        if inspect.iscoroutine(work):
            work.close()
        raise Cancelled(token.reason)
    return work


async def await_for_thread(work: Awaitable[object], job: JobContext, token: RunToken) -> object:
    """Await `work` while the job's thread waits, within the rest of the job's timeout."""
    limit = timeouts.take_over_from_thread(job, token)
    token.awaited = asyncio.current_task()
    try:
        return await afinished(await unless_cancelled(work, token))
    except BaseException as error:
        await afinish_steps(job, error)
        if limit is not None and limit.expired and not token.interrupted:
            raise timeouts.coroutine_error(job, error) from error
        raise
    finally:
        token.awaited = None
        if limit is not None:
            limit.stop(None)
