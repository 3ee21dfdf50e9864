"""A step's value comes back as its function says, also through what only runs that function, and from a mock."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from functools import partial
from unittest import mock

import pytest
from asgiref.sync import sync_to_async

from echomq import EchoMQ, current_job
from support.apps import burst


@dataclass
class Invoice:
    cents: int


def bill(cents: int) -> Invoice:
    return Invoice(cents)


async def abill(cents: int) -> Invoice:
    return Invoice(cents)


def bills(cents: int) -> list[Invoice]:
    return [Invoice(cents)]


def notify(cents: int) -> None:
    pass


class Shop:
    async def bill(self, cents: int) -> Invoice:
        return Invoice(cents)


ONE = Invoice(17)


def shop_mock():
    shop = mock.create_autospec(Shop, instance=True)
    shop.bill.return_value = ONE
    return shop


def values_of_two_runs(mq: EchoMQ, call) -> list[object]:
    seen = list[object]()

    @mq.job(name="work", max_attempts=1)
    async def work() -> None:
        seen.append(await current_job().astep("bill", *call()))
        await current_job().asleep("nap", 0)

    job = work.enqueue()
    burst(mq)
    job.get(0)
    return seen


WAYS = {
    "to_thread": lambda: (asyncio.to_thread, bill, 17),
    "a partial of to_thread": lambda: (partial(asyncio.to_thread, bill), 17),
    "run_in_executor": lambda: (asyncio.get_running_loop().run_in_executor, None, partial(bill, 17)),
    "wait_for": lambda: (asyncio.wait_for, abill(17), 50),
    "wait_for a method": lambda: (asyncio.wait_for, Shop().bill(17), 50),
    "wait_for to_thread": lambda: (asyncio.wait_for, asyncio.to_thread(bill, 17), 50),
    "wait_for sync_to_async": lambda: (asyncio.wait_for, sync_to_async(bill, thread_sensitive=False)(17), 50),
    "wait_for a mock": lambda: (asyncio.wait_for, mock.create_autospec(abill, return_value=ONE)(17), 50),
    "shield": lambda: (asyncio.shield, abill(17)),
    "autospec": lambda: (mock.create_autospec(bill, side_effect=bill), 17),
    "async autospec": lambda: (mock.create_autospec(abill, side_effect=abill), 17),
    "autospec in a thread": lambda: (asyncio.to_thread, mock.create_autospec(bill, return_value=ONE), 17),
    "autospec of a method": lambda: (shop_mock().bill, 17),
    "Mock with a spec": lambda: (mock.Mock(spec=bill, return_value=ONE), 17),
    "Mock with a spec and a side effect": lambda: (mock.Mock(spec=bill, side_effect=bill), 17),
    "AsyncMock with a spec": lambda: (mock.AsyncMock(spec=abill, return_value=ONE), 17),
    "Mock that wraps": lambda: (mock.Mock(wraps=bill), 17),
    "Mock": lambda: (mock.Mock(return_value=ONE), 17),
}


@pytest.mark.table
@pytest.mark.parametrize("way", WAYS)
def test_step_value_has_the_return_type_of_the_wrapped_or_mocked_function(mq: EchoMQ, way: str) -> None:
    assert values_of_two_runs(mq, WAYS[way]) == [ONE, ONE]


def test_mock_step_uses_the_return_annotation_of_its_spec(mq: EchoMQ) -> None:
    assert values_of_two_runs(mq, lambda: (mock.Mock(spec=bills, return_value=[ONE]), 17)) == [[ONE], [ONE]]


@pytest.mark.parametrize("spec", [None, bill, notify])
def test_mock_step_with_the_default_return_value_is_recorded_and_restored(mq: EchoMQ, spec) -> None:
    function = mock.MagicMock() if spec is None else mock.create_autospec(spec)
    values = values_of_two_runs(mq, lambda: (function, 17))
    assert [isinstance(each, type(None) if spec is notify else mock.MagicMock) for each in values] == [True, True]
    assert function.call_count == 1


def test_unknown_wrapper_does_not_inherit_the_return_type_of_its_argument(mq: EchoMQ) -> None:
    assert values_of_two_runs(mq, lambda: (lambda function: function(17).cents, bill)) == [17, 17]
