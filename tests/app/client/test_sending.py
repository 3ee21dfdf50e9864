"""The steps that all ways of sending share. `test_client_outages.py` has more on lost replies."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest.mock import Mock

import pytest

from echomq import EchoMQ
from echomq.identity.minter import mint
from echomq.protocol.verbs import jobs
from support.apps import envelope
from support.proxy import Proxy
from support.servers import Server


def echo_of(mq: EchoMQ) -> Any:
    return mq.job(name="echo")(lambda text: text)


def test_enqueue_many_regenerates_a_colliding_id_for_a_lane_job(mq: EchoMQ, monkeypatch: pytest.MonkeyPatch) -> None:
    echo = echo_of(mq)
    taken = echo.enqueue("taken")
    monkeypatch.setattr("echomq.identity.minter.minter.mint_many", lambda n: [taken.id] * n)
    (job,) = mq.enqueue_many([echo.options(lane="a").s("new")])
    assert (job.duplicate, envelope(mq, job)["args"]) == (False, ["new"])


def test_send_with_a_regenerated_id_is_retried_after_a_lost_reply(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Proxy(server) as proxy, EchoMQ(proxy.url) as mq:
        echo = echo_of(mq)
        taken = [echo.enqueue("taken").id]

        def first_taken_then_lost() -> str:
            if taken:
                return taken.pop()
            proxy.lose_next_reply()
            return mint()

        monkeypatch.setattr("echomq.app.client.sending.mint", first_taken_then_lost)
        job = echo.enqueue("new")
        assert (job.duplicate, envelope(mq, job)["args"]) == (False, ["new"])


async def test_concurrent_sends_are_retried_in_one_batch_after_a_lost_reply(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    spy = Mock(wraps=jobs.enqueue_fresh)
    monkeypatch.setattr(jobs, "enqueue_fresh", spy)
    with Proxy(server) as proxy:
        async with EchoMQ(proxy.url) as mq:
            echo = echo_of(mq)
            await mq.aconnection()
            proxy.lose_next_reply()
            sent = await asyncio.gather(*(echo.aenqueue(n) for n in range(40)))
    assert [list(call.args[1]) for call in spy.call_args_list] == [[job.id for job in sent]] * 2


def test_eager_enqueue_many_marks_a_throttled_call_as_duplicate() -> None:
    mq = EchoMQ("valkey://127.0.0.1")
    throttled = echo_of(mq).throttle("key", hours=1)
    with mq.eager():
        first, second = mq.enqueue_many([throttled.s("a"), throttled.s("b")])
    assert (first.duplicate, second.duplicate, second.id) == (False, True, first.id)


def test_sending_a_payload_that_already_has_an_expiry_overwrites_that_expiry(mq: EchoMQ) -> None:
    call = echo_of(mq).options(expires=3_600).s("a")
    job = call.job.handle(mq.admit("echo", call.queue, call.options.with_expiry(call.encoded, 0), call.options).id)
    assert mq.connection().execute("HGET", f"emq:{{{job.queue}}}:job:{job.id}", "payload").count(b"expires_ms") == 1
    assert envelope(mq, job)["expires_ms"] > job.minted_ms
