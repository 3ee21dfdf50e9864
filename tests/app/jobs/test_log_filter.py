"""A job's own log lines name that job, and no other line does. `ways/test_running.py` covers every kind of job."""

from __future__ import annotations

import asyncio
import io
import json
import logging
import logging.handlers
from contextlib import suppress

import pytest

from echomq import JobLogFilter, Snooze, current_job, current_jobs
from echomq.cli.log_format import JsonFormatter, TextFormatter
from echomq.errors import InvalidInputError
from echomq.telemetry import hub
from support.apps import burst
from support.manual import snippet
from support.subprocesses import python

log = logging.getLogger("shop.orders")


@pytest.fixture
def capture(request):
    """Return a function that adds a handler to a logger, and returns a function that gives the handler's lines."""

    def add(formatter, *filters, logger=log):
        handler = logging.StreamHandler(io.StringIO())
        handler.formatter, handler.filters = formatter, [*filters]
        logger.addHandler(handler)
        request.addfinalizer(lambda: logger.removeHandler(handler))
        return lambda: handler.stream.getvalue().splitlines()

    return add


def test_concurrent_jobs_and_their_tasks_and_threads_name_their_own_job(mq, queue, capture):
    as_text, as_json = capture(TextFormatter()), capture(JsonFormatter())

    @mq.job(name="plain")
    def plain(number):
        log.warning("%d", number)

    @mq.job(name="coroutine")
    async def coroutine(number):
        async def child():
            await asyncio.sleep(0)
            plain(number)

        plain(number)
        await asyncio.gather(child(), asyncio.to_thread(plain, number))

    names = ["plain", "coroutine"] * 15
    sent = [mq.jobs[name].enqueue(number) for number, name in enumerate(names)]
    burst(mq)
    assert len(as_text()) == len(as_json()) == 60
    assert {line.partition("shop.orders: ")[2] for line in as_text()} == {
        f"{number} [{job.id} {names[number]}]" for number, job in enumerate(sent)
    }
    for line in map(json.loads, as_json()):
        number = int(line["message"])
        assert (line["job_id"], line["job_name"]) == (sent[number].id, names[number])
        assert (line["queue"], line["attempt"]) == (queue, 1)


def test_attempt_counts_failures_but_not_snoozes(mq, capture):
    attempts, errors = capture(logging.Formatter("%(attempt)s"), JobLogFilter()), [Snooze(0), OSError(), Snooze(0)]

    @mq.job(backoff=0)
    def work():
        log.warning("running")
        if errors:
            raise errors.pop()

    job = work.enqueue()
    while job.state() != "completed":
        burst(mq)
    assert attempts() == ["1", "1", "2", "2"]


def test_own_fields_win_and_the_filter_gives_none_outside_a_job(mq, queue, capture):
    as_json = capture(JsonFormatter())
    filtered = capture(logging.Formatter("%(job_id)s %(job_name)s %(queue)s %(attempt)s"), JobLogFilter())
    mq.job(name="pay")(lambda: log.warning("paid", extra={"job_id": 42})).enqueue()
    burst(mq)
    log.warning("outside")
    log.handle(logging.makeLogRecord({"levelno": logging.ERROR}))
    assert filtered() == [f"42 pay {queue} 1", "None None None None", "None None None None"]
    assert [json.loads(line).get("job_id", "absent") for line in as_json()] == [42, "absent", "absent"]


def test_buffered_record_keeps_its_job_when_another_job_flushes_it(mq, capture):
    lines = capture(logging.Formatter("%(job_id)s"), JobLogFilter())
    buffer = logging.handlers.MemoryHandler(3, target=log.handlers[-1])
    buffer.addFilter(JobLogFilter())
    write = mq.job(name="write")(lambda: bool(buffer.handle(logging.makeLogRecord({"levelno": logging.INFO}))))
    write()
    sent = [write.enqueue().id, write.enqueue().id]
    burst(mq, concurrency=1)
    assert lines() == ["None", *sent]


def test_batch_call_names_its_first_job_and_its_size(mq, queue, capture):
    as_text, as_json = capture(TextFormatter()), capture(JsonFormatter())

    @mq.batch(name="rows", queue=f"{queue}-rows", size=3, wait=60)
    def rows(items: list[int]):
        log.warning(current_jobs()[0].id)

    mq.enqueue_many(rows.s(item) for item in range(3))
    burst(mq)
    (line,) = map(json.loads, as_json())
    assert (line["job_id"], line["batch_size"]) == (line["message"], 3)
    assert as_text()[0].endswith(f" [{line['message']} rows, first of 3]")


def test_job_is_named_on_the_first_line_and_its_name_is_escaped(mq, capture):
    lines = capture(TextFormatter())
    job = mq.job(name="pay\u202e%s")(lambda: log.warning("one\ntwo")).enqueue()
    burst(mq)
    first, second = lines()
    assert (first.partition("shop.orders: ")[2], second) == (f"one [{job.id} pay\\u202e%s]", "  two")


@pytest.mark.parametrize(("logger", "is_named"), [("echomq.example", False), ("echomq_shop", True)])
def test_only_the_loggers_of_echomq_do_not_name_the_running_job(mq, capture, logger, is_named):
    lines = capture(TextFormatter(), logger=logging.getLogger(logger))
    job = mq.job(name="pay")(lambda: logging.getLogger(logger).error("paid")).enqueue()
    burst(mq)
    assert [job.id in line for line in lines()] == [is_named]


def test_observer_of_a_worker_is_in_no_job(mq, request):
    found, kinds = [], set()

    def observe(step):
        kinds.add(type(step).__name__)
        with suppress(InvalidInputError):
            found.append((step, current_job()))

    @mq.job(name="coroutine", max_attempts=1)
    async def coroutine():
        await asyncio.sleep(0)
        raise KeyError(current_job().id)

    plain = mq.job(name="plain")(lambda: current_job().id)
    mq.enqueue_many(job.s() for job in [plain, coroutine] * 20)
    request.addfinalizer(hub.observe(observe))
    burst(mq)
    assert kinds >= {"Started", "Completed", "Dead", "WorkerStopped"}
    assert found == []


DJANGO = """
import django, logging
from django.conf import settings
LOGGING = {
    "version": 1,
    "formatters": {"own": {"format": "{job_id} {message}", "style": "{"}},
    "handlers": {"console": {"class": "logging.StreamHandler", "formatter": "own"}},
    "root": {"handlers": ["console"]},
}
SNIPPET
settings.configure(LOGGING=LOGGING)
django.setup()
write = logging.warning
"""
SETUPS = {
    "dictConfig": "SNIPPET\nfrom logging import warning as write",
    "LOGGING.setdefault": DJANGO,
    "structlog": "SNIPPET\nwrite = structlog.get_logger().warning",
    "loguru": "SNIPPET\nwrite = logger.warning",
}
LOG_AND_RUN = """
import sys
write("in the web process")
assert not [name for name in sys.modules if name.startswith(("echomq.runtime", "echomq.worker"))]

from echomq import EchoMQ, Worker
mq = EchoMQ()
print("sent", mq.job(name="pay")(lambda: write("in the job")).enqueue().id)
Worker(mq, burst=True).run()
"""


@pytest.mark.slow
@pytest.mark.parametrize("setup", SETUPS)
def test_snippet_of_the_manual_names_the_job_and_imports_no_worker(server, setup):
    program = SETUPS[setup].replace("SNIPPET", snippet("observing.md", setup)) + LOG_AND_RUN
    done = python("-c", program, ECHOMQ_URL=server.url)
    assert (done.returncode, "Logging error" in done.stderr) == (0, False), done.stderr
    lines = (done.stdout + done.stderr).splitlines()
    (job_id,) = (line.split()[1] for line in lines if line.startswith("sent"))
    assert ["JOB" in line for line in lines if "in the web process" in line] == [False]
    assert [job_id in line for line in lines if "in the job" in line] == [True]
