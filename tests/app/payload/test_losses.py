"""A value that would arrive with other items than it shows, or without an excluded field, is refused.

`test_model_table.py` has the other losses of models and arrays.
"""

from collections import Counter, OrderedDict, defaultdict, namedtuple
from collections.abc import Iterator
from typing import Any

import pytest
from pydantic import BaseModel, Field
from werkzeug.datastructures import MultiDict

from echomq import Signal, chain, current_job
from echomq.errors import EchoMQError, InvalidInputError, SerializationError
from support.apps import burst


class Messages(list):
    """Stores nothing, like Django's `ErrorList`."""

    def __iter__(self):
        return iter(["secret"])

    def __eq__(self, other):
        return list(self) == other

    def __len__(self):
        return 1

    __hash__ = None

    def get_json_data(self): ...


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


FORM = MultiDict({"email": "secret"})
FOR_FORM = r"a MultiDict stores other items than it shows; use dict\(value.items\(\)\) for one .* dict\(value.lists"
FOR_ERRORS = r"at \['name'\]: a Messages stores other items than it shows; use form.errors.get_json_data"


def taking(mq, kind):
    @mq.job(name="take")
    def take(value: kind) -> kind:
        return value

    return take


@pytest.mark.parametrize(
    ("kind", "value", "why"),
    [
        (Any, FORM, FOR_FORM),
        (dict, {"form": FORM}, FOR_FORM),
        (dict[str, Any], FORM, FOR_FORM),
        (dict[str, str], FORM, FOR_FORM),
        (Any, {"name": Messages()}, FOR_ERRORS),
        (dict[str, list[str]], {"name": Messages()}, FOR_ERRORS),
        (Any, Reversed((1, 2)), r"a Reversed stores other items than it shows; use list\(value\)$"),
        (dict[str, int], reordered(), r"an OrderedDict stores other .*; use dict\(value.items\(\)\)$"),
    ],
)
def test_container_that_shows_other_items_is_refused_with_advice(mq, kind, value, why):
    with pytest.raises(SerializationError, match=why) as raised:
        taking(mq, kind).enqueue(value)
    assert "secret" not in str(raised.value)


def test_form_data_arrives_under_an_annotation_that_names_its_lists(mq):
    job = taking(mq, dict[str, list[str]]).enqueue(FORM)
    burst(mq)
    assert job.get(0) == {"email": ["secret"]}


def test_values_that_arrive_as_they_are_shown_are_sent(mq):
    pair = namedtuple("Pair", "x y")(1, 2)
    job = taking(mq, Any).enqueue([Counter("aa"), defaultdict(list, a=[1]), OrderedDict(a=1), pair, LazyList()])
    burst(mq)
    assert job.get(0) == [{"a": 2}, {"a": [1]}, {"a": 1}, [1, 2], [1, 2]]


def test_check_neither_refuses_a_value_whose_methods_raise_nor_changes_an_error(mq):
    taking(mq, dict[str, int]).enqueue(Unlistable(a=1))
    with pytest.raises(SerializationError):
        mq.job(name="untyped")(lambda value: None).enqueue(LazyObject())


@pytest.mark.parametrize("kind", [Any, dict[str, int]], ids=["any", "annotated"])
def test_such_a_container_is_no_result_step_item_or_signal(mq, kind):
    def fetch() -> kind:
        return reordered()

    @mq.job(name="item")
    def produce() -> Iterator[kind]:
        yield fetch()

    step = mq.job(name="step")(lambda: current_job().step("fetch", fetch) and None)
    jobs = [mq.job(name="result")(fetch).enqueue(), step.enqueue(), produce.enqueue()]
    with pytest.raises(SerializationError, match="stores other items"):
        jobs[0].signal(Signal("value", kind), fetch())
    burst(mq)
    for job in jobs:
        with pytest.raises(EchoMQError, match="stores other items"):
            job.get(0)


def test_such_a_container_is_refused_in_meta(mq):
    with pytest.raises(InvalidInputError, match=FOR_FORM):
        taking(mq, Any).options(meta={"form": FORM})


class Transfer(BaseModel):
    dry_run: bool = Field(default=False, exclude=True)
    marker: object = Field(default_factory=object, exclude=True)


def test_every_way_to_send_refuses_an_excluded_field_that_is_set(mq):
    take, value = taking(mq, Transfer), Transfer(dry_run=True)
    for send in [
        lambda: take.enqueue(value=value),
        lambda: mq.wait_for(take.aenqueue(value)),
        lambda: mq.enqueue_many([take.s(value)]),
        lambda: chain(take.s(Transfer()), take.s(value)).enqueue(),
        lambda: take.every(hours=1, name="hourly").register(value),
    ]:
        with pytest.raises(SerializationError, match=r"Transfer.dry_run is excluded .* pass its value separately"):
            send()


@pytest.mark.parametrize("value", [Transfer(), Transfer(dry_run=False)])
def test_excluded_field_is_accepted_if_it_is_unset_or_arrives_equal(mq, value):
    job = taking(mq, Transfer).enqueue(value)
    burst(mq)
    assert job.get(0).dry_run is False
