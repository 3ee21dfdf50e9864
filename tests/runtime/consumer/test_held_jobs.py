"""A job that still runs when its worker exits. `tests/worker/lifecycle/test_process_end.py` has the usual cases."""

from __future__ import annotations

import signal
from contextlib import closing

import pytest

from echomq import EchoMQ, State, jobs
from echomq.protocol.keys import keys
from support.apps import burst
from support.servers import wait_until
from support.subprocesses import NOTING, Process, noted

TASKS = f"""{NOTING}
from echomq.runtime.consumer import shutdown
from echomq.runtime.maintenance import chores
shutdown.SIGN_OFF_S = chores.SIGN_OFF_S = 0.05

@mq.job(name="stuck")
def stuck() -> None:
    note("begun", 0)
    time.sleep(600)
"""


@pytest.mark.slow
def test_worker_that_stops_with_a_stuck_job_while_the_server_is_down_leaves_it_to_its_lease(
    start_server, queue, tmp_path
):
    server = start_server(aof=True)
    with EchoMQ(server.url) as mq:
        job_id = mq.remote("stuck", queue=queue).enqueue().id

    with closing(Process(tmp_path, TASKS, server, queue, "--grace", "0")) as worker:
        wait_until(lambda: noted(tmp_path / "begun"))
        server.kill9()
        worker.signal(signal.SIGTERM)
        exit_code = worker.wait()

    assert exit_code == 0
    (warning,) = [line for line in worker.log.splitlines() if f"could not hand back job {job_id}" in line]
    assert server.socket_path in warning
    assert "attempt 1 handed back" not in worker.log
    assert "Traceback" not in worker.log

    server.start()
    with EchoMQ(server.url, default_queue=queue) as mq, server.client() as client:
        job = mq.job(name="stuck")(lambda: "ran again").handle(job_id)
        assert job.state() is State.ACTIVE
        client.execute("ZADD", keys(queue).active, "XX", 1, job_id)  # the lease expires
        mq.run(jobs.reap(queue))
        burst(mq)
        assert job.get(0) == "ran again"
