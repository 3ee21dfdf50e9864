"""The names of a queue's keys, and validation of queue names (protocol §2)."""

from __future__ import annotations

from functools import lru_cache

from echomq.protocol.errors import QueueNameError
from echomq.protocol.limits import MAX_NAME, within

VERSION = "{emq}:version"
NODE_PREFIX = "{emq}:node:"


def check_queue(name: str) -> str:
    """Return `name`, or raise `QueueNameError` if it is empty, unprintable, or has braces, NUL or whitespace."""
    if not isinstance(name, str):
        raise QueueNameError(f"queue name must be str, not {type(name).__name__}: {name!r:.200}")
    if not name:
        raise QueueNameError("queue name is empty: use one or more printable characters")
    if name.isprintable() and "{" not in name and "}" not in name and " " not in name:
        return name
    char = next(each for each in name if each in "{} " or not each.isprintable())
    raise QueueNameError(
        f"queue name {name!r:.200} holds {char!r}: printable characters only, without braces, NUL or whitespace"
    )


class Keys:
    """The keys of one queue. All of them share the queue's cluster slot."""

    __slots__ = (
        "active",
        "base",
        "cron",
        "dead",
        "events",
        "gactive",
        "glimit",
        "gweight",
        "job_prefix",
        "lanes",
        "limiter",
        "meta",
        "metrics_completed",
        "metrics_failed",
        "outbox",
        "owed",
        "paused",
        "pending",
        "plans",
        "queue",
        "rejected",
        "repeat",
        "results",
        "ring",
        "schedule",
        "wake",
        "workers",
        "workers_info",
    )

    def __init__(self, queue: str) -> None:
        self.queue = check_queue(queue)
        base = self.base = f"emq:{{{queue}}}:"
        self.job_prefix = base + "job:"
        self.pending = base + "pending"
        self.active = base + "active"
        self.schedule = base + "schedule"
        self.dead = base + "dead"
        self.ring = base + "ring"
        self.paused = base + "paused"
        self.glimit = base + "glimit"
        self.gactive = base + "gactive"
        self.gweight = base + "gweight"
        self.lanes = base + "lanes"
        self.wake = base + "wake"
        self.meta = base + "meta"
        self.metrics_completed = base + "metrics:completed"
        self.metrics_failed = base + "metrics:failed"
        self.repeat = base + "repeat"
        self.cron = base + "cron"
        self.plans = base + "plans"
        self.events = base + "events"
        self.results = base + "results"
        self.limiter = base + "limiter"
        self.outbox = base + "flow:outbox"
        self.owed = base + "owed"
        self.rejected = base + "flow:rejected"
        self.workers = base + "workers"
        self.workers_info = base + "workers:info"

    def job(self, job_id: str) -> str:
        """The key of a job's row."""
        return self.job_prefix + job_id

    def lane(self, group: str) -> str:
        """The key of a lane's pending jobs."""
        return f"{self.base}g:{group}:pending"

    def repeat_record(self, name: str) -> str:
        """The key of a schedule's record in `repeat`."""
        return f"{self.repeat}:{name}"


_keys = lru_cache(maxsize=1024)(Keys)


def keys(queue: str) -> Keys:
    """Return the cached keys of `queue`, validating its name the first time."""
    # An unhashable name would fail in the cache before validation could explain the problem.
    return _keys(queue) if isinstance(queue, str) else Keys(queue)


@lru_cache(maxsize=1024)
def _keys_for_adding(queue: str) -> Keys:
    return _keys(within("queue name", queue, MAX_NAME, QueueNameError))


def keys_for_adding(queue: str) -> Keys:
    """Like `keys`, for a verb that adds jobs or schedules: it also refuses a name that is too long."""
    return _keys_for_adding(queue) if isinstance(queue, str) else Keys(queue)
