"""What `@mq.batch` takes and refuses, and how its jobs are typed."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Annotated, Any

import pytest

from echomq import (
    Depends,
    EchoMQ,
    Every,
    InvalidInputError,
    JobFailed,
    chord,
    current_job,
    current_jobs,
    results,
)
from echomq.errors import JobDefinitionError, SerializationError
from support.apps import burst, envelope
from support.servers import Server


@dataclass
class Row:
    number: int


def rows(items: list[Row]) -> list[Row | ValueError]:
    return [each if each.number else ValueError("zero") for each in items]


def wide(items: Sequence[Row]) -> Sequence[Row | ValueError]:
    return rows(list(items))


async def awaited(items: Annotated[list[Row], "a note"]) -> list[Row | ValueError]:
    return rows(items)


def one(item: Row) -> None: ...
def nothing() -> None: ...
def by_keyword(*, items: list[int]) -> None: ...
def starred(*items: list[int]) -> None: ...
def with_default(items: Sequence[int] = ()) -> None: ...
def filled_in(items: list[int] = Depends(list)) -> None: ...
def yields(items: list[int]) -> Iterator[int]:
    yield from items


@pytest.mark.parametrize("function", [one, nothing, by_keyword, starred, with_default, filled_in, yields])
def test_batch_function_must_take_a_list_first_and_not_be_a_generator(mq: EchoMQ, function: Any) -> None:
    with pytest.raises(JobDefinitionError, match="is a batch function, so it"):
        mq.batch(queue="rows", size=5)(function)
    assert not mq.jobs


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"queue": None}, "needs a queue of its own"),
        ({"size": 0}, "size"),
        ({"size": 5_001}, "size"),
        ({"size": True}, "size"),
        ({"calls": 17}, "calls"),
        ({"wait": -1}, "wait"),
        ({"wait": "soon"}, "wait"),
        ({"schedule": Every(hours=1)}, "cannot have a schedule"),
        ({"timeot": 1}, "timeout"),
    ],
)
def test_invalid_batch_options_are_rejected_by_the_decorator(mq: EchoMQ, options: dict[str, Any], words: str) -> None:
    with pytest.raises((InvalidInputError, TypeError), match=words):
        mq.batch(**{"queue": "rows", "size": 5} | options)


def test_batch_functions_and_ordinary_jobs_cannot_share_a_queue(mq: EchoMQ) -> None:
    mq.batch(queue="rows", size=5)(rows)
    mq.batch(queue="rows", size=5)(wide)
    mq.job(queue="plain")(nothing)
    with pytest.raises(JobDefinitionError, match=r"batch function '.*rows' and the job '.*one' share queue 'rows'"):
        mq.job(queue="rows")(one)
    with pytest.raises(JobDefinitionError, match="share queue 'plain'"):
        mq.batch(queue="plain", size=5)(awaited)


def test_batch_job_cannot_take_a_list_or_child_results_or_have_a_schedule(mq: EchoMQ, queue: str) -> None:
    store = mq.batch(queue=queue, size=5)(rows)
    with pytest.raises(SerializationError, match="does not fit its annotation"):
        store.enqueue([Row(1)])
    with pytest.raises(InvalidInputError, match=r"cannot take results\(\)"):
        chord([store.s(Row(1))], store.s(results()))
    with pytest.raises(JobDefinitionError, match="cannot have a schedule"):
        store.options(priority=1).every(hours=1, name="hourly")
    with pytest.raises(JobDefinitionError, match="cannot have a schedule"):
        store.cron("@daily", name="daily")


@pytest.mark.parametrize("function", [rows, wide, awaited])
@pytest.mark.parametrize("mode", ["worker", "eager"])
def test_items_and_results_are_decoded_as_their_annotated_types(
    mq: EchoMQ, queue: str, function: Any, mode: str
) -> None:
    store = mq.batch(queue=queue, size=5, max_attempts=1)(function)

    def check() -> None:
        sent = [store.enqueue(Row(1)), store.enqueue(Row(0)), store.enqueue(items=Row(2))]
        if mode == "worker":
            burst(mq)
        assert (sent[0].get(0), sent[2].get(0)) == (Row(1), Row(2))
        with pytest.raises(JobFailed, match="ValueError: zero"):
            sent[1].get(0)

    if mode == "worker":
        check()
    else:
        with mq.eager():
            check()


def test_direct_call_of_a_batch_function_takes_a_list(mq: EchoMQ) -> None:
    store = mq.batch(queue="rows", size=5)(rows)
    assert (store([Row(1), Row(2)]), store.__name__) == ([Row(1), Row(2)], "rows")


def test_an_annotation_may_name_a_type_that_is_defined_later(mq: EchoMQ, queue: str) -> None:
    space: dict[str, Any] = {"__name__": __name__}
    exec("def later(items: 'list[Late]') -> 'list[Late]': return items", space)
    later = mq.batch(queue=queue, size=5)(space["later"])
    space["Late"] = Row
    job = later.enqueue(Row(3))
    burst(mq)
    assert job.get(0) == Row(3)


def test_a_job_can_become_a_batch_function_while_its_jobs_wait(mq: EchoMQ, server: Server, queue: str) -> None:
    with EchoMQ(server.url) as before:
        sent = [before.job(name="store", queue=queue)(one).enqueue(Row(number)) for number in (1, 2)]
    store = mq.batch(name="store", queue=queue, size=5)(rows)
    assert envelope(mq, store.enqueue(Row(1))) == envelope(mq, sent[0])
    burst(mq)
    assert [store.handle(job.id).get(0) for job in sent] == [Row(1), Row(2)]


def test_returning_no_results_for_one_item_fails_the_job(mq: EchoMQ, queue: str) -> None:
    job = mq.batch(name="drops", queue=queue, size=5, max_attempts=1)(lambda items: []).enqueue("a")
    burst(mq)
    assert "got 1 item and returned 0 results" in job.info().error


@pytest.mark.parametrize("mode", ["worker", "eager"])
@pytest.mark.parametrize(
    ("does", "words"),
    [
        (current_job, "use current_jobs()"),
        (lambda: current_jobs()[0].step("one", int), "steps, cursors and waits are not supported"),
        (lambda: current_jobs()[0].sleep("nap", 1), "steps, cursors and waits are not supported"),
        (lambda: current_jobs()[0].extend(5), "extend()"),
    ],
)
def test_single_job_apis_raise_in_a_batch_function(mq: EchoMQ, queue: str, does: Any, words: str, mode: str) -> None:
    tries = mq.batch(name="tries", queue=queue, size=5, max_attempts=1)(lambda items: does())
    if mode == "eager":
        with mq.eager():
            error = tries.enqueue(1).info().error
    else:
        job = tries.enqueue(1)
        burst(mq)
        error = job.info().error
    assert words in error


def test_current_jobs_raises_outside_a_job() -> None:
    with pytest.raises(InvalidInputError, match="no job is running"):
        current_jobs()
