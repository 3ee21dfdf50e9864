"""Every value of `support/model_table.py`, as an argument, a result, a step, a signal and a stream's item.

Each cell arrives equal, is refused with the true reason, logs one warning, or is a limit that the reference lists.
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
from support.model_table import KEEP_UNSET, ROWS, SECRET, Limit, Refused, Warned

pytestmark = pytest.mark.slow

WAYS = ("argument", "result", "step", "signal", "item")
REFERENCE = " ".join((Path(__file__).parents[3] / "docs/reference/jobs.md").read_text().split())


def described(value, *, with_unset):
    """Return a value in a form whose equality includes types, dtypes and, optionally, the set fields of models."""

    def of(part):
        return described(part, with_unset=with_unset)

    if isinstance(value, BaseModel):
        return type(value), of(dict(value)), frozenset(value.model_fields_set if with_unset else ())
    if isinstance(value, np.ndarray):
        return value.dtype, value.shape, value.tobytes()
    if dataclasses.is_dataclass(value):
        return type(value), of(vars(value))
    if isinstance(value, dict):
        return of(list(value.items()))
    if isinstance(value, set | frozenset):
        return frozenset(map(of, value))
    return type(value), tuple(map(of, value)) if isinstance(value, list | tuple | deque) else value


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
    readers = [(way, attempt(sends[way])) for way in WAYS * 2]  # twice, to show that a warning is not repeated
    burst(mq)
    for way, reader in readers:
        got = reader if isinstance(reader, EchoMQError) else attempt(reader)
        logged = [line for line in caplog.messages if re.search(rf"job '?{way}\b.*(will change when|its result)", line)]
        if isinstance(outcome, Refused) and way in (outcome.ways or WAYS):
            assert isinstance(got, EchoMQError), way
            # A result that doesn't fit its annotation is stored for readers of plain JSON, and the worker says why.
            assert re.search(outcome.reason, "\n".join([str(got), *logged])), way
            assert SECRET not in str(got), way
            continue
        assert not isinstance(got, EchoMQError), f"{way}: {got}"
        if isinstance(outcome, Warned) and way in (outcome.ways or WAYS):
            assert [bool(re.search(outcome.warning, line)) for line in logged] == [True], (way, logged)
            continue
        assert not logged, way
        if isinstance(outcome, Limit):
            assert outcome.sentence in REFERENCE
            assert outcome.holds(got), way
        else:
            with_unset = way in KEEP_UNSET
            assert described(got, with_unset=with_unset) == described(value, with_unset=with_unset), way
    assert SECRET not in caplog.text.lower()
