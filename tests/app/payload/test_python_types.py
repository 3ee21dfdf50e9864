"""A refusal names the Python type of the offending value, and the remedy for binary data in a model."""

from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal
from uuid import uuid4

import pytest
from pydantic import BaseModel, ConfigDict

from echomq import EchoMQ
from echomq.errors import ResultError, SerializationError
from support.apps import burst


@dataclass
class Order:
    ids: list[int]


@pytest.mark.parametrize(
    ("annotation", "value", "words"),
    [
        (int, uuid4(), "Expected `int`, got `UUID`"),
        (str, None, "got `NoneType`"),
        (str, ("a",), "got `tuple`"),
        (list[int], [1, uuid4(), "text"], "got `UUID` - at `$[1]`"),
        (set[int], {1, 2, uuid4()}, "got `UUID`"),
        (dict[str, int], {"a": 1, "b": Decimal(1), "c": "text"}, "got `Decimal` - at `$[...]`"),
        (dict[str, list[int]], {"a": [1], "b": [date.min]}, "got `date` - at `$[...][0]`"),
        (dict[int, int], {uuid4(): 1}, "got `UUID` - at `key` in `$`"),
        (Order, Order([b"x"]), "got `bytes` - at `$.ids[0]`"),
        (list[datetime], [date.min], "got `date` - at `$[0]`"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_refusal_names_the_python_type(annotation, value, words):
    def take(value): ...

    take.__annotations__["value"] = annotation
    with pytest.raises(SerializationError) as refusal:
        EchoMQ().job(name="take")(take).s(value)
    assert words in str(refusal.value)


class Upload(BaseModel):
    content: bytes


class BinaryUpload(Upload):
    model_config = ConfigDict(ser_json_bytes="base64", val_json_bytes="base64")


@pytest.mark.parametrize("content", [b"\x89PNG", b"\xc3"])
def test_binary_bytes_in_a_model_get_a_remedy_that_works(mq, content):
    @mq.job(name="store")
    def store(uploads: list[Upload]) -> None: ...

    @mq.job(name="copy")
    def copy(upload: BinaryUpload) -> Upload:
        assert upload.content == content
        return Upload(content=upload.content)

    remedy = 'Upload.*ser_json_bytes="base64" and val_json_bytes="base64"'
    with pytest.raises(SerializationError, match=remedy):
        store.enqueue([Upload(content=content)])
    job = copy.enqueue(BinaryUpload(content=content))
    burst(mq)
    with pytest.raises(ResultError, match=remedy):
        job.get(0)
