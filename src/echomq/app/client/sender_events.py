"""Announce added and cancelled jobs to this process's observers and, with events on, on the queue's channel.

The runtime is imported lazily: a program that has not imported it cannot have observers.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from functools import cache
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, TypeVar

from echomq.protocol.call import Call, Plan, Reply
from echomq.protocol.discovery import queue_of
from echomq.protocol.replies import Admission
from echomq.protocol.verbs.admin import BURIED
from echomq.protocol.verbs.admission import Admitted
from echomq.protocol.verbs.cron import ManualRun
from echomq.wire.calls import map_calls

if TYPE_CHECKING:
    from echomq.runtime.events.observers import Step, Telemetry
    from echomq.runtime.maintenance.parent_deaths import ParentDeaths

T = TypeVar("T")

_RUNTIME: Final = "echomq.runtime.events.observers"


@cache
def _hub() -> Telemetry:
    """Cached, because an import statement costs as much as the rest of a job's bulk send."""
    from echomq.runtime.events.observers import hub

    return hub


def is_observed() -> bool:
    """Whether this process has observers."""
    return _RUNTIME in sys.modules and bool(_hub().observers)


def announce_added(queue: str, admitted: Admitted, *, events: bool) -> Call[None] | None:
    """Notify observers of a new job. With `events`, return the call that publishes it (protocol §10)."""
    if not events and not is_observed():
        return None
    from echomq.runtime.events.observers import Added, hub
    from echomq.runtime.events.publisher import publication

    step = Added(queue, admitted.id, admitted.verdict)
    hub.emit(step)
    return publication(step) if events else None


def observer_of_calls(*, events: bool) -> CallObserver | None:
    """Return an observer for one verb, or None if there are no observers and events are off."""
    return CallObserver(events=events) if events or is_observed() else None


class CallObserver:
    """Watches a verb's calls for added flow nodes, added occurrences and cancelled waiting jobs.

    An ordinary send announces itself, because only it knows whether a taken id will be replaced.
    """

    def __init__(self, *, events: bool) -> None:
        self._events = events
        self._steps: list[Step] = []
        self._publications: list[Call[None]] = []
        self._parent_deaths: list[ParentDeaths] = []
        self._publication_count = 0
        self._check_counts: list[int] = []

    def wrap(self, work: Call[T] | Plan[T]) -> Call[T] | Plan[T]:
        """Wrap a call or plan so that its replies are recorded."""
        return self.wrap_call(work) if isinstance(work, Call) else map_calls(work, self.wrap_call)

    def announce(self) -> list[Call[Any]]:
        """Notify observers and return the follow-up calls, whose replies go to `on_replies`.

        These calls publish events and check which parents died with a cancelled job.
        """
        from echomq.runtime.events.observers import Cancelled, Telemetry
        from echomq.runtime.maintenance.parent_deaths import ParentDeaths

        steps, self._steps = self._steps, []
        for step in steps:
            self._emit(step)
            if isinstance(step, Cancelled):
                deaths = ParentDeaths(step.queue, Telemetry(self._emit))
                deaths.child_died(step.job)
                self._parent_deaths.append(deaths)
        return self._next_calls()

    def on_replies(self, replies: list[Any]) -> list[Call[Any]]:
        """Take one reply or error per follow-up call, and return the next calls, if any."""
        rest = iter(replies[self._publication_count :])
        for deaths, count in zip(self._parent_deaths, self._check_counts, strict=True):
            deaths.answered(islice(rest, count))
        return self._next_calls()

    def _next_calls(self) -> list[Call[Any]]:
        publications, self._publications = self._publications, []
        checks = [each.calls() for each in self._parent_deaths]
        self._publication_count, self._check_counts = len(publications), [len(each) for each in checks]
        return [*publications, *(call for each in checks for call in each)]

    def _emit(self, step: Step) -> None:
        from echomq.runtime.events.observers import Cancelled, hub
        from echomq.runtime.events.publisher import publication

        hub.emit(step)
        # A cancel is published by its script.
        if self._events and not isinstance(step, Cancelled) and (call := publication(step)) is not None:
            self._publications.append(call)

    def wrap_call(self, call: Call[T]) -> Call[T]:
        steps = _STEPS.get(call.script.name) if call.script is not None else None
        if steps is None:
            return call

        def decode(reply: Reply) -> T:
            value = call.decode(reply)
            self._steps += steps(call, reply, value)
            return value

        return replace(call, decode=decode)


def _queue(call: Call[Any]) -> str:
    return queue_of(call.keys[0].encode()) or ""


def _nodes(call: Call[Any], reply: Reply, verdicts: tuple[Admission, ...]) -> Iterator[Step]:
    from echomq.runtime.events.observers import Added

    del reply
    for job_id, verdict in zip(call.args[::5], verdicts, strict=True):
        yield Added(_queue(call), str(job_id), verdict)


def _built_nodes(call: Call[Any], reply: Reply, verdicts: Mapping[str, Admission] | None) -> Iterator[Step]:
    from echomq.runtime.events.observers import Added

    del reply
    queue = _queue(call)
    for job_id, verdict in (verdicts or {}).items():
        yield Added(queue, job_id, verdict)


def _occurrence(call: Call[Any], reply: Reply, ran: tuple[ManualRun, str]) -> Iterator[Step]:
    from echomq.runtime.events.observers import Added

    del reply
    verdict, job_id = ran
    if verdict in (ManualRun.ADMITTED, ManualRun.HELD):
        yield Added(_queue(call), job_id, Admission.ADMITTED if verdict is ManualRun.ADMITTED else Admission.DUPLICATE)


def _cancelled(call: Call[Any], reply: Reply, verdict: object) -> Iterator[Step]:
    from echomq.runtime.events.observers import Cancelled

    del verdict
    job_id, reason = call.args
    if reply == BURIED and isinstance(reason, bytes):
        yield Cancelled(_queue(call), str(job_id), reason.decode("utf-8", "replace"))


_STEPS: Final[dict[str, Callable[[Call[Any], Reply, Any], Iterator[Step]]]] = {
    "flow_add": _nodes,
    "flow_add_rest": _nodes,
    "flow_build": _built_nodes,
    "cron_run": _occurrence,
    "cancel_job": _cancelled,
}
"""For each script, a function that turns its raw and decoded reply into telemetry steps."""
