"""An opt-in observer that publishes job events on their queue's channel (protocol §10)."""

from __future__ import annotations

import json
from asyncio import Future
from collections.abc import Callable
from contextlib import suppress

from echomq.identity.errors import EchoMQError
from echomq.protocol.call import Call
from echomq.protocol.keys import keys
from echomq.protocol.replies import Admission, ignored
from echomq.runtime.events.observers import (
    Added,
    Cancelled,
    Completed,
    Dead,
    Delayed,
    JobStep,
    Retried,
    Stalled,
    Started,
    Step,
    Telemetry,
)
from echomq.wire.connectors.async_connection import ignore_outcome

_ADDED = {Admission.ADMITTED: "enqueued", Admission.SCHEDULED: "scheduled"}


def event_of(step: Step) -> dict[str, str] | None:
    """Return the event for a step, or None if that kind of step is not published."""
    fields: dict[str, str]
    match step:
        case Started():
            fields = {"event": "active", "attempt": str(step.attempt)}
        case Completed():
            fields = {"event": "completed", "attempt": str(step.attempt)}
        case Retried():
            fields = {"event": "retried", "attempt": str(step.attempt), "error": step.error}
        case Delayed():
            fields = {"event": "delayed", "delay_ms": str(step.delay_ms)}
        case Dead():
            fields = {"event": "dead", "error": step.error}
        case Stalled():
            fields = {"event": "stalled", "state": "dead" if step.dead else "pending"}
        case Cancelled():
            fields = {"event": "cancelled", "error": step.reason, "state": "dead"}
        case Added() if step.admission in _ADDED:
            fields = {"event": _ADDED[step.admission]}
        case _:
            return None
    return fields | {"job": step.job} if isinstance(step, JobStep) else None


def publication(step: Step) -> Call[None] | None:
    event = event_of(step)
    if event is None:
        return None
    text = json.dumps(event).encode("utf-8", "backslashreplace")
    return Call("publish", (keys(step.queue).events,), (text,), ignored, command="PUBLISH", subject=step.queue)


def published(watch: Telemetry, submit: Callable[[Call[None]], Future[None]]) -> Telemetry:
    """Return a `Telemetry` that forwards steps to `watch`, and publishes each through `submit` at most once."""

    def publish(step: Step) -> None:
        if (call := publication(step)) is not None:
            with suppress(EchoMQError):
                submit(call).add_done_callback(ignore_outcome)

    return Telemetry(watch.emit, publish)
