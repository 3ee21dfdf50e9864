"""States, progress and errors as a handle tells them, and spans given as numbers."""

from __future__ import annotations

import json
import math
from datetime import timedelta
from pprint import pformat

import pytest

from echomq import EchoMQ, Exponential, Fixed, JobFailed, Retry, Snooze, State, current_job, jobs, metrics
from echomq.protocol.backoff import delay_ms
from support.apps import burst


def test_zero_negative_and_infinite_durations_are_accepted(mq: EchoMQ) -> None:
    todo = [Snooze(0), Retry(seconds=-3)]

    @mq.job(retry_on=OSError, timeout=0.001, result_ttl=None, max_attempts=None)
    def work() -> int:
        if todo:
            raise todo.pop()
        return 5

    job = work.options(timeout=math.inf, expires=math.inf, result_ttl=math.inf).after(-1).s().enqueue()
    assert json.dumps(job.state()) == '"pending"'
    burst(mq, grace=math.inf, lease=30)
    assert (job.get(-1), job.get(math.inf), job.state(), job.cancel()) == (5, 5, "completed", "gone")
    assert mq.run(metrics.state(job.queue, job.id)) is State.ABSENT


@pytest.mark.parametrize("value", [3, 0.5, "42"])
def test_handle_from_an_id_reports_the_job_name_and_progress(mq: EchoMQ, value: float | str) -> None:
    @mq.job(name="work", max_attempts=1)
    def work() -> None:
        current_job().progress(1)
        current_job().progress(value)
        raise OSError

    job = mq.handle(work.enqueue().id)
    burst(mq)
    with pytest.raises(JobFailed) as caught:
        job.get(5)
    assert (caught.value.name, repr(job.progress())) == ("work", repr(value))


def test_a_job_that_expired_between_attempts_keeps_its_error(mq: EchoMQ, monkeypatch: pytest.MonkeyPatch) -> None:
    @mq.job(expires=600, backoff=[3_600])
    def work() -> None:
        raise OSError("no route")

    job = work.enqueue()
    burst(mq)
    monkeypatch.setattr("echomq.runtime.consumer.consumer.Consumer.server_ms", lambda _: job.minted_ms + 3_600_000)
    mq.run(jobs.reschedule(job.queue, job.id, delay_ms=0))
    burst(mq)
    with pytest.raises(JobFailed, match=r"expired: .*OSError: no route") as caught:
        job.get(5)
    assert "in work" in caught.value.traceback


def test_a_backoff_takes_timedeltas_or_a_list_of_seconds() -> None:
    second = timedelta(seconds=1)
    assert (Fixed(second), Exponential(second, 2 * second)) == (Fixed(1_000), Exponential(1_000, 2_000))
    options = EchoMQ(prefix="").job(name="work", backoff=[0.5, second, 60])(lambda: None).defaults
    assert [delay_ms(options.backoff, n) for n in (1, 2, 3, 9)] == [500, 1_000, 60_000, 60_000]
    assert (options.max_attempts, options.queue) == (4, "default")


def test_a_handle_can_be_pretty_printed(mq: EchoMQ) -> None:
    job = mq.job(name="work")(lambda: None).enqueue()
    assert pformat({"job": [job]}, width=20) == f"{{'job': [{job!r}]}}"
