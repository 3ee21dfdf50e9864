"""The schedules that an app declares in code, and how they are matched to the schedules stored on the server.

A declaration whose queue or name has changed *continues* the stored schedule: it inherits its next run and history.

To find out which live workers declare a schedule, see `schedule_declarers.py`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from functools import cached_property
from itertools import islice
from typing import Any, Final, cast

import msgspec

from echomq.app.app import App
from echomq.app.default_names import job_name, module_of
from echomq.app.errors import EnvelopeError
from echomq.app.jobs.job_function import JobFunction
from echomq.app.payload.encoding import decode, decode_body, name_in
from echomq.app.schedules.declared import DeclaredSchedule
from echomq.app.schedules.job_schedule import definition_for
from echomq.app.schedules.next_run import same_times
from echomq.app.schedules.schedule_options import Timing
from echomq.protocol.schedule_records import ScheduleDefinition
from echomq.protocol.stored_schedules import Origin, SchedulePlace, StoredSchedule
from echomq.worker.declared_schedules.schedule_declarers import Declarer, source_digest

_MAX_JOBS_STORED: Final = 8
"""How many of its app's job names a schedule stores. Each firing reads them, and one that remains is enough."""


def owner_of(job: JobFunction[..., Any]) -> str:
    """Return the job's top-level package or module, which owns the schedules declared in it."""
    return job_name(job.function).partition(".")[0]


def job_in(stored: StoredSchedule) -> str:
    """Return the name of the job that a schedule creates."""
    template = stored.fields.get(b"template", b"")
    return name_in(template, len(template)) or ""


class Declaration:
    """One of a job's declared schedules. Its arguments and calendars are read only once, so it never changes."""

    def __init__(self, job: JobFunction[..., Any], schedule: DeclaredSchedule, packages: Collection[str]) -> None:
        mq, formerly = job.mq, schedule.formerly
        self.job, self.owner, self.is_separate = job, owner_of(job), formerly is False
        self.place = SchedulePlace(mq.full_queue_name(schedule.queue), schedule.name or job.name)
        self.formerly = SchedulePlace(mq.full_queue_name(formerly[0]), formerly[1]) if formerly else None
        self._aliases = cast("App", job.mq).internal_aliases(job)
        aliases = self._aliases if self.place.name == job.name else ()
        self.alias_places = [SchedulePlace(self.place.queue, alias) for alias in aliases]
        """The queue and name that the schedule would have under each former name of its job.

        The list is empty unless the schedule is named after the job.
        """
        self._schedule = schedule
        jobs = tuple(islice(cast("App", mq).jobs, _MAX_JOBS_STORED))
        self.origin = Origin(source_digest(self.owner), module_of(job.function), jobs)
        self.labels = {
            "app": mq.default_queue,
            "packages": "\n".join(sorted(packages)),
            "origin": msgspec.json.encode(self.origin).decode(),
            "aliases": "\n".join(job.defaults.aliases),
            "formerly": msgspec.json.encode(self.formerly).decode() if formerly else "",
        }
        """The fields by which other versions of the code recognise the stored schedule."""

    @cached_property
    def _prepared(self) -> tuple[ScheduleDefinition, Timing]:
        own = self._schedule
        return definition_for(self.job, own.sends, own.timing, own.args, own.kwargs, self.owner)

    @property
    def definition(self) -> ScheduleDefinition:
        return self._prepared[0]

    @property
    def timing(self) -> Timing:
        return self._prepared[1]

    def is_named_with(self, stored: StoredSchedule) -> bool:
        """Whether either this declaration or `stored` names the other in `formerly`."""
        is_successor = stored.json("formerly", SchedulePlace) == self.place and not self.is_separate
        return is_successor or stored.place == self.formerly

    def succeeds(self, stored: StoredSchedule) -> bool:
        """Whether this declaration is the successor of `stored`, as stated by `formerly` or by the job's `aliases`."""
        is_renamed = job_in(stored) in self._aliases and self.has_job_of(stored)
        return is_renamed or stored.place == self.formerly

    def precedes(self, stored: StoredSchedule) -> bool:
        """Whether `stored` names this declaration as its predecessor, in `formerly` or `aliases`."""
        is_renamed = job_in(stored) != self.job.name and self.job.name in stored.text("aliases").split("\n")
        return stored.json("formerly", SchedulePlace) == self.place or (is_renamed and self.has_job_of(stored))

    def is_sibling_of(self, stored: StoredSchedule, declarers: Iterable[Declarer] = ()) -> bool:
        """Whether the same source files declared `stored` with other settings, such as another tenant's queue.

        0.12 doesn't store the digest of the source files, but has it in the heartbeats of `declarers`.
        """
        sources = (stored.origin.source, *(worker.schedules[stored.place.name] for worker in declarers))
        return self.origin.source in sources and not (self.succeeds(stored) or self.precedes(stored))

    def has_job_of(self, stored: StoredSchedule) -> bool:
        """Whether an earlier or later version of this job declared `stored`."""
        job, name = self.job, job_in(stored)
        if job.name in stored.text("aliases").split("\n"):
            return self.owner in (stored.owner, job.name.partition(".")[0])
        return name in (job.name, *self._aliases) and stored.owner in (self.owner, name.partition(".")[0])

    def has_call_of(self, stored: StoredSchedule) -> bool:
        """Whether `stored` has the same arguments and lane as this declaration."""
        theirs = self._arguments_in(stored.fields[b"template"])
        return (theirs, stored.text("lane")) == (self._arguments_in(self.definition.template), self.definition.lane)

    def fit(self, stored: StoredSchedule) -> tuple[bool, ...] | None:
        """Rate how likely it is that `stored` is an earlier version of this declared schedule.

        Return a tuple of flags, most significant first, so that a better match compares greater. Return None if
        `stored` cannot be an earlier version.
        """
        if self.is_separate or (definition := stored.record.definition) is None:
            return None
        is_named = self.is_named_with(stored)
        if not is_named and not (self.has_job_of(stored) and self._has_app_of(stored)):
            return None
        queue, name = stored.place
        has_name = name == self.place.name or (self.place.name == self.job.name and name == job_in(stored))
        has_call, has_queue = self.has_call_of(stored), queue == self.place.queue
        if not (is_named or has_name or has_call or len(self.job.defaults.schedules) == 1):
            return None
        if not has_call and self.is_sibling_of(stored):
            return None
        is_equal = has_call and same_times(definition, self.definition)
        return is_named, has_queue and (has_name or is_equal), has_name, is_equal, has_call, not stored.rests

    def _has_app_of(self, stored: StoredSchedule) -> bool:
        """Whether `stored` belongs to this app. The same code with another prefix or default queue is another app."""
        mq, queue = self.job.mq, stored.place.queue
        if queue == self.place.queue:
            return True
        if app := stored.text("app"):
            return app == mq.default_queue
        prefix, known = mq.scope()  # 0.1 and 0.2 stored schedules without the `app` field
        return queue in known or (self.place.queue != mq.default_queue and ":" not in queue.removeprefix(prefix))

    def _arguments_in(self, template: bytes) -> object:
        with suppress(EnvelopeError):
            envelope = decode(template)
            if envelope.codec is not None and (codec := self.job.mq.codecs.get(envelope.codec)) is not None:
                envelope = decode_body(envelope, codec)
            bound = self.job.arguments.bind_received(envelope.args, envelope.kwargs)
            bound.apply_defaults()
            return bound.arguments
        return object()  # the arguments don't fit the job, so return a value that equals nothing


def predecessors(new: Sequence[Declaration], old: Collection[StoredSchedule]) -> dict[SchedulePlace, StoredSchedule]:
    """Match each new declaration to the stored schedule that is its earlier version, if there is one.

    The best matches are assigned first. A declaration that matches several schedules equally well gets no predecessor.
    """
    fits: list[tuple[tuple[bool, ...], SchedulePlace, StoredSchedule]]
    fits = [(fit, decl.place, stored) for decl in new for stored in old if (fit := decl.fit(stored))]
    found: dict[SchedulePlace, StoredSchedule] = {}
    while fits:
        best, place, stored = max(fits, key=lambda match: match[0])
        tied = [match for match in fits if match[0] == best]
        if sum(match[1] == place for match in tied) <= sum(match[2] is stored for match in tied):
            found[place] = stored
        fits = [match for match in fits if match[1] != place and match[2] is not found.get(place)]
    return found
