"""A resumed `gather` gives each call its own result, whatever the order of the calls."""

from __future__ import annotations

import os
import re
from itertools import count

import pytest

from echomq import EchoMQ, Middleware, Sending, current_job
from echomq.app.jobs.resuming import gather
from echomq.app.jobs.resuming.memo import Memo
from echomq.protocol.keys import keys
from echomq.runtime.outcomes import RELEASED
from support.apps import burst
from support.resuming import after, death, entries, row
from support.servers import Server, wait_until


def echo_job(mq: EchoMQ):
    @mq.job(name="echo")
    def echo(value: object = None) -> object:
        job = current_job()
        return [value, job.lane and job.lane == mq.lane("a").id, job.meta.get("shop")]

    return echo


def reversing(mq: EchoMQ, calls, **options):
    """A job whose later runs give the calls in the opposite order."""
    runs = count()

    @mq.job(name="report", **options)
    def report() -> list[object]:
        if next(runs):
            return current_job().gather("all", calls(True)[::-1])[::-1]
        return current_job().gather("all", calls(False))

    return report.enqueue()


class Salted:
    """Like encryption, it gives other bytes each time."""

    name = "salted"

    def encode(self, data: bytes) -> bytes:
        return os.urandom(4) + data[::-1]

    def decode(self, data: bytes) -> bytes:
        return data[:3:-1]


class Trace(Middleware):
    def before_enqueue(self, sending: Sending) -> None:
        sending.meta["trace"] = os.urandom(4).hex()


@pytest.mark.parametrize("codec", [None, Salted()])
def test_reordered_calls_are_matched_by_arguments_lane_and_meta(server: Server, queue: str, caplog, codec) -> None:
    with EchoMQ(server.url, default_queue=queue, codec=codec, middleware=[Trace()]) as mq:
        echo = echo_job(mq)

        def calls(is_later: bool):
            return [
                *(echo.s(each) for each in ("a", "b", "a", [1, 2], [2, 1])),
                echo.after(seconds=0 if not is_later else 7).s({"set": [4, 3] if is_later else [3, 4]}),
                *(echo.options(lane=lane).s() for lane in "ab"),
                *(echo.options(meta={"shop": shop}).s() for shop in "ab"),
            ]

        job = reversing(mq, calls)
        burst(mq)
        values, lanes, shops = zip(*job.get(0), strict=True)
    assert values[:6] == ("a", "b", "a", [1, 2], [2, 1], {"set": [3, 4]})
    assert (lanes[6:8], shops[8:], "by position" in caplog.text) == ((True, False), ("a", "b"), False)


@pytest.mark.parametrize(
    ("first", "later"),
    [
        ([1, 2, 3], [2, 3, 4]),
        ([[1], [2]], [[3, 4], []]),
        ([{"id": 1}, {"id": 2}], [{"id": 1}, {"id": 3}]),
        ([{"17": "a"}], [{"18": "a"}]),
        ([{"bill": 1}, [{"mail": 1}]], [{"bill": 2}, [{"mail": 2}]]),
    ],
)
def test_calls_with_other_values_make_the_job_dead_until_it_is_retried(mq: EchoMQ, caplog, first, later) -> None:
    echo = echo_job(mq)
    job = reversing(mq, lambda is_later: [echo.s(each) for each in (later if is_later else first)])
    burst(mq)
    assert re.search(r"gather 'all' got other values .* Retry this job only if", death(job))
    assert job.retry()
    burst(mq)
    assert [each[0] for each in job.get(0)] == first[::-1]
    assert "gather 'all' got different calls than in an earlier run, so results are matched by position" in caplog.text


def test_run_that_is_cut_short_before_its_death_does_not_accept_other_values(mq: EchoMQ, monkeypatch) -> None:
    die = Memo.die

    def released_once(memo, _):
        monkeypatch.setattr(Memo, "die", die)
        memo.end(RELEASED)

    monkeypatch.setattr(Memo, "die", released_once)
    echo = echo_job(mq)
    job = reversing(mq, lambda is_later: [echo.s(is_later)])
    burst(mq)
    assert Memo.die is die
    assert "got other values" in death(job)


def test_retry_accepts_the_order_of_only_the_gather_that_has_differed(mq: EchoMQ) -> None:
    echo, runs = echo_job(mq), count()

    @mq.job(name="report")
    def report() -> None:
        run = next(runs)
        for name in ("first", "second"):
            current_job().gather(name, [echo.s(run)])

    job = report.enqueue()
    for name in ("first", "second"):
        burst(mq)
        assert f"gather '{name}' got other values" in death(job)
        job.retry()
    burst(mq)
    assert job.state() == "completed"


@pytest.mark.parametrize(
    "change", ["a keyword", "a field", "a field in a list", "an argument", "a name", "release 0.13"]
)
def test_calls_of_a_new_form_get_results_by_position_with_a_warning(mq: EchoMQ, caplog, monkeypatch, change) -> None:
    add, renamed = (mq.job(name=name)(lambda order, rush=False: order["id"]) for name in ("add", "renamed"))
    whole = gather.fingerprint

    def calls(is_later: bool):
        orders = [{"id": n, "lines": [{"n": 1}]} for n in range(2)]
        if change == "release 0.13":  # it recorded no form
            monkeypatch.setattr(gather, "fingerprint", whole if is_later else lambda call: whole(call)[:20])
        new = {
            "a keyword": lambda order: add.s(order, rush=False),
            "a field": lambda order: add.s(order | {"rush": False}),
            "a field in a list": lambda order: add.s(order | {"lines": [{"n": 1, "gift": False}]}),
            "an argument": lambda order: add.s(order, False),
            "a name": renamed.s,
            "release 0.13": lambda order: add.s(order | {"id": 7}),
        }
        return list(map(new[change] if is_later else add.s, orders))

    job = reversing(mq, calls)
    burst(mq)
    assert job.get(0) == [1, 0]
    assert "matched by position" in caplog.text


def test_a_record_without_fingerprints_is_paired_by_position(mq: EchoMQ, caplog) -> None:
    echo = echo_job(mq)
    job = reversing(mq, lambda _: [echo.after(minutes=10).s(n) for n in range(3)])
    burst(mq)
    assert [each.name for each in job.info().steps or ()] == ["all"]
    (field,) = [f"m:{each}" for each in entries(job) - {"gather:all", "sent:all"}]
    key, size = keys(job.queue).job(job.id), len(row(job)[field].partition(b" ")[2])
    mq.connection().execute("HDEL", key, field)
    mq.connection().execute("HINCRBY", key, "memo_size", -size)
    after(mq, minutes=10)
    assert ([each[0] for each in job.get(0)], "by position" in caplog.text) == ([2, 1, 0], False)


def test_after_an_interrupted_send_each_call_is_sent_once(mq: EchoMQ, monkeypatch) -> None:
    echo, parts, admit_many = echo_job(mq), count(1), gather.admit_many

    def second_fails(*args):
        assert next(parts) != 2
        return admit_many(*args)

    monkeypatch.setattr(gather, "admit_many", second_fails)
    job = reversing(mq, lambda _: [echo.s(n) for n in range(150)], backoff=0)
    wait_until(lambda: burst(mq) or job.state() == "completed")
    assert [each[0] for each in job.get(0)] == list(range(150))


def test_fingerprints_do_not_count_against_max_payload(server: Server, queue: str) -> None:
    with EchoMQ(server.url, default_queue=queue, max_payload=100) as mq:
        child = mq.job(name="child")(lambda: None)

        @mq.job(name="work")
        def work() -> str:
            current_job().gather("all", [child.s()] * 20)
            return current_job().step("last", str, "x" * 98)

        job = work.enqueue()
        burst(mq)
        assert job.get(0) == "x" * 98
