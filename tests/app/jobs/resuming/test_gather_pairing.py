"""A resumed `gather` gives each call its own result, whatever the order of the calls."""

from __future__ import annotations

import os
from itertools import count

import pytest

from echomq import EchoMQ, Middleware, Sending, current_job
from echomq.app.jobs.resuming import gather
from echomq.protocol.keys import keys
from support.apps import burst
from support.resuming import after, entries, row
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


def test_changed_calls_get_results_by_position_with_a_warning(mq: EchoMQ, caplog) -> None:
    echo = echo_job(mq)
    job = reversing(mq, lambda is_later: [echo.s(n + is_later) for n in range(3)])
    burst(mq)
    assert [each[0] for each in job.get(0)] == [2, 1, 0]
    assert "gather 'all' got different calls than in an earlier run, so results are matched by position" in caplog.text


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
