"""Every stored text has a limit, and what earlier versions stored beyond it stays usable."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from dataclasses import replace
from datetime import date
from pathlib import Path
from typing import Any

import pytest

from echomq import Dedup, EchoMQ, State, admin, admission, current_job, flow, jobs, lanes, repeat, workers
from echomq.errors import InvalidInputError
from echomq.identity.minter import mint
from echomq.protocol import limits
from echomq.protocol.keys import keys
from echomq.protocol.limits import MAX_CALENDAR, MAX_KEY, MAX_LOG_LINE, MAX_LOG_LINES, MAX_NAME, MAX_TEXT
from support.apps import burst
from support.servers import Server


@pytest.fixture
def mq(server: Server, queue: str) -> Iterator[EchoMQ]:
    with EchoMQ(server.url, default_queue=queue) as app:
        yield app


def work(mq: EchoMQ, **options: Any) -> Any:
    return mq.job(**{"name": f"work {mint()}", **options})(lambda: None)


REFUSED: dict[str, tuple[int, Callable[[EchoMQ, str], object]]] = {
    "job": (MAX_NAME, lambda mq, text: work(mq, name=text).enqueue()),
    "job of a schedule": (MAX_NAME, lambda mq, text: work(mq, name=text).every(60, name="n").register()),
    "queue": (MAX_NAME, lambda mq, text: work(mq, queue=text).enqueue()),
    "queue, later": (MAX_NAME, lambda mq, text: work(mq, queue=text).after(60).enqueue()),
    "queue, with a key": (MAX_NAME, lambda mq, text: work(mq, queue=text).options(dedup="k").enqueue()),
    "queue, in bulk": (MAX_NAME, lambda mq, text: mq.enqueue_many([work(mq, queue=text).s()])),
    "queue of a child": (MAX_NAME, lambda mq, text: flow(work(mq).s(), [work(mq, queue=text).s()]).enqueue()),
    "queue of a schedule": (MAX_NAME, lambda mq, text: work(mq, queue=text).every(60, name="n").register()),
    "lane": (MAX_NAME, lambda mq, text: work(mq).options(lane=text).enqueue()),
    "schedule": (MAX_NAME, lambda mq, text: work(mq).cron("0 0 * * *", name=text).register()),
    "dedup": (MAX_KEY, lambda mq, text: work(mq).options(dedup=Dedup(text)).enqueue()),
    "debounce": (MAX_KEY, lambda mq, text: work(mq).debounce(text, 60).enqueue()),
    "throttle": (MAX_KEY, lambda mq, text: work(mq).throttle(text, 60).enqueue()),
    "verb: queue": (MAX_NAME, lambda mq, text: mq.run(jobs.enqueue_many(text, [(mint(), b"p")]))),
    "verb: lane's queue": (MAX_NAME, lambda mq, text: mq.run(lanes.enqueue(text, mint(), b"p", lanes.lane_id("a")))),
    "verb: lane": (MAX_NAME, lambda _, text: admission.admit("q", mint(), b"", group=mint(), lane_text=text)),
    "verb: key": (MAX_KEY, lambda _, text: admission.admit("q", mint(), b"p", dedup=admission.Dedup(text))),
    "verb: schedule": (MAX_NAME, lambda _, text: repeat.upsert("q", text, every_ms=5, template=b"t", first_in_ms=5)),
    "verb: worker": (MAX_NAME, lambda _, text: workers.beat("q", text, b"{}")),
}


@pytest.mark.table
@pytest.mark.parametrize("what", REFUSED)
def test_a_name_or_key_beyond_its_limit_is_refused(mq: EchoMQ, server: Server, what: str) -> None:
    limit, store = REFUSED[what]
    with pytest.raises(InvalidInputError, match=f"has {limit + 1:,} characters; at most {limit:,}") as refused:
        store(mq, "é" * (limit + 1))
    assert len(str(refused.value)) < 200
    with server.client() as raw:
        assert raw.execute("KEYS", "emq:*") == []
    store(mq, "é" * limit)


def test_oversized_exclude_list_or_cron_list_is_rejected(mq: EchoMQ) -> None:
    days = [date.fromordinal(740_000 + 2 * each) for each in range(MAX_CALENDAR // 11 + 2)]
    with pytest.raises(InvalidInputError, match=f"exclude .* at most {MAX_CALENDAR:,}"):
        work(mq).cron("0 0 * * *", name="n", exclude=days).register()
    with pytest.raises(InvalidInputError, match=f"cron line .* at most {MAX_CALENDAR:,}"):
        work(mq).cron(["0 0 * * *"] * 30_000, name="n")


def test_oversized_progress_log_and_error_texts_are_truncated(mq: EchoMQ, queue: str) -> None:
    text, mark = "x" * 100_000, "x... [cut from 100,000 characters]"

    @mq.job(name="talk", max_attempts=1)
    def talk() -> None:
        current_job().progress(text)
        current_job().log(text)
        raise OSError("the end")

    talker, cancelled, failed = talk.enqueue(), talk.after(3_600).enqueue(), mint()
    cancelled.cancel(reason=text)
    burst(mq)
    mq.run(jobs.enqueue(queue, failed, b"p"))
    mq.run(jobs.claim(queue))
    mq.run(jobs.retry(queue, failed, 1, delay_ms=0, max_attempts=1, error=text))

    def field(job_id: str, name: str) -> str:
        return mq.connection().execute("HGET", keys(queue).job(job_id), name).decode()

    assert field(talker.id, "last_error").startswith("OSError: the end")
    for stored, limit in (
        (field(talker.id, "progress"), MAX_TEXT),
        (field(cancelled.id, "last_error").removeprefix("cancelled: "), MAX_TEXT),
        (field(failed, "last_error"), MAX_TEXT),
        (*mq.run(admin.logs(queue, talker.id)), MAX_LOG_LINE),
    ):
        assert (len(stored), stored[-len(mark) :]) == (limit, mark)


@pytest.mark.parametrize("keep", [None, 10**9])
def test_job_log_is_capped_at_max_log_lines(mq: EchoMQ, queue: str, keep: int | None) -> None:
    job = work(mq).enqueue()
    mq.connection().execute("RPUSH", keys(queue).job(job.id) + ":logs", *[b"old"] * MAX_LOG_LINES)
    assert mq.run(admin.add_log(queue, job.id, "new", keep=keep)) == MAX_LOG_LINES


def test_oversized_names_stored_by_an_earlier_version_stay_usable(server: Server, queue: str) -> None:
    long = "x" * 20_000
    with EchoMQ(server.url, default_queue=long) as mq:
        ran = mq.job(name=long)(lambda: "ran")
        job_id, payload, k = mint(), f'{{"v":1,"job":"{long}"}}', keys(long)
        sent = admission.admit(queue, job_id, payload, group=lanes.lane_id(long))
        mq.run(replace(sent, keys=(k.job(job_id),), args=(*sent.args[:5], long, 0, "keep", long)))
        stored = repeat.register(queue, "n", every_ms=10**9, template=payload, first_run_ms=2**50)
        mq.run(replace(stored, keys=(k.repeat, k.repeat_record(long)), args=(long, *stored.args[1:])))
        mq.lane(long).pause()
        info = ran.handle(job_id).info()
        assert (info.queue, info.name, info.lane, info.state) == (*[long] * 3, State.PENDING)
        assert mq.schedule(long).pause()
        mq.lane(long).resume()
        burst(mq)
        assert ran.handle(job_id).get(0) == "ran"
        assert mq.schedule(long).cancel()
        mq.queue(long).pause()
        mq.run(admin.obliterate(long))
        assert mq.connection().execute("KEYS", "emq:*") == []


def test_the_manual_states_every_limit() -> None:
    manual = (Path(__file__).parents[2] / "docs" / "limits.md").read_text()
    table = "".join(line for line in manual.splitlines() if line.startswith("|"))
    stated = set(re.findall(r"\d+,\d+|(?<=\| )\d+(?=, | times)", table))
    assert stated == {f"{value:,}" for name, value in vars(limits).items() if name.startswith("MAX_")}
