"""The types of the fixtures `run_cli` and `shop`, which are in `tests/cli/conftest.py`."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from echomq.identity.minter import mint
from echomq.protocol.keys import Keys, keys
from echomq.protocol.verbs import admission, jobs, lanes
from echomq.protocol.views.queue_view import minted_ms
from echomq.wire import Connector
from support.servers import wait_until


@dataclass(frozen=True, slots=True)
class CliResult:
    """The exit code and output of a command."""

    code: int
    out: str
    err: str

    @property
    def json(self) -> Any:
        """The one document on stdout."""
        assert self.code in (0, 1, 3, 4), self.err
        return json.loads(self.out)

    @property
    def lines(self) -> list[str]:
        """The lines on stdout."""
        return self.out.splitlines()


RunCli = Callable[..., CliResult]


class QueueFixture:
    """A test queue: filled through the protocol's verbs, inspected with raw server commands."""

    def __init__(self, conn: Connector, raw: Any, queue: str) -> None:
        self.conn = conn
        self.raw = raw
        self.queue = queue
        self.keys: Keys = keys(queue)
        self.run = conn.run

    def put(self, name: str = "send", *args: object, **kwargs: object) -> str:
        """Enqueue a job with no lane."""
        job_id = mint()
        self.run(jobs.enqueue(self.queue, job_id, envelope(name, *args, **kwargs)))
        return job_id

    def later(self, delay_ms: int = 100_000, name: str = "later") -> str:
        """Enqueue a scheduled job."""
        job_id = mint()
        self.run(jobs.enqueue_in(self.queue, job_id, envelope(name), delay_ms=delay_ms))
        return job_id

    def overdue(self, name: str = "overdue") -> str:
        """Enqueue a scheduled job that is already due."""
        job_id = mint()
        self.run(jobs.enqueue_at(self.queue, job_id, envelope(name), at_ms=0))
        self.wait_until_aged(job_id)
        return job_id

    def wait_until_aged(self, job_id: str) -> None:
        """Wait until a job is a millisecond old: before that it cannot be late."""
        wait_until(lambda: self.raw.now_ms() > minted_ms(job_id))

    def lane(self, text: str, name: str = "tenant") -> str:
        """A job in a lane."""
        job_id = mint()
        call = admission.admit(self.queue, job_id, envelope(name), group=lanes.lane_id(text), lane_text=text)
        self.run(call)
        return job_id

    def hold(self, name: str = "held") -> tuple[str, str]:
        """Enqueue and claim a job. Return its id and token."""
        self.put(name)
        job = self.run(jobs.claim(self.queue, lease_ms=100_000))
        assert job is not None
        return job.id, job.token

    def dead(self, name: str = "boom", error: str = "TimeoutError: no answer") -> str:
        """A dead job; the queue must hold nothing else that could be claimed."""
        job_id, token = self.hold(name)
        self.run(jobs.retry(self.queue, job_id, token, delay_ms=0, max_attempts=1, error=error))
        return job_id

    def row(self, job_id: str) -> dict[str, str]:
        """The row of a job."""
        flat = [each.decode() for each in self.raw.execute("HGETALL", self.keys.job(job_id))]
        return dict(zip(flat[::2], flat[1::2], strict=True))

    def members(self, key: str) -> list[str]:
        """The members of a sorted set."""
        return [each.decode() for each in self.raw.execute("ZRANGE", key, 0, -1)]

    def meta(self) -> dict[str, str]:
        """The queue's settings."""
        flat = [each.decode() for each in self.raw.execute("HGETALL", self.keys.meta)]
        return dict(zip(flat[::2], flat[1::2], strict=True))

    def calls(self) -> dict[str, int]:
        """How often each command has run since `forget_calls`."""
        return self.raw.calls()

    def forget_calls(self) -> None:
        """Reset the server's command counts."""
        self.raw.execute("CONFIG", "RESETSTAT")


def envelope(name: str, *args: object, **kwargs: object) -> str:
    """The payload of an app job."""
    return json.dumps({"v": 1, "job": name, "args": args, "kwargs": kwargs})
