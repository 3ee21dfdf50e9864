"""What a worker leaves running delays the exit of its process: for a limited time if the worker is being replaced."""

import signal

import pytest

from support.servers import wait_until
from support.subprocesses import NOTING, noted, starting

pytestmark = pytest.mark.slow

TASKS = f"""{NOTING}
import atexit, multiprocessing, threading
from echomq.worker.lifecycle import exit_watch, own_process
from echomq.worker import supervisor

atexit.register(note, "exited", 0)
exit_watch.CLEANUP_TIMEOUT_S = 0.01

def linger():
    while not (here / "go").exists():
        time.sleep(0.01)
    note("lingered", 0)

def leave_thread():
    threading.Thread(target=linger, name="client").start()
"""
SHORT_MARGIN = "own_process.MARGIN_S = supervisor.MARGIN_S = 0.2\n"


@pytest.fixture
def start(tmp_path, server, queue):
    with starting(tmp_path, TASKS, server, queue, signal.SIGINT) as start:
        yield lambda *options, more: start(*options, tasks=TASKS + more)
        (tmp_path / "go").touch()


def job_that(statement):
    return f"@mq.job(name='work')\nasync def work() -> None:\n    {statement}\n"


@pytest.mark.parametrize(
    ("statement", "logged"),
    [
        ("leave_thread()", "exiting without waiting for these threads: client"),
        ("asyncio.get_running_loop().run_in_executor(None, linger)", "exiting without waiting for these threads: "),
        ("multiprocessing.get_context('spawn').Process(target=linger).start()", "terminating process"),
        ("atexit.register(linger)", "without waiting any longer for its atexit functions"),
    ],
    ids=["thread", "executor", "process", "atexit"],
)
def test_replaced_worker_exits_despite_what_a_job_has_left_running(start, mq, statement, logged):
    jobs = [mq.remote("work").enqueue() for _ in range(2)]
    worker = start("--max-jobs=1", "--concurrency=1", "--grace=0", "--burst", more=SHORT_MARGIN + job_that(statement))
    assert worker.wait() == 0
    assert [job.state() for job in jobs] == ["completed"] * 2
    assert logged in worker.log


def test_replaced_worker_waits_for_a_thread_within_the_grace_period(start, mq, tmp_path):
    mq.remote("work").enqueue()
    worker = start("--max-jobs=1", "--grace=600", "--burst", more=SHORT_MARGIN + job_that("leave_thread()"))
    worker.wait_for_log("is waiting for these threads: client")
    (tmp_path / "go").touch()
    assert worker.wait() == 0
    ((_, pid),) = noted(tmp_path / "lingered")
    assert (0, pid) in noted(tmp_path / "exited")


@pytest.mark.parametrize("options", [(), ("--max-jobs=9",)], ids=["alone", "supervised"])
def test_worker_that_is_not_replaced_names_a_thread_and_waits_for_it(start, mq, tmp_path, options):
    mq.remote("work").enqueue()
    limit = "exit_watch.limit_exit = lambda *_: os._exit(7)\n"
    worker = start("--grace=0", "--burst", *options, more=limit + job_that("leave_thread()"))
    worker.wait_for_log("is waiting for these threads: client")
    (tmp_path / "go").touch()
    assert worker.wait() == 0
    assert len(noted(tmp_path / "lingered")) == 1


def test_supervised_worker_that_fails_to_start_exits_despite_a_thread(start, tmp_path):
    hooks = "mq.on_startup(leave_thread)\nmq.on_startup(lambda: 1 / 0)\n"
    worker = start("--max-jobs=9", "--grace=0", more=SHORT_MARGIN + hooks + job_that("pass"))
    assert worker.wait() == 1
    assert "ZeroDivisionError" in worker.log
    wait_until(lambda: noted(tmp_path / "exited"), what="the atexit function")


def test_supervised_worker_that_has_ended_leaves_its_atexit_functions_only_at_a_second_signal(start, mq, tmp_path):
    mq.remote("work").enqueue()
    statement = "atexit.register(linger); atexit.register(note, 'exiting', 0)"
    worker = start("--max-jobs=9", "--grace=600", "--burst", more=job_that(statement))
    wait_until((tmp_path / "exiting").exists)
    worker.signal(signal.SIGTERM)
    worker.signal(signal.SIGINT)
    worker.wait_for_log("is exiting without waiting for its atexit functions")
    assert worker.wait() == 0


def test_supervised_worker_exits_at_the_first_signal_while_it_imports_the_app(start, tmp_path):
    hang = "if 'ECHOMQ_PROCESS' in os.environ:\n    note('importing', 0)\n    linger()\n"
    worker = start("--max-jobs=9", "--grace=600", more=job_that("pass") + hang)
    wait_until((tmp_path / "importing").exists)
    worker.signal(signal.SIGTERM)
    assert worker.wait() == 0
    assert not noted(tmp_path / "lingered")
