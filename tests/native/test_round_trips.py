"""Pipelined calls do the same on both wire versions: when one falls back to its script, later ones wait for it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from random import Random
from typing import Any

import pytest
from hypothesis import HealthCheck, given, seed, settings
from hypothesis import strategies as st

from echomq.identity.errors import EchoMQError
from echomq.protocol.call import Call
from echomq.wire import Connector, connect
from support.frozen_clock import FrozenClock
from support.fuzzing.compare_wires import DUMP
from support.fuzzing.random_calls import NOW, THEMES, CallGenerator
from support.raw import RawClient
from support.servers import Kind

FLIGHTS = 150


class Side:
    """One database, written on one wire version and read by an independent client."""

    def __init__(self, conn: Connector, client: RawClient, database: int) -> None:
        self.conn = conn
        self.client = client
        client.execute("SELECT", database)

    def run_pipeline(self, calls: list[Call[Any]]) -> tuple[list[str], Any]:
        """Return each call's result, and every key afterwards."""
        outcomes = [str(each) if isinstance(each, EchoMQError) else repr(each) for each in self.conn.run_many(calls)]
        keys = {
            key: (kind, ends_ms, _read(kind, content)) for key, kind, ends_ms, content in self.client.execute(*_DUMP)
        }
        return outcomes, keys


_DUMP = ("EVAL", DUMP, 0)


def _read(kind: bytes, content: Any) -> Any:
    if kind == b"hash":
        return dict(zip(content[::2], content[1::2], strict=True))
    return sorted(content) if kind == b"set" else content


@pytest.fixture
def sides(kind: Kind, tmp_path: Path) -> Iterator[tuple[Side, Side]]:
    clock = FrozenClock(tmp_path)
    clock.set(NOW)
    server = clock.server(kind, module=True, tcp=True).start()
    with ExitStack() as stack:
        stack.callback(server.stop)
        yield tuple(
            Side(
                stack.enter_context(
                    connect(f"redis://127.0.0.1:{server.port}/{wire}", wire=wire, lease_node=False, timeout=30)
                ),
                stack.enter_context(server.client()),
                wire,
            )
            for wire in (4, 6)
        )


def random_call(theme: str, number: int) -> Call[Any]:
    return CallGenerator(Random(number).choice, hostile=False, theme=theme).next_call()


flights = st.sampled_from(THEMES).flatmap(
    lambda theme: st.lists(
        st.lists(st.integers(0, 2**32).map(lambda number: random_call(theme, number)), min_size=1, max_size=12),
        min_size=3,
        max_size=8,
    )
)


@pytest.mark.chaos
@pytest.mark.deadline(180)
def test_random_pipelines_behave_the_same_as_commands_and_scripts(sides: tuple[Side, Side]) -> None:
    scripts, commands = sides

    @seed(1)
    @settings(max_examples=FLIGHTS, deadline=None, database=None, suppress_health_check=list(HealthCheck))
    @given(flights)
    def run_pipeline(sequence: list[list[Call[Any]]]) -> None:
        for side in sides:
            side.client.execute("FLUSHDB")
        for pipeline in sequence:
            (given, content), (wanted, wanted_content) = commands.run_pipeline(pipeline), scripts.run_pipeline(pipeline)
            assert given == wanted
            assert content == wanted_content

    run_pipeline()
