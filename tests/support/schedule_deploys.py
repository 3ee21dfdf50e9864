"""Versions of one app on one server, whose workers a test starts, steps through and stops."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from typing import Any

from echomq import EchoMQ, Every
from echomq.identity.minter import mint
from echomq.protocol import stored_schedules
from echomq.protocol.schedule_store import ScheduleStore
from echomq.protocol.verbs import workers
from echomq.runtime.heartbeat import Heartbeat
from echomq.timetables.fire_call import fire_call
from echomq.worker.declared_schedules.schedule_sync import Finding, ScheduleSync
from support.schedule_syncs import SOURCES, sync, sync_of
from support.servers import Server, wait_until

HOURLY = Every(hours=1, name="n")
QUEUES = ("a", "b", "c", "staging:a")


def report(whom: str = "all") -> None: ...


class Deployment:
    def __init__(self, server: Server, stack: ExitStack) -> None:
        self.url, self._stack = server.url, stack
        self.raw = stack.enter_context(server.client())

    def version(
        self,
        queue: str | None,
        schedule: Any = HOURLY,
        job: str = "report",
        *aliases: str,
        source: str = "",
        **options: Any,
    ) -> EchoMQ:
        """Versions count as having different source files, unless they are given the same `source`."""
        mq = self._stack.enter_context(EchoMQ(self.url, **options))
        SOURCES[mq] = source or mint()
        mq.job(name=job, aliases=aliases, queue=queue, schedule=schedule)(report)
        return mq

    def stored(self, most: str = "+inf") -> dict[str, bytes | None]:
        """The run count of each schedule, by `queue/name`."""
        return {
            f"{queue}/{name.decode()}": self.raw.execute("HGET", f"emq:{{{queue}}}:{kind}:{name.decode()}", "runs")
            for queue in QUEUES
            for kind in ("cron", "plans")
            for name in self.raw.execute("ZRANGEBYSCORE", f"emq:{{{queue}}}:{kind}", "-inf", most)
        }

    def firing(self) -> dict[str, bytes | None]:
        return self.stored("(inf")

    def empty(self) -> None:
        for key in self.raw.execute("KEYS", "emq:{*"):
            self.raw.execute("DEL", key)

    def begin_with(self, mq: EchoMQ) -> None:
        """Empty the server, and leave the app's schedule on it, with seven runs."""
        self.empty()
        start(mq)
        (record,) = self.raw.execute("KEYS", "emq:{*}:[cp][rl]*:*")
        self.raw.execute("HSET", record, "runs", 7)

    def age_wait(self, queue: str, name: str, *, minutes: int, kept_up: bool = True) -> None:
        """Move the start of a schedule's wait `minutes` into the past."""
        key = f"emq:{{{queue}}}:cron:{name}"
        since, seen = json.loads(self.raw.execute("HGET", key, "waiting"))
        ms = minutes * 60_000
        self.raw.execute("HSET", key, "waiting", json.dumps([since - ms, seen if kept_up else seen - ms]))


def steps(mq: EchoMQ, *, prune: bool = False) -> Iterator[bool]:
    """Sync as a worker of another host that has no heartbeat, one call at a time."""
    plan, answer = sync(mq, mq.queues, search=QUEUES, prune=prune), None
    with suppress(StopIteration):
        while True:
            answer = mq.run(plan.send(answer))
            yield True


def start(mq: EchoMQ, *, prune: bool = False) -> None:
    list(steps(mq, prune=prune))


class Live:
    """A started worker on another host. `info` overrides fields of its heartbeat."""

    def __init__(self, mq: EchoMQ, *, prune: bool = False, queues: Sequence[str] = (), **info: Any) -> None:
        self.mq, self.sync, self._info = mq, sync_of(mq, queues or mq.queues, prune=prune), info
        self.who = self.sync.identity()
        self.beat()
        self._search()

    def beat(self) -> None:
        for queue in self.sync.queues:
            info = json.loads(str(Heartbeat(queue, self.who, tuple, lambda: 1).beat().args[1], "utf-8"))  # type: ignore[arg-type]
            self.mq.run(workers.beat(queue, self.who.name, json.dumps(info | {"host": "far"} | self._info)))

    def _search(self) -> None:
        self.mq.run(self.sync.search(QUEUES))
        if self.sync.created:
            self.mq.run(self.sync.search(QUEUES))

    def check(self) -> None:
        """Do what a running worker does every few seconds."""
        for place in self.sync.served:
            self.mq.run(self.sync.check(place))
        if Finding.LOST in self.sync.findings.values():
            self._search()
        self.mq.run(self.sync.clear_up(20))

    def stop(self) -> None:
        for queue in self.sync.queues:
            self.mq.run(workers.unregister(queue, self.who.name))


def fire(mq: EchoMQ) -> int:
    """Fire the app's schedule as soon as it is due, and return how many jobs that made."""
    (place,) = ScheduleSync(mq, mq.queues).served

    def due() -> Any:
        stored = mq.run(stored_schedules.read(place))
        return stored and stored.record.next_ms and stored.record.next_ms <= stored.now_ms and stored

    wait_until(due)
    stored = due()
    call = fire_call(ScheduleStore(place.queue), stored.record, stored.record.definition, stored.now_ms, mint)
    return len(mq.run(call).ids)
