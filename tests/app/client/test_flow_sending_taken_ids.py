"""A flow with a taken id gets other ids, or its existing parents die. None waits for ever or gets another's result."""

from __future__ import annotations

from functools import partial
from types import SimpleNamespace

import pytest

from echomq import EchoMQ, State, chain, current_job, flow, group, may_fail, metrics, mint, results
from echomq.app.client import flow_sending
from echomq.app.jobs.flow_tree import checked_tops
from echomq.errors import EchoMQError, ReplicationError, StateError
from echomq.identity.minter import Minter, wall_clock_ms
from echomq.protocol.keys import keys
from echomq.protocol.verbs import flows
from echomq.wire.calls import run_plan_blocking
from support.apps import burst
from support.colliding_proxy import OTHER_STATES, CollidingProxy, take_id

REASON = "another job took its id"
SHAPES = {
    "chord": lambda a, b, c: flow(c, [a, b]),
    "chain": lambda a, b, c: chain(a, b, c),
    "fan": lambda a, b, c: chain(a, group(c, b)),
}
"""In each shape, `c` is the root, which is added first."""


@pytest.fixture
def proxy(server):
    with CollidingProxy(server) as proxy:
        yield proxy


@pytest.fixture
def app(proxy, queue):
    """The jobs `a`, `b` and `c`, and the names of those that have run."""
    with EchoMQ(proxy.url, default_queue=queue, queues=[queue, f"{queue}-other"]) as mq:
        app = SimpleNamespace(mq=mq, ran=[], queues=[queue, f"{queue}-other"])

        def run(given=None):
            app.ran.append(current_job().name)
            return given or current_job().name

        app.a, app.b, app.c = (mq.job(name=name)(run) for name in "abc")
        yield app


@pytest.fixture(params=["one call", "large", "across queues"])
def path(request, app, monkeypatch):
    """How the flow is added."""
    if request.param == "large":
        monkeypatch.setattr(flows, "_NODES_PER_CALL", 1)
    elif request.param == "across queues":
        app.c = app.c.options(queue=app.queues[1])
    return request.param


def rows_in(app, server):
    """The state and error of every job but the one that took an id."""
    with server.client() as client:
        names = [name for queue in app.queues for name in client.execute("KEYS", keys(queue).job("?" * 14))]
        rows = [client.execute("HMGET", name, "state", "last_error") for name in names]
    return [(state.decode(), (error or b"").decode()) for state, error in rows if state != b"scheduled"]


def freeze_ids(monkeypatch, now_ms):
    """Make the ids of the next flow predictable, and return the first three."""
    new_minter = partial(Minter, 5, lambda: now_ms)
    monkeypatch.setattr(flow_sending, "minter", new_minter())
    return new_minter().mint_many(3)


def send_and_interrupt(app, tops, script, interruption):
    """Send a flow, and call `interruption` before its first call of `script`."""
    pending = [interruption]

    def run(call):
        if pending and call.script and call.script.name == script:
            pending.pop()()
        return app.mq.run(call)

    sent = run_plan_blocking(flow_sending.flow_plan(app.mq.backend, checked_tops(tops)), run)
    assert not pending
    return sent


@pytest.mark.table
@pytest.mark.parametrize("state", OTHER_STATES)
@pytest.mark.parametrize("position", range(3))
def test_flow_with_an_id_that_was_taken_earlier_gets_other_ids(app, path, server, monkeypatch, state, position):
    taken = freeze_ids(monkeypatch, wall_clock_ms() - 1_000)[position]
    for queue in app.queues:
        take_id(server, queue, taken, state)
    sent = flow(app.c.s(results()), [app.a.s(), app.b.s()]).enqueue()
    burst(app.mq)
    assert ([job.get(0) for job in sent], sent.job.duplicate) == ([["a", "b"], "a", "b"], False)
    assert sorted(app.ran) == ["a", "b", "c"]


@pytest.mark.table
@pytest.mark.parametrize("state", OTHER_STATES)
@pytest.mark.parametrize("name", "abc")
@pytest.mark.parametrize("shape", SHAPES)
def test_id_taken_during_the_send_runs_the_whole_flow_or_kills_its_parents(
    app, path, proxy, server, shape, name, state
):
    proxy.take_next_id(name, state)
    SHAPES[shape](app.a.s(), app.b.s(), app.c.s()).enqueue()
    burst(app.mq)
    left = rows_in(app, server)
    assert len(proxy.taken[name]) == 1
    if path == "one call" or name == "c":
        assert (sorted(app.ran), left) == (["a", "b", "c"], [])
    else:
        assert {(state, error.endswith(REASON)) for state, error in left} == {("dead", True)}
        assert app.ran == ([*{"a", "b"} - {name}] if shape == "chord" else [])


@pytest.mark.parametrize("path", ["large", "across queues"], indirect=True)
def test_parent_dies_even_of_a_child_that_may_fail_and_cannot_be_retried(app, path, proxy):
    proxy.take_next_id("a", "waiting")
    parent = flow(app.c.s(), [may_fail(app.a.s())]).enqueue().job
    with pytest.raises(StateError, match="new flow"):
        parent.retry()
    assert (parent.state(), parent.info().error) == (State.DEAD, f"child {proxy.taken['a'][0]} failed: {REASON}")


def test_last_job_keeps_a_chosen_id_when_its_child_gets_another(app, proxy):
    proxy.take_next_id("a", "completed")
    whole = flow(app.c.options(id=(chosen := mint())).s(results()), [app.a.s()])
    first, second = whole.enqueue().job, whole.enqueue().job
    burst(app.mq)
    assert (first.id, first.duplicate, second.id, second.duplicate) == (chosen, False, chosen, True)
    assert (first.get(0), app.ran) == (["a"], ["a", "c"])


@pytest.mark.parametrize(
    ("path", "script"), [("large", "flow_build"), ("across queues", "flow_add_rest")], indirect=["path"]
)
def test_equal_flows_with_the_same_ids_both_run_if_their_sends_overlap(app, path, script, monkeypatch):
    whole, now_ms = chain(app.a.s(), app.c.s()), wall_clock_ms() - 1_000
    freeze_ids(monkeypatch, now_ms)
    send_and_interrupt(app, [whole], script, lambda: (freeze_ids(monkeypatch, now_ms), whole.enqueue()))
    burst(app.mq)
    assert sorted(app.ran) == ["a", "a", "c", "c"]


@pytest.mark.table
@pytest.mark.parametrize("path", ["across queues"], indirect=True)
@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.parametrize("jobs_run", [False, True])
def test_jobs_that_a_worker_added_for_a_stalled_sender_do_not_count_as_other_jobs(app, path, server, shape, jobs_run):
    def take_over():
        with server.client() as client:
            backups = keys(app.queues[1]).flow_backups
            client.execute("ZADD", backups, 0, *client.execute("ZRANGE", backups, 0, 0))
        app.mq.run(flows.finish_interrupted(app.queues[1]))
        if jobs_run:
            burst(app.mq, queues=app.queues[:1])

    whole = SHAPES[shape](app.a.s(), app.b.s(), app.c.s())
    send_and_interrupt(app, getattr(whole, "members", [whole]), "flow_add_rest", take_over)
    burst(app.mq)
    assert (sorted(app.ran), rows_in(app, server)) == (["a", "b", "c"], [])


@pytest.mark.table
@pytest.mark.parametrize("is_root_added", [False, True])
def test_child_whose_id_is_taken_in_another_hash_slot_of_a_cluster(cluster, queue, monkeypatch, is_root_added):
    with EchoMQ(cluster.url, default_queue=queue) as mq:
        parent = mq.job(name="parent")(lambda given: given)
        child = mq.job(name="child", queue=f"{queue}-other")(lambda text: text)
        _, taken, _ = freeze_ids(monkeypatch, wall_clock_ms() - 1_000)
        (root,), _ = send_and_interrupt(
            SimpleNamespace(mq=mq),
            [flow(parent.s(results()), [child.s("mine")])],
            "flow_add_rest" if is_root_added else "flow_id_conflicts",
            child.options(id=taken).s("other").enqueue,
        )
        burst(mq)
        assert mq.handle(taken, queue=child.queue).get(0) == "other"
        job = mq.handle(root.id, queue=queue)
        if is_root_added:
            assert (job.state(), job.info().error) == (State.DEAD, f"child {taken} failed: {REASON}")
        else:
            assert job.get(0) == ["mine"]


def test_flow_is_refused_if_every_new_id_is_taken(app, server, queue, monkeypatch):
    take_id(server, queue, taken := mint(), "completed")
    monkeypatch.setattr(flow_sending, "minter", SimpleNamespace(mint_many=lambda _: [mint(), taken]))
    with pytest.raises(EchoMQError, match="100 newly generated ids in a row were already taken"):
        chain(app.a.s(), app.c.s()).enqueue()
    assert rows_in(app, server) == []


def test_job_that_died_of_a_taken_id_in_its_gather_can_be_retried_once_the_id_is_free(app, proxy, queue):
    proxy.take_next_id("a", "waiting")
    job = app.mq.job(name="gathers")(lambda: current_job().gather("all", [app.a.s(), app.b.s()])).enqueue()
    burst(app.mq)
    assert job.retry()
    burst(app.mq)
    assert (job.state(), job.info().error.endswith(REASON)) == (State.DEAD, True)
    app.mq.handle(proxy.taken["a"][0], queue=queue).remove()
    assert job.retry()
    burst(app.mq)
    assert (job.get(0), app.ran, app.mq.run(metrics.counts(queue)).dead) == (["a", "b"], ["b", "a"], 0)


@pytest.mark.slow
def test_repeated_flow_is_not_confirmed_without_its_replicas(server, queue):
    with EchoMQ(f"{server.url}?replicas=1", default_queue=queue) as mq:
        job = mq.job(name="a")(lambda: None)
        with pytest.raises(ReplicationError):
            chain(job.s(), job.s()).enqueue()
        assert mq.queue(queue).info().pending == 1
