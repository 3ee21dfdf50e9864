"""Workers that clear one pile of callbacks or notices don't search the whole pile for each other's entries."""

import asyncio

import pytest

from echomq import admin, mint
from echomq.protocol.composition import together
from echomq.protocol.keys import keys
from echomq.protocol.verbs import flows, jobs
from echomq.protocol.verbs.callbacks import Callback
from echomq.protocol.verbs.flow_notices import Delivery
from echomq.protocol.verbs.flows import Node
from echomq.runtime.maintenance.owed_callbacks import admit_owed
from echomq.wire import aconnect

PILE, BATCH, WORKERS = 60, 10, 3
PAYLOAD = b'{"v":1,"job":"work","on_dead":"alert"}'


async def make_pile(conn, queue, kind):
    """Make a pile, and return its list's key."""
    if kind.endswith("callback"):
        for job_id in [mint() for _ in range(PILE)]:
            failure = jobs.retry(queue, job_id, 1, delay_ms=0, max_attempts=1, error="e")
            await conn.run_many([jobs.enqueue(queue, job_id, PAYLOAD), jobs.claim(queue), failure])
        return keys(queue).owed
    if kind == "malformed":
        await conn.execute("RPUSH", keys(queue).outbox, *(f"nonsense {number}" for number in range(PILE)))
        return keys(queue).outbox
    parents = [Node(f"{queue}-parent", mint(), b"p", (Node(queue, mint(), b"c"),)) for _ in range(PILE)]
    await conn.run(together(map(flows.add, parents)))
    for job in (await conn.run(jobs.claim_many(queue, PILE))).jobs:
        failed = jobs.retry(queue, job.id, job.token, delay_ms=0, max_attempts=1, error="e")
        await conn.run(jobs.complete(queue, job.id, job.token) if kind == "completed child" else failed)
    if kind == "doubted":  # the notices were delivered but not removed, and the parents have been retried since
        await conn.run_many(map(flows.deliver, await conn.run(flows.outbox(queue, limit=PILE))))
        await conn.run_many(admin.reprocess_job(parent.queue, parent.id) for parent in parents)
    return keys(queue).outbox


def clear_pile(conn, queue, kind):
    if kind.endswith("callback"):
        return admit_owed(queue, lambda _: Callback(mint(), b"x") if kind == "callback" else None, conn, batch=BATCH)
    return conn.run(Delivery(queue, batch=BATCH).plan(together))


def commands_on(monitor, key):
    """Return the commands that have named a key, up to the test's closing ECHO."""
    found = []
    while '"ECHO"' not in (line := monitor.receive().decode()):
        if f'"{key}"' in line:
            found.append(line.partition("] ")[2].replace('"', "").split())
    return found


KINDS = ["no callback", "callback", "completed child", "dead child", "doubted", "malformed"]


@pytest.mark.parametrize("kind", KINDS)
async def test_search_for_an_entry_ends_where_it_was_read(server, queue, kind):
    async with aconnect(server.url) as conn:
        key = await make_pile(conn, queue, kind)
        assert await conn.execute("LLEN", key) == PILE
        with server.client() as monitor:
            monitor.execute("MONITOR")
            # On one connection the workers keep in step, so each of them reads every entry.
            await asyncio.gather(*(clear_pile(conn, queue, kind) for _ in range(WORKERS)))
            await conn.execute("ECHO", "end")
            commands = commands_on(monitor, key)
        assert await conn.execute("LLEN", key) == 0
    searches = [words[-2:] for words in commands if words[0] == "LPOS"]
    assert len(searches) > 2 * PILE
    assert searches == [["MAXLEN", str(BATCH)]] * len(searches)
    assert sum(words[0] == "LREM" for words in commands) == PILE  # so each has found its entry near the head


@pytest.mark.parametrize("kind", ["no callback", "callback", "completed child"])
async def test_user_without_lpos_clears_a_pile_too(start_server, queue, kind):
    server = start_server()
    async with aconnect(server.url) as conn:
        key = await make_pile(conn, queue, kind)
        with server.client() as client:
            client.execute("ACL", "SETUSER", "default", "-lpos")
            await asyncio.gather(*(clear_pile(conn, queue, kind) for _ in range(WORKERS)))
            client.execute("ACL", "SETUSER", "default", "+lpos")
        assert await conn.execute("LLEN", key) == 0
        assert await conn.run(jobs.pending_size(queue)) == (PILE if kind == "callback" else 0)
