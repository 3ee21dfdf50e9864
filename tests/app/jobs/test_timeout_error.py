"""`timeout_error` chooses the class that a timeout raises in a function with `cleanup`."""

import asyncio
from concurrent import futures

import pytest

from echomq import Cancelled, EchoMQ, Retry, Suspended, TimeLimitExceeded
from echomq.errors import JobCancelledError, JobDefinitionError
from support.cleanup_jobs import said_in, starting_workers
from support.servers import wait_until

CLEANS = {"process": True, "cleanup": 30}


@pytest.fixture
def start(tmp_path, server, queue):
    with starting_workers(tmp_path, server, queue) as start:
        yield start


@pytest.mark.slow
def test_time_limit_exceeded_passes_through_libraries_that_catch_errors(start, mq):
    more = """
import logging, multiprocessing, smtplib, threading

class Hangs:
    __fspath__ = __str__ = lambda self: hang()

def mail():
    silent = socket.create_server(("127.0.0.1", 0))
    threading.Thread(target=lambda: (silent.accept(), hang()), daemon=True).start()
    smtplib.SMTP(*silent.getsockname(), local_hostname="localhost")

def join():
    child = multiprocessing.get_context("fork").Process(target=hang)
    child.start()
    child.join()

def exists():
    os.path.exists(Hangs())

def log():
    logging.StreamHandler().handle(logging.makeLogRecord({"msg": Hangs()}))

@mq.job(name="calls", **times_out)
def calls(way: str):
    try:
        globals()[way]()
    except TimeLimitExceeded as error:
        return str(error)
"""
    jobs = [mq.remote("calls").enqueue(way) for way in ("mail", "join", "exists", "log")]
    assert start(more, "--burst", "--concurrency=1").wait() == 0
    assert [job.get(0) for job in jobs] == ["not done after 10 ms"] * 4


@pytest.mark.parametrize(
    ("kind", "seen"),
    [
        ("TimeLimitExceeded", "TimeoutError"),
        pytest.param("Interrupt", "TimeoutError", marks=pytest.mark.slow),
        pytest.param("SoftLimit", "SoftLimit", marks=pytest.mark.slow),
    ],
)
def test_attempt_fails_with_timeout_error_unless_the_class_is_an_ordinary_exception(start, mq, tmp_path, kind, seen):
    more = f"""
class Interrupt(BaseException):
    def __init__(self, text):
        super().__init__()

def resource():
    try:
        yield
    except Exception as error:
        say(f"dependency {{type(error).__name__}}")
        raise

@mq.job(name="hangs", timeout_error={kind}, retry_on={seen}, **times_out | dict(max_attempts=2, backoff=3600))
def hangs(_=Depends(resource)):
    try:
        current_job().step("slow", hang)
    except {kind} as error:
        say(f"function {{current_job().will_retry(error)}}")
        raise
"""
    job = mq.remote("hangs").enqueue()
    assert start(more, "--burst").wait() == 0
    assert said_in(tmp_path) == ["function True", f"dependency {seen}", f"hook {seen} True"]
    info = job.info()
    assert (info.state, info.failed_attempts[0].step) == ("scheduled", "slow")
    assert info.error.startswith(f"{seen}: not done after 10 ms\n")
    assert ", in hang\n" in info.error


@pytest.mark.slow
def test_time_limit_that_a_task_group_has_wrapped_fails_the_attempt_with_timeout_error(start, mq, tmp_path):
    more = """
async def blocks():
    hang()

async def in_group():
    async with asyncio.TaskGroup() as group:
        group.create_task(blocks())

mq.job(name="group", discard_on=TimeoutError, **times_out | dict(max_attempts=2))(lambda: asyncio.run(in_group()))
"""
    job = mq.remote("group").enqueue()
    assert start(more, "--burst").wait() == 0
    assert (job.state(), said_in(tmp_path)) == ("dead", ["hook TimeoutError False"])
    assert ", in blocks\n" in job.info().error


@pytest.mark.slow
def test_cancel_raises_cancelled_in_a_function_that_has_a_timeout_error(start, mq, tmp_path):
    more = """
@mq.job(name="hangs", **times_out | dict(timeout=3600))
def hangs():
    try:
        hang()
    except BaseException as error:
        say(type(error).__name__)
        raise
"""
    job = mq.remote("hangs").enqueue()
    worker = start(more, "--burst")
    wait_until((tmp_path / "ready").exists)
    job.cancel()
    assert worker.wait() == 0
    assert (said_in(tmp_path), job.state()) == (["Cancelled", "hook Cancelled False"], "dead")


@pytest.mark.parametrize(
    "kind",
    [
        *(BaseException, SystemExit, KeyboardInterrupt, GeneratorExit, StopIteration),
        *(asyncio.CancelledError, futures.CancelledError),
        *(Retry, Cancelled, Suspended, JobCancelledError, type("OwnExit", (SystemExit,), {})),
    ],
)
def test_class_that_means_something_else_to_a_worker_is_refused(kind):
    with pytest.raises(JobDefinitionError, match=f"timeout_error cannot be {kind.__name__}"):
        EchoMQ().job(timeout_error=kind, **CLEANS)


@pytest.mark.parametrize("given", [TimeoutError("late"), "TimeoutError", str, (TimeoutError,), False], ids=repr)
def test_value_that_is_no_exception_class_is_refused(given):
    with pytest.raises(JobDefinitionError, match=r"timeout_error.*exception class"):
        EchoMQ().job(timeout_error=given, **CLEANS)


@pytest.mark.parametrize("kind", [UnicodeDecodeError, ExceptionGroup])
def test_class_that_needs_more_than_a_text_is_refused(kind):
    with pytest.raises(JobDefinitionError, match=f"timeout_error.*one text.*{kind.__name__}"):
        EchoMQ().job(timeout_error=kind, **CLEANS)


def test_option_is_refused_without_cleanup_and_on_a_batch_function():
    with pytest.raises(JobDefinitionError, match="timeout_error needs cleanup"):
        EchoMQ().job(process=True, timeout=5, timeout_error=TimeLimitExceeded)
    with pytest.raises(JobDefinitionError, match=r"batch.*timeout_error"):
        EchoMQ().batch(queue="rows", size=2, process=True, timeout_error=TimeLimitExceeded)


@pytest.mark.parametrize("option", ["retry_on", "discard_on"])
def test_retry_filter_that_could_never_match_the_timeout_is_refused(option):
    with pytest.raises(JobDefinitionError, match=f"{option}.*TimeLimitExceeded.*TimeoutError"):
        EchoMQ().job(**{option: TimeLimitExceeded}, **CLEANS)
    EchoMQ().job(timeout_error=TimeLimitExceeded, **{option: (TimeLimitExceeded, TimeoutError)}, **CLEANS)
