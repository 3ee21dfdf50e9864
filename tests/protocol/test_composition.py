"""Plans that yield lists of calls, and plans made of other plans."""

from __future__ import annotations

from typing import Any

import pytest

from echomq import EchoMQ
from echomq.identity.errors import IdError
from echomq.protocol.call import Call, Plan
from echomq.protocol.composition import one, or_refusal, together
from echomq.protocol.errors import DisconnectedError, ServerError
from echomq.wire import aconnect, connect
from echomq.wire.calls import run_plan_blocking
from support.servers import Server


def echo(text: str) -> Call[Any]:
    return Call("echo", (), (text,), lambda reply: reply, command="ECHO")


REFUSED: Call[Any] = Call("echo", (), (), lambda reply: reply, command="ECHO")


def mixed(text: str) -> Plan[list[Any]]:
    first, refusal = yield [echo(text), REFUSED]
    return [first, isinstance(refusal, ServerError), (yield echo(text * 2)), (yield [])]


def test_plan_yielding_a_list_gets_a_result_or_error_per_call(server: Server) -> None:
    with connect(server.url) as conn:
        assert conn.run(mixed("a")) == run_plan_blocking(mixed("a"), conn.run) == [b"a", True, b"aa", []]


async def test_plan_yielding_a_list_works_on_an_async_connection(server: Server) -> None:
    async with await aconnect(server.url) as conn:
        assert await conn.run(mixed("a")) == [b"a", True, b"aa", []]


def test_together_function_combines_plans_that_yield_lists(server: Server) -> None:
    plans: list[Plan[Any]] = [mixed("a"), one(echo("b")), together([mixed("c")])]
    with connect(server.url) as conn:
        assert conn.run(together(plans)) == [[b"a", True, b"aa", []], b"b", [[b"c", True, b"cc", []]]]


def test_plan_wrapped_in_or_refusal_returns_server_errors_but_raises_on_disconnect(server: Server) -> None:
    with connect(server.url) as conn:
        assert isinstance(conn.run(or_refusal(one(REFUSED))), ServerError)
    for plan in (or_refusal(one(echo("a"))), together([or_refusal(one(echo("a")))])):
        with pytest.raises(DisconnectedError):
            conn.run(plan)


def test_an_invalid_id_is_refused_before_connecting(tmp_path: Any) -> None:
    with pytest.raises(IdError):
        EchoMQ(f"unix://{tmp_path}/none.sock").cancel("no id")
