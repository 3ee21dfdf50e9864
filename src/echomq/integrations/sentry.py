"""The Sentry middleware, for versions 2 and 3 of the Sentry SDK. Each dead job is reported once, in one of two ways.

An exception with a traceback is reported from inside the run. Any other cause of death, such as a thread's timeout or a
stall, is known only to the worker, and is reported from the worker's log record. Such a message has no link to a trace
if the job never began, stalled or ran in a job process, because the worker then has no span for it.
"""

from __future__ import annotations

import logging
import threading
from contextlib import AbstractContextManager, ExitStack
from functools import cache, partial
from typing import TYPE_CHECKING, Any, cast

from echomq.app.jobs.job_context import JobContext
from echomq.app.jobs.retry_snooze_discard import Discard
from echomq.helpers.forks import on_preload
from echomq.integrations.extras import needs
from echomq.integrations.run_facts import failure_of, in_span_of, waited_s
from echomq.protocol.validation import flag

with needs("sentry"):
    import sentry_sdk
    from sentry_sdk.scope import global_event_processors

if TYPE_CHECKING:
    from sentry_sdk.types import Event, Hint

    from echomq.app.app import App


class Sentry:
    """Middleware that gives each run a separate Sentry scope, and reports a job's last failure.

    Register it first, so that it sees the errors of other middleware. It does nothing until `sentry_sdk.init()`.

    Args:
        local_variables: Whether a job's tracebacks keep their local variables, which include its decoded arguments.
            Default: only if the app has no codec.
    """

    def __init__(self, *, local_variables: bool | None = None) -> None:
        self.internal_local_variables = None if local_variables is None else flag("local_variables", local_variables)
        _install_log_hooks()
        on_preload(self, _stop_sending_thread)

    def around(self, job: JobContext) -> AbstractContextManager[object]:
        """Open the run's Sentry scope, which lasts until the returned context manager exits."""
        block, scope = _own_scope(job)
        block.push(partial(_report_if_final_failure, job))
        wait_s = waited_s(job)
        _set_up_scope(
            scope, job.name, job.id, job.queue, job.attempt, None if wait_s is None else round(wait_s * 1_000)
        )
        return block


def _stop_sending_thread(_: Sentry) -> None:
    """Before `--preload` forks, send the import's events and end the SDK's thread, which restarts with the next event.

    Otherwise every fork would inherit the unsent events, and its first own event would wake the thread that it lacks.
    """
    client = sentry_sdk.get_client()
    for thread in threading.enumerate():
        if thread.name == "sentry-sdk.BackgroundWorker" and client.transport is not None:
            client.flush()
            client.transport.kill()
            thread.join(client.options["shutdown_timeout"])


def scope_block(job: JobContext) -> ExitStack:
    """Open an isolation scope for a job's run or a batch's call, and return an `ExitStack` that closes it."""
    return _own_scope(job)[0]


def _own_scope(job: JobContext) -> tuple[ExitStack, sentry_sdk.Scope]:
    """Open an isolation scope. Return an `ExitStack` that closes the scope, and the scope itself."""
    # Avoid `contextmanager`, which assigns to an attribute of the job's exception. That fails if the exception is
    # frozen.
    block, isolation = ExitStack(), sentry_sdk.isolation_scope()
    scope = isolation.__enter__()
    block.callback(isolation.__exit__, None, None, None)
    scope.clear_breadcrumbs()  # those of the worker include its log lines about other jobs
    mq = cast("App", job.internal_mq)
    choices = (each.internal_local_variables for each in mq.middleware_stack.instances if isinstance(each, Sentry))
    if not next((choice for choice in choices if choice is not None), mq.codecs.first is None):
        scope.add_event_processor(_drop_local_variables)
        _hide_variables_in_our_logs()
    return block, scope


@cache
def _hide_variables_in_our_logs() -> None:
    """Cover the tracebacks that a worker logs outside a job's scope, as when it halves a failed batch."""
    global_event_processors.append(
        lambda event, hint: (
            _drop_local_variables(event, hint) if event.get("logger", "").startswith("echomq") else event
        )
    )


def _drop_local_variables(event: Event, _: Hint) -> Event:
    if "exception" not in event:  # otherwise the SDK would add a stack with its variables, after all processors
        event.setdefault("threads", {"values": []})
    for owner in (*event.get("exception", {}).get("values", ()), *event.get("threads", {}).get("values", ())):
        for frame in owner.get("stacktrace", {}).get("frames", ()):
            frame.pop("vars", None)
    return event


def _set_up_scope(
    scope: sentry_sdk.Scope, name: str | None, job_id: str | None, queue: str, attempt: int | None, wait_ms: int | None
) -> None:
    """Set up a new isolation scope for a job: add the job's details, start a new trace and clear the breadcrumbs."""
    scope.clear_breadcrumbs()
    sentry_sdk.get_current_scope().clear_breadcrumbs()  # older SDKs also keep breadcrumbs in the current scope
    scope.set_new_propagation_context()
    facts = {"name": name, "id": job_id, "queue": queue, "attempt": attempt, "wait_ms": wait_ms}
    known = {key: value for key, value in facts.items() if value is not None}
    scope.set_context("echomq", known)
    scope.set_tags({f"echomq.{key}": known[key] for key in ("name", "id", "queue") if key in known})
    if name is not None:
        scope.set_transaction_name(name, source="task")
        scope.add_event_processor(partial(_set_transaction_name, name))


def _set_transaction_name(name: str, event: Event, _: Hint) -> Event:
    """Set an error event's transaction to the job's name.

    Otherwise version 3 of the SDK would use the name of the last span, such as a database query.
    """
    if event.get("type") is None:
        event["transaction"] = name
        event["transaction_info"] = {"source": "task"}
    return event


def _report_if_final_failure(job: JobContext, _: object, raised: BaseException | None, __: object) -> None:
    # Don't report a `cancelled` job here, because the worker has already decided its outcome.
    if raised is None or job.cancelled or job.will_retry(raised):
        return
    # Skip a `Discard` without a cause, which has no traceback to report. `_report_death` reports that job instead.
    deciding = job.internal_deciding_error(raised)
    if issubclass(type(deciding), Discard) and deciding.__cause__ is None:
        return
    if (failure := failure_of(job, raised)) is not None:
        with in_span_of(job.id), sentry_sdk.new_scope() as scope:
            scope.add_event_processor(_mark_unhandled)
            scope.capture_exception(failure)


def _mark_unhandled(event: Event, _: Hint) -> Event:
    for exception in event.get("exception", {}).get("values", [])[-1:]:
        exception["mechanism"] = (exception.get("mechanism") or {}) | {"type": "echomq", "handled": False}
    return event


@cache
def _install_log_hooks() -> None:
    for name in ("echomq.worker.jobs", "echomq.runtime"):
        logging.getLogger(name).addFilter(_report_death)
    # Insert this event processor first. Otherwise the SDK would see a job's exception in the event of a log record, and
    # would then drop our own report of that exception as a duplicate.
    global_event_processors.insert(0, _drop_job_log_events)


def _report_death(record: logging.LogRecord) -> bool:
    """Report a dead job to Sentry if its log record has no traceback. As a log filter, this lets every record pass."""
    line: dict[str, Any] = vars(record)
    if line.get("outcome") == "dead" and "traceback" not in line:
        name, error = line.get("job_name"), line["error"]
        with in_span_of(line.get("job_id")), sentry_sdk.isolation_scope() as scope:
            _set_up_scope(scope, name, line.get("job_id"), line["queue"], line.get("attempt"), line.get("lateness_ms"))
            scope.add_event_processor(_drop_local_variables)  # the worker's own frames hold the job
            sentry_sdk.capture_message(
                record.getMessage() if name is None else f"{name} is dead: {error}",
                "error",
                fingerprint=["echomq", name or line["queue"], error.partition(":")[0]],
            )
    return True


def _drop_job_log_events(event: Event, hint: Hint) -> Event | None:
    """Drop the events that Sentry's logging integration creates from worker and Django logs about a failed job."""
    record: logging.LogRecord | None = hint.get("log_record")
    if record is None:
        return event
    if record.name in {"django.tasks", "django_tasks"}:
        # The first argument of Django's log record is the task's id. If that is not the running job's id, the task
        # belongs to another backend, and this event is the only report of its failure.
        running = event.get("contexts", {}).get("echomq", {}).get("id")
        return None if isinstance(record.args, tuple) and record.args[:1] == (running,) else event
    is_ours = record.name.startswith("echomq.")
    has_job = getattr(record, "job_id", None) is not None  # a `JobLogFilter` sets it to None on all other records
    return None if is_ours and (hasattr(record, "outcome") or has_job) else event
