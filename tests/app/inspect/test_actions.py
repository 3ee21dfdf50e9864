"""Running all matching jobs now."""

from __future__ import annotations

import pytest

from echomq import EchoMQ, InvalidInputError, Worker


def test_the_jobs_that_sit_out_their_backoff_run_now_and_no_others(mq: EchoMQ) -> None:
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
