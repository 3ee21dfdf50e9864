"""Lists waiting jobs and asserts on them: `mq.enqueued(send)` and `mq.assert_enqueued(send, "a@b.c")`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, Final, Protocol, TypeAlias

import msgspec

from echomq.app.app import App
from echomq.app.client.send_options import KEYED_SENDS, SendOptions
from echomq.app.did_you_mean import nearest
from echomq.app.errors import EnvelopeError
from echomq.app.inspect.searching.search import Query, Search, places_of
from echomq.app.jobs.job_function import Bound, TimedJob
from echomq.app.payload.encoding import decode, decode_body
from echomq.app.payload.json_values import why_changed_by_json
from echomq.app.time_arguments import Seconds, instant_ms, nonnegative_ms
from echomq.helpers.text import counted
from echomq.identity.errors import InvalidInputError
from echomq.identity.id_format import unix_ms
from echomq.protocol.call import Plan
from echomq.protocol.replies import State
from echomq.protocol.validation import integer, name_of
from echomq.protocol.views import lane_view
from echomq.protocol.views.job_view import JobView
from echomq.testing import sent_options
from echomq.times.milliseconds import utc_datetime

_WAITING: Final = Query(places_of(("pending", "scheduled", "awaiting_children")), whole=True)
_SHOWN: Final = 5


class _DjangoTask(Protocol):
    """A task of `django.tasks`. Its `module_path` is its job's name."""

    @property
    def module_path(self) -> str: ...


JobSelector: TypeAlias = TimedJob[..., Any] | Bound[Any] | str | _DjangoTask
"""A job, a call of one (`send.s("a@b.c")`), or the name of a job."""


@dataclass(frozen=True, slots=True)
class Enqueued:
    """A waiting job, as a worker would receive it."""

    id: str
    """The job's id."""
    name: str
    """The job's current name, even if it was sent under an alias. Empty if no app wrote the payload."""
    args: tuple[Any, ...]
    """The positional arguments, with their annotated types. They are plain JSON if the app does not know the job."""
    kwargs: dict[str, Any]
    """The keyword arguments, like `args`."""
    queue: str
    """The job's queue."""
    lane: str | None = None
    """The lane's name, or its id if no name was recorded."""
    run_at: datetime | None = None
    """When the job is due, in UTC by the server's clock, after any `mq.clock.advance`. None if it can run now."""
    meta: Mapping[str, Any] = field(default_factory=dict[str, Any])
    """The `meta` that the job was sent with."""
    state: State = State.PENDING
    """`PENDING`, `SCHEDULED`, or `AWAITING_CHILDREN` for a flow's parent."""
    failures: int = 0
    """How many times the job has failed."""
    options: Mapping[str, Any] = field(default_factory=dict[str, Any], compare=False)
    """The given options: `timeout`, `expires`, `result_ttl` (as timedeltas), `max_attempts`, `priority`, `dedup`."""

    def __str__(self) -> str:
        where = f" in {self.queue}" + (f", lane {self.lane}" if self.lane is not None else "")
        when = "" if self.run_at is None else f", at {self.run_at.isoformat(timespec='milliseconds')}"
        held_back = ", waiting for its children" if self.state is State.AWAITING_CHILDREN else ""
        return f"{self.name or 'a raw payload'}{_arguments_text(self.args, self.kwargs)}{where}{when}{held_back}"


def _arguments_text(args: Sequence[object], kwargs: Mapping[str, object]) -> str:
    return f"({', '.join([*map(repr, args), *(f'{name}={value!r}' for name, value in kwargs.items())])})"


def waiting(mq: App, queues: Iterable[str]) -> Plan[list[Enqueued]]:
    """Return all waiting jobs in `queues`, ordered by id."""
    found: list[Enqueued] = []
    for queue in queues:
        seen = yield from Search([queue], _WAITING).take()
        lanes = yield from lane_view.lanes(queue, sorted({job.lane_id for job in seen if job.lane_id}))
        lane_names = {lane.id: lane.name for lane in lanes if lane.name is not None}
        found += [_enqueued(mq, job, lane_names) for job in seen]
    return sorted(found, key=lambda job: job.id)


def _enqueued(mq: App, seen: JobView, lane_names: Mapping[str, str]) -> Enqueued:
    name, args, kwargs, meta = read_payload(mq, seen.payload)
    sent = KEYED_SENDS.get(mq.backend.test, {}).get(seen.id)
    return Enqueued(
        seen.id,
        name,
        args,
        kwargs,
        seen.queue,
        lane=None if seen.lane_id is None else lane_names.get(seen.lane_id, seen.lane_id),
        run_at=None if (due_ms := _due_ms(seen)) is None else utc_datetime(due_ms),
        meta=meta,
        state=seen.state,
        failures=seen.failures,
        options=sent_options.of_stored_job(seen, sent),
    )


def _due_ms(seen: JobView) -> int | None:
    """Return the job's due time, if any.

    A waiting parent's delay starts only when its children end, so its due time is estimated from when it was sent.
    """
    if seen.state is not State.AWAITING_CHILDREN:
        return seen.at_ms if seen.state is State.SCHEDULED else None
    at, delay = seen.options.get("at"), seen.options.get("in")
    return int(at) if at else unix_ms(seen.id) + int(delay) if delay else None


def read_payload(mq: App, payload: bytes) -> tuple[str, tuple[Any, ...], dict[str, Any], dict[str, Any]]:
    """Return a payload's job name, args, kwargs and meta."""
    try:
        envelope = decode(payload)
        if envelope.codec is not None and (codec := mq.codecs.get(envelope.codec)) is not None:
            envelope = decode_body(envelope, codec)
    except EnvelopeError:
        return "", (), {}, {}
    meta = dict(envelope.meta or {})
    job = mq.names.get(envelope.job) or mq.internal_remotes.get(envelope.job)
    if job is None:
        return envelope.job, tuple(envelope.args), dict(envelope.kwargs), meta
    try:
        args, kwargs = job.arguments.decode_arguments(envelope.args, envelope.kwargs, envelope.unset, to_run=False)
    except EnvelopeError:
        args, kwargs = tuple(envelope.args), envelope.kwargs
    return job.name, args, dict(kwargs), meta


def _differ(expected: object, actual: object) -> bool:
    try:
        return bool(expected != actual)
    except ValueError:  # numpy arrays compare element by element
        return why_changed_by_json(expected, actual) is not None


class ExpectedJob:
    """The job that an assertion looks for. Raises `InvalidInputError` for invalid criteria."""

    def __init__(
        self,
        mq: App,
        what: JobSelector,
        args: tuple[object, ...],
        *,
        queue: str | None = None,
        lane: str | None = None,
        at: datetime | None = None,
        within: Seconds,
    ) -> None:
        self._mq = mq
        self._within_ms = nonnegative_ms("within", within)
        self._queue = None if queue is None else mq.queue_name(queue)
        self._lane = None if lane is None else name_of("lane", lane)
        self._at_ms = None if at is None else instant_ms("at", at)
        self._delay_ms: int | None = None
        self._id: str | None = None
        self._arguments_text = ""
        self._named: dict[str, object] | None = None
        self._options: dict[str, Any] = {}
        self._meta: dict[str, object] = {}
        what = mq.jobs.get(getattr(what, "module_path", ""), what)
        if isinstance(what, str):
            self.name = what
        elif isinstance(what, Bound):
            self.name = what.job.name
            self._expect_call(what)
            self._expect_options(what.options.before_hooks or what.options, what.job.send_options)
        elif isinstance(what, TimedJob):
            self.name = what.job.name
            self._expect_options(what.send_options, what.job.send_options)
        else:
            raise InvalidInputError(
                f"assert_enqueued takes a job, a call such as send.s('a@b.c'), or a job's name, not {what!r:.200}"
            )
        if args:
            if not isinstance(what, TimedJob):
                raise InvalidInputError(
                    "assert_enqueued takes job arguments only after a job function, not after a call or a name"
                )
            self._expect_call(what.s(*args))

    def _expect_call(self, call: Bound[Any]) -> None:
        name, args, kwargs, _ = read_payload(self._mq, call.payload)
        self._arguments_text = _arguments_text(args, kwargs)
        self._named = self._by_name(name, args, kwargs)
        if self._lane is None:
            self._lane = call.options.lane

    def _expect_options(self, options: SendOptions, defaults: SendOptions) -> None:
        """Expect the options that the test has given, but not the decorator's defaults, which a send may override."""
        self._id, own = options.id, sent_options.by_name(defaults)
        self._options = {name: value for name, value in sent_options.by_name(options).items() if value != own.get(name)}
        if options.meta is not None and options.meta is not defaults.meta:
            self._meta = msgspec.json.decode(options.meta)
        if self._queue is None and options.queue is not None:
            self._queue = self._mq.full_queue_name(options.queue)
        if self._lane is None and options.lane != defaults.lane:
            self._lane = options.lane
        if self._at_ms is None:
            self._at_ms = options.when.at_ms
            self._delay_ms = options.when.delay_ms

    def __str__(self) -> str:
        where = "" if self._queue is None else f" in {self._queue}"
        lane = "" if self._lane is None else f", lane {self._lane}"
        when = ""
        if self._at_ms is not None:
            when = f", at {utc_datetime(self._at_ms).isoformat(timespec='milliseconds')}"
        elif self._delay_ms is not None:
            when = f", after {timedelta(milliseconds=self._delay_ms)}"
        return f"{self.name}{self._arguments_text}{where}{lane}{when}"

    def differences(self, job: Enqueued) -> list[str]:
        """Describe how `job` differs from the expected one. An empty list means it matches."""
        if job.name != self.name:
            return [f"it is {job.name or 'a raw payload'}"]
        found = self._argument_differences(job)
        if self._id not in (None, job.id):
            found.append(f"its id is {job.id}, not {self._id}")
        if self._queue is not None and job.queue != self._queue:
            found.append(f"it is in queue {job.queue}, not {self._queue}")
        if self._lane is not None and job.lane != self._lane:
            found.append(f"it is in {'no lane' if job.lane is None else f'lane {job.lane}'}, not {self._lane}")
        found += sent_options.differences(self._options, job.options, timedelta(milliseconds=self._within_ms))
        found += [
            f"its meta[{name!r}] is {_shown(job.meta, name)}, not {value!r:.200}"
            for name, value in self._meta.items()
            if job.meta.get(name, ...) != value
        ]
        return found + self._time_differences(job)

    def _argument_differences(self, job: Enqueued) -> list[str]:
        if self._named is None:
            return []
        actual = self._by_name(job.name, job.args, job.kwargs)
        names = [
            name for name in {**self._named, **actual} if _differ(self._named.get(name, ...), actual.get(name, ...))
        ]
        return [f"{name} is {_shown(actual, name)}, not {_shown(self._named, name)}" for name in names]

    def _time_differences(self, job: Enqueued) -> list[str]:
        due_ms = self._at_ms
        if self._delay_ms is not None:
            due_ms = unix_ms(job.id) + self._delay_ms
        if due_ms is None:
            return []
        if job.run_at is None:
            return ["it can run now"]
        off_ms = round(job.run_at.timestamp() * 1_000) - due_ms
        if abs(off_ms) <= self._within_ms:
            return []
        return [f"it is due {timedelta(milliseconds=abs(off_ms))} {'later' if off_ms > 0 else 'earlier'}"]

    def _by_name(self, name: str, args: tuple[object, ...], kwargs: Mapping[str, object]) -> dict[str, object]:
        job = self._mq.names.get(name) or self._mq.internal_remotes.get(name)
        if job is not None:
            try:
                return job.arguments.named(args, dict(kwargs))
            except TypeError:
                pass
        return {**{f"argument {place}": value for place, value in enumerate(args)}, **kwargs}


def select(mq: App, jobs: list[Enqueued], what: JobSelector | None) -> list[Enqueued]:
    """Return the jobs that match `what`, or all of them if it is None."""
    if what is None:
        return jobs
    expected = ExpectedJob(mq, what, (), within=1)
    return [job for job in jobs if not expected.differences(job)]


def assert_found(expected: ExpectedJob, jobs: list[Enqueued], times: int | None) -> Enqueued:
    """Return the first match. Raises `AssertionError` if there is none, or not exactly `times`."""
    __tracebackhide__ = True
    if times is not None:
        integer("times", times, least=1)
    matching = [job for job in jobs if not expected.differences(job)]
    if matching and times in (None, len(matching)):
        return matching[0]
    if matching:
        raise AssertionError(
            f"{expected} was enqueued {counted(len(matching), 'time')}, not {times}:{_listed(matching)}"
        )
    raise AssertionError(f"{expected} was not enqueued, or is no longer waiting;{_nearest_job(expected, jobs)}")


def assert_none_found(expected: ExpectedJob, jobs: list[Enqueued]) -> None:
    """Raise an `AssertionError` that lists the matching jobs, if there are any."""
    __tracebackhide__ = True
    if matching := [job for job in jobs if not expected.differences(job)]:
        raise AssertionError(f"{expected} was enqueued:{_listed(matching)}")


def _nearest_job(expected: ExpectedJob, jobs: list[Enqueued]) -> str:
    if not jobs:
        return " no jobs are waiting"
    same = [(expected.differences(job), job) for job in jobs if job.name == expected.name]
    if same:
        same.sort(key=lambda pair: len(pair[0]))
        lines = [f"\n  {job}\n    {'; '.join(differences)}" for differences, job in same[:_SHOWN]]
        more = len(same) - len(lines)
        return " closest matches:" + "".join(lines) + (f"\n  and {more} more with that name" if more > 0 else "")
    return (
        " no job with that name is waiting; nearest: "
        f"{nearest(expected.name, {job.name for job in jobs})}:{_listed(jobs)}"
    )


def _listed(jobs: list[Enqueued]) -> str:
    lines = "".join(f"\n  {job}" for job in jobs[:_SHOWN])
    return lines + (f"\n  and {len(jobs) - _SHOWN} more" if len(jobs) > _SHOWN else "")


def _shown(named: Mapping[str, object], name: str) -> str:
    return f"{named[name]!r:.200}" if name in named else "missing"
