"""A remote job is sent from here, and runs only where its code is."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from echomq import EchoMQ, InvalidInputError, State, chain, previous
from echomq.errors import EagerError, JobDefinitionError, SerializationError
from support.apps import burst, envelope
from support.servers import Server


@dataclass
class Report:
    pages: int


def stub(number: int, title: str = "") -> Report:
    raise AssertionError("a stub never runs")


@pytest.fixture
def theirs(server: Server, queue: str) -> Iterator[EchoMQ]:
    with EchoMQ(server.url, default_queue=f"{queue}-reports") as app:

        @app.job(name="reports.make")
        def make(number: int, title: str = "") -> Report:
            return Report(number + len(title))

        yield app


def test_remote_job_runs_in_the_other_app_and_a_stub_types_its_result(mq: EchoMQ, theirs: EchoMQ) -> None:
    mq.job(name="own")(lambda: None)
    typed = mq.remote("reports.make", queue=theirs.default_queue)(stub).enqueue(17, title="May")
    by_name = mq.remote("reports.make", queue=theirs.default_queue).options(lane="acme").enqueue(1)
    burst(mq)
    assert (list(mq.jobs), theirs.default_queue in mq.queues) == (["own"], False)
    assert (typed.state(), typed.info().attempts) == (State.PENDING, 0)
    burst(theirs)
    assert (typed.get(10), by_name.get(10)) == (Report(20), Report(1))


def test_remote_job_works_in_flows_and_schedules(mq: EchoMQ, theirs: EchoMQ) -> None:
    make = mq.remote("reports.make", queue=theirs.default_queue)
    last = chain(mq.job(name="five")(lambda: 5).s(), make.s(previous())).enqueue()
    nightly = make.every(days=1, name="nightly")
    nightly.register(2)
    occurrence = nightly.run_now()
    burst(mq)
    burst(theirs)
    assert (last.get(10), occurrence.get(10)) == ({"pages": 5}, {"pages": 2})


def test_app_defaults_do_not_apply_to_remote_jobs(server: Server, queue: str) -> None:
    with EchoMQ(server.url, timeout=1, max_attempts=1, result_ttl=0, on_dead="alert") as mq:
        job = mq.remote("reports.make", queue=queue).enqueue(1)
        assert envelope(mq, job) == {"v": 1, "job": "reports.make", "args": [1], "kwargs": {}}
        with pytest.raises(TimeoutError):  # not "keeps no result"
            job.get(0)


def test_drain_leaves_a_remote_job_pending_for_assert_enqueued(mq: EchoMQ, server: Server) -> None:
    make = mq.remote("reports.make", queue="reports")(stub)
    order = mq.job(name="order")(lambda: make.enqueue(17).id)
    with mq.testing(server.url):
        order.enqueue()
        mq.drain_blocking()
        mq.assert_enqueued(make.s(number=17))


def test_remote_job_rejects_local_execution_and_invalid_input(mq: EchoMQ) -> None:
    by_name = mq.remote("reports.make", queue="reports")
    typed = by_name(stub)
    for job in by_name, typed:
        with pytest.raises(InvalidInputError, match="is remote, so there is no code to call"):
            job(17)
        with mq.eager(), pytest.raises(EagerError, match=r"the remote job 'reports\.make' needs a server"):
            job.enqueue(17)
    with pytest.raises(JobDefinitionError, match="the remote job 'alert', which names no queue"):
        mq.job(name="own", on_dead=mq.remote("alert"))(lambda: None)
    mq.job(name="own", on_dead=mq.remote("alert").options(queue="pager"))(lambda: None)
    with pytest.raises(SerializationError, match="does not fit its annotation"):
        typed.s("seventeen")
    with pytest.raises(InvalidInputError, match="the name of a job"):
        mq.remote("")
