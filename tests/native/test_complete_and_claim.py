"""EMQ.COMPLETEANDCLAIM compared with its script: both halves, and when it falls back (docs/protocol.md)."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import pytest

from echomq.protocol.call import Call
from echomq.protocol.verbs import admin, jobs
from echomq.protocol.verbs.jobs import complete_and_claim
from support.call_runner import Scene, with_args
from support.native import Pair

VERB = "EMQ.COMPLETEANDCLAIM"
GROUP = "LAN00000000001"


def work(pair: Pair, claimed: int, waiting: int) -> tuple[list[str], list[str]]:
    """Create active and pending jobs."""
    ids = pair.mint_many(claimed + waiting)
    pair.arrange(lambda s: s.run(jobs.enqueue_many(s.queue, [(i, b"p") for i in ids])))
    pair.arrange(lambda s: s.run(jobs.claim_many(s.queue, claimed)))
    pair.arrange(Scene.drop_tokens)
    return ids[:claimed], ids[claimed:]


def exchange(claimed: Sequence[str], n: int = 1, token: int = 1) -> Callable[[Scene], Call[Any]]:
    return lambda s: complete_and_claim(s.queue, [(job_id, token) for job_id in claimed], n)


def seen(reply: Any) -> Any:
    """Return the completion replies, why the claim ended, when to try again, and the claimed ids."""
    answers, claims = reply
    return answers, claims[1], claims[2], claims[3::6]


def test_call_completes_active_jobs_and_claims_pending_ones(pair: Pair) -> None:
    claimed, waiting = work(pair, 2, 3)
    answers, why, _, new_ids = pair.both(exchange(claimed, 2), seen)
    assert (answers, why, new_ids) == ([1, 1], b"", [i.encode() for i in waiting[:2]])
    assert [pair.native.places(i) for i in (*claimed, *waiting)] == [[], [], ["active"], ["active"], ["pending"]]


def test_refused_completion_does_not_affect_other_jobs_in_the_call(pair: Pair) -> None:
    claimed, waiting = work(pair, 2, 1)
    pair.arrange(lambda s: s.run(jobs.complete(s.queue, claimed[0], 1)))
    answers, why, _, new_ids = pair.both(
        lambda s: complete_and_claim(s.queue, [(claimed[0], 1), (claimed[1], 7), (claimed[1], 1), (claimed[1], 1)], 5),
        seen,
    )
    assert answers == [0, b"EMQSTALE complete token mismatch", 1, 0]
    assert (why, new_ids) == (b"empty", [waiting[0].encode()])


def test_completed_jobs_free_concurrency_for_the_claim_in_the_same_call(pair: Pair) -> None:
    claimed, waiting = work(pair, 3, 5)
    pair.arrange(lambda s: s.run(admin.set_ceiling(s.queue, 3)))
    pair.arrange(Scene.drop_tokens)
    twice = (claimed[0], claimed[0], claimed[1])
    answers, why, _, new_ids = pair.both(exchange(twice, 5), seen)
    assert (answers, why, new_ids) == ([1, 0, 1], b"ceiling", [i.encode() for i in waiting[:2]])


def test_claim_on_a_paused_queue_returns_paused_and_deletes_wakes(pair: Pair) -> None:
    claimed, _ = work(pair, 2, 1)
    pair.arrange(lambda s: s.run(admin.pause_queue(s.queue)))
    pair.arrange(lambda s: s.execute("RPUSH", s.keys.wake, "1"))
    assert pair.both(exchange(claimed[:1]), seen) == ([1], b"paused", -1, [])
    assert pair.native.tokens() == 0
    pair.arrange(lambda s: s.run(admin.resume_queue(s.queue)))


@pytest.mark.parametrize("why", ["lane to serve", "rate", "cancelled job", "job of a lane", "flow"])
def test_whole_call_falls_back_to_the_script_if_either_half_is_unsupported(pair: Pair, why: str) -> None:
    claimed, waiting = work(pair, 2, 2)
    match why:
        case "lane to serve":
            pair.arrange(lambda s: s.into_lane(GROUP, "JOB0NgWEfAEJf0"))
        case "rate":
            pair.arrange(lambda s: s.run(admin.set_rate(s.queue, 5, period_ms=60_000)))
        case "cancelled job":
            pair.arrange(lambda s: s.execute("HSET", s.keys.job(waiting[0]), "cancel", "stop"))
        case "job of a lane":
            pair.arrange(lambda s: s.execute("HSET", s.keys.job(claimed[0]), "group", GROUP))
            pair.arrange(lambda s: s.execute("HSET", s.keys.base + "gactive", GROUP, 1))
        case _:
            pair.arrange(lambda s: s.execute("HSET", s.keys.job(claimed[0]), "parent", "JOB0NgWEfAEJf1"))
    assert pair.left_to_script(exchange(claimed, 2)).endswith(" not native")
    answers, claims = pair.script.run(exchange(claimed, 2)(pair.script))
    assert len(answers) == 2
    assert claims.jobs
    pair.arrange(lambda s: s.execute("DEL", *s.execute("KEYS", s.keys.base + "*")))


@pytest.mark.leaves_unsound("a job that is pending and active at once")
def test_completed_job_that_is_also_in_pending_is_not_claimed_again(pair: Pair) -> None:
    claimed, _ = work(pair, 1, 0)
    for state in ("active", "pending"):
        pair.arrange(lambda s, state=state: s.execute("HSET", s.keys.job(claimed[0]), "state", state))
        pair.arrange(lambda s: s.execute("ZADD", s.keys.pending, 0, claimed[0]))
        assert pair.left_to_script(exchange(claimed)).endswith(" not native")
    answers, claims = pair.script.run(exchange(claimed)(pair.script))
    assert (len(answers), claims.jobs) == (1, ())


def test_invalid_argument_rejects_the_whole_call(pair: Pair) -> None:
    claimed, _ = work(pair, 1, 1)
    for changes, text in (
        ({0: "0"}, f"ERR {VERB} lease must be a positive integer"),
        ({1: "-1"}, f"ERR {VERB} n must be a positive integer"),
        ({5: "soon"}, f"ERR {VERB} ttl must be a non-negative integer"),
        ({2: "USR0KHTOWnGLuC"}, "EMQKIND job id must be JOB-namespaced"),
    ):
        assert pair.refused(lambda s, changes=changes: with_args(exchange(claimed)(s), changes)) == text


@pytest.mark.parametrize("count", ["0", "41", "-3", "007", "", "1.5", str(2**53 - 1), str(2**53), str(2**63 - 1)])
def test_completed_counter_is_updated_like_the_script_for_any_stored_value(pair: Pair, count: str) -> None:
    claimed, _ = work(pair, 2, 1)
    pair.arrange(lambda s: s.execute("HSET", f"{s.keys.base}metrics:completed", "count", count))
    assert pair.both(exchange(claimed), lambda reply: reply[0]) == [1, 1]


def test_completion_deletes_the_log_and_lock_keys_even_if_the_row_does_not_mention_them(pair: Pair) -> None:
    """Released clients write both without touching the row, also at its first attempt."""
    claimed, _ = work(pair, 1, 1)
    pair.arrange(lambda s: s.execute("RPUSH", f"{s.keys.job(claimed[0])}:logs", "a line"))
    pair.arrange(lambda s: s.execute("SET", f"{s.keys.job(claimed[0])}:lock", 1, "PX", 60_000))
    assert pair.both(exchange(claimed), lambda reply: reply[0]) == [1]
    assert pair.native.execute("KEYS", f"{pair.native.keys.job(claimed[0])}*") == []


@pytest.mark.table
@pytest.mark.parametrize(("size", "counts"), [(1 << 20, [4, 1]), ((1 << 20) - 1, [5, 0]), (5 << 20, [1, 1])])
def test_claims_end_at_four_mebibytes_of_payloads(pair: Pair, size: int, counts: list[int]) -> None:
    claimed, _ = work(pair, 1, 0)
    ids = pair.mint_many(5)
    pair.arrange(lambda s: [s.run(jobs.enqueue(s.queue, job_id, b"x" * size)) for job_id in ids])
    pair.arrange(Scene.drop_tokens)
    _, why, _, first = pair.both(exchange(claimed, 100), seen)
    _, second = pair.both(lambda s: jobs.claim_many(s.queue, 100), lambda reply: (reply[1], reply[3::6]))
    assert (why, [len(first), len(second)]) == (b"", counts)
