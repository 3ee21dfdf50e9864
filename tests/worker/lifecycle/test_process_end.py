"""Shutdown hooks and `atexit` functions get their time, and a job that still runs is handed back only after them."""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from echomq import EchoMQ, Job, metrics
from echomq.protocol.keys import keys
from support.embedded import alive
from support.servers import Server, wait_until
from support.subprocesses import NOTING, Process, Start, noted, starting

TASKS = f"""{NOTING}
import atexit, multiprocessing, threading
from echomq import Worker, current_job

def wait_at(place: str) -> None:
    note(place, 0)
    while (here / f"hold {{place}}").exists():
        time.sleep(0.01)
    note(f"after {{place}}", 0)

@mq.on_shutdown
def goodbye() -> None:
    wait_at("hook")

@atexit.register
def flush() -> None:
    wait_at("atexit")

def forever() -> None:
    note("begun", 0)
    time.sleep(600)

mq.job(name="plain")(forever)
mq.job(name="apart", process=True)(forever)
mq.job(name="stuck", timeout=0.05, max_attempts=1)(forever)

@mq.job(name="borrows")
async def borrows() -> None:
    await asyncio.to_thread(forever)

@mq.job(name="coroutine")
async def coroutine() -> None:
    note("begun", 0)
    await asyncio.sleep(600)

@mq.job(name="breaks", max_attempts=1)
def breaks() -> None:
    note("begun", 0)
    while not (here / "hook").exists():
        time.sleep(0.01)
    note("broken", 0)
    raise ConnectionError("the hook has closed it")

@mq.job(name="leaves")
def leaves() -> None:
    note("begun", 0)
    done = current_job().cursor("n", 0)
    while True:
        time.sleep(0.01)
        done.save(done.value + 1)

@mq.job(name="notices", process=True)
def notices() -> None:
    note("begun", 0)
    while True:
        current_job().raise_if_cancelled()
        time.sleep(0.01)

@mq.job(name="quick", process=True)
def quick() -> None:
    note("begun", 0)

@mq.job(name="litters", process=True)
def litters() -> None:
    multiprocessing.Process(target=time.sleep, args=(600,), name="child").start()
    threading.Thread(target=time.sleep, args=(600,), name="litter").start()
    note("begun", 0)

if __name__ == "__main__":
    Worker(mq, grace=timedelta(seconds=float(sys.argv[1])), lease=float(sys.argv[2])).run()
    note("returned", 0)
"""
NO_MARGIN = "from echomq.worker.lifecycle import own_process; own_process.MARGIN_S = 0.5\n"
PATIENT = """
from echomq.worker.child_processes import process_pool
from echomq.runtime.consumer import shutdown
process_pool.CANCEL_S = shutdown.CANCEL_S = 30
"""
SLOW_HOOK = """
@mq.on_shutdown
async def slow() -> None:
    await asyncio.sleep(1.2)
    note("slow", 0)
"""
SUPERVISED = ("--max-jobs", "100")

Begin = Callable[..., tuple[Process, Job[object], int]]


@pytest.fixture
def start(tmp_path: Path, server: Server, queue: str) -> Iterator[Start]:
    with starting(tmp_path, TASKS, server, queue, signal.SIGINT) as start:
        yield start


@pytest.fixture
def begin(start: Start, mq: EchoMQ, queue: str, tmp_path: Path) -> Begin:
    """Start a worker, and return it, a job and that job's pid once the job runs."""

    def begin(name: str, *options: str, hold: str = "", tasks: str = TASKS) -> tuple[Process, Job[object], int]:
        for place in hold.split():
            (tmp_path / f"hold {place}").touch()
        job = mq.remote(name, queue=queue).enqueue()
        worker = start(*options, tasks=tasks)
        wait_until(lambda: noted(tmp_path / "begun"), seconds=40, what="the job")
        return worker, job, noted(tmp_path / "begun")[0][1]

    return begin


def reached(folder: Path, place: str, pid: int) -> None:
    wait_until(lambda: (0, pid) in noted(folder / place), seconds=40, what=f"{place} in process {pid}")


def assert_handed_back(mq: EchoMQ, job: Job[object]) -> None:
    row = mq.run(metrics.row(job.queue, job.id))
    assert (row["state"], row.get("failures", b"0"), row.get("stalled", b"0")) == (b"pending", b"0", b"0")


# The worker


@pytest.mark.slow
@pytest.mark.parametrize(("name", "options"), [("plain", ()), ("plain", SUPERVISED), ("borrows", ()), ("breaks", ())])
def test_a_job_in_a_thread_is_handed_back_after_hooks_and_atexit(
    begin: Begin, mq: EchoMQ, tmp_path: Path, name: str, options: tuple[str, ...]
) -> None:
    worker, job, pid = begin(name, "--grace", "0", *options, hold="hook atexit")
    worker.signal(signal.SIGTERM)
    for place in ("hook", "broken", "atexit") if name == "breaks" else ("hook", "atexit"):
        if place == "atexit":
            (tmp_path / "hold hook").unlink()
        reached(tmp_path, place, pid)
        assert job.state() == "active"
    (tmp_path / "hold atexit").unlink()
    assert worker.wait() == 0
    assert noted(tmp_path / "after atexit") == [(0, pid)]
    assert_handed_back(mq, job)
    assert f"{job.id} {name} attempt 1 handed back" in worker.log


@pytest.mark.slow
def test_cancelled_coroutine_is_handed_back_before_shutdown_hooks_finish(
    begin: Begin, mq: EchoMQ, tmp_path: Path
) -> None:
    worker, job, pid = begin("coroutine", "--grace", "0", hold="hook")
    worker.signal(signal.SIGTERM)
    reached(tmp_path, "hook", pid)
    assert_handed_back(mq, job)
    (tmp_path / "hold hook").unlink()
    assert worker.wait() == 0
    assert noted(tmp_path / "after atexit") == [(0, pid)]


@pytest.mark.slow
def test_lease_is_renewed_during_atexit_and_a_kill_counts_as_no_stall(
    start: Start, mq: EchoMQ, server: Server, queue: str, tmp_path: Path
) -> None:
    (tmp_path / "hold atexit").touch()
    job = mq.remote("plain", queue=queue).enqueue()
    script = Process(tmp_path, TASKS, server, queue, "0", "4", command=("tasks.py",))
    try:
        reached(tmp_path, "begun", script.process.pid)
        script.signal(signal.SIGTERM)
        reached(tmp_path, "atexit", script.process.pid)
        with server.client() as raw:
            ends = raw.execute("ZSCORE", keys(queue).active, job.id)
            wait_until(lambda: raw.execute("ZSCORE", keys(queue).active, job.id) != ends, what="a renewal")
    finally:
        script.close()
    (tmp_path / "hold atexit").unlink()
    start()
    wait_until(lambda: len(noted(tmp_path / "begun")) == 2, seconds=40, what="the next run")
    assert (job.info().failures, job.info().stalled) == (0, 0)


def test_worker_run_returns_to_the_script_if_the_job_exits_on_stop(
    mq: EchoMQ, server: Server, queue: str, tmp_path: Path
) -> None:
    job = mq.remote("leaves", queue=queue).enqueue()
    script = Process(tmp_path, TASKS, server, queue, "600", "3600", command=("tasks.py",))
    try:
        reached(tmp_path, "begun", script.process.pid)
        script.signal(signal.SIGTERM)
        assert script.wait() == 0
    finally:
        script.close()
    assert noted(tmp_path / "returned") == noted(tmp_path / "after atexit") == [(0, script.process.pid)]
    assert_handed_back(mq, job)


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), SUPERVISED], ids=["alone", "supervised"])
@pytest.mark.parametrize(("place", "name"), [("hook", "goodbye"), ("atexit", "the atexit function flush")])
def test_second_signal_interrupts_hooks_and_atexit_but_still_hands_back_the_job(
    begin: Begin, mq: EchoMQ, tmp_path: Path, options: tuple[str, ...], place: str, name: str
) -> None:
    worker, job, pid = begin("plain", "--grace", "0", *options, hold=place)
    worker.signal(signal.SIGTERM)
    reached(tmp_path, place, pid)
    worker.signal(signal.SIGINT)
    assert worker.wait() == 0
    assert f"waiting for {name}" in worker.log
    assert_handed_back(mq, job)


@pytest.mark.slow
def test_second_signal_during_grace_exits_despite_a_hanging_hook(begin: Begin, mq: EchoMQ) -> None:
    worker, job, _ = begin("plain", "--grace", "600", hold="hook")
    worker.signal(signal.SIGTERM)
    worker.signal(signal.SIGINT)
    assert worker.wait() == 0
    assert_handed_back(mq, job)


@pytest.mark.slow
def test_job_is_handed_back_even_if_an_atexit_function_hangs(begin: Begin, mq: EchoMQ) -> None:
    worker, job, _ = begin("plain", "--grace", "0", hold="atexit", tasks=NO_MARGIN + TASKS)
    worker.signal(signal.SIGTERM)
    assert worker.wait() == 0
    assert "the atexit functions did not finish within 0.5 s" in worker.log
    assert_handed_back(mq, job)


@pytest.mark.slow
@pytest.mark.parametrize("hold", ["", "hook"])
def test_atexit_runs_before_a_stuck_worker_restarts(begin: Begin, tmp_path: Path, hold: str) -> None:
    worker, _, pid = begin("stuck", "--concurrency", "1", "--grace", "0" if hold else "600", hold=hold)
    wait_until(lambda: worker.log.count("serving") == 2, seconds=40, what="the restart")
    assert noted(tmp_path / "after atexit") == [(0, pid)]
    assert ("waiting for goodbye" in worker.log) == bool(hold)


@pytest.mark.slow
def test_a_stop_lets_a_replaced_worker_finish_its_atexit_functions(start: Start, mq: EchoMQ, tmp_path: Path) -> None:
    (tmp_path / "hold atexit").touch()
    mq.job(name="once")(lambda: None).enqueue()
    once = TASKS + "mq.job(name='once')(lambda: None)"
    supervisor = start("--max-jobs", "1", tasks=once)
    wait_until(lambda: supervisor.log.count("serving") == 2, seconds=40, what="the successor")
    first, second = supervisor.workers()
    reached(tmp_path, "atexit", first)
    supervisor.signal(signal.SIGTERM)
    reached(tmp_path, "atexit", second)
    (tmp_path / "hold atexit").unlink()
    assert supervisor.wait() == 0
    assert sorted(noted(tmp_path / "after atexit")) == sorted([(0, first), (0, second)])


@pytest.mark.slow
def test_sighup_replacement_lets_shutdown_hooks_finish(begin: Begin, tmp_path: Path) -> None:
    supervisor, _, pid = begin("coroutine", "--grace", "0.1", *SUPERVISED, tasks=TASKS + SLOW_HOOK)
    supervisor.signal(signal.SIGHUP)
    reached(tmp_path, "after atexit", pid)
    assert noted(tmp_path / "slow") == [(0, pid)]


@pytest.mark.slow
def test_supervisor_forces_hand_back_when_a_shutdown_hook_hangs(
    mq: EchoMQ, server: Server, queue: str, tmp_path: Path
) -> None:
    (tmp_path / "hold hook").touch()
    job = mq.remote("plain", queue=queue).enqueue()
    program = f"{NO_MARGIN}from echomq.cli.program import run; run()"
    command = ("-c", program, "worker", "tasks:mq", "--grace", "0", *SUPERVISED)
    supervisor = Process(tmp_path, TASKS, server, queue, command=command)
    try:
        wait_until(lambda: noted(tmp_path / "begun"), seconds=40, what="the job")
        supervisor.signal(signal.SIGTERM)
        assert supervisor.wait() == 1
    finally:
        (tmp_path / "hold hook").unlink()
        supervisor.close()
    assert "did not exit in time; telling it to stop at once" in supervisor.log
    assert_handed_back(mq, job)


# Job processes


@pytest.mark.slow
@pytest.mark.parametrize(("name", "options"), [("quick", ()), ("notices", ()), ("quick", ("--max-jobs", "1"))])
def test_job_process_runs_shutdown_hooks_and_atexit_before_exiting(
    begin: Begin, tmp_path: Path, name: str, options: tuple[str, ...]
) -> None:
    worker, job, pid = begin(name, "--grace", "0", *options, tasks=PATIENT + TASKS + SLOW_HOOK)
    if name == "quick":
        job.get()
    if not options:
        worker.signal(signal.SIGTERM)
    reached(tmp_path, "after atexit", pid)
    assert (0, pid) in noted(tmp_path / "slow")


@pytest.mark.slow
@pytest.mark.parametrize("twice", [False, True])
def test_job_process_with_a_hanging_shutdown_hook_is_killed_and_logged(
    begin: Begin, tmp_path: Path, twice: bool
) -> None:
    worker, job, pid = begin("quick", "--grace", "0", hold="hook", tasks=(PATIENT if twice else NO_MARGIN) + TASKS)
    job.get()
    worker.signal(signal.SIGTERM)
    if twice:
        reached(tmp_path, "hook", pid)
        worker.signal(signal.SIGINT)
    why = (
        "the worker is stopping at once"
        if twice
        else "its shutdown hooks and atexit functions did not finish within 0.5 s"
    )
    wait_until(lambda: f"killed job process {pid}: {why}" in worker.log, seconds=40, what="the kill")
    wait_until(lambda: not alive(pid), what="its end")


@pytest.mark.slow
def test_job_process_still_running_a_job_after_grace_is_killed_and_logged(begin: Begin, mq: EchoMQ) -> None:
    worker, job, pid = begin("apart", "--grace", "0")
    worker.signal(signal.SIGTERM)
    assert worker.wait() == 0
    assert f"killed job process {pid}, which was running {job.id}: " in worker.log
    assert_handed_back(mq, job)


@pytest.mark.slow
def test_leftover_threads_and_children_do_not_block_job_process_exit(begin: Begin, tmp_path: Path) -> None:
    short_wait = "from echomq.worker.lifecycle import own_process; own_process.CLEANUP_TIMEOUT_S = 2\n"
    worker, _, pid = begin("litters", "--burst", "--grace", "600", tasks=short_wait + TASKS)
    assert worker.wait() == 0
    assert (0, pid) in noted(tmp_path / "after atexit")
    assert "without waiting for these threads: litter" in worker.log
