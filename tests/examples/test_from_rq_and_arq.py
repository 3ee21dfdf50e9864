"""The programs on the page for RQ, Dramatiq and arq behave as that page says."""

from __future__ import annotations

import re
import sys
from types import ModuleType, SimpleNamespace

from echomq import EchoMQ
from support.manual import DOCS


def program_with(text):
    blocks = re.findall(r"```python\n(.*?)```", (DOCS / "rq-dramatiq-arq.md").read_text(encoding="utf-8"), re.DOTALL)
    module = ModuleType("pasted")
    exec(next(block for block in blocks if text in block), vars(module))
    return module


async def test_app_from_arq_retries_only_after_retry_and_frees_its_key_after_a_failure(server):
    app, items = program_with("ctx"), ["tea", "milk", "unknown"]
    assert await app.count({"stock": {"tea": 1}}, item="tea") == 1
    async with app.mq, app.mq.testing(server.url):
        assert [await app.in_a_request(item) for item in items * 2] == [True] * 3 + [False] * 3
        drained = await app.mq.drain(retries=True)
        assert (drained.completed, drained.failed, drained.dead) == (1, 4, 2)
        assert set(map(str, drained.errors)) == {"no milk at try 5", "'unknown'"}
        assert [await app.in_a_request(item) for item in items] == [True] * 3


def test_job_waits_for_an_earlier_job_and_dies_with_it(server, monkeypatch):
    with EchoMQ() as mq, mq.testing(server.url):
        monkeypatch.setitem(sys.modules, "tasks", SimpleNamespace(mq=mq))
        wait = mq.job(name="wait")(program_with("result_of").result_of)
        divide = mq.job(name="divide", queue="slow", max_attempts=1)(lambda divisor: 6 // divisor)
        earlier = [divide.after(hours=1).enqueue(divisor) for divisor in (2, 0)]
        good, bad = (wait.enqueue(job.id, job.queue) for job in earlier)
        mq.drain_blocking()
        assert (good.state(), good.info().failures) == ("scheduled", 0)
        for seconds in (3_600, 5):
            mq.clock.advance(seconds=seconds)
            mq.drain_blocking()
        assert good.get(0) == 3
        assert re.match(r"discarded: .*ZeroDivisionError", bad.info().error)
