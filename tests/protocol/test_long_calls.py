"""No command has more than 3,999 arguments, however long the lists that a verb is given."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from echomq.identity.minter import minter
from echomq.protocol.long_calls import MAX_ITEMS
from echomq.protocol.replies import Admission, Completion
from echomq.protocol.verbs import admin, flows, for_tests, jobs, lapses, workers
from echomq.wire import Connector, connect
from support.deployments.cluster import ClusterServers
from support.deployments.managed import within_limits
from support.servers import Server

MANY = 2_100


def long_batches(conn: Connector) -> None:
    sent = [(job_id, b"\0\xff\n" * (n % 3)) for n, job_id in enumerate(minter.mint_many(MANY))]
    assert conn.run(jobs.enqueue_many("q", [*sent, sent[0]])) == (Admission.ADMITTED,) * MANY + (Admission.DUPLICATE,)
    claimed = conn.run(jobs.claim_many("q", MANY, lease_ms=600_000)).jobs
    assert [(job.id, job.payload) for job in claimed] == sent
    held, gone = [(job.id, job.token) for job in claimed], minter.mint()
    assert conn.run(jobs.extend_many("q", [*held, (gone, 1)])) == (gone,)
    assert conn.run(workers.keep_leases("q", held, lease_ms=1)).lost == ()
    assert conn.run(lapses.recover("q", max_stalled=1, limit=MANY, held=claimed)).dead == ()
    assert set(conn.run(jobs.complete_many("q", held[::2]))) == {Completion.RETIRED}
    assert conn.run(jobs.complete_and_claim("q", held))[0] == (Completion.GONE, Completion.RETIRED) * (MANY // 2)


@pytest.mark.slow
def test_large_batches_stay_within_the_argument_limit_on_a_single_server(start_server: Callable[..., Server]) -> None:
    server = start_server(module=False)
    with connect(server.url) as conn, within_limits(server):
        long_batches(conn)
        conn.run_many([jobs.enqueue_in("q", job_id, b"", delay_ms=600_000) for job_id in minter.mint_many(MANY)])
        conn.run(for_tests.make_due("q", 600_000, [b"emq:{q}:de:%d" % n for n in range(2 * MANY)]))
        assert conn.run(jobs.promote("q", MANY)) == MANY
        children = tuple(flows.Node("q", job_id, b"") for job_id in minter.mint_many(MANY))
        conn.run(flows.add(flows.Node("elsewhere", minter.mint(), b"", children)))
        assert conn.run(admin.drain("q", budget=100_000)) == 2 * MANY


@pytest.mark.slow
def test_large_batches_succeed_on_a_cluster(cluster: ClusterServers) -> None:
    with connect(cluster.url) as conn:
        long_batches(conn)


def test_enqueue_many_stays_within_the_argument_limit_at_packing_boundaries() -> None:
    job = (minter.mint(), b"")
    for size in (MAX_ITEMS // 2, MAX_ITEMS // 2 + 1, MAX_ITEMS - 1, MAX_ITEMS, 10 * MAX_ITEMS - 1):
        assert len(jobs.enqueue_many("q", [job] * size).words()) < 3_999
