"""`JobView`: a job's row, decoded. Unreadable fields are treated as unknown (protocol §3, §7)."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple, cast

from echomq.protocol.call import Call, Reply
from echomq.protocol.errors import last_attempt
from echomq.protocol.fast_values import Record
from echomq.protocol.keys import keys
from echomq.protocol.replies import State, as_int, as_list, text_of
from echomq.protocol.scripts import script
from echomq.protocol.validation import MAX_PAYLOAD, priority_in
from echomq.protocol.verbs.admission import NO_MAP, Options
from echomq.protocol.views.handle_view import progress_value
from echomq.protocol.views.queue_view import minted_ms, number, score_ms, text_or_none
from echomq.times.milliseconds import instant

LONG: Final = 4_096
"""How many bytes of a payload or an error are read for a listing."""

_STARTED: Final = re.compile(r"([0-9]{1,20}) ([0-9]{1,20}) (.*)")
_SLOT: Final = re.compile(rb'(?:,"slot_offset_ms":(-?[0-9]+))?,"slot_ms":([0-9]{1,16})(?:,"expires_ms":[0-9]+)?}$')
_VIEW_JOBS: Final = script("view_jobs")


class Cut(NamedTuple):
    """How many bytes to read of a job's error, and of its other values."""

    values: int
    error: int


SHORT: Final = Cut(LONG, LONG)
WHOLE_ERROR: Final = Cut(LONG, MAX_PAYLOAD)
WHOLE: Final = Cut(MAX_PAYLOAD, MAX_PAYLOAD)


class JobView(Record, frozen=True):
    """A job at the server's time `now_ms`. Values may be truncated.

    `at_ms` is its lease deadline or run-at time. A pending job has one only while its ordered lane waits for it.
    """

    queue: str
    id: str
    state: State
    now_ms: int
    at_ms: int | None
    payload_bytes: int
    payload: bytes
    attempts: int
    failures: int
    stalled: int
    lane_id: str | None
    last_error: str | None
    died_ms: int | None
    cancel: str | None
    parent: str | None
    parent_queue: str | None
    dedup: str | None
    own_id: str | None
    progress: float | str | None
    behind: str | None
    started_ms: int | None
    worker: str | None
    """The worker of the latest run, which began at `started_ms`. Both are None while the job waits to run again."""
    priority: int = 0
    finished_ms: int | None = None
    lane_name: str | None = None
    """The lane's name. Like `finished_ms`, it is set only for a completed job that keeps its info."""
    result: bytes = b""
    result_bytes: int = 0
    """The full size of the result. Like `result`, it is set only in listings of completed jobs."""
    waits: str | None = None
    """The memo entry that the job is waiting for, such as `signal:paid`. None once that wait is over."""
    options: Options = NO_MAP
    """The options stored in the job's row, named as in `admit`."""
    attempt: int = 0
    """The number of attempts started, as `max_attempts` counts them. In contrast, `attempts` counts every claim."""
    hours: str | None = None
    """The allowed hours that the job is waiting for, as readable text."""
    slot_ms: int | None = None
    """The job's scheduled time, if a schedule created it."""
    slot_offset_ms: int = 0
    """The UTC offset of the schedule's zone at `slot_ms`."""
    is_declined: bool = False
    """Whether the job is delayed because the last worker that claimed it could not run it."""

    @property
    def due_ms(self) -> int | None:
        """When a delayed job may start. None if it has no due time, or only children or a signal can end its wait."""
        if self.state not in (State.SCHEDULED, State.PENDING):
            return None
        is_open = self.waits is not None and (self.waits.startswith("gather:") or instant(self.at_ms) is None)
        return None if is_open else self.at_ms

    @property
    def created_ms(self) -> int | None:
        """When the job was sent. None if its id is invalid."""
        return minted_ms(self.id)

    @property
    def age_ms(self) -> int | None:
        """How long ago the job was sent."""
        return None if (created_ms := self.created_ms) is None else max(0, self.now_ms - created_ms)

    @property
    def late_ms(self) -> int | None:
        """How overdue a scheduled job is, counted from its due time or from when it was sent, whichever is later."""
        if self.state is not State.SCHEDULED:
            return None
        return 0 if self.at_ms is None else max(0, self.now_ms - max(self.at_ms, self.created_ms or 0))

    @property
    def dead_since_ms(self) -> int | None:
        """When a dead job died, or when it was sent if its row has no time of death."""
        return self.created_ms if self.died_ms is None else self.died_ms

    @property
    def time_ms(self) -> int | None:
        """The time that the `since` and `until` filters use: when the job ended, or else when it was sent."""
        return self.dead_since_ms if self.state is State.DEAD else self.finished_ms or self.created_ms


def run_of(started: str | None, token: int) -> tuple[int | None, str | None]:
    """Parse the field `started` into a run's start time and worker. Both are None unless that run has this `token`."""
    found = _STARTED.fullmatch(started or "")
    return (int(found[2]), found[3]) if found and int(found[1]) == token else (None, None)


def from_row(
    queue: str, job_id: str, state: State, now_ms: int, at: Reply, payload_bytes: int, row: Mapping[bytes, bytes]
) -> JobView:
    """Decode a row. A listing has only the fields that `describe_job.lua` names."""
    field = row.get
    attempts = number(field(b"attempts")) or 0
    completed = state is State.COMPLETED
    has_run = completed or state in (State.ACTIVE, State.DEAD)
    started_ms, worker = run_of(text_or_none(field(b"started")), attempts) if has_run else (None, None)
    progress = text_of(row[b"progress"]) if b"progress" in row else None
    options: Options = json.loads(text_of(row[b"options"])) if b"options" in row else NO_MAP
    failures, stalled = number(field(b"failures")) or 0, number(field(b"stalled")) or 0
    last_error = text_or_none(field(b"last_error"))
    is_within_attempt = completed or state is State.ACTIVE or b"waits" in row
    at_ms = score_ms(at)
    is_ahead = state in (State.SCHEDULED, State.PENDING) and (at_ms or 0) > now_ms
    token, _, hours = (text_or_none(field(b"hours")) or "").partition(" ")
    # The `hours` field starts with the token of the claim that wrote it. Ignore the field if the job has been claimed
    # again since.
    is_closed = is_ahead and token == str(attempts)
    slot = _SLOT.search(field(b"payload_end") or field(b"payload", b"")[-96:])
    return JobView(
        queue=queue,
        id=job_id,
        state=state,
        now_ms=now_ms,
        at_ms=at_ms,
        payload_bytes=payload_bytes,
        payload=field(b"payload", b""),
        attempts=attempts,
        failures=failures,
        stalled=stalled,
        lane_id=text_or_none(field(b"group")),
        last_error=last_error,
        died_ms=number(field(b"died_ms")),
        cancel=text_or_none(field(b"cancel")),
        parent=text_or_none(field(b"parent")),
        parent_queue=text_or_none(field(b"parent_queue")),
        dedup=(text_or_none(field(b"dedup")) or "").partition("\n")[0] or None,  # without the function's name
        own_id=text_or_none(field(b"own_id")),
        progress=progress_value(progress, number=b"progress_number" in row),
        behind=text_or_none(field(b"behind")),
        started_ms=started_ms,
        worker=worker,
        priority=priority_in(options.get("priority", "").encode()),
        finished_ms=number(field(b"finished_ms")) if completed else None,
        lane_name=text_or_none(field(b"lane")) if completed else None,
        result=field(b"result", b"") if completed else b"",
        result_bytes=(number(field(b"result_bytes")) or 0) if completed else 0,
        waits=text_or_none(field(b"waits")) if is_ahead and not is_closed and state is State.SCHEDULED else None,
        hours=hours if is_closed else None,
        is_declined=is_ahead and field(b"declined", b"").startswith(b"%d " % attempts),
        slot_ms=int(slot[2]) if slot else None,
        slot_offset_ms=int(slot[1] or 0) if slot else 0,
        options=options,
        attempt=failures + 1
        if is_within_attempt
        else last_attempt(last_error or "", failures=failures, stalled=stalled),
    )


def listed_job(queue: str, now_ms: int, reply: Reply) -> JobView:
    """Decode one job from the reply of `describe_job.lua`."""
    job_id, state, at, size, *items = as_list(reply)
    row = cast("dict[bytes, bytes]", dict(zip(items[::2], items[1::2], strict=True)))
    return from_row(queue, text_of(job_id), State(text_of(state)), now_ms, at, as_int(size), row)


def jobs(queue: str, ids: Sequence[str], cut: Cut = SHORT) -> Call[list[JobView]]:
    """Read jobs by id. A job without a row is ABSENT."""

    def decode(reply: Reply) -> list[JobView]:
        now_ms, *found = as_list(reply)
        return [listed_job(queue, as_int(now_ms), job) for job in found]

    return Call("survey jobs", (keys(queue).pending,), (*cut, *ids), decode, _VIEW_JOBS, subject=queue)
