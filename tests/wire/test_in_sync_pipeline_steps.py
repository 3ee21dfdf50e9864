"""The pipeline for replicas, reply by reply, in the orders of events that real servers produce only by chance."""

from collections import deque
from dataclasses import replace
from types import SimpleNamespace

import pytest

from echomq import jobs, mint
from echomq.wire import ConnectorOptions, outage, replication
from echomq.wire import pipeline as plain_pipeline
from echomq.wire.connectors.blocking_connection import AwaitedReply
from echomq.wire.pipeline import PendingCall
from echomq.wire.replication import ReplicatedPipeline
from echomq.wire.resp import pack, raw
from echomq.wire.url import parse_url

ONE_REPLICA = "role:master\r\nslave0:ip=a,port=1,state=online,offset=9,lag=0"
TWO_REPLICAS = f"{ONE_REPLICA}\r\nslave1:ip=b,port=1,state=online,offset=9,lag=0"
NO_REPLICA = "role:master"


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    clock = SimpleNamespace(now=100.0, monotonic=lambda: clock.now)
    for module in (outage, replication, plain_pipeline):
        monkeypatch.setattr(module, "time", clock)
    return clock


class Connection:
    def __init__(self, cluster_role="", **options):
        target = replace(parse_url("valkey://a"), cluster_role=cluster_role)
        self.pipeline, self.unsent = ReplicatedPipeline(target, ConnectorOptions(**options)), deque()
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


def with_one_replica(**options):
    connection = Connection(**options)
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
    assert not first.pipeline.waits_for_replicas
    assert first.send() == ["info"]
    assert first.receive(ONE_REPLICA) == []
    assert first.send() == ["wait"]
    assert first.receive(b"ERR this plan has no WAIT") == ["enqueue"]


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


def test_read_and_claim_ask_nothing_that_they_do_not_need():
    assert Connection().send(raw("PING")) == ["ping"]
    assert Connection().send(jobs.claim_many("q", 1)) == ["claim", "info"]
    assert with_one_replica().send(jobs.claim_many("q", 1)) == ["claim"]


def test_refused_write_keeps_its_connection_whatever_the_questions_get():
    connection = Connection()
    connection.send(enqueue())
    assert connection.receive(b"LOADING the data", b"LOADING the data") == ["enqueue"]
    assert not connection.pipeline.broken


def test_cluster_is_asked_for_its_nodes_only_at_the_start_and_after_a_pause(clock):
    connection = Connection("node")
    assert connection.send(enqueue()) == ["enqueue", "info", "time", "cluster"]
    assert connection.receive(1, NO_REPLICA, b"BUSY now", b"BUSY now") == ["enqueue"]
    clock.now += 1
    assert connection.send(enqueue()) == ["enqueue", "info"]
    assert connection.receive(1, NO_REPLICA) == ["enqueue"]
    clock.now += 6
    assert connection.send(enqueue()) == ["enqueue", "info", "time", "cluster"]


def test_cluster_that_refuses_to_list_its_nodes_is_not_asked_again_and_suspects_no_split(clock):
    connection, silent = Connection("node"), ONE_REPLICA.replace("lag=0", "lag=9")
    assert connection.send(enqueue()) == ["enqueue", "info", "time", "cluster"]
    assert connection.receive(1, silent, 1, b"NOPERM") == ["enqueue"]
    clock.now += 60
    assert connection.send(enqueue()) == ["enqueue", "info"]
    assert connection.receive(1, silent) == ["enqueue"]


def test_send_outlasts_a_replica_s_leaving_even_without_patience(clock):
    connection = with_one_replica(patience=0)
    connection.send(enqueue())
    assert connection.pipeline.sent[-1].call.args == (1, 500)
    connection.receive(1, 1)
    clock.now += 0.5
    done = connection.receive(0)
    while not done:
        assert connection.send() == ["wait", "info"]
        clock.now += 0.5
        done = connection.receive(0, NO_REPLICA)
    assert (done, clock.now, connection.pipeline.refused) == (["enqueue"], 102, [])


def test_call_with_a_short_timeout_of_its_own_fails_without_a_word_of_splits(clock):
    connection, call = with_one_replica(), enqueue()
    connection.unsent.append(PendingCall(call, AwaitedReply(), pack(call), timeout=0.9))
    for replies in ((1, 1, 0), (0, NO_REPLICA)):
        connection.send()
        assert (1, 450) in [entry.call.args for entry in connection.pipeline.sent]
        clock.now += 0.5
        connection.receive(*replies)
    connection.send()
    ((_, error),) = connection.pipeline.refused
    assert str(error).endswith("only 0 of 1 replica confirmed it, so a failover may lose it")


def waits_until_the_end(connection, clock, confirmed, listing):
    """Send a job, which so many replicas confirm. Return how long that takes, and its error if it fails."""
    began, verbs, done = clock.now, connection.send(enqueue()), []
    while verbs and not done:
        clock.now += 0.5
        done = connection.receive(*({"wait": confirmed, "info": listing}.get(verb, 1) for verb in verbs))
        verbs = connection.send()
    return clock.now - began, str(connection.pipeline.refused.pop()[1]) if connection.pipeline.refused else ""


def test_short_patience_does_not_cut_the_wait_for_a_replica_above_the_floor(clock):
    assert waits_until_the_end(Connection(replicas=1, patience=0), clock, 1, TWO_REPLICAS) == (2.5, "")


@pytest.mark.parametrize(("patience", "took_s"), [(0, [1, 1]), (3, [3, 1]), (30, [30, 1])])
@pytest.mark.parametrize("listing", [TWO_REPLICAS, b"NOPERM"])
def test_sends_below_the_floor_share_their_patience_but_each_has_a_second(clock, patience, took_s, listing):
    ends = [waits_until_the_end(Connection(replicas=2, patience=patience), clock, 1, listing) for _ in took_s]
    assert [seconds for seconds, _ in ends] == took_s
    assert all(error.endswith("only 1 of 2 replicas confirmed it, so a failover may lose it") for _, error in ends)


def test_floor_is_waited_for_without_asking_again_where_info_is_refused(clock):
    connection = Connection("node", replicas=1)
    assert connection.send(enqueue()) == ["enqueue", "eval", "wait", "info", "time", "cluster"]
    assert connection.receive(1, 1, 1, b"NOPERM", 1, b"NOPERM") == ["enqueue"]
    clock.now += 59
    assert connection.pipeline.waits_for_replicas
    assert connection.send(enqueue()) == ["enqueue", "eval", "wait"]


def test_server_without_a_backlog_fails_a_send_at_once_only_below_a_floor(clock):
    listing = f"{ONE_REPLICA}\r\nrepl_backlog_active:0"
    assert waits_until_the_end(Connection(), clock, 0, listing) == (2.5, "")
    seconds, error = waits_until_the_end(Connection(replicas=1), clock, 0, listing)
    assert (seconds, "has no replicas" in error) == (0.5, True)
