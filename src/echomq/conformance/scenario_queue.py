"""The queue that a scenario works on, with helpers to run verbs, set up jobs and check the outcome."""

from __future__ import annotations

import time
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import contextmanager
from threading import Barrier, Thread
from typing import Any, TypeVar, Unpack

from echomq.conformance.errors import ContractBrokenError, NotSupportedError
from echomq.conformance.permissions import skip_if_denied
from echomq.conformance.queue_reader import QueueReader
from echomq.conformance.server_under_test import ServerUnderTest
from echomq.protocol.call import Call, Plan
from echomq.protocol.errors import EchoMQError, ServerError
from echomq.protocol.replies import Claimed, Sweep
from echomq.protocol.verbs import jobs, lanes
from echomq.wire import Connector
from echomq.wire.calls import run_plan_blocking
from echomq.wire.connector_options import ConnectorOptionsDict

T = TypeVar("T")

PAST = 1_000
"""A score far in the past, used to expire a lease or make a job due."""

FAR_MS = 3_600_000
"""A delay longer than any scenario runs."""

WAIT_S = 5.0
"""How long a scenario waits for an expected event before it fails."""

PLAN_S = 20.0
"""The time limit for a plan of several calls. It is long because an audit scans every key on the server."""


def _short_repr(value: object) -> str:
    text = repr(value)
    return text if len(text) <= 300 else f"{text[:300]}... ({len(text):,} characters)"


class ScenarioQueue(QueueReader):
    """A scenario's own queue, plus any extra queues and connections that it opens."""

    def __init__(self, target: ServerUnderTest, queue: str) -> None:
        super().__init__(target, queue)
        self._neighbours: list[ScenarioQueue] = []
        self._connectors: list[Connector] = []

    # Methods that run calls and plans on the server

    def run(self, work: Call[T] | Plan[T]) -> T:
        """Run a call or plan and return its result. Raise if it is refused, or if a plan exceeds `PLAN_S`."""
        if isinstance(work, Call):
            return self._run_call(work)
        end = time.monotonic() + PLAN_S

        def run_before_deadline(call: Call[Any]) -> Any:
            if time.monotonic() > end:
                raise ContractBrokenError(f"{call.verb} was still making calls after {PLAN_S:g} s")
            return self._run_call(call)

        return run_plan_blocking(work, run_before_deadline)

    def next_call(self, plan: Plan[Any], answer: object = None) -> Call[Any]:
        """Advance a plan that makes one call at a time, and return that call without running it."""
        call = plan.send(answer)
        if not isinstance(call, Call):
            raise TypeError("the plan makes several calls at once, but a single call was expected")
        return call

    def outcome(self, work: Call[T] | Plan[T]) -> T | ServerError:
        """Like `run`, but return a refusal instead of raising it."""
        try:
            return self.run(work)
        except ServerError as error:
            return error

    def race(self, connectors: Sequence[Connector], calls: Sequence[Call[Any]]) -> list[str]:
        """Run the calls at the same moment, one per connector. Return each one's `verdict` or error message, sorted."""
        start, verdicts = Barrier(len(calls)), list[str]()

        def run(connector: Connector, call: Call[Any]) -> None:
            start.wait(WAIT_S)
            try:
                verdicts.append(connector.run(call).verdict.value)
            except EchoMQError as error:
                verdicts.append(str(error))

        racers = [Thread(target=run, args=args) for args in zip(connectors, calls, strict=True)]
        for racer in racers:
            racer.start()
        for racer in racers:
            racer.join()
        return sorted(verdicts)

    def _run_call(self, call: Call[T]) -> T:
        with skip_if_denied():
            return self.target.conn.run(call)

    def mint(self) -> str:
        """Return a new job id and track it."""
        return self.mint_many(1)[0]

    def mint_many(self, n: int) -> list[str]:
        """Generate `n` job ids, track them, and return them in ascending order."""
        ids = self.target.minter.mint_many(n)
        self.ids.update(dict.fromkeys(ids))
        return ids

    def lane(self, text: str) -> str:
        """Return the lane id for a lane name, and track the lane."""
        group = lanes.lane_id(text)
        self.groups[group] = None
        return group

    def neighbour(self) -> ScenarioQueue:
        """Return another queue, which is checked and cleared along with this one."""
        scene = ScenarioQueue(self.target, f"{self.queue}-{len(self._neighbours) + 2}")
        self._neighbours.append(scene)
        return scene

    def connector(self, **options: Unpack[ConnectorOptionsDict]) -> Connector:
        """Open another connection to the server. `clear` closes it."""
        connector = self.target.open(**options)
        self._connectors.append(connector)
        return connector

    # Methods that create jobs and put them in a given state

    def job(self, payload: bytes | str = b"p", *, group: str = "") -> str:
        """Enqueue a pending job, optionally in a lane, and return its id."""
        (job_id,) = self.jobs(1, payload, group=group)
        return job_id

    def jobs(self, n: int, payload: bytes | str = b"p", *, group: str = "") -> list[str]:
        """Enqueue `n` pending jobs and return their ids in ascending order."""
        ids = self.mint_many(n)
        if group:
            self.groups[group] = None
            for job_id in ids:
                self.run(lanes.enqueue(self.queue, job_id, payload, group))
        else:
            self.run(jobs.enqueue_many(self.queue, [(job_id, payload) for job_id in ids]))
        return ids

    def scheduled_job(self, *, delay_ms: int = FAR_MS) -> str:
        job_id = self.mint()
        self.run(jobs.enqueue_in(self.queue, job_id, b"p", delay_ms=delay_ms))
        return job_id

    def claim(self) -> Claimed:
        """Claim the next job. Fail if there is none."""
        claimed = self.run(jobs.claim(self.queue))
        if claimed is None:
            raise ContractBrokenError("a claim returned nothing although a job was waiting")
        return claimed

    def active_job(self, payload: bytes | str = b"p", *, group: str = "") -> Claimed:
        """Enqueue a job and claim it."""
        job_id = self.job(payload, group=group)
        claimed = self.claim()
        self.expect("the claimed job", claimed.id, job_id)
        return claimed

    def expire_leases(self, *job_ids: str) -> None:
        """Make these jobs' leases expire, in this order."""
        self._rescore(self.keys.active, job_ids)

    def make_due(self, *job_ids: str) -> None:
        """Make these scheduled jobs due, in this order."""
        self._rescore(self.keys.schedule, job_ids)

    def stall(self, *job_ids: str, max_stalled: int = 9) -> Sweep:
        """Make these jobs' leases expire, then run the sweep that recovers stalled jobs."""
        self.expire_leases(*job_ids)
        return self.run(jobs.sweep(self.queue, max_stalled=max_stalled))

    def _rescore(self, key: str, job_ids: Iterable[str]) -> None:
        for i, job_id in enumerate(job_ids):
            if self.raw("ZADD", key, "XX", "CH", PAST + i, job_id) != 1:
                raise ContractBrokenError(f"{job_id} is missing from {key}")

    def clear_wakes(self) -> None:
        self.raw("DEL", self.keys.wake)

    # Checks, which fail by raising ContractBrokenError

    def expect(self, what: str, seen: T, wanted: T) -> None:
        if seen != wanted:
            raise ContractBrokenError(f"{what}: expected {_short_repr(wanted)}, got {_short_repr(seen)}")

    def expect_between(self, what: str, seen: int | None, least: int, most: int) -> None:
        """Check that `least <= seen <= most`."""
        if seen is None or not least <= seen <= most:
            raise ContractBrokenError(f"{what}: expected {least} to {most}, got {seen}")

    def expect_refused(self, work: Call[Any] | Plan[Any], wanted: str) -> None:
        """Check that the server refuses the call or plan with this message and writes nothing to this queue."""
        verb = work.verb if isinstance(work, Call) else "a plan"
        with self.expect_unchanged(f"a refused call of {verb}"):
            outcome = self.outcome(work)
            if not isinstance(outcome, ServerError):
                raise ContractBrokenError(f"{verb} returned {_short_repr(outcome)} instead of the error {wanted!r}")
            self.expect(f"the error from {verb}", outcome.reply, wanted)

    @contextmanager
    def expect_unchanged(self, what: str) -> Generator[None]:
        """Check that the block changes no key of the queue."""
        before = self.dump()
        yield
        after = self.dump()
        if changed := sorted(key for key in {*before, *after} if before.get(key) != after.get(key)):
            raise ContractBrokenError(f"{what} must not write anything, but changed {', '.join(changed)}")

    def expect_state(self, job_id: str, state: str, place: str) -> None:
        """Check that the job has this state and is only in the set `place`, or in no set if `place` is empty."""
        self.expect(f"the state of {job_id}", self.field(job_id, "state"), state.encode())
        self.expect(f"the sets that contain {job_id}", self.places(job_id), [place] if place else [])

    def until(self, what: str, condition: Callable[[], object]) -> None:
        """Wait up to `WAIT_S` for `condition()` to be true."""
        end = time.monotonic() + WAIT_S
        while not condition():
            if time.monotonic() > end:
                raise ContractBrokenError(f"timed out after {WAIT_S:g} s waiting for {what}")
            time.sleep(0.002)  # poll the condition

    def require_command(self, command: str, what: str) -> None:
        """Skip the scenario unless the server has this command."""
        if not self.target.has_command(command):
            raise NotSupportedError(f"this server does not support {what} ({command})")

    # Methods that delete the scenario's keys afterwards

    def with_neighbours(self) -> list[ScenarioQueue]:
        return [self, *self._neighbours]

    def clear(self) -> None:
        """Close the extra connections and delete all tracked keys of this queue and its neighbours.

        If a deletion is refused, the error is raised after the other keys are deleted.
        """
        for connector in self._connectors:
            connector.close()
        self.target.delete([key for scene in self.with_neighbours() for key in scene.possible_keys()])
