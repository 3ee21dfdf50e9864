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
from echomq.protocol.composition import or_refusal, together
from echomq.protocol.errors import InvalidInputError, ServerError
from echomq.protocol.views import job_walk, lane_view
from echomq.protocol.views.job_view import SHORT, WHOLE, WHOLE_ERROR, Cut, JobView
from echomq.protocol.views.job_walk import START, Batch, Mark

PLACES: Final = ("active", "pending", "lane", "scheduled", "dead", "awaiting_children", "failing")
"""Where a search can look, in its order. `lane` has the pending jobs that are in lanes."""

SCAN: Final = 10_000
"""How many jobs are looked at before a search reports back."""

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
    lane_id: str | None = None
    dead_for_ms: int | None = None
    match_case: bool = False
    reverse: bool = False
    whole: bool = False
    """Whether to read long values in full even if they are not searched."""

    @property
    def filters(self) -> bool:
        """Whether it looks at what a job contains, and not only at where it is."""
        return bool(self.names) or (self.error, self.text, self.lane_id, self.dead_for_ms) != (None,) * 4

    @property
    def cut(self) -> Cut:
        """What is searched is read in full."""
        return WHOLE if self.whole or self.text is not None else SHORT if self.error is None else WHOLE_ERROR

    def matches(self, job: JobView) -> bool:
        if (self.lane_id is not None and job.lane_id != self.lane_id) or (
            self.names and job_name(job) not in self.names
        ):
            return False
        if self.dead_for_ms is not None:
            died_ms = job.dead_since_ms
            if died_ms is None or died_ms > job.now_ms - self.dead_for_ms:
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


class Search:
    """A search under way: queue by queue, and place by place in each.

    It meets each job that stays where it is exactly once. Of several queues, it skips what cannot be read.
    """

    def __init__(self, queues: Sequence[str], query: Query, after: str | None = None) -> None:
        self._query = query
        self._skips_unreadable = len(queues) > 1
        self._queue, self._place, self._lane_id, self._mark = ("", 0, "", START) if after is None else _parse(after)
        self._queues = deque(sorted(queue for queue in queues if queue >= self._queue))
        self._occupied: dict[str, list[str]] = {}
        self._lane_ids: deque[str] | None = None
        self.looked_at = 0

    @property
    def next(self) -> str | None:
        """What a new search takes as `after` to go on from here; None at the end."""
        position = (self._queue, self._place, self._lane_id, self._mark)
        return urlsafe_b64encode(msgspec.msgpack.encode(position)).decode() if self._queues else None

    def take(self, most: int = sys.maxsize, scan: int = sys.maxsize) -> Plan[list[JobView]]:
        """Return the next matches: up to `most`, among up to `scan` jobs."""
        # By id, because a job that moves meanwhile may be met again.
        found: dict[tuple[str, str], JobView] = {}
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
                if self._query.matches(job):
                    found.setdefault((self._queue, job.id), job)
            self._move_to(batch.next)
        return list(found.values())

    def _move_to(self, mark: Mark | None) -> None:
        """Go on at a mark; without one, at the next lane or place."""
        self._mark = mark or START
        if mark is None and self._lane_ids:
            self._lane_id = self._lane_ids.popleft()
        elif mark is None:
            self._place, self._lane_id, self._lane_ids = self._place + 1, "", None

    def _skip_empty(self) -> Plan[bool]:
        """Move on to a place that may have jobs. Return False if none is left."""
        while self._queues:
            if self._queue != self._queues[0]:
                self._queue, self._place, self._lane_id, self._mark = self._queues[0], 0, "", START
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
        places = [place for place in self._query.places if place != "pending" or self._query.lane_id is None]
        with suppress(ServerError):
            for place in tuple(places):
                if place != "awaiting_children" and not (yield job_walk.may_have_jobs(queue, place)):
                    places.remove(place)
        return places

    def _read(self, count: int) -> Plan[Batch]:
        queue, place, query = self._queue, PLACES[self._place], self._query
        if place == "lane" and self._lane_ids is None:
            self._enter_lanes([query.lane_id] if query.lane_id else (yield from lane_view.lane_ids(queue)))
        return (
            yield from job_walk.read(
                queue, place, self._mark, count=count, lane_id=self._lane_id, reverse=query.reverse, cut=query.cut
            )
        )

    def _enter_lanes(self, ids: Iterable[str]) -> None:
        """Take the lanes in the order of their ids, because their turns change with every claim."""
        self._lane_ids = deque(sorted(each for each in ids if each > self._lane_id))
        if self._lane_ids and not self._lane_id:
            self._lane_id = self._lane_ids.popleft()


def _parse(after: str) -> tuple[str, int, str, Mark]:
    try:
        position = msgspec.msgpack.decode(urlsafe_b64decode(after), type=tuple[str, int, str, tuple[str, bytes]])
        float(position[3][0] or 0)
    except (ValueError, TypeError, msgspec.DecodeError):
        raise InvalidInputError(
            f"after is {after!r:.100}: give the `next` of the page before, or leave it out"
        ) from None
    return position
