"""The OpenTelemetry middleware. Names follow the semantic conventions for messaging, version 1.44.

Schedules, the children of `gather`, callbacks in their job's queue and eager mode make no `send` span. The outbox makes
one when it sends the job. The span of a plain function that times out ends when the function does. Inside the call of a
batch function, no job's `process` span is the current span.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Mapping
from contextlib import AbstractContextManager, ExitStack
from functools import partial
from typing import Any, Final, cast

import msgspec

from echomq.app.client.backend import Connected
from echomq.app.client.send_hooks import Sending
from echomq.app.client.watched_sends import WatchedSend
from echomq.app.errors import split_traceback
from echomq.app.jobs.callback_arguments import Failure, Success
from echomq.app.jobs.job_context import JobContext
from echomq.helpers.version import __version__
from echomq.integrations.extras import needs
from echomq.integrations.run_facts import failure_of, keep_span, waited_s
from echomq.protocol.validation import flag

with needs("opentelemetry"):
    from opentelemetry import context, metrics, propagate, trace
    from opentelemetry.context import Context

_META: Final = "otel"
_SCHEMA: Final = "https://opentelemetry.io/schemas/1.44.0"
_BUCKETS_S: Final = (0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10, 30, 60, 120, 300, 900)
"""The histogram buckets of the semantic conventions, which end at 10 seconds, plus larger ones for long jobs."""
_MAX_LINKS: Final = 128
"""The maximum number of links per span. It equals the SDK's default limit."""

_IN_RUN: Final = context.create_key("echomq-run")


class OpenTelemetry:
    """Middleware that gives each send and each attempt a span, and records waiting and run times.

    Args:
        parent: Make an attempt's span a child of the span that enqueued the job. With False, the two are only linked.
        tracer_provider: The provider for spans. Default: the global provider, which may be set later.
        meter_provider: The provider for metrics. Default: the global provider, which may be set later.
    """

    def __init__(
        self,
        *,
        parent: bool = True,
        tracer_provider: trace.TracerProvider | None = None,
        meter_provider: metrics.MeterProvider | None = None,
    ) -> None:
        self._parent = flag("parent", parent)
        self._tracer = trace.get_tracer("echomq", __version__, tracer_provider, _SCHEMA)
        meter = metrics.get_meter("echomq", __version__, meter_provider, _SCHEMA)
        histogram = partial(meter.create_histogram, unit="s", explicit_bucket_boundaries_advisory=_BUCKETS_S)
        self._runs = histogram("messaging.process.duration", description="How long an attempt took.")
        self._waits = histogram(
            "messaging.echomq.wait.duration", description="The time between a job becoming due and its first start."
        )
        self._sends = histogram("messaging.client.operation.duration", description="How long a send took.")
        counter = partial(meter.create_counter, unit="{message}")
        self._sent = counter("messaging.client.sent.messages", description="Jobs sent, including failed sends.")
        self._consumed = counter("messaging.client.consumed.messages", description="Runs that have started.")

    def before_enqueue(self, sending: Sending) -> None:
        """Create a zero-length span for the job and store its context in `meta`, unless one is already there."""
        if _META in sending.meta:
            return
        queue, outer = sending.queue, context.get_current()
        if sending.args and isinstance(ended := sending.args[0], Success | Failure) and not context.get_value(_IN_RUN):
            # The job being sent is a callback, for a job that ended in another process or thread. Continue the trace of
            # the job that ended.
            outer = _sender_context(ended.meta or {})
        attributes = _attributes("enqueue", "create", queue, sending.name, sending.internal_mq)
        span = self._tracer.start_span(f"enqueue {queue}", outer, trace.SpanKind.PRODUCER, attributes)
        span.end()
        carrier: dict[str, str] = {}
        propagate.inject(carrier, trace.set_span_in_context(span, outer))
        if carrier:
            sending.meta[_META] = carrier

    def internal_after_send(self, send: WatchedSend) -> None:
        """Record the span and metrics of a send. This runs afterwards, when all the jobs of a bulk send are known."""
        ended_ns, outcomes = time.time_ns(), list(send.outcomes())
        metas = (job.options.meta for job, _ in outcomes[:_MAX_LINKS])
        enqueue_spans = [
            trace.get_current_span(_sender_context(msgspec.json.decode(meta))) for meta in metas if meta is not None
        ]
        links = [
            trace.Link(enqueue_span.get_span_context())
            for enqueue_span in enqueue_spans
            if enqueue_span.get_span_context().is_valid
        ]
        queue, name = _only_value({job.queue for job, _ in outcomes}), _only_value({job.name for job, _ in outcomes})
        attributes = _attributes("send", "send", queue, name, send.mq)
        message_attributes: dict[str, Any] = {} if send.id is None else {"messaging.message.id": send.id}
        if len(outcomes) > 1:
            message_attributes["messaging.batch.message_count"] = len(outcomes)
        needs_parent = enqueue_spans and not trace.get_current_span().get_span_context().is_valid
        span = self._tracer.start_span(
            "send" if queue is None else f"send {queue}",
            trace.set_span_in_context(enqueue_spans[0]) if needs_parent else None,
            trace.SpanKind.CLIENT,
            {**attributes, **message_attributes},
            links,
            send.began_ns,
        )
        failure = next((error for _, error in outcomes if error is not None), None)
        failed = {} if failure is None else _mark_as_failed(span, failure)
        span.end(ended_ns)
        self._sends.record(max(0, ended_ns - send.began_ns) / 1e9, attributes | failed)
        counts = Counter(
            (job.queue, job.name, None if error is None else _error_type(error)) for job, error in outcomes
        )
        for (queue, name, kind), count in counts.items():
            failed = {} if kind is None else {"error.type": kind}
            self._sent.add(count, _attributes("send", "send", queue, name, send.mq) | failed)

    def around(self, job: JobContext) -> AbstractContextManager[object]:
        """Start the attempt's span, which stays the current span until the returned context manager exits."""
        sender = _sender_context(job.meta)
        attributes = _attributes("process", "process", job.queue, job.name, job.internal_mq)
        self._consumed.add(1, attributes)
        if (wait_s := waited_s(job)) is not None:
            self._waits.record(wait_s, attributes)
        sent = trace.get_current_span(sender).get_span_context()
        worker = {} if job.worker is None else {"messaging.client.id": job.worker}
        span = self._tracer.start_span(
            f"process {job.queue}",
            sender if self._parent else trace.set_span_in_context(trace.INVALID_SPAN, sender),
            trace.SpanKind.CONSUMER,
            {**attributes, "messaging.message.id": job.id, "messaging.echomq.attempt": job.attempt, **worker},
            [trace.Link(sent)] if sent.is_valid else [],
        )
        keep_span(job, partial(trace.use_span, span))
        began = time.perf_counter()

        def end(_: object, raised: BaseException | None, __: object) -> None:
            failure = failure_of(job, raised)
            error = {} if failure is None else _mark_as_failed(span, failure)
            self._runs.record(time.perf_counter() - began, attributes | error)
            span.end()

        # Avoid `contextmanager`, which assigns to an attribute of the job's exception. That fails if the exception is
        # frozen.
        block = ExitStack()
        inside = context.set_value(_IN_RUN, True, trace.set_span_in_context(span, sender))
        block.callback(context.detach, context.attach(inside))
        block.push(end)
        return block


def _attributes(operation: str, kind: str, queue: str | None, name: str | None, mq: Connected | None) -> dict[str, Any]:
    known: dict[str, object] = {
        "messaging.system": "echomq",
        "messaging.operation.name": operation,
        "messaging.operation.type": kind,
        "messaging.destination.name": queue,
        "messaging.echomq.job": name,
    }
    if mq is not None and (target := mq.backend.connections.server.target) is not None:
        known["server.address"] = target.path or target.host
        known["server.port"] = None if target.path else target.port
    return {key: value for key, value in known.items() if value is not None}


def _only_value(values: set[str]) -> str | None:
    return values.pop() if len(values) == 1 else None


def _sender_context(meta: Mapping[str, object]) -> Context:
    """Return the trace context that a job was sent with, or an empty context if it is missing or unreadable."""
    sent = meta.get(_META)
    fields = cast("dict[str, object]", sent) if isinstance(sent, dict) else {}
    return propagate.extract({key: value for key, value in fields.items() if isinstance(value, str)}, Context())


def _mark_as_failed(span: trace.Span, failure: BaseException) -> dict[str, str]:
    """Record the error on the span, and return its `error.type` attribute.

    The error text is the same as in the job's row, with passwords removed from URLs.
    """
    # Imported here, so that a program that only sends jobs does not load the runtime package.
    from echomq.runtime.error_text import failure_text

    kind = _error_type(failure)
    if span.is_recording():
        text = failure_text(failure)
        head, _ = split_traceback(text)
        message = head.partition(": ")[2].strip()
        span.set_attribute("error.type", kind)
        span.set_status(trace.StatusCode.ERROR, message)
        span.add_event(
            "exception", {"exception.type": kind, "exception.message": message, "exception.stacktrace": text}
        )
    return {"error.type": kind}


def _error_type(failure: BaseException) -> str:
    from echomq.runtime.error_text import class_path

    return class_path(failure).removeprefix("builtins.")
