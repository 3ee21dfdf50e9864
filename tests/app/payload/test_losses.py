"""A subclass of `dict` or `list` that shows other items than it stores is sent as it is stored, with one warning."""

import signal
from collections import Counter, OrderedDict, defaultdict, namedtuple
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest

from echomq import EchoMQ, Signal, chain, current_job
from echomq.errors import SerializationError
from support.apps import burst
from support.subprocesses import starting


class Form(dict):
    """Stores a list for each key, and shows its last value, like Django's `QueryDict`."""

    def items(self):
        return [(key, values[-1]) for key, values in super().items()]


class Messages(list):
    """Stores nothing, like Django's `ErrorList`."""

    def __iter__(self):
        return iter(["secret"])


class Reversed(tuple):
    __slots__ = ()

    def __iter__(self):
        return iter(self[::-1])


class LazyList(list):
    def __iter__(self):
        self[:] = [1, 2]
        return super().__iter__()


class Unlistable(dict):
    def items(self):
        raise RuntimeError


class LazyObject:
    """Claims to be a dict, like Django's `SimpleLazyObject`."""

    __class__ = dict

    def items(self):
        return []


def reordered():
    ordered = OrderedDict(a=1, b=2)
    ordered.move_to_end("a")
    return ordered


FORM = Form(email=["secret"])


def warnings(caplog):
    return [message for message in caplog.messages if "stores other items" in message]


def warning(kind, job, remedy):
    return (
        f"{kind} in a value of job {job!r} will change when it is serialised, because it stores other items than it "
        f"shows: convert it first, as with {remedy}"
    )


def test_each_job_and_class_gets_one_warning_and_the_stored_items_arrive(mq, caplog):
    arrived = []

    @mq.job(name="sign_up")
    def sign_up(data):
        arrived.append(data)
        return FORM

    order = mq.job(name="order")(lambda data: None)
    for _ in range(2):
        sign_up.enqueue(FORM)
        sign_up.after(3_600).enqueue({"errors": [Messages()], "pair": Reversed((1, 2))})
        order.enqueue(data=[FORM])
        mq.remote("elsewhere", queue=order.queue).after(3_600).enqueue(FORM)
    burst(mq)
    assert arrived == [{"email": ["secret"]}] * 2
    assert warnings(caplog) == [
        warning("a Form", "sign_up", "dict(value.items())"),
        warning("a Messages", "sign_up", "list(value)"),
        warning("a Reversed", "sign_up", "list(value)"),
        warning("a Form", "order", "dict(value.items())"),
        warning("a Form", "elsewhere", "dict(value.items())"),
    ]


@pytest.mark.table
@pytest.mark.parametrize("kind", [Any, dict[str, list[str]]], ids=["any", "annotated"])
def test_every_way_to_send_a_value_warns(mq, caplog, kind):
    form_signal = Signal("form", kind)

    def fetch() -> kind:
        return FORM

    @mq.job(name="argument")
    def take(value: kind) -> None: ...

    @mq.job(name="step")
    def step() -> None:
        current_job().step("fetch", fetch)

    @mq.job(name="item")
    def produce() -> Iterator[kind]:
        yield from (FORM, FORM)

    @mq.batch(name="batch", size=1, queue=take.queue + "-batch")
    def batch(items: list[int]) -> list[kind]:
        return [FORM]

    result, receive = mq.job(name="result")(fetch), mq.job(name="signal")(lambda: None)
    for _ in range(2):
        take.enqueue(FORM)
        step.enqueue()
        produce.enqueue()
        batch.enqueue(1)
        result.enqueue()
        receive.enqueue().signal(form_signal, FORM)
    burst(mq)
    ways = ["argument", "batch", "item", "result", "signal", "step"]
    assert sorted(warnings(caplog)) == [warning("a Form", way, "dict(value.items())") for way in ways]


def test_flow_bulk_send_and_schedule_warn(mq, caplog):
    ways = ["flow", "bulk", "schedule"]
    in_flow, in_bulk, scheduled = (mq.job(name=way)(lambda value: None) for way in ways)
    for _ in range(2):
        chain(in_flow.s(FORM), in_flow.s(FORM)).enqueue()
        mq.enqueue_many([in_bulk.s(FORM), in_bulk.s(FORM)])
        scheduled.every(hours=1, name="hourly").register(FORM)
    assert warnings(caplog) == [warning("a Form", way, "dict(value.items())") for way in ways]


RETURNS_IN_A_PROCESS = """
import os
from echomq import EchoMQ

mq = EchoMQ(os.environ["ECHOMQ_URL"], default_queue=os.environ["QUEUE"])

class Messages(list):
    def __iter__(self):
        return iter(["shown"])

@mq.job(name="validate", process=True)
def validate():
    return Messages()
"""


@pytest.mark.slow
def test_result_of_a_job_process_warns(server, queue, tmp_path):
    with (
        EchoMQ(server.url, default_queue=queue) as mq,
        starting(tmp_path, RETURNS_IN_A_PROCESS, server, queue, signal.SIGINT) as start,
    ):
        jobs = [mq.remote("validate").enqueue() for _ in range(2)]
        worker = start("--pool", "1", "--burst")
        assert worker.wait() == 0
        assert [job.get(60) for job in jobs] == [[], []]
    assert worker.log.count(warning("a Messages", "validate", "list(value)")) == 1


def test_ordered_dict_warns_only_once_its_order_would_be_lost(mq, caplog):
    take = mq.job(name="take")(lambda value: None)
    take.enqueue(OrderedDict(a=1, b=2))
    assert warnings(caplog) == []
    take.enqueue(reordered())
    assert warnings(caplog) == [warning("an OrderedDict", "take", "dict(value.items())")]


def test_values_that_arrive_as_they_are_shown_get_no_warning(mq, caplog):
    take = mq.job(name="take")(lambda value: None)
    take.enqueue([Counter("aab"), defaultdict(list, a=[1]), namedtuple("Pair", "x y")(1, 2), LazyList(), {"a": (1,)}])
    assert warnings(caplog) == []


def test_subclass_of_another_iterable_type_gets_no_warning(mq, caplog):
    class Markup(str):
        __slots__ = ()

    @mq.job(name="show")
    def show(text: str) -> None: ...

    show.enqueue(Markup("<b>"))
    assert warnings(caplog) == []


def test_subclass_inside_a_dataclass_or_meta_gets_no_warning(mq, caplog):
    @dataclass
    class Request:
        form: Any

    @mq.job(name="take")
    def take(request: Request) -> None: ...

    take.options(meta={"form": FORM}).enqueue(Request(FORM))
    assert warnings(caplog) == []


def test_check_neither_refuses_a_value_nor_changes_an_error(mq, caplog):
    @mq.job(name="count")
    def count(numbers: dict[str, int]) -> None: ...

    count.enqueue(Unlistable(a=1))
    with pytest.raises(SerializationError):
        mq.job(name="take")(lambda value: None).enqueue(LazyObject())
    assert warnings(caplog) == []
