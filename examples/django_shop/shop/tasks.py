"""Django's tasks and a job of EchoMQ's own, side by side. The worker finds this module by its name."""

from datetime import timedelta

from django.db import transaction
from django.tasks import task
from django.utils import timezone

from echomq import Cron
from echomq.django import mq
from shop.models import Order


@task(takes_context=True, max_attempts=5, backoff=1)
def charge(context, order_id):
    """Take the payment. A task can run twice, so it changes only an order that is still unpaid."""
    if context.attempt == 1:
        raise ConnectionError("the bank does not answer")  # made up, to show a retry
    with transaction.atomic():
        if Order.objects.filter(pk=order_id, status="placed").update(status="paid"):
            mail.enqueue(order_id, "Thank you for your order")
            mail.using(run_after=timezone.now() + timedelta(days=3), priority=-10).enqueue(order_id, "How was it?")


@task(queue_name="mail", max_attempts=5, backoff=60)
async def mail(order_id, subject):
    order = await Order.objects.aget(pk=order_id)
    print(f"To {order.email}: {subject}", flush=True)


@mq.job(schedule=Cron("0 16 * * *"))
def ship() -> int:
    """Hand the day's paid orders to the carrier."""
    return Order.objects.filter(status="paid").update(status="shipped")
