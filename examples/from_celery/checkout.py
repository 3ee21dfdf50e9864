"""Code that sends tasks. It is the same as under Celery."""

from datetime import UTC, datetime
from decimal import Decimal
from uuid import UUID, uuid4

from tasks import ask_for_review, send_receipt


def pay(total: Decimal) -> UUID:
    order_id = uuid4()
    send_receipt.delay(order_id, {"total": total, "paid": datetime.now(UTC)})
    ask_for_review.apply_async((order_id,), countdown=86_400, task_id=f"review-{order_id}")
    return order_id
