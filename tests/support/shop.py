"""A fictional shop with an hour of job history, for `make dash` and the dashboard's tests."""

from __future__ import annotations

import argparse
import asyncio
import itertools
import logging
import math
import random
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from datetime import timedelta
from threading import Event, Thread

import msgspec

from echomq import Cron, EchoMQ, Every, Exponential, Jitter, Retry, Snooze, Worker, current_job, flow, results
from echomq.dashboard import dashboard_wsgi
from echomq.dashboard.server import opened_in_browser, serving_guarded
from echomq.identity.minter import Minter, wall_clock_ms
from echomq.protocol.call import Call
from echomq.protocol.keys import keys
from echomq.protocol.verbs import history
from echomq.testing.throwaway_server import Throwaway
from support import shop_stories

TENANTS = ("acme", "globex", "initech", "umbrella")
SERVED = ("mail", "images", "billing", "reports", "imports")
"""No worker serves the sixth queue, `webhooks`."""
_SMTP_IS_BACK = Event()
"""Set by `make dash` once the shop is filled, so that running the dead mails again sends them."""
_SMTP_IS_DOWN = Event()


async def send_mail(to: str, subject: str = "Your order") -> None:
    if _SMTP_IS_DOWN.is_set():
        raise Retry("smtp.example.org refuses connections", minutes=15)
    if to.endswith("@slow.example") and not _SMTP_IS_BACK.is_set():
        raise TimeoutError("smtp.slow.example did not answer within 30 s")


async def resize(path: str, width: int = 640) -> str:
    if path.endswith(".heic"):
        raise ValueError("cannot identify the image format")
    return f"{width}/{path}"


async def charge(order: int, cents: int, card: str = "4242 4242 4242 4242") -> None:
    if cents > 50_000:
        raise ConnectionError("the bank answered 503")


async def sales(region: str) -> int:
    if region == "americas":
        raise Snooze(minutes=45)
    return len(region) * 1_000


async def report(parts: list[int]) -> int:
    return sum(parts)


async def tidy(days: int = 30) -> int:
    return days


async def import_catalog(file: str) -> None:
    for percent in range(40, 100):
        await current_job().aprogress(percent / 100)
        await asyncio.sleep(30)


async def notify(url: str) -> str:
    return url


def app(url: str) -> EchoMQ:
    """Return the shop's app. Its jobs are `mq.jobs["shop.send_mail"]` and so on."""
    mq = EchoMQ(url, default_queue="mail", keep_info=True)

    def job(function, queue, **options):
        mq.job(name=f"shop.{function.__name__}", queue=queue, **options)(function)

    job(send_mail, "mail", max_attempts=4, backoff=[0, 0, 0])
    job(resize, "images", max_attempts=1)
    job(charge, "billing", max_attempts=6, backoff=Exponential(timedelta(minutes=10), timedelta(hours=2)))
    job(sales, "reports")
    job(report, "reports")
    job(tidy, "reports", schedule=[Cron("0 3 * * *", name="nightly"), Every(hours=6, name="caches", args=(1,))])
    job(import_catalog, "imports", backoff=[10, 60, 300])
    job(notify, "webhooks", max_attempts=8, backoff=Jitter(Exponential(timedelta(seconds=5), timedelta(minutes=10))))
    return mq


@contextmanager
def lively(url: str) -> Iterator[EchoMQ]:
    """Fill an empty server and keep a worker running. Apart from schedules, nothing changes for ten minutes.

    mail: 17 dead, 9 scheduled, 2 schedules. images: 5 dead, paused with 24 pending. billing: 4 retries, 6 scheduled, a
    schedule. reports: a flow that waits for one child, 2 schedules. imports: lane acme has a limit of 1, with 1 active
    and 11 pending; globex has 2 active; initech is paused with 3. webhooks: 42 pending and no worker.
    The pending jobs have waited for up to 38 minutes.
    """
    with app(url) as mq:
        _write_history(mq)
        _send(mq)
        worker = Worker(mq, queues=SERVED, concurrency=20, grace=timedelta(0))
        thread = Thread(target=worker.run, name="shop")
        log = logging.getLogger("echomq")
        level = log.level
        log.setLevel(logging.CRITICAL)  # the failures are on purpose
        thread.start()
        try:
            while not _settled(mq):
                assert thread.is_alive(), "the shop's worker has ended"
                time.sleep(0.05)
            log.setLevel(level)
            mq.queue("images").pause()
            images = mq.jobs["shop.resize"]
            mq.enqueue_many(_sent_earlier(images, 12 - n / 2).s(f"products/{n}.jpg") for n in range(24))
            yield mq
        finally:
            worker.stop()
            thread.join()


@contextmanager
def outage(mq: EchoMQ) -> Iterator[None]:
    """Make all mail of a `lively` shop fail until the block ends.

    mail: 8 more dead, and 50 retrying for about 15 minutes. One of those is the run of the schedule `receipts`, which
    skips its runs meanwhile.
    """
    mail, log = mq.jobs["shop.send_mail"], logging.getLogger("echomq")
    level, dead = log.level, mq.queue("mail").info().dead + 8
    log.setLevel(logging.CRITICAL)
    _SMTP_IS_DOWN.set()
    try:
        _write_failed_minutes(mq, "mail", "shop.send_mail")
        mail.every(seconds=1, name="receipts", overlap="skip", first_in=0).register("books@example.org")
        receipts = mq.schedule("receipts")
        mq.enqueue_many(mail.options(max_attempts=1).s(f"guest{n}@example.org", subject="Your code") for n in range(8))
        mq.enqueue_many(mail.s(f"customer{n}@example.org", subject=f"Order {2040 + n}") for n in range(49))
        while (seen := mq.queue("mail").info()).failing < 50 or seen.dead < dead or not receipts.info().skipped:
            time.sleep(0.05)
        yield
    finally:
        _SMTP_IS_DOWN.clear()
        log.setLevel(level)


def _send(mq: EchoMQ) -> None:
    mail, bill, imports, part = (mq.jobs[f"shop.{name}"] for name in ("send_mail", "charge", "import_catalog", "sales"))
    for n in range(17):
        mail.options(lane=TENANTS[n % 4]).enqueue(f"customer{n}@slow.example", subject=f"Order {1040 + n}")
    for minutes in (12, 18, 25, 40, 55, 90, 180, 420, 900):
        mail.after(minutes=minutes).enqueue(f"cart{minutes}@example.org", subject="Still there?")
    mail.cron("0 9 * * mon-fri", name="digest", tz="Europe/Berlin").register("team@example.org", "Daily digest")
    mail.every(minutes=30, name="stock").register("buyers@example.org", "Low stock")
    mq.enqueue_many(mq.jobs["shop.resize"].s(f"uploads/{n}.heic") for n in range(5))
    mq.enqueue_many(bill.s(1040 + n, 59_900 + n * 1_000) for n in range(4))
    for minutes in (15, 35, 50, 120, 360, 720):
        bill.after(minutes=minutes).enqueue(2000 + minutes, 1_990)
    bill.every(hours=1, name="subscriptions").register(1, 990)
    parts = [part.s("europe"), part.s("asia"), part.s("americas")]
    flow(mq.jobs["shop.report"].s(results()), parts).enqueue()
    mq.lane("acme", queue="imports").limit(1)
    mq.lane("initech", queue="imports").pause()
    for tenant, count in (("acme", 12), ("globex", 2), ("initech", 3)):
        in_lane = imports.options(lane=tenant)
        mq.enqueue_many(_sent_earlier(in_lane, 7 - n / 2).s(f"{tenant}/catalog-{n}.csv") for n in range(count))
    for n in range(42):
        _sent_earlier(mq.jobs["shop.notify"], 38 - n * 0.9).enqueue(f"https://{TENANTS[n % 4]}.example/orders/{n}")


def _sent_earlier(job, minutes: float):
    """Give the job's next send an id from so many minutes ago. A job's waiting time counts from its id."""
    return job.options(id=Minter(clock_ms=lambda: wall_clock_ms() - int(minutes * 60_000)).mint())


def _settled(mq: EchoMQ) -> bool:
    queues = mq.inspect.queues()
    if sum(each.dead for each in queues) < 22 or sum(each.pending for each in queues) > 56:
        return False
    running = mq.inspect.running()
    return len(running) == 3 and all(each.worker for each in running) and len(mq.inspect.schedules()) == 5


def _write_history(mq: EchoMQ) -> None:
    """Write past periods directly, because workers can only add to the current ones."""
    chance = random.Random(7)
    now_ms = time.time_ns() // 1_000_000
    for name, per_minute, run_ms in (
        ("send_mail", 240, 180),
        ("resize", 90, 900),
        ("charge", 40, 420),
        ("sales", 6, 2_500),
    ):
        job = mq.jobs[f"shop.{name}"]
        fields = []
        for ring in history.RINGS.values():
            for ago in range(1, ring.size):
                period = now_ms // ring.period_ms - ago
                swell = 1 + 0.4 * math.sin(ago / 6 + per_minute) + chance.uniform(-0.15, 0.15)
                runs = int(per_minute * ring.period_ms / 60_000 * swell)
                failed = runs // 6 if name == "send_mail" and 8 < ago < 14 else runs // 200
                run_us, wait_ms = int(run_ms * chance.uniform(850, 1_150)), int(35 * swell**3)
                totals = (runs - failed, failed, 0, runs, runs * run_us, runs, runs * wait_ms, run_us * 4, wait_ms * 9)
                fields += [f"{ring.letter}{period % ring.size}", msgspec.msgpack.encode([period, *totals])]
        mq.run(Call("history", (f"{keys(job.queue).base}history:{job.name}",), tuple(fields), int, command="HSET"))
        mq.run(history.add(job.queue, [(job.name, history.Totals())]))


def _write_failed_minutes(mq: EchoMQ, queue: str, name: str) -> None:
    """Rewrite the last minutes of a job's history, as if no attempt had succeeded."""
    ring, fields = history.RINGS["hour"], []
    for ago in range(1, 7):
        period = time.time_ns() // 1_000_000 // ring.period_ms - ago
        totals = history.Totals(failed=260 - 9 * ago)
        fields += [f"{ring.letter}{period % ring.size}", msgspec.msgpack.encode([period, *totals])]
    mq.run(Call("history", (f"{keys(queue).base}history:{name}",), tuple(fields), int, command="HSET"))


def _trade(mq: EchoMQ) -> None:
    """Send jobs for ever, at about the rates of the history."""
    for order in itertools.count(3_000):
        mq.jobs["shop.send_mail"].options(lane=random.choice(TENANTS)).enqueue(f"customer{order}@example.org")
        if order % 6 == 0:
            mq.jobs["shop.charge"].enqueue(order, random.randrange(500, 51_000))
        if order % 40 == 0:
            mq.jobs["shop.sales"].enqueue("europe")
        time.sleep(random.expovariate(4))


@contextmanager
def live_worker(mq: EchoMQ, queues: list[str]) -> Iterator[None]:
    worker = Worker(mq, queues=queues, grace=timedelta(0))
    thread = Thread(target=worker.run, name="shop orders")
    thread.start()
    try:
        yield
    finally:
        while thread.is_alive():  # a stop has no effect until the worker has started
            worker.stop()
            thread.join(1)


def main() -> None:
    parser = argparse.ArgumentParser(description="Open the dashboard on a made-up shop.")
    parser.add_argument("--outage", action="store_true", help="let all mail fail")
    staged = outage if parser.parse_args().outage else nullcontext
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    logging.getLogger("echomq").setLevel(logging.CRITICAL)
    with suppress(KeyboardInterrupt), Throwaway() as server, lively(server.url) as mq, staged(mq):
        _SMTP_IS_BACK.set()
        shop_stories.tell(mq)
        pages = dashboard_wsgi(
            mq, allow=lambda _: "write", mask=lambda name, value: "****" if name == "card" else value
        )
        with live_worker(mq, queues=["orders"]), serving_guarded(pages) as address:
            print(f"The dashboard is at {address} (Ctrl-C stops it and deletes the shop)", flush=True)
            with opened_in_browser(address):
                _trade(mq)


if __name__ == "__main__":
    main()
