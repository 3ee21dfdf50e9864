"""The first test is from the time of Celery. The second runs the tasks on a temporary server."""

from decimal import Decimal
from unittest.mock import ANY, patch

import pytest
from checkout import pay

from echomq import EchoMQ


def test_payment_sends_a_receipt() -> None:
    with patch("tasks.send_receipt.delay") as delay:
        order_id = pay(Decimal("9.90"))
    delay.assert_called_once_with(order_id, {"total": Decimal("9.90"), "paid": ANY})


def test_review_is_requested_a_day_after_the_receipt(echomq: EchoMQ, capsys: pytest.CaptureFixture[str]) -> None:
    order_id = pay(Decimal("9.90"))
    assert echomq.drain_blocking(raise_errors=True).completed == 1
    assert f"order {order_id!r}: 9.90 paid" in capsys.readouterr().out
    assert echomq.find(f"review-{order_id}") is not None
    echomq.clock.advance(days=1)
    assert echomq.drain_blocking(raise_errors=True).completed == 1
