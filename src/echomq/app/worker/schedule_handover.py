"""Hands a schedule over from its old queue or name to the new one, and back (docs/schedules.md).

The new schedule is a copy, linked with the old one. Linked schedules on one *rota* take turns: one runs, and the others
rest. Separate ones run side by side. Each step follows from the records and the heartbeats alone, so any worker can
take the next one, and a wrong one mends itself.
"""

from __future__ import annotations

import logging
import secrets
from collections.abc import Container
from contextlib import suppress
from dataclasses import replace
from itertools import islice
from typing import Final

from echomq.app.schedules.registration import next_run_of, register
from echomq.app.schedules.schedule_options import Timing
from echomq.app.worker.schedule_declarations import Declaration, job_in
from echomq.app.worker.schedule_declarers import Declarer, declarers_of, source_digest
from echomq.app.worker.schedule_overlap import left_behind
from echomq.protocol.call import Call, Plan
from echomq.protocol.errors import ServerError, WireError
from echomq.protocol.older_moves import convert, replaced_by
from echomq.protocol.schedule_records import REPLACED
from echomq.protocol.schedule_store import ScheduleStore
from echomq.protocol.stored_schedules import (
    Fields,
    Rest,
    SchedulePlace,
    StoredSchedule,
    linked,
    read,
    rename,
    update,
    write,
)
from echomq.protocol.verbs.cron import NEVER

log: Final = logging.getLogger("echomq.worker")

_DEPLOY_MS: Final = 900_000
"""Two programs that live side by side for so long are not in a deploy."""
_ABANDONED_MS: Final = 60_000
"""A wait that nobody has kept up for so long begins again."""
_MOST_RELATIVES: Final = 32
_TIMES: Final = (
    *("every_ms", "line", "tz", "anchor_ms", "start_ms", "end_ms", "jitter_ms", "exclude", "after_end"),
    *("catch_up", "catch_up_limit", "overlap", "max_runs"),
)
_HISTORY: Final = (
    *("runs", "skipped", "last_slot_ms", "last_run_ms", "last_late_ms", "last_id", "former_id", "ended_ms"),
    *("other_ids", "slot_offset", "since_ms", "gap", "ran_ahead", "left_queue", "left_id", "left_until_ms"),
)


def line_up(each: Declaration, own: StoredSchedule | None, old: StoredSchedule) -> Call[bool]:
    """Put a declared schedule on the rota of `old`. If it is not stored yet, it begins at rest."""
    links = linked([old.place], own) | {"rota": old.text("rota")}
    if own is not None:
        return update(own, links)
    first = next_run_of(None, old.now_ms, each.place.name, each.definition, each.timing)
    rest = Rest(next_ms=first.due_ms, slot_ms=str(first.slot_ms or ""))
    fields = each.definition.fields() | each.labels | links | rest.fields(each.owner)
    return write(each.place, "", each.definition.registry(), NEVER, fields | {"paused": "1" if first.paused else ""})


def _new_rota() -> dict[str, str]:
    return {"rota": secrets.token_hex(4)}


class Handover:
    """One look at a declared schedule and its relatives. `declared` has all the places that this code declares."""

    def __init__(
        self, each: Declaration, own: StoredSchedule, declared: Container[SchedulePlace], *, starting: bool
    ) -> None:
        self._each, self._own, self._declared, self._starting = each, own, declared, starting
        self._mates: list[StoredSchedule] = []
        """The relatives that it takes turns with."""
        self._running: list[StoredSchedule] = []
        """The mates that run, and that live workers declare."""
        self.has_woken_from: SchedulePlace | None = None

    def step(self) -> Plan[bool]:
        """Let the schedule rest, wait or run, as is due. Return True if the records have to be read again."""
        own = self._own
        if (yield from convert(own, ())):
            return True
        if not (own.owner and own.record.definition):
            return False
        if self._each.is_separate and not own.text("rota"):
            yield update(own, _new_rota())
            return True
        for other in (yield from self._relatives()):
            if (yield from convert(other, ())) or (yield from self._settle(other)):
                return True
        if not own.rests:
            if self._running:  # an older EchoMQ has registered the other again, or both were registered at once
                yield update(own, own.rest.fields(own.owner), NEVER)
            return bool(self._running)
        if self._running and not (yield from self._has_waited()):
            return False
        yield from self._wake()
        return True

    def _settle(self, other: StoredSchedule) -> Plan[bool]:
        """Find out how the schedule stands to a relative. Return True if that took a write."""
        each, own, is_ours = self._each, self._own, other.place in self._declared
        declarers = yield from declarers_of(other.place, starting=self._starting)
        is_mate = each.is_named_with(other) and not is_ours
        if not is_mate and (is_mate := self._shares_rota(other)) and self._runs_beside(other, declarers):
            if not each.is_separate and own.place not in other.links:
                yield update(other, linked([own.place], other))
            elif (yield update(own, _new_rota())):
                log.info("the schedule %s is separate from %s", own.place, other.place)
            return True
        self._mates += [other] * is_mate
        if other.rests or is_ours or (is_mate and own.rests and not declarers):  # waking lets a mate rest
            return False
        if declarers:
            self._running += [other] * is_mate
        elif (yield self._rest(other)):
            log.info("the schedule %s rests, since no live worker declares it", other.place)
        return not declarers

    def _relatives(self) -> Plan[list[StoredSchedule]]:
        """Read the linked schedules that run. If this one rests, read all, and those linked with them."""
        each, own = self._each, self._own
        stated = filter(None, [each.formerly, *each.alias_places])
        places = list(dict.fromkeys([own.place, *stated, *own.links, *replaced_by(own)]))
        found: list[StoredSchedule] = []
        for place in islice(places, 1, _MOST_RELATIVES):
            other: StoredSchedule | None = None
            with suppress(*(() if own.rests else (ServerError, WireError))):  # a running one needs no other queue
                other = yield read(place)
            if other is None or other.record.definition is None or (other.rests and not own.rests):
                continue
            if not other.owner and place == each.formerly:  # `register()` has made it, and only a declared one can rest
                adopted = replace(other.record.definition, owner=each.owner)
                yield from register(ScheduleStore(place.queue), place.name, adopted, Timing(adopted))
                other = yield read(place)
            if not (other and other.owner):
                continue
            # A stranger may have taken the place since.
            if each.has_job_of(other) or each.is_named_with(other) or not set(places).isdisjoint(other.links):
                found.append(other)
                places += [link for link in other.links if own.rests and link not in places]
        return found

    def _shares_rota(self, other: StoredSchedule) -> bool:
        own = self._own
        have_run_side_by_side = replaced_by(own).get(other.place, True) is None
        return own.text("rota") == other.text("rota") and not have_run_side_by_side

    def _runs_beside(self, other: StoredSchedule, declarers: list[Declarer]) -> bool:
        each = self._each
        if each.is_separate or other.place in self._declared or not each.has_job_of(self._own):
            return True
        # Where the code is the same, settings make the difference, as with a queue for each tenant.
        is_twin = any((e.schedules or {}).get(other.place.name) == source_digest(each.owner) for e in declarers)
        return is_twin and not each.succeeds(other) and not each.precedes(other)

    def _has_waited(self) -> Plan[bool]:
        """Keep up the wait, and return whether it is over. It never is beside code that says it succeeds this."""
        each, now_ms, running = self._each, self._own.now_ms, self._running
        has_limit = not any(each.precedes(other) and not each.succeeds(other) for other in running)
        since_ms, seen_ms = self._own.json("waiting", tuple[int, int]) or (0, 0)
        is_new = not 0 <= now_ms - seen_ms <= _ABANDONED_MS
        since_ms = now_ms if is_new else since_ms
        if has_limit and now_ms - since_ms >= _DEPLOY_MS:
            return True
        if is_new or now_ms - seen_ms > _ABANDONED_MS / 4:
            yield update(self._own, {"waiting": f"[{since_ms},{now_ms}]"})
        if is_new or self._starting:
            limit = ", for 15 minutes at most" if has_limit else ""
            hint = "" if each.succeeds(running[0]) else "; if the two are separate, declare it with formerly=False"
            why = f"workers with other code declare {running[0].place}{limit}{hint}"
            log.warning("the schedule %s waits while %s", each.place, why)
        return False

    def _rest(self, other: StoredSchedule) -> Call[bool]:
        """Let a relative rest. If it does already, its stamp still changes, so that two can never wake at once."""
        fields = {"fence": other.record.stamp} if other.rests else other.rest.fields(other.owner)
        return update(other, linked([self._own.place], other) | fields, NEVER)

    def _wake(self) -> Plan[None]:
        """Continue from the schedule that ran last. Its mates rest first, except those that it has waited out."""
        each, own, mates = self._each, self._own, self._mates
        beside = [other for other in self._running if not each.succeeds(other)]
        last = max([own, *mates], key=lambda e: (e.record.history.last_slot_ms or 0, e.rest.since_ms))
        is_renamed = last.place in each.alias_places and last.place.name == job_in(last) and not last.rests
        is_renamed = is_renamed and not own.record.history.paused
        for other in mates:
            call = update(other, linked([own.place], other)) if other in beside else self._rest(other)
            if not (is_renamed and other is last) and not (yield call):
                return
        if is_renamed:
            is_done = yield rename(last, own)
        else:
            fields = linked([other.place for other in mates], own) | (yield from left_behind(last, own.place.queue))
            is_done = yield self._copy(last, fields | (_new_rota() if beside else {}))
        self.has_woken_from = last.place if is_done else None
        if is_done and last is not own:
            hint = "" if each.succeeds(last) else ", which inherits its next run and count"
            log.info("the schedule %s goes on as %s%s", last.place, own.place, hint)
        elif is_done:
            log.info("the schedule %s no longer rests", own.place)
        if is_done and beside:
            log.warning("the schedule %s has waited 15 minutes, and now runs beside %s", own.place, beside[0].place)

    def _copy(self, last: StoredSchedule, more: Fields) -> Call[bool]:
        """Write the times and history of `last`, with this code's arguments. Registering then changes the times."""
        each, own, rest, history = self._each, self._own, last.rest, last.record.history
        times = replace(each.definition, **{name: getattr(last.record.definition, name) for name in _TIMES})
        fields = dict.fromkeys([*REPLACED, "waiting", "fence"], "")
        fields |= {name: last.text(name) for name in _HISTORY} | {"slot_ms": rest.slot_ms, "waits_for": rest.waits_for}
        limit = each.definition.max_runs
        is_used_up = last is not own and limit is not None and history.runs >= limit
        if is_used_up and not (limit == times.max_runs and each.has_call_of(last)):  # only the same one stays over
            fields["runs"] = ""
        is_paused = history.paused or (own.record.history.paused and not own.rest.paused)
        due_ms = rest.next_ms
        if rest.waits_for:  # its end may have passed unnoticed
            due_ms = own.now_ms
        elif rest.paused:  # it may have been resumed since
            due_ms = int(rest.slot_ms) if rest.slot_ms.isdecimal() else history.ended_ms
        fields |= {"paused": "1" if is_paused else ""}
        score = NEVER if is_paused or due_ms is None else due_ms
        return write(own.place, own.record.stamp, times.registry(), score, {**fields, **times.fields(), **more})
