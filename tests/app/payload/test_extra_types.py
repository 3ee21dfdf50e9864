"""Scalars of numpy and lazy text travel as plain values, and numpy's other values say how to convert them."""

from __future__ import annotations

import numpy as np
import pytest
from django.utils.functional import lazy

from echomq import EchoMQ
from echomq.errors import SerializationError

mq = EchoMQ()


@mq.job
def echo(value, flag: bool = False):
    return value


@pytest.mark.parametrize("value", [np.int64(2**60 + 1), np.uint8(0), np.float32(0.1), np.True_, np.False_])
def test_numpy_scalar_arrives_as_a_python_value_without_an_annotation(value) -> None:
    with mq.eager():
        (arrived,) = echo.enqueue([value], flag=np.True_).get()
    assert (arrived, type(arrived)) == (value.item(), type(value.item()))


@pytest.mark.parametrize(
    ("value", "why"),
    [
        (np.float32("nan"), "no form in JSON"),
        (np.array(["a"]), "tolist"),
        (np.datetime64(1, "ns"), "astype"),
        (np.timedelta64(1, "ns"), "something else"),
    ],
)
def test_numpy_value_that_cannot_round_trip_is_rejected(value, why: str) -> None:
    with pytest.raises(SerializationError, match=why):
        echo.s(value)


@mq.job
def greet(subject: str, lines: list[str]) -> list[str]:
    return [subject, *lines]


def test_lazy_string_is_evaluated_when_the_call_is_created() -> None:
    words = ["Hello"]
    text = lazy(lambda: words[0], str)()
    with mq.eager():
        calls = [echo.s({text: [text]}), greet.s(text, [text])]
        words[0] = "Hallo"
        assert [each.enqueue().get() for each in calls] == [{"Hello": ["Hello"]}, ["Hello", "Hello"]]
    with pytest.raises(SerializationError, match="is not JSON"):
        echo.s(lazy(lambda: 1, int)())
