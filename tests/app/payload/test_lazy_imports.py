"""Defining a job starts no `lazy` import, and a send starts only those that its arguments need."""

import functools
import importlib
import inspect
import sys
from decimal import Decimal

import pytest

from echomq.app.payload.lazy_imports import signature_of
from echomq.errors import JobDefinitionError, SerializationError

HEAD = """
import functools
from dataclasses import dataclass
from typing import Annotated
from echomq import Depends, EchoMQ, Every
import lazy_shop
from lazy_shop import Aliased
lazy import lazy_orders
lazy from lazy_orders import Order, Meta
mq = EchoMQ()

def decorated(function):
    return functools.wraps(function)(lambda *args, **kwargs: function(*args, **kwargs))
"""
ORDERS = """
from dataclasses import dataclass
from msgspec import Meta

@dataclass
class Order:
    id: int
"""
SHOP = """
import lazy_shop
lazy from lazy_orders import Order
type Aliased = Order
"""
FUTURE = "from __future__ import annotations\n"


@pytest.fixture
def define(tmp_path, monkeypatch):
    """Imports a module of jobs, whose lazy imports lead to `lazy_orders`."""
    monkeypatch.syspath_prepend(tmp_path)

    def load(text, first=""):
        for name, source in {"orders": ORDERS, "shop": SHOP, "tasks": first + HEAD + text}.items():
            (tmp_path / f"lazy_{name}.py").write_text(source, encoding="utf-8")
        importlib.invalidate_caches()
        return importlib.import_module("lazy_tasks")

    yield load
    for name in ("orders", "shop", "tasks"):
        sys.modules.pop(f"lazy_{name}", None)


@pytest.mark.parametrize("first", ["", FUTURE], ids=["deferred", "as text"])
@pytest.mark.parametrize(
    "text",
    [
        "@mq.job\ndef job(order: Order): return order",
        "@mq.job\ndef job(order: 'Order | None'): return order",
        "@mq.job\ndef job(order: lazy_orders.Order): return order",
        "@mq.job\ndef job(order: lazy_shop.Order): return order",
        "@mq.job\ndef job(order: Aliased): return order",
        "@mq.job\n@decorated\ndef job(order: Order): return order",
        "@mq.job(lane_by='shop')\ndef job(order: Order, shop: str = 'a'): return order",
        "@mq.job(schedule=Every(hours=1))\ndef job(order: Order | None = None): return order",
        "@mq.batch(queue='rows', size=2)\ndef job(orders: list[Order]): return orders",
        "@mq.job\ndef job(order: Order): yield order.id",
        "@mq.remote('job')\ndef job(order: Order): ...",
    ],
)
def test_import_starts_at_the_first_send_and_gives_the_argument_its_type(define, text, first):
    job = define(text, first).job
    assert "lazy_orders" not in sys.modules
    with pytest.raises(SerializationError, match="Expected `int`"):
        job.s({"id": "one"})
    assert job.arguments.decode_arguments([{"id": 1}], {})[0] == (sys.modules["lazy_orders"].Order(1),)


def test_class_with_a_lazy_field_is_not_read_at_the_definition(define):
    define("@dataclass\nclass Cart:\n    orders: list[Order]\n@mq.job\ndef job(cart: Cart): ...", FUTURE)
    assert "lazy_orders" not in sys.modules


@pytest.mark.parametrize("first", ["", FUTURE], ids=["deferred", "as text"])
@pytest.mark.parametrize(
    "factory",
    [
        "def make(order: Order = None) -> Order: ...",
        "@functools.cache\ndef make() -> Order: ...",
        "def both(first: Order, second: Order = None): ...\nmake = functools.partial(both, 1)",
        "class make:\n    def __init__(self, order: Order = None): ...",
        "class Maker:\n    def __call__(self) -> Order: ...\nmake = Maker()",
        "class Maker:\n    def new(self) -> Order: ...\nmake = Maker().new",
    ],
)
def test_sender_starts_no_import_for_a_dependency_or_a_result(define, factory, first):
    text = "from decimal import Decimal\n@mq.job\ndef job(each: Decimal, db: Order = Depends(make)) -> Order: ..."
    define(f"{factory}\n{text}", first).job.s(Decimal(1))
    assert "lazy_orders" not in sys.modules


def test_lazy_name_in_the_metadata_of_an_annotation_applies(define):
    job = define("@mq.job\ndef job(count: Annotated[int, Meta(gt=0)]): ...").job
    with pytest.raises(SerializationError, match=">= 1"):
        job.s(0)


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("@mq.job\ndef job(mq: EchoMQ): ...", "unsupported annotation"),
        ("@mq.job\ndef job(order: Order, db=Depends(lambda url: None)): ...", "required parameter 'url'"),
    ],
)
def test_mistake_that_needs_no_lazy_import_is_still_refused_at_the_definition(define, text, why):
    with pytest.raises(JobDefinitionError, match=why):
        define(text)


def function(a, /, b=2, *c, d, e=5, **f): ...


class Service:
    def __init__(self, a, b=2): ...
    def __call__(self, c=3): ...
    @classmethod
    def new(cls, d=4): ...


class Child(Service): ...


def with_signature(*_): ...


with_signature.__signature__ = inspect.signature(function)
wrapper = functools.wraps(function)(lambda *args: None)


@pytest.mark.parametrize("follow_wrapped", [True, False])
@pytest.mark.parametrize(
    "given",
    [
        *(function, wrapper, with_signature, functools.wraps(with_signature)(lambda: None)),
        *(
            functools.partial(wrapper, 1),
            functools.partial(function, d=4),
            Service,
            Child,
            Service(1),
            Service.new,
            Decimal,
            divmod,
        ),
    ],
)
def test_signature_is_that_of_inspect(given, follow_wrapped):
    assert signature_of(given, follow_wrapped=follow_wrapped) == inspect.signature(given, follow_wrapped=follow_wrapped)
