"""The list of completed jobs: what is in it, in which order and for how long, and sending its jobs again."""

from __future__ import annotations

import json
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from echomq import EchoMQ, admin, audit, flow, jobs, results
from echomq.app.client.send_options import OPTIONS, Place, Use
from echomq.app.inspect.operator_actions.send_again import COPIED
from echomq.errors import StateError
from echomq.protocol.keys import keys
from echomq.protocol.verbs.run_notes import RunNote, record_run_info
from echomq.runtime.maintenance.dead_retention import Retention
from echomq.wire import aconnect
from support.apps import burst, envelope
from support.invariants import check_queue_invariants
from support.servers import Server, wait_until

HOUR_MS = 3_600_000


@pytest.fixture
def mq(server: Server, queue: str) -> Iterator[EchoMQ]:
    with EchoMQ(server.url, default_queue=queue, queues=[f"{queue}-other"], keep_info=True) as mq:
        yield mq


@pytest.fixture
def ship(mq: EchoMQ) -> Any:
    @mq.job(name="ship")
    async def ship(order_id: Any = 0) -> Any:
        return {"shipped": order_id}

    return ship


def finish(mq: EchoMQ, sent: Any, keep_ms: int = HOUR_MS, result_ttl_ms: int | None = None) -> str:
    """Complete the job that was just sent, as a worker does."""
    job = mq.run(jobs.claim(sent.queue))
    assert job is not None
    mq.run(*record_run_info(sent.queue, "w", [RunNote(job, 0, keep_ms=keep_ms)]))
    mq.run(jobs.complete(sent.queue, job.id, job.token, result_ttl_ms=result_ttl_ms or keep_ms))
    return job.id


def backdate(server: Server, queue: str, job_id: str, at_ms: int) -> None:
    with server.client() as raw:
        raw.execute("ZADD", keys(queue).completed, at_ms, job_id)
        raw.execute("HSET", f"{keys(queue).job(job_id)}:info", "finished_ms", at_ms)


def listed(mq: EchoMQ, **filters: Any) -> list[str]:
    return [job.id for job in mq.inspect.jobs(state="completed", **filters)]


def test_a_listed_job_has_its_arguments_result_times_and_worker(mq: EchoMQ, queue: str, ship: Any) -> None:
    sent = ship.options(lane="acme").enqueue(17)
    ship.enqueue(170)
    mq.job(name="unkept", keep_info=False)(lambda: 1).enqueue()
    burst(mq)
    (job,) = mq.inspect.jobs(state="completed", text="order_id=17")
    assert (job.id, job.state, job.args, job.result, job.lane) == (sent.id, "completed", (17,), {"shipped": 17}, "acme")
    whole = sent.info()
    assert (job.started, job.finished, job.worker) == (whole.started, whole.finished, whole.worker)
    assert None not in (job.started, job.finished, job.worker)
    assert (len(listed(mq)), listed(mq, lane="acme"), mq.queue(queue).info().completed_kept) == (2, [sent.id], 2)


def test_default_search_and_bulk_actions_ignore_completed_jobs(mq: EchoMQ, ship: Any) -> None:
    done, found = finish(mq, ship.enqueue()), mq.inspect.jobs(state="completed")
    assert (mq.inspect.jobs().count(), mq.inspect.jobs().remove()) == (0, 0)
    assert (found.retry(), found.promote(), found.cancel(), found.remove(), listed(mq)) == (0, 0, 0, 0, [done])


@pytest.mark.parametrize("filters", [{}, {"name": "ship"}])
def test_completed_jobs_of_all_queues_are_merged_newest_first(
    mq: EchoMQ, server: Server, queue: str, ship: Any, filters: Any
) -> None:
    order: list[tuple[int, str]] = []
    for n in range(24):
        sent = ship.options(queue=f"{queue}-other" if n % 5 < 2 else queue).enqueue()
        order.append((1_000 * (1 + n * 7 % 8), finish(mq, sent)))
        backdate(server, sent.queue, sent.id, order[-1][0])
    order.sort(reverse=True)
    found, met, after = mq.inspect.jobs(state="completed", **filters), [], None
    while after or not met:
        page = found.page(after, size=5)
        met, after = met + [job.id for job in page.jobs], page.next
    assert met == listed(mq, **filters) == [job_id for _, job_id in order]
    since, until = (datetime.fromtimestamp(seconds, UTC) for seconds in (3, 5))
    part = mq.inspect.jobs(state="completed", since=since, until=until, **filters).page()
    assert [job.id for job in part.jobs] == [job_id for ms, job_id in order if 3_000 <= ms <= 5_000]
    assert part.looked_at == 9, "the jobs outside the range are not looked at"


def test_a_job_is_listed_only_while_it_has_a_result(mq: EchoMQ, queue: str, ship: Any) -> None:
    gone = finish(mq, ship.enqueue(), result_ttl_ms=1)
    ship.enqueue()
    unsettled = mq.run(jobs.claim(queue))
    assert unsettled is not None
    mq.run(*record_run_info(queue, "w", [RunNote(unsettled, 0, keep_ms=HOUR_MS)]))
    wait_until(lambda: mq.handle(gone, queue=queue).state() == "absent")
    assert listed(mq) == []


def test_completed_list_expires_with_its_last_job_and_prunes_expired_entries(
    mq: EchoMQ, server: Server, queue: str, ship: Any
) -> None:
    sets = keys(queue).completed, keys(queue).completed_ends
    with server.client() as raw:
        finish(mq, ship.enqueue(), 20)
        wait_until(lambda: not raw.execute("EXISTS", *sets))
        long, brief = finish(mq, ship.enqueue(), 2 * HOUR_MS), finish(mq, ship.enqueue(), 1)
        wait_until(lambda: not raw.execute("EXISTS", f"{keys(queue).job(brief)}:info"))
        last = finish(mq, ship.enqueue())
        for key in sets:
            assert {each.decode() for each in raw.execute("ZRANGE", key, 0, -1)} == {long, last}
            assert HOUR_MS < raw.execute("PTTL", key) <= 2 * HOUR_MS


def test_keep_completed_limit_unlists_the_job_closest_to_expiry_without_deleting_it(
    mq: EchoMQ, queue: str, ship: Any
) -> None:
    mq.queue(queue).set(keep_completed=2)
    ids = [finish(mq, ship.enqueue(), hours * HOUR_MS) for hours in (3, 1, 2)]
    assert (set(listed(mq)), mq.queue(queue).info().keep_completed) == ({ids[0], ids[2]}, 2)
    dropped = mq.handle(ids[1], queue=queue).info()
    assert (dropped.state, dropped.name) == ("completed", None)
    mq.queue(queue).set(keep_completed="none")
    finish(mq, ship.enqueue())
    assert len(listed(mq)) == 3


async def test_retention_trims_the_completed_list_in_budgeted_steps(
    mq: EchoMQ, server: Server, queue: str, ship: Any
) -> None:
    ids = [finish(mq, await ship.aenqueue(), hours * HOUR_MS) for hours in range(1, 9)]
    await mq.queue(queue).aset(keep_completed=1)
    async with aconnect(server.url) as conn:
        assert await Retention(queue, budget=2).apply(conn) == 0
    assert [job.id async for job in mq.inspect.jobs(state="completed")] == ids[-1:]


def test_without_keep_info_the_list_is_empty_and_gives_a_hint(
    server: Server, queue: str, caplog: pytest.LogCaptureFixture
) -> None:
    with EchoMQ(server.url, default_queue=queue) as mq, server.client() as raw:
        job = mq.job(name="ship")(lambda: 1).enqueue()
        burst(mq)
        assert raw.execute("EXISTS", keys(queue).completed, keys(queue).completed_ends) == 0
        hint = mq.inspect.jobs(state="completed").page().hint or ""
        assert "EchoMQ(keep_info=True, result_ttl=" in hint
        assert " more bytes." in hint
        assert (listed(mq), caplog.messages[-1]) == ([], hint)
        with pytest.raises(StateError, match="because keep_info=True was not set"):
            job.send_again()
        finish(mq, mq.jobs["ship"].enqueue())
        assert mq.inspect.jobs(state="completed", until=timedelta(days=1)).page().hint is None


def test_obliterate_deletes_the_completed_list(mq: EchoMQ, server: Server, queue: str, ship: Any) -> None:
    finish(mq, ship.enqueue())
    mq.queue(queue).pause()
    mq.run(admin.obliterate(queue))
    with server.client() as raw:
        assert raw.execute("KEYS", f"{keys(queue).base}*") == []


@pytest.mark.leaves_unsound("a set of the list is damaged")
@pytest.mark.parametrize("name", ["completed", "completed:ends"])
def test_audit_reports_a_damaged_list_and_jobs_still_complete(
    mq: EchoMQ, server: Server, queue: str, ship: Any, name: str
) -> None:
    first, _ = finish(mq, ship.enqueue()), finish(mq, ship.enqueue())
    assert mq.run(audit.audit(queue)) == ()
    with server.client() as raw:
        raw.execute("ZREM", keys(queue).base + name, first)
        assert check_queue_invariants(raw, queue) == [f"{first} is in only one of completed and completed:ends"]
        assert ["entries" in each.what for each in mq.run(audit.audit(queue))] == [True]
        raw.execute("SET", keys(queue).base + name, "x")
    assert ["wrong type" in each.what for each in mq.run(audit.audit(queue))] == [True]
    assert mq.handle(finish(mq, ship.enqueue(7)), queue=queue).info().args == (7,)


def test_send_again_copies_the_call_without_own_id_or_expiry(mq: EchoMQ) -> None:
    bill = mq.job(name="bill", lane="acme", lane_limit=2)(lambda cents: cents)
    options: Any = {"own_id": "order-17", "expires": 600, "priority": 3, "timeout": 9, "meta": {"by": "ada"}}
    first = bill.options(**options).enqueue(10**30)
    with pytest.raises(StateError, match="is pending, not completed"):
        first.send_again()
    sent = envelope(mq, first)
    burst(mq)
    copy = first.send_again()
    assert envelope(mq, copy) == {name: value for name, value in sent.items() if name not in ("own_id", "expires_ms")}
    info = copy.info()
    assert (info.state, info.lane, info.priority, info.own_id) == ("pending", "acme", 3, None)
    assert [lane.limit for lane in mq.inspect.lanes()] == [2]
    burst(mq)
    assert (copy.info().result, len(listed(mq))) == (10**30, 2)


def test_fields_copied_by_send_again_match_the_options_table() -> None:
    marked = {each.name for each in OPTIONS if each.place is Place.ENVELOPE and Use.COPY in each.uses}
    assert COPIED - {"v", "job", "args", "kwargs", "unset", "codec", "body"} == marked


async def test_bulk_send_again_skips_parents_that_take_child_results(
    mq: EchoMQ, ship: Any, working: Any, caplog: pytest.LogCaptureFixture
) -> None:
    async with working():
        parent = (await flow(ship.s(results()), [ship.s(1), ship.s(2)]).aenqueue()).job
        await parent.result()
    assert await mq.inspect.jobs(state="completed").asend_again() == 2
    assert "results of its children" in caplog.messages[-1]
    assert sorted([json.dumps(job.args) async for job in mq.inspect.jobs()]) == ["[1]", "[2]"]
    with pytest.raises(StateError, match="send the flow again"):
        await parent.asend_again()
