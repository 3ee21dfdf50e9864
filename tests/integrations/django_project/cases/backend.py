"""Tasks, their results and their signals."""

import asyncio
import copy
import json
import pickle
import threading
from datetime import datetime, timedelta
from importlib import import_module
from unittest import mock

import django
import pytest
from asgiref.sync import async_to_sync
from django.conf import settings
from django.contrib.auth.models import Group
from django.core.exceptions import ImproperlyConfigured
from django.db import connection, transaction
from django.test import override_settings
from django.utils import timezone
from django.utils.safestring import mark_safe
from shop import tasks
from shop.framework import PACKAGES, exceptions, signals, task

import echomq.django
from cases.base import Committing, refreshed
from echomq import JobCancelled, JobFailed, mint
from echomq.django import drain, mq


def with_options(**options):
    changed = copy.deepcopy(settings.TASKS)
    changed["default"]["OPTIONS"] |= options
    return override_settings(TASKS=changed)


def undecorated(): ...


class Results(Committing):
    def test_the_face(self):
        assert echomq.django.__all__ == ["Backend", "drain", "mq"]
        assert not hasattr(echomq.django, "misspelt")

    def test_a_result_from_the_send_to_the_end(self):
        result = tasks.echo.enqueue("no int", more={1: (mark_safe("a"), b"b")})
        assert (result.status, result.attempts, result.started_at) == ("READY", 0, None)
        assert result.kwargs == {"more": {"1": ["a", "b"]}}
        drain(raise_errors=True)
        found = tasks.echo.get_result(result.id)
        assert (found.status, found.args, found.kwargs) == ("SUCCESSFUL", result.args, result.kwargs)
        assert (found.return_value, found.errors) == (["no int", {"1": ["a", "b"]}], [])
        assert found.enqueued_at <= found.started_at == found.last_attempted_at <= found.finished_at
        assert [bool(each) for each in found.worker_ids] == [True]

    def test_a_running_task(self):
        result = tasks.looks_at_itself.enqueue()
        drain(raise_errors=True)
        assert refreshed(result).return_value == [["RUNNING", 1]] * 2

    def test_arguments_are_checked_at_the_send(self):
        for args, text in [((), "tag"), ((1, 2, 3), "too many"), ((timezone.now(),), "Unsupported type")]:
            with pytest.raises(TypeError, match=text), transaction.atomic():
                tasks.echo.enqueue(*args)
        assert mq.enqueued() == []

    def test_a_decorator_may_change_the_parameters(self):
        result = tasks.greet.enqueue()
        drain(raise_errors=True)
        assert refreshed(result).return_value == "Ada"

    def test_priority_and_queue(self):
        low = tasks.echo.using(priority=-5).enqueue("low")
        tasks.echo.enqueue("plain")
        tasks.echo.using(priority=9).enqueue("high")
        drain()
        assert tasks.ran == ["high", "plain", "low"]
        assert tasks.echo.get_result(low.id).task.priority == -5
        moved = tasks.of_the_backport.using(priority=0, queue_name="idle").enqueue()
        found = tasks.of_the_backport.get_result(moved.id).task
        assert (found.priority, found.queue_name) == (0, "idle")

    def test_run_after(self):
        when = timezone.now() + timedelta(hours=1)
        result = tasks.echo.using(run_after=when).enqueue(1)
        mq.assert_enqueued(tasks.echo, 1, at=when)
        mq.assert_not_enqueued(tasks.echo, 2)
        drain()
        assert refreshed(result).status == "READY"
        mq.clock.advance(hours=1, seconds=1)
        drain()
        assert refreshed(result).status == "SUCCESSFUL"

    @override_settings(USE_TZ=False)
    def test_without_time_zones_times_are_local(self):
        when = timezone.now() + timedelta(hours=1)
        result = tasks.echo.using(run_after=when).enqueue(1)
        mq.assert_enqueued(tasks.echo, at=datetime.fromisoformat(f"{when}+09:00"))
        assert abs(refreshed(result).enqueued_at - timezone.now()) < timedelta(minutes=5)

    def test_one_attempt_unless_more_are_asked_for(self):
        result, unstorable = tasks.fails.enqueue(), tasks.returns_no_json.enqueue()
        drain(retries=True)
        (error,) = refreshed(result).errors
        assert (result.status, result.attempts, error.exception_class) == ("FAILED", 1, json.JSONDecodeError)
        assert "in fails" in error.traceback
        assert result.finished_at is not None
        assert [each.exception_class for each in refreshed(unstorable).errors] == [TypeError]

    def test_between_attempts_it_is_ready(self):
        results = [tasks.retried.enqueue(2), tasks.aretried.enqueue(2)]
        drain()
        assert [(refreshed(each).status, each.attempts, len(each.errors)) for each in results] == [("READY", 1, 1)] * 2
        mq.clock.advance(hours=2)
        drain()
        for each in results:
            assert refreshed(each).return_value == [2, 1, each.id]
            assert (each.attempts, [error.exception_class for error in each.errors]) == (2, [KeyError])

    def test_a_task_that_waits_is_ready_and_has_no_error(self):
        result = tasks.waits.enqueue()
        assert drain(raise_errors=True).waited == 1
        assert (refreshed(result).status, result.errors) == ("READY", [])
        mq.clock.advance(hours=1)
        drain(raise_errors=True)
        assert (refreshed(result).status, result.attempts) == ("SUCCESSFUL", 1)

    def test_attempts_count_beyond_those_that_are_kept(self):
        result = tasks.retried.enqueue(23)
        drain(retries=True)
        assert refreshed(result).return_value[0] == result.attempts == 23

    def test_a_death_without_an_exception_is_a_failure(self):
        cancelled = tasks.echo.enqueue(1)
        mq.cancel(cancelled.id)
        assert (refreshed(cancelled).status, cancelled.attempts) == ("FAILED", 0)
        assert [each.exception_class for each in cancelled.errors] == [JobCancelled]
        expired = mq.jobs[tasks.echo.module_path].options(expires=0.001).enqueue(1)
        threading.Event().wait(0.01)
        drain()
        assert [each.exception_class for each in tasks.echo.get_result(expired.id).errors] == [JobFailed]

    def test_a_cancellation_between_attempts_is_a_further_error(self):
        result = tasks.retried.enqueue(2)
        drain()
        assert "in _on_attempt" in refreshed(result).errors[0].traceback
        mq.cancel(result.id)
        assert [each.exception_class for each in refreshed(result).errors] == [KeyError, JobCancelled]
        assert (result.status, result.attempts) == ("FAILED", 1)

    def test_what_is_no_result(self):
        for unknown in (mint(), "123", "", None, tasks.query.enqueue().id):
            with pytest.raises(exceptions.TaskResultDoesNotExist):
                tasks.echo.get_result(unknown)

    def test_awaited(self):
        async def send_and_read():
            result = await tasks.echo.aenqueue(1)
            with pytest.raises(exceptions.TaskResultMismatch):
                await tasks.fails.aget_result(result.id)
            return await tasks.echo.aget_result(result.id)

        assert asyncio.run(send_and_read()).args == [1]

    def test_eager(self):
        with mq.eager():
            assert refreshed(tasks.echo.enqueue(1)).return_value == [1, None]
            failed = refreshed(tasks.fails.enqueue())
            assert (failed.status, failed.attempts, len(failed.errors)) == ("FAILED", 1, 1)


class Definitions(Committing):
    def test_task_takes_the_options_of_a_job(self):
        tasks.greet_tenant.enqueue("initech")
        mq.assert_enqueued(tasks.greet_tenant, lane="initech")
        result = tasks.dies.enqueue()
        mq.assert_enqueued("shop.tasks.dies", lane="acme")
        former = mq.remote("shop.tasks.former").enqueue()
        assert tasks.dies.get_result(former.id).status == "READY"
        drain()
        assert (refreshed(result).status, tasks.ran) == ("FAILED", ["shop.tasks.dies"] * 2)
        assert len({tasks.retried, tasks.retried.using()}) == 1

    def test_a_wrong_option_is_refused_where_it_is_written(self):
        with pytest.raises(exceptions.TaskException, match=r"cases\.backend\.undecorated: max_attempts"):
            task(max_attempts=0)(undecorated)
        assert "cases.backend.undecorated" not in mq.jobs

    def test_every_process_knows_every_task_and_queue(self):
        assert {"shop.elsewhere.imported", "shop.tasks.for_another_backend"} <= mq.jobs.keys()
        assert mq.queue_name("idle") in mq.queues
        result = tasks.for_another_backend.using(backend="default").enqueue()
        drain(raise_errors=True)
        assert refreshed(result).return_value == "adopted"

    def test_errors_are_those_of_django_and_of_the_backport(self):
        result = tasks.of_the_backport.enqueue()
        for package in PACKAGES:
            errors = import_module(f"{package}.exceptions")
            with pytest.raises(errors.TaskResultDoesNotExist):
                tasks.of_the_backport.get_result(mint())
            with pytest.raises(errors.TaskResultMismatch):
                tasks.echo.get_result(result.id)
            with pytest.raises(getattr(errors, "InvalidTask", None) or errors.InvalidTaskError, match="'other'"):
                tasks.echo.using(queue_name="other")

    def test_a_result_can_be_pickled_where_django_allows_it(self):
        result = tasks.dies.enqueue()
        if django.VERSION >= (6, 1):
            assert refreshed(pickle.loads(pickle.dumps(result))).task == tasks.dies

    def test_another_server_in_overridden_settings_is_refused(self):
        with with_options(url="valkey://localhost:1"), pytest.raises(ImproperlyConfigured, match=r"mq\.testing"):
            tasks.echo.enqueue(1)


class Signals(Committing):
    def test_django_and_the_backport_each_hear_all(self):
        heard = [self.heard(package) for package in PACKAGES]
        tasks.of_the_backport.enqueue()
        drain()
        assert heard == [["enqueued READY", "started RUNNING", "finished SUCCESSFUL"]] * len(PACKAGES)

    def test_finished_comes_once_at_the_end(self):
        heard = self.heard()
        for send, starts, end in [
            (lambda: tasks.retried.enqueue(2), 2, ["finished SUCCESSFUL"]),
            (lambda: tasks.aretried.enqueue(9), 3, ["finished FAILED"]),
            (tasks.fails.enqueue, 1, ["finished FAILED"]),
            (tasks.snoozes.enqueue, 1, []),
            (tasks.waits.enqueue, 1, []),
            (tasks.swallows_its_wait.enqueue, 1, []),
            (tasks.repeats_a_name.enqueue, 1, ["finished FAILED"]),
        ]:
            heard.clear()
            send()
            drain(retries=True)
            assert heard == ["enqueued READY", *["started RUNNING"] * starts, *end]

    def test_a_task_that_times_out_has_failed(self):
        for slow in (tasks.atimes_out, tasks.times_out):
            ends, ended = [], threading.Event()

            def receive(task_result, ends=ends, ended=ended, **_):
                ends.append((task_result.status, task_result.errors[-1].exception_class))
                ended.set()

            signals.task_finished.connect(receive)
            result = slow.enqueue()
            mq.drain_blocking()
            assert ended.wait(30)
            signals.task_finished.disconnect(receive)
            assert ends == [(refreshed(result).status, result.errors[-1].exception_class)] == [("FAILED", TimeoutError)]

    def test_djangos_log_has_the_traceback(self):
        for send in (tasks.fails.enqueue, lambda: tasks.aretried.enqueue(9)):
            with self.assertLogs(PACKAGES[0], "ERROR") as logged:
                send()
                drain(retries=True)
            assert ["shop/tasks.py" in line for line in logged.output] == [True]

    def test_a_receiver_may_use_the_orm_and_cannot_fail_the_task(self):
        def receive(**_):
            Group.objects.create(name=str(Group.objects.count()))
            raise KeyError

        signals.task_finished.connect(receive)
        self.addCleanup(signals.task_finished.disconnect, receive)
        tasks.count.enqueue(), tasks.acount.enqueue()
        assert drain().completed == Group.objects.count() == 2


class Commit(Committing):
    def test_a_task_is_sent_at_the_commit_under_the_id_it_was_given(self):
        heard = self.heard()
        with transaction.atomic():
            changing = [1]
            result = tasks.echo.enqueue(changing)
            changing.append(2)
            assert (mq.enqueued(), heard, result.enqueued_at) == ([], [], None)
            with pytest.raises(exceptions.TaskResultDoesNotExist):
                result.refresh()
        assert [(each.id, each.args) for each in mq.enqueued()] == [(result.id, ([1],))]
        assert heard == ["enqueued READY"]
        assert result.enqueued_at is not None

    def test_nothing_is_sent_of_what_is_rolled_back(self):
        with transaction.atomic():
            tasks.echo.enqueue("kept")
            with transaction.atomic():
                tasks.echo.enqueue("undone")
                async_to_sync(tasks.echo.aenqueue)("undone")
                transaction.set_rollback(True)
        assert [each.args for each in mq.enqueued()] == [("kept",)]

    def test_a_job_is_sent_at_once_and_so_is_a_task_if_the_option_is_off(self):
        with with_options(enqueue_on_commit=False), transaction.atomic():
            tasks.echo.enqueue(1)
            assert len(mq.enqueued()) == 1
        with transaction.atomic():
            tasks.query.enqueue()
            assert len(mq.enqueued()) == 2

    def test_without_autocommit_a_task_is_refused_since_django_would_never_send_it(self):
        with transaction.atomic(), mock.patch.dict(connection.settings_dict, AUTOCOMMIT=False):
            with pytest.raises(ImproperlyConfigured, match="AUTOCOMMIT"):
                tasks.echo.enqueue(1)
            with with_options(enqueue_on_commit=False):
                tasks.echo.enqueue(1)
        assert len(mq.enqueued()) == 1
