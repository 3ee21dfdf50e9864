"""Malformed calls of the native commands: each is refused by an error that says what is expected, nothing written."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from echomq.protocol.call import Arg, Call
from echomq.protocol.verbs import jobs
from support.call_runner import Scene, with_args
from support.native import Pair
from support.raw import ReplyError

LAST = 2**53 - 1
NO_NUMBERS = [
    *("", " 5", "5 ", "+5", "-5", "-0", "05", "00", "1e3", "0x10", "5.0", "5\0", "\0", "five", "inf", "nan"),
    *(str(LAST + 1), str(2**63), str(2**64 + 5), "9" * 17, "9" * 400, "\N{ARABIC-INDIC DIGIT FIVE}"),
]
VERBS = ["SCHEDULE", "RESCHEDULE", "PROMOTE", "DELAY"]
ALL = [*VERBS, "ENQUEUE", "ENQUEUEMANY", "CLAIM", "COMPLETEMANY"]
TIMED = ["SCHEDULE", "RESCHEDULE", "DELAY"]


def call_of(verb: str, scene: Scene, job_id: str) -> Call[Any]:
    """Return a valid call, whose last argument is the due time or the batch size."""
    builders: dict[str, Callable[[], Call[Any]]] = {
        "SCHEDULE": lambda: jobs.enqueue_at(scene.queue, job_id, b"p", at_ms=5),
        "RESCHEDULE": lambda: jobs.reschedule(scene.queue, job_id, at_ms=5),
        "PROMOTE": lambda: jobs.promote(scene.queue),
        "DELAY": lambda: jobs.delay(scene.queue, job_id, 1, at_ms=5),
        "ENQUEUE": lambda: jobs.enqueue(scene.queue, job_id, b"p"),
        "ENQUEUEMANY": lambda: jobs.enqueue_many(scene.queue, [(job_id, b"p")]),
        "CLAIM": lambda: jobs.claim(scene.queue),
        "COMPLETEMANY": lambda: jobs.complete_many(scene.queue, [(job_id, 1)]),
    }
    return builders[verb]()


def last(call: Call[Any], value: Arg, mode: str | None = None) -> Call[Any]:
    changes: dict[int, Arg] = {len(call.args) - 1: value}
    if mode is not None:
        changes[len(call.args) - 2] = mode
    return with_args(call, changes)


@pytest.fixture
def job_id(pair: Pair) -> str:
    """A scheduled job, which no malformed call may move."""
    job_id = pair.mint()
    pair.arrange(lambda s: s.run(jobs.enqueue_at(s.queue, job_id, b"p", at_ms=LAST)))
    return job_id


@pytest.mark.parametrize("verb", TIMED)
@pytest.mark.parametrize("mode", ["at", "in"])
def test_due_time_must_be_a_canonical_non_negative_integer(pair: Pair, job_id: str, verb: str, mode: str) -> None:
    for wrong in NO_NUMBERS:
        refusal = pair.refused(lambda s, wrong=wrong: last(call_of(verb, s, job_id), wrong, mode))
        assert refusal == f"ERR EMQ.{verb} due must be a non-negative integer", repr(wrong)


@pytest.mark.parametrize("verb", TIMED)
def test_delay_that_pushes_the_due_time_past_2_pow_53_is_rejected(pair: Pair, job_id: str, verb: str) -> None:
    for wrong in (LAST, LAST - pair.native.now_ms() + 1):
        refusal = pair.refused(lambda s, wrong=wrong: last(call_of(verb, s, job_id), wrong, "in"))
        assert refusal == f"ERR EMQ.{verb} due must be a non-negative integer"


def test_boundary_due_times_are_accepted(pair: Pair, job_id: str) -> None:
    other = pair.mint()
    assert pair.both(lambda s: jobs.enqueue_at(s.queue, other, b"p", at_ms=LAST)) == 1
    assert pair.both(lambda s: jobs.reschedule(s.queue, other, at_ms=0)) == 1
    assert pair.both(lambda s: last(jobs.reschedule(s.queue, other, delay_ms=1), LAST - s.now_ms() - 60_000)) == 1


@pytest.mark.parametrize("verb", TIMED)
def test_mode_argument_rejects_anything_but_the_exact_words_in_and_at(pair: Pair, job_id: str, verb: str) -> None:
    for mode in ["", "IN", "At", "on", "at ", " in", "in\0", "i", "inn"]:
        refusal = pair.refused(lambda s, mode=mode: last(call_of(verb, s, job_id), 5, mode))
        assert refusal == f"ERR EMQ.{verb} mode must be in or at", repr(mode)


@pytest.mark.parametrize("verb", TIMED)
def test_id_without_the_job_namespace_is_rejected(pair: Pair, job_id: str, verb: str) -> None:
    for wrong in ["", "J", "JO", "job0NgWEfAEJfs", "USR0NgWEfAEJfs", "\0JOB", "JOB\0", "JOB0NgW\0EfAEJf"]:

        def own_key(scene: Scene, wrong: str = wrong) -> Call[Any]:
            call = with_args(call_of(verb, scene, job_id), {0: wrong})
            return replace(call, keys=(scene.keys.base + "job:" + wrong, *call.keys[1:]))

        for build in (own_key, lambda s, wrong=wrong: with_args(call_of(verb, s, job_id), {0: wrong})):
            assert pair.refused(build) == "EMQKIND job id must be JOB-namespaced", repr(wrong)


@pytest.mark.parametrize("verb", ALL)
def test_wrong_argument_count_returns_the_standard_arity_error(pair: Pair, job_id: str, verb: str) -> None:
    expected = f"ERR wrong number of arguments for 'emq.{verb.lower()}' command"
    for change in (lambda c: c.args[:-1], lambda c: (*c.args, "more"), lambda c: ()):
        refusal = pair.refused(lambda s, change=change: replace(c := call_of(verb, s, job_id), args=change(c)))
        assert refusal == expected
    assert pair.refused(lambda s: replace(c := call_of(verb, s, job_id), keys=c.keys[:-1])) == expected
    for words in ((), (2,), ("2", "x")):
        with pytest.raises(ReplyError) as error:
            pair.native.execute(f"EMQ.{verb}", *words)
        assert str(error.value) == expected


@pytest.mark.parametrize("verb", ALL)
def test_wrong_numkeys_is_rejected(pair: Pair, job_id: str, verb: str) -> None:
    call = call_of(verb, pair.native, job_id)
    before = pair.dump(pair.native)
    right = len(call.keys)
    for wrong in (0, 4, 5, -1, f"0{right}", f" {right}", f"{right}.0", "", "x", f"{right}\0", 2**64 + right):
        with pytest.raises(ReplyError) as error:
            pair.native.execute(f"EMQ.{verb}", wrong, *call.keys, *call.args)
        assert str(error.value) == f"ERR EMQ.{verb} number of keys must be {right}"
    assert pair.dump(pair.native) == before


@pytest.mark.parametrize("verb", ALL)
def test_key_passed_as_an_argument_is_rejected_by_command_and_script(pair: Pair, job_id: str, verb: str) -> None:
    def shifted(scene: Scene, by: int) -> Call[Any]:
        call = call_of(verb, scene, job_id)
        words = (*call.keys, *call.args)
        split = len(call.keys) + by
        return replace(call, keys=tuple(str(word) for word in words[:split]), args=words[split:])

    right = len(call_of(verb, pair.native, job_id).keys)
    for by in (-1, -right):
        expected = f"ERR EMQ.{verb} number of keys must be {right}"
        assert pair.refused(lambda s, by=by: shifted(s, by)) == expected


@pytest.mark.parametrize("verb", ALL)
def test_first_key_without_a_queue_prefix_is_rejected(pair: Pair, job_id: str, verb: str) -> None:
    for key in [
        "",
        "emq:q:schedule",
        "emq:{}:schedule",
        "xemq:{q}:schedule",
        "emq:{q}",
        "emq:{q}x:a",
        "emq:{q",
        "EMQ:{q}:a",
    ]:

        def build(scene: Scene, key: str = key) -> Call[Any]:
            call = call_of(verb, scene, job_id)
            return replace(call, keys=(key, *call.keys[1:]))

        assert pair.refused(build) == f"ERR EMQ.{verb} first key must begin with emq:{{queue}}:", repr(key)


@pytest.mark.parametrize("verb", VERBS)
def test_command_only_touches_keys_of_the_queue_in_its_first_key(pair: Pair, job_id: str, verb: str) -> None:
    others = pair.native.execute("KEYS", "*")

    def build(scene: Scene) -> Call[Any]:
        call = call_of(verb, scene, job_id)
        return replace(call, keys=(call.keys[0], *(f"emq:{{elsewhere}}:{i}" for i in range(1, len(call.keys)))))

    pair.both(build)
    pair.both(lambda s: last(build(s), 3))
    assert pair.native.execute("KEYS", "emq:{elsewhere}*") == []
    assert set(others) <= set(pair.native.execute("KEYS", "*"))


@pytest.mark.parametrize("verb", TIMED)
def test_mode_is_validated_first_then_due_time_then_job_id(pair: Pair, job_id: str, verb: str) -> None:
    def call(scene: Scene, changes: dict[int, Arg]) -> Call[Any]:
        sound = call_of(verb, scene, job_id)
        return with_args(sound, {len(sound.args) + i if i < 0 else i: value for i, value in changes.items()})

    wrong: dict[int, Arg] = {-2: "on", -1: "-1", 0: "ORD0NgWEfAEJfs"}
    if verb == "DELAY":
        wrong[1] = "99"
    assert pair.refused(lambda s: call(s, wrong)) == f"ERR EMQ.{verb} mode must be in or at"
    del wrong[-2]
    assert pair.refused(lambda s: call(s, wrong)) == f"ERR EMQ.{verb} due must be a non-negative integer"
    del wrong[-1]
    assert pair.refused(lambda s: call(s, wrong)) == "EMQKIND job id must be JOB-namespaced"
