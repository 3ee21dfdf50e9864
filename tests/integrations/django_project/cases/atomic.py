"""In a job's own atomic block, a cursor's save counts only with the commit, a step can't write, and a stop waits."""

import os
from contextlib import suppress
from functools import partial

from django.contrib.auth.models import Group
from django.db import transaction

from cases.base import Committing, InTransaction
from echomq import EchoMQ, Worker, current_job, metrics

app = EchoMQ()
seen = []


def names():
    return "".join(Group.objects.order_by("name").values_list("name", flat=True))


def stored(field):
    job = current_job()
    return app.run(metrics.row(job.queue, job.id)).get(field, b"").decode()


def position():
    return stored("m:cursor:rows").partition(" ")[2]


@app.job(backoff=0)
def fails_after_a_save():
    done = current_job().cursor("rows", 0)
    for row in range(done.value + 1, 5):
        with transaction.atomic():
            Group.objects.create(name=row)
            done.save(row)
            assert (row, current_job().attempt) != (3, 1)


def create(name):
    return Group.objects.create(name=name).pk


@transaction.atomic
def create_and_commit(name):
    return create(name)


@app.job
def creates(name):
    create(name)


@app.job
def nothing(): ...


def suppressing(function):
    def call():
        with suppress(Exception):
            function()

    return call


STEPS = {
    "writes": lambda: [create("x"), seen.append("went on")],
    "writes in a savepoint": lambda: create_and_commit("x"),
    "writes after it has sent a job": lambda: [nothing.enqueue().id, create("x")],
    "catches the refusal": suppressing(lambda: create("x")),
    "leaves work for the commit": lambda: transaction.on_commit(int),
    "reads": lambda: [*Group.objects.select_for_update().values_list("name", flat=True)],
    "saves a cursor": lambda: current_job().cursor("rows", 0).save(1),
    "sends a job": lambda: creates.enqueue("sent").id,
}


@app.job
def has_a_step_in_a_block(how):
    with transaction.atomic():
        create(how)
        transaction.on_commit(int)
        current_job().step("first", STEPS[how])


@app.job
def has_a_block_in_a_step():
    current_job().step("first", create_and_commit, "1")
    current_job().step("second", create, "2")


@app.job
def with_savepoints():
    done = current_job().cursor("rows", 0)
    with transaction.atomic():
        transaction.on_commit(lambda: seen.append(("first hook", done.value)))
        for row in (1, 2, 3):
            with suppress(OSError), transaction.atomic():
                done.save(row)
                if row == 3:
                    raise OSError
        seen.append((done.value, position()))
    with suppress(OSError), transaction.atomic():
        done.save(4)
        raise OSError
    seen.append((done.value, position()))


@app.job
def stopped():
    job = current_job()
    done = job.cursor("rows", 0)
    seen[0].stop()
    while not stored("run").endswith("stopping"):
        pass
    for row in (1, 2):
        with transaction.atomic():
            for name in "ab":
                create(job.step(f"{row}{name}", str, f"{row}{name}"))
            done.save(row)
            transaction.on_commit(lambda: seen.append(position()))
    job.step("outside", seen.append, "outside")


@app.job(backoff=0)
def sends_on_commit():
    job = current_job()
    done = job.cursor("rows", 0)

    def send(row):
        assert (row, job.attempt) != (3, 1)
        seen.append((row, position()))

    with transaction.atomic():
        for row in range(done.value + 1, 5):
            transaction.on_commit(partial(send, row))
            job.step(f"row {row}", int)
            done.save(row)
    seen.append(position())


class OnServer:
    def setUp(self):
        self.enterContext(app.testing(os.environ["SERVER"]))
        seen.clear()

    def test_error_after_a_cursor_save_in_an_atomic_block_loses_no_row(self):
        fails_after_a_save.enqueue()
        app.drain_blocking(retries=True, concurrency=1)
        assert names() == "1234"

    def test_step_that_writes_in_an_open_block_makes_the_job_dead(self):
        sent = [has_a_step_in_a_block.enqueue(how) for how in list(STEPS)[:5]]
        app.drain_blocking(concurrency=1)
        for job in sent:
            assert "step 'first' writes in a transaction that it leaves open" in job.info().error
            assert (job.state(), job.info().steps) == ("dead", ())
        assert (names(), seen) == ("", [])

    def test_step_that_does_not_write_works_in_an_open_block(self):
        for how in list(STEPS)[5:]:
            has_a_step_in_a_block.enqueue(how)
        assert app.drain_blocking(concurrency=1, raise_errors=True).completed == 4

    def test_step_that_commits_works_in_the_callers_block(self):
        with transaction.atomic():
            has_a_block_in_a_step.enqueue()
            app.drain_blocking(raise_errors=True)
        assert names() == "12"


class Uncommitted(OnServer, InTransaction):
    pass


class Committed(OnServer, Committing):
    def test_cursor_is_stored_once_after_the_on_commit_hooks_have_run(self):
        sends_on_commit.enqueue()
        app.drain_blocking(retries=True, raise_errors=True)
        assert seen == [*((row, "") for row in (1, 2, 1, 2, 3, 4)), "4"]

    def test_cursor_save_in_a_rolled_back_savepoint_is_discarded(self):
        with_savepoints.enqueue()
        app.drain_blocking(raise_errors=True)
        assert seen == [(2, ""), ("first hook", 2), (2, "2")]

    def test_worker_stop_interrupts_a_job_only_outside_atomic_blocks(self):
        job = stopped.enqueue()
        seen.append(Worker(app))
        seen[0].run()
        assert (job.state(), names(), seen[1:]) == ("pending", "1a1b2a2b", ["1", "2"])


class Eager(InTransaction):
    def test_error_after_a_cursor_save_in_an_atomic_block_loses_no_row(self):
        with app.eager(raise_errors=True):
            fails_after_a_save.enqueue()
        assert names() == "1234"

    def test_only_the_jobs_own_blocks_keep_a_step_from_writing(self):
        with app.eager(), transaction.atomic():
            sent = [
                has_a_block_in_a_step.enqueue(),
                *map(has_a_step_in_a_block.enqueue, ["writes after it has sent a job", "sends a job"]),
            ]
            assert [job.state() for job in sent] == ["completed", "dead", "completed"]
        assert names() == "12sends a jobsent"
