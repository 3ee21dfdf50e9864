"""`admit_many` does for each job what `admit` would (protocol §12.3)."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from random import Random
from typing import Any

import pytest

from echomq.protocol.call import Call
from echomq.protocol.errors import ServerError
from echomq.protocol.replies import Admission
from echomq.protocol.validation import MAX_MS
from echomq.protocol.verbs import admin, admission, jobs, lanes
from support.call_runner import Scene
from support.job_scenes import HOUR
from support.packed_options import packed_options

GROUPS = [lanes.lane_id(f"tenant {n}") for n in range(4)]
Options = dict[str, Any]


def options(group: str | None = None, at_ms: int | None = None, delay_ms: int | None = None) -> Options:
    return {"group": group, "lane_text": "a name" if group else "", "at_ms": at_ms, "delay_ms": delay_ms}


def many(scene: Scene, ids: Sequence[str], given: Sequence[Options]) -> Call[tuple[Admission | ServerError, ...]]:
    packed = [packed_options(**each) for each in given]
    return admission.admit_many(scene.queue, ids, [job_id.encode() for job_id in ids], packed)


@pytest.mark.parametrize("seed", range(8))
def test_admit_many_is_equivalent_to_single_admit_calls(scene: Scene, seed: int) -> None:
    random = Random(seed)
    ids = random.choices(scene.minter.mint_many(40), k=30)
    given = [options(random.choice([None, *GROUPS]), random.choice([None, None, 5])) for _ in ids]
    outcomes = []
    for together in (False, True):
        scene.execute("FLUSHDB")
        if seed % 2:
            scene.run(lanes.limit(scene.queue, GROUPS[0], 2))
            scene.run(lanes.pause(scene.queue, GROUPS[1]))
        verdicts: list[object] = []
        for part in (slice(0, 10), slice(10, 30)):
            if together:
                verdicts += scene.run(many(scene, ids[part], given[part]))
            else:
                for job_id, each in zip(ids[part], given[part], strict=True):
                    verdicts.append(scene.run(admission.admit(scene.queue, job_id, job_id, **each)).verdict)
        stored = scene.dump()
        del stored[f"{scene.keys.base}wake".encode()]  # the first of the scheduled jobs changes at most once a call
        outcomes.append((verdicts, stored))
    assert outcomes[0] == outcomes[1]


def test_admit_many_pushes_a_wake_per_claimable_job_and_for_a_new_earliest_job(scene: Scene) -> None:
    scene.run(lanes.limit(scene.queue, GROUPS[0], 2))
    given = [options(GROUPS[0])] * 3 + [options(GROUPS[1])] * 3 + [options(delay_ms=HOUR)] * 2
    before = scene.runner.now_ms()
    ids = scene.minter.mint_many(8)
    scene.run(many(scene, ids, given))
    assert scene.tokens() == 2 + 3 + 1
    assert before + HOUR <= (scene.score("schedule", ids[-1]) or 0) <= scene.runner.now_ms() + HOUR
    scene.run(many(scene, [scene.mint()], [options(delay_ms=2 * HOUR)]))
    assert scene.tokens() == 6


def test_rejected_job_writes_nothing_and_does_not_affect_the_rest_of_the_batch(scene: Scene) -> None:
    broken = f"{scene.keys.base}g:{GROUPS[0]}:pending"
    scene.execute("SET", broken, "not a set")
    ids = scene.minter.mint_many(4)
    given = [options(GROUPS[0]), options(GROUPS[1]), options(delay_ms=1), options(GROUPS[0])]
    call = many(scene, ids, given)
    too_late = b'{"in":"%d"}' % MAX_MS
    answers = scene.run(replace(call, args=(*call.args[:8], too_late, *call.args[9:])))
    scene.execute("DEL", broken)
    assert answers[1] is Admission.ADMITTED
    for at, why in ((0, "WRONGTYPE"), (2, "due must be"), (3, "WRONGTYPE")):
        assert isinstance(answers[at], ServerError)
        assert str(answers[at]).startswith(f"admit {ids[at]}: ")
        assert why in str(answers[at])
        assert scene.row(ids[at]) == {}


def keys_in_use(scene: Scene, ids: Sequence[str]) -> None:
    """Give a key to a job in each state that a send treats differently."""
    running, cancelling, waiting, expired, throttled = ids
    for job_id, key in ((running, "running"), (cancelling, "cancelling")):
        scene.run(admission.admit(scene.queue, job_id, b"p", dedup=admission.Dedup(key)))
    scene.run(jobs.claim_many(scene.queue, 2))
    scene.run(admin.cancel_job(scene.queue, cancelling))
    scene.run(admission.admit(scene.queue, waiting, b"p", dedup=admission.Dedup("waiting")))
    scene.run(admission.admit(scene.queue, expired, b'{"expires_ms":5}', dedup=admission.Dedup("expired")))
    scene.run(admission.admit(scene.queue, throttled, b"p", dedup=admission.Throttle("throttled", HOUR)))
    scene.execute("SET", scene.keys.dedup("gone"), "JOB0NgWEfAEJfs")


@pytest.mark.table
@pytest.mark.parametrize("seed", range(8))
def test_admit_many_with_dedup_keys_is_equivalent_to_single_admit_calls(scene: Scene, seed: int) -> None:
    random, holders, ids = Random(seed), scene.minter.mint_many(5), scene.minter.mint_many(40)
    names = ["running", "cancelling", "waiting", "expired", "throttled", "gone", "free", 'é "\\ 🙂', *"abcdef"]
    given = [options(random.choice([None, GROUPS[0]]), random.choice([None, None, 5])) for _ in ids]
    keys = [admission.Dedup(random.choice(names), random.choice([None, HOUR])) for _ in ids]
    outcomes = []
    for together in (False, True):
        scene.execute("FLUSHDB")
        keys_in_use(scene, holders)
        if together:
            packed = [admission.with_key(packed_options(**one), key) for one, key in zip(given, keys, strict=True)]
            verdicts = scene.run(admission.admit_many(scene.queue, ids, [b"p"] * len(ids), packed))
            answers = list(map(admission.accepted, verdicts, ids, strict=False))
        else:
            sends = zip(ids, given, keys, strict=True)
            answers = [
                scene.run(admission.admit(scene.queue, job_id, b"p", **one, dedup=key)) for job_id, one, key in sends
            ]
        rows = [{name: value for name, value in scene.row(job_id).items() if b"due" not in name} for job_id in ids]
        held = [(scene.execute("GET", key), scene.execute("PTTL", key) > 0) for key in map(scene.keys.dedup, names)]
        outcomes.append((answers, rows, held, [scene.places(job_id) for job_id in ids]))
    assert outcomes[0] == outcomes[1]
    scene.execute("FLUSHDB")  # the key of the job that is gone


def test_wrong_type_dedup_key_rejects_only_its_job(scene: Scene) -> None:
    scene.execute("HSET", scene.keys.dedup("broken"), "not", "a string")
    ids = scene.minter.mint_many(2)
    packed = [admission.with_key(b"{}", admission.Dedup(key)) for key in ("broken", "sound")]
    refused, admitted = scene.run(admission.admit_many(scene.queue, ids, [b"p"] * 2, packed))
    scene.execute("DEL", scene.keys.dedup("broken"))
    assert ("WRONGTYPE" in str(refused), admitted, scene.row(ids[0])) == (True, Admission.ADMITTED, {})
