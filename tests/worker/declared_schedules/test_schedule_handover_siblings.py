"""Schedules that the same source files declare are separate, whether or not their workers run together."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from itertools import count, islice
from typing import Any

import pytest

from echomq import Every
from support.schedule_deploys import Deployment, Live, fire, start, steps
from support.servers import Server

SAME = "the same source files"


@pytest.fixture
def site(server: Server) -> Iterator[Deployment]:
    with ExitStack() as stack:
        yield Deployment(server, stack)


def tenant(site, queue, *args, source=SAME, name="n"):
    return site.version(queue, Every(hours=1, name=name, args=args), source=source)


def forget_sources(site):
    """Leave the records as 0.12 stores them."""
    for record in site.raw.execute("KEYS", "emq:{*}:cron:*"):
        site.raw.execute("HDEL", record, "origin")


@pytest.mark.parametrize(("source", "formerly"), [(SAME, None), ("", False)], ids=["same code", "formerly=False"])
@pytest.mark.parametrize("queue", ["a", "b"])
def test_second_tenant_gets_a_fresh_schedule_without_waiting(
    site: Deployment, queue: str, source: str, formerly: Any
) -> None:
    site.begin_with(first := site.version("a", source=source))
    one = Live(first)
    first.schedule("n", queue="a").pause()
    two = Live(site.version(queue, Every(hours=1, name="ada", after_end=True, formerly=formerly), source=source))
    one.check(), two.check()
    assert site.firing() == {f"{queue}/ada": None}
    first.schedule("n", queue="a").resume()
    assert site.firing() == {"a/n": b"7", f"{queue}/ada": None}


def test_tenant_with_its_own_arguments_starts_afresh_while_the_other_has_no_worker(site):
    site.begin_with(first := tenant(site, "a", "ada"))
    first.schedule("n", queue="a").pause()
    start(tenant(site, "b", "bob"))
    assert site.firing() == {"b/n": None}
    assert not first.schedule("n", queue="a").info().resting


def test_tenants_that_never_run_together_each_get_their_run(site):
    first, second = tenant(site, "a"), tenant(site, "b")
    start(first), start(second), start(first)
    assert (fire(first), fire(second)) == (1, 1)
    assert site.firing() == {"a/n": b"1", "b/n": b"1"}


@pytest.mark.parametrize("paused", [False, True])
def test_move_by_a_setting_keeps_the_next_run_count_and_pause(site, paused):
    site.begin_with(old := tenant(site, "a"))
    if paused:
        old.schedule("n", queue="a").pause()
    (before,) = old.schedules()
    start(new := site.version("b", source=SAME, queues=["a"]))
    assert [(each.queue, each.next_run, each.runs, each.paused) for each in new.schedules()] == [
        ("b", before.next_run, 7, paused)
    ]


def test_tenant_beside_a_worker_of_0_12_with_the_same_source_starts_afresh(site):
    site.begin_with(first := tenant(site, "a"))
    Live(first)
    forget_sources(site)
    start(tenant(site, "b"))
    assert site.firing() == {"a/n": b"7", "b/n": None}


@pytest.mark.parametrize("released", ["a", "b"])
def test_next_release_of_one_tenant_leaves_the_others_schedule_alone(site, released):
    site.begin_with(tenant(site, "a"))
    start(tenant(site, "b"))
    start(tenant(site, released, source="the next release"))
    assert site.firing() == {"a/n": b"7", "b/n": b"7"}


def test_start_that_is_killed_at_any_step_never_stops_the_other_tenants_schedule(site):
    first, second = tenant(site, "a"), tenant(site, "b")
    for taken in count():
        site.begin_with(first)
        done = sum(islice(steps(second), taken))
        assert "a/n" in site.firing()
        start(second), start(first)
        assert site.firing() == {"a/n": b"7", "b/n": b"7"}
        if done < taken:
            break


def test_tenants_that_shared_a_series_under_0_12_part_once_each_has_started(site):
    site.begin_with(tenant(site, "a", source="one"))
    start(tenant(site, "b", source="another"))
    forget_sources(site)
    second = tenant(site, "b")
    assert fire(second) == 1
    start(second), start(tenant(site, "a"))
    assert site.firing() == {"a/n": b"7", "b/n": b"8"}
    start(tenant(site, "b", source="the next release")), start(tenant(site, "a", source="a later one"))
    assert site.firing() == {"a/n": b"7", "b/n": b"8"}


def test_formerly_false_inherits_nothing_from_a_sibling_that_it_was_waiting_for(site):
    site.begin_with(first := tenant(site, "a"))
    waiting_for = Live(first)
    start(tenant(site, "b", source="other code"))
    waiting_for.stop()
    start(site.version("b", Every(hours=1, name="n", formerly=False), source=SAME))
    assert site.firing() == {"a/n": b"7", "b/n": None}


@pytest.mark.parametrize("paused", [False, True])
def test_tenant_that_shares_its_queue_rests_without_a_worker_and_keeps_its_state(site, paused):
    site.begin_with(first := tenant(site, "a"))
    if paused:
        first.schedule("n", queue="a").pause()
    (before,) = first.schedules()
    two = Live(tenant(site, "a", name="ada"))
    two.mq.schedule("ada", queue="a").resume()
    site.raw.execute("HSET", "emq:{a}:cron:ada", "runs", 8)
    assert site.firing() == {"a/ada": b"8"}
    Live(first), two.check()
    assert [(each.next_run, each.paused) for each in first.schedules() if each.name == "n"] == [
        (before.next_run, paused)
    ]
    assert site.stored() == {"a/n": b"7", "a/ada": b"8"}


def test_tenants_schedule_fires_again_after_its_frozen_worker_recovers(site):
    site.begin_with(first := tenant(site, "a"))
    frozen, other = Live(first), Live(tenant(site, "a", name="ada"))
    both = {"a/n": b"7", "a/ada": None}
    for firing in (both, {"a/ada": None}):
        site.raw.execute("ZINCRBY", "emq:{a}:workers", -15_001, frozen.who.name)
        other.check()
        assert site.firing() == firing
    frozen.beat(), frozen.check(), other.check()
    assert site.firing() == both
