"""What an operator finds after an outage: jobs that are retrying and will then wait, and dead jobs of every kind."""

from __future__ import annotations

from datetime import timedelta

from echomq import EchoMQ, Signal, chain, current_job, group
from echomq.protocol.discovery import clock
from support.apps import burst
from support.servers import wait_until

PAID = Signal("paid", int)


class Orders:
    """Orders that fail until they recover, and then wait a week for their payment."""

    def __init__(self, mq: EchoMQ, **options) -> None:
        self.mq, self.recovered, self.timed_out = mq, set(), []

        @mq.job(name="order", backoff=3_600, max_attempts=3, **options)
        async def order(name: str) -> None:
            if name not in self.recovered:
                raise ConnectionError("no answer")
            if await current_job().areceive(PAID, timeout=timedelta(days=7)) is None:
                self.timed_out.append(name)

        self.order = order

    def retrying(self, *names: str) -> list:
        """Send orders, and let each fail once."""
        sent = [self.order.enqueue(name) for name in names]
        burst(self.mq)
        return sent

    def run(self, *jobs) -> None:
        """End these jobs' delays, and run whatever is due."""
        for job in jobs:
            assert job.promote()
        burst(self.mq)

    def recover(self, *jobs) -> None:
        """Let these orders begin their wait."""
        self.recovered.update(job.info().args[0] for job in jobs)
        self.run(*jobs)


class DeadJobs:
    """Ten dead jobs. Three are cancelled, three are in their flows, one has expired, and three have only failed."""

    FAILED = ("child", "parent", "single")
    IN_WITHDRAWN_FLOWS = ("child of cancelled", "parent of both", "sibling of cancelled")
    WITHDRAWN = ("cancelled", "cancelled parent", "cancelled sibling", "expired")

    def __init__(self, mq: EchoMQ) -> None:
        self.mq, self._is_down, self._ran = mq, True, []

        @mq.job(name="send", max_attempts=1)
        async def send(name: str) -> None:
            if self._is_down:
                raise TimeoutError("no answer")
            self._ran.append(name)

        self.send, later = send, send.after(days=7)
        chain(send.s("child of cancelled"), send.s("cancelled parent")).enqueue().job.cancel()
        siblings = group(send.s("sibling of cancelled"), later.s("cancelled sibling"))
        mixed = chain(siblings, send.s("parent of both")).enqueue()
        later.enqueue("cancelled").cancel("checkout timeout")
        send.options(expires=0.001).enqueue("expired")
        sent_ms = mq.run(clock())
        wait_until(lambda: mq.run(clock()) > sent_ms + 2)
        send.enqueue("single")
        chain(send.s("child"), send.s("parent")).enqueue()
        burst(mq)
        mixed.children[1].job.cancel()

    def work(self) -> tuple[str, ...]:
        """End the outage, run whatever has been retried, and return the names of all jobs that have succeeded."""
        self._is_down = False
        self.mq.inspect.jobs(state="scheduled").promote()  # a cancelled job gets its delay back
        burst(self.mq)
        return tuple(sorted(self._ran))
