"""Apps with every kind of job, for the table in `tests/app/ways/test_running.py`.

A job's first argument is its intended outcome. Its function, hooks and dependencies record their events in
the file that its second argument names, so that this works from a job process too.
"""

from __future__ import annotations

import asyncio
import functools
import sys
import time
from contextvars import ContextVar
from pathlib import Path

from echomq import Cancel, Depends, Discard, EchoMQ, JobLogFilter, Retry, Snooze, current_job, current_jobs
from support.task_groups import raise_in_tasks

INTERRUPTIONS = ("times out", "is cancelled", "is stopped")
GROUPS = {
    "group snoozes": lambda: [Snooze(0), Snooze(3_600)],
    "group discards": lambda: [Discard("no use")],
    "group cancels": lambda: [Cancel("no use")],
    "group retries once": lambda: [Retry(seconds=0)],
    "group matches discard_on": lambda: [PermissionError("no"), Discard("no use")],
    "group snoozes and raises": lambda: [Snooze(3_600), KeyError("no"), IndexError()],
    "group disagrees once": lambda: [Discard("no use"), KeyError("no")],
}
"""What the tasks of a task group raise."""

set_by = ContextVar("set_by", default="nothing")
set_by.set("the import")


def events_in(path):
    return Path(path).read_text().splitlines()


def record(event):
    logged_id = JobLogFilter.fields().get("job_id")
    outcome, path = current_jobs()[0].args
    if logged_id != current_jobs()[0].id:
        event += f", logged as job {logged_id}"
    with Path(path).open("a") as events:
        events.write(f"{event}\n")
    if outcome == f"fails in {event}":
        raise OSError(event)


# Middleware and dependencies: a plain and an async one of each, so that every job crosses between thread and loop.


class PlainHooks:
    def around(self, job):
        try:
            yield
        finally:
            record("hook around")

    def before(self, job):
        record("hook before")

    def error(self, job, error):
        record(f"hook error {type(error).__name__}, {'runs again' if job.will_retry(error) else 'final'}")


class AsyncHooks:
    async def aaround(self, job):
        yield

    async def after(self, job, result):
        record("hook after")


async def connection():
    yield


def transaction(connection=Depends(connection)):
    record("dependency begin")
    try:
        yield
    except BaseException:
        record("dependency rollback")
        raise
    record("dependency commit")


# What the functions do


class UnboundProxy:
    """Like a framework's lazy object outside its request: even `isinstance` raises."""

    @property
    def __class__(self):
        raise RuntimeError("outside a request")


def finish(outcome):
    match outcome:
        case "raises":
            raise KeyError("no")
        case "raises once" if current_jobs()[0].attempt == 1:
            raise KeyError("no")
        case "exits":
            sys.exit(3)
        case "snoozes":
            raise Snooze(3_600)
        case "discards":
            raise Discard("no use")
        case "returns Snooze":
            return Snooze(3_600)
        case "returns Discard":
            return Discard("no use")
    record("returned")
    return {"returns NaN": float("nan"), "returns a proxy": UnboundProxy()}.get(outcome, 7)


def start():
    record("started" if set_by.get() == "the import" else f"started with a variable set by {set_by.get()}")
    if current_jobs()[0].worker is not None:  # in eager mode, a retry may continue in the same task
        set_by.set("a job")


async def run_group(outcome):
    if "once" not in outcome or current_jobs()[0].attempt == 1:
        await raise_in_tasks(*GROUPS[outcome]())


def plain(outcome, path):
    start()
    if outcome in GROUPS:
        asyncio.run(run_group(outcome))
    job, give_up_at = current_jobs()[0], time.monotonic() + 120
    while outcome in INTERRUPTIONS and not job.cancelled and time.monotonic() < give_up_at:
        if Path(path).with_name("stopped").exists():
            break
        time.sleep(0.005)
    if outcome != "times out":
        job.raise_if_cancelled()
    return finish(outcome)


async def coroutine(outcome, path):
    start()
    if outcome in GROUPS:
        await run_group(outcome)
    try:
        await asyncio.sleep(120 if outcome in INTERRUPTIONS else 0)
    except asyncio.CancelledError:
        record("interrupted")
        raise
    return finish(outcome)


def as_results(outcomes, value):
    if outcomes[0] in ("returns Snooze", "returns Discard"):
        return value
    return {"returns a count": 1, "returns too many": [7, 7], "returns too few": []}.get(outcomes[0], [value])


def decorated(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


def functions(default):
    """Return a function of each kind. `default` is a dependency, or None."""

    def plain_job(outcome, path, db=default):
        return plain(outcome, path)

    async def async_job(outcome, path, db=default):
        return await coroutine(outcome, path)

    def generator(outcome, path, db=default):
        yield plain(outcome, path)

    async def async_generator(outcome, path, db=default):
        yield await coroutine(outcome, path)

    def plain_step(outcome, path, db=default):
        return current_job().step("work", plain, outcome, path)

    async def async_step(outcome, path, db=default):
        return await current_job().astep("work", coroutine, outcome, path)

    def plain_batch(outcomes, path, db=default):
        return as_results(outcomes, plain(outcomes[0], path))

    async def async_batch(outcomes, path, db=default):
        return as_results(outcomes, await coroutine(outcomes[0], path))

    return {
        "plain": plain_job,
        "async": async_job,
        "decorated async": decorated(async_job),
        "plain generator": generator,
        "async generator": async_generator,
        "plain step": plain_step,
        "async step": async_step,
        "process": plain_job,
        "plain batch": plain_batch,
        "async batch": async_batch,
        "decorated async batch": decorated(async_batch),
        "process batch": plain_batch,
    }


KINDS = tuple(functions(None))


def job_name(kind, has_dependency):
    return f"{kind} with a dependency" if has_dependency else kind


def new_app(has_middleware):
    mq = EchoMQ(middleware=[PlainHooks(), AsyncHooks()] if has_middleware else [])
    for default in (None, Depends(transaction)):
        for kind, function in functions(default).items():
            define = functools.partial(mq.batch, queue="batches", size=2, wait=0) if "batch" in kind else mq.job
            name = job_name(kind, default is not None)
            define(name=name, process="process" in kind, backoff=0, discard_on=PermissionError)(function)
    return mq


WITHOUT_MIDDLEWARE, WITH_MIDDLEWARE = new_app(False), new_app(True)
