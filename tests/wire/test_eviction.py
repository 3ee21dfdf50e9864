"""An app refuses a server that evicts waiting jobs. Workers and commands only warn, so that it can be emptied."""

import asyncio
import re
from types import SimpleNamespace

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from echomq import EchoMQ, InvalidInputError, Worker, connect, flow, jobs
from echomq.errors import ConnectError
from echomq.integrations import outbox_destination
from echomq.outbox import Outbox
from support.pages import show
from support.subprocesses import cli

EVICTING = ("--maxmemory", "50mb", "--maxmemory-policy", "allkeys-lru")
REFUSAL = r"maxmemory-policy allkeys-lru.*noeviction.*\?eviction=allow"

TASKS = """
from echomq import EchoMQ
mq = EchoMQ()
mq.queue("default").info()  # an app may use its server while it is imported

@mq.job(name="second")
def second(): print("second has run")

@mq.job(name="first", process=True, max_attempts=1)
def first(): second.enqueue()
"""


@pytest.fixture
def evicting(start_server):
    return start_server(aof=True, options=EVICTING)


def job_on(url):
    return EchoMQ(url, queues=list("abcd")).job(name="first")(lambda: None)


def test_every_way_to_send_is_refused_until_the_policy_is_changed(evicting):
    work = job_on(evicting.url)
    sends = (work.enqueue, lambda: asyncio.run(work.aenqueue()), lambda: work.mq.enqueue_many([work.s()]))
    for send in (*sends, flow(work.s(), [work.s()]).enqueue, lambda: connect(evicting.url)):
        with pytest.raises(ConnectError, match=REFUSAL):
            send()
    with evicting.client() as client, work.mq:
        client.execute("CONFIG", "SET", "maxmemory-policy", "noeviction")
        assert work.enqueue().state() == "pending"


def test_outbox_keeps_the_row_that_the_app_may_not_send(evicting, tmp_path, caplog):
    work, engine = job_on(evicting.url), sa.create_engine(f"sqlite:///{tmp_path}/db", poolclass=sa.NullPool)
    outbox = Outbox(work.mq, engine)
    outbox.create_tables()
    with Session(engine) as session, session.begin():
        job = outbox.add(session, work.s())
    assert "?eviction=allow" in caplog.text
    with evicting.client() as client, work.mq:
        client.execute("CONFIG", "SET", "maxmemory-policy", "noeviction")
        assert (outbox.flush(), job.state()) == (1, "pending")


@pytest.mark.parametrize("is_async", [False, True])
async def test_outbox_keeps_its_rows_from_a_worker_and_after_a_change_of_the_policy(
    evicting, tmp_path, monkeypatch, is_async
):
    async def commit():
        async with AsyncSession(async_engine) as session, session.begin():
            return await outbox.aadd(session, work.s())

    work, url = job_on(evicting.url), f"sqlite:///{tmp_path}/db"
    async_engine = create_async_engine(url.replace("sqlite:", "sqlite+aiosqlite:"), poolclass=sa.NullPool)
    outbox = Outbox(work.mq, async_engine if is_async else sa.create_engine(url, poolclass=sa.NullPool))
    await outbox.acreate_tables()
    clock = SimpleNamespace(now=1_000, monotonic=lambda: clock.now)
    monkeypatch.setattr(outbox_destination, "time", clock)
    with evicting.client() as client:
        job = await commit()
        await Worker(work.mq, burst=True).serve()
        client.execute("CONFIG", "SET", "maxmemory-policy", "noeviction")
        async with work.mq:
            assert (await outbox.aflush(), await job.astate()) == (1, "pending")
            client.execute("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
            clock.now += 4
            assert await (await commit()).astate() == "pending"
            clock.now += 1
            assert await (await commit()).astate() == "absent"
            with pytest.raises(ConnectError, match=REFUSAL):
                await outbox.aflush()


def test_outbox_sends_to_an_evicting_server_if_the_url_allows_it(evicting, tmp_path):
    work = job_on(f"{evicting.url}{'&' if '?' in evicting.url else '?'}eviction=allow")
    outbox = Outbox(work.mq, engine := sa.create_engine(f"sqlite:///{tmp_path}/db", poolclass=sa.NullPool))
    outbox.create_tables()
    with work.mq:
        with Session(engine) as session, session.begin():
            job = outbox.add(session, work.s())
        assert job.state() == "pending"


def test_allowance_in_a_url_holds_only_for_that_url(evicting, caplog):
    for _ in range(2):
        connect(f"{evicting.url}?eviction=allow").close()
    assert caplog.text.count("so jobs can vanish") == 1
    with pytest.raises(ConnectError, match=REFUSAL):
        connect(evicting.url)


@pytest.mark.parametrize("value", ["yes", "", "refuse"])
def test_other_values_of_the_option_are_refused(value):
    with pytest.raises(InvalidInputError, match="eviction=allow"):
        EchoMQ(f"valkey://localhost:1?eviction={value}")


@pytest.mark.parametrize(
    ("limit", "policy", "lost"),
    [("50mb", "volatile-lru", "results, deduplication keys, own ids and streams"), ("0", "allkeys-lru", "jobs")],
)
def test_server_that_cannot_evict_a_waiting_job_gets_only_a_warning(start_server, caplog, limit, policy, lost):
    connect(start_server(aof=True, options=["--maxmemory", limit, "--maxmemory-policy", policy]).url).close()
    assert f"({policy}), so {lost} can vanish" in caplog.text


@pytest.mark.parametrize(("policy", "title"), [("volatile-lru", "Results"), ("allkeys-lru", "Jobs")])
def test_dashboard_says_what_the_policy_can_evict(start_server, policy, title):
    server = start_server(aof=True, options=["--appendfsync", "everysec", "--maxmemory-policy", policy])
    with EchoMQ(server.url) as mq:
        assert re.findall(r"(\w+) can be lost", show(mq, "server").text) == [title]


@pytest.mark.parametrize("policy", ["volatile-lru", "volatile-ttl"])
def test_rates_of_a_queue_and_a_lane_hold_on_a_full_server_that_evicts_expiring_keys(start_server, policy):
    server = start_server(options=["--maxmemory-policy", policy])
    with EchoMQ(server.url) as mq, server.client() as client:
        mq.queue("rated").set(rate="3/1h")
        in_queue = mq.job(name="in_queue", queue="rated")(lambda: None)
        in_lane = mq.job(name="in_lane", queue="laned", lane="api", lane_rate="3/1h")(lambda: None)
        mq.enqueue_many([in_queue.s(), in_lane.s()] * 6)
        client.execute("CONFIG", "SET", "maxmemory", 1)
        for queue in ("rated", "laned"):
            assert [len(mq.run(jobs.claim_many(queue, 1)).jobs) for _ in range(5)] == [1, 1, 1, 0, 0]
        assert not client.execute("EXISTS", "emq:{rated}:limiter")


def test_worker_and_its_jobs_may_use_the_server_while_it_runs(evicting, caplog):
    with job_on(f"{evicting.url}?eviction=allow").mq as sender, EchoMQ(evicting.url) as mq:
        job = sender.jobs["first"].enqueue()
        second = mq.job(name="second")(lambda: None)
        mq.job(name="first", max_attempts=1)(lambda: second.enqueue().id)
        Worker(mq, burst=True).run()
        assert sender.handle(job.get(0)).state() == "completed"
    with pytest.raises(ConnectError, match=REFUSAL):
        connect(evicting.url)


def test_command_warns_of_eviction_but_of_no_other_setting(evicting, start_server):
    done = cli("queues", "--url", evicting.url)
    assert (done.returncode, "so jobs can vanish" in done.stderr) == (0, True)
    assert cli("queues", "--url", start_server().url).stderr == ""


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("--processes", "2"), ("--preload",)], ids=str)
def test_every_process_of_a_worker_may_use_the_server(evicting, tmp_path, options):
    (tmp_path / "tasks.py").write_text(TASKS)
    with job_on(f"{evicting.url}?eviction=allow").mq as sender:
        sender.jobs["first"].enqueue()
    done = cli("worker", "tasks:mq", "--burst", *options, folder=tmp_path, ECHOMQ_URL=evicting.url)
    assert (done.returncode, "second has run" in done.stdout) == (0, True), done.stderr


@pytest.mark.slow
def test_cluster_that_evicts_is_refused(start_cluster):
    cluster = start_cluster(options=EVICTING)
    with pytest.raises(ConnectError, match=REFUSAL):
        job_on(cluster.url).enqueue()
    with job_on(f"{cluster.url}?eviction=allow").mq as mq:
        jobs = [mq.jobs["first"].options(queue=queue).enqueue() for queue in "abcd"]
        assert {job.state() for job in jobs} == {"pending"}
