"""An app whose jobs take the annotations that only arguments may have, and return what has arrived as text."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from decimal import Decimal
from enum import StrEnum
from typing import Literal

from pydantic import BaseModel, JsonValue

from echomq import EchoMQ

mq = EchoMQ(max_attempts=1)


class Event(StrEnum):
    CREATED = "created"
    MOVED = "moved"


class Created(BaseModel):
    id: int
    name: str = ""


class Deleted(BaseModel):
    id: int


@dataclass
class Paid:
    amount: Decimal
    event: Literal[Event.CREATED]
    details: JsonValue


Change = Created | Deleted | Paid


def describe(changes: Iterable[Change]) -> str:
    return repr([(change, sorted(getattr(change, "model_fields_set", ()))) for change in changes])


in_thread = mq.job(name="in_thread")(describe)
in_process = mq.job(name="in_process", process=True)(describe)


@mq.batch(queue="batches", size=3)
def in_batch(changes: list[Change]) -> list[str]:
    return [describe([change]) for change in changes]


@mq.job
def delete() -> list[Deleted]:
    return [Deleted(id=2)]
