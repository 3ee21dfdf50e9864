"""The default pipeline, reply by reply, in the orders of events that real servers produce only by chance."""

from collections import deque
from types import SimpleNamespace

import pytest

from echomq import jobs, mint
from echomq.wire import ConnectorOptions, in_sync_pipeline, replication
from echomq.wire import pipeline as plain_pipeline
from echomq.wire.connectors.blocking_connection import AwaitedReply
from echomq.wire.in_sync_pipeline import InSyncPipeline
from echomq.wire.pipeline import PendingCall
from echomq.wire.resp import pack, raw
from echomq.wire.url import parse_url

ONE_REPLICA = "role:master\r\nslave0:ip=a,port=1,state=online,offset=9,lag=0"
NO_REPLICA = "role:master"


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    clock = SimpleNamespace(now=100.0, monotonic=lambda: clock.now)
    for module in (in_sync_pipeline, replication, plain_pipeline):
        monkeypatch.setattr(module, "time", clock)
    return clock


class Connection:
    def __init__(self):
        self.pipeline, self.unsent = InSyncPipeline(parse_url("valkey://a"), ConnectorOptions()), deque()
        self.pipeline.listed.is_left_to_router = True

    def send(self, *calls):
        """Return the verbs of the commands that go out now."""
        self.unsent.extend(PendingCall(call, AwaitedReply(), pack(call)) for call in calls)
        before = len(self.pipeline.sent)
        self.pipeline.take(self.unsent)
        return [entry.call.verb for entry in self.pipeline.sent][before:]

    def receive(self, *replies):
        """Return the verbs of the calls that these replies complete. A reply in bytes is an error."""
        forms = {int: lambda n: b":%d" % n, bytes: lambda e: b"-" + e, str: lambda s: f"${len(s)}\r\n{s}".encode()}
        data = b"".join(forms[type(reply)](reply) + b"\r\n" for reply in replies)
        return [entry.call.verb for entry, _ in self.pipeline.feed(data)]


def enqueue():
    return jobs.enqueue("q", mint(), b"")


def with_one_replica():
    connection = Connection()
    assert connection.send(enqueue()) == ["enqueue", "info"]
    assert connection.receive(1, ONE_REPLICA) == []
    assert connection.send() == ["eval", "wait"]
    assert connection.receive(1, 1) == ["enqueue"]
    return connection


def test_server_without_replicas_is_asked_once_a_second(clock):
    connection = Connection()
    for clock.now, extra in ((100, ["info"]), (100.9, []), (101, ["info"])):
        assert not connection.pipeline.waits_for_replicas
        assert connection.send(enqueue()) == ["enqueue", *extra]
        assert connection.receive(1, *[NO_REPLICA] * len(extra)) == ["enqueue"]


def test_question_is_answered_although_another_connection_has_asked_meanwhile():
    first, second = Connection(), Connection()
    first.send(enqueue())
    second.send(enqueue())
    second.receive(1, NO_REPLICA)
    assert first.send(raw("PING")) == []
    assert first.receive(1, NO_REPLICA) == ["enqueue"]


def test_held_reply_is_released_when_another_connection_has_ended_the_waiting():
    first, second = with_one_replica(), Connection()
    first.send(enqueue())
    assert first.receive(1, 1, 0) == []
    second.send(enqueue())
    assert second.receive(1, 1, b"ERR this plan has no WAIT", ONE_REPLICA) == ["enqueue"]
    assert first.send() == ["wait", "info"]
    assert first.receive(b"ERR this plan has no WAIT", ONE_REPLICA) == ["enqueue"]


def test_wait_after_a_failed_dummy_write_confirms_nothing():
    connection = with_one_replica()
    connection.send(enqueue())
    assert connection.receive(1, b"MOVED 1 b:1", 1) == []
    assert connection.send() == ["eval", "wait"]
    assert connection.receive(1, 1) == ["enqueue"]


def test_failed_dummy_write_holds_nothing_once_no_replica_counts():
    connection = with_one_replica()
    connection.send(enqueue())
    connection.receive(1, b"MOVED 1 b:1", 1)
    rule = connection.pipeline._rule
    rule.count = rule._candidates = 0
    assert connection.send() == ["info"]
    assert connection.receive(NO_REPLICA) == ["enqueue"]


@pytest.mark.parametrize(
    ("replies", "reason"),
    [
        ((1, b"ERR no such thing", b"ERR WAIT cannot be used with replica instances.", "role:slave"), "WAIT cannot"),
        ((1, 1, 1, "role:slave"), "it has become a replica"),
        ((1, 1, 1, b"LOADING the data"), "LOADING"),
    ],
)
def test_nothing_is_confirmed_by_a_server_that_is_no_longer_a_working_primary(clock, replies, reason):
    connection = with_one_replica()
    clock.now += 1
    assert connection.send(enqueue()) == ["enqueue", "eval", "wait", "info"]
    assert connection.receive(*replies) == []
    assert reason in connection.pipeline.broken


@pytest.mark.parametrize(("to_primary_s", "to_replica_s", "is_kept"), [(0.2, 0.01, True), (0.01, 0.2, False)])
def test_distance_to_the_primary_is_not_held_against_its_replica(clock, to_primary_s, to_replica_s, is_kept):
    connection = with_one_replica()
    while clock.now < 103 and connection.pipeline.waits_for_replicas:
        reads = "info" in connection.send(enqueue())
        clock.now += to_primary_s
        connection.receive(1, 1)
        clock.now += to_replica_s
        assert connection.receive(1, *[ONE_REPLICA] * reads) == ["enqueue"]
    assert (clock.now > 103) == is_kept
