"""An order that is billed, waits for its payment, is packed in parts, and asks for a review three days later.

echomq worker examples.order:mq          # stop or kill it at any time, and start it again
python examples/order.py place 17
python examples/order.py pay 17          # what the payment provider's webhook would do
echomq job order-17                      # its steps, and what it waits for
echomq job order-17 --now                # if you can't wait three days
"""

import sys
from dataclasses import dataclass
from datetime import timedelta

from echomq import Cancel, EchoMQ, Signal, current_job

mq = EchoMQ(default_queue="orders")


@dataclass
class Invoice:
    items: list[str]
    cents: int


@dataclass
class Payment:
    reference: str


PAID = Signal("paid", Payment)


def bill(number: int, *, key: str) -> Invoice:
    """An interrupted step runs again. A payment provider takes a key like this one, so that it bills only once."""
    print(f"order {number} is billed under the key {key}")
    return Invoice(["teapot", "cups"], cents=4_200)


@mq.job(name="pack")
def pack(item: str) -> str:
    print(f"{item}: packed")
    return f"the parcel with the {item}"


def ask_for_review(parcels: list[str]) -> None:
    print(f"how did you like {' and '.join(parcels)}?")


@mq.job(name="order")
def order(number: int) -> None:
    job = current_job()
    invoice = job.step("bill", bill, number, key=job.id)
    if job.receive(PAID, timeout=timedelta(days=7)) is None:
        raise Cancel("not paid within a week")
    parcels = job.gather("pack", [pack.s(item) for item in invoice.items])
    job.sleep("delivery", days=3)
    job.step("review", ask_for_review, parcels)


def main(words: list[str]) -> str:
    match words:
        case ["place", number] if number.isdecimal():
            return f"order {number} is job {order.options(own_id=f'order-{number}').enqueue(int(number)).id}"
        case ["pay", number]:
            job = mq.find(f"order-{number}")
            taken = job is not None and job.signal(PAID, Payment(reference="transfer 1042"))
            return f"order {number} {'is paid' if taken else 'takes no payment'}"
        case _:
            raise SystemExit(__doc__)


if __name__ == "__main__":
    print(main(sys.argv[1:]))
