"""Python flushes a module's open files at its exit, unless a daemon thread still refers to the module's app."""

import signal

import pytest

from support.requirements import require_linux
from support.servers import wait_until
from support.subprocesses import NOTING, starting

pytestmark = pytest.mark.slow

# This is a module of its own, because the patch would otherwise keep the globals of `tasks` alive.
LATE_THREADS = """
import atexit, threading, time

def run(thread, run=threading.Thread.run):
    target_and_arguments = vars(thread).copy()
    run(thread)
    if thread.name == "echomq signals":
        time.sleep(0.3)  # as on a busy machine, it ends only after the worker

threading.Thread.run = run

@atexit.register
def wait_for_threads_that_were_told_to_end_earlier():
    for thread in threading.enumerate():
        is_late = thread.name in ("echomq signals", "echomq link", "echomq supervisor") or hasattr(thread, "interval")
        if thread.daemon and not is_late:
            thread.join()
"""

TASKS = f"""{NOTING}
import late_threads

unclosed = open(here / "unclosed", "a")
if "--preload" in sys.argv:
    unclosed.write("import\\n")
    __import__("gc").freeze()

def write(text: str) -> bool:
    return unclosed.write(text + "\\n") > 0

mq.job(name="plain", timeout=60)(write)

@mq.job(name="coroutine")
async def coroutine(text: str) -> bool:
    return write(text)

@mq.job(name="apart", process=True)
def apart(text: str) -> bool:
    return write(text)

@mq.job(name="cancelled", process=True, cleanup=60)
def cancelled() -> None:
    write("cancelled")
    note("started", 0)
    time.sleep(600)
"""


OPENING = f"""{NOTING}
import atexit, gc, os

frozen = os.open(here / "frozen", os.O_CREAT | os.O_APPEND | os.O_WRONLY)

class Last:
    def __del__(self, count=gc.get_freeze_count, file=frozen, write=os.write):
        write(file, b"%r " % (count() > 0))

sys.last = Last()
files = []
atexit.register(lambda: [file.write(", atexit") for file in files])

@mq.job(name="opens", process=True)
def opens() -> None:
    files.append(open(here / "opened", "w"))
    files[0].write("job")
"""


@pytest.fixture
def start(tmp_path, server, queue):
    (tmp_path / "late_threads.py").write_text(LATE_THREADS)
    with starting(tmp_path, TASKS, server, queue, signal.SIGINT) as start:
        yield start


@pytest.mark.usefixtures("with_and_without_preload")
@pytest.mark.parametrize(
    ("option", "workers"), [("--burst", 1), ("--grace=60", 1), ("--processes=2", 2)], ids=["burst", "signal", "two"]
)
def test_text_that_jobs_wrote_to_an_open_file_is_flushed_at_the_exit(start, mq, tmp_path, option, workers):
    names = ["apart", "coroutine", "plain"]
    jobs = [mq.remote(name).enqueue(name) for name in names]
    worker = start(option)
    assert all(job.get() for job in jobs)
    if option != "--burst":
        wait_until(lambda: worker.log.count(" job functions, ") == workers, what="the start of every worker")
        worker.signal(signal.SIGTERM)
    assert worker.wait() == 0
    assert sorted((tmp_path / "unclosed").read_text().split()) == sorted(names + ["import"] * len(worker.templates()))


def test_fork_flushes_what_a_job_opened_and_atexit_wrote_and_leaves_the_heap_frozen(start, mq, tmp_path):
    require_linux("--preload")
    job = mq.remote("opens").enqueue()
    assert (start("--preload", "--burst", tasks=OPENING).wait(), job.state()) == (0, "completed")
    assert (tmp_path / "opened").read_text() == "job, atexit"
    assert sorted((tmp_path / "frozen").read_text().split()) == ["False", "True"], "only the first process unfreezes"


def test_job_process_flushes_an_open_file_after_a_cancel_too(start, mq, tmp_path):
    job, worker = mq.remote("cancelled").enqueue(), start("--burst")
    wait_until((tmp_path / "started").exists)
    job.cancel()
    assert worker.wait() == 0
    assert (tmp_path / "unclosed").read_text() == "cancelled\n"
