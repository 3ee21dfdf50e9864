"""What primaries, Sentinels and a cluster's nodes say about replicas and about each other."""

import time
from math import inf

import pytest

from echomq.wire.replica_reports import (
    NO_WITNESSES,
    AttachedReplicas,
    Witnesses,
    attached_replicas,
    cluster_witnesses,
    sentinels_silence_s,
)
from echomq.wire.resp import ErrorReply


def test_only_replicas_that_are_online_count():
    states = [
        "online,offset=70,lag=1",
        "online,offset=0,lag=3",
        "wait_bgsave,offset=0,lag=0",
        "send_bulk,offset=0,lag=9",
    ]
    info = {f"slave{number}": f"ip=::1,port=1,state={state},type=replica" for number, state in enumerate(states)}
    attached = attached_replicas(info | {"role": "master", "connected_slaves": "4"})
    assert (attached, attached.online) == (AttachedReplicas((1,), (3,), 2), 2)


@pytest.mark.parametrize(
    ("silences", "quorum", "expected"),
    [
        pytest.param([], 1, 0, id="one Sentinel"),
        pytest.param([60], 2, 0, id="one of two cannot fail over"),
        pytest.param([1, 60], 2, 1, id="one of three is down"),
        pytest.param([30, 60], 2, 30, id="two of three are down"),
        pytest.param([30, 60], 1, 30, id="a quorum of one"),
        pytest.param([1, 40, 60], 3, 1, id="two of four cannot fail over"),
        pytest.param([1, 2, 60, 60], 2, 1, id="two of five are cut off"),
        pytest.param([1, 20, 40, 60], 3, 20, id="three of five went one by one"),
        pytest.param([1, 30, 31, 32], 2, 30, id="three of five are cut off, quorum two"),
        pytest.param([1, 30, 31, 31, 32, 900], 2, 30, id="four of seven are cut off, one was down"),
        pytest.param([1, 2, *[inf] * 6], 2, 1, id="six never answered"),
        pytest.param([1, 2, 100, 100, 200, 200, 300, 300], 2, 1, id="six were replaced in pairs"),
    ],
)
def test_how_long_ago_sentinels_ruled_out_a_failover(silences, quorum, expected):
    assert sentinels_silence_s(silences, quorum) == expected


def nodes(*lines):
    return "".join(f"{line}\n" for line in lines).encode()


CLOCK = [b"500", b"500000"]
MYSELF = "a :1@2 myself,master - 0 0 1 connected 0-99"
OTHER = "b :1@2 master - 0 500400 2 connected 100"


@pytest.mark.parametrize(
    ("others_s", "expected_s"), [([], 0), ([9], 0), ([9, 3], 3), ([9, 3, 5], 3), ([9, 3, 5, 7], 5)]
)
def test_half_of_the_primaries_with_slots_rule_out_a_failover(others_s, expected_s):
    others = [f"p{age} :1@2 master - 0 {500_500 - age * 1_000} 2 connected {100 + age}" for age in others_s]
    text = nodes(*others, MYSELF, "empty :1@2 master - 0 500400 0 connected", "r :1@2 slave a 0 500400 1 connected")
    assert cluster_witnesses(70, CLOCK, text).majority_at == pytest.approx(70 - expected_s)


def test_replica_of_a_cluster_is_silent_since_its_unanswered_ping():
    text = nodes(
        "r :1@2 slave a 0 495000 1 connected",
        MYSELF,
        "s :1@2 slave,fail a 470500 469000 1 disconnected",
        "t :1@2 slave b 0 500000 2 connected",
    )
    assert cluster_witnesses(70, CLOCK, text).replicas_at == pytest.approx((70, 40))


def test_cluster_without_slots_has_no_majority():
    text = nodes(MYSELF.removesuffix(" 0-99"), OTHER.removesuffix(" 100"))
    assert cluster_witnesses(70, CLOCK, text).majority_at == -inf


@pytest.mark.parametrize(
    "reply",
    [
        pytest.param(nodes(OTHER, OTHER), id="no node is marked"),
        pytest.param(nodes(MYSELF, OTHER.replace("500400", "0")), id="no times"),
        pytest.param(nodes("a :1@2 myself,master", OTHER), id="columns are missing"),
        pytest.param(nodes(MYSELF, OTHER.replace("500400", "-")), id="no number"),
        pytest.param(b"", id="empty"),
        pytest.param([b"OK"], id="no text"),
    ],
)
def test_list_of_nodes_that_shows_nothing_is_like_a_single_address(reply):
    assert cluster_witnesses(70, CLOCK, reply) == NO_WITNESSES


def test_error_in_place_of_the_nodes_rules_out_no_split():
    assert cluster_witnesses(70, CLOCK, ErrorReply("BUSY")) == Witnesses()


def test_real_node_reports_its_replica_and_its_majority(cluster):
    began, primary = time.monotonic(), cluster.primaries[0]

    def witnesses():
        return cluster_witnesses(time.monotonic(), primary.execute("TIME"), primary.execute("CLUSTER", "NODES"))

    cluster.wait(lambda: began < witnesses().majority_at < time.monotonic(), "a pong arrives")
    assert len(witnesses().replicas_at) == 1
