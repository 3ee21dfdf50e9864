"""A generator job that resumes from a cursor has a result only if it repeats the items from before that position."""

from collections.abc import AsyncIterator, Iterator

import pytest

from echomq import EchoMQ, JobFailed, State, chain, previous
from echomq import current_job as running
from echomq.errors import ResultError
from support.apps import burst
from support.waiting_shop import Reversing

ROWS = [1, 2, 3, 4, 5, 6]
END = 7


def fail_once_at(place: int, failure: int) -> None:
    if place == failure and running().attempt == 1:
        raise ConnectionError


def export(failure: int) -> Iterator[int]:
    done = running().cursor("rows", 0)
    for row in ROWS[done.value :]:
        fail_once_at(row, failure)
        yield row
        done.save(row)
    fail_once_at(END, failure)


async def aexport(failure: int) -> AsyncIterator[int]:
    done = await running().acursor("rows", 0)
    for row in ROWS[done.value :]:
        fail_once_at(row, failure)
        yield row
        await done.asave(row)


def with_footer(failure: int) -> Iterator[int]:
    yield from export(failure)
    yield 0


def with_heading_and_filter(failure: int) -> Iterator[int]:
    done = running().cursor("rows", 0)
    yield 0
    for row in ROWS[done.value :]:
        fail_once_at(row, failure)
        if row > 3:
            yield row
        done.save(row)


def equal_items(failure: int) -> Iterator[str]:
    yield from ("." for _ in export(failure))


def changes_its_cursor_in_place(failure: int) -> Iterator[int]:
    done = running().cursor("rows", [])
    for row in ROWS[len(done.value) :]:
        fail_once_at(row, failure)
        yield row
        done.value.append(row)
        done.save(done.value)


def exports_once(failure: int) -> Iterator[int]:
    if not (done := running().cursor("rows", False)).value:
        yield from ROWS
        done.save(True)
    fail_once_at(END, failure)


def repeats_and_continues(failure: int) -> Iterator[int]:
    done = running().cursor("rows", 0)
    for row in ROWS:
        fail_once_at(row, failure)
        yield row
        if row > done.value:
            done.save(row)
    fail_once_at(END, failure)


def repeats_in_one_piece(failure: int) -> Iterator[str]:
    said = running().cursor("answer", "")
    yield from [said.value] if said.value else "abc"
    said.save("abc")
    fail_once_at(END, failure)


def yields_around_its_loop(failure: int) -> Iterator[str]:
    yield f"attempt {running().attempt}"
    list(export(failure))
    yield "done"


def returns_a_sum(failure: int) -> int:
    return sum(export(failure))


def retried(mq: EchoMQ, function):
    return mq.job(name="export", backoff=0, max_attempts=2)(function)


@pytest.mark.parametrize(
    ("function", "failure"),
    [
        (export, 2),
        (export, 5),
        (export, END),
        (aexport, 5),
        (with_footer, END),
        (with_heading_and_filter, 6),
        (equal_items, 3),
        (changes_its_cursor_in_place, 2),
        (exports_once, END),
    ],
)
def test_job_that_lacks_its_first_items_completes_and_its_readers_raise(mq, function, failure):
    job = retried(mq, function).enqueue(failure)
    burst(mq)
    assert job.state() is State.COMPLETED
    with pytest.raises(ResultError, match="resumed from cursor 'rows', and did not repeat the items"):
        job.get(0)
    with pytest.raises(ResultError, match="resumed from cursor 'rows'"):
        list(job.stream(0))


@pytest.mark.parametrize(
    ("function", "failure", "expected"),
    [
        (export, 0, ROWS),
        (export, 1, ROWS),
        (with_heading_and_filter, 3, [0, 4, 5, 6]),
        (repeats_and_continues, 2, ROWS),
        (repeats_and_continues, 5, ROWS),
        (repeats_and_continues, END, ROWS),
        (repeats_in_one_piece, END, ["abc"]),
        (yields_around_its_loop, 5, ["attempt 2", "done"]),
        (returns_a_sum, 5, 11),
    ],
)
def test_job_that_lacks_no_items_has_its_result(mq, function, failure, expected):
    job = retried(mq, function).enqueue(failure)
    burst(mq)
    assert job.get(0) == expected


def test_next_job_of_a_chain_is_dead_instead_of_getting_part_of_the_items(mq):
    flow = chain(retried(mq, export).s(5), mq.job(name="total")(lambda rows: sum(rows)).s(previous())).enqueue()
    burst(mq)
    with pytest.raises(JobFailed, match="resumed from cursor 'rows'"):
        flow.get(0)


def test_items_are_compared_under_a_codec(server, queue):
    with EchoMQ(server.url, default_queue=queue, codec=Reversing()) as mq:
        job = retried(mq, repeats_and_continues).enqueue(5)
        burst(mq)
        assert job.get(0) == ROWS
