"""The tasks of a shop that has moved from Celery. Only the lines above the first task have changed.

cd examples/from_celery && pip install kombu && pytest
"""

from datetime import datetime
from decimal import Decimal
from typing import Any

from celery_style import task_decorator

from echomq import EchoMQ

mq = EchoMQ()  # was Celery(...)
shared_task = task_decorator(mq)  # was `from celery import shared_task`


@shared_task(queue="mail")
def send_receipt(order_id: str, details: dict[str, Any]) -> Decimal:  # the id is really a UUID
    paid: datetime = details["paid"]
    print(f"order {order_id!r}: {details['total']} paid on {paid:%Y-%m-%d}")
    return Decimal(details["total"])


@shared_task
def ask_for_review(order_id: str) -> None:
    print(f"how was order {order_id}?")
