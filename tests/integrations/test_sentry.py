"""`Sentry()` reports each job that dies once, with the real SDK beside its logging integration.

The SDK patches threads and logging for good, so it runs in one worker of its own, whose events all tests read.
"""

from __future__ import annotations

import json
import signal
from collections import Counter
from contextlib import closing
from typing import Any

import pytest

from echomq import EchoMQ, jobs, mint
from support.servers import Server, wait_until
from support.subprocesses import Process, python

TASKS = """
import asyncio, contextlib, dataclasses, json, logging, os, time
import sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration
from sentry_sdk.transport import Transport
from echomq import Cancel, Discard, EchoMQ, Failure, Retry, Snooze, current_job, flow
from echomq.worker.execution.timeouts import Limit
from echomq.sentry import Sentry
from echomq.telemetry import hub

hub.observe(lambda step: None)  # the worker then logs the deaths of parents too

# However slow the hooks are, a coroutine times out only once it has begun, and only the stubborn one is abandoned.
begun, expire, abandon = set(), Limit._expire, Limit._abandon
def expire_once_begun(limit):
    if limit._task in begun: expire(limit)
    else: limit._deadlines.watch(limit, limit._task.get_loop().time() + 0.01, limit._expire)
Limit._expire = expire_once_begun
Limit._abandon = lambda limit: limit._context.name == "stubborn" and abandon(limit)

class ToFile(Transport):
    def capture_envelope(self, envelope):
        if (event := envelope.get_event()) is not None:
            with open("events", "a") as file:
                file.write(json.dumps(event) + "\\n")

mq = EchoMQ(middleware=[Sentry()], max_attempts=2, backoff=0)
sentry_sdk.init(
    transport=ToFile(), auto_enabling_integrations=False, integrations=[LoggingIntegration(event_level=logging.ERROR)]
)
sentry_sdk.add_breadcrumb(message="at import")

def fail():
    job = current_job()
    sentry_sdk.set_tag(f"set by {job.name}", "yes")
    sentry_sdk.add_breadcrumb(message=f"in {job.name} {job.attempt}")
    raise ValueError("no")

@dataclasses.dataclass(frozen=True)
class Frozen(Exception):
    code: int

@mq.middleware
class Inner:
    def before(self, job):
        if job.name == "refused":
            raise PermissionError

def job(**options):
    return lambda function: mq.job(name=function.__name__, **options)(function)

@job()
def plain(): fail()
@job()
async def awaited():
    await asyncio.sleep(0)
    fail()
@job(process=True)
def in_process(): fail()
@job(discard_on=ValueError)
def not_retried(): fail()
@job()
def frozen(): raise Frozen(3)
@job()
def refused(): ...
@job()
def queries():
    with sentry_sdk.start_span(name="SELECT 1"): pass  # as the SDK does for each query and request
    fail()
@job()
def asks_again():
    try: fail()
    except ValueError: raise Retry()
@job()
def discards(): raise Discard("no such customer")
@job()
def discards_from(): raise Discard("no such customer") from KeyError(7)

async def in_group(error):
    async with asyncio.TaskGroup(): raise error
@job()
async def group_fails(): await in_group(ValueError("no"))
@job()
async def group_discards(): await in_group(Discard("no such customer"))
@job()
async def group_cancels(): await in_group(Cancel("the order is gone"))

@job()
def recovers():
    if current_job().attempt == 1: fail()
snoozed = []
@job(max_attempts=1)
def snoozes():
    if not snoozed:
        snoozed.append(True)
        raise Snooze(0)
@job(max_attempts=1)
def waits(): current_job().sleep("nap", 0)
@job(max_attempts=1)
async def waits_awaited(): await current_job().asleep("nap", 0)
@job()
def repeats_a_name(): current_job().step("page", int), current_job().step("page", int)
@job()
def cancels(): raise Cancel("the order is gone")
@job(max_attempts=1)
async def handed_back(): await asyncio.Event().wait()
@job()
def logs(): logging.getLogger("shop").error("out of stock", extra={"job_id": 1})

@job(timeout=0.05)
async def slow_awaited():
    begun.add(asyncio.current_task())
    await asyncio.Event().wait()
@job(timeout=0.05)
def slow_plain():
    while not current_job().cancelled: time.sleep(0.01)
    fail()
@job(timeout=3, max_attempts=1)
async def stubborn():
    begun.add(asyncio.current_task())
    while not current_job().cancelled:
        with contextlib.suppress(asyncio.CancelledError): await asyncio.sleep(0.01)
    fail()
@job(timeout=0.05, process=True, max_attempts=1)
def slow_in_process(): time.sleep(60)
@job(process=True)
def crashes(): os._exit(3)
@job(expires=0.001)
def expires(): ...

@job()
def child(): fail()
@job()
def parent(): ...
@job()
def callback(failure: Failure): fail()
@job(on_dead=callback)
def called_back(): fail()
@job()
def scheduled(): fail()

if __name__ == "__main__":
    mq.enqueue_many(each.s() for each in mq.jobs.values() if each not in (child, parent, callback, scheduled))
    flow(parent.s(), [child.s()]).enqueue()
    scheduled.cron("0 0 29 2 *", name="rare").register()
    mq.schedule("rare").run_now()
"""

RAISED = {
    **dict.fromkeys(("plain", "awaited", "in_process", "not_retried", "asks_again"), "ValueError"),
    **dict.fromkeys(("child", "callback", "called_back", "scheduled", "queries"), "ValueError"),
    "frozen": "Frozen",
    "group_fails": "ExceptionGroup",
    "refused": "PermissionError",
    "discards_from": "Discard",
    "slow_awaited": "TimeoutError",
}
DECIDED_BY_THE_WORKER = {
    "discards": "discarded: no such customer",
    "group_discards": "discarded: no such customer",
    "repeats_a_name": "discarded: step 'page' is used twice",
    "slow_plain": "TimeoutError: not done after 50 ms; its function still runs",
    "slow_in_process": "TimeoutError: not done after 50 ms; its process was killed",
    "stubborn": "TimeoutError: not done after 3000 ms; its coroutine was cancelled and still runs",
    "expires": "expired: ",
}

Events = list[dict[str, Any]]


@pytest.fixture(scope="module")
def events(tmp_path_factory: pytest.TempPathFactory) -> Events:
    folder = tmp_path_factory.mktemp("sentry")
    (folder / "tasks.py").write_text(TASKS)

    def all_but_one_have_ended() -> bool:
        (queue,) = mq.inspect.queues()
        return (queue.pending, queue.scheduled, queue.active) == (0, 0, 1)

    with Server() as server, EchoMQ(server.url) as mq:
        mq.run(jobs.enqueue("default", mint(), b"not an envelope"))
        sender = python("tasks.py", folder=folder, ECHOMQ_URL=server.url)
        assert sender.returncode == 0, sender.stderr
        with closing(Process(folder, TASKS, server, "", "--grace", "0", "--pool", "1")) as worker:
            wait_until(all_but_one_have_ended, what="the jobs have ended")
            worker.signal(signal.SIGTERM)
            assert worker.wait() == 0, worker.log
    assert "handed_back attempt 1 handed back" in worker.log
    assert "slow_plain attempt 2 dead" in worker.log
    return [json.loads(line) for line in (folder / "events").read_text().splitlines()]


def name_of(event: dict[str, Any]) -> str | None:
    return event.get("tags", {}).get("echomq.name")


def event_of(events: Events, name: str) -> dict[str, Any]:
    (event,) = [each for each in events if name_of(each) == name]
    return event


def test_dead_jobs_are_reported_once_while_retries_cancellations_and_parents_are_not(events: Events) -> None:
    assert Counter(map(name_of, events)) == dict.fromkeys([*RAISED, *DECIDED_BY_THE_WORKER, "logs"], 1) | {None: 2}


@pytest.mark.parametrize("name", RAISED)
def test_the_last_exception_is_reported_as_unhandled(events: Events, name: str) -> None:
    event = event_of(events, name)
    last = event["exception"]["values"][-1]
    assert last["type"] == RAISED[name]
    assert {"type": "echomq", "handled": False}.items() <= last["mechanism"].items()
    assert (event["transaction"], event["tags"]["echomq.queue"]) == (name, "default")
    assert event["tags"]["echomq.id"] == event["contexts"]["echomq"]["id"]


@pytest.mark.parametrize("name", ["plain", "awaited", "in_process"])
def test_each_run_has_an_isolated_sentry_scope(events: Events, name: str) -> None:
    event = event_of(events, name)
    assert [tag for tag in event["tags"] if tag.startswith("set by")] == [f"set by {name}"]
    assert [each["message"] for each in event["breadcrumbs"]["values"]] == [f"in {name} 2"]
    assert event["contexts"]["echomq"]["attempt"] == 2
    assert event["exception"]["values"][-1]["stacktrace"]["frames"][-1]["function"] == "fail"
    traces = [each["contexts"]["trace"]["trace_id"] for each in events]
    assert traces.count(event["contexts"]["trace"]["trace_id"]) == 1


def test_first_attempt_event_includes_wait_ms(events: Events) -> None:
    assert event_of(events, "not_retried")["contexts"]["echomq"]["wait_ms"] >= 1


@pytest.mark.parametrize("name", DECIDED_BY_THE_WORKER)
def test_dead_job_without_a_traceback_is_reported_as_a_message(events: Events, name: str) -> None:
    event, error = event_of(events, name), DECIDED_BY_THE_WORKER[name]
    assert event["message"].startswith(f"{name} is dead: {error}")
    assert (event["level"], event["fingerprint"]) == ("error", ["echomq", name, error.partition(":")[0]])


def test_crashed_or_unreadable_job_is_reported_as_a_message(events: Events) -> None:
    unreadable, stalled = sorted(each["message"] for each in events if name_of(each) is None)
    assert " of default is dead: " in unreadable
    assert stalled.startswith("queue default: 1 stalled job is dead: JOB")


def test_the_errors_that_a_job_logs_are_still_reported(events: Events) -> None:
    assert event_of(events, "logs")["logentry"]["message"] == "out of stock"


BATCHES = """
import os, sentry_sdk
from echomq import EchoMQ, Worker
from echomq.sentry import Sentry

class Printing(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            os.write(1, f"{event['transaction']} {event.get('user')}{os.linesep}".encode())  # threads mix up prints

sentry_sdk.init(dsn="http://key@127.0.0.1/1", transport=Printing, auto_enabling_integrations=False)
mq = EchoMQ(middleware=[Sentry()], max_attempts=1)

@mq.batch(name="plain", queue="batches", size=2)
def plain(users: list[str]) -> None:
    sentry_sdk.set_user({"id": users[0]})
    other.enqueue()

@mq.batch(name="awaited", queue="batches", size=2)
async def awaited(users: list[str]) -> None:
    sentry_sdk.set_user({"id": users[0]})
    await other.aenqueue()

@mq.job(name="other")
def other() -> None:
    raise ValueError

plain.enqueue("ada"), awaited.enqueue("grace")
Worker(mq, burst=True).run()
"""


@pytest.mark.slow
def test_scope_data_set_by_a_batch_function_does_not_leak_to_other_jobs(start_server) -> None:
    done = python("-c", BATCHES, ECHOMQ_URL=start_server().url)
    assert done.stdout.splitlines() == ["other None"] * 2, done.stderr


WITHOUT_MIDDLEWARE = """
import logging, os, sentry_sdk
from echomq import EchoMQ, Worker, current_job

class Printing(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            crumbs = [each["message"] for each in event["breadcrumbs"]["values"]]
            os.write(1, f"{event['message']} {event.get('user')} {crumbs} {event['tags']}{os.linesep}".encode())

sentry_sdk.init(dsn="http://key@127.0.0.1/1", transport=Printing, auto_enabling_integrations=False)
sentry_sdk.set_tag("region", "north")
logging.basicConfig(level=logging.INFO)
mq = EchoMQ()

def work(*_):
    sentry_sdk.capture_message(current_job().name)
    sentry_sdk.set_user({"id": "ada"})
    sentry_sdk.add_breadcrumb(message="read ada's records")

async def awaited():
    work()

JOBS = [mq.job(name="plain")(work), mq.job(name="awaited")(awaited), mq.job(name="process", process=True)(work)]

if __name__ == "__main__":
    for job in JOBS * 2:
        job.enqueue()
    Worker(mq, burst=True, concurrency=1, pool=1).run()
    with mq.eager():
        for job in JOBS * 2:
            job.enqueue()

    @mq.middleware
    class Login:
        async def before(self, job):
            work()

    batch = mq.batch(name="batch", queue="rows", size=2)(lambda rows: None)
    batch.enqueue(1), batch.enqueue(2)
    Worker(mq, burst=True).run()
"""


@pytest.mark.slow
def test_each_job_has_its_own_scope_without_the_middleware(start_server, tmp_path) -> None:
    (tmp_path / "main.py").write_text(WITHOUT_MIDDLEWARE, encoding="utf-8")
    done = python("main.py", folder=tmp_path, ECHOMQ_URL=start_server().url)
    names = ["plain", "awaited", "process"] * 4 + ["batch"] * 2
    assert sorted(done.stdout.splitlines()) == sorted(f"{name} None [] {{'region': 'north'}}" for name in names), (
        done.stderr
    )


LAYERS = """
from echomq.worker.execution.framework_scopes import sentry_layers

def show():
    print(*(len(sentry_layers(has_codec=has_codec)) for has_codec in (False, True)))

show()
import sentry_sdk
show()
sentry_sdk.init(dsn="http://key@127.0.0.1/1", default_integrations=False)
show()
"""


@pytest.mark.slow
def test_sdk_that_is_only_imported_costs_jobs_nothing_unless_a_codec_must_hide_their_arguments() -> None:
    done = python("-c", LAYERS)
    assert done.stdout.splitlines() == ["0 0", "0 1", "1 1"], done.stderr


WITH_LOG_FILTER = """
import logging, sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration
from echomq import EchoMQ, JobLogFilter
from echomq.sentry import Sentry

EchoMQ(middleware=[Sentry()])
sentry_sdk.init(
    before_send=lambda event, hint: print(hint["log_record"].msg),
    auto_enabling_integrations=False,
    integrations=[LoggingIntegration(event_level=logging.ERROR)],
)
logging.basicConfig()
logging.root.handlers[0].addFilter(JobLogFilter())
logging.getLogger("echomq.worker").error("about the server")
logging.getLogger("echomq.worker").error("about a job", extra={"job_id": "JOB"})
"""


@pytest.mark.slow
def test_job_log_filter_does_not_hide_the_workers_other_errors_from_sentry():
    done = python("-c", WITH_LOG_FILTER)
    assert done.stdout == "about the server\n", done.stderr
