"""Running all matching jobs now."""

from __future__ import annotations

import pytest

from echomq import EchoMQ, InvalidInputError, Worker, current_job


@pytest.mark.slow
def test_promote_with_state_retrying_runs_only_jobs_in_backoff(mq: EchoMQ) -> None:
    ran, down = list[int](), [True]

    @mq.job(name="send", backoff=3_600)
    async def send(number: int) -> None:
        if down:
            raise OSError
        ran.append(number)

    mq.enqueue_many(send.s(n) for n in range(210))
    send.after(hours=1).enqueue(9)
    Worker(mq, burst=True).run()
    down.clear()
    assert mq.inspect.jobs(state="retrying").promote() == 210, "more than the queue tracks"
    Worker(mq, burst=True).run()
    assert sorted(ran) == list(range(210))
    assert mq.inspect.jobs(name=send).promote() == 1
    with pytest.raises(InvalidInputError, match="only scheduled jobs"):
        mq.inspect.jobs(state="dead").promote()


def test_job_that_failed_earlier_and_now_sleeps_is_not_retrying(mq: EchoMQ) -> None:
    @mq.job(name="trial", backoff=0)
    def trial() -> None:
        if current_job().attempt == 1:
            raise OSError
        current_job().sleep("trial", days=14)

    job = trial.enqueue()
    Worker(mq, burst=True).run()
    assert (job.info().failures, mq.inspect.jobs(state="retrying").promote()) == (1, 0)
    assert (list(mq.inspect.jobs(state="retrying")), list(mq.inspect.failures())) == ([], [])


def test_a_job_that_wakes_and_fails_before_its_first_step_is_retrying(mq: EchoMQ) -> None:
    down = list[bool]()

    @mq.job(name="trial", backoff=3_600)
    def trial() -> None:
        if down:
            raise OSError
        current_job().sleep("trial", days=14)

    job = trial.enqueue()
    Worker(mq, burst=True).run()
    down.append(True)
    job.promote()
    Worker(mq, burst=True).run()
    assert "sleeps" not in (job.info().why or "")
    assert mq.inspect.jobs(state="retrying").promote() == 1
