"""A deduplication, debounce or throttle key belongs to its function."""

from __future__ import annotations

from contextlib import nullcontext
from datetime import timedelta

import pytest

from echomq import Dedup
from echomq.protocol.views import job_view
from support.apps import burst
from support.ways_to_send import WAYS

KEYS = {
    "dedup": lambda job: job.options(dedup="user:7"),
    "replace": lambda job: job.options(dedup=Dedup("user:7", replace=True)),
    "debounce": lambda job: job.debounce("user:7", hours=1),
    "throttle": lambda job: job.throttle("user:7", hours=1),
    "throttle with replace": lambda job: job.throttle("user:7", hours=1, replace=True),
}


@pytest.fixture
def functions(mq):
    return [mq.job(name=name)(lambda *_: None) for name in ("welcome", "invoice", "other")]


@pytest.mark.parametrize(
    ("key", "way"), [*((key, "enqueue") for key in KEYS), *(("dedup", way) for way in WAYS if way != "enqueue")]
)
def test_each_function_gets_one_job_under_a_shared_key(mq, functions, key, way):
    welcome, invoice, other = functions
    sent = [WAYS[way](mq, KEYS[key](job).s(), other.s()) for job in (welcome, invoice, welcome, invoice)]
    assert [job.duplicate for job in sent] == [False, False, True, True]
    assert [(job.id, job.info().name) for job in sent[2:]] == [(sent[0].id, "welcome"), (sent[1].id, "invoice")]


def test_one_bulk_send_has_one_job_for_each_function(mq, functions):
    sent = mq.enqueue_many(KEYS["dedup"](job).s() for job in functions * 2)
    assert [job.duplicate for job in sent] == [False] * 3 + [True] * 3


@pytest.mark.parametrize("way", ["enqueue", "enqueue_many"])
def test_second_functions_key_holds_after_the_first_has_freed_its_own(mq, functions, way):
    welcome, invoice, other = functions
    first, second = (KEYS["dedup"](job).enqueue() for job in (welcome, invoice))
    first.remove()
    assert WAYS[way](mq, KEYS["dedup"](invoice).s(), other.s()).id == second.id
    burst(mq)
    assert not WAYS[way](mq, KEYS["dedup"](invoice).s(), other.s()).duplicate


@pytest.mark.parametrize("eager", [False, True])
def test_throttles_stay_apart_after_their_jobs_have_ended(mq, functions, eager):
    with mq.eager() if eager else nullcontext():
        duplicates = []
        for job in functions * 2:
            duplicates.append(KEYS["throttle"](job).enqueue().duplicate)
            mq.drain_blocking() if eager else burst(mq)
    assert duplicates == [False] * 3 + [True] * 3


def test_retried_job_holds_its_key_again_beside_another_function(functions):
    welcome, invoice, _ = map(KEYS["dedup"], functions)
    retried = welcome.enqueue()
    retried.cancel()
    holder = invoice.enqueue()
    retried.retry()
    assert (welcome.enqueue().id, invoice.enqueue().id) == (retried.id, holder.id)
    retried.cancel()
    holder.cancel()
    newer = welcome.enqueue()
    retried.retry()
    assert welcome.enqueue().id == newer.id


def test_callbacks_and_schedules_have_their_own_keys(mq, functions):
    welcome, invoice, other = functions
    KEYS["dedup"](other).after(hours=1).enqueue()
    other.options(on_success=KEYS["dedup"](welcome).after(hours=1)).enqueue()
    burst(mq)
    schedule = KEYS["dedup"](invoice).every(timedelta(days=1), name="daily")
    schedule.register()
    assert [schedule.run_now().duplicate for _ in range(2)] == [False, True]
    assert KEYS["dedup"](welcome).enqueue(None).duplicate


def test_src_in_front_of_the_name_is_the_same_function(mq, functions):
    for _ in range(2):  # first with the key as it is, and then beside another function
        sent = [KEYS["dedup"](mq.remote(name)).enqueue() for name in ("shop.remind", "src.shop.remind")]
        assert sent[0].id == sent[1].id
        sent[0].remove()
        KEYS["dedup"](functions[0]).enqueue()


def test_views_show_the_key_as_it_was_sent(functions):
    job = [KEYS["dedup"](function).enqueue() for function in functions][-1]
    assert [seen.dedup for seen in job.mq.run(job_view.jobs(job.queue, [job.id]))] == ["user:7"]
