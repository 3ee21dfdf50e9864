"""A returned generator or coroutine is run, and a returned instruction counts as raised."""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from contextlib import nullcontext
from datetime import date
from itertools import product

import pytest

from echomq import Cancel, Discard, EchoMQ, Retry, Snooze, State
from support import returning_jobs
from support.apps import burst


def events_in(path):
    return path.read_text().split()


@pytest.mark.parametrize("host", ["worker", "eager", pytest.param("job process", marks=pytest.mark.slow)])
@pytest.mark.usefixtures("forked_job_processes")
def test_returned_work_runs_before_the_dependencies_close(server, tmp_path, host):
    mq = returning_jobs.mq
    functions = [job for name, job in mq.jobs.items() if ("process" in name) == (host == "job process")]
    names = [work.__name__ for work in [*returning_jobs.WORK, returning_jobs.generator_that_discards]]
    with mq.eager() if host == "eager" else mq.testing(server.url):
        paths = {(function, name): tmp_path / f"{function.name} {name}" for function, name in product(functions, names)}
        sent = {(function, name): function.enqueue(name, str(path)) for (function, name), path in paths.items()}
        if host != "eager":
            burst(mq, queues=list({function.queue for function in functions}))
        for (function, name), job in sent.items():
            if "discards" in name:
                assert job.info().error == "discarded: no use"
            else:
                assert job.get(0) == (7 if "batch" in function.name else [7])
            closed = ["rollback" if "discards" in name else "commit"] if "dependency" in function.name else []
            assert events_in(paths[function, name]) == ["work", *closed], (function.name, name)


@pytest.mark.slow
@pytest.mark.usefixtures("forked_job_processes")
def test_returned_generator_gets_the_timeout_of_a_job_with_cleanup(server, tmp_path):
    mq, path = returning_jobs.mq, tmp_path / "events"
    with mq.testing(server.url):
        function = mq.jobs["process with cleanup with a dependency"]
        for timeout in (0.5, 5, 30):  # on a busy machine, the time may run out before the function starts
            path.write_text("")
            job = function.options(timeout=timeout).enqueue("generator_that_cleans_up", str(path))
            burst(mq)
            if job.state() is State.COMPLETED:
                break
        assert (job.get(0), events_in(path)) == ([7], ["work", "commit"])


def retry_after_an_error():
    try:
        raise ConnectionError("refused")
    except ConnectionError:
        return Retry(hours=1)


ENDS = [
    (lambda: Retry("busy", hours=1), State.SCHEDULED, "Retry: busy"),
    (lambda: Retry(hours=1), State.SCHEDULED, "Retry: the job asked for another attempt"),
    (lambda: Retry, State.SCHEDULED, "Retry: the job asked for another attempt"),
    (retry_after_an_error, State.SCHEDULED, "ConnectionError: refused"),
    (lambda: Snooze(hours=1), State.SCHEDULED, ""),
    (lambda: Discard("gone"), State.DEAD, "discarded: gone"),
    (lambda: Cancel("paid"), State.DEAD, "cancelled: paid"),
    (lambda: Cancel, State.DEAD, "cancelled"),
]


def test_returned_instruction_counts_as_raised(mq: EchoMQ, queue):
    def plain(number):
        return ENDS[number][0]()

    async def coroutine(number):
        return plain(number)

    def stream(number):
        yield 1
        return plain(number)

    def batch(numbers):
        return map(plain, numbers)

    async def async_batch(numbers):
        return batch(numbers)

    functions = [mq.job(backoff=3_600)(function) for function in (plain, coroutine, stream)]
    functions += [mq.batch(queue=f"{queue}-rows", size=9, backoff=3_600)(function) for function in (batch, async_batch)]
    sent = [[function.enqueue(number) for number in range(len(ENDS))] for function in functions]
    burst(mq)
    for jobs in sent:
        found = [(job.state(), (job.info().error or "").partition("\n")[0]) for job in jobs]
        assert found == [(state, error) for _, state, error in ENDS], jobs[0].name


@pytest.mark.parametrize("host", ["worker", "eager"])
def test_value_that_is_only_iterable_or_a_class_is_not_run(mq: EchoMQ, host):
    rows = iter([1, 2])
    functions = [mq.job(name="iterator")(lambda: rows), mq.job(name="class")(lambda: KeyError)]
    with mq.eager() if host == "eager" else nullcontext():
        sent = [function.enqueue() for function in functions]
        if host == "worker":
            burst(mq)
        assert ([job.state() for job in sent], list(rows)) == ([State.COMPLETED] * 2, [1, 2])


@pytest.mark.parametrize("annotation", [Iterator[date], Iterable[date], Generator[date]])
def test_items_of_a_returned_generator_are_restored_by_the_annotation(mq: EchoMQ, annotation):
    def days():
        return (date(2030, 1, day) for day in (1, 2))

    days.__annotations__["return"] = annotation
    job = mq.job(days).enqueue()
    burst(mq)
    assert job.get(0) == [date(2030, 1, 1), date(2030, 1, 2)]
