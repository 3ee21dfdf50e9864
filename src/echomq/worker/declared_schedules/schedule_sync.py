"""Compares the schedules on the server with those declared in code, and corrects the difference.

A starting worker writes its own version of each schedule. A running worker does so only if the schedule was lost, or if
no live worker declares the stored version, so that two versions never keep overwriting each other.

`schedule_watch.py` decides when this runs, and `schedule_handover.py` deals with a schedule whose queue or name has
changed. Schedules are fired elsewhere, in `runtime/schedule_firing/schedule_runner.py`.
"""

from __future__ import annotations

import logging
import shlex
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import Final, cast

from echomq.app.app import App
from echomq.app.schedules.registration import Registered, register
from echomq.protocol.call import Plan
from echomq.protocol.errors import ServerError, WireError
from echomq.protocol.schedule_records import ScheduleRecord, ScheduleRecords
from echomq.protocol.schedule_store import ScheduleStore
from echomq.protocol.stored_schedules import (
    SchedulePlace,
    StoredSchedule,
    declared_in,
    delete,
    end_move,
    is_marked,
    read,
    update,
)
from echomq.protocol.verbs.cron import NEVER
from echomq.protocol.verbs.repeat import Registration
from echomq.runtime.heartbeat import DeclaringWorker
from echomq.worker.declared_schedules.schedule_declarations import Declaration, predecessors
from echomq.worker.declared_schedules.schedule_declarers import declarers_of, version_of
from echomq.worker.declared_schedules.schedule_handover import Handover, link_to_old
from echomq.worker.declared_schedules.schedule_overlap import check_left_behind
from echomq.worker.declared_schedules.schedule_program import Program

log: Final = logging.getLogger("echomq.worker")

_TRIES: Final = 50
_Continued = Mapping[SchedulePlace, StoredSchedule]


class Finding(Enum):
    """The state of a declared schedule after a check."""

    SETTLED = auto()
    """The schedule is stored as declared."""
    PENDING = auto()
    """The schedule is waiting for other workers to stop, or for a run in its old queue to end."""
    CANCELLED = auto()
    """The schedule was cancelled."""
    LOST = auto()
    """The schedule is not stored.

    Before it is created, the queues must be searched for an earlier version under another queue or name.
    """


@dataclass(slots=True)
class SyncReport:
    """The changes made to schedules so far, by queue and name."""

    registered: dict[tuple[str, str], Registered] = field(default_factory=dict[tuple[str, str], Registered])
    removed: tuple[SchedulePlace, ...] = ()
    moved: tuple[tuple[SchedulePlace, SchedulePlace], ...] = ()
    """The old and the new (queue, name) of each schedule that was handed over."""

    @property
    def changed(self) -> int:
        """The number of schedules that were created or updated."""
        return sum(result.verdict is not Registration.UNCHANGED for result in self.registered.values())


class ScheduleSync:
    """Keeps the declared schedules of a worker's queues in sync with its code. Many workers can do so at once.

    The schedules in these queues that the app no longer declares rest once no live worker declares them. `prune`
    deletes them instead.
    """

    def __init__(self, mq: App, queues: Iterable[str], *, prune: bool = False) -> None:
        self.mq, self.queues, self.prunes = mq, tuple(queues), prune
        self._program = program = Program(mq)
        jobs = mq.jobs.values() if mq.fires_schedules else ()
        declared = (Declaration(job, schedule, program.packages) for job in jobs for schedule in job.defaults.schedules)
        self.declared = {decl.place: decl for decl in declared}
        self.served = [place for place in self.declared if place.queue in self.queues]
        self.unstarted = set(self.served)
        """The schedules that this worker has not yet brought up to date since it started."""
        self.findings: dict[SchedulePlace, Finding] = {}
        """The result of each schedule's latest check, in the order of those checks."""
        self.leftovers: list[SchedulePlace] | None = None
        """The stored schedules that this code no longer declares, but that a live worker still does.

        None until the first search has ended.
        """
        self._successors: dict[SchedulePlace, SchedulePlace] = {}
        """The new queue and name of each moved schedule that had not been handed over when this worker started."""
        self.created: set[SchedulePlace] = set()
        """The schedules that this worker has just created.

        A worker with other code may have created its own version at the same time, so another search is needed.
        """
        self.report = SyncReport()

    def identity(self) -> DeclaringWorker:
        """Return the worker's identity, whose heartbeats list the schedules that it declares."""
        sources: dict[str, dict[str, str]] = {}
        versions: dict[str, dict[str, str]] = {}
        for queue, name in self.served:
            decl = self.declared[SchedulePlace(queue, name)]
            sources.setdefault(queue, {})[name] = decl.origin.source
            versions.setdefault(queue, {})[name] = version_of(decl.definition)
        return DeclaringWorker(
            self.queues, jobs=self.mq.names, schedules=sources, versions=versions, retire=self.retire
        )

    def search(self, queues: Sequence[str], *, is_complete: bool = True) -> Plan[None]:
        """Read the declared schedules stored in `queues`, then check every schedule that this worker serves.

        Call it again if `created` is not empty afterwards.
        """
        stored = yield from self._read(queues)
        undeclared = {place: schedule for place, schedule in stored.items() if place not in self.declared}
        new = [decl for place, decl in self.declared.items() if place not in stored or place in self.created]
        continued = predecessors(new, undeclared.values())
        if is_complete:
            self.created = set()
        failure: ServerError | WireError | None = None
        for place in self.served:
            try:
                yield from self.check(place, continued)
            except (ServerError, WireError) as error:  # continue, because the other queues may be working
                failure = error
        if failure:
            raise failure
        if self.leftovers is None and is_complete:
            waiting = (schedule for place, schedule in stored.items() if place in self.declared and schedule.rests)
            self._successors = {link: schedule.place for schedule in waiting for link in schedule.links}
            self._successors |= {old.place: place for place, old in continued.items()}
            self.leftovers = [place for place in undeclared if place.queue in self.queues]
            yield from self.clear_up(len(self.leftovers), starting=True)

    def _read(self, queues: Sequence[str]) -> Plan[dict[SchedulePlace, StoredSchedule]]:
        stored: dict[SchedulePlace, StoredSchedule] = {}
        for _ in range(_TRIES):
            stored = {}
            for queue in dict.fromkeys(queues):
                stored |= yield from declared_in(queue)
            moves = {schedule.move for schedule in stored.values() if schedule.move}
            if not moves:
                break
            for move in moves:
                yield from end_move(move)
            queues = [*queues, *(move.target.queue for move in moves)]
        return stored

    def check(self, place: SchedulePlace, continued: _Continued | None = None) -> Plan[None]:
        """Bring one declared schedule up to date, and note the result in `findings`.

        A missing schedule is created only during a search. The search passes `continued`, which maps each new schedule
        to its old version.
        """
        decl, starting = self.declared[place], place in self.unstarted
        old, source, finding = (continued or {}).get(place), None, None
        for _ in range(_TRIES):  # another worker may write at the same time, so read again after each write
            own: StoredSchedule | None = yield read(place)
            if own is None and not starting and (yield is_marked(place)):
                finding = Finding.CANCELLED
            elif own is None:
                finding, old = Finding.LOST if continued is None else (yield from self._create(decl, old)), None
            elif old and own.owner and not own.rests and old.place not in own.links:
                old = None if (yield link_to_old(decl, own, old)) else old
            elif (yield from (handover := Handover(decl, own, self.declared, starting=starting)).step()):
                source = handover.took_over_from or source
            else:
                finding = yield from self._update(decl, own, source)
            if finding:
                break
        else:
            log.error(
                "the schedule %s kept changing while this worker was reading it, so it may not be up to date", place
            )
        if source and source != place:
            self.report.moved += ((source, place),)
        self.findings.pop(place, None)
        self.findings[place] = finding or Finding.PENDING
        if finding is not Finding.LOST:
            self.unstarted.discard(place)

    def _create(self, decl: Declaration, old: StoredSchedule | None) -> Plan[Finding | None]:
        if old := (decl.formerly and (yield read(decl.formerly))) or old:
            yield link_to_old(decl, None, old)
            return None
        if not (yield from self._register(decl, None, with_pause=True)):
            return None
        if decl.place not in self.unstarted:
            log.warning("the schedule %s was missing from the server, so this worker registered it again", decl.place)
        elif decl.formerly:
            log.info(
                "starting %s as a new schedule, because its formerly option names %s, which is not on the server",
                decl.place,
                decl.formerly,
            )
        self.created.add(decl.place)
        return Finding.SETTLED

    def _update(self, decl: Declaration, own: StoredSchedule, source: SchedulePlace | None) -> Plan[Finding | None]:
        """Write a declared schedule over its stored version if that is needed, and return the schedule's state.

        It is needed at startup, after the schedule has taken over from `source`, and if the stored version is stale.
        """
        place, record, starting = decl.place, own.record, decl.place in self.unstarted
        must_register, has_inherited = starting or source is not None, source not in (None, place)
        is_ours = record.definition == decl.definition
        if own.rests and record.definition:
            if starting:
                yield from _write_labels(decl)
            return Finding.PENDING
        if not must_register and record.score and (is_ours or (yield from _is_declared(own))):
            yield from check_left_behind(own)
            return Finding.SETTLED if is_ours and not own.text("left_id") else Finding.PENDING
        if not (yield from self._register(decl, record, with_pause=starting or has_inherited)):
            return None
        if not must_register:
            log.warning(
                "reset the schedule %s to this worker's definition, because no live worker declares the stored one",
                place,
            )
        if has_inherited and record.history.paused and decl.timing.paused is None:
            command = shlex.join(("echomq", "schedules", *place, "--resume"))
            log.warning("the schedule %s is still paused; to resume it, run: %s", place, command)
        if own.text("left_id") and (again := (yield read(place))):
            yield from check_left_behind(again)
        return Finding.PENDING if own.text("left_id") else Finding.SETTLED

    def _register(self, decl: Declaration, seen: ScheduleRecord | None, *, with_pause: bool) -> Plan[bool]:
        """Register a declared schedule on the server. Return False if a concurrent change prevented that.

        `seen` is the stored schedule as the caller read it. Nothing is written if the schedule has been created,
        cancelled, changed or stopped since then.
        """
        timing = decl.timing if with_pause else replace(decl.timing, paused=None)
        store = ScheduleStore(decl.place.queue, self.mq.ahead_ms)
        plan, answer = register(store, decl.place.name, decl.definition, timing), None
        try:
            while True:
                answer = yield plan.send(answer)
                # Detect a concurrent change by comparing each record that `register` reads with `seen`. That is enough,
                # because `register` writes only if the stored schedule is unchanged since its read.
                if isinstance(answer, ScheduleRecords) and _compared_fields(answer.entry) != _compared_fields(seen):
                    return False
        except StopIteration as stop:
            done = cast("Registered", stop.value)
        if done.verdict is not Registration.UNCHANGED or decl.place not in self.report.registered:
            self.report.registered[decl.place] = done
        if done.dropped:
            log.warning("the times of the schedule %s have changed; missed runs dropped: %d", decl.place, done.dropped)
        if seen is None and done.next_run is None and not timing.paused:
            why = "it has no scheduled time between now and its end"
            log.warning("the schedule %s, declared by job %s, will never run: %s", decl.place, decl.job.name, why)
        yield from _write_labels(decl)
        return True

    def clear_up(self, most: int, *, starting: bool = False) -> Plan[None]:
        """Retire up to `most` of the stored schedules that this code no longer declares (`leftovers`)."""
        leftovers = self.leftovers or []
        for place in leftovers[:most]:
            stays = yield from self.retire(place, prune=self.prunes, starting=starting)
            leftovers.remove(place)
            leftovers += [place] * stays

    def retire(self, place: SchedulePlace, *, prune: bool = False, starting: bool = False) -> Plan[bool]:
        """Let a schedule that was deleted from this program rest, or delete it. Return whether to try again later.

        It stays as it is while a live worker declares it, or its successor has yet to take over from it.
        """
        stored: StoredSchedule | None = yield read(place)
        if not (stored and stored.owner and self._program.has_package_of(stored)):
            return False
        if not prune and (stored.rests or not self._program.would_declare(stored)):
            return False
        if (yield from self._awaits_successor(stored)) or (yield from declarers_of(place, starting=starting)):
            return True
        if not (yield delete(stored) if prune else update(stored, stored.rest.fields(stored.owner), NEVER)):
            return True
        if prune:
            self.report.removed += (place,)
        log.info("%s the schedule %s, because no live worker declares it", "removed" if prune else "stopped", place)
        return False

    def _awaits_successor(self, stored: StoredSchedule) -> Plan[bool]:
        if successor := self._successors.get(stored.place):
            found: StoredSchedule | None = yield read(successor)
            if found is None or found.rests:
                return True
        return any(self.findings.get(link) is Finding.PENDING for link in stored.links)


def _write_labels(decl: Declaration) -> Plan[None]:
    """Store the labels by which other versions of the code recognise the schedule. That also adds it to `declared`."""
    for _ in range(_TRIES):
        own: StoredSchedule | None = yield read(decl.place)
        if not (own and own.owner):
            return
        if all(own.text(name) == value for name, value in decl.labels.items()) and (yield is_marked(decl.place)):
            return
        yield update(own, decl.labels)


def _is_declared(stored: StoredSchedule) -> Plan[bool]:
    """Whether any live worker declares the schedule exactly as it is stored.

    A bare `Consumer` doesn't report the definitions of its schedules, so it is assumed to declare the stored one.
    """
    name, version = stored.place.name, version_of(stored.record.definition)
    return any(
        worker.schedule_versions.get(name, version) == version for worker in (yield from declarers_of(stored.place))
    )


def _compared_fields(record: ScheduleRecord | None) -> object:
    return record and (record.definition, record.history.resting, record.history.paused)
