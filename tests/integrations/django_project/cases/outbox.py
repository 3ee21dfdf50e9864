"""With the option "outbox"."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import replace
from datetime import timedelta
from unittest import mock

import pytest
from django.contrib.auth.models import Group
from django.core.management import call_command
from django.db import connection, transaction
from django.db.backends.signals import connection_created
from django.db.models.signals import post_delete, post_save
from django.utils import timezone
from shop import tasks

from cases.base import Committing, InTransaction, refreshed
from echomq import InvalidInputError, Worker, chain, mint, previous
from echomq.django import _outbox, at_once, drain, mq, outbox
from echomq.django.models import OnceKey, OutboxRow
from echomq.helpers.once import Once
from echomq.identity.minter import Minter
from echomq.telemetry import hub
from support.postgres import NOTE_SYNCS
from support.servers import wait_until


@mq.job
def note(text: str) -> str:
    tasks.ran.append(text)
    return text


@mq.job(lane="17", lane_ordered=True)
def book(number: int) -> None:
    tasks.ran.append(number)


@contextmanager
def on_its_real_server():
    """The outbox's checks leave tests alone, so make the test's server count as the app's own."""
    backend = mq.backend
    mq.swap_backend(replace(backend, test=None))
    try:
        yield
    finally:
        mq.swap_backend(backend)


@contextmanager
def rolled_back():
    with transaction.atomic():
        yield
        transaction.set_rollback(True)


@contextmanager
def dying_after_the_commit():
    with transaction.atomic():
        yield
        connection.run_on_commit.clear()


def sql(statement):
    with connection.cursor() as cursor:
        cursor.execute(statement)
        return cursor.fetchall() if cursor.description else []


class WithCommits(Committing):
    def test_a_flow_keeps_its_options_and_is_sent_with_the_commit(self):
        whole = chain(note.options(lane="acme").s("first"), note.options(dedup="k").s(previous()))
        with rolled_back():
            outbox.add(connection, whole)
        with transaction.atomic():
            job, absorbed = outbox.add(connection, whole), outbox.add(connection, whole)
        assert [each.lane for each in mq.enqueued(note)] == [None, "acme"]
        drain()
        assert (job.get(10), absorbed.state(), tasks.ran) == ("first", "absent", ["first", "first"])

    def test_result_gets_the_new_id_of_a_task_whose_id_was_taken(self):
        with transaction.atomic():
            result = tasks.echo.enqueue("mine")
            with at_once():
                note.options(id=result.id).enqueue("other")
        drain()
        assert refreshed(result).return_value == ["mine", None]

    def test_handles_are_right_if_a_worker_sends_their_rows_first(self):
        def load_after_a_sweep(rows):
            sweep.stop()
            outbox.flush()
            return _outbox._relay._load(rows)

        sweep = mock.patch.object(_outbox._relay, "_load", load_after_a_sweep)
        sweep.start()
        with transaction.atomic():
            jobs = mq.enqueue_many(note.options(own_id=str(number % 101)).s("a") for number in range(102))
        assert ([job.duplicate for job in jobs], jobs[-1].id) == ([False] * 101 + [True], jobs[0].id)

    def test_jobs_are_sent_only_after_their_transaction_commits(self):
        heard = self.heard()
        with rolled_back():
            tasks.echo.enqueue("rolled back")
            with transaction.atomic():
                outbox.add(connection, note.s("released, then rolled back"))
        with transaction.atomic():
            result = tasks.echo.enqueue("task")
            with rolled_back():
                outbox.add(connection, note.s("savepoint rolled back"))
            with transaction.atomic():
                job = outbox.add(connection, note.s("job"))
            assert (mq.enqueued(), heard, OutboxRow.objects.count()) == ([], [], 2)
        assert (len(mq.enqueued()), heard, OutboxRow.objects.count()) == (2, ["enqueued READY"], 0)
        tasks.echo.enqueue("in no transaction")
        drain()
        assert tasks.ran == ["task", "job", "in no transaction"]
        assert (refreshed(result).status, job.get(0)) == ("SUCCESSFUL", "job")

    def test_task_keeps_its_queue_priority_and_due_time(self):
        later = timezone.now().replace(microsecond=0) + timedelta(hours=1)
        with transaction.atomic():
            result = tasks.echo.using(queue_name="mail", priority=7, run_after=later).enqueue(1)
        info = mq.handle(result.id).info()
        assert (info.queue, info.priority, info.due) == (mq.queue_name("mail"), 7, later)

    def test_the_jobs_of_a_transaction_are_sent_together(self):
        with self.assertNumQueries(2 + 20 + 2), transaction.atomic():  # begin and commit; read and delete
            for number in range(20):
                tasks.echo.enqueue(number)
        assert len(mq.enqueued()) == 20

    def test_task_enqueued_in_an_on_commit_hook_does_not_drop_earlier_tasks(self):
        with transaction.atomic():
            transaction.on_commit(lambda: tasks.echo.enqueue("inner"))
            tasks.echo.enqueue("outer")
        assert len(mq.enqueued()) == 2

    def test_unsent_rows_are_sent_by_flush_or_a_worker_but_not_by_drain(self):
        with dying_after_the_commit():
            tasks.echo.enqueue("flushed")
        assert (drain().completed, outbox.flush(), outbox.flush()) == (0, 1, 0)
        with dying_after_the_commit():
            tasks.echo.enqueue("swept")
        Worker(mq, burst=True, concurrency=1).run()
        assert tasks.ran == ["flushed", "swept"]

    def test_a_commit_takes_an_old_row_along(self):
        old = Minter(1, lambda: 1_790_000_400_000).mint()
        with on_its_real_server(), mock.patch.object(_outbox._relay, "_take_along_at", 0):
            with dying_after_the_commit():
                outbox.add(connection, note.options(id=old).s("left"))
            tasks.echo.enqueue("later")
        drain()
        assert tasks.ran == ["left", "later"]

    def test_rows_of_another_server_are_sent_if_a_worker_could_import_their_job(self):
        with on_its_real_server():
            with dying_after_the_commit():
                for _ in range(2):
                    tasks.echo.enqueue(1)
            for row, name in zip(
                OutboxRow.objects.all(), ("shop.reports.monthly", "billing.tasks.charge"), strict=True
            ):
                call = json.loads(row.call)
                call["envelope"] |= {"job": name, "server": "00000000"}
                OutboxRow.objects.filter(id=row.id).update(call=json.dumps(call))
            assert "shop.reports.monthly" not in mq.names
            with self.assertLogs("echomq.outbox") as logs:
                assert outbox.flush() == 1
        assert "rows of job 'billing.tasks.charge' stay" in logs.output[0]

    def test_replace_is_refused_by_add_and_otherwise_waits_in_memory(self):
        moved = note.options(own_id="booking", replace=True).after(hours=1)
        old = moved.enqueue("old")
        with rolled_back():
            moved.enqueue("rolled back")
            with pytest.raises(InvalidInputError, match="replace=True in the outbox"):
                outbox.add(connection, moved.s("refused"))
        with transaction.atomic():
            moved.enqueue("first")
            new = moved.enqueue("second")
            assert (old.state(), new.duplicate, OutboxRow.objects.count()) == ("scheduled", False, 0)
            new_id = new.id
        assert ([job.id for job in mq.enqueued()], old.state()) == ([new_id], "dead")

    def test_only_a_delete_in_its_own_transaction_skips_the_sync(self):
        if connection.vendor != "postgresql":
            return
        sql(NOTE_SYNCS)
        self.addCleanup(sql, "drop table syncs; drop function note_sync cascade")
        for _ in range(2):
            tasks.echo.enqueue(1)
        with transaction.atomic():
            tasks.echo.enqueue(1)
            outbox.flush()
        settings = [setting for (setting,) in sql("select setting from syncs order by number")]
        assert settings == ["INSERT on", "DELETE off"] * 2 + ["INSERT on", "DELETE on"]

    def test_an_ordered_backlog_is_sent_oldest_first(self):
        ids, added = Minter(1, iter(range(1_790_000_400_000, 1_800_000_000_000, 5_000)).__next__), []
        with dying_after_the_commit():
            jobs = [outbox.add(connection, book.options(id=ids.mint()).s(number)) for number in range(160)]
        self.addCleanup(hub.observe(added.append))
        outbox.flush()
        assert [each.job for each in added] == [job.id for job in jobs]

    def test_an_id_that_is_added_twice_makes_one_job(self):
        call = note.options(id=mint()).s("twice")
        with transaction.atomic():
            assert outbox.add(connection, call) == outbox.add(connection, call)
        assert len(mq.enqueued()) == 1

    def test_outbox_once_returns_false_for_a_committed_key_until_it_is_forgotten(self):
        key = "paid:'ü' %s"
        with rolled_back():
            assert outbox.once(connection, key)
        with transaction.atomic():
            assert [outbox.once(connection, each) for each in (key, key, key.upper())] == [True, False, True]
            Group.objects.create(name="the transaction goes on")
        assert abs(OnceKey.objects.get(key=key).added_at - timezone.now()) < timedelta(minutes=5)
        with transaction.atomic():
            assert (outbox.forget(timedelta(minutes=5)), outbox.once(connection, key)) == (0, False)
            assert (outbox.forget(0), outbox.once(connection, key)) == (2, True)

    def test_without_autocommit_outbox_warns_and_workers_send_committed_rows(self):
        def once():
            with transaction.atomic():
                outbox.once(connection, "key")

        transaction.set_autocommit(False)
        try:
            for work in (once, outbox.flush, lambda: outbox.add(connection, note.s("rolled back"))):
                _outbox._relay._warnings = Once()
                with self.assertLogs("echomq.outbox") as logs:
                    work()
                assert ["set_autocommit(False)" in line for line in logs.output] == [True]
                transaction.rollback()
            outbox.add(connection, note.s("committed"))
            transaction.commit()
        finally:
            transaction.set_autocommit(True)
        Worker(mq, burst=True).run()
        assert tasks.ran == ["committed"]

    def test_search_path_that_shadows_the_outbox_table_is_refused(self):
        if connection.vendor != "postgresql":
            return
        with rolled_back():
            sql("create schema acme; set local search_path = acme, public")
            tasks.echo.enqueue("in public")
            sql("create table acme.echomq_outbox (like public.echomq_outbox)")
            with on_its_real_server(), pytest.raises(InvalidInputError, match="search_path"):
                tasks.echo.enqueue("in acme")
            assert (sql("select 1 from acme.echomq_outbox"), len(sql("select 1 from public.echomq_outbox"))) == ([], 1)

    def test_search_path_that_every_new_connection_gets_is_accepted(self):
        def set_search_path(connection, **_):
            connection.cursor().execute("set search_path = app, public")

        if connection.vendor != "postgresql":
            return
        sql("create schema app; create table app.echomq_outbox (like public.echomq_outbox)")
        self.addCleanup(sql, "drop schema app cascade")
        connection_created.connect(set_search_path)
        self.addCleanup(connection_created.disconnect, set_search_path)
        with rolled_back(), on_its_real_server(), self.assertNoLogs("echomq.outbox"):
            sql("set local search_path = app, public")
            tasks.echo.enqueue("in app")
            assert len(sql("select 1 from app.echomq_outbox")) == 1

    def test_flush_tolerates_a_concurrent_delete_under_serializable_isolation(self):
        def flush():
            with closing(connection):
                sql("set default_transaction_isolation = serializable")
                return outbox.flush()

        if connection.vendor != "postgresql":
            return
        with dying_after_the_commit():
            tasks.echo.enqueue(1)
        with ThreadPoolExecutor() as threads, transaction.atomic():
            sql("delete from echomq_outbox")
            flushed = threads.submit(flush)
            wait_until(lambda: sql("select 1 from pg_locks where not granted"))
        assert flushed.result() == 1

    def test_outbox_methods_reject_a_missing_transaction_or_a_wrong_connection(self):
        with pytest.raises(InvalidInputError, match=r"transaction.atomic\(\)"):
            outbox.once(connection, "key")
        with pytest.raises(InvalidInputError, match="connection as its first argument, not str"):
            outbox.add("default", note.s("a"))
        with pytest.raises(InvalidInputError, match="workers read, not 'other'"):
            outbox.add(connection.copy("other"), note.s("a"))


class WithoutCommits(InTransaction):
    def test_only_tasks_in_captured_on_commit_callbacks_are_sent(self):
        tasks.echo.enqueue("before")
        with self.captureOnCommitCallbacks(execute=True):
            tasks.echo.enqueue("captured")
        drain()
        assert tasks.ran == ["captured"]

    def test_outbox_writes_send_no_model_signals(self):
        def receive(**_):
            raise AssertionError

        for signal in (post_save, post_delete):
            signal.connect(receive)
            self.addCleanup(signal.disconnect, receive)
        with self.captureOnCommitCallbacks(execute=True):
            tasks.echo.enqueue(1)
            outbox.once(connection, "key")
        assert not OutboxRow.objects.exists()

    def test_the_migrations_agree_with_the_models(self):
        call_command("makemigrations", "echomq", "--check", "--dry-run", verbosity=0)
