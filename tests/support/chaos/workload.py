"""The jobs, the workers and the producers of a chaos run. `send` names one call of `enqueue`."""

from __future__ import annotations

import asyncio
import itertools
import logging
import os
import random
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from datetime import timedelta
from typing import Any

from echomq import CatchUp, Cron, Every, Job, Worker, chain, current_job, flow, group, results
from echomq.app.app_loader import Address
from echomq.errors import DisconnectedError, EchoMQError, EnqueueManyError
from echomq.worker.lifecycle.preload import preloaded
from support.chaos import batches, bursts, composed, resuming, streams, timely, transactions
from support.chaos.app import FOLDER, LIMITS, journal, limited_run, mq, run
from support.chaos.count import BACKOFF_S
from support.chaos.journal import label_of
from support.chaos.processes import BATCH_QUEUES, QUEUES, WORKERS

_KINDS = {"plain": 30, "threaded": 5, "delayed": 15, "retried": 10, "doomed": 1, "laned": 20, "flow": 8, "bulk": 2}
_KINDS |= {"fan": 5, "own id": 5, "priority": 10, "limited": 4, "resuming": 5, "load": 2}
_KINDS |= {"staged": 5, "gathered": 1, "called back": 4, "burst": 0.3, "ordered": 6, "in hours": 5}
_KINDS |= {"story": 10, "batch": 4}
_FOLLOW = {"story": streams.listen, "batch": batches.collect}
_AFOLLOW = {"story": streams.alisten, "batch": batches.acollect}
"""How a producer follows up each send of these kinds, while it continues sending."""
_SENDERS = 5
"""The number of sending threads or tasks per producer."""
_RATE = 12
"""Sends per second for each sender."""
_ALL = CatchUp.all(1000)


@mq.job(queue="main")
async def plain(send: str, due: float = 0) -> str:
    with run("plain", send=send, due=due):
        await asyncio.sleep(random.uniform(0, 0.05))  # simulated work
    return send


@mq.job(queue="main")
def threaded(send: str) -> None:
    with run("threaded", send=send):
        time.sleep(random.uniform(0, 1))  # simulated work


@mq.job(queue="main", max_attempts=3, backoff=BACKOFF_S)
async def retried(send: str) -> None:
    with run("retried", send=send):
        if current_job().attempt < 3:
            raise RuntimeError("only the last attempt works")


@mq.job(queue="main", max_attempts=2, backoff=BACKOFF_S)
async def doomed(send: str) -> None:
    with run("doomed", send=send):
        raise RuntimeError("no attempt works")


@mq.job(queue="lanes", lane_by="shop", **LIMITS, max_attempts=2, backoff=BACKOFF_S)
async def limited(send: str, shop: str, *, refused: bool) -> None:
    job = current_job()
    async with limited_run("limited", shop, send=send):
        if refused and job.attempt == 1:
            with suppress(EchoMQError):
                await job.apause_lane(0.2)
            raise RuntimeError("the shop answers 429")


@mq.job(queue="parents")
async def parent(send: str, given: list[str], expected: list[str]) -> str:
    with run("parent", send=send):
        if given != expected:
            journal.write("wrong result", text=f"{current_job().id} got {given} for {expected}")
    return send


@mq.job(
    queue="ticks",
    schedule=[
        Every(seconds=1, name="second", args=(1,), catch_up=_ALL),
        Every(seconds=2, name="jittered", args=(2,), catch_up=_ALL, jitter=1),
        Cron("* * * * *", name="minute", args=(60,), catch_up=_ALL),
    ],
)
async def tick(period: int) -> None:
    slot = current_job().slot
    assert slot is not None
    with run("tick", period=period, due=slot.timestamp()):
        pass


def _call(kind: str, send: str, dice: random.Random) -> Any:
    """Return a call, a flow or a list to enqueue. If `kind` is a worker's name, use that worker's own queue."""
    parts = [f"{send}/{number}" for number in range(dice.randint(2, 6))]
    match kind:
        case "delayed":
            delay = 0.2 if _healed() else dice.choice([0.2, 1, 4])
            return plain.after(seconds=delay).s(send, time.time() + delay)
        case "laned":
            return plain.options(queue="lanes", lane=f"lane{dice.randrange(20)}").s(send)
        case "flow":
            leaves = [
                plain.options(queue=dice.choice(["main", "children"]), priority=dice.randrange(2)).s(part)
                for part in parts[1:]
            ]
            middle = flow(parent.options(queue="children").s(parts[0], results(), parts[1:]), leaves)
            return flow(parent.s(send, results(), parts[:1]), [middle])
        case "fan":
            queues = dice.choice([["parents"], ["parents", "children"]])
            first = plain.options(queue=dice.choice(queues)).s(parts[0])
            members = [parent.options(queue=dice.choice(queues)).s(part, results(), parts[:1]) for part in parts[1:]]
            return chain(first, group(members), *[parent.s(send, results(), parts[1:])] * dice.randrange(2))
        case "priority":
            job = dice.choice([plain, retried])
            if dice.randrange(2):
                job = job.options(queue="lanes", lane=f"lane{dice.randrange(20)}")
            return job.options(priority=dice.randint(-100, 100)).s(send)
        case "limited":
            job, shop = limited.options(priority=dice.randrange(2)), f"shop{dice.randrange(5)}"
            return [job.s(part, shop, refused=dice.random() < 0.05) for part in parts]
        case "resuming":
            return resuming.order(send, dice)
        case "load":
            return transactions.load(send, dice)
        case "staged":
            return composed.staged(send, dice)
        case "gathered":
            return composed.gatherer.s(send, time.time())
        case "called back":
            return composed.called_back(send, dice)
        case "ordered":
            return timely.last_entry(send) if _healed() else timely.entries(parts, dice)
        case "in hours":
            return timely.in_hours(send, dice, failures=0 if _healed() else dice.randrange(3))
        case "story":
            return streams.story(send, dice, healed=_healed())
        case "batch":
            return batches.items(send, dice, healed=_healed())
        case "burst":
            return bursts.burst(send, 2 if _healed() else dice.randint(300, 700), dice)
        case "own id":
            return [plain.options(own_id=send).s(send)] * 2
        case "bulk":
            return [
                plain.options(queue=dice.choice([each for each in QUEUES if each != "apart"])).s(part) for part in parts
            ]
        case _ if kind in WORKERS:
            return plain.options(queue=kind).s(send)
        case _:
            return {"plain": plain, "threaded": threaded, "retried": retried, "doomed": doomed}[kind].s(send)


def _healed() -> bool:
    return (FOLDER / "healed").exists()


class Sender:
    """Chooses the sends of one thread or task, and records their outcomes.

    After the faults, it continues until one send of each kind and one for each worker is confirmed. This detects a
    producer or worker that never recovers.
    """

    def __init__(self, number: int) -> None:
        self._name = f"{os.getpid()}.{time.time_ns()}.{number}"
        self._dice = random.Random(f"{os.environ['CHAOS_SEED']} {number}")
        self._reads_results = number == 0
        self._last = [*WORKERS, *_KINDS]
        self._kind = self._send = ""
        self._is_last = False

    def __iter__(self) -> Iterator[tuple[Any, float]]:
        """Yield what to enqueue, and the pause after it."""
        for number in itertools.takewhile(lambda _: self._last, itertools.count()):
            self._send, self._is_last = f"{self._name}.{number}", _healed()
            self._kind = self._last[-1] if self._is_last else self._choose()
            yield _call(self._kind, self._send, self._dice), 0.01 if self._is_last else self._dice.expovariate(_RATE)

    @property
    def kind(self) -> str:
        """The kind of the latest send."""
        return self._kind

    def _choose(self) -> str:
        with suppress(FileNotFoundError):
            journal.burst_wanted.unlink()
            return "burst"
        return self._dice.choices([*_KINDS], [*_KINDS.values()])[0]

    def confirmed(self, sent: Any) -> bool:
        """Record the ids, and return whether to wait for the result."""
        ids = [label_of(job) for job in ([sent] if isinstance(sent, Job) else sent)]
        journal.write("confirmed", send=self._send, kind=self._kind, ids=ids)
        if self._is_last:
            self._last.pop()
        return self._reads_results and self._kind == "plain"

    def refused(self, error: EchoMQError) -> None:
        sent = error.sent if isinstance(error, DisconnectedError) else None
        journal.write("refused", send=self._send, kind=self._kind, sent=sent, error=repr(error))
        if isinstance(error, EnqueueManyError):
            journal.write("confirmed", send=self._send, kind=self._kind, ids=[label_of(job) for job in error.sent])

    def check(self, job: Job[str], result: str) -> None:
        if result != self._send:
            journal.write("wrong result", text=f"{job.id} returned {result!r} for {self._send!r}")


@contextmanager
def _noting_a_crash(who: str) -> Iterator[None]:
    try:
        yield
    except Exception as error:  # recorded now, since the process may be killed before its other senders finish
        logging.getLogger("chaos").exception("%s crashed", who)
        journal.write("crashed", text=f"{who}: {error!r}")


def _follow(follow: Callable[[Any], None], sent: Any) -> None:
    with _noting_a_crash("a listener"):
        follow(sent)


async def _afollow(follow: Callable[[Any], Awaitable[None]], sent: Any) -> None:
    with _noting_a_crash("a listener"):
        await follow(sent)


def _send_blocking(sender: Sender, threads: ThreadPoolExecutor) -> None:
    for call, pause in sender:
        try:
            sent = mq.enqueue_many(call) if isinstance(call, list) else call.enqueue()
        except EchoMQError as error:
            sender.refused(error)
        else:
            if sender.confirmed(sent):
                sender.check(sent, sent.get())
            if sender.kind in _FOLLOW:
                threads.submit(_follow, _FOLLOW[sender.kind], sent)
        time.sleep(pause)  # sets the rate


async def _send_awaited(sender: Sender, tasks: asyncio.TaskGroup) -> None:
    for call, pause in sender:
        try:
            sent = await (mq.aenqueue_many(call) if isinstance(call, list) else call.aenqueue())
        except EchoMQError as error:
            sender.refused(error)
        else:
            if sender.confirmed(sent):
                sender.check(sent, await sent.result())
            if sender.kind in _AFOLLOW:
                tasks.create_task(_afollow(_AFOLLOW[sender.kind], sent))
        await asyncio.sleep(pause)  # sets the rate


async def _produce(*, blocking: bool) -> None:
    async def send(sender: Sender) -> None:
        with _noting_a_crash("a sender"):
            await (asyncio.to_thread(_send_blocking, sender, threads) if blocking else _send_awaited(sender, tasks))

    with ThreadPoolExecutor(100) as threads:
        async with asyncio.TaskGroup() as tasks:
            for number in range(_SENDERS):
                tasks.create_task(send(Sender(number)))


def _work(name: str) -> None:
    if name != "worker-1":  # one worker keeps the default timing
        bursts.be_patient()
    bursts.note_claims_ahead(name)
    timely.note_claims_and_waits()
    queues = [*QUEUES, *BATCH_QUEUES, name]
    bursts.note_slots()
    concurrency = "auto:60" if name == "worker-3" else 20
    Worker(mq, queues=queues, concurrency=concurrency, lease=timedelta(seconds=WORKERS[name])).run()


def main(name: str) -> None:
    """Run the worker or producer with this name."""
    logging.basicConfig(level=logging.WARNING, format="%(asctime)s %(process)d %(levelname)s %(message)s")
    if name in WORKERS:
        preloads = os.environ.get("CHAOS_PRELOAD") and name != "worker-1"
        with preloaded(Address(f"{__name__}:mq")) if preloads else nullcontext():
            _work(name)
    else:
        asyncio.run(_produce(blocking=name == "blocking"))
