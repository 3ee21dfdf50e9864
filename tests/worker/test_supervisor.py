"""A supervisor replaces workers that exit, forwards stop requests and leaves no process behind."""

from __future__ import annotations

import os
import re
import signal
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from datetime import timedelta
from inspect import signature
from pathlib import Path

import psutil
import pytest

from echomq import EchoMQ, InvalidInputError, Job, Supervisor, Worker, metrics
from echomq.protocol.replies import Counts, State
from echomq.protocol.verbs import workers
from echomq.worker.worker import WorkerOptionsDict
from support.embedded import alive
from support.servers import Server, wait_until
from support.subprocesses import NOTING, Process, Start, noted, starting

TASKS = (
    NOTING
    + """
from echomq import current_job, metrics

@mq.job(name="work")
async def work(number: int, seconds: float = 0.0) -> None:
    note("begun", number)
    await asyncio.sleep(seconds)
    note("done", number)

@mq.job(name="hang", timeout=timedelta(milliseconds=100), max_attempts=1)
def hang(number: int) -> None:
    note("begun", number)
    time.sleep(600)

@mq.job(name="held")
async def held(number: int) -> None:
    note("begun", number)
    while not (here / "go").exists():
        await asyncio.sleep(0.01)
    await work.aenqueue(number)

@mq.job(name="gated")
async def gated(number: int) -> None:
    note("begun", number)
    while not (here / f"end {number}").exists():
        await asyncio.sleep(0.01)

@mq.job(name="outlasts")
async def outlasts(number: int) -> None:
    # Ends a little after its worker was told to stop.
    note("begun", number)
    job = current_job()
    while not (await mq.arun(metrics.row(job.queue, job.id))).get("run", b"").endswith(b"stopping"):
        await asyncio.sleep(0.05)
    await asyncio.sleep(0.5)
    note("done", number)

@mq.job(name="hoard")
def hoard(number: int) -> None:
    note("begun", number)
    sys.hoarded = bytearray(os.urandom(1)) * 300_000_000

@mq.on_startup
def may_crash() -> None:
    if (here / "crash").exists():
        os.abort()

@mq.on_shutdown
def may_linger() -> None:
    while (here / "slow exit").exists():
        time.sleep(0.01)
"""
)


@pytest.fixture
def start(tmp_path: Path, server: Server, queue: str) -> Iterator[Start]:
    with starting(tmp_path, TASKS, server, queue, signal.SIGINT) as start:
        yield start


@pytest.fixture
def app(mq: EchoMQ) -> EchoMQ:
    """An app with the same job names as `TASKS`, for enqueuing."""
    mq.job(name="work")(lambda number, seconds=0.0: None)
    for name in ("hoard", "hang", "held", "gated", "outlasts"):
        mq.job(name=name)(lambda number: None)
    return mq


def seen(mq: EchoMQ, queue: str) -> set[int]:
    """The workers in the registry, by their processes."""
    return {int(each.name.split(":")[1]) for each in mq.run(workers.seen(queue))}


def serving(process: Process, mq: EchoMQ, queue: str, count: int) -> set[int]:
    """The workers, once there are so many and no other."""
    wait_until(lambda: len(seen(mq, queue)) == count, what=f"{count} workers")
    return seen(mq, queue)


@pytest.mark.slow
def test_each_process_registers_as_a_worker_and_one_sigterm_stops_all(start: Start, app: EchoMQ, queue: str) -> None:
    process = start("--processes", "3")
    pids = serving(process, app, queue, 3)
    process.wait_for_log("worker 3 is process")
    assert pids == set(process.workers())
    assert process.process.pid not in pids
    process.signal(signal.SIGTERM)
    assert process.wait() == 0
    assert seen(app, queue) == set()


@pytest.mark.slow
@pytest.mark.usefixtures("with_and_without_preload")
def test_killed_worker_is_replaced(start: Start, app: EchoMQ, queue: str) -> None:
    process = start("--processes", "2")
    first, second = serving(process, app, queue, 2)
    os.kill(first, signal.SIGKILL)
    wait_until(lambda: seen(app, queue) - {first, second}, what="another worker")
    process.wait_for_log("ended with SIGKILL after")
    assert second in process.workers()
    assert alive(second)


@pytest.mark.slow
def test_repeatedly_crashing_worker_is_restarted_with_exponential_backoff(start: Start, tmp_path: Path) -> None:
    (tmp_path / "crash").touch()
    process = start("--processes", "2")
    wait_until(lambda: "starting a replacement in 2000 ms" in process.log, seconds=50, what="three deaths")
    log = "".join(process.log.partition("replacement in 2000 ms")[:2])  # a fourth may have started since
    waits = [line.rpartition(" in ")[2] for line in log.splitlines() if "starting a replacement" in line]
    assert waits == ["500 ms", "1000 ms", "2000 ms"]
    assert "ended with SIGABRT" in log
    assert "3 times in a row" in log
    assert len(re.findall(r"worker \d is process", log)) == 3, "the second one waits until the first can begin"
    process.signal(signal.SIGTERM)
    assert process.wait() == 0


@pytest.mark.slow
def test_a_first_signal_gives_jobs_their_grace_and_a_second_hands_them_back(
    start: Start, app: EchoMQ, queue: str, tmp_path: Path
) -> None:
    process = start("--processes", "2", "--concurrency", "1", "--grace", "600")
    short, long = app.jobs["outlasts"].enqueue(1), app.jobs["work"].enqueue(2, 600)
    wait_until(lambda: len(noted(tmp_path / "begun")) == 2, what="both jobs")
    process.signal(signal.SIGINT)
    wait_until(lambda: app.run(metrics.state(queue, short.id)) is State.ABSENT, what="the end of the short one")
    assert app.run(metrics.state(queue, long.id)) is State.ACTIVE
    process.signal(signal.SIGTERM)
    assert process.wait() == 0
    row = app.run(metrics.row(queue, long.id))
    assert (row["state"], row.get("failures", b"0"), row.get("stalled", b"0")) == (b"pending", b"0", b"0")


@pytest.mark.slow
@pytest.mark.usefixtures("with_and_without_preload")
def test_workers_finish_their_jobs_and_exit_when_the_supervisor_is_killed(
    start: Start, app: EchoMQ, queue: str, tmp_path: Path
) -> None:
    process = start("--processes", "2")
    serving(process, app, queue, 2)
    job = app.jobs["outlasts"].enqueue(1)
    wait_until(lambda: noted(tmp_path / "begun"), what="the job")
    process.wait_for_log("worker 2 is process")
    process.signal(signal.SIGKILL)
    wait_until(lambda: not any(map(alive, process.workers())), what="the end of the workers")
    assert app.run(metrics.state(queue, job.id)) is State.ABSENT
    assert seen(app, queue) == set()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "code", "said"),
    [
        (("--queue", "nowhere"), 2, "no job function of this app uses queue 'nowhere'"),
        (("--queue", "mail=much"), 2, "the weight must be a whole number of 1 or more, not 'much'"),
        (("--url", "valkey://localhost:1", "--burst"), 1, "cannot connect to localhost:1"),
    ],
)
def test_worker_startup_error_is_printed_once_and_sets_the_exit_code(
    start: Start, options, code: int, said: str
) -> None:
    process = start("--processes", "3", "--log-level", "error", *options)
    assert process.wait() == code
    (line,) = process.log.strip().splitlines()
    assert said in line


CRASHES = """
note("starts", 0)
if len((here / "starts").read_text().splitlines()) in {}:
    {}
"""


def supervising(
    folder: Path, server: Server, queue: str, crashes: range, options: str, crash: str = "os._exit(70)"
) -> closing[Process]:
    """Start a supervisor that replaces workers without a delay. The starts numbered `crashes` end in the import."""
    program = "from echomq.worker import supervisor as s; s.delay_ms = lambda *_: 0; s._STEADY_S = 0; "
    program += f"s.Supervisor('tasks:mq', processes=1, {options}).run()"
    return closing(Process(folder, TASKS + CRASHES.format(crashes, crash), server, queue, command=("-c", program)))


@pytest.mark.slow
def test_burst_ends_at_the_fifth_crash_before_any_worker_has_served(
    app: EchoMQ, server: Server, queue: str, tmp_path: Path
) -> None:
    job = app.jobs["work"].enqueue(0)
    with supervising(tmp_path, server, queue, range(1, 7), "burst=True") as process:
        assert process.wait() == 1
    assert len(noted(tmp_path / "starts")) == 5
    assert job.state() is State.PENDING
    assert re.search(r"EchoMQError: the first worker crashed 5 times .* ended with exit code 70", process.log)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("crashes", "options"),
    [(range(1, 5), "burst=True"), (range(1, 6), "burst=False")],
    ids=["four crashes", "without burst"],
)
def test_supervisor_outlasts_other_crashes_at_the_start(
    app: EchoMQ, server: Server, queue: str, tmp_path: Path, crashes: range, options: str
) -> None:
    jobs = [app.jobs["work"].enqueue(number) for number in range(2)]
    with supervising(tmp_path, server, queue, crashes, options) as process:
        wait_until(lambda: all(job.state() is State.COMPLETED for job in jobs), what="both jobs")
        process.signal(signal.SIGTERM)
        process.wait()
    assert len(noted(tmp_path / "starts")) > crashes[-1]


@pytest.mark.slow
@pytest.mark.parametrize(("crash", "logged"), [("os._exit(70)", "exit code 70"), ("import gone", "failed to start")])
def test_crashes_after_a_worker_has_served_do_not_end_a_burst(
    app: EchoMQ, server: Server, queue: str, tmp_path: Path, crash: str, logged: str
) -> None:
    jobs = [app.jobs["work"].enqueue(number) for number in range(2)]
    with supervising(tmp_path, server, queue, range(2, 8), "burst=True, max_jobs=1, concurrency=1", crash) as process:
        assert process.wait() == 0, process.log
    assert [job.state() for job in jobs] == [State.COMPLETED] * 2
    assert process.log.count(logged) == 6
    assert "ran no job" not in process.log


@pytest.mark.slow
def test_burst_supervisor_exits_after_running_each_job_once(start: Start, app: EchoMQ, tmp_path: Path) -> None:
    for number in range(40):
        app.jobs["work"].enqueue(number, 0.05)
    assert start("--processes", "2", "--burst", "--concurrency", "2").wait() == 0
    assert Counter(number for number, _ in noted(tmp_path / "done")) == Counter(range(40))


@pytest.mark.slow
@pytest.mark.usefixtures("with_and_without_preload")
def test_worker_is_replaced_after_max_jobs(start: Start, app: EchoMQ, tmp_path: Path) -> None:
    for number in range(7):
        app.jobs["work"].enqueue(number, 0.01)
    assert start("--max-jobs", "3", "--burst").wait(50) == 0
    assert sorted(Counter(pid for _, pid in noted(tmp_path / "done")).values()) == [1, 3, 3]


@pytest.mark.slow
def test_a_worker_with_too_much_memory_is_replaced_while_it_finishes_its_jobs(
    start: Start, app: EchoMQ, queue: str, tmp_path: Path
) -> None:
    process = start("--max-rss", "250M", "--concurrency", "2", "--grace", "600")
    slow = app.jobs["held"].enqueue(0)
    wait_until(lambda: noted(tmp_path / "begun"), what="a worker")
    app.jobs["hoard"].enqueue(1)
    wait_until(lambda: "MB; it will finish its active jobs" in process.log, what="the memory")
    app.jobs["work"].enqueue(2)
    wait_until(lambda: noted(tmp_path / "done"), what="the job in another process")
    old, new = (pid for number, pid in noted(tmp_path / "begun") if number != 1)
    assert old != new
    assert app.run(metrics.state(queue, slow.id)) is State.ACTIVE
    process.signal(signal.SIGTERM)
    wait_until(lambda: not alive(new), what="the end of the successor")
    process.signal(signal.SIGINT)
    assert process.wait() == 0
    assert app.run(metrics.state(queue, slow.id)) is State.PENDING, "the old worker hears of a stop too"


@pytest.mark.chaos
def test_burst_runs_jobs_enqueued_late_by_a_replaced_worker(start: Start, app: EchoMQ, tmp_path: Path) -> None:
    app.jobs["held"].enqueue(0)
    app.jobs["work"].enqueue(1)
    process = start("--max-jobs", "2", "--burst")
    wait_until(lambda: "nothing is left to claim" in process.log, what="the end of the successor")
    (tmp_path / "go").touch()
    assert process.wait() == 0
    assert [number for number, _ in noted(tmp_path / "done")] == [1, 0]


@pytest.mark.slow
@pytest.mark.parametrize("slots", [1, 2])
def test_jobs_of_replaced_workers_keep_their_slots_until_they_end_or_their_worker_dies(
    start: Start, app: EchoMQ, queue: str, tmp_path: Path, slots: int
) -> None:
    def settles_at(jobs: int) -> list[int]:
        """Wait for the heartbeat of the worker that has no slot. It would have claimed before that."""
        wait_until(lambda: seen(app, queue).intersection(process.workers()[jobs:]), what="the next worker")
        assert app.run(metrics.counts(queue)).pending == len(held) - jobs
        return process.workers()

    (tmp_path / "slow exit").touch()
    held = [app.jobs["gated"].enqueue(number) for number in range(5)]
    process = start("--max-jobs", "1", "--concurrency", str(slots), "--grace", "0")
    first, *_ = settles_at(slots)
    (tmp_path / "end 0").touch()
    wait_until(lambda: len(noted(tmp_path / "begun")) > slots, what="a job in the free slot")
    assert alive(first), "the slot is free although the worker has yet to exit"
    (tmp_path / "slow exit").unlink()
    os.kill(settles_at(slots + 1)[1], signal.SIGKILL)
    settles_at(slots + 2)


@pytest.mark.slow
def test_worker_is_replaced_when_timed_out_threads_hold_all_slots_that_their_queue_may_use(
    start: Start, app: EchoMQ, queue: str, tmp_path: Path
) -> None:
    app.enqueue_many(app.jobs["hang"].s(number) for number in range(4))
    start("--max-jobs", "1000", "--concurrency", "4", "--queue", queue, "--queue", "idle")
    wait_until(lambda: len(noted(tmp_path / "begun")) == 4, what="the fourth job")
    assert sorted(Counter(pid for _, pid in noted(tmp_path / "begun")).values()) == [1, 3]


@pytest.mark.slow
def test_a_worker_that_is_full_of_timed_out_threads_is_replaced(
    start: Start, app: EchoMQ, queue: str, tmp_path: Path
) -> None:
    process = start("--max-jobs", "1000", "--concurrency", "2")
    for number in range(2):
        app.jobs["hang"].enqueue(number)
    app.jobs["work"].enqueue(2)
    wait_until(lambda: noted(tmp_path / "done"), what="the job that waits for a slot")
    (_, old), *_ = noted(tmp_path / "begun")
    ((number, new),) = noted(tmp_path / "done")
    assert (number, old != new) == (2, True)
    process.wait_for_log("slots are held by functions that are still running after their timeout")
    ended = Counts(0, 0, 0, dead=2, completed=1, failed=2)
    wait_until(lambda: app.run(metrics.counts(queue)) == ended, what="the three ends")


@pytest.mark.slow
def test_sighup_replaces_the_workers_one_after_another(start: Start, app: EchoMQ, queue: str) -> None:
    process = start("--processes", "2")
    before = serving(process, app, queue, 2)
    process.signal(signal.SIGHUP)
    wait_until(lambda: process.log.count("; replacing it") == 2, what="two ends")
    after = serving(process, app, queue, 2)
    assert not before & after
    replaced = [n for n, line in enumerate(process.log.splitlines()) if "; replacing it" in line]
    assert any("serving" in line for line in process.log.splitlines()[replaced[0] : replaced[1]])


def test_reload_restarts_workers_on_change_and_survives_an_import_error(
    start: Start, app: EchoMQ, queue: str, tmp_path: Path
) -> None:
    process = start("--reload")
    (first,) = serving(process, app, queue, 1)
    (tmp_path / "tasks.py").write_text("1 / 0")
    wait_until(lambda: "waiting for a source file to change" in process.log, what="the mistake")
    assert "ZeroDivisionError" in process.log
    assert not alive(first)
    (tmp_path / "tasks.py").write_text(TASKS.replace('note("done", number)', 'note("changed", number)'))
    app.jobs["work"].enqueue(1)
    wait_until(lambda: noted(tmp_path / "changed"), what="the new code")


@pytest.mark.chaos
@pytest.mark.deadline(150)
def test_sigterm_under_load_causes_no_lost_duplicated_or_failed_jobs(
    start: Start, app: EchoMQ, queue: str, tmp_path: Path
) -> None:
    jobs: list[Job[None]] = []
    done: list[tuple[int, int]] = []
    work = app.jobs["work"]
    for is_last in (False, False, True):
        numbers = range(len(jobs), total := len(jobs) + 1_500)
        jobs += app.enqueue_many(work.s(number, 0.003 * (number % 20)) for number in numbers)
        if is_last:  # more of these than there are slots, so that work is left however late the signal comes
            jobs += app.enqueue_many(app.jobs["outlasts"].s(total + number) for number in range(100))
            total = len(jobs)
        process = start("--processes", "2", "--concurrency", "40", "--grace", "600", "--log-level", "warning")
        # Counted from here: before it has run a job it may not hear signals yet.
        enough = len(done) + 250
        wait_until(lambda n=enough: len(noted(tmp_path / "done")) > n, what="some of the jobs")
        process.signal(signal.SIGTERM)
        assert process.wait() == 0
        begun, done = noted(tmp_path / "begun"), noted(tmp_path / "done")
        assert Counter(begun) == Counter(done), "whatever had begun has ended"
        counts = app.run(metrics.counts(queue))
        assert counts == Counts(total - len(done), 0, 0, 0, completed=len(done), failed=0)
    assert len(done) < total, "no signal came while there was work"
    assert max(Counter(number for number, _ in done).values()) == 1
    for job in jobs:
        row = app.run(metrics.row(queue, job.id))
        assert not row or (row.get("failures", b"0"), row.get("stalled", b"0")) == (b"0", b"0")


def test_worker_options_dict_matches_the_worker_signature() -> None:
    own = set(signature(Worker).parameters) - {"mq", "address"}
    assert own == set(WorkerOptionsDict.__annotations__)


def test_invalid_supervisor_arguments_are_refused_by_the_constructor(mq: EchoMQ) -> None:
    mq.job(name="work")(lambda: None)
    with pytest.raises(InvalidInputError, match="to a global variable of a module"):
        Supervisor(mq)
    with pytest.raises(InvalidInputError, match="processes must be from 1 to 1000, not 0"):
        Supervisor("tasks:mq", processes=0)
    with pytest.raises(InvalidInputError, match="remove one of them"):
        Supervisor("tasks:mq", reload=True, burst=True)


def test_supervisor_stop_works_from_another_thread(
    server: Server, app: EchoMQ, queue: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    name = "tasks_" + queue.replace("-", "_")
    (tmp_path / f"{name}.py").write_text(TASKS)
    monkeypatch.setenv("ECHOMQ_URL", server.url)
    monkeypatch.setenv("QUEUE", queue)
    monkeypatch.syspath_prepend(tmp_path)
    supervisor = Supervisor(f"{name}:mq", processes=1, grace=timedelta(hours=1))
    thread = threading.Thread(target=supervisor.run, daemon=True)
    thread.start()
    try:
        app.jobs["work"].enqueue(1)
        wait_until(lambda: noted(tmp_path / "done"), what="the job")
        (pid,) = supervisor.pids()
    finally:
        supervisor.stop()
        thread.join()
    assert not alive(pid)


@pytest.mark.slow
def test_a_worker_that_hangs_in_a_startup_hook_is_reported_and_not_killed(server, queue, tmp_path):
    hook = "@mq.on_startup\nasync def hang():\n    while not (here / 'go').exists(): await asyncio.sleep(0.01)\n"
    program = "from echomq.worker import supervisor as s; s._SLOW_START_S = 0.1; "
    program += "s.Supervisor('tasks:mq', processes=1, burst=True).run()"
    with closing(Process(tmp_path, TASKS + hook, server, queue, command=("-c", program))) as process:
        wait_until(lambda: process.log.count("is still starting after") >= 2)
        (tmp_path / "go").touch()
        assert process.wait() == 0, process.log


SHORT_OF_THREADS = """
import threading
start_thread = threading.Thread.start

def start_unless_refused(thread):
    if (here / thread.name).exists() and os.getpid() == supervisor:
        raise RuntimeError("can't start new thread")
    start_thread(thread)

if __name__ == "__main__":
    import logging
    from echomq import Supervisor
    logging.basicConfig(level="INFO")
    supervisor, threading.Thread.start = os.getpid(), start_unless_refused
    Supervisor("tasks:mq", processes=2).run()
"""


@pytest.mark.slow
@pytest.mark.parametrize("thread", ["echomq link", "echomq child"])
def test_supervisor_that_cannot_start_a_thread_keeps_its_other_worker_and_tries_again(
    app: EchoMQ, server: Server, queue: str, tmp_path: Path, thread: str
) -> None:
    with closing(Process(tmp_path, TASKS + SHORT_OF_THREADS, server, queue, command=("tasks.py",))) as process:
        serving(process, app, queue, 2)
        process.wait_for_log("worker 2 is process")
        first, second = process.workers()
        (tmp_path / thread).touch()
        os.kill(first, signal.SIGKILL)
        process.wait_for_log("could not be started: can't start new thread")
        (tmp_path / thread).unlink()
        wait_until(lambda: seen(app, queue) - {first, second}, what="another worker")
        wait_until(lambda: len(process.workers()) == 3)
        assert {child.pid for child in psutil.Process(process.process.pid).children()} == set(process.workers()[1:])
        process.signal(signal.SIGTERM)
        assert process.wait() == 0
    assert "Traceback" not in process.log
