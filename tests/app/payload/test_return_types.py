"""A return type that cannot be stored is reported early, and with its real reason."""

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import date
from typing import Annotated, Any, Generic, TypedDict, TypeVar
from uuid import UUID

import numpy as np
import pytest
from numpy.typing import NDArray
from pydantic import BaseModel

from echomq import Depends, EchoMQ, Snooze, current_job
from echomq.app.jobs.resuming.step_values import StepValue
from echomq.errors import JobDefinitionError, ResultError, SerializationError
from support.apps import burst

T = TypeVar("T")


class Stream(Generic[T]): ...


class Completion(BaseModel):
    text: str


@dataclass
class Token:
    text: str


@dataclass
class ToolCall:
    text: str


class Row(TypedDict):
    text: str


def returning(annotation, value=None):
    def function(*_):
        return value

    function.__annotations__ = {"return": annotation}
    return function


type Circular = Circular | int
type Itself = Itself


@pytest.mark.parametrize("annotation", [Circular, Itself])
def test_return_type_that_cannot_be_examined_does_not_stop_the_worker(mq, annotation):
    job = mq.job(name="work")(returning(annotation)).enqueue()
    burst(mq)
    assert job.state() == "completed"


def test_worker_warns_at_startup_about_jobs_with_unstorable_return_types(mq, caplog):
    lost = [Stream, Stream | None, list[Stream], Token | ToolCall, Iterator[Token | ToolCall], NDArray[np.complex64]]
    kept = [None, Any, T, "Unknown", Token | None, Completion, np.ndarray, str | UUID, Row | Token, list[dict | Token]]
    for number, annotation in enumerate(lost + kept):
        mq.job(name=f"job{number}")(returning(annotation))
    mq.job(name="unwanted", result_ttl=0)(returning(Stream))
    mq.job(name="elsewhere", queue="other")(returning(Stream))

    @mq.batch(name="batch", queue=f"{mq.default_queue}-other", size=2)
    def batch(items: list[int]) -> list[Stream | ValueError]: ...

    burst(mq, queues=[mq.default_queue, batch.queue])
    warned = dict(record.args[::2] for record in caplog.records if "can never be kept" in record.message)
    assert list(warned) == [*(f"job{number}" for number in range(len(lost))), "batch"]
    assert warned["batch"].startswith("Stream cannot be made from JSON")
    assert "tag=True" in warned["job3"]


@pytest.mark.parametrize(
    ("annotation", "why"), [(Token | ToolCall, "cannot be told apart"), ("Unknown", "TYPE_CHECKING")]
)
def test_the_error_says_why_the_annotation_is_unusable(annotation, why):
    with (mq := EchoMQ()).eager(), pytest.raises(ResultError, match=f"cannot be used: .*{why}"):
        mq.job(name="gives")(returning(annotation, Token("a"))).enqueue().get(0)


@pytest.mark.table
@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Completion | Stream[Completion], Completion(text="a")),
        (Completion | Stream | None, None),
        (Completion | str | Stream, "a"),
        (Token | ToolCall, ToolCall("a")),
        (list[Token] | list[ToolCall], [ToolCall("a")]),
        (list[Token] | list[dict], [{"text": "a"}]),
        (Token | dict[str, date], {"text": date(2027, 1, 4)}),
        (NDArray[np.float32] | Stream, np.ones(1, np.float32)),
    ],
)
def test_a_step_restores_the_member_of_a_union_that_it_returned(mq, annotation, value):
    seen = []

    @mq.job(name="agent")
    def agent():
        seen.append(current_job().step("think", returning(annotation, "called again" if seen else value)))
        if len(seen) == 1:
            raise Snooze(0)

    agent.enqueue()
    burst(mq)
    assert repr(seen) == repr([value, value])


def test_step_error_explains_why_a_union_member_cannot_be_stored_or_restored():
    def step(annotation):
        return StepValue("the step", annotation, EchoMQ(max_payload=100))

    for value, why in ((Stream(), "Stream is not JSON"), (Completion(text="a" * 100), "max_payload")):
        with pytest.raises(SerializationError, match=why):
            step(Completion | Stream[Completion]).stored(value)
    data, _ = step(Token | ToolCall).stored(Token("a"))
    assert step(ToolCall | Token).restored(data) == step(Token).restored(data) == Token("a")
    with pytest.raises(SerializationError, match="no longer has Token"):
        step(ToolCall | Stream).restored(data)


def with_text(model: Annotated[str, Depends(str)]): ...
def with_class(model: Annotated[Stream, Depends(Stream)]): ...
def with_factory(value=Depends(with_text)): ...


@pytest.mark.parametrize("function", [with_text, with_class, with_factory])
def test_dependency_declared_with_typing_annotated_is_rejected_with_a_hint(function):
    with pytest.raises((TypeError, JobDefinitionError), match="write `model: T = Depends"):
        EchoMQ().job(function).s()
