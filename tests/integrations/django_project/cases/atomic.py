"""Inside a job's own atomic block, a cursor's save counts only with the commit, and a stop waits."""

import logging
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


@app.job(backoff=0)
def fails_after_a_step(rolls_back):
    with transaction.atomic():
        current_job().step("create", lambda: Group.objects.create(name="1").pk)
        assert not rolls_back or current_job().attempt == 2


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
                job.step(f"{row}{name}", lambda name: Group.objects.create(name=name).pk, f"{row}{name}")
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

    def test_step_in_a_rolled_back_transaction_logs_a_warning(self):
        with self.assertLogs("echomq", logging.WARNING) as logs:
            fails_after_a_step.enqueue(True)
            fails_after_a_step.enqueue(False)
            app.drain_blocking(retries=True, concurrency=1)
        assert sum("the transaction around step 'create' was rolled back" in each for each in logs.output) == 1


class Uncommitted(OnServer, InTransaction):
    pass


class Committed(OnServer, Committing):
    def test_cursor_is_stored_once_after_the_on_commit_hooks_have_run(self):
        sends_on_commit.enqueue()
        with self.assertLogs("echomq", logging.WARNING) as logs:
            app.drain_blocking(retries=True, raise_errors=True)
        assert seen == [*((row, "") for row in (1, 2, 1, 2, 3, 4)), "4"]
        assert "rolled back" not in "".join(logs.output)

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
