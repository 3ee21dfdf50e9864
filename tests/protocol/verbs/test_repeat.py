"""Schedules (protocol §9): the registry verbs as the original knows them, and the atomic fire."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from echomq.identity.id_format import parse
from echomq.identity.minter import Minter
from echomq.protocol.errors import InvalidInputError, KindError
from echomq.protocol.replies import Admission, State
from echomq.protocol.verbs import cron, jobs, metrics, repeat
from echomq.protocol.verbs.repeat import Due, Fired, Firing, Registration
from support.call_runner import Scene, with_args

HOUR = 3_600_000


def register(scene: Scene, name: str = "n", *, every_ms: int = HOUR, late_ms: int = 0) -> int:
    """A schedule whose first run was due `late_ms` ago; gives that instant."""
    first = scene.now_ms() - late_ms
    assert scene.run(repeat.register(scene.queue, name, every_ms=every_ms, template=b"t", first_run_ms=first))
    return first


def fire(scene: Scene, name: str, score: int, job_id: str | None = None) -> Fired:
    return scene.run(repeat.fire(scene.queue, name, score=str(score), job_id=job_id or scene.mint()))


def test_register_stores_only_every_ms_and_template(scene: Scene) -> None:
    first = register(scene)
    assert scene.dump() == {
        scene.keys.repeat.encode(): [[b"n", float(first)]],
        scene.keys.repeat_record("n").encode(): [(b"every_ms", b"3600000"), (b"template", b"t")],
        scene.keys.wake.encode(): [b"1"],
    }
    assert scene.run(repeat.count(scene.queue)) == 1


def test_register_with_an_existing_name_changes_nothing(scene: Scene) -> None:
    register(scene)
    before = scene.dump()
    call = repeat.register(scene.queue, "n", every_ms=5, template=b"u", first_run_ms=5)
    assert scene.run(call) is False
    assert scene.dump() == before


@pytest.mark.parametrize("name", ["n", "a b", "grüße", "x:y", "*", "{n}", "n" * 500])
def test_any_printable_text_is_a_valid_schedule_name(scene: Scene, name: str) -> None:
    first = register(scene, name, late_ms=5)
    (due,) = scene.run(repeat.due(scene.queue, now_ms=scene.now_ms()))
    assert due == Due(name, str(first), HOUR, b"t")
    assert fire(scene, name, first).verdict is Firing.FIRED
    assert scene.run(repeat.cancel(scene.queue, name)) is True


def test_cancel_removes_the_schedule_and_keeps_its_enqueued_jobs(scene: Scene) -> None:
    first = register(scene)
    job_id = scene.mint()
    fire(scene, "n", first, job_id)
    assert scene.run(repeat.cancel(scene.queue, "n")) is True
    assert scene.run(repeat.cancel(scene.queue, "n")) is False
    assert scene.run(repeat.count(scene.queue)) == 0
    assert scene.row(job_id) == {b"state": b"pending", b"attempts": b"0", b"payload": b"t"}
    assert fire(scene, "n", first + HOUR) == Fired(Firing.LOST, None)


def test_due_verb_returns_the_most_overdue_schedules_first_up_to_its_limit(scene: Scene) -> None:
    now = scene.now_ms()
    for name, late in (("b", HOUR), ("a", 3 * HOUR), ("c", 2 * HOUR), ("later", -HOUR)):
        register(scene, name, late_ms=late)
    assert [d.name for d in scene.run(repeat.due(scene.queue, now_ms=now + 1))] == ["a", "c", "b"]
    assert [d.name for d in scene.run(repeat.due(scene.queue, now_ms=now, limit=2))] == ["a", "c"]
    assert scene.run(repeat.due(scene.queue, now_ms=0)) == ()


def test_due_verb_drops_a_schedule_name_without_a_record(scene: Scene) -> None:
    scene.execute("ZADD", scene.keys.repeat, 5, "stray")
    assert scene.run(repeat.due(scene.queue, now_ms=9)) == ()
    assert scene.take_missing() == 1
    assert scene.dump() == {}


def test_advance_sets_the_next_run_or_drops_a_name_without_a_record(scene: Scene) -> None:
    register(scene)
    assert scene.run(repeat.advance(scene.queue, "n", next_run_ms=77)) is True
    assert scene.score("repeat", "n") == 77
    scene.execute("DEL", scene.keys.repeat_record("n"))
    assert scene.run(repeat.advance(scene.queue, "n", next_run_ms=78)) is False
    assert scene.execute("EXISTS", scene.keys.repeat) == 0
    assert scene.take_missing() == 1


def test_upsert_computes_first_in_ms_from_server_time(scene: Scene) -> None:
    before = scene.now_ms()
    scene.run(repeat.upsert(scene.queue, "n", every_ms=50, template=b"t", first_in_ms=HOUR))
    assert before + HOUR <= (scene.score("repeat", "n") or 0) <= scene.now_ms() + HOUR


@pytest.mark.parametrize(
    "first", [{}, {"first_run_ms": 1, "first_in_ms": 1}, {"first_in_ms": -1}, {"first_in_ms": "5"}]
)
def test_upsert_requires_exactly_one_valid_first_run_argument(first: dict[str, Any]) -> None:
    with pytest.raises(InvalidInputError, match="first_"):
        repeat.upsert("q", "n", every_ms=50, template=b"t", **first)


def test_upsert_returns_registered_updated_or_unchanged(scene: Scene) -> None:
    def upsert(every_ms: int, template: bytes, first: int) -> Registration:
        return scene.run(repeat.upsert(scene.queue, "n", every_ms=every_ms, template=template, first_run_ms=first))

    assert upsert(10, b"t", 500) is Registration.REGISTERED
    assert upsert(10, b"t", 900) is Registration.UNCHANGED
    assert scene.score("repeat", "n") == 500
    assert upsert(10, b"u", 900) is Registration.UPDATED
    assert scene.score("repeat", "n") == 500
    assert upsert(20, b"u", 900) is Registration.UPDATED
    assert scene.score("repeat", "n") == 900
    scene.execute("ZREM", scene.keys.repeat, "n")
    assert upsert(20, b"u", 950) is Registration.UPDATED
    assert scene.score("repeat", "n") == 950


def test_fire_enqueues_the_job_and_advances_the_schedule(scene: Scene) -> None:
    first = register(scene, every_ms=HOUR, late_ms=5)
    scene.drop_tokens()
    job_id = scene.mint()
    assert fire(scene, "n", first, job_id) == Fired(Firing.FIRED, first + HOUR)
    assert scene.row(job_id) == {b"state": b"pending", b"attempts": b"0", b"payload": b"t"}
    assert scene.places(job_id) == ["pending"]
    assert scene.score("repeat", "n") == first + HOUR
    assert scene.tokens() == 1


def test_second_fire_of_the_same_run_returns_lost(scene: Scene) -> None:
    first = register(scene)
    assert fire(scene, "n", first).verdict is Firing.FIRED
    before = scene.dump()
    assert fire(scene, "n", first) == Fired(Firing.LOST, first + HOUR)
    assert scene.dump() == before


@pytest.mark.parametrize(("every_ms", "late_ms"), [(1_000, 10_500), (1_000, 999), (7, 10**9), (1, 86_400_000)])
def test_late_fire_enqueues_one_job_and_stays_aligned_to_the_period(scene: Scene, every_ms: int, late_ms: int) -> None:
    first = register(scene, every_ms=every_ms, late_ms=late_ms)
    before = scene.now_ms()
    fired = fire(scene, "n", first)
    after = scene.now_ms()
    assert fired.verdict is Firing.FIRED
    assert fired.next_ms is not None
    assert (fired.next_ms - first) % every_ms == 0
    assert before < fired.next_ms <= after + every_ms
    assert scene.score("repeat", "n") == fired.next_ms
    assert scene.run(jobs.pending_size(scene.queue)) == 1


@pytest.mark.parametrize(("built_for", "next_in"), [(1, 2), (2, 3), (3, 3), (-1, 3), (0.5, 3)])
def test_slot_that_became_due_after_the_payload_was_built_stays_due(
    scene: Scene, built_for: float, next_in: int
) -> None:
    first = scene.now_ms() - 2 * HOUR - 5
    scene.run(repeat.register(scene.queue, "n", every_ms=HOUR, template=b"t", first_run_ms=first))
    payload = b'{"v":1,"job":"j","slot_ms":%d}' % (first + built_for * HOUR)
    call = repeat.fire(scene.queue, "n", score=str(first), job_id=scene.mint(), payload=payload, template=b"t")
    assert scene.run(call) == Fired(Firing.FIRED, first + next_in * HOUR)


def test_client_with_a_fast_clock_cannot_fire_early(scene: Scene) -> None:
    at = register(scene, late_ms=-60_000)
    host_now = scene.now_ms() + HOUR
    before = scene.dump()
    (due,) = scene.run(repeat.due(scene.queue, now_ms=host_now))
    fast = Minter(clock_ms=lambda: host_now)
    fired = scene.run(repeat.fire(scene.queue, due.name, score=due.score, job_id=fast.mint()))
    assert fired == Fired(Firing.EARLY, at)
    assert scene.dump() == before


def test_client_with_a_slow_clock_sees_no_due_run_but_can_fire_it(scene: Scene) -> None:
    first = register(scene, every_ms=60_000, late_ms=30_000)
    assert scene.run(repeat.due(scene.queue, now_ms=scene.now_ms() - HOUR)) == ()
    assert fire(scene, "n", first) == Fired(Firing.FIRED, first + 60_000)


def test_fire_with_a_taken_job_id_returns_duplicate_and_writes_nothing(scene: Scene) -> None:
    first = register(scene)
    taken, finished = scene.minter.mint_many(2)
    scene.run(jobs.enqueue(scene.queue, taken, b"other"))
    scene.execute("SET", scene.keys.job(finished) + ":result", "r", "PX", 60_000)
    before = scene.dump()
    for job_id in (taken, finished):
        assert fire(scene, "n", first, job_id) == Fired(Firing.DUPLICATE, first)
    assert scene.dump() == before
    assert fire(scene, "n", first).verdict is Firing.FIRED
    scene.execute("DEL", scene.keys.job(finished) + ":result")


def test_fire_rejects_a_non_job_id(scene: Scene) -> None:
    first = register(scene)
    call = repeat.fire(scene.queue, "n", score=str(first), job_id=scene.mint())
    refusal = scene.refusal(with_args(call, {2: scene.minter.mint("ORD")}))
    assert isinstance(refusal, KindError)


@pytest.mark.parametrize("end", ["completed", "failed", "dead", "removed"])
def test_schedule_continues_after_a_run_completes_fails_or_is_removed(scene: Scene, end: str) -> None:
    score = register(scene, every_ms=1_000, late_ms=5_500)
    seen: list[str] = []
    for _ in range(3):
        occurrence = scene.mint()
        fired = fire(scene, "n", score, occurrence)
        assert fired.verdict is Firing.FIRED
        claimed = scene.run(jobs.claim(scene.queue))
        assert claimed is not None
        assert claimed.id == occurrence
        seen.append(claimed.id)
        if end == "completed":
            scene.run(jobs.complete(scene.queue, occurrence, 1))
        elif end == "removed":
            scene.execute("DEL", scene.keys.job(occurrence))
            scene.execute("ZREM", scene.keys.active, occurrence)
        else:
            cap = 9 if end == "failed" else 1
            retry = jobs.retry(scene.queue, occurrence, 1, delay_ms=HOUR, max_attempts=cap, error="e")
            scene.run(retry)
        score = scene.now_ms() - 100
        scene.execute("ZADD", scene.keys.repeat, "XX", score, "n")
    assert seen == sorted(set(seen))
    assert len(seen) == 3


def test_successive_runs_are_enqueued_in_id_order(scene: Scene) -> None:
    first = register(scene, every_ms=1_000, late_ms=3_500)
    one, two = scene.minter.mint_many(2)
    fire(scene, "n", first, one)
    scene.execute("ZADD", scene.keys.repeat, first + 1_000, "n")
    fire(scene, "n", first + 1_000, two)
    assert parse(one).snowflake < parse(two).snowflake
    assert scene.run(jobs.browse(scene.queue)) == (two, one)


def test_schedule_registered_by_the_original_implementation_is_fired(scene: Scene) -> None:
    first = scene.now_ms() - 10
    scene.execute("HSET", scene.keys.repeat_record("theirs"), "every_ms", HOUR, "template", b"\x83m\0\xff")
    scene.execute("ZADD", scene.keys.repeat, first, "theirs")
    (due,) = scene.run(repeat.due(scene.queue, now_ms=scene.now_ms()))
    job_id = scene.mint()
    assert scene.run(repeat.fire(scene.queue, due.name, score=due.score, job_id=job_id)) == Fired(
        Firing.FIRED, first + HOUR
    )
    assert scene.row(job_id)[b"payload"] == b"\x83m\0\xff"


@pytest.mark.parametrize(
    "record",
    [{"every_ms": "5"}, {"template": "t"}, {"every_ms": "0", "template": "t"}]
    + [{"every_ms": text, "template": "t"} for text in ("x", "1.5", "-5", "", "1e3", "inf")]
    + [{"other": "x"}],
)
def test_unreadable_schedule_is_unscheduled_and_does_not_block_others(scene: Scene, record: dict[str, str]) -> None:
    for name, value in record.items():
        scene.execute("HSET", scene.keys.repeat_record("bad"), name, value)
    scene.execute("ZADD", scene.keys.repeat, 1, "bad")
    good = register(scene, "good")
    due = scene.run(repeat.due(scene.queue, now_ms=scene.now_ms() + 1))
    assert due == (Due("bad", "1", 0, b""), Due("good", str(good), HOUR, b"t"))
    assert fire(scene, "bad", 1) == Fired(Firing.UNREADABLE, None)
    assert scene.score("repeat", "bad") is None
    assert scene.execute("EXISTS", scene.keys.repeat_record("bad")) == 1
    assert scene.run(jobs.pending_size(scene.queue)) == 0


def test_due_verb_skips_a_non_utf8_schedule_name(scene: Scene) -> None:
    scene.execute("HSET", scene.keys.repeat.encode() + b":\xff", "every_ms", 5, "template", "t")
    scene.execute("ZADD", scene.keys.repeat, 1, b"\xff")
    good = register(scene, "good")
    due = scene.run(repeat.due(scene.queue, now_ms=scene.now_ms() + 1))
    assert due == (Due("good", str(good), HOUR, b"t"),)


STRANGE = [
    b"\xff",
    b"a\x80",
    b"\xc0\x80",
    b"\xe0\x9f\xbf",
    b"\xed\xa0\x80",
    b"\xf0\x8f\xbf\xbf",
    b"\xf4\x90\x80\x80",
    b"\xf5\x80\x80\x80",
]
STRANGE += [b"\xc3", b"\xe2\x82", b"\xf0\x9f\x98", b"\xc3(", b"\xe2\x82(", *(b"%d\xfe" % n for n in range(250))]
"""Names that no host reads as text."""
TEXTS = ["ü", "\u07ff", "\u0800", "\ud7ff", "\ue000", "\uffff", "\U00010000", "😀", "\U0010ffff", "\x7f", "a b"]


def test_many_non_utf8_names_do_not_crowd_out_due_schedules(scene: Scene) -> None:
    for kind, keep in (("repeat", {"every_ms": 5, "template": "t"}), ("cron", {"every_ms": 5})):
        key = scene.keys.base.encode() + kind.encode()
        for n, name in enumerate([*STRANGE, *(text.encode() for text in TEXTS)]):
            scene.execute("HSET", key + b":" + name, *(word for pair in keep.items() for word in pair))
            scene.execute("ZADD", key, n + 1, name)
    found = scene.run(cron.due(scene.queue, now_ms=scene.now_ms(), limit=7))
    assert [due.name for due in found.repeat] == TEXTS[:7]
    assert [due.entry.name for due in found.cron] == TEXTS[:7]
    assert [due.name for due in scene.run(repeat.due(scene.queue, now_ms=scene.now_ms()))] == TEXTS
    assert scene.execute("ZCARD", scene.keys.repeat) == len(STRANGE) + len(TEXTS)


def test_fire_reports_a_wrong_type_record_as_unreadable(scene: Scene) -> None:
    scene.execute("SET", scene.keys.repeat_record("bad"), "x")
    scene.execute("ZADD", scene.keys.repeat, 1, "bad")
    assert scene.run(repeat.due(scene.queue, now_ms=9)) == (Due("bad", "1", 0, b""),)
    assert fire(scene, "bad", 1) == Fired(Firing.UNREADABLE, None)
    scene.execute("DEL", scene.keys.repeat_record("bad"))


@pytest.mark.parametrize("score", ["-inf", "-5", "0.5"])
def test_negative_or_fractional_next_run_fires_and_is_normalized(scene: Scene, score: str) -> None:
    register(scene, every_ms=1_000)
    scene.execute("ZADD", scene.keys.repeat, score, "n")
    before = scene.now_ms()
    (due,) = scene.run(repeat.due(scene.queue, now_ms=before))
    fired = scene.run(repeat.fire(scene.queue, "n", score=due.score, job_id=scene.mint()))
    assert fired.verdict is Firing.FIRED
    assert fired.next_ms is not None
    assert before <= fired.next_ms <= scene.now_ms() + 1_001


def test_next_run_is_capped_at_2_pow_53_minus_1_for_the_longest_period(scene: Scene) -> None:
    first = register(scene, every_ms=2**53 - 1)
    assert fire(scene, "n", first) == Fired(Firing.FIRED, 2**53 - 1)


def test_schedule_still_fires_on_a_paused_queue(scene: Scene) -> None:
    first = register(scene)
    scene.execute("HSET", scene.keys.meta, "paused", 1)
    job_id = scene.mint()
    assert fire(scene, "n", first, job_id).verdict is Firing.FIRED
    assert scene.run(metrics.state(scene.queue, job_id)) is State.PENDING


def test_register_pushes_a_wake_only_for_the_earliest_run(scene: Scene) -> None:
    register(scene, "a", late_ms=-HOUR)
    scene.drop_tokens()
    register(scene, "b", late_ms=-2 * HOUR)
    assert scene.tokens() == 0
    register(scene, "c")
    assert scene.tokens() == 1


def test_schedule_can_still_be_run_with_separate_enqueue_and_advance_calls(scene: Scene) -> None:
    register(scene, every_ms=1_000, late_ms=100)
    host_now = scene.now_ms()
    (due,) = scene.run(repeat.due(scene.queue, now_ms=host_now))
    assert scene.run(jobs.enqueue(scene.queue, scene.mint(), due.template)) is Admission.ADMITTED
    assert scene.run(repeat.advance(scene.queue, due.name, next_run_ms=host_now + due.every_ms))
    assert scene.score("repeat", "n") == host_now + 1_000


def test_fire_with_a_malformed_or_mismatched_score_returns_lost(scene: Scene) -> None:
    first = register(scene)
    call = repeat.fire(scene.queue, "n", score=str(first), job_id=scene.mint())
    for wrong in ("", "x", "nan", str(first + 1)):
        assert scene.run(replace(call, args=("n", wrong, call.args[2]))) == Fired(Firing.LOST, first)
