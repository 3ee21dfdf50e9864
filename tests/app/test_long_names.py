"""A message about a name that doesn't exist quotes only the name's beginning."""

from __future__ import annotations

import pytest

from echomq import EchoMQ
from echomq.errors import IdError, UndeclaredQueueWarning
from support.servers import Server

LONG = "x" * 100_000


def test_error_for_a_wrong_id_is_short(server: Server) -> None:
    with EchoMQ(server.url) as mq, pytest.raises(IdError, match="has 100,000 characters") as caught:
        mq.handle(LONG)
    assert len(str(caught.value)) < 1_000


def test_warning_for_an_undeclared_queue_is_short(server: Server, queue: str) -> None:
    with EchoMQ(server.url, queues=[queue]) as mq, pytest.warns(UndeclaredQueueWarning) as caught:
        mq.queue(LONG).resume()
    assert len(str(caught[0].message)) < 1_000
