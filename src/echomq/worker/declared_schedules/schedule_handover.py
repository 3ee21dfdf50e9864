"""Hands a declared schedule over from its old queue or name to the new one, and back (docs/schedules.md).

In a rolling deploy, old workers declare a schedule in one *place* (a queue and a name) and new workers in another. Only
one of the two may run, and a rollback must work. So both are stored, and the records have these fields (protocol §9):

* `linked`: the places that the schedule has moved from or to.
* `rota`: linked schedules with the same value are versions of one schedule, and only one of them runs. With different
  values they are separate schedules, and both run.
* `resting`: set on an inactive version, which is said to *rest*. It takes over, with the next run and the history, once
  no live worker declares the active version.

Two schedules that the same source files declare, with different settings, are *siblings*: they belong to two tenants,
say. A handover never stops a sibling, and siblings don't stay linked.

No worker keeps state for a handover. Each step follows from the records and the heartbeats, so any worker can take the
next step or correct a wrong one. `schedule_sync.py` runs a `Handover` for each declared schedule.
"""

from __future__ import annotations

import logging
import secrets
from collections.abc import Container
from contextlib import suppress
from dataclasses import replace
from itertools import islice
from typing import Final

from echomq.app.schedules.next_run import next_run_of
from echomq.app.schedules.registration import register
from echomq.app.schedules.schedule_options import Timing
from echomq.protocol.call import Call, Plan
from echomq.protocol.errors import ServerError, WireError
from echomq.protocol.schedule_records import REPLACED
from echomq.protocol.schedule_store import ScheduleStore
from echomq.protocol.stored_schedules import (
    HISTORY_FIELDS,
    Fields,
    Rest,
    SchedulePlace,
    StoredSchedule,
    linked,
    read,
    rename,
    unlink,
    update,
    write,
)
from echomq.protocol.verbs.cron import NEVER
from echomq.timetables.missed_runs import schedule_times
from echomq.worker.declared_schedules.schedule_declarations import Declaration, job_in
from echomq.worker.declared_schedules.schedule_declarers import Declarer, declarers_of
from echomq.worker.declared_schedules.schedule_overlap import left_behind

log: Final = logging.getLogger("echomq.worker")

_LONGEST_DEPLOY_MS: Final = 900_000
"""The longest that a rolling deploy is assumed to take.

A moved schedule waits this long for the workers that declare its old version to stop. Then it starts anyway.
"""
_WAIT_EXPIRES_MS: Final = 60_000
"""How long a schedule's wait to take over from another version stays valid if no worker refreshes it.

If the `waiting` field is older than this, the deploy was probably rolled back, so the wait starts again from zero.
"""
_MAX_LINKED: Final = 32
_TIMING_FIELDS: Final = (
    "every_ms",
    "line",
    "tz",
    "anchor_ms",
    "start_ms",
    "end_ms",
    "jitter_ms",
    "exclude",
    "after_end",
    "catch_up",
    "catch_up_limit",
    "overlap",
    "max_runs",
)
_RUN_FIELDS: Final = ("last_id", "earlier_ids", "former_id", "other_ids", "left_queue", "left_id", "left_until_ms")


def link_to_old(decl: Declaration, own: StoredSchedule | None, old: StoredSchedule) -> Call[bool]:
    """Record on the server that a declared schedule is the next version of the stored schedule `old`.

    If the declared schedule is not stored yet (`own` is None), create it in the inactive state.
    """
    links = linked([old.place], own) | {"rota": old.text("rota")}
    if own is not None:
        return update(own, links)
    first = next_run_of(None, old.now_ms, decl.place.name, decl.definition, decl.timing)
    rest = Rest(next_ms=first.due_ms, slot_ms=str(first.slot_ms or ""))
    fields = decl.definition.fields() | decl.labels | links | rest.fields(decl.owner)
    return write(decl.place, "", decl.definition.registry(), NEVER, fields | {"paused": "1" if first.paused else ""})


def _new_rota() -> dict[str, str]:
    return {"rota": secrets.token_hex(4)}


class Handover:
    """Takes the next step in handing a schedule over between its old and its new queue or name.

    `decl` is the schedule as this worker's code declares it, and `own` is the same schedule as stored on the server.

    `declared` holds the queue and name of every schedule that this worker's code declares. `starting` is true for the
    worker's first check.
    """

    def __init__(
        self, decl: Declaration, own: StoredSchedule, declared: Container[SchedulePlace], *, starting: bool
    ) -> None:
        self._decl, self._own, self._declared, self._starting = decl, own, declared, starting
        self._versions: list[StoredSchedule] = []
        """The linked schedules that are other versions of this one."""
        self._running: list[StoredSchedule] = []
        """The other versions that are active and that a live worker declares. This schedule must wait for them."""
        self._siblings: list[StoredSchedule] = []
        """The siblings whose next run and history this schedule starts with, because a setting may have moved it."""
        self.took_over_from: SchedulePlace | None = None

    def step(self) -> Plan[bool]:
        """Decide whether this version of the schedule should be the one that runs, and store the decision.

        Return True if the stored schedule may have changed, so that the caller must read it again.
        """
        own = self._own
        if not (own.owner and own.record.definition):
            return False
        if self._decl.is_separate and not own.text("rota"):
            yield update(own, _new_rota())
            return True
        for other in (yield from self._read_linked()):
            if (yield from self._reconcile(other)):
                return True
        if not own.rests:
            # If this schedule is active while another version is running, deactivate this one. That happens if both
            # started at the same time.
            if self._running:
                yield update(own, own.rest.fields(own.owner), NEVER)
            return bool(self._running)
        if self._running and not (yield from self._wait_is_over()):
            return False
        yield from self._take_over()
        return True

    def _reconcile(self, other: StoredSchedule) -> Plan[bool]:
        """Decide whether the linked schedule `other` is another version of this schedule or a separate schedule.

        Also deactivate `other` if no live worker declares it. Return True if a write to the server was attempted.
        """
        decl, own, we_declare = self._decl, self._own, other.place in self._declared
        declarers = yield from declarers_of(other.place, starting=self._starting)
        if not we_declare and decl.is_sibling_of(other, declarers):
            return (yield from self._part_from(other, declarers))
        is_version = decl.is_named_with(other) and not we_declare
        shares_rota = own.text("rota") == other.text("rota")
        if not is_version and (is_version := shares_rota) and self._is_separate_from(other):
            if not decl.is_separate and own.place not in other.links:
                yield update(other, linked([own.place], other))
            elif (yield update(own, _new_rota())):
                log.info("treating the schedule %s as separate from %s", own.place, other.place)
            return True
        self._versions += [other] * is_version
        # Leave `other` alone if it is already inactive, or if this worker's code declares it. Also leave it if this
        # schedule is about to take over from it, because `_take_over` deactivates it then.
        if other.rests or we_declare or (is_version and own.rests and not declarers):
            return False
        if declarers:
            self._running += [other] * is_version
        elif (yield self._deactivate(other)):
            log.info(
                "the schedule %s is now resting and will create no jobs, because no live worker declares it",
                other.place,
            )
        return not declarers

    def _read_linked(self) -> Plan[list[StoredSchedule]]:
        """Read the schedules that this one has moved from or to.

        If this schedule is active, return only the active ones. Otherwise return them all, and follow their links too.
        """
        decl, own = self._decl, self._own
        stated = filter(None, [decl.formerly, *decl.alias_places])
        places = list(dict.fromkeys([own.place, *stated, *own.links]))
        found: list[StoredSchedule] = []
        for place in islice(places, 1, _MAX_LINKED):
            other: StoredSchedule | None = None
            # If this schedule is active, it doesn't depend on its linked schedules, so ignore errors in reading them.
            with suppress(*(() if own.rests else (ServerError, WireError))):
                other = yield read(place)
            if other is None or other.record.definition is None or (other.rests and not own.rests):
                continue
            # If the schedule named in `formerly` was created with `register()`, it has no owning package. Give it this
            # declaration's owner, because only a schedule with an owner can be deactivated.
            if not other.owner and place == decl.formerly:
                adopted = replace(other.record.definition, owner=decl.owner)
                yield from register(ScheduleStore(place.queue), place.name, adopted, Timing(adopted))
                other = yield read(place)
            if not (other and other.owner):
                continue
            # Check that the schedule is really related to this one. An unrelated schedule may have been stored under
            # that queue and name since the link was made.
            if decl.has_job_of(other) or decl.is_named_with(other) or not set(places).isdisjoint(other.links):
                found.append(other)
                places += [link for link in other.links if own.rests and link not in places]
        return found

    def _is_separate_from(self, other: StoredSchedule) -> bool:
        return self._decl.is_separate or other.place in self._declared or not self._decl.has_job_of(self._own)

    def _part_from(self, sibling: StoredSchedule, declarers: list[Declarer]) -> Plan[bool]:
        """Remove the links to a sibling once this schedule is active. Return True if a write was attempted.

        Without that, a later release of one tenant would take the other tenant's schedule for an old version.
        """
        own = self._own
        if own.rests:
            is_new = not own.rest.since_ms and not self._decl.is_separate
            self._siblings += [sibling] * (is_new and not declarers and self._decl.has_call_of(sibling))
            return False
        linking = [(one.place, other) for one, other in ((own, sibling), (sibling, own)) if one.place in other.links]
        if linking:
            yield unlink(*linking[0])
        return bool(linking)

    def _wait_is_over(self) -> Plan[bool]:
        """Record that this schedule is waiting for another active version, and return whether the wait is over.

        The wait normally ends after `_LONGEST_DEPLOY_MS`. It has no limit if the active version names this schedule as
        its predecessor, because this worker then has the old code.
        """
        decl, now_ms, running = self._decl, self._own.now_ms, self._running
        has_limit = not any(decl.precedes(other) and not decl.succeeds(other) for other in running)
        since_ms, seen_ms = self._own.json("waiting", tuple[int, int]) or (0, 0)
        is_new = not 0 <= now_ms - seen_ms <= _WAIT_EXPIRES_MS
        since_ms = now_ms if is_new else since_ms
        if has_limit and now_ms - since_ms >= _LONGEST_DEPLOY_MS:
            return True
        if is_new or now_ms - seen_ms > _WAIT_EXPIRES_MS / 4:
            yield update(self._own, {"waiting": f"[{since_ms},{now_ms}]"})
        if is_new or self._starting:
            limit = ", for 15 minutes at most" if has_limit else ""
            hint = (
                ""
                if decl.succeeds(running[0])
                else "; if these are two separate schedules, declare the new one with formerly=False"
            )
            why = f"workers with different code declare {running[0].place}{limit}{hint}"
            log.warning("the schedule %s will not run while %s", decl.place, why)
        return False

    def _deactivate(self, other: StoredSchedule) -> Call[bool]:
        """Deactivate another version of this schedule, or a schedule that is otherwise linked to it.

        If `other` is already inactive, write to it anyway to change its stamp. If another worker is about to activate
        it, that worker's conditional write then fails, so two versions never start at once.
        """
        fields = {"fence": other.record.stamp} if other.rests else other.rest.fields(other.owner)
        return update(other, linked([self._own.place], other) | fields, NEVER)

    def _take_over(self) -> Plan[None]:
        """Activate this schedule, continuing from the state of the version that ran last.

        The other versions are deactivated first. The exception is a version that a live worker still declares when the
        wait has run out: it keeps running as a separate schedule, unless this schedule names it as its predecessor.
        """
        decl, own, versions = self._decl, self._own, self._versions
        separate = [other for other in self._running if not decl.succeeds(other)]
        last = max(
            [own, *versions, *self._siblings],
            key=lambda version: (version.record.history.last_slot_ms or 0, version.rest.since_ms),
        )
        is_renamed = last.place in decl.alias_places and last.place.name == job_in(last) and not last.rests
        is_renamed = is_renamed and not own.record.history.paused
        for other in versions:
            call = update(other, linked([own.place], other)) if other in separate else self._deactivate(other)
            if not (is_renamed and other is last) and not (yield call):
                return
        if is_renamed:
            is_done = yield rename(last, own)
        else:
            fields = linked([other.place for other in versions], own) | (yield from left_behind(last, own.place.queue))
            is_done = yield self._copy(last, fields | (_new_rota() if separate else {}))
        self.took_over_from = last.place if is_done else None
        if is_done and last in self._siblings:
            log.info(
                "the schedule %s is separate from %s, but starts with its next run and count", own.place, last.place
            )
        elif is_done and last is not own:
            hint = "" if decl.succeeds(last) else ", which inherits its next run and count"
            log.info("the schedule %s now continues as %s%s", last.place, own.place, hint)
        elif is_done:
            log.info("the schedule %s is no longer resting, and will create jobs again", own.place)
        if is_done and separate:
            log.warning(
                "the schedule %s has waited for 15 minutes, and will now run alongside %s", own.place, separate[0].place
            )

    def _copy(self, last: StoredSchedule, more: Fields) -> Call[bool]:
        """Copy the timing and history of `last` to this schedule, with the arguments that this code declares.

        The declared timing is applied afterwards, when the schedule is registered.
        """
        decl, own, rest, history = self._decl, self._own, last.rest, last.record.history
        times = replace(decl.definition, **{name: getattr(last.record.definition, name) for name in _TIMING_FIELDS})
        fields = dict.fromkeys([*REPLACED, "waiting", "fence"], "")
        fields |= {name: last.text(name) for name in (*HISTORY_FIELDS, *_RUN_FIELDS)} | {
            "slot_ms": rest.slot_ms,
            "waits_for": rest.waits_for,
        }
        limit = decl.definition.max_runs
        is_used_up = last is not own and limit is not None and history.runs >= limit
        # If the old version has already reached the declared `max_runs`, this schedule would never run. So reset the
        # run count, unless the limit and the arguments are unchanged.
        if is_used_up and not (limit == times.max_runs and decl.has_call_of(last)):
            fields["runs"] = ""
        is_paused = history.paused or (own.record.history.paused and not own.rest.paused)
        due_ms = rest.next_ms
        if rest.waits_for:  # the run that the schedule waits for may have ended while it was inactive
            due_ms = own.now_ms
        elif rest.paused:  # the schedule may have been resumed since it was deactivated
            due_ms = int(rest.slot_ms) if rest.slot_ms.isdecimal() else history.ended_ms
            if due_ms and due_ms < own.now_ms and not times.after_end:  # no run makes up for a pause
                due_ms = schedule_times(own.place.name, times, due_ms).next_slot(own.now_ms)
                fields["slot_ms"] = str(due_ms or "")
        fields |= {"paused": "1" if is_paused else ""}
        score = NEVER if is_paused or due_ms is None else due_ms
        return write(own.place, own.record.stamp, times.registry(), score, {**fields, **times.fields(), **more})
