"""A worker pauses the garbage collector only during EchoMQ's own imports."""

from __future__ import annotations

import pytest

from echomq import EchoMQ
from support.subprocesses import cli

TASKS = """
import gc
from echomq import EchoMQ

mq = EchoMQ()
at_import = {"enabled": gc.isenabled(), "frozen": gc.get_freeze_count() > 10_000}
gc.disable()

def collector():
    return at_import | {"enabled in the job": gc.isenabled()}

mq.job(name="thread")(collector)
mq.job(name="process", process=True)(collector)
"""


@pytest.mark.parametrize("processes", ["1", pytest.param("2", marks=pytest.mark.slow)])
@pytest.mark.usefixtures("fresh_interpreters")
def test_app_is_imported_with_gc_enabled_and_may_disable_it(server, tmp_path, processes):
    (tmp_path / "tasks.py").write_text(TASKS)
    with EchoMQ(server.url) as mq:
        jobs = [mq.remote(name).enqueue() for name in ("thread", "process")]
        done = cli("worker", "tasks:mq", "--burst", "--processes", processes, folder=tmp_path, ECHOMQ_URL=server.url)
        assert done.returncode == 0, done.stderr
        assert [job.get(0) for job in jobs] == [{"enabled": True, "frozen": True, "enabled in the job": False}] * 2
