"""examples/quickstart.py sends jobs that a worker runs."""

from __future__ import annotations

import pytest

from support.examples import run
from support.servers import Server


@pytest.mark.slow
def test_quickstart_sends_jobs_that_a_burst_worker_runs(server: Server) -> None:
    assert "echomq worker examples.quickstart:mq" in run(server, "examples/quickstart.py")
    out = run(server, "-m", "echomq.cli", "worker", "examples.quickstart:mq", "--burst")
    # Two threads print at once: a line end of one may follow the other's text.
    assert (out.count("Hello, world!"), out.count("Hello, you!")) == (1, 1)
