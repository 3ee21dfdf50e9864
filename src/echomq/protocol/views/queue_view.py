"""Read a queue's summary and pages of its jobs, each in one atomic call (protocol §7, ours).

Nothing here writes or reads more than a page. Long values are cut at `LONG` bytes and come with their full size.
"""

from __future__ import annotations

import math
import shlex
from collections.abc import Sequence
from dataclasses import dataclass, field

from echomq.identity.id_format import check, unix_ms
from echomq.protocol.call import Arg, Call, Reply
from echomq.protocol.errors import InvalidInputError
from echomq.protocol.keys import keys
from echomq.protocol.replies import State, as_bytes, as_int, as_list
from echomq.protocol.scripts import script
from echomq.protocol.validation import integer
from echomq.protocol.verbs.jobs import LEASE_MS
from echomq.protocol.views.handle_view import progress_value

__all__ = [
    "LIVE_MS",
    "LONG",
    "MANY_DEAD",
    "QUIET_MS",
    "JobView",
    "JobViewPage",
    "QueueView",
    "dead_after",
    "dead_warning",
    "earliest_due_ms",
    "job_view",
    "jobs",
    "minted_ms",
    "number",
    "page",
    "pairs",
    "queue",
    "score_ms",
    "text_of",
    "text_or_none",
]

LIVE_MS = 15_000
"""A worker counts as alive for this long after its last heartbeat: until it has missed three."""

QUIET_MS = 10_000
"""For this long it counts as alive however short its lease is. Heartbeats come every 5,000 ms."""

MANY_DEAD = 1_000
"""This many dead jobs are worth a warning, unless a setting bounds them."""

LONG = 4_096
"""How many bytes of a payload or an error are read for a listing."""

_VIEW_QUEUE = script("view_queue")
_VIEW_JOBS = script("view_jobs")


@dataclass(frozen=True, slots=True)
class QueueView:
    """A snapshot of a queue. A head is the earliest entry of a set, or None if the set is empty.

    `lane_entries` is 0 if no lane can have pending jobs. `workers_alive` excludes workers that have active jobs but
    have been silent for longer than a lease. `lapsed` counts active jobs whose lease has expired.
    """

    now_ms: int
    pending: int
    active: int
    scheduled: int
    dead: int
    repeats: int
    crons: int
    completed: int
    failed: int
    outbox: int
    rejected: int
    lane_entries: int
    workers_alive: int
    workers_known: int
    lapsed: int
    rate_spent: int
    rate_whole_in_ms: int
    oldest_pending: str | None
    schedule_head: str | None
    active_head_ms: int | None
    schedule_head_ms: int | None
    repeat_head_ms: int | None
    cron_head_ms: int | None
    meta: dict[str, str] = field(default_factory=dict)
    failing_entries: int = 0
    oldest_due_ms: int | None = None
    """When the flat job that has waited longest was due."""
    workers_stuck: bool = False
    """Whether it has live workers, and timed-out threads hold every slot of each."""

    @property
    def paused(self) -> bool:
        """Whether the queue is paused; the field's value does not matter."""
        return "paused" in self.meta

    def setting(self, name: str) -> int | None:
        """Return a numeric setting, or None if it is absent or not a number."""
        try:
            return int(self.meta[name])
        except (KeyError, ValueError):
            return None

    @property
    def dead_pile_up(self) -> bool:
        """Whether the queue has many dead jobs, and no setting that bounds them."""
        return self.dead >= MANY_DEAD and self.setting("dead_max") is None and self.setting("dead_age_ms") is None


@dataclass(frozen=True, slots=True)
class JobView:
    """A snapshot of a job. `at_ms` is its lease deadline or run-at time; `payload` may be truncated."""

    id: str
    state: State
    at_ms: int | None
    payload_bytes: int
    payload: bytes
    attempts: int
    failures: int
    stalled: int
    group: str | None
    last_error: str | None
    died_ms: int | None
    cancel: str | None
    parent: str | None
    parent_queue: str | None
    dedup: str | None
    progress: float | str | None
    behind: str | None
    started: str | None
    """As stored; see `job_runs.started`."""


@dataclass(frozen=True, slots=True)
class JobViewPage:
    """A page of jobs. `total` is the size of the set it came from."""

    now_ms: int
    total: int
    jobs: tuple[JobView, ...]


def dead_warning(name: str, dead: int) -> str:
    """Say that a queue's dead jobs pile up, with the command that bounds them."""
    command = f"echomq set {shlex.quote(name)} --keep-dead 10000 --keep-dead-for 7d"
    return f"{dead:,} dead jobs are kept without a limit; to set one: {command}"


def minted_ms(job_id: str) -> int | None:
    """Return when an id was minted, or None if it is invalid."""
    try:
        return unix_ms(job_id)
    except InvalidInputError:
        return None


def earliest_due_ms(reply: Reply) -> int | None:
    """Decode the reply of lua/lib/head_times.lua. No job is due before it was minted."""
    times = (
        max(minted + as_int(delay_ms), as_int(due_ms))
        for job_id, due_ms, delay_ms in map(as_list, as_list(reply))
        if (minted := minted_ms(text_of(job_id))) is not None
    )
    return min(times, default=None)


def text_of(reply: Reply) -> str:
    """Decode a string from any client, replacing invalid UTF-8."""
    return as_bytes(reply).decode("utf-8", "replace")


def text_or_none(reply: Reply) -> str | None:
    """Like `text_of`, but return None for nil or an empty string."""
    return None if reply is None or reply == b"" else text_of(reply)


def score_ms(reply: Reply) -> int | None:
    """Round a score up to whole ms, so that it is never early. None if it is absent or not finite."""
    text = text_or_none(reply)
    try:
        value = float(text) if text is not None else math.nan
    except ValueError:
        return None
    return math.ceil(value) if math.isfinite(value) else None


def number(reply: Reply) -> int | None:
    """Decode a count; None if it is absent or invalid."""
    text = text_or_none(reply)
    return int(text) if text is not None and text.isascii() and text.isdigit() else None


def pairs(items: list[Reply]) -> dict[str, str]:
    """Decode a flat list of field, value pairs."""
    return {text_of(items[i]): text_of(items[i + 1]) for i in range(0, len(items), 2)}


def _queue_view(reply: Reply) -> QueueView:
    items = as_list(reply)
    numbers = iter([as_int(item) for item in items[:17]])
    heads = iter([score_ms(item) for item in items[19:23]])
    return QueueView(
        now_ms=next(numbers),
        pending=next(numbers),
        active=next(numbers),
        scheduled=next(numbers),
        dead=next(numbers),
        repeats=next(numbers),
        crons=next(numbers),
        completed=next(numbers),
        failed=next(numbers),
        outbox=next(numbers),
        rejected=next(numbers),
        lane_entries=next(numbers),
        workers_alive=next(numbers),
        workers_known=next(numbers),
        lapsed=next(numbers),
        rate_spent=next(numbers),
        rate_whole_in_ms=next(numbers),
        oldest_pending=text_or_none(items[17]),
        schedule_head=text_or_none(items[18]),
        active_head_ms=next(heads),
        schedule_head_ms=next(heads),
        repeat_head_ms=next(heads),
        cron_head_ms=next(heads),
        failing_entries=as_int(items[23]),
        oldest_due_ms=earliest_due_ms(items[24]),
        workers_stuck=bool(as_int(items[25])),
        meta=pairs(items[26:]),
    )


def queue(name: str, *, live_ms: int = LIVE_MS) -> Call[QueueView]:
    """Read a queue's counts, heads and settings. For lane depths, see `lane_view`."""
    args = (integer("live_ms", live_ms, least=1), QUIET_MS, LEASE_MS)
    return Call("survey queue", (keys(name).pending,), args, _queue_view, _VIEW_QUEUE, subject=name)


def job_view(reply: Reply) -> JobView:
    """Decode what `describe_job.lua` gives."""
    items = as_list(reply)
    if len(items) < 19:  # no row, no fields
        items = [*items, *[None] * (19 - len(items))]
    return JobView(
        id=text_of(items[0]),
        state=State(text_of(items[1])),
        at_ms=score_ms(items[2]),
        payload_bytes=as_int(items[3]),
        payload=as_bytes(items[4]),
        attempts=number(items[5]) or 0,
        failures=number(items[6]) or 0,
        stalled=number(items[7]) or 0,
        group=text_or_none(items[8]),
        last_error=text_or_none(items[9]),
        died_ms=number(items[10]),
        cancel=text_or_none(items[11]),
        parent=text_or_none(items[12]),
        parent_queue=text_or_none(items[13]),
        dedup=text_or_none(items[14]),
        progress=progress_value(text_or_none(items[15]), number=bool(items[16])),
        behind=text_or_none(items[17]),
        started=text_or_none(items[18]),
    )


def _page(reply: Reply) -> JobViewPage:
    now_ms, total, *found = as_list(reply)
    return JobViewPage(as_int(now_ms), as_int(total), tuple(map(job_view, found)))


def _jobs(name: str, places: tuple[str, ...], cut: int, *args: Arg) -> Call[JobViewPage]:
    all_args = (integer("cut", cut, least=0), *args)
    return Call("survey jobs", (keys(name).pending, *places), all_args, _page, _VIEW_JOBS, subject=name)


def jobs(name: str, ids: Sequence[str], *, cut: int = LONG) -> Call[JobViewPage]:
    """Read jobs by id. A job without a row is ABSENT."""
    return _jobs(name, (), cut, "ids", *ids)


def page(
    name: str,
    state: State,
    *,
    group: str | None = None,
    first: int = 0,
    count: int = 100,
    reverse: bool = False,
    cut: int = LONG,
) -> Call[JobViewPage]:
    """Read a page of a state's or lane's jobs from rank `first`, without reading the earlier ones."""
    k = keys(name)
    places = {State.PENDING: k.pending, State.ACTIVE: k.active, State.SCHEDULED: k.schedule, State.DEAD: k.dead}
    if group is not None:
        place = k.lane(check(group))
    elif state in places:
        place = places[state]
    else:
        raise InvalidInputError(f"jobs that are {state.value} lie in no set that could be paged through")
    mode = "reverse" if reverse else "rank"
    span = (integer("first", first, least=0), integer("count", count, least=1, most=1_000))
    return _jobs(name, (place,), cut, mode, *span)


def dead_after(name: str, after: str = "", *, count: int = 500, cut: int = LONG) -> Call[JobViewPage]:
    """Read the dead jobs after an id, in id order. Paging this way skips none when others die or are purged."""
    return _jobs(name, (keys(name).dead,), cut, "after", after, integer("count", count, least=1, most=1_000))
