"""Threads read and send through one connector while a cluster's node keeps refusing their calls.

The seed fixes the calls and the refusals, but not the order in which the threads run.
"""

from __future__ import annotations

import random
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from echomq import jobs
from echomq.protocol.keys import keys
from echomq.protocol.replies import Admission
from echomq.wire import connect
from echomq.wire.resp import raw
from support.deployments.cluster import slot_of
from support.servers import wait_until

THREADS = 12
OUTAGES = 40
NEVER_S = 3_600
"""No call times out, so every error is false. A thread that waits for a reply that is not due hangs the test."""


def refusals(node):
    return int(node.info("errorstats").get("errorstat_CLUSTERDOWN", "=0").partition("=")[2])


def call_until_done(conn, queue, number, is_done, results):
    """Make random calls, check each result, and return how many jobs were sent."""
    rng, key = random.Random(number), f"{{{queue}}}:{number}"
    count = sent = 0
    conn.execute("SET", key, 0)
    while not is_done.is_set():
        match rng.choice(["read", "read with a timeout", "write", "write and read", "send"]):
            case "read":
                assert conn.execute("GET", key) == b"%d" % count
            case "read with a timeout":
                assert conn.execute("GET", key, timeout=2 * NEVER_S) == b"%d" % count
            case "write":
                count += 1
                assert conn.execute("INCR", key) == count
            case "write and read":
                count += 1
                assert conn.run_many([raw("INCR", key), raw("EXISTS", key)]) == [count, 1]
            case "send":
                sent += 1
                assert conn.run(jobs.enqueue(queue, conn.mint(), b"payload")) is Admission.ADMITTED
        results.append(number)
    assert conn.execute("GETDEL", key) == b"%d" % count
    return sent


@pytest.mark.slow
@pytest.mark.usefixtures("frequent_thread_switches")
def test_each_call_gets_its_own_result_while_a_node_refuses_calls(start_cluster, queue):
    cluster, rng = start_cluster(shards=1), random.Random(1)
    (node,), is_done, results = cluster.nodes, threading.Event(), []
    node.execute("CONFIG", "SET", "cluster-require-full-coverage", "no")
    limits = {"timeout": NEVER_S, "call_timeout": NEVER_S, "patience": NEVER_S}
    with ThreadPoolExecutor(THREADS) as pool, connect(cluster.url, **limits) as conn:
        callers = [pool.submit(call_until_done, conn, queue, number, is_done, results) for number in range(THREADS)]

        def wait_for_more(count, more):
            enough = count() + more
            wait_until(lambda: count() >= enough or any(caller.done() for caller in callers))

        try:
            for _ in range(OUTAGES):
                wait_for_more(lambda: len(results), rng.randint(10, 100))
                node.execute("CLUSTER", "DELSLOTS", slot_of(queue))
                wait_for_more(lambda: refusals(node), rng.randint(5, 20))
                node.execute("CLUSTER", "ADDSLOTS", slot_of(queue))
        finally:
            is_done.set()
        assert sum(caller.result() for caller in callers) == node.execute("ZCARD", keys(queue).pending)
