"""The manual's examples about jobs that run again: "Running each job twice" and "Undoing work"."""

from __future__ import annotations

from collections import Counter

import pytest

from echomq import Depends, EchoMQ, Snooze, current_job
from support.manual import snippet


@pytest.fixture
def mq(server):
    with EchoMQ() as mq, mq.testing(server.url):
        yield mq


def load(mq, page, containing, **names):
    names |= {"mq": mq, "__name__": "example"}
    exec(snippet(page, containing).replace("from tasks import mq", ""), names)
    return names


def test_twice_repeats_and_commits_each_job_but_not_its_steps_or_an_excluded_job(mq):
    load(mq, "testing.md", "class Twice")
    effects = []

    def transaction():
        yield
        effects.append("commit")

    @mq.job(name="plain", max_attempts=1)
    def plain(db=Depends(transaction)):
        effects.append("plain")
        current_job().step("once", effects.append, "step")

    @mq.job(name="coroutine")
    async def coroutine():
        effects.append("coroutine")

    webhook = mq.job(name="tasks.webhook")(lambda: effects.append("webhook"))
    mq.enqueue_many([plain.s(), coroutine.s(), webhook.s()])
    assert mq.drain_blocking(raise_errors=True).completed == 3
    assert Counter(effects) == {"plain": 2, "commit": 2, "coroutine": 2, "step": 1, "webhook": 1}


@pytest.mark.parametrize(
    ("max_attempts", "expected", "state"),
    [(1, ["reserving", "releasing", "releasing"], "dead"), (2, ["reserving", "charging for"], "completed")],
)
def test_undoing_work_never_charges_after_a_release(mq, max_attempts, expected, state):
    effects, refusals = [], [ConnectionError("the bank is down")]

    def effect(what, seat):
        if what == "charging for" and refusals:
            raise refusals.pop()
        effects.append(what)
        if effects == ["reserving", "releasing"]:
            raise Snooze(0)  # like a crash, this repeats the attempt without recording the step

    book = load(mq, "resuming.md", '"releasing"', print=effect)["book"]
    job = book.options(max_attempts=max_attempts).enqueue(7)
    mq.drain_blocking(retries=True)
    assert (effects, job.state()) == (expected, state)
