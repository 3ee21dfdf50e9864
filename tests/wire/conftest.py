"""Shared fixtures: a folder, source and idle time for the embedded server."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from echomq.wire.embedded.start_on_demand import EmbeddedSource
from echomq.wire.replication import ReplicatedPipeline
from support.chaos.network import Network
from support.embedded import IDLE, folder
from support.replica_scenes import Sender, WatchedRule


@pytest.fixture
def short_idle(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ECHOMQ_IDLE_SECONDS", IDLE)
    monkeypatch.delenv("ECHOMQ_HOME", raising=False)


@pytest.fixture
def home() -> Iterator[Path]:
    with folder() as path:
        yield path


@pytest.fixture
def source(home: Path) -> Iterator[EmbeddedSource]:
    used = EmbeddedSource(home)
    yield used
    used.release()


@pytest.fixture
def new_sender(queue, monkeypatch):
    """Makes a `Sender` for a URL, and closes it after the test. Each has a `call_timeout` by which it is recognized."""
    senders, init = {}, ReplicatedPipeline.__init__

    def init_with_own_rule(pipeline, target, options):
        init(pipeline, target, options)
        if sender := senders.get(options.call_timeout):
            pipeline._rule = sender.rules.setdefault(target.address, WatchedRule(options.replicas or 0))

    def make(url, **options):
        call_timeout = 31 + len(senders)
        senders[call_timeout] = sender = Sender(url, queue, call_timeout, **options)
        stack.enter_context(sender.mq)
        return sender

    monkeypatch.setattr(ReplicatedPipeline, "__init__", init_with_own_rule)
    with ExitStack() as stack:
        yield make


@pytest.fixture
def network():
    """Proxies that can delay and cut the links between servers."""
    with Network() as running:
        yield running
