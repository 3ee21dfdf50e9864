"""examples/order.py goes on where it was, after its worker has been killed."""

from __future__ import annotations

import re
import signal
from contextlib import closing
from pathlib import Path

import pytest

from echomq import EchoMQ
from support.examples import ROOT, run
from support.servers import Server, wait_until
from support.subprocesses import Process


@pytest.mark.slow
def test_order_resumes_after_a_worker_kill_without_repeating_steps(server: Server, tmp_path: Path) -> None:
    def work() -> list[str]:
        printed = run(server, "-m", "echomq.cli", "worker", "examples.order:mq", "--burst")
        # `print` writes the newline separately, so another thread's text may come before it.
        return sorted(re.findall(r"\w+: packed|.+", printed))

    assert "order 17 is job JOB" in run(server, "examples/order.py", "place", "17")
    with EchoMQ(server.url, default_queue="orders") as mq:
        job = mq.find("order-17")
        with closing(Process(tmp_path, (ROOT / "examples/order.py").read_text(), server, "")) as worker:
            wait_until(lambda: "signal paid" in (job.info().why or ""), what="the order waits for its payment")
            worker.signal(signal.SIGKILL)
        assert run(server, "examples/order.py", "pay", "17") == "order 17 is paid\n"
        assert work() == ["cups: packed", "teapot: packed"]
        assert job.info().why.startswith("it sleeps (delivery)")
        job.promote()
        assert work() == ["how did you like the parcel with the teapot and the parcel with the cups?"]
        assert job.state() == "completed"
