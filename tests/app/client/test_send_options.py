"""Options before arguments: what each of them changes in the job that is sent, and which of them are refused."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from echomq import Dedup, EchoMQ, InvalidInputError, Job, State, jobs, lanes, metrics
from echomq.app.jobs.job_function import TimedJob
from echomq.errors import QueueNameError
from echomq.identity.minter import mint
from echomq.protocol.validation import MAX_MS, MAX_SPAN_MS
from support.apps import ahead, envelope
from support.servers import Server

HOUR = timedelta(hours=1)


@pytest.fixture
def send(mq: EchoMQ):
    @mq.job(name="send")
    def send(to: str = "all") -> None: ...

    return send


# What they change


def test_empty_options_add_no_fields_to_the_job(mq: EchoMQ, send) -> None:
    job = send.options().enqueue()
    assert envelope(mq, job) == {"v": 1, "job": "send", "args": [], "kwargs": {}}
    assert set(mq.run(metrics.row(job.queue, job.id))) == {"state", "attempts", "payload"}
    assert not job.duplicate


def test_limits_and_meta_are_stored_in_the_envelope(mq: EchoMQ, server: Server, send) -> None:
    meta: dict[str, Any] = {"trace": "a1", "hops": [1, {"x": None}]}
    bound = send.options(max_attempts=7, timeout=timedelta(seconds=1.5), expires=HOUR, meta=meta)
    meta["hops"].append("after the fact")
    with server.client() as client:
        before = client.now_ms()
        sent = envelope(mq, bound.enqueue("a"))
        after = client.now_ms()
    assert before <= sent.pop("expires_ms") - 3_600_000 <= after
    assert sent == {
        "v": 1,
        "job": "send",
        "args": ["a"],
        "kwargs": {},
        "max_attempts": 7,
        "timeout_ms": 1_500,
        "meta": {"trace": "a1", "hops": [1, {"x": None}]},
    }


def test_expires_counts_from_the_due_time(mq: EchoMQ, send) -> None:
    when = datetime(2040, 1, 1, tzinfo=UTC)
    expected = int(when.timestamp() * 1_000) + 60_000
    for bound in (
        send.at(when).options(expires=timedelta(minutes=1)),
        send.options(expires=timedelta(minutes=1)).at(when),
    ):
        assert envelope(mq, bound.enqueue())["expires_ms"] == expected
    now_ms = int(datetime.now(UTC).timestamp() * 1_000)
    late = envelope(mq, send.after(hours=1).options(expires=timedelta(minutes=1)).enqueue())["expires_ms"]
    assert 0 <= late - 3_660_000 - now_ms < 60_000
    # An expiry beyond what a time can be is none.
    longest = send.options(expires=timedelta(milliseconds=MAX_SPAN_MS))
    assert envelope(mq, longest.at(datetime(9999, 1, 1, tzinfo=UTC)).enqueue())["expires_ms"] == MAX_MS


def test_queue_option_overrides_the_queue_for_one_send(mq: EchoMQ, queue: str, send) -> None:
    job = send.options(queue=f"{queue}-other").enqueue()
    assert (job.queue, send.queue) == (f"{queue}-other", queue)
    assert (ahead(mq, queue), ahead(mq, job.queue)) == ((0, 0), (1, 0))
    assert job.state() is State.PENDING


def test_lane_name_may_contain_unicode_and_punctuation(mq: EchoMQ, server: Server, queue: str, send) -> None:
    for name in ("acme", "Größe & Söhne", "a:b/c"):
        job = send.options(lane=name).enqueue()
        group = lanes.lane_id(name)
        assert mq.run(metrics.row(queue, job.id))["group"] == group.encode()
        assert mq.run(lanes.depth(queue, group)) == 1
        with server.client() as client:
            assert client.execute("HGET", f"emq:{{{queue}}}:lanes", group) == name.encode()
        assert (job.state(), job.duplicate) == (State.PENDING, False)


def test_options_method_chains_with_the_at_and_after_methods_in_any_order(mq: EchoMQ, queue: str, send) -> None:
    group = lanes.lane_id("acme").encode()
    when = datetime(2040, 1, 1, tzinfo=UTC)
    for bound in (
        send.options(lane="acme").at(when),
        send.at(when).options(lane="acme"),
        send.options(lane="acme").after(hours=1),
        send.after(HOUR).options(lane="acme"),
    ):
        row = mq.run(metrics.row(queue, bound.enqueue().id))
        assert (row["state"], row["group"]) == (b"scheduled", group)
    assert ahead(mq, queue) == (0, 4)


def test_later_options_override_earlier_ones_without_mutating_them(mq: EchoMQ, send) -> None:
    first = send.options(max_attempts=2, meta={"a": 1})
    second = first.options(max_attempts=5)
    assert {k: envelope(mq, second.enqueue())[k] for k in ("max_attempts", "meta")} == {
        "max_attempts": 5,
        "meta": {"a": 1},
    }
    assert envelope(mq, first.enqueue())["max_attempts"] == 2
    assert "max_attempts" not in envelope(mq, send.enqueue())
    # None says nothing, so that an option may be left open.
    assert envelope(mq, second.options(max_attempts=None, lane=None).enqueue())["max_attempts"] == 5


async def test_awaited_sends_take_the_same_options(mq: EchoMQ, queue: str, send) -> None:
    bound = send.options(lane="acme", meta={"a": 1})
    sent = await asyncio.gather(*(bound.aenqueue(str(n)) for n in range(20)))
    assert len({job.id for job in sent}) == 20
    assert await mq.lane("acme").adepth() == 20
    one, two = await asyncio.gather(*(send.options(dedup="k").aenqueue() for _ in range(2)))
    assert (one.id, one.duplicate, two.duplicate) == (two.id, False, True)
    assert await one.astate() is State.PENDING
    await mq.aclose()


def test_repr_of_a_bound_job_shows_its_options(send) -> None:
    assert "lane='acme'" in repr(send.options(lane="acme"))


# Deduplication


def test_second_send_with_a_dedup_key_returns_the_existing_job(mq: EchoMQ, queue: str, send) -> None:
    bound = send.options(dedup="k")
    first, second = bound.enqueue("a"), bound.enqueue("b")
    assert (first.duplicate, second.duplicate) == (False, True)
    assert second.id == first.id
    assert envelope(mq, first)["args"] == ["a"]
    assert send.options(dedup="other").enqueue().id != first.id
    assert ahead(mq, queue) == (2, 0)


def test_dedup_key_is_released_when_its_job_completes(mq: EchoMQ, queue: str, send) -> None:
    first = send.options(dedup="k").enqueue()
    claimed = mq.run(jobs.claim(queue))
    assert claimed is not None
    assert send.options(dedup="k").enqueue().id == first.id
    mq.run(jobs.complete(queue, claimed.id, claimed.token))
    again = send.options(dedup="k").enqueue()
    assert (again.duplicate, again.id == first.id) == (False, False)


def test_replace_gives_the_waiting_job_the_new_arguments(mq: EchoMQ, queue: str, send) -> None:
    bound = send.options(dedup=Dedup("k", replace=True))
    first = bound.enqueue("a")
    second = bound.options(max_attempts=9).enqueue("b")
    assert (second.id, second.duplicate) == (first.id, True)
    assert (envelope(mq, first)["args"], envelope(mq, first)["max_attempts"]) == (["b"], 9)
    mq.run(jobs.claim(queue))
    assert not bound.enqueue("c").duplicate
    assert envelope(mq, first)["args"] == ["b"]


def test_dedup_window_sets_the_ttl_of_the_dedup_key(mq: EchoMQ, server: Server, queue: str, send) -> None:
    send.options(dedup=Dedup("k", window=HOUR)).enqueue()
    with server.client() as client:
        assert 0 < client.execute("PTTL", f"emq:{{{queue}}}:de:k") <= 3_600_000
    send.options(dedup="forever").enqueue()
    with server.client() as client:
        assert client.execute("PTTL", f"emq:{{{queue}}}:de:forever") == -1


def test_dedup_key_combines_with_a_lane_and_a_delay(mq: EchoMQ, queue: str, send) -> None:
    bound = send.options(lane="acme", dedup="k").after(hours=1)
    job = bound.enqueue()
    row = mq.run(metrics.row(queue, job.id))
    assert (row["state"], row["group"], row["dedup"]) == (b"scheduled", lanes.lane_id("acme").encode(), b"k")
    assert bound.enqueue() == Job(job.id, "send", queue, True, mq)


def test_colliding_id_is_regenerated_for_a_send_with_options(mq: EchoMQ, send, monkeypatch: pytest.MonkeyPatch) -> None:
    first = send.enqueue()
    ids = iter([first.id, fresh := mint()])
    monkeypatch.setattr("echomq.app.client.sending.mint", lambda: next(ids))
    job = send.options(lane="acme", dedup="k").enqueue()
    assert (job.id, job.duplicate) == (fresh, False)


# What is refused


@pytest.mark.parametrize(
    ("options", "error", "why"),
    [
        ({"lane": ""}, InvalidInputError, "lane must be a non-empty string of printable characters, not ''"),
        ({"lane": "a\nb"}, InvalidInputError, "lane must be a non-empty string of printable characters, not 'a\\\\nb'"),
        ({"lane": 5}, InvalidInputError, "lane must be str, not int: 5"),
        ({"queue": "a b"}, QueueNameError, "queue name 'a b' contains ' '"),
        ({"queue": 5}, QueueNameError, "queue name must be str, not int: 5"),
        (
            {"dedup": ""},
            InvalidInputError,
            "deduplication key must be a non-empty string of printable characters, not ''",
        ),
        ({"dedup": 5}, InvalidInputError, "dedup must be a key or a Dedup, not int: 5"),
        ({"max_attempts": 0}, InvalidInputError, "max_attempts must be from 1"),
        ({"max_attempts": "5"}, InvalidInputError, "max_attempts must be an integer, not str"),
        ({"max_attempts": True}, InvalidInputError, "max_attempts must be an integer"),
        ({"expires": "5"}, InvalidInputError, "expires must be a timedelta or a number"),
        ({"expires": timedelta(0)}, InvalidInputError, "expires needs a positive duration, not 0 s"),
        ({"timeout": True}, InvalidInputError, "timeout must be a timedelta or a number"),
        ({"timeout": -HOUR}, InvalidInputError, "timeout needs a positive duration, not -3600 s"),
        ({"meta": ["a"]}, InvalidInputError, "meta must be a mapping, not list"),
        ({"meta": {"a": object()}}, InvalidInputError, r"meta cannot be serialised: at \['a'\]"),
        ({"meta": {1: "a"}}, InvalidInputError, "meta cannot be serialised: the key 1 is an int"),
        ({"meta": {"a": float("nan")}}, InvalidInputError, "nan has no form in JSON"),
        ({"meta": {"a": "\ud800"}}, InvalidInputError, "meta cannot be serialised: .*surrogates not allowed"),
        ({"lain": "acme"}, TypeError, "unexpected keyword argument 'lain'; did you mean lane"),
    ],
)
def test_invalid_option_is_rejected_by_the_options_call(mq: EchoMQ, queue: str, send, options, error, why) -> None:
    for bound in (send, send.options(lane="acme"), send.after(hours=1)):
        with pytest.raises(error, match=why):
            bound.options(**options)
    assert ahead(mq, queue) == (0, 0)


@pytest.mark.parametrize(
    ("make", "why"),
    [
        (lambda: Dedup(""), "deduplication key must be a non-empty string of printable characters, not ''"),
        (lambda: Dedup(5), "deduplication key must be str, not int: 5"),
        (lambda: Dedup("k", window="60"), "Dedup's window must be a timedelta or a number of seconds"),
        (lambda: Dedup("k", window=timedelta(0)), "Dedup's window needs a positive duration"),
        (lambda: Dedup("k", replace="yes"), "Dedup's replace must be True or False, not 'yes'"),
    ],
)
def test_dedup_rejects_invalid_arguments(make: Callable[[], object], why: str) -> None:
    with pytest.raises(InvalidInputError, match=why):
        make()


def test_options_are_keyword_only(send) -> None:
    with pytest.raises(TypeError):
        send.options("acme")


def test_setting_the_due_time_twice_is_rejected(send) -> None:
    when = datetime(2040, 1, 1, tzinfo=UTC)
    timed: list[TimedJob[Any, Any]] = [send.at(when), send.after(hours=1), send.options(lane="a").at(when).options()]
    for bound in timed:
        for again in ("at", "after"):
            with pytest.raises(InvalidInputError, match="'send' already has a run time: use only one of"):
                getattr(bound, again)(when)


def test_enqueue_with_options_raises_type_error_for_an_unknown_job_argument(mq: EchoMQ, queue: str, send) -> None:
    with pytest.raises(TypeError):
        send.options(lane="acme").enqueue(nothing=1)
    assert ahead(mq, queue) == (0, 0)
