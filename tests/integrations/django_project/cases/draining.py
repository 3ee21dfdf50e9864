"""Drained jobs see the test's rows, and never the real database, which has no tables."""

import os
import signal
import sys
from types import SimpleNamespace
from unittest import mock

from asgiref import sync
from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group
from django.db import connection
from shop import tasks

from cases.base import Committing, InTransaction, refreshed
from echomq import Depends, EchoMQ, Worker
from echomq.django import drain, mq
from echomq.django._step_results import TASK_RESULT
from echomq.errors import SerializationError

COUNTING = (tasks.count, tasks.acount, tasks.count_apart)


class Uncommitted(InTransaction):
    def send(self):
        Group.objects.create(name="uncommitted")
        with self.captureOnCommitCallbacks(execute=True):
            results = [each.enqueue() for each in COUNTING * 2]
        job = tasks.count_by_dependency.enqueue()
        return lambda: {job.get(), *(refreshed(each).return_value for each in results), Group.objects.count()}

    def test_task_is_sent_once_if_its_commit_callback_runs_twice(self):
        with self.captureOnCommitCallbacks(execute=True), self.captureOnCommitCallbacks(execute=True):
            result = tasks.echo.enqueue("once")
        assert [job.id for job in mq.enqueued()] == [result.id]

    def test_drain_runs_tasks_that_see_uncommitted_test_rows(self):
        counts = self.send()
        drain(raise_errors=True)
        assert counts() == {1}
        assert not connection.allow_thread_sharing or connection.vendor == "sqlite"

    def test_drain_blocking_runs_tasks_that_see_uncommitted_test_rows(self):
        counts = self.send()
        mq.drain_blocking(raise_errors=True)
        assert counts() == {1}

    async def test_async_drain_runs_tasks_that_see_uncommitted_test_rows(self):
        counts = await sync_to_async(self.send)()
        await mq.drain(raise_errors=True)
        assert await sync_to_async(counts)() == {1}

    def test_drain_also_runs_tasks_enqueued_by_other_tasks(self):
        with self.captureOnCommitCallbacks(execute=True):
            tasks.sends_more.enqueue()
        with self.captureOnCommitCallbacks() as left:
            drain(raise_errors=True)
        assert (tasks.ran, left) == (["at once", "committed"], [])

    def test_drained_batch_function_sees_uncommitted_test_rows(self):
        with EchoMQ() as own, own.testing(os.environ["SERVER"]):

            @own.batch(queue="groups", size=10)
            def create(names: list[str]) -> list[int]:
                Group.objects.bulk_create(Group(name=name) for name in names)
                return [Group.objects.count()] * len(names)

            Group.objects.create(name="uncommitted")
            sent = [create.enqueue(name) for name in "ab"]
            own.drain_blocking(raise_errors=True)
            assert ([job.get() for job in sent], Group.objects.count()) == ([2, 3], 3)

    def test_drained_generator_tasks_stream_their_items(self):
        Group.objects.create(name="first")
        with self.captureOnCommitCallbacks(execute=True):
            failing, awaited = tasks.names.enqueue(), tasks.anames.enqueue()
        drain()
        assert (refreshed(failing).status, next(iter(mq.handle(failing.id).stream()))) == ("FAILED", "first")
        assert refreshed(awaited).return_value == [*mq.handle(awaited.id).stream()] == ["first"]

    def test_generator_task_that_lacks_its_first_items_succeeds_without_a_result(self):
        with self.captureOnCommitCallbacks(execute=True):
            result = tasks.exports.enqueue()
        drain(retries=True)
        info = mq.handle(result.id).info()
        assert (info.state, "resumed from cursor 'rows'" in info.error) == ("completed", True)

    def test_drain_respects_ordered_lanes_and_hours(self):
        with self.captureOnCommitCallbacks(execute=True):
            results = [tasks.book.enqueue(17, "first"), tasks.book.enqueue(17, "second"), tasks.next_week.enqueue()]
        drain()
        assert (tasks.ran, {refreshed(each).status for each in results}) == (["first"], {"READY"})
        mq.clock.advance(days=7)
        drain(raise_errors=True)
        assert [each for each in tasks.ran if each != "next week"] == ["first", "first", "second"]
        assert {refreshed(each).status for each in results} == {"SUCCESSFUL"}

    def test_lifecycle_hooks_see_the_tests_database_rows(self):
        Group.objects.create(name="uncommitted")
        assert counts_of_hooks() == [1] * 8


class Committed(Committing):
    def test_drained_tasks_see_committed_rows(self):
        Group.objects.create(name="committed")
        for run in (drain, mq.drain_blocking):
            results = [each.enqueue() for each in COUNTING * 3]
            run(raise_errors=True)
            assert {refreshed(each).return_value for each in results} == {1}

    def test_worker_started_by_a_test_runs_process_tasks_in_the_same_process(self):
        result = tasks.parent_process.enqueue()
        Worker(mq, burst=True).run()
        assert refreshed(result).return_value == os.getppid()

    def test_lifecycle_hooks_see_the_tests_database_rows(self):
        Group.objects.create(name="committed")
        assert counts_of_hooks() == [1] * 8

    @mock.patch.dict(os.environ)
    def test_django_allow_async_unsafe_set_by_a_startup_hook_is_kept(self):
        app = EchoMQ()
        app.on_startup(lambda: os.environ.update(DJANGO_ALLOW_ASYNC_UNSAFE="1"))
        job = app.job(name="work")(lambda: os.environ.get("DJANGO_ALLOW_ASYNC_UNSAFE"))
        with app.testing(os.environ["SERVER"]):
            sent = job.enqueue()
            app.drain_blocking()
            assert sent.get(0) == "1"


def counts_of_hooks():
    """Return the rows that each kind of hook finds."""
    app, counts = EchoMQ(), []

    def count():
        signal.signal(signal.SIGUSR2, signal.getsignal(signal.SIGUSR2))  # only the main thread can
        counts.append(Group.objects.count())

    def around():
        count()
        yield
        count()

    async def acount():
        assert "DJANGO_ALLOW_ASYNC_UNSAFE" not in os.environ
        counts.append(await Group.objects.acount())

    for hook in (count, acount):
        app.on_startup(hook), app.on_shutdown(hook)
    app.lifespan(around)
    app.job(name="work")(lambda _=Depends(around, scope="worker"): None)
    with app.testing(os.environ["SERVER"]):
        app.drain_blocking()
    return counts


class Guards(InTransaction):
    def test_stored_task_path_outside_the_installed_apps_is_not_imported(self):
        stored = TASK_RESULT.write(tasks.count.enqueue())
        for path in ("this.s", "os.system"):
            stored["task"]["path"] = path
            with self.assertRaisesMessage(SerializationError, "`imports`"):
                TASK_RESULT.read(stored)
        assert "this" not in sys.modules

    def test_job_runs_if_djangos_caches_lacks_its_private_attribute(self):
        job = mq.job(name="uncached")(lambda: 7).enqueue()
        with mock.patch("django.core.cache.caches", SimpleNamespace(settings={"default": {}})):
            Worker(mq, burst=True).run()
        assert job.get(0) == 7

    def test_async_job_runs_if_asgiref_lacks_its_undocumented_attributes(self):
        async def answer():
            return 7

        public = {name: getattr(sync, name) for name in ("ThreadSensitiveContext", "sync_to_async")}
        renamed = SimpleNamespace(SyncToAsync=object, AsyncToSync=object, **public)
        job = mq.job(name="renamed")(answer).enqueue()
        with mock.patch.dict(sys.modules, {"asgiref.sync": renamed}):
            Worker(mq, burst=True).run()
        assert job.get(0) == 7
