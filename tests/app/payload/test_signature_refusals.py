"""Unsupported annotations are rejected at definition, or as soon as their names resolve."""

from __future__ import annotations

import cProfile
import sys
from dataclasses import dataclass
from datetime import datetime
from types import ModuleType
from typing import Any
from uuid import UUID

import msgspec
import pytest

from echomq import Cron, Depends, EchoMQ, Every
from echomq.errors import JobDefinitionError, SerializationError
from support.schedule_syncs import sync
from support.servers import Server

NOWHERE = "valkey://localhost:1"


@dataclass
class Page:
    number: int


@dataclass
class Sheet:
    number: int


class Box(msgspec.Struct):
    inside: Sheet


class Crate(msgspec.Struct):
    inside: Page


class Model:
    """As much of a model of pydantic's as tells it from other classes."""

    def model_dump_json(self) -> str:
        return "{}"

    @classmethod
    def model_validate_json(cls, data: bytes) -> Model:
        return cls()


def taking(annotation: Any) -> Any:
    def take(value: Any) -> None: ...

    take.__annotations__ = {"value": annotation}
    return take


@pytest.mark.parametrize(
    ("annotation", "says"),
    [
        (
            datetime | str,
            r"the members of datetime.datetime \| str are all text in JSON, .*: use only one of the types, or a",
        ),
        (list[UUID | str], r"the members of uuid.UUID \| str are all text in JSON"),
        (list[int] | set[int], r"list\[int\] \| set\[int\] are all lists in JSON"),
        (dict[str, int] | Page, r"are all objects in JSON, so they cannot be told apart: use only one of the types"),
        (Page | Sheet | int, r"Page \| .*Sheet.* are all objects in JSON, .* class Page\(msgspec.Struct, tag=True\)"),
        (Box | Crate, r"Box \| .*Crate are all objects in JSON, .*tag=True"),
        (Model | int, "cannot be combined: use only one of"),
    ],
)
def test_ambiguous_union_is_rejected_by_the_decorator(annotation: Any, says: str) -> None:
    mq = EchoMQ(NOWHERE)
    with pytest.raises(
        JobDefinitionError, match=f"^argument 'value' of job 'take' has an unsupported annotation: .*{says}"
    ):
        mq.job(name="take")(taking(annotation))
    assert not mq.jobs


@pytest.mark.parametrize(
    "schedule", [Every(minutes=1, args=("a",)), [Cron("@daily", kwargs={"x": None}), Every(hours=1, name="e")]]
)
def test_mistyped_schedule_argument_is_rejected_by_the_decorator(schedule: Any) -> None:
    mq = EchoMQ(NOWHERE)
    with pytest.raises(
        JobDefinitionError, match=r"job 'f' cannot run with schedule=.*: argument 'x' .* Expected `int`"
    ):

        @mq.job(name="f", schedule=schedule)
        def f(x: int = 1) -> None: ...

    assert not mq.jobs

    @mq.job(name="f", schedule=Every(minutes=1, args=(5,)))
    def g(x: int, seen: Any = Depends(dict)) -> None: ...


def test_forward_reference_is_resolved_at_first_use(
    server: Server, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A forward reference is read when it is first used: by a send, a worker's start, or a registration."""
    module = ModuleType("later")
    monkeypatch.setitem(sys.modules, "later", module)
    code = module.__dict__
    code["msgspec"] = msgspec
    source = """
from __future__ import annotations
def f(x: Later) -> None: ...
class Wrapped(msgspec.Struct):
    inside: Later
def g(x: Wrapped) -> None: ...
"""
    exec(compile(source, "later.py", "exec", dont_inherit=True), code)
    with EchoMQ(server.url, default_queue=queue) as mq:
        f = mq.job(name="f", schedule=Every(hours=1, args=("a",)))(code["f"])
        g = mq.job(name="g")(code["g"])
        code["Later"] = int
        f.enqueue(1)
        g.enqueue(code["Wrapped"](1))
        with pytest.raises(SerializationError, match="argument 'x' of job 'f' does not fit"):
            mq.run(sync(mq, mq.queues))


@pytest.mark.repeated
def test_defining_a_job_stays_within_its_function_call_budget() -> None:
    source = "\n".join(
        f"@mq.job(name='job{n}')\ndef job{n}(to: str, at: datetime, page: Page, tags: list[int] | None = None): ..."
        for n in range(100)
    )
    code = compile(source, "hundred.py", "exec")
    with cProfile.Profile() as profile:
        exec(code, {"mq": EchoMQ(NOWHERE), "datetime": datetime, "Page": Page})
    assert sum(each.callcount for each in profile.getstats()) < 100 * 2_500  # twice what it takes
