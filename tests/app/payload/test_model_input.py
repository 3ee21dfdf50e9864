"""The JSON of models that can't read their usual JSON.

`test_model_table.py` checks what arrives for each feature of pydantic.
"""

import json
from collections.abc import Iterator
from typing import Literal

import pytest
from pydantic import BaseModel, Field, field_validator

from echomq import chain, previous
from echomq.app.payload import encoding
from echomq.app.payload.return_values import ReturnValue
from echomq.app.payload.signature import Arguments
from echomq.app.payload.user_codecs import Codecs
from echomq.errors import ResultError
from support.apps import burst


class Outgoing(BaseModel):
    user_id: int = Field(0, serialization_alias="userId")


class Required(BaseModel):
    user_id: int = Field(serialization_alias="userId")


class Patch(BaseModel):
    name: str = None
    region: str = "eu"


def test_only_the_models_that_need_it_are_rewritten_and_as_few_defaults_as_possible_are_omitted():
    def take(users: list[Outgoing], patch: Patch): ...

    payload = encoding.encode(Arguments("take", take), ([Outgoing(), Outgoing(user_id=1)],), {"patch": Patch()})
    sent = json.loads(payload)
    assert (sent["args"], sent["kwargs"]) == ([[{"userId": 0}, {"user_id": 1}]], {"patch": {"region": "eu"}})


class Customer(BaseModel):
    age: int = None
    nickname: str | None = None
    city: str | None = None
    tags: list[str] = []

    @field_validator("nickname", mode="before")
    @classmethod
    def stripped(cls, text):
        return text.strip()


class Account(BaseModel):
    owner: Customer
    note: str | None = None


def test_rewritten_result_loses_only_the_fields_that_its_model_rejects():
    def look_up() -> list[Account]: ...

    returns, value = ReturnValue("look_up", look_up, Codecs(None), 1_000), [Account(owner=Customer())]
    stored = returns.encoded(value)
    assert returns.plain(stored) == [{"owner": {"city": None, "tags": []}, "note": None}]
    assert returns.value(stored) == value


def test_rewritten_result_keeps_its_output_keys_for_readers_of_plain_json(mq):
    @mq.job(name="fetch")
    def fetch() -> Required:
        return Required(user_id=1)

    @mq.job(name="read")
    def read(user: Required, plain: dict) -> list[int]:
        return [user.user_id, plain["userId"]]

    flow = chain(fetch.s(), read.s(previous(), previous())).enqueue()
    burst(mq)
    assert flow.get(0) == [1, 1]


def test_result_keeps_its_usual_json_if_its_model_forbids_the_output_key(caplog):
    class Strict(Required, extra="forbid"): ...

    def fetch() -> Strict: ...

    assert ReturnValue("fetch", fetch, Codecs(None), 100).encoded(Strict(user_id=1)) == b'{"userId":1}'
    assert "is kept only as plain JSON" in caplog.text


def test_result_that_is_too_large_when_rewritten_is_stored_as_its_usual_json(caplog):
    def fetch() -> Required: ...

    returns = ReturnValue("fetch", fetch, Codecs(None), 12)
    data = returns.encoded(Required(user_id=1))
    assert data == b'{"userId":1}'
    assert "is kept only as plain JSON: it is 24 bytes" in caplog.text
    with pytest.raises(ResultError):
        returns.value(data)


def test_item_has_the_same_json_alone_as_in_the_result():
    """A listener compares the two, and would otherwise conclude that the job has run again."""

    def produce() -> Iterator[Outgoing]: ...

    returns, items = ReturnValue("produce", produce, Codecs(None), 1_000), [Outgoing(), Outgoing(user_id=1)]
    assert returns.plain(returns.encoded(items)) == [returns.plain(returns.encoded([item]))[0] for item in items]


def test_result_with_a_literal_of_numbers_and_text_is_stored():
    def fetch() -> Literal["a", 1]: ...

    assert ReturnValue("fetch", fetch, Codecs(None), 100).encoded(1) == b"1"
