"""A worker says once that workers before 0.4 serve its queue too."""

from __future__ import annotations

import pytest

from echomq import EchoMQ, workers
from support.apps import burst
from support.servers import Server


@pytest.mark.parametrize(("info", "warnings"), [('{"version": "0.1.0"}', 1), ('{"version": "0.4.0"}', 0), ("[]", 0)])
def test_worker_warns_once_when_an_older_version_serves_its_queue(
    server: Server, queue: str, caplog, info: str, warnings: int
) -> None:
    with EchoMQ(server.url, default_queue=queue) as mq:
        mq.job(name="work")(lambda: None).enqueue()
        mq.run(workers.beat(queue, "other", info))
        burst(mq)
        mq.run(workers.unregister(queue, "other"))
    assert sum("is also served by 'other'. Workers before 0.4" in each for each in caplog.messages) == warnings
