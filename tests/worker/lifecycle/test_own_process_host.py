"""A worker inside another program: a thread, a running loop, a script without a main guard."""

from __future__ import annotations

import signal
import threading
from datetime import timedelta
from pathlib import Path

import pytest

from echomq import EchoMQ, State, Worker
from support.servers import Server
from support.subprocesses import NOTING, noted, python


@pytest.mark.parametrize("in_thread", [True, False])
def test_run_returns_when_stopped_with_a_job_running(
    mq: EchoMQ, monkeypatch: pytest.MonkeyPatch, in_thread: bool
) -> None:
    monkeypatch.setattr("echomq.worker.lifecycle.own_process.end_process", lambda *_: pytest.fail("it ended its host"))
    release, handler = threading.Event(), signal.getsignal(signal.SIGTERM)

    @mq.job
    def long() -> None:
        worker.stop()
        release.wait()

    job, worker = long.enqueue(), Worker(mq, grace=timedelta(0))
    try:
        if in_thread:
            thread = threading.Thread(target=worker.run, daemon=True)
            thread.start()
            thread.join()
        else:
            worker.run()
        assert job.state() is State.PENDING
        assert signal.getsignal(signal.SIGTERM) is handler
    finally:
        release.set()


async def test_run_on_a_running_loop_raises_and_suggests_serve(mq: EchoMQ) -> None:
    mq.job(name="hello")(lambda: None)
    with pytest.raises(RuntimeError, match=r"await Worker\(mq\).serve\(\)"):
        Worker(mq, burst=True).run()


@pytest.mark.chaos
@pytest.mark.parametrize(
    ("start", "imports"),
    [("Worker(mq, burst=True).run()", 1), ("if mq: Supervisor(mq, processes=1, burst=True).run()", 2)],
)
def test_script_without_a_main_guard_exits_1_and_suggests_adding_one(
    server: Server, queue: str, tmp_path: Path, start: str, imports: int
) -> None:
    lines = "from echomq import Supervisor, Worker\nnote('imports', 0)\n@mq.job(process=True)\ndef job(): ...\n"
    (tmp_path / "script.py").write_text(NOTING + lines + start)
    done = python("script.py", folder=tmp_path, ECHOMQ_URL=server.url, QUEUE=queue)
    assert done.returncode == 1
    assert 'under `if __name__ == "__main__":`' in done.stderr
    assert len(noted(tmp_path / "imports")) == imports
