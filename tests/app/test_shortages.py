"""A shortage of files, threads or memory is not remembered, not blamed on the job, and not waited for forever."""

import json
from dataclasses import dataclass

import pytest

from echomq import EchoMQ, State, chain, previous
from echomq.app.payload import encoding, return_values
from support.apps import burst
from support.subprocesses import SOURCE, python

START = """
import json, os, sys, threading
from echomq import EchoMQ, Worker
from support import shortages
from support.servers import wait_until

mq = EchoMQ(default_queue=os.environ["QUEUE"])
"""


@pytest.fixture
def run(server, queue, request):
    """Runs a program in a process of its own, since a limit on files applies to a whole process."""

    def run(program):
        path = f"{SOURCE}:{request.config.rootpath / 'tests'}"
        done = python("-c", START + program, ECHOMQ_URL=server.url, QUEUE=queue, PYTHONPATH=path)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    return run


@pytest.mark.slow
@pytest.mark.parametrize(
    ("shortage", "cause"), [("no_files", "Too many open files"), ("no_threads", "can't start new thread")]
)
def test_blocking_wait_that_cannot_start_names_the_cause_and_the_next_wait_works(run, shortage, cause):
    error, result = run(f"""
from echomq.errors import DisconnectedError

job = mq.job(name="answer")(lambda: 42).enqueue()
try:
    with shortages.{shortage}():
        job.get(1)
except DisconnectedError as raised:
    error = str(raised)
threading.Thread(target=Worker(mq, burst=True).run).start()
print(json.dumps([error, job.get(30)]))
""")
    assert cause in error
    assert result == 42


@pytest.mark.slow
def test_unreadable_zone_postpones_its_jobs_lets_other_schedules_run_and_is_read_again(run):
    ran_meanwhile, message = run("""
import logging, zoneinfo
from echomq import Hours
from echomq.timetables import hours_opening, time_zones

ran, logged = [], []
logging.getLogger("echomq.worker").addFilter(lambda record: logged.append(record.getMessage()))

@mq.job(name="note", max_attempts=1)
async def note(what: str):
    ran.append(what)

note.cron("* * * * * *", name="utc", tz="UTC").register("utc")
note.cron("* * * * * *", name="tokyo", tz="Asia/Tokyo").register("tokyo")
worker = Worker(mq)
serving = threading.Thread(target=worker.run, daemon=True)
serving.start()
wait_until(lambda: {"utc", "tokyo"} <= set(ran))
mq.queue(os.environ["QUEUE"]).pause()
job = note.options(during=Hours("00:00-24:00", tz="America/Chicago")).enqueue("hours")
with shortages.no_files():
    for clear in (time_zones._zone.cache_clear, hours_opening._opening.cache_clear, zoneinfo.ZoneInfo.clear_cache):
        clear()  # as in a worker that has not met these zones yet
    mq.queue(os.environ["QUEUE"]).resume()
    wait_until(lambda: sum(f"postponing job {job.id}" in line for line in logged) >= 2)
    ran.clear()
    wait_until(lambda: ran.count("utc") >= 2)
    meanwhile = sorted(set(ran))
wait_until(lambda: {"hours", "tokyo"} <= set(ran))
worker.stop()
serving.join()
print(json.dumps([meanwhile, next(line for line in logged if "postponing" in line)]))
""")
    assert ran_meanwhile == ["utc"]
    assert message.endswith("could not read the time zone 'America/Chicago': Too many open files")


class OutOfMemory:
    """Raises `MemoryError` in the next `times` calls of the functions that it wraps."""

    times = 0

    def around(self, function):
        def call(*args):
            if self.times:
                self.times -= 1
                raise MemoryError
            return function(*args)

        return call


memory = OutOfMemory()


@dataclass
class Order:
    number: int

    def __post_init__(self):
        memory.around(int)()


@dataclass
class Refund:
    reason: str


class Reversing:
    name = "reversing"

    def encode(self, data, /):
        return data[::-1]

    decode = encode


@pytest.mark.parametrize("step", ["envelope", "codec", "body", "argument", "union"])
@pytest.mark.parametrize(("times", "state"), [(4, State.COMPLETED), (5, State.DEAD)])
def test_memory_error_while_decoding_fails_one_attempt(server, queue, monkeypatch, step, times, state):
    codec, received = Reversing(), []
    with EchoMQ(server.url, default_queue=queue, codec=codec if step in ("codec", "body") else None) as mq:
        options = {"max_attempts": 5, "backoff": 0, "retry_on": ConnectionError}

        @mq.job(name="argument", **options)
        def plain(order: Order):
            received.append(order)

        @mq.job(name="union", **options)
        def union(order: Order | Refund):
            received.append(order)

        job = (union if step == "union" else plain).enqueue(order := Order(7))
        places = {"envelope": (encoding, "_decode"), "body": (encoding, "_decode_body"), "codec": (codec, "decode")}
        if step in places:
            monkeypatch.setattr(*places[step], memory.around(getattr(*places[step])))
        monkeypatch.setattr(memory, "times", times)
        burst(mq)
        assert (job.state(), memory.times) == (state, 0)
        if state is State.DEAD:
            assert (job.info().failures, job.info().error.split()[0].rstrip(":")) == (5, "MemoryError")
        else:
            assert received == [order]


def test_memory_error_while_decoding_a_childs_result_fails_one_attempt(mq, monkeypatch):
    received = []

    @mq.job
    def first() -> int:
        memory.times = 4
        return 7

    @mq.job(max_attempts=5, backoff=0)
    def second(number: int):
        received.append(number)

    monkeypatch.setattr(return_values, "_decode", memory.around(return_values._decode))
    chain(first.s(), second.s(previous())).enqueue()
    burst(mq)
    assert (received, memory.times) == ([7], 0)
