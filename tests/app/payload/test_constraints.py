"""A send that breaks a pydantic constraint is refused. Workers don't check, so waiting jobs run."""

from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated, NamedTuple, NewType, TypedDict
from uuid import UUID

import pytest
from annotated_types import MultipleOf, Predicate
from pydantic import UUID4, AfterValidator, BeforeValidator, Field, PositiveInt, StringConstraints, conlist

from echomq import EchoMQ, Signal
from echomq.errors import SerializationError
from support.apps import burst
from support.pages import show

type Count = PositiveInt
Cents = NewType("Cents", PositiveInt)


@dataclass
class Tree:
    children: list[Tree]
    size: Count = 1


class Line(TypedDict):
    count: PositiveInt


class Pair(NamedTuple):
    left: PositiveInt


def job_taking(mq, annotation):
    def work(value): ...

    work.__annotations__ = {"value": annotation}
    return mq.job(name="work")(work)


@pytest.mark.parametrize(
    ("annotation", "good", "bad", "why"),
    [
        (PositiveInt, 5, -5, "Input should be greater than 0"),
        (Annotated[int, Field(le=100)], 100, 101, "Input should be less than or equal to 100"),
        (Annotated[int, MultipleOf(5)], 10, 11, "multiple of 5"),
        (Annotated[str, StringConstraints(pattern=r"^\w+$")], "a", "../a", "match pattern"),
        (Annotated[str, StringConstraints(ascii_only=True)], "a", "é", "ASCII"),
        (Annotated[str, Field(max_length=1)], "a", "ab", "at most 1"),
        (Annotated[str, Predicate(str.islower)], "a", "A", "islower"),
        (Annotated[Decimal, Field(decimal_places=1)], Decimal("1.5"), Decimal("1.55"), "1 decimal place"),
        (Annotated[Decimal, Field(max_digits=1)], Decimal(1), Decimal(12), "1 digit"),
        (UUID4, UUID(int=1, version=4), UUID(int=1, version=1), "version 4"),
        (conlist(int, min_length=1), [1], [], "at least 1"),
        (list[PositiveInt] | None, None, [1, -1], "at 1: .*greater than 0"),
        (dict[str, Count], {"a": 1}, {"a": 0}, "at a: "),
        (Cents, 1, 0, "greater than 0"),
        (Tree, Tree([Tree([])]), Tree([Tree([], 0)]), "at children.0.size: "),
        (Line, {"count": 1}, {"count": 0}, "at count: "),
        (Pair, Pair(1), Pair(0), "greater than 0"),
    ],
)
def test_send_is_refused_if_it_breaks_a_constraint(annotation, good, bad, why):
    job = job_taking(EchoMQ(), annotation)
    job.s(good)
    with pytest.raises(
        SerializationError, match=f"argument 'value' of job 'work' does not fit its annotation: .*{why}"
    ):
        job.s(value=bad)


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Annotated[list[str], BeforeValidator(lambda text: text.split(","))], ["a"]),
        (Annotated[int, BeforeValidator(lambda text: int(text, 16) if isinstance(text, str) else int("no"))], 1),
        (Annotated[str, AfterValidator(str.lower)], "A"),
        (Annotated[str, Field(pattern="(?<!a)b")], "b"),  # pydantic cannot compile this pattern
    ],
)
def test_validator_neither_refuses_nor_changes_a_value(annotation, value):
    mq = EchoMQ()
    with mq.eager():
        job_taking(mq, annotation).enqueue(value)
        assert mq.enqueued()[0].args == (value,)


def test_job_that_was_sent_before_its_constraint_runs(mq):
    job = mq.remote("work").enqueue(-5)
    job_taking(mq, PositiveInt)
    burst(mq)
    assert job.state() == "completed"


def test_copy_from_the_dashboard_is_checked(mq):
    job = mq.remote("work").enqueue(-5)
    job.cancel()
    job_taking(mq, PositiveInt)
    page = show(mq, f"job?id={job.id}").press("Edit and run a copy").press("Run the copy")
    assert "greater than 0" in page.text
    assert mq.inspect.jobs(state="pending").count() == 0


def test_item_of_a_batch_and_value_of_a_signal_are_checked(mq):
    @mq.batch(queue="rows", size=2)
    def add(rows: list[PositiveInt]) -> None: ...

    with pytest.raises(SerializationError, match=r"'rows' .* greater than 0"):
        add.enqueue(0)
    with pytest.raises(SerializationError, match=r"signal 'paid' .* greater than 0"):
        add.enqueue(1).signal(Signal("paid", PositiveInt), 0)
