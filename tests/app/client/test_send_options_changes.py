"""No change is lost: `replace`, `debounce`, `throttle`, and the keys of jobs that can never run."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from echomq import Dedup, EchoMQ, State, admin, chain, jobs
from echomq.errors import InvalidInputError, StaleTokenError
from echomq.runtime import Claimed
from support.servers import Server, wait_until

MINUTE = timedelta(minutes=1)


class Scene:
    """An app with a movable clock. The test plays the worker."""

    def __init__(self, mq: EchoMQ, lane: str | None) -> None:
        self.mq = mq
        self.index = mq.job(name="index", lane=lane)(lambda version: version)
        self.newest = self.index.options(dedup=Dedup("k", replace=True))
        self.queue = self.index.queue

    def claim(self, **options: Any) -> Any:
        self.mq.run(jobs.promote(self.queue))
        return self.mq.run(jobs.claim(self.queue, **options))

    def complete(self, job: Claimed) -> None:
        self.mq.run(jobs.complete_many(self.queue, [(job.id, job.token)]))

    def fail(self, job: Claimed, max_attempts: int = 9) -> None:
        self.mq.run(jobs.retry(self.queue, job.id, job.token, delay_ms=10**8, max_attempts=max_attempts, error="e"))

    def runs(self, minutes: int = 0) -> list[int]:
        """Complete all that is due after so many minutes, and return the versions."""
        if minutes:
            self.mq.clock.advance(minutes=minutes)
        seen: list[int] = []
        while isinstance(job := self.claim(), Claimed):
            seen += json.loads(job.payload)["args"]
            self.complete(job)
        return seen


@pytest.fixture(params=[None, "lane"])
def s(server: Server, request: pytest.FixtureRequest) -> Iterator[Scene]:
    with EchoMQ() as mq, mq.testing(server.url):
        yield Scene(mq, request.param)


def test_replace_keeps_the_newest_arguments_and_the_earliest_due_time(s: Scene) -> None:
    sent = [s.newest.after(minutes=minutes).enqueue(minutes) for minutes in (30, 10, 20)]
    assert len({job.id for job in sent}) == 1
    assert (s.runs(9), s.runs(1)) == ([], [20])


@pytest.mark.parametrize("end", ["complete", "die", "remove"])
def test_replacing_sends_during_a_run_create_one_follower_that_runs_after_any_outcome(s: Scene, end: str) -> None:
    s.newest.enqueue(1)
    running = s.claim()
    second, third = s.newest.enqueue(2), s.newest.enqueue(3)
    assert (second.duplicate, third.duplicate, third.id) == (False, True, second.id)
    assert s.runs(60) == []
    if end == "complete":
        s.complete(running)
    elif end == "die":
        s.fail(running, max_attempts=1)
    else:
        s.mq.run(admin.remove_job(s.queue, running.id))
    assert s.runs() == [3]


def test_a_follower_runs_even_if_another_client_does_not_release_it(s: Scene, server: Server) -> None:
    s.newest.enqueue(1)
    running = s.claim()
    s.newest.enqueue(2)
    with server.client() as raw:
        assert raw.execute("HDEL", f"emq:{{{s.queue}}}:job:{running.id}", "follower") == 1
    s.complete(running)
    assert s.runs(1) == [2]


def test_retry_takes_the_replaced_arguments_and_skips_its_backoff(s: Scene) -> None:
    s.newest.enqueue(1)
    running = s.claim()
    s.newest.enqueue(2)
    s.fail(running)
    again = s.claim()
    assert (again.id, json.loads(again.payload)["args"], again.failures) == (running.id, [2], 0)
    s.fail(again)
    assert s.runs(1) == []
    s.newest.enqueue(3)
    assert s.runs() == [3, 3]


def test_replace_after_a_cancelled_follower_still_waits_for_the_running_job(s: Scene) -> None:
    s.newest.enqueue(1)
    running = s.claim()
    s.newest.enqueue(2).cancel()
    s.newest.enqueue(3)
    assert s.runs() == []
    s.complete(running)
    assert s.runs() == [3]


def test_worker_with_an_expired_lease_cannot_complete_a_replaced_job(s: Scene) -> None:
    job = s.newest.enqueue(1)
    late = s.claim(lease_ms=1)
    wait_until(
        lambda: (s.mq.run(jobs.sweep(s.queue, max_stalled=9)), job.state())[1] is State.PENDING, what="it lapses"
    )
    s.newest.enqueue(2)
    with pytest.raises(StaleTokenError):
        s.mq.run(jobs.complete(s.queue, late.id, late.token))
    assert s.runs() == [2]


def test_expired_or_cancelled_job_releases_its_dedup_key(s: Scene) -> None:
    keyed = s.index.options(dedup="k", expires=MINUTE)
    retried = keyed.enqueue(1)
    assert keyed.enqueue(1).id == retried.id
    s.fail(s.claim())  # its retry comes too late
    cancelled = keyed.enqueue(2)
    assert s.claim().id == cancelled.id
    cancelled.cancel()
    assert not keyed.enqueue(3).duplicate
    other = keyed.options(dedup="other")
    other.at(datetime.now(UTC) - 2 * MINUTE).enqueue(4)
    assert [other.enqueue(5).duplicate for _ in range(2)] == [False, True]


@pytest.mark.parametrize(("max_wait", "expected"), [(None, []), (180, [2, 5])])
def test_debounce_postpones_the_job_up_to_max_wait(s: Scene, max_wait: int | None, expected: list[int]) -> None:
    seen: list[int] = []
    for version in range(7):
        s.index.debounce("k", minutes=2, max_wait=max_wait).enqueue(version)
        seen += s.runs(1)
    assert (seen, s.runs(1)) == (expected, [6])


def test_debounce_postpones_a_pending_job_and_a_follower(s: Scene) -> None:
    debounced = s.index.debounce("k", 2 * MINUTE)
    s.newest.enqueue(1)
    debounced.enqueue(2)
    assert s.runs(1) == []
    s.mq.clock.advance(MINUTE)
    running = s.claim()
    for version in (3, 4):
        debounced.enqueue(version)
        assert s.runs(1) == []
    s.complete(running)
    assert (s.runs(), s.runs(1)) == ([], [4])


def test_throttle_drops_sends_for_the_whole_window_after_its_job_completes(s: Scene) -> None:
    throttled = s.index.throttle("k", hours=1)
    first = throttled.enqueue(1)
    assert throttled.enqueue(2).duplicate
    assert s.runs(59) == [1]
    assert throttled.enqueue(3).id == s.index.options(dedup="k").enqueue(3).id == first.id
    assert s.runs(1) == []
    throttled.enqueue(4)
    assert s.runs() == [4]


def test_a_throttle_with_replace_runs_once_more_at_the_end_of_each_window(s: Scene) -> None:
    throttled = s.index.throttle("k", minutes=10, replace=True).options(expires=MINUTE)
    throttled.enqueue(1)
    assert s.runs() == [1]
    for _ in range(2):
        assert [throttled.enqueue(version).duplicate for version in (2, 3, 4)] == [False, True, True]
        assert (s.runs(9), s.runs(1)) == ([], [4])


def test_a_throttled_follower_waits_for_a_run_that_outlasts_the_window(s: Scene) -> None:
    throttled = s.index.throttle("k", minutes=10, replace=True)
    throttled.enqueue(1)
    running = s.claim()
    for version in (2, 3, 4):
        throttled.enqueue(version)
        assert s.runs(9) == []
    s.complete(running)
    assert s.runs() == [4]
    throttled.enqueue(5)
    assert (s.runs(9), s.runs(1)) == ([], [5])


@pytest.mark.parametrize("old", ["waits for a retry", "is pending", "runs and fails", "was retried by hand"])
def test_a_throttle_runs_the_newest_arguments_last_when_its_job_outlives_the_window(s: Scene, old: str) -> None:
    throttled = s.index.throttle("k", minutes=10, replace=True)
    first = throttled.enqueue(1)
    running = None if old == "is pending" else s.claim()
    if old == "waits for a retry":
        s.fail(running)
    elif old == "was retried by hand":
        s.fail(running, max_attempts=1)
        assert first.retry()
    s.mq.clock.advance(minutes=11)
    throttled.enqueue(2)
    if old == "runs and fails":
        assert s.runs() == []
        s.fail(running)
    assert set(s.runs(1)) == {2}
    throttled.enqueue(3)
    assert (s.runs(), s.runs(3_000)) == ([], [3]), "the second send began a window"
    assert s.mq.connection().execute("KEYS", f"emq:{{{s.queue}}}:last:*") == []


def test_eager_mode_skips_the_waits_and_keeps_the_throttle() -> None:
    mq = EchoMQ()
    index = mq.job(name="index")(lambda version: version)
    with mq.eager():
        sends = index.debounce("a", 60), index.throttle("b", 60), index.throttle("c", 60, replace=True)
        assert [[send.enqueue(version).get() for version in (1, 2)] for send in sends] == [[1, 2], [1, 1], [1, 2]]


@pytest.mark.parametrize(
    ("write", "why"),
    [
        (lambda job: job.debounce("k"), "needs a duration"),
        (lambda job: job.throttle(5), "key as its first argument"),
        (lambda job: job.throttle("", 5), "key"),
        (lambda job: job.throttle("k", 0), "positive duration"),
        (lambda job: job.throttle("k", float("nan")), "finite duration"),
        (lambda job: job.throttle("k", "5m"), "number of seconds"),
        (lambda job: job.throttle("k", 5, seconds=5), "not both"),
        (lambda job: job.debounce("k", 5, max_wait=1), "increase max_wait"),
        (lambda job: job.debounce("k", 5).after(seconds=1), "already has a run time"),
        (lambda job: job.after(seconds=1).throttle("k", 5), "already has a run time"),
        (lambda job: job.throttle("k", 5).every(hours=1, name="n"), "already has a run time"),
        (lambda job: job.debounce("k", 5).options(dedup="l"), "remove dedup="),
        (lambda job: job.options(dedup="l").throttle("k", 5), "remove dedup="),
        (lambda job: chain(job.throttle("k", 5).s(), job.s()), "debounce or throttle"),
    ],
)
def test_invalid_debounce_or_throttle_usage_is_rejected(write: Callable[[Any], object], why: str) -> None:
    with pytest.raises(InvalidInputError, match=why):
        write(EchoMQ().job(name="work")(lambda: None))


def test_replace_with_identical_arguments_skips_the_retry_backoff(s: Scene) -> None:
    s.newest.enqueue(7)
    running = s.claim()
    s.newest.enqueue(7)
    s.fail(running)
    again = s.claim()
    assert isinstance(again, Claimed)
    s.fail(again)
    assert s.runs(1) == []
    s.newest.enqueue(7)
    assert s.runs() == [7, 7]
