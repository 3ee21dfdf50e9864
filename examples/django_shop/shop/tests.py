"""Run with `python manage.py test shop`."""

from django.test import TestCase

from echomq.django import drain, mq
from shop import tasks
from shop.models import Order


class ShopTest(TestCase):
    def setUp(self):
        self.enterContext(mq.testing())  # empty queues for each test

    def test_an_order_is_paid_and_a_review_is_asked_for_later(self):
        with self.captureOnCommitCallbacks(execute=True):
            self.client.post("/", {"email": "ada@example.org", "product": "tea"})
        drain(retries=True, raise_errors=True)
        order = Order.objects.get()
        assert order.status == "paid"
        mq.assert_enqueued(tasks.mail, order.pk, "How was it?", queue="mail")

    def test_paid_orders_are_shipped_within_a_day(self):
        Order.objects.create(email="ada@example.org", product="cups", status="paid")
        drain(schedules=True)
        mq.clock.advance(days=1)
        drain(schedules=True, raise_errors=True)
        assert Order.objects.get().status == "shipped"
