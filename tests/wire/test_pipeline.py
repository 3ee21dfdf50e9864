"""The order of calls and replies on one connection, without a socket."""

from __future__ import annotations

from collections import deque

import pytest

from echomq.identity.errors import InvalidInputError
from echomq.protocol.call import Call, Reply
from echomq.protocol.errors import StaleTokenError, UnexpectedReplyError
from echomq.protocol.replies import as_int
from echomq.wire.calls import check_command
from echomq.wire.pipeline import PendingCall, Pipeline, outcome
from echomq.wire.resp import ErrorReply, pack, raw
from echomq.wire.server_limits import Limits
from support.own_scripts import NOSCRIPT, TextScript, Waiter, having_run

A = TextScript("a", "return 1")
B = TextScript("b", "return 2")


def entry(call: Call[int]) -> PendingCall[Waiter]:
    return PendingCall(call, Waiter(), pack(call), ordered=False)


def scripted(script: TextScript, name: str) -> PendingCall[Waiter]:
    return entry(Call("run", (f"emq:{{q}}:{name}",), (), as_int, script=script, subject=name))


def plain(name: str) -> PendingCall[Waiter]:
    return entry(Call("get", (f"emq:{{q}}:{name}",), (), as_int, command="GET", subject=name))


def subjects(done: list[tuple[PendingCall[Waiter], Reply | ErrorReply]]) -> list[tuple[str, object]]:
    return [(each.call.subject, answer) for each, answer in done]


def test_replies_match_calls_in_order_across_partial_reads() -> None:
    pipeline: Pipeline[Waiter] = Pipeline()
    assert pipeline.take(deque([plain("x"), plain("y")])).count(b"GET") == 2
    assert pipeline.feed(b":1\r") == []
    assert subjects(pipeline.feed(b"\n:2\r\n")) == [("x", 1), ("y", 2)]


def test_cancelled_call_is_not_sent() -> None:
    pipeline: Pipeline[Waiter] = Pipeline()
    x, y = plain("x"), plain("y")
    assert x.waiter is not None
    x.waiter.left = True
    assert pipeline.take(deque([x, y])) == y.packed


def test_call_cancelled_after_sending_still_consumes_its_reply() -> None:
    pipeline: Pipeline[Waiter] = Pipeline()
    x, y = plain("x"), plain("y")
    pipeline.take(deque([x, y]))
    assert x.waiter is not None
    x.waiter.left = True
    assert subjects(pipeline.feed(b":1\r\n:2\r\n")) == [("x", 1), ("y", 2)]


def test_noscript_calls_are_resent_in_order_after_one_load_per_script() -> None:
    pipeline = having_run(A, B)
    a1, b1, get, a2 = scripted(A, "a1"), scripted(B, "b1"), plain("get"), scripted(A, "a2")
    pipeline.take(deque([a1, b1, get, a2]))
    newer = deque([plain("newer")])
    assert subjects(pipeline.feed(NOSCRIPT)) == []
    assert pipeline.take(newer) == b"", "nothing newer leaves before the others have their answers"
    assert subjects(pipeline.feed(NOSCRIPT + b":7\r\n")) == [("get", 7)]
    assert pipeline.take(newer) == b""
    assert pipeline.feed(NOSCRIPT) == []
    load_a, load_b = (pack(raw("SCRIPT", "LOAD", script.source)) for script in (A, B))
    last = newer[0].packed
    assert pipeline.take(newer) == load_a + load_b + a1.packed + b1.packed + a2.packed + last
    answers = b"$2\r\nab\r\n$2\r\ncd\r\n:1\r\n:2\r\n:3\r\n:4\r\n"
    assert subjects(pipeline.feed(answers)) == [("a1", 1), ("b1", 2), ("a2", 3), ("newer", 4)]
    assert not pipeline.sent
    assert not pipeline.to_resend


def test_cancelled_call_is_not_resent_after_noscript() -> None:
    pipeline: Pipeline[Waiter] = Pipeline()
    a1 = scripted(A, "a1")
    pipeline.take(deque([a1]))
    pipeline.feed(NOSCRIPT)
    assert a1.waiter is not None
    a1.waiter.left = True
    assert pipeline.take(deque()) == b""
    assert not pipeline.sent


# What the server takes


def long(name: str, size: int) -> PendingCall[Waiter]:
    return entry(Call("set", (f"emq:{{q}}:{name}",), (b"x" * size,), as_int, command="SET", subject=name))


def test_oversized_round_trip_is_split_in_order() -> None:
    pipeline: Pipeline[Waiter] = Pipeline()
    pipeline.limits = Limits(round_trip=1_000)
    a, b, c, d, e = (long(name, 400) for name in "abcde")
    waiting = deque([a, b, c])
    assert pipeline.take(waiting) == a.packed + b.packed
    assert (list(waiting), pipeline.full) == ([c], True)
    waiting.extend([d, e])
    pipeline.feed(b":1\r\n")
    assert pipeline.take(waiting) == b"", "nothing leaves before the last answer"
    pipeline.feed(b":2\r\n")
    assert pipeline.take(waiting) == c.packed + d.packed
    pipeline.feed(b":3\r\n:4\r\n")
    assert pipeline.take(waiting) == e.packed
    assert not pipeline.full


def test_unanswered_calls_count_toward_the_round_trip_limit() -> None:
    pipeline: Pipeline[Waiter] = Pipeline()
    pipeline.limits = Limits(round_trip=1_000)
    for name in "ab":
        assert pipeline.take(deque([long(name, 400)]))
    assert pipeline.take(deque([long("c", 400)])) == b""
    pipeline.feed(b":1\r\n:2\r\n")
    assert pipeline.take(deque([long("c", 400)]))


def test_call_larger_than_the_round_trip_limit_is_sent_alone() -> None:
    pipeline: Pipeline[Waiter] = Pipeline()
    pipeline.limits = Limits(round_trip=1_000)
    small, huge, last = long("small", 1), long("huge", 5_000), long("last", 1)
    waiting = deque([small, huge, last])
    assert pipeline.take(waiting) == small.packed
    pipeline.feed(b":1\r\n")
    assert pipeline.take(waiting) == huge.packed
    pipeline.feed(b":1\r\n")
    assert pipeline.take(waiting) == last.packed


def test_oversized_argument_fails_only_its_own_call() -> None:
    pipeline: Pipeline[Waiter] = Pipeline()
    pipeline.limits = Limits(string=1_000)
    a, b, c = long("a", 1_000), long("b", 1_001), long("c", 1)
    assert pipeline.take(deque([a, b, c])) == a.packed + c.packed
    [(refused, error)] = pipeline.refused
    assert refused is b
    assert "set b: the argument after 'emq:{q}:b' is 1,001 bytes, but the server accepts at most 1,000" in str(error)


def test_resent_calls_count_toward_the_round_trip_limit() -> None:
    pipeline: Pipeline[Waiter] = Pipeline()
    a = scripted(A, "a")
    pipeline.limits = Limits(round_trip=len(a.packed) + 100)
    pipeline.take(deque([a]))
    pipeline.feed(NOSCRIPT)
    b = long("b", 100)
    assert b.packed not in pipeline.take(deque([b]))
    assert pipeline.full


def test_a_script_that_cannot_be_loaded_fails_its_calls_with_the_reason() -> None:
    pipeline: Pipeline[Waiter] = Pipeline()
    pipeline.take(deque([scripted(A, "a1")]))
    pipeline.feed(NOSCRIPT)
    pipeline.take(deque())
    [(_, answer)] = pipeline.feed(b"-ERR the proxy has failed\r\n" + NOSCRIPT)
    assert isinstance(answer, ErrorReply)
    assert "ERR the proxy has failed" in answer.text
    pipeline.take(deque([later := scripted(A, "a2")]))
    assert pipeline.feed(NOSCRIPT) == []
    assert pipeline.take(deque()) == pack(raw("SCRIPT", "LOAD", A.source)) + later.packed, "a later call tries again"


def test_calls_of_one_script_wait_for_its_first_reply() -> None:
    """Otherwise another client could load the script between the first two calls, and the second would run first."""
    pipeline: Pipeline[Waiter] = Pipeline()
    first, *others = waiting = deque(scripted(A, name) for name in ("a1", "a2", "a3"))
    for each in waiting:
        each.ordered = True
    assert pipeline.take(waiting) == first.packed
    pipeline.feed(NOSCRIPT)
    assert pipeline.take(waiting) == pack(raw("SCRIPT", "LOAD", A.source)) + first.packed
    pipeline.feed(b"$2\r\nab\r\n-EMQSTALE a refusal also shows that the script is loaded\r\n")
    assert pipeline.take(waiting) == b"".join(each.packed for each in others)


def test_script_of_an_unordered_call_is_loaded_ahead_once_if_calls_follow() -> None:
    pipeline: Pipeline[Waiter] = Pipeline()
    calls = [scripted(A, "a1"), scripted(A, "a2"), scripted(B, "b")]
    packed = b"".join(each.packed for each in calls)
    assert pipeline.take(deque(calls)) == pack(raw("SCRIPT", "LOAD", A.source)) + packed
    assert subjects(pipeline.feed(b"$2\r\nab\r\n:1\r\n:2\r\n:3\r\n")) == [("a1", 1), ("a2", 2), ("b", 3)]
    assert pipeline.take(deque(calls)) == packed


def test_call_fails_after_three_noscript_replies() -> None:
    pipeline: Pipeline[Waiter] = Pipeline()
    pipeline.take(deque([scripted(A, "a1")]))
    for _ in range(2):
        assert pipeline.feed(NOSCRIPT) == []
        pipeline.take(deque())
        pipeline.feed(b"$2\r\nab\r\n")
    [(_, answer)] = pipeline.feed(NOSCRIPT)
    assert isinstance(answer, ErrorReply)


def test_noscript_reply_to_a_plain_command_is_not_retried() -> None:
    pipeline: Pipeline[Waiter] = Pipeline()
    pipeline.take(deque([plain("x")]))
    assert len(pipeline.feed(NOSCRIPT)) == 1


def test_subscribe_is_confirmed_by_a_push_message_without_consuming_another_reply() -> None:
    pipeline: Pipeline[Waiter] = Pipeline()
    call = raw("SUBSCRIBE", "c")
    subscribe = PendingCall(call, Waiter(), pack(call))
    pipeline.take(deque([plain("x"), subscribe, plain("y")]))
    message = b">3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\nm\r\n"
    confirmed = b">3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n"
    done = pipeline.feed(message + b":1\r\n" + confirmed + message + b":2\r\n")
    assert [answer for _, answer in done] == [1, None, 2]
    assert pipeline.pushes == [[b"message", b"c", b"m"]] * 2


@pytest.mark.parametrize("data", [b"HTTP/1.1 400\r\n", b":1\r\n:2\r\n", b"~1\r\n*1\r\n:1\r\n%1\r\n*0\r\n:1\r\n"])
def test_protocol_error_breaks_the_pipeline_but_keeps_earlier_replies(data: bytes) -> None:
    pipeline: Pipeline[Waiter] = Pipeline()
    pipeline.take(deque([plain("x")]))
    done = pipeline.feed(b":5\r\n" + data)
    assert subjects(done) == [("x", 5)]
    assert pipeline.broken


def test_an_outcome_is_a_value_or_a_typed_error() -> None:
    call = Call("complete", ("k",), (), as_int, subject="JOBx", token="3")
    assert outcome(call, 1) == 1
    stale = outcome(call, ErrorReply("EMQSTALE complete token mismatch"))
    assert isinstance(stale, StaleTokenError)
    assert "token 3" in str(stale)
    assert isinstance(outcome(call, []), UnexpectedReplyError)


def test_undecodable_reply_is_truncated_in_the_error() -> None:
    def decode(reply: Reply) -> int:
        raise KeyError(reply)

    call = Call("look", ("emq:{q}:a",), (), decode, command="GET", subject="q")
    error = outcome(call, [b"x" * 1_000_000] * 3)
    assert isinstance(error, UnexpectedReplyError)
    assert len(str(error)) < 300
    assert len(error.reply) <= 200
    assert str(error).startswith("look q: could not decode the server's reply [b'xxx")


def test_decoder_exception_becomes_unexpected_reply_error() -> None:
    def decode(reply: Reply) -> int:
        raise KeyError("nothing there")

    error = outcome(Call("get", ("k",), (), decode, command="GET"), 1)
    assert isinstance(error, UnexpectedReplyError)
    assert isinstance(error.__cause__, KeyError)


@pytest.mark.parametrize("word", [None, True, 1.5 + 2j, ["x"], "\ud800"])
def test_pack_rejects_unsendable_arguments(word: object) -> None:
    with pytest.raises(InvalidInputError, match="cannot send"):
        pack(Call("get", ("k",), (word,), as_int, command="GET"))  # type: ignore[arg-type]


@pytest.mark.parametrize(
    "words",
    [("SUBSCRIBE", "c"), ("multi",), ("Client", "reply", "OFF"), ("SELECT", 1), ("MONITOR",), ("HELLO", 2)],
)
def test_commands_that_change_the_connection_are_refused(words: tuple[str | int, ...]) -> None:
    with pytest.raises(InvalidInputError, match="cannot be sent on a connector"):
        check_command(words)


@pytest.mark.parametrize("words", [(), (1,), ("",)])
def test_raw_call_without_a_command_name_is_rejected(words: tuple[str | int, ...]) -> None:
    with pytest.raises(InvalidInputError, match="must begin with its name"):
        raw(*words)
