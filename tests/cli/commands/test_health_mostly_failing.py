"""`echomq health` exits with 7 if most recent attempts fail, or if jobs are missing."""

import msgspec
import pytest

from echomq import EchoMQ, Worker
from echomq.protocol import discovery
from echomq.protocol.keys import keys
from echomq.protocol.verbs.history import Totals


@pytest.fixture
def work(cli_server, shop):
    with EchoMQ(cli_server.url, default_queue=shop.queue) as mq:

        @mq.job(name="work", backoff=600)
        async def work(fails: bool) -> None:
            if fails:
                raise ValueError("wrong")

        yield work


def run(work, failing, sound, **options):
    work.mq.enqueue_many(work.options(**options).s(fails) for fails in [True] * failing + [False] * sound)
    Worker(work.mq, burst=True).run()


@pytest.mark.parametrize("attempts", [1, 2], ids=["dead", "retrying"])
@pytest.mark.parametrize(("failing", "sound", "code"), [(10, 9, 7), (10, 10, 0), (9, 0, 0)])
def test_most_attempts_of_ten_or_more_jobs_must_fail(run_cli, work, attempts, failing, sound, code):
    run(work, failing, sound, max_attempts=attempts)
    result = run_cli("health")
    assert (result.code, "most attempts are failing" in result.out) == (code, bool(code))


@pytest.mark.parametrize(("minutes_ago", "code"), [(4, 0), (6, 7)])
def test_only_the_last_five_minutes_count(run_cli, work, shop, minutes_ago, code):
    run(work, 10, 0)
    minute = shop.run(discovery.clock(shop.queue)) // 60_000 - minutes_ago
    totals = msgspec.msgpack.encode([minute, *Totals(completed=1_000)])
    shop.raw.execute("HSET", keys(shop.queue).job_history("work"), f"m{minute % 60}", totals)
    assert run_cli("health").code == code


def test_lower_code_comes_first(run_cli, work):
    run(work, 10, 0)
    work.enqueue(False)
    assert run_cli("health").code == 3


def test_missing_jobs_fail_the_check_until_the_audit_clears_them(run_cli, work, shop):
    shop.raw.execute("DEL", keys(shop.queue).job(work.enqueue(False).id))
    Worker(work.mq, burst=True).run()
    assert run_cli("health").code == 7
    run_cli("audit", shop.queue, "--requeue", "--yes")
    assert run_cli("health").code == 0


@pytest.mark.slow
def test_only_the_failing_queue_of_a_cluster_is_unhealthy(run_cli, start_cluster):
    cluster = start_cluster()
    failing, sound = (cluster.queue_on(primary) for primary in cluster.primaries[:2])
    with EchoMQ(cluster.url, queues=[failing, sound]) as mq:
        work = mq.job(name="work", queue=sound, max_attempts=1)(lambda fails: 1 / (not fails))
        mq.enqueue_many(work.options(queue=queue).s(queue == failing) for queue in [failing, sound] * 10)
        Worker(mq, burst=True).run()
    assert [run_cli("health", queue, "--url", cluster.url).code for queue in (failing, sound)] == [7, 0]
