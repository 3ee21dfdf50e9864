"""The picture of a flow is the same from each of its jobs, and a flow's error begins with its cause."""

from __future__ import annotations

import pickle

import pytest

from echomq import EchoMQ, JobFailed, chain, current_job, flow, group, may_fail, mint
from echomq.protocol.keys import keys
from support.apps import burst
from support.servers import wait_until


class Jobs:
    def __init__(self, mq):
        def crunch(region: object = "") -> None:
            if region == "asia":
                raise ConnectionError("refused")

        self.mq = mq
        self.extract, self.publish = (mq.job(name=name)(lambda: None) for name in ("extract", "publish"))
        self.crunch = mq.job(name="crunch", queue=f"{mq.default_queue}-other")(crunch)

    def etl(self, *regions):
        return chain(self.extract.s(), group([self.crunch.s(each) for each in regions]), self.publish.s())

    def run(self, job):
        wait_until(lambda: burst(self.mq) or job.state() in ("dead", "completed"))

    def parts(self, job):
        return self.mq.inspect.flow(job)

    def levels(self, job):
        parts = self.parts(job)
        return [[each.words for each in parts if each.level == level] for level in range(parts[-1].level + 1)]


@pytest.fixture(params=[True, False], ids=["keep_info", "only results"])
def jobs(request, server, queue):
    with EchoMQ(server.url, default_queue=queue, keep_info=request.param, max_attempts=1) as mq:
        yield Jobs(mq)


@pytest.mark.table
def test_inspect_flow_returns_the_whole_flow_from_any_of_its_jobs(jobs):
    sent = jobs.etl("eu", "us", "asia").enqueue()
    waiting = [["pending"], ["awaiting children"] * 3, ["awaiting children"]]
    assert [jobs.levels(each) for each in sent] == [waiting] * 5
    jobs.run(sent.job)
    failed = [["completed"], ["completed", "completed", "dead"], ["dead: a child failed"]]
    assert [jobs.levels(each) for each in sent] == [failed] * 5
    assert [each.after for each in jobs.parts(sent.job)] == [(), (0,), (0,), (0,), (1, 2, 3)]
    assert [each.job.args for each in jobs.parts(sent.job) if each.has_failed] == [("asia",)]


def test_inspect_flow_returns_all_jobs_of_a_completed_flow(jobs):
    sent = jobs.etl("eu", "us").enqueue()
    jobs.run(sent.job)
    assert [jobs.levels(each) for each in sent] == [[["completed"], ["completed"] * 2, ["completed"]]] * 4


def test_keep_info_option_lets_a_flow_be_found_after_its_parent_records_are_deleted(server, queue):
    with EchoMQ(server.url, default_queue=queue, keep_info=True) as mq:
        jobs = Jobs(mq)
        sent = jobs.etl(*range(150)).enqueue()
        jobs.run(sent.job)
        for job in sent:
            mq.connection().execute(
                "DEL", *(keys(job.queue).subkey(job.id, each) for each in ("dependencies", "processed", "expired"))
            )
        assert jobs.levels(sent.job) == [["completed"], ["completed", "149 completed"], ["completed"]]


def test_flow_excludes_unrelated_jobs_with_adjacent_ids(jobs):
    alone, first, second = jobs.extract.enqueue(), jobs.etl("eu").enqueue(), jobs.etl("us").enqueue()
    jobs.run(second.job)
    assert {each.job.id for each in jobs.parts(first.job)} == {each.id for each in first}
    assert jobs.parts(alone) == []


@pytest.mark.table
@pytest.mark.parametrize("size", [3, 300])
def test_a_chain_that_ends_with_a_group_shows_its_dead_member(jobs, size):
    members = chain(
        jobs.extract.s(), group([jobs.crunch.s(n) for n in range(size - 1)], jobs.crunch.s("asia"))
    ).enqueue()
    jobs.run(members[-1])
    rest = ["completed", "dead"] if size == 3 else ["dead", "298 completed"]
    assert jobs.levels(members[0]) == [["completed"], ["completed", *rest]]


@pytest.mark.table
def test_large_group_is_summarized_except_for_dead_and_requested_jobs(jobs):
    parts = [jobs.crunch.after(hours=n % 2).s(n) for n in range(300)]
    sent = flow(jobs.publish.s(), [*parts, may_fail(jobs.crunch.s("asia"))]).enqueue()
    burst(jobs.mq)
    for asked in (sent.job, sent.children[200].job, sent.children[299].job):
        *members, rest, last = found = jobs.parts(asked)
        assert (last.job.id, rest.parent, len(found) <= 5) == (sent.job.id, sent.job.id, True)
        assert asked.id in {each.job.id for each in (*members, last)}
        shown = [each.words for each in members]
        totals = (rest.completed + shown.count("completed"), rest.unfinished + shown.count("scheduled"))
        assert (totals, rest.dead, shown.count("dead")) == ((150, 150), 0, 1)


@pytest.mark.table
def test_long_chain_is_summarized_and_its_error_begins_with_the_root_cause(jobs):
    sent = chain(jobs.crunch.s("asia"), *(jobs.publish.s() for _ in range(99))).enqueue()
    first = list(sent)[-1]
    assert jobs.levels(sent.job) == [["pending"], ["98 unfinished"], ["awaiting children"]]
    jobs.run(sent.job)
    assert jobs.levels(first) == [["dead"], ["98 dead"], ["dead: a child failed"]]
    cause = f"crunch ({first.id}) failed: ConnectionError: refused"
    with pytest.raises(JobFailed) as raised:
        sent.get(0)
    for error in (raised.value, pickle.loads(pickle.dumps(raised.value))):
        assert str(error) == f"{cause}; job {sent.job.id} (publish) in queue {sent.job.queue} died as a result"
    assert (sent.job.info().cause, raised.value.error.count(" failed: ")) == (cause, 99)


@pytest.mark.slow
def test_wide_and_deep_flow_is_summarized_but_still_shows_the_failed_job(jobs):
    def tree(depth, is_last):
        if not depth:
            return jobs.crunch.s("asia") if is_last else jobs.extract.after(hours=1).s()
        return flow(jobs.publish.s(), [tree(depth - 1, is_last and n == 5) for n in range(6)])

    sent = tree(4, is_last=True).enqueue()
    jobs.run(sent.job)
    parts = jobs.parts(sent.job)
    assert (len(parts) < 120, [each.job.name for each in parts if each.has_failed]) == (True, ["crunch"])


def test_children_are_found_when_the_parent_has_an_explicit_id(jobs):
    sent = flow(jobs.publish.options(id="JOB0NgWEfAEJfs").s(), [jobs.crunch.s(), jobs.extract.s()]).enqueue()
    assert jobs.levels(sent.job) == [["pending"] * 2, ["awaiting children"]]


def test_inspect_flow_finds_children_behind_a_large_backlog(jobs):
    jobs.mq.enqueue_many([jobs.extract.s()] * 1_500)
    sent = flow(jobs.publish.s(), [jobs.extract.options(lane="acme").s(), jobs.extract.after(days=1).s()]).enqueue()
    assert jobs.levels(sent.job) == [["pending", "scheduled"], ["awaiting children"]]


def test_a_job_that_gathers_is_the_parent_of_its_children(jobs):
    @jobs.mq.job(name="fan")
    def fan() -> None:
        current_job().gather("all", [jobs.crunch.after(hours=1).s(), jobs.etl("asia")])

    job = fan.enqueue()
    jobs.run(job)
    assert jobs.levels(job) == [
        ["completed"],
        ["dead"],
        ["scheduled", "dead: a child failed"],
        ["dead: a child failed"],
    ]
    assert job.info().cause.startswith("crunch (JOB")


def test_deleted_child_is_shown_as_deleted_and_unknown_id_returns_no_parts(jobs):
    sent = flow(jobs.publish.s(), [jobs.crunch.s()]).enqueue()
    child = sent.children[0].job
    child.remove()
    assert jobs.levels(sent.job) == [["deleted"], ["dead: a child failed"]]
    assert sent.job.info().cause == f"job {child.id} failed: removed"
    assert jobs.parts(mint()) == []


def test_eager_flow_error_begins_with_the_failed_child(jobs):
    with jobs.mq.eager(raise_errors=False), pytest.raises(JobFailed, match=r"^crunch \(JOB\w+\) failed: Conn"):
        jobs.etl("asia").enqueue().get()


def test_inspect_flow_finds_all_jobs_across_cluster_nodes(cluster, queue):
    with EchoMQ(cluster.url, default_queue=queue, max_attempts=1) as mq:
        jobs = Jobs(mq)
        sent = jobs.etl("eu", "asia").enqueue()
        jobs.run(sent.job)
        assert [len(jobs.parts(each)) for each in sent] == [4] * 4
        assert sent.job.info().cause.startswith("crunch (JOB")
