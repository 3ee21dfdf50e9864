"""One call that completes and claims: what the two verbs do one after the other (protocol §12.3)."""

from __future__ import annotations

import pytest

from echomq.protocol.errors import InvalidInputError, ServerError, StaleTokenError, UnexpectedReplyError
from echomq.protocol.replies import Claims, Completion, Idle
from echomq.protocol.verbs import admin, jobs, lanes
from echomq.protocol.verbs.jobs import Finished, complete_and_claim
from support.call_runner import Scene
from support.job_scenes import A, in_lane


def work(scene: Scene, held: int, waiting: int) -> tuple[list[str], list[str]]:
    ids = scene.minter.mint_many(held + waiting)
    scene.run(jobs.enqueue_many(scene.queue, [(i, b"p") for i in ids]))
    scene.run(jobs.claim_many(scene.queue, held))
    return ids[:held], ids[held:]


def test_call_stores_results_and_claims_the_next_jobs(scene: Scene) -> None:
    (done, refused), waiting = work(scene, 2, 2)
    call = complete_and_claim(scene.queue, [Finished(done, 1, b"r", 60_000), (refused, 9)], 1, lease_ms=5_000)
    answers, claims = scene.run(call)
    assert isinstance(claims, Claims)
    assert answers[0] is Completion.RETIRED
    assert isinstance(answers[1], StaleTokenError)
    assert answers[1].reply == "EMQSTALE complete token mismatch"
    assert scene.execute("GET", scene.keys.job(done) + ":result") == b"r"
    assert [(job.id, job.payload, job.attempts) for job in claims.jobs] == [(waiting[0], b"p", 1)]
    assert scene.score("active", waiting[0]) == claims.now_ms + 5_000
    assert scene.places(waiting[1]) == ["pending"]


def test_completing_a_job_in_a_full_lane_claims_its_next_job(scene: Scene) -> None:
    first, second = in_lane(scene), in_lane(scene)
    scene.run(lanes.limit(scene.queue, A, 1))
    scene.run(jobs.claim(scene.queue))
    answers, claims = scene.run(complete_and_claim(scene.queue, [(first, 1)], 3))
    assert isinstance(claims, Claims)
    assert answers == (Completion.RETIRED,)
    assert ([job.id for job in claims.jobs], claims.idle) == ([second], Idle.EMPTY)


def test_only_the_claim_counts_against_the_rate_limit(scene: Scene) -> None:
    held, _ = work(scene, 2, 3)
    scene.run(admin.set_rate(scene.queue, 1, period_ms=60_000))
    first, second = (scene.run(complete_and_claim(scene.queue, [(job_id, 1)], 2))[1] for job_id in held)
    assert isinstance(first, Claims)
    assert isinstance(second, Claims)
    assert (len(first.jobs), len(second.jobs), second.idle) == (1, 0, Idle.RATE)


@pytest.mark.leaves_unsound("`meta` holds another type")
def test_completions_are_kept_when_the_claim_fails(scene: Scene) -> None:
    held, waiting = work(scene, 1, 1)
    scene.execute("SET", scene.keys.base + "meta", "no hash")
    answers, why = scene.run(complete_and_claim(scene.queue, [(held[0], 1)]))
    assert answers == (Completion.RETIRED,)
    assert isinstance(why, ServerError)
    assert why.reply.startswith("WRONGTYPE")
    assert scene.places(waiting[0]) == ["pending"]


def test_invalid_arguments_and_malformed_replies_raise(scene: Scene) -> None:
    with pytest.raises(InvalidInputError, match="at least one job"):
        complete_and_claim(scene.queue, [])
    with pytest.raises(InvalidInputError, match="n"):
        complete_and_claim(scene.queue, [(scene.mint(), 1)], 0)
    with pytest.raises(UnexpectedReplyError, match="completions and a claim"):
        complete_and_claim(scene.queue, [(scene.mint(), 1)]).decode([1])


@pytest.mark.parametrize(("lanes_with_jobs", "older", "expected"), [(1, 0, 0), (1, 2, 2), (1, 64, 64), (2, 0, 2)])
def test_wakes_for_unblocked_lanes_are_removed_if_the_claim_takes_all_their_jobs(
    scene: Scene, lanes_with_jobs: int, older: int, expected: int
) -> None:
    for group in (A, lanes.lane_id("b"))[:lanes_with_jobs]:
        scene.run(lanes.limit(scene.queue, group, 1))
        in_lane(scene, group)
        in_lane(scene, group)
    done = [(job.id, 1) for job in scene.run(jobs.claim_many(scene.queue, 9)).jobs]
    scene.drop_tokens()
    if older:
        scene.execute("LPUSH", scene.keys.wake, *["1"] * older)
    scene.run(complete_and_claim(scene.queue, done, 1))
    assert scene.tokens() == expected
