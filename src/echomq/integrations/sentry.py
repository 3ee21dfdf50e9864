"""The Sentry middleware, for versions 2 and 3 of its SDK. Each job that dies is reported once, by one of two ways.

An exception that leaves a traceback is reported from inside the run. Every other death, such as a thread's timeout or a
stall, has only the worker for a witness, and is reported from its log line.
"""

from __future__ import annotations

import logging
from contextlib import AbstractContextManager, ExitStack
from functools import cache, partial
from typing import TYPE_CHECKING, Any

from echomq.app.jobs.job_context import JobContext
from echomq.app.jobs.retry_snooze_discard import Discard
from echomq.integrations.extras import needs
from echomq.integrations.run_facts import failure_of, in_span_of, waited_s

with needs("sentry"):
    import sentry_sdk
    from sentry_sdk.scope import global_event_processors

if TYPE_CHECKING:
    from sentry_sdk.types import Event, Hint


class Sentry:
    """Middleware that gives each run a Sentry scope of its own, and reports a job's last failure.

    Register it first, so that it sees the errors of other middleware. It does nothing until `sentry_sdk.init()`.
    """

    def __init__(self) -> None:
        _watch_the_log()

    def around(self, job: JobContext) -> AbstractContextManager[object]:
        """Open the run's scope, which lasts until the returned block ends."""
        block, scope = own_scope()
        block.push(partial(_report_if_last, job))
        wait_s = waited_s(job)
        _describe(scope, job.name, job.id, job.queue, job.attempt, None if wait_s is None else round(wait_s * 1_000))
        return block


def own_scope() -> tuple[ExitStack, sentry_sdk.Scope]:
    """Open an isolation scope, which lasts until the returned block ends."""
    # Not a generator: `contextmanager` writes to the job's exception, which a frozen one refuses.
    block, isolation = ExitStack(), sentry_sdk.isolation_scope()
    scope = isolation.__enter__()
    block.callback(isolation.__exit__, None, None, None)
    return block, scope


def _describe(
    scope: sentry_sdk.Scope, name: str | None, job_id: str | None, queue: str, attempt: int | None, wait_ms: int | None
) -> None:
    """Turn a new isolation scope into a job's: with its facts, a trace id of its own and no breadcrumbs."""
    scope.clear_breadcrumbs()
    sentry_sdk.get_current_scope().clear_breadcrumbs()  # older SDKs keep some there
    scope.set_new_propagation_context()
    facts = {"name": name, "id": job_id, "queue": queue, "attempt": attempt, "wait_ms": wait_ms}
    known = {key: value for key, value in facts.items() if value is not None}
    scope.set_context("echomq", known)
    scope.set_tags({f"echomq.{key}": known[key] for key in ("name", "id", "queue") if key in known})
    if name is not None:
        scope.set_transaction_name(name, source="task")
        scope.add_event_processor(partial(_named, name))


def _named(name: str, event: Event, _: Hint) -> Event:
    """Keep the job's name on its errors. Version 3 would give them that of the last span, such as a query's."""
    if event.get("type") is None:
        event["transaction"] = name
        event["transaction_info"] = {"source": "task"}
    return event


def _report_if_last(job: JobContext, _: object, raised: BaseException | None, __: object) -> None:
    if raised is None or job.cancelled or job.will_retry(raised):  # if `cancelled`, the worker has decided how it ends
        return
    if issubclass(type(raised), Discard) and raised.__cause__ is None:  # it leaves no traceback
        return
    if (failure := failure_of(job, raised)) is not None:
        with in_span_of(job.id), sentry_sdk.new_scope() as scope:
            scope.add_event_processor(_as_unhandled)
            scope.capture_exception(failure)


def _as_unhandled(event: Event, _: Hint) -> Event:
    for each in event.get("exception", {}).get("values", [])[-1:]:
        each["mechanism"] = (each.get("mechanism") or {}) | {"type": "echomq", "handled": False}
    return event


@cache
def _watch_the_log() -> None:
    for name in ("echomq.worker.jobs", "echomq.runtime"):
        logging.getLogger(name).addFilter(_report_death)
    # First, or the SDK would note a line's exception, and drop the report of it as a duplicate.
    global_event_processors.insert(0, _unless_about_a_job)


def _report_death(record: logging.LogRecord) -> bool:
    """A log filter that lets every record pass."""
    line: dict[str, Any] = vars(record)
    if line.get("outcome") == "dead" and "traceback" not in line:
        name, error = line.get("job_name"), line["error"]
        with in_span_of(line.get("job_id")), sentry_sdk.isolation_scope() as scope:
            _describe(scope, name, line.get("job_id"), line["queue"], line.get("attempt"), line.get("lateness_ms"))
            sentry_sdk.capture_message(
                record.getMessage() if name is None else f"{name} is dead: {error}",
                "error",
                fingerprint=["echomq", name or line["queue"], error.partition(":")[0]],
            )
    return True


def _unless_about_a_job(event: Event, hint: Hint) -> Event | None:
    """Drop what Sentry's logging integration makes of the worker's and Django's lines about a job's failure."""
    record: logging.LogRecord | None = hint.get("log_record")
    if record is None:
        return event
    if record.name in {"django.tasks", "django_tasks"}:
        # Django names the task's id first. Another id is that of another backend's task, which nothing else reports.
        running = event.get("contexts", {}).get("echomq", {}).get("id")
        return None if isinstance(record.args, tuple) and record.args[:1] == (running,) else event
    is_ours = record.name.startswith("echomq.")
    return None if is_ours and (hasattr(record, "outcome") or hasattr(record, "job_id")) else event
