"""Search the jobs of some queues, a bounded step at a time."""

from __future__ import annotations

import sys
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections import deque
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from typing import Final

import msgspec

from echomq.app.did_you_mean import nearest
from echomq.app.inspect.overview import job_name
from echomq.protocol.call import Plan
from echomq.protocol.composition import one, or_refusal, together
from echomq.protocol.errors import InvalidInputError, ServerError
from echomq.protocol.keys import keys
from echomq.protocol.validation import MAX_PAYLOAD
from echomq.protocol.views import job_walk, lane_view, queue_view
from echomq.protocol.views.job_walk import START, Batch, Mark
from echomq.protocol.views.queue_view import JobView

PLACES: Final = ("active", "pending", "lane", "scheduled", "dead", "awaiting_children", "failing")
"""Where a search can look, in its order. `lane` has the pending jobs that are in lanes."""

SCAN: Final = 10_000
"""How many jobs are looked at before a search reports back."""

_WHOLE_ERROR: Final = 8 * 1024
"""The longest error that a worker stores. Causes may stand at its very end."""

_STEP: Final = 100
_MIN_COST: Final = 10
"""A call counts as at least so many jobs, so that a search through empty places reports back as well."""


def places_of(states: Collection[str]) -> tuple[str, ...]:
    """Return where jobs of these states are. No state means all but flow parents, which take a scan of all keys."""
    for state in states:
        if state == "completed":
            raise InvalidInputError("completed jobs are in no list that could be searched: look one up by its id")
        if state == "failed":
            raise InvalidInputError("there is no state 'failed': write 'dead', or 'failing' for jobs being retried")
        if state not in PLACES:
            raise InvalidInputError(f"there is no state {state!r:.200}; nearest: {nearest(str(state), PLACES)}")
    return tuple(each for each in PLACES if each in states or (each == "lane" and "pending" in states)) or PLACES[:-2]


@dataclass(frozen=True, slots=True)
class Query:
    """What to look for. A job must match everything that is given."""

    places: tuple[str, ...]
    names: tuple[str, ...] = ()
    error: str | None = None
    text: str | None = None
    group: str | None = None
    dead_for_ms: int | None = None
    match_case: bool = False
    reverse: bool = False

    @property
    def filters(self) -> bool:
        """Whether it looks at what a job contains, and not only at where it is."""
        return bool(self.names) or (self.error, self.text, self.dead_for_ms) != (None, None, None)

    def matches(self, job: JobView, now_ms: int) -> bool:
        if (self.group is not None and job.group != self.group) or (self.names and job_name(job) not in self.names):
            return False
        if self.dead_for_ms is not None:
            died_ms = job.died_ms if job.died_ms is not None else queue_view.minted_ms(job.id)
            if died_ms is None or died_ms > now_ms - self.dead_for_ms:
                return False
        error = job.last_error or ""
        if self.error is not None and not self._contains(error, self.error):
            return False
        if self.text is None:
            return True
        everything = f"{job.id}\n{error}\n{job.payload.decode('utf-8', 'replace')}"
        in_json = self.text.replace("\\", "\\\\").replace('"', '\\"')
        return self._contains(everything, self.text) or self._contains(everything, in_json)

    def _contains(self, text: str, part: str) -> bool:
        return part in text if self.match_case else part.casefold() in text.casefold()


@dataclass(frozen=True, slots=True)
class Found:
    """A job, with its queue and the server's time when it was read."""

    queue: str
    job: JobView
    now_ms: int


class Search:
    """A search under way: queue by queue, and place by place in each.

    It meets each job that stays where it is exactly once. Of several queues, it skips what cannot be read.
    """

    def __init__(self, queues: Sequence[str], query: Query, after: str | None = None) -> None:
        self._query = query
        self._skips_unreadable = len(queues) > 1
        self._queue, self._place, self._group, self._mark = ("", 0, "", START) if after is None else _parse(after)
        self._queues = deque(sorted(queue for queue in queues if queue >= self._queue))
        self._occupied: dict[str, list[str]] = {}
        self._groups: deque[str] | None = None
        self.looked_at = 0

    @property
    def next(self) -> str | None:
        """What a new search takes as `after` to go on from here; None at the end."""
        position = (self._queue, self._place, self._group, self._mark)
        return urlsafe_b64encode(msgspec.msgpack.encode(position)).decode() if self._queues else None

    def take(self, most: int = sys.maxsize, scan: int = sys.maxsize) -> Plan[list[Found]]:
        """Return the next matches: up to `most`, among up to `scan` jobs."""
        # By id, because a job that moves meanwhile may be met again.
        found: dict[tuple[str, str], Found] = {}
        until, calls = self.looked_at + scan, max(scan, SCAN) // _MIN_COST
        while (yield from self._skip_empty()) and len(found) < most and self.looked_at < until and calls:
            calls -= 1
            count = min(_STEP, until - self.looked_at, _STEP if self._query.filters else most - len(found))
            batch = yield from or_refusal(self._read(count))
            if isinstance(batch, ServerError):
                if not self._skips_unreadable:
                    raise batch
                self._move_to(None)
                continue
            for mark, job in batch.jobs:
                if len(found) == most:
                    return list(found.values())
                self._mark = mark
                self.looked_at += 1
                if self._query.matches(job, batch.now_ms):
                    found.setdefault((self._queue, job.id), Found(self._queue, job, batch.now_ms))
            self._move_to(batch.next)
        return list(found.values())

    def _move_to(self, mark: Mark | None) -> None:
        """Go on at a mark; without one, at the next lane or place."""
        self._mark = mark or START
        if mark is None and self._groups:
            self._group = self._groups.popleft()
        elif mark is None:
            self._place, self._group, self._groups = self._place + 1, "", None

    def _skip_empty(self) -> Plan[bool]:
        """Move on to a place that may have jobs. Return False if none is left."""
        while self._queues:
            if self._queue != self._queues[0]:
                self._queue, self._place, self._group, self._mark = self._queues[0], 0, "", START
            if self._queue not in self._occupied:
                some = list(islice(self._queues, _STEP))
                self._occupied = dict(zip(some, (yield from together(map(self._occupied_in, some))), strict=True))
            if not 0 <= self._place < len(PLACES):
                self._queues.popleft()
            elif PLACES[self._place] in self._occupied[self._queue]:
                return True
            else:
                self._move_to(None)
        return False

    def _occupied_in(self, queue: str) -> Plan[list[str]]:
        """Return the places worth reading. If the server refuses to say, reading them will show why."""
        places = [place for place in self._query.places if place != "pending" or self._query.group is None]
        with suppress(ServerError):
            for place in tuple(places):
                if place != "awaiting_children" and not (yield job_walk.may_have_jobs(queue, place)):
                    places.remove(place)
        return places

    def _read(self, count: int) -> Plan[Batch]:
        queue, place, reverse = self._queue, PLACES[self._place], self._query.reverse
        cut = queue_view.LONG if self._query.error is None else _WHOLE_ERROR
        cut = cut if self._query.text is None else MAX_PAYLOAD
        if place == "awaiting_children":
            return (yield from job_walk.parents(queue, self._mark, count=count, cut=cut))
        if place == "failing":
            return (yield from job_walk.failing(queue, self._mark, count=count, reverse=reverse, cut=cut))
        if place == "lane" and self._groups is None:
            self._enter_lanes([self._query.group] if self._query.group else (yield from lane_view.lane_groups(queue)))
        k = keys(queue)
        sets = {"active": k.active, "pending": k.pending, "scheduled": k.schedule, "dead": k.dead}
        key = sets.get(place) or k.lane(self._group)
        return (yield from one(job_walk.in_set(key, self._mark, count=count, reverse=reverse, cut=cut)))

    def _enter_lanes(self, groups: Iterable[str]) -> None:
        """Take the lanes in the order of their ids, because their turns change with every claim."""
        self._groups = deque(sorted(group for group in groups if group > self._group))
        if self._groups and not self._group:
            self._group = self._groups.popleft()


def _parse(after: str) -> tuple[str, int, str, Mark]:
    try:
        position = msgspec.msgpack.decode(urlsafe_b64decode(after), type=tuple[str, int, str, tuple[str, bytes]])
        float(position[3][0] or 0)
    except (ValueError, TypeError, msgspec.DecodeError):
        raise InvalidInputError(
            f"after is {after!r:.100}: give the `next` of the page before, or leave it out"
        ) from None
    return position
