"""`echomq jobs --state completed --remove` deletes results, and nothing that an unfinished job needs."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from echomq import EchoMQ, chain, flow, jobs, previous, results
from echomq.app.payload.encoding import decode
from echomq.errors import ServerFullError
from echomq.protocol.keys import keys
from echomq.runtime.outcomes import Bury
from echomq.worker.execution.child_results import ChildResults
from support.apps import burst
from support.cli_fixtures import RunCli
from support.deployments.cluster import ClusterServers
from support.servers import Server

REMOVE = ("jobs", "--state", "completed", "--remove")


@pytest.fixture
def mq(server: Server, queue: str) -> Iterator[EchoMQ]:
    with EchoMQ(server.url, default_queue=queue) as app:
        yield app


def test_removal_on_a_full_server_deletes_every_key_of_a_completed_job(
    run_cli: RunCli, start_server: Callable[..., Server]
) -> None:
    server = start_server()
    with server.client() as client, EchoMQ(server.url) as mq:
        plain, kept = mq.job(name="plain")(lambda: 1), mq.job(name="kept", keep_info=True)(lambda: 2)
        mq.enqueue_many([plain.s()] * 250 + [plain.options(own_id="a").s(), kept.options(own_id="b}:c").s()])
        burst(mq)
        client.execute("CONFIG", "SET", "maxmemory", 1)
        with pytest.raises(ServerFullError, match="delete the results"):
            plain.enqueue()
        result = run_cli(*REMOVE, "--yes", "--json", "--url", server.url)
        client.execute("CONFIG", "SET", "maxmemory", 0)
        assert result.json == {"queue": None, "outcome": "removed", "matched": 252, "jobs": 252}
        for pattern in ("job:*", "id:*", "by:*", "completed*"):
            assert client.execute("KEYS", f"emq:{{default}}:{pattern}") == []


def test_question_names_the_consequences_and_declining_deletes_nothing(run_cli: RunCli, mq: EchoMQ, queue: str) -> None:
    job = mq.job(name="work")(lambda: 1).enqueue()
    burst(mq)
    result = run_cli(*REMOVE, queue, answer="n\n")
    assert (result.code, job.state()) == (1, "completed")
    for words in (
        f"1 completed job of queue {queue}?",
        "own ids can then be reused",
        "get() calls",
        "outbox or a flow",
    ):
        assert words in result.err
    assert run_cli(*REMOVE, queue, answer="y\n").lines == ["1 result removed"]
    assert job.state() == "absent"


def test_own_id_is_freed_and_a_live_job_that_reuses_it_keeps_it(run_cli: RunCli, mq: EchoMQ) -> None:
    work = mq.job(name="work")(lambda: 1)
    first = work.options(own_id="order").enqueue()
    burst(mq)
    run_cli(*REMOVE, "--yes")
    work.enqueue()
    burst(mq)
    second = work.options(own_id="order").enqueue()
    assert run_cli(*REMOVE, "--yes").lines == ["1 result removed"]
    assert (second.id != first.id, second.state()) == (True, "pending")
    assert work.options(own_id="order").enqueue().id == second.id


def test_filter_deletes_only_results_that_are_known_to_match(run_cli: RunCli, mq: EchoMQ) -> None:
    kept, plain = mq.job(name="kept", keep_info=True)(lambda who: who), mq.job(name="plain")(lambda who: who)
    sent = [kept.enqueue("ada@shop"), kept.enqueue("bob@shop"), plain.enqueue("ada@shop")]
    burst(mq)
    assert run_cli(*REMOVE, "--text", " ", "--yes").code == 2
    assert "all other results will be kept" in run_cli(*REMOVE, "--text", "ada@", "--yes").err
    assert [job.state() for job in sent] == ["absent", "completed", "completed"]
    run_cli(*REMOVE, "--since", "1h", "--yes")
    assert [job.state() for job in sent] == ["absent", "absent", "completed"]


def test_most_deletes_the_newest_results_and_reverse_the_oldest(run_cli: RunCli, mq: EchoMQ) -> None:
    work = mq.job(name="work")(lambda: 1)
    sent = [work.enqueue() for _ in range(4)]
    burst(mq)
    run_cli(*REMOVE, "--most", "2", "--yes")
    run_cli(*REMOVE, "--most", "1", "--reverse", "--yes")
    assert [job.state() for job in sent] == ["absent", "completed", "absent", "absent"]


def test_mixed_states_and_remove_in_python_keep_results(run_cli: RunCli, mq: EchoMQ) -> None:
    job = mq.job(name="work", keep_info=True)(lambda: 1).enqueue()
    burst(mq)
    assert run_cli(*REMOVE, "--state", "dead", "--yes").lines == ["0 jobs removed"]
    assert (job.remove(), job.state()) == (False, "completed")


def test_waiting_parent_and_callback_still_get_a_deleted_result(run_cli: RunCli, mq: EchoMQ, queue: str) -> None:
    later, seen = f"{queue}-later", []
    callback = mq.job(name="callback")(lambda success: seen.append(success["result"]))
    first = mq.job(name="first", on_success=callback.options(queue=later))(lambda: "x" * 1_000)
    second = mq.job(name="second", queue=later)(lambda text: len(text))
    flow = chain(first.s(), second.s(previous())).enqueue()
    burst(mq, queues=[queue])
    assert run_cli(*REMOVE, "--yes").lines == ["1 result removed"]
    burst(mq, queues=[later])
    assert (flow.get(0), seen) == (1_000, ["x" * 1_000])


@pytest.mark.slow
def test_removal_covers_every_primary_of_a_cluster(run_cli: RunCli, cluster: ClusterServers) -> None:
    queues = [cluster.queue_on(primary) for primary in cluster.primaries]
    with EchoMQ(cluster.url, queues=queues) as mq:
        work = mq.job(name="work")(lambda: 1)
        sent = [work.options(queue=queue, own_id="order").enqueue() for queue in queues]
        burst(mq, queues=queues)
        assert run_cli(*REMOVE, queues[1], "--yes", "--url", cluster.url).lines == ["1 result removed"]
        assert [job.state() for job in sent] == ["completed", "absent", "completed"]
        assert run_cli(*REMOVE, "--yes", "--url", cluster.url).lines == ["2 results removed"]


@pytest.mark.parametrize("result_ttl", [0, 3_600])
def test_finished_flows_are_freed_and_a_late_notice_adds_nothing(run_cli, mq, server, queue, result_ttl):
    work = mq.job(name="work", result_ttl=result_ttl, max_attempts=1)(lambda number: 1 // number)
    far = mq.job(name="far", queue=f"{queue}-far")(lambda: None).queue
    waiting = chain(work.s(1), work.after(days=1).s(previous())).enqueue().job
    finished = flow(work.s(1), [work.options(queue=far, result_ttl=0).s(1), work.s(1)]).enqueue().job
    child = mq.run(jobs.claim(far))
    mq.run(jobs.complete(far, child.id, child.attempts, result=b"1"))
    with server.client() as client:

        def keys_of(job):
            return set(client.execute("KEYS", f"{keys(queue).job(job.id)}*"))

        (notice,) = client.execute("LRANGE", outbox := f"{keys(far).base}flow:outbox", 0, -1)
        burst(mq, queues=[queue, far])
        kept, count = keys_of(waiting), 3 if result_ttl else 1
        assert keys_of(finished)
        document = run_cli(*REMOVE, queue, "--yes", "--json").json
        assert (document["matched"], document["jobs"]) == (count, count)
        client.execute("RPUSH", outbox, notice)
        burst(mq, queues=[queue, far])
        assert (keys_of(finished), keys_of(waiting), client.execute("LLEN", outbox)) == (set(), kept, 0)
    waiting.promote()
    burst(mq)
    assert waiting.state() in ("completed", "absent")


def test_stalled_run_of_a_freed_parent_does_not_start_without_its_childrens_results(run_cli, mq, queue):
    total, child = mq.job(name="total")(lambda numbers: 0), mq.job(name="child")(lambda: 1)
    flow(total.s(results()), [child.s()]).enqueue()
    for _ in ("child", "parent"):
        claimed = mq.run(jobs.claim(queue))
        mq.run(jobs.complete(queue, claimed.id, claimed.attempts, result=b"1"))
    run_cli(*REMOVE, "--yes")
    late_run = ChildResults(queue, claimed, total, decode(claimed.payload), pytest.fail)
    assert isinstance(late_run.run_in_thread(lambda *_: "started"), Bury)
