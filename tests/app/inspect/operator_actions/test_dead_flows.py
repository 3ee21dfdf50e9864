"""A retry takes along the dead jobs of its flow, and parents that wait are counted and listed."""

from __future__ import annotations

import pytest

from echomq import EchoMQ, State, Worker, chain, current_job, flow, group, may_fail
from echomq.app.inspect.operator_actions.dead_flows import revival
from echomq.protocol.errors import StateError
from echomq.protocol.keys import keys
from echomq.protocol.verbs import admin
from echomq.protocol.verbs.flow_notices import deliver_outbox
from support.deployments.cluster import ClusterServers
from support.servers import Server


class Steps:
    """Jobs in two queues that fail while their names are `broken`."""

    def __init__(self, mq: EchoMQ) -> None:
        self.mq, self.broken, self.ran = mq, set[str](), list[str]()

        async def run(name: str) -> None:
            if name in self.broken:
                raise OSError(name)
            self.ran.append(name)

        self.near = mq.job(name="near", max_attempts=1)(run)
        self.far = self.near.options(queue=f"{mq.default_queue}-other")

    def work(self, *broken: str) -> list[str]:
        """Run what can run, and return the names that have completed."""
        self.broken, self.ran = set(broken), []
        Worker(self.mq, burst=True).run()
        return sorted(self.ran)


@pytest.fixture
def steps(mq: EchoMQ) -> Steps:
    return Steps(mq)


def waiting(mq: EchoMQ) -> tuple[int, int]:
    """How many parents are counted, and how many are listed."""
    listed = [job.id for job in mq.inspect.jobs(state="awaiting_children")]
    return sum(each.awaiting_children for each in mq.inspect.queues()), len(listed)


@pytest.mark.table
@pytest.mark.parametrize("start", range(4), ids=["top", "middle", "a leaf", "a leaf in another queue"])
def test_retrying_any_dead_job_of_a_flow_retries_all_its_dead_jobs(start: int, mq: EchoMQ, steps: Steps) -> None:
    near, far = steps.near, steps.far
    sent = flow(near.s("top"), [flow(far.s("middle"), [far.s("a"), near.s("b"), near.s("fine")])]).enqueue()
    assert steps.work("a", "b") == ["fine"]
    assert list(sent)[start].retry()
    assert (mq.inspect.jobs(state="dead").count(), waiting(mq)) == (0, (2, 2))
    assert steps.work() == ["a", "b", "middle", "top"]
    assert waiting(mq) == (0, 0)


@pytest.mark.repeated
@pytest.mark.parametrize("start", range(3), ids=["top", "middle", "leaf"])
def test_retry_revives_a_flow_spread_across_cluster_nodes(start: int, cluster: ClusterServers) -> None:
    queues = [cluster.queue_on(node) for node in cluster.primaries]
    with EchoMQ(cluster.url, default_queue=queues[0], queues=queues) as mq:
        steps = Steps(mq)
        top, middle, leaf = (steps.near.options(queue=each) for each in queues)
        sent = flow(top.s("top"), [flow(middle.s("middle"), [leaf.s("a"), top.s("b")])]).enqueue()
        assert steps.work("a", "b") == []
        with EchoMQ(cluster.url) as operator:  # knows none of the queues
            assert operator.inspect.jobs(queues[start], state="dead").retry() == (2 if start == 0 else 1)
        assert (sent.job.state(), waiting(mq)) == (State.AWAITING_CHILDREN, (2, 2))
        assert steps.work() == ["a", "b", "middle", "top"]


def test_retrying_a_group_member_also_retries_the_previous_step_and_siblings(steps: Steps) -> None:
    near = steps.near
    one, _ = chain(near.s("step"), group(near.s("one"), near.s("two"))).enqueue()
    assert steps.work("step") == []
    assert one.retry()
    assert steps.work() == ["one", "step", "two"]


def test_child_marked_may_fail_is_retried_independently_of_its_parent(steps: Steps) -> None:
    top, optional, needed = flow(steps.near.s("top"), [may_fail(steps.near.s("a")), steps.near.s("b")]).enqueue()
    steps.work("a", "b")
    assert (optional.retry(), top.state()) == (True, State.DEAD)
    steps.work("a")
    assert (top.retry(), optional.state(), needed.state()) == (True, State.DEAD, State.PENDING)


def test_retry_revives_cancelled_children_but_not_cancelled_parents(steps: Steps) -> None:
    top, child = flow(steps.near.s("top"), [steps.near.s("child")]).enqueue()
    top.cancel()
    child.cancel()
    assert (child.retry(), top.state()) == (True, State.DEAD)
    child.cancel()
    assert top.retry()
    assert steps.work() == ["child", "top"]


def test_deleted_child_prevents_retry_of_its_ancestors(steps: Steps) -> None:
    near = steps.near
    top, middle, gone, other = flow(near.s("top"), [flow(near.s("middle"), [near.s("a"), near.s("b")])]).enqueue()
    steps.work("a", "b")
    gone.remove()
    with pytest.raises(StateError, match=f"{gone.id} is a deleted child"):
        top.retry()
    assert {each.state() for each in (top, middle, other)} == {State.DEAD}
    assert (other.retry(), middle.state(), top.state()) == (True, State.DEAD, State.DEAD)


def test_retry_reaches_children_of_a_parent_revived_by_reprocess_job(mq: EchoMQ, steps: Steps) -> None:
    top, middle, _ = flow(steps.near.s("top"), [flow(steps.near.s("middle"), [steps.near.s("a")])]).enqueue()
    steps.work("a")
    mq.run(admin.reprocess_job(middle.queue, middle.id))
    assert top.retry()
    assert steps.work() == ["a", "middle", "top"]


def test_retry_revives_more_children_than_fit_in_one_read(mq: EchoMQ, steps: Steps) -> None:
    top, *_ = flow(steps.near.s("top"), [steps.far.s("child") for _ in range(150)]).enqueue()
    assert mq.inspect.jobs(state="pending").cancel() == 150
    mq.run(deliver_outbox(f"{mq.default_queue}-other"))
    assert top.retry()
    assert (mq.inspect.jobs(state="pending").count(), top.state()) == (150, State.AWAITING_CHILDREN)


def test_retry_does_not_revive_flow_jobs_outside_the_app_prefix(server: Server, queue: str) -> None:
    whole = EchoMQ(server.url, queues=[queue, f"{queue}:own"])
    with whole, EchoMQ(server.url, prefix=queue) as part:
        job = whole.job(name="job")(lambda: None)
        top, child = flow(job.options(queue=queue).s(), [job.options(queue=f"{queue}:own").s()]).enqueue()
        child.cancel()
        whole.run(deliver_outbox(child.queue))
        assert (part.inspect.jobs(error="cancelled").retry(), top.state()) == (1, State.DEAD)


@pytest.mark.parametrize("end", ["cancel", "remove"])
@pytest.mark.parametrize("which", [0, 1], ids=["parent", "child"])
def test_cancelled_or_removed_flow_is_no_longer_counted_as_awaiting_children(
    end: str, which: int, mq: EchoMQ, steps: Steps
) -> None:
    jobs = list(flow(steps.near.s("top"), [steps.near.s("child")]).enqueue())
    assert waiting(mq) == (1, 1)
    getattr(jobs[which], end)()
    assert waiting(mq) == (0, 0)


def test_parents_from_other_clients_are_listed_once_and_stale_entries_removed(
    mq: EchoMQ, steps: Steps, server: Server
) -> None:
    ids = [flow(steps.near.s("top"), [steps.near.s("child")]).enqueue().job.id for _ in range(7)]
    with server.client() as raw:
        raw.execute("ZREM", keys(mq.default_queue).flow_parents, *ids[:3])
        raw.execute("ZADD", keys(mq.default_queue).flow_parents, 0, "JOB0NgWEfAEJfs")
    search, found, after = mq.inspect.jobs(state="awaiting_children"), list[str](), None
    while (page := search.page(after, size=2)).next or page.jobs:
        found += [job.id for job in page.jobs]
        if (after := page.next) is None:
            break
    assert (sorted(found[:4]), sorted(found[4:])) == (ids[3:], ids[:3])
    steps.work()
    assert waiting(mq) == (0, 0)


@pytest.mark.table
@pytest.mark.parametrize("start", ["gathers", "near"])
def test_retry_revives_dead_gather_children_before_their_parent(start: str, mq: EchoMQ, steps: Steps) -> None:
    @mq.job(name="gathers")
    async def gathers() -> None:
        await current_job().agather("parts", [steps.near.s("a"), steps.far.s("b")])

    job = gathers.enqueue()
    steps.work("a", "b")
    chosen = next(iter(mq.inspect.jobs(name=start, state="dead")))
    order = [place for level in mq.run(revival([(chosen.queue, chosen.id)], mq.scope())).levels for place in level]
    assert (len(order), order[-1]) == (3, (job.queue, job.id))
    assert mq.handle(chosen.id).retry()
    assert (steps.work(), job.state()) == (["a", "b"], State.COMPLETED)
