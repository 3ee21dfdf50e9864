"""Native commands among the calls of one connection, without a socket (protocol §5, Native twins)."""

from __future__ import annotations

from collections import deque

import pytest

from echomq.protocol.call import Call
from echomq.protocol.replies import as_int
from echomq.protocol.scripts import Script, script
from echomq.wire.handshake import ConnectionTerms
from echomq.wire.pipeline import PendingCall, Pipeline
from echomq.wire.resp import ErrorReply, pack, raw
from echomq.wire.server_limits import Limits
from support.own_scripts import NOSCRIPT, Waiter, having_run

PROMOTE, DELAY, CLAIM = script("promote"), script("delay"), script("claim")
NATIVE = frozenset({PROMOTE, DELAY})

LANE = b"-EMQSTATE promote lane not native\r\n"
UNKNOWN = b"-ERR unknown command 'EMQ.PROMOTE', with args beginning with: '2'\r\n"
FORBIDDEN = b"-NOPERM User mail has no permissions to run the 'emq.promote' command\r\n"


def pipe_on(
    native: frozenset[Script] = NATIVE, *, falls_back: bool = True, loaded: tuple[Script, ...] = ()
) -> Pipeline[Waiter]:
    pipeline = having_run(*loaded)
    pipeline.apply_terms(ConnectionTerms(Limits(), native, falls_back))
    return pipeline


def entry(what: Script | None, name: str, *, ordered: bool = False) -> PendingCall[Waiter]:
    """Pack a call without knowing the connection's wire version."""
    command = "" if what else "GET"
    call = Call("run", (f"emq:{{q}}:{name}",), (), as_int, script=what, command=command, subject=name)
    return PendingCall(call, Waiter(), pack(call), ordered=ordered)


def packed(each: PendingCall[Waiter], *, native: bool) -> bytes:
    return pack(each.call, native=native)


def answers(pipeline: Pipeline[Waiter], data: bytes) -> list[tuple[str, object]]:
    return [
        (each.call.subject, answer.text if isinstance(answer, ErrorReply) else answer)
        for each, answer in pipeline.feed(data)
    ]


def test_only_scripts_with_a_native_command_are_sent_natively() -> None:
    promote, claim, get = entry(PROMOTE, "p"), entry(CLAIM, "c"), entry(None, "g")
    sent = pipe_on(loaded=(CLAIM,)).take(deque([promote, claim, get]))
    assert sent == packed(promote, native=True) + packed(claim, native=False) + packed(get, native=False)
    assert b"EMQ.PROMOTE" in sent


def test_natively_packed_call_is_sent_as_a_script_if_the_command_is_missing() -> None:
    waiting = [entry(PROMOTE, "p"), entry(DELAY, "d")]
    for each in waiting:
        each.switch_wire()
    sent = pipe_on(frozenset({DELAY}), loaded=(PROMOTE,)).take(deque(waiting))
    assert sent == packed(waiting[0], native=False) + packed(waiting[1], native=True)


@pytest.mark.parametrize("falls_back", [True, False])
def test_fallback_calls_are_resent_in_order_before_newer_calls(falls_back: bool) -> None:
    pipeline = pipe_on(falls_back=falls_back)
    p1, get, d, p2 = entry(PROMOTE, "p1"), entry(None, "get"), entry(DELAY, "d"), entry(PROMOTE, "p2")
    pipeline.take(deque([p1, get, d, p2]))
    newer = deque([entry(PROMOTE, "newer")])
    assert answers(pipeline, LANE) == []
    assert pipeline.take(newer) == b""
    assert answers(pipeline, b":7\r\n-EMQSTATE delay lane not native\r\n:2\r\n") == [("get", 7), ("p2", 2)]
    again = packed(p1, native=False) + packed(d, native=False) + packed(entry(PROMOTE, "newer"), native=True)
    assert pipeline.take(newer) == again, "no script is loaded, and the next call is native again"
    assert answers(pipeline, b":3\r\n:1\r\n:0\r\n") == [("p1", 3), ("d", 1), ("newer", 0)]
    assert not pipeline.sent
    assert not pipeline.to_resend


def test_fallback_script_is_loaded_after_noscript() -> None:
    pipeline = pipe_on()
    p, c = entry(PROMOTE, "p"), entry(CLAIM, "c")
    pipeline.take(deque([p, c]))
    assert answers(pipeline, LANE + NOSCRIPT) == []
    load_claim, load_promote = (pack(raw("SCRIPT", "LOAD", each.source)) for each in (CLAIM, PROMOTE))
    assert pipeline.take(deque()) == load_claim + packed(p, native=False) + packed(c, native=False)
    assert answers(pipeline, b"$2\r\nab\r\n" + NOSCRIPT + b":5\r\n") == [("c", 5)]
    assert pipeline.take(deque()) == load_promote + packed(p, native=False)
    assert answers(pipeline, b"$2\r\nab\r\n:4\r\n") == [("p", 4)]


@pytest.mark.parametrize("error", [UNKNOWN, FORBIDDEN], ids=["unknown", "forbidden"])
def test_auto_switches_to_the_script_for_an_unknown_or_denied_command(error: bytes) -> None:
    pipeline = pipe_on(loaded=(PROMOTE,))
    p1, p2, d = entry(PROMOTE, "p1"), entry(PROMOTE, "p2"), entry(DELAY, "d")
    pipeline.take(deque([p1, p2, d]))
    assert answers(pipeline, error + error + b":1\r\n") == [("d", 1)]
    p3, d2 = entry(PROMOTE, "p3"), entry(DELAY, "d2")
    again = [packed(each, native=False) for each in (p1, p2, p3)]
    others = error == FORBIDDEN  # where one is unknown that was there, the module has gone
    assert pipeline.take(deque([p3, d2])) == b"".join(again) + packed(d2, native=others)
    assert bool(pipeline.native) is others
    assert answers(pipeline, b":1\r\n:2\r\n:3\r\n:4\r\n") == [("p1", 1), ("p2", 2), ("p3", 3), ("d2", 4)]


@pytest.mark.parametrize("error", [UNKNOWN, FORBIDDEN], ids=["unknown", "forbidden"])
def test_wire_6_returns_unknown_or_denied_command_errors_to_the_caller(error: bytes) -> None:
    pipeline = pipe_on(falls_back=False)
    pipeline.take(deque([entry(PROMOTE, "p")]))
    [(_, text)] = answers(pipeline, error)
    assert text == error[1:].decode().strip()
    assert not pipeline.to_resend


def test_ordinary_errors_reach_the_caller_without_a_fallback() -> None:
    pipeline = pipe_on(loaded=(CLAIM,))
    pipeline.take(deque([entry(DELAY, "d"), entry(None, "g"), entry(CLAIM, "c"), entry(DELAY, "k")]))
    texts = ["EMQSTATE delay not active", "ERR unknown command 'GET'", "EMQSTATE x not native", "ERR x not native"]
    found = answers(pipeline, b"".join(b"-" + text.encode() + b"\r\n" for text in texts))
    assert [text for _, text in found] == texts


def test_cancelled_call_is_not_resent_as_a_script() -> None:
    pipeline = pipe_on()
    p = entry(PROMOTE, "p")
    pipeline.take(deque([p]))
    pipeline.feed(LANE)
    assert p.waiter is not None
    p.waiter.left = True
    assert pipeline.take(deque()) == b""


OFTEN = frozenset({PROMOTE, CLAIM})


def test_claims_use_the_script_after_a_fallback_and_retry_native_later() -> None:
    pipeline = pipe_on(OFTEN)
    pipeline.take(deque([entry(CLAIM, "c")]))
    answers(pipeline, LANE)
    pipeline.take(deque())
    assert answers(pipeline, b":1\r\n") == [("c", 1)]
    commands = 0
    for _ in range(130):
        each = entry(CLAIM, "later")
        sent = pipeline.take(deque([each]))
        commands += sent == packed(each, native=True)
        assert answers(pipeline, b":1\r\n") == [("later", 1)]
    assert commands == 66
    other = entry(PROMOTE, "p")
    assert pipeline.take(deque([other])) == packed(other, native=True)


def test_fallback_in_one_queue_does_not_affect_another() -> None:
    pipeline = pipe_on(OFTEN)
    pipeline.take(deque([entry(CLAIM, "c")]))
    answers(pipeline, LANE)
    pipeline.take(deque())
    answers(pipeline, b":1\r\n")
    call = Call("run", ("emq:{other}:pending",), (), as_int, script=CLAIM)
    each = PendingCall(call, Waiter(), pack(call))
    assert pipeline.take(deque([each])) == packed(each, native=True)


# The order of a queue's calls


def test_call_that_may_fall_back_is_sent_as_a_script_unless_it_is_the_last_for_its_queue() -> None:
    pipeline = pipe_on(loaded=(PROMOTE, CLAIM))
    p, c, d = entry(PROMOTE, "p", ordered=True), entry(CLAIM, "c", ordered=True), entry(DELAY, "d", ordered=True)
    assert pipeline.take(deque([p, c, d])) == packed(p, native=False) + packed(c, native=False) + packed(d, native=True)


def test_call_that_may_fall_back_delays_only_calls_of_its_own_queue() -> None:
    pipeline = pipe_on()
    p, get = entry(PROMOTE, "p", ordered=True), entry(None, "get", ordered=True)
    assert pipeline.take(deque([p])) == packed(p, native=True)
    elsewhere = Call("get", ("emq:{other}:x",), (), as_int, command="GET", subject="elsewhere")
    other = PendingCall(elsewhere, Waiter(), pack(elsewhere))
    waiting = deque([other, get])
    assert pipeline.take(waiting) == other.packed
    assert list(waiting) == [get]
    assert pipeline.take(waiting) == b""
    assert answers(pipeline, LANE + b":5\r\n") == [("elsewhere", 5)]
    assert pipeline.take(waiting) == packed(p, native=False), "it may lack its script, too"
    assert pipeline.take(waiting) == b""
    assert answers(pipeline, b":1\r\n") == [("p", 1)]
    assert pipeline.take(waiting) == get.packed


def test_calls_wait_behind_a_script_only_while_it_is_not_known_to_be_loaded() -> None:
    pipeline: Pipeline[Waiter] = Pipeline()

    def round_trip() -> list[PendingCall[Waiter]]:
        return [entry(CLAIM, "c", ordered=True), entry(CLAIM, "c2", ordered=True), entry(None, "get", ordered=True)]

    c, c2, get = round_trip()
    waiting = deque([c, c2, get])
    assert pipeline.take(waiting) == c.packed
    assert answers(pipeline, b":1\r\n") == [("c", 1)]
    assert pipeline.take(waiting) == c2.packed + get.packed
    assert answers(pipeline, b":2\r\n:3\r\n") == [("c2", 2), ("get", 3)]
    assert pipeline.take(deque(round_trip())) == c.packed + c2.packed + get.packed
    assert answers(pipeline, NOSCRIPT + NOSCRIPT + b":3\r\n") == [("get", 3)]
    load = pack(raw("SCRIPT", "LOAD", CLAIM.source))
    assert pipeline.take(last := deque([entry(None, "last", ordered=True)])) == load + c.packed + c2.packed
    assert answers(pipeline, b"$2\r\nab\r\n:1\r\n:2\r\n") == [("c", 1), ("c2", 2)]
    assert pipeline.take(last) == pack(raw("GET", "emq:{q}:last"))


def test_unordered_calls_neither_wait_nor_delay_others() -> None:
    pipeline = pipe_on()
    p, get = entry(PROMOTE, "p"), entry(None, "get", ordered=True)
    assert pipeline.take(deque([p, get])) == packed(p, native=True) + get.packed
    ordered, loose = entry(DELAY, "d", ordered=True), entry(None, "loose")
    assert pipeline.take(deque([ordered])) == packed(ordered, native=True)
    assert pipeline.take(deque([loose])) == loose.packed
