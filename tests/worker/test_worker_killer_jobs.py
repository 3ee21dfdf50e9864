"""A job that kills its worker dies alone: the other active jobs run again."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import pytest

from echomq import EchoMQ, admin, jobs, lanes, metrics
from echomq.protocol.keys import keys
from echomq.protocol.replies import Counts
from support.servers import Server, wait_until
from support.subprocesses import NOTING, Process, noted

TASKS = (
    NOTING
    + """
from echomq import Supervisor

def is_safe() -> bool:
    # The killer has taken its two workers, and is not in this process: nothing that is done here is lost.
    killed = here / "killed"
    pids = [line.split()[1] for line in killed.read_text().splitlines()] if killed.exists() else []
    return len(pids) >= 2 and str(os.getpid()) not in pids

@mq.job(name="coroutine")
async def coroutine(number: int) -> None:
    note("begun", number)
    while not is_safe():
        await asyncio.sleep(0.01)
    note("done", number)

@mq.job(name="plain")
def plain(number: int) -> None:
    note("begun", number)
    while not is_safe():
        time.sleep(0.01)
    note("done", number)

@mq.job(name="killer")
async def killer() -> None:
    note("killed", 0)
    await asyncio.sleep(0.1)
    os._exit(9)

if __name__ == "__main__":
    Supervisor(mq, processes=int(os.environ["PROCESSES"]), lease=timedelta(seconds=20)).run()
"""
)


@pytest.mark.chaos
@pytest.mark.deadline(150)
@pytest.mark.parametrize("processes", ["1", "2"])
def test_job_that_kills_its_worker_dies_and_other_jobs_complete_once(
    mq: EchoMQ, server: Server, queue: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, processes: str
) -> None:
    for name in ("coroutine", "plain", "killer"):
        mq.job(name=name)(lambda *_: None)
    sent = [mq.jobs[("coroutine", "plain")[n % 2]].options(lane="l").enqueue(n) for n in range(3)]
    killer = mq.jobs["killer"].options(lane="l").enqueue()
    monkeypatch.setenv("PROCESSES", processes)
    program = Process(tmp_path, TASKS, server, queue, command=("tasks.py",))
    try:
        for death in (1, 2):
            wait_until(lambda n=death: program.log.count("starting a replacement") == n, seconds=60, what="a death")
            # Their leases would end by themselves, but that takes long enough for a busy machine to keep the others.
            dead = noted(tmp_path / "killed")[-1][1]
            holders = dict(noted(tmp_path / "begun"))
            lost = [killer, *(job for n, job in enumerate(sent) if holders.get(n, dead) == dead)]
            for job in lost:
                if mq.connection().execute("EXISTS", keys(queue).job(job.id)):
                    mq.connection().execute("HSET", keys(queue).job(job.id), "reprieve", 1)
            mq.connection().execute("ZADD", keys(queue).active, "XX", *(word for job in lost for word in (1, job.id)))
        wait_until(
            lambda: mq.run(metrics.counts(queue)) == Counts(0, 0, 0, 1, completed=3, failed=1),
            seconds=120,
            what="three done and one dead",
        )
    finally:
        program.signal(15)
        code = program.wait()
        program.close()
    assert code == 0
    assert mq.run(jobs.browse_dead(queue)) == (killer.id,)
    row = mq.run(metrics.row(queue, killer.id))
    assert row["last_error"] == b"stalled", program.log
    assert (row["stalled"], row["stalled_alone"], row.get("failures", b"0")) == (b"5", b"3", b"0")
    ways = [f"lapse {lapse}: its process ended with exit code 9" for lapse in (3, 4, 5)]
    assert list(mq.run(admin.logs(queue, killer.id))) == ways, "the first two took their workers along"
    assert len(noted(tmp_path / "killed")) == 5
    done = Counter(number for number, _ in noted(tmp_path / "done"))
    assert done == Counter(range(len(sent))), "each neighbour took effect once"
    active = mq.connection().execute("HGET", keys(queue).base + "gactive", lanes.lane_id("l"))
    assert active in (None, b"0"), "the lane has its concurrency back"
    assert program.log.count("starting a replacement") == 2, "only the first two deaths took a worker"
