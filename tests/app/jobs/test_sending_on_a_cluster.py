"""Own ids, remote jobs and groups in a chain, with queues on several primaries."""

from __future__ import annotations

from typing import Any

from echomq import EchoMQ, chain, group, previous, results
from support.apps import burst


def test_own_ids_remote_jobs_and_fan_out_work_across_primaries(cluster: Any, queue: str) -> None:
    queues = [f"{queue}-{number}" for number in range(6)]
    with EchoMQ(cluster.url, default_queue=queue, queues=queues) as mq, EchoMQ(cluster.url) as sender:
        add = mq.job(name="add")(lambda number, by: number + by)
        total = mq.job(name="total")(lambda numbers: sum(numbers))
        members = group(add.options(queue=each).s(previous(), by) for by, each in enumerate(queues))
        fanned = chain(add.s(0, 100), members, total.s(results())).enqueue()
        own = sender.remote("add", queue=queues[4]).options(own_id="order {17}")
        first = own.enqueue(1, 2)
        burst(mq)
        assert (fanned.get(30), mq.find("order {17}").get(30)) == (615, 3)
        assert own.enqueue(3, 4).id == first.id
