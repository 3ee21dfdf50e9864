"""Options for one send (time, queue, lane, dedup key, ...), kept apart from the arguments so those stay typed."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Final, TypedDict

import msgspec

from echomq.app.client.send_hooks import SendHook, run_send_hooks
from echomq.app.client.shared_key_warning import warning_of_sharer
from echomq.app.did_you_mean import check_keywords
from echomq.app.payload.json_values import encode_value, why_not_json
from echomq.app.payload.value_errors import full_reason
from echomq.app.times import Seconds, first_ms, limit_ms
from echomq.identity.errors import InvalidInputError
from echomq.protocol.call import Call
from echomq.protocol.keys import check_queue
from echomq.protocol.limits import MAX_KEY, within
from echomq.protocol.replies import Admission
from echomq.protocol.validation import MAX_MS, flag, integer, name_of, new_name
from echomq.protocol.verbs import admission, jobs
from echomq.protocol.verbs.admission import Admitted, Debounce, Throttle, admit
from echomq.protocol.verbs.lanes import lane_id


@dataclass(frozen=True, slots=True)
class Dedup:
    """A deduplication key: while a job in the queue holds it, enqueueing returns that job instead of adding one.

    The key is released when its job ends, expires or is removed, or `window` after the enqueue, whichever comes
    first. With `replace`, a waiting job gets the new payload (name, arguments and the options stored in it) and the
    earlier of the two times, and keeps its id and lane. If the job is running, one more run follows it.
    """

    key: str
    window: Seconds | None = None
    replace: bool = False

    def __post_init__(self) -> None:
        self.verb()
        flag("replace of a Dedup", self.replace)

    def verb(self) -> admission.Dedup:
        """Convert to the `Dedup` that the verbs take."""
        window_ms = None if self.window is None else limit_ms("the window of a Dedup", self.window)
        return admission.Dedup(name_of("deduplication key", self.key), window_ms, self.replace)


class SendOptionsDict(TypedDict, total=False):
    """The keyword arguments of `options(...)`. None leaves an option unchanged."""

    queue: str | None
    """Overrides the job's queue."""
    lane: str | None
    """Any text; each lane of a queue gets its share of the workers."""
    dedup: str | Dedup | None
    """A key or a `Dedup`. No job is added while another job in the queue holds the key."""
    max_attempts: int | None
    """Overrides the job's `max_attempts`."""
    expires: Seconds | None
    """How long after its due time the job may still start."""
    timeout: Seconds | None
    """How long one run may take."""
    result_ttl: Seconds | None
    """How long its result is kept; zero: not at all."""
    meta: Mapping[str, object] | None
    """A mapping that travels with the job: `current_job().meta`."""


_EXPIRES: Final = b',"expires_ms":'
_KEYWORDS: Final = tuple(SendOptionsDict.__annotations__)


@dataclass(frozen=True, slots=True)
class RunAt:
    """When a job can be claimed: an instant on the caller's clock, a delay on the server's, or at once."""

    at_ms: int | None = None
    delay_ms: int | None = None

    def expected_ms(self, now_ms: int) -> int:
        """Return the due time of a job sent at `now_ms`."""
        return self.at_ms if self.at_ms is not None else now_ms + (self.delay_ms or 0)


@dataclass(frozen=True, slots=True)
class SendOptions:
    """The validated options of one send. None means the job's default."""

    when: RunAt = RunAt()
    queue: str | None = None
    lane: str | None = None
    dedup: Dedup | None = None
    max_attempts: int | None = None
    expires_ms: int | None = None
    """How long after its due time the job may still start."""
    timeout_ms: int | None = None
    result_ttl_ms: int | None = None
    meta: msgspec.Raw | None = None
    on_dead: str | None = None
    """The name of the `on_dead` callback."""
    pace: Debounce | Throttle | None = None
    """Set by `debounce(...)` and `throttle(...)`, which put their key in `dedup` too."""
    before_hooks: SendOptions | None = field(default=None, compare=False, repr=False)
    """The options as the sender gave them, if middleware has seen to `meta` since."""

    def updated(self, options: SendOptionsDict) -> SendOptions:
        """Return a copy with the given options applied. Raises `InvalidInputError` for an invalid one."""
        check_keywords("options", options, _KEYWORDS)
        out = self
        if (queue := options.get("queue")) is not None:
            out = replace(out, queue=check_queue(queue))
        if (lane := options.get("lane")) is not None:
            out = replace(out, lane=new_name("lane", lane))
        if (dedup := options.get("dedup")) is not None:
            if self.pace is not None:
                raise _two_keys(self.pace)
            out = replace(out, dedup=_dedup(dedup))
        if (attempts := options.get("max_attempts")) is not None:
            out = replace(out, max_attempts=integer("max_attempts", attempts, least=1))
        if (expires := options.get("expires")) is not None:
            out = replace(out, expires_ms=limit_ms("expires", expires))
        if (timeout := options.get("timeout")) is not None:
            out = replace(out, timeout_ms=limit_ms("timeout", timeout))
        if (result_ttl := options.get("result_ttl")) is not None:
            out = replace(out, result_ttl_ms=first_ms("result_ttl", result_ttl))
        if (meta := options.get("meta")) is not None:
            out = replace(out, meta=_meta(meta))
        return out

    def with_on_dead(self, on_dead: str | None) -> SendOptions:
        return self if on_dead is None else replace(self, on_dead=on_dead)

    def with_hook_meta(self, hooks: list[SendHook], name: str, queue: str) -> SendOptions:
        """Run the `before_enqueue` hooks and return options with the resulting `meta`."""
        meta: dict[str, object] = {} if self.meta is None else msgspec.json.decode(self.meta)
        meta = run_send_hooks(hooks, name, queue, meta)
        return replace(self, meta=_meta(meta), before_hooks=self) if meta else self

    def with_run_at(self, when: RunAt) -> SendOptions:
        return replace(self, when=when)

    def with_pace(self, pace: Debounce | Throttle) -> SendOptions:
        """Return debounced or throttled options. Raises `InvalidInputError` if they have a key already."""
        if self.dedup is not None:
            raise _two_keys(pace)
        within(f"{type(pace).__name__.lower()} key", pace.key, MAX_KEY)
        return replace(self, pace=pace, dedup=Dedup(pace.key, replace=isinstance(pace, Debounce) or pace.replace))

    def envelope_fields(self) -> dict[str, object]:
        """Return the options stored in the envelope (protocol §13), except `expires_ms`, which is set on sending."""
        out: dict[str, object] = {}
        if self.max_attempts is not None:
            out["max_attempts"] = self.max_attempts
        if self.timeout_ms is not None:
            out["timeout_ms"] = self.timeout_ms
        if self.result_ttl_ms is not None:
            out["result_ttl_ms"] = self.result_ttl_ms
        if self.meta is not None:
            out["meta"] = self.meta
        if self.dedup is not None and self.dedup.replace:
            # This payload may replace that of a job with another due time, which that job may keep.
            out["at_ms"] = False
        elif self.when.at_ms is not None:
            out["at_ms"] = self.when.at_ms
        elif self.when.delay_ms is not None:
            out["delay_ms"] = self.when.delay_ms
        if self.on_dead is not None:
            out["on_dead"] = self.on_dead
        return out

    def with_expiry(self, encoded: bytes, now_ms: int) -> bytes:
        """Add to an envelope the latest start of a job sent at `now_ms`, if it has `expires`."""
        if self.expires_ms is None:
            return encoded
        at_ms = min(self.when.expected_ms(now_ms) + self.expires_ms, MAX_MS)
        return b"%b%b%d}" % (encoded[:-1], _EXPIRES, at_ms)

    def with_new_expiry(self, payload: bytes, now_ms: int) -> bytes:
        """Count the expiry of a payload from `with_expiry` again, from `now_ms`."""
        return self.with_expiry(payload.rpartition(_EXPIRES)[0] + b"}", now_ms)

    @property
    def is_bulk(self) -> bool:
        """Whether the job can go in a bulk call: it has no time, lane or dedup key."""
        return self is NO_OPTIONS or (self.lane is None and self.dedup is None and self.when == RunAt())

    def admit(self, queue: str, job_id: str, payload: bytes) -> Call[Admission] | Call[Admitted]:
        """Return the call that enqueues the job, using the simplest verb that supports these options."""
        when = self.when
        if self.lane is None and self.dedup is None:
            if when.at_ms is not None:
                return jobs.enqueue_at(queue, job_id, payload, at_ms=when.at_ms)
            if when.delay_ms is not None:
                return jobs.enqueue_in(queue, job_id, payload, delay_ms=when.delay_ms)
            return jobs.enqueue(queue, job_id, payload)
        if self.dedup is not None:
            for sent in tuple(KEYED_SENDS.values()):
                sent[job_id] = self
        call = admit(
            queue,
            job_id,
            payload,
            at_ms=when.at_ms,
            delay_ms=when.delay_ms,
            group=None if self.lane is None else _group(self.lane),
            lane_text=self.lane or "",
            dedup=None if self.dedup is None else self.pace or self.dedup.verb(),
        )
        return call if self.pace is None else warning_of_sharer(call, payload, self.pace)


_group: Final = lru_cache(maxsize=4_096)(lane_id)

NO_OPTIONS: Final = SendOptions()

KEYED_SENDS: Final[dict[object, dict[str, SendOptions]]] = {}
"""For each running test, the sends with a key, by job id: the server does not keep all that an assertion compares."""


def _two_keys(pace: Debounce | Throttle) -> InvalidInputError:
    method = type(pace).__name__.lower()
    return InvalidInputError(f"{method}({pace.key!r}) and dedup= each give a key, and a send has one: leave dedup= out")


def _dedup(value: str | Dedup) -> Dedup:
    if not isinstance(value, Dedup | str):
        raise InvalidInputError(f"dedup must be a key or a Dedup, not {type(value).__name__}: {value!r}")
    within("deduplication key", value if isinstance(value, str) else value.key, MAX_KEY)
    return Dedup(value) if isinstance(value, str) else value


def _meta(value: Mapping[str, object]) -> msgspec.Raw:
    """Encode `meta` right away, so that later changes by the caller are not sent."""
    if not isinstance(value, Mapping):
        raise InvalidInputError(f"meta must be a mapping, not {type(value).__name__}: {value!r}")
    plain = dict(value)
    if why := why_not_json(plain):
        raise InvalidInputError(f"meta cannot be serialised: {why}")
    try:
        return msgspec.Raw(encode_value(plain))
    except Exception as error:
        raise InvalidInputError(f"meta cannot be serialised: {full_reason(error)}") from error
