"""Plans that scan, when their queue moves to another node between two pages."""

from __future__ import annotations

from typing import TypeVar

import pytest

from echomq.protocol.call import Plan
from echomq.protocol.keys import keys
from echomq.protocol.verbs import admin, admission, audit_lanes
from echomq.protocol.verbs.audit import audit
from echomq.wire import connect
from support.deployments.cluster import ClusterServers

T = TypeVar("T")
PATIENT = "?connect_timeout=30&call_timeout=30"


def moved_after(verb: str, cluster: ClusterServers, queue: str, plan: Plan[T]) -> Plan[T]:
    """Run `plan`, and move the queue after the second call of `verb`."""
    answer, calls = None, 0
    while True:
        try:
            call = plan.send(answer)
        except StopIteration as stop:
            assert calls > 2
            return stop.value
        answer = yield call
        if call.verb == verb and (calls := calls + 1) == 2:
            cluster.move(queue)


@pytest.mark.slow
def test_obliterate_deletes_all_keys_when_the_queue_migrates_mid_scan(cluster: ClusterServers, queue: str) -> None:
    k = keys(queue)
    with connect(cluster.url + PATIENT) as conn:
        conn.execute("MSET", *(word for number in range(1_200) for word in (f"{k.base}de:{number}", "")))
        conn.run(admin.pause_queue(queue))
        conn.run(moved_after("scan", cluster, queue, admin.obliterate(queue)))
    assert cluster.primary_of(queue).execute("KEYS", f"{k.base}*") == []


def test_audit_finds_all_violations_when_the_queue_migrates_mid_scan(cluster: ClusterServers, queue: str) -> None:
    with connect(cluster.url + PATIENT) as conn:
        without_row = {conn.mint() for _ in range(300)}
        conn.execute("ZADD", keys(queue).pending, *(word for each in without_row for word in (0, each)))
        found = conn.run(moved_after("audit members", cluster, queue, audit(queue)))
        conn.execute("DEL", keys(queue).pending)
    assert {each.subject for each in found} == without_row


def test_lane_cleanup_keeps_lanes_with_jobs_when_the_queue_migrates_mid_scan(
    cluster: ClusterServers, queue: str
) -> None:
    with connect(cluster.url + PATIENT) as conn:
        conn.run_many(
            admission.admit(queue, conn.mint(), b"", delay_ms=600_000, group=conn.mint("LAN"), lane_text=str(number))
            for number in range(300)
        )
        conn.run(moved_after("audit members", cluster, queue, audit_lanes.forget_unused(keys(queue), spared=set())))
        assert conn.execute("HLEN", keys(queue).lanes) == 300
