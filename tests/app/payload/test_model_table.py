"""Every value of `support/model_table.py`, as an argument, a result, a step, a signal and a stream's item.

Each cell arrives equal, is refused with the true reason, or is a limit that the reference lists.
"""

import dataclasses
import logging
import re
from collections import deque
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import numpy as np
import pytest
from pydantic import BaseModel

from echomq import EchoMQ, Signal, current_job
from echomq.errors import EchoMQError
from support.apps import burst
from support.model_table import ROWS, SECRET, Limit, Lossy, Refused

pytestmark = pytest.mark.slow

WAYS = ("argument", "result", "step", "signal", "item")
REFERENCE = " ".join((Path(__file__).parents[3] / "docs/reference/jobs.md").read_text().split())


def described(value):
    """Return a value in a form whose equality includes types, dtypes and the set fields of models."""
    if isinstance(value, BaseModel):
        return type(value), described(dict(value)), frozenset(value.model_fields_set)
    if isinstance(value, np.ndarray):
        return value.dtype, value.shape, value.tobytes()
    if dataclasses.is_dataclass(value):
        return type(value), described(vars(value))
    if isinstance(value, dict):
        return described(list(value.items()))
    if isinstance(value, set | frozenset):
        return frozenset(map(described, value))
    return type(value), tuple(map(described, value)) if isinstance(value, list | tuple | deque) else value


def senders(mq: EchoMQ, value, kind):
    """Return a function for each way. It sends `value`, and returns a function that gives what has arrived."""
    seen, signal = {}, Signal("value", kind)

    def fetch() -> kind:
        return value

    @mq.job(name="argument")
    def take(value: kind) -> None:
        seen["argument"] = value

    @mq.job(name="step")
    def step() -> None:
        seen["step"] = current_job().step("fetch", fetch)

    @mq.job(name="signal")
    def receive() -> None:
        seen["signal"] = current_job().receive(signal, timeout=3_600)

    @mq.job(name="item")
    def produce() -> Iterator[kind]:
        yield value

    result = mq.job(name="result")(fetch)

    def seen_by(job):
        return lambda: job.get(0) or seen[job.name]

    def first_item(job):
        (item,) = job.stream(60)
        return item

    def send_signal():
        (job := receive.enqueue()).signal(signal, value)
        return seen_by(job)

    return {
        "argument": lambda: seen_by(take.enqueue(value)),
        "result": lambda: partial(result.enqueue().get, 0),
        "step": lambda: seen_by(step.enqueue()),
        "signal": send_signal,
        "item": lambda: partial(first_item, produce.enqueue()),
    }


def attempt(function):
    try:
        return function()
    except EchoMQError as error:
        return error


@pytest.mark.parametrize("name", ROWS)
def test_value_arrives_equal_or_its_change_is_reported(name, mq, caplog):
    value, kind, outcome = ROWS[name]
    caplog.set_level(logging.WARNING)
    sends = senders(mq, value, kind)
    readers = [(way, attempt(sends[way])) for way in WAYS]
    burst(mq)
    for way, reader in readers:
        got = reader if isinstance(reader, EchoMQError) else attempt(reader)
        logged = [line for line in caplog.messages if re.search(rf"job '?{way}\b.*its result", line)]
        if isinstance(outcome, Refused) and way in (outcome.ways or WAYS):
            assert isinstance(got, EchoMQError), way
            # A result that doesn't fit its annotation is stored for readers of plain JSON, and the worker says why.
            assert re.search(outcome.reason, "\n".join([str(got), *logged])), way
            assert SECRET not in str(got), way
            continue
        if isinstance(outcome, Lossy) and way in ("argument", "signal"):
            assert isinstance(reader, EchoMQError), way
            assert re.search(f"would arrive altered: .*{outcome.reason}", str(reader)), way
            assert SECRET not in str(reader).lower(), way
            continue
        assert not isinstance(got, EchoMQError), f"{way}: {got}"
        assert not logged, way
        if isinstance(outcome, Limit):
            assert outcome.sentence in REFERENCE
            assert outcome.holds(got), way
        elif not isinstance(outcome, Lossy):
            assert described(got) == described(value), way
    assert SECRET not in caplog.text.lower()
