"""Tasks, their results and their signals."""

import asyncio
import copy
import json
import os
import pickle
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import datetime, timedelta
from importlib import import_module
from unittest import mock

import pytest
from asgiref.sync import ThreadSensitiveContext, async_to_sync
from django.conf import settings
from django.contrib.auth.models import Group
from django.core.exceptions import ImproperlyConfigured
from django.db import connection, transaction
from django.test import override_settings
from django.utils import timezone, translation
from django.utils.safestring import mark_safe
from shop import tasks
from shop.framework import PACKAGES, exceptions, signals, task

import echomq.django
from cases.base import Committing, refreshed
from echomq import EchoMQ, JobCancelled, JobFailed, mint
from echomq.django import at_once, drain, mq
from echomq.errors import ResultError


def with_options(**options):
    changed = copy.deepcopy(settings.TASKS)
    changed["default"]["OPTIONS"] |= options
    return override_settings(TASKS=changed)


def undecorated(): ...


def sent_by_another_program(name):
    sender = EchoMQ()
    sender.use_server(os.environ["SERVER"])
    with closing(sender):
        return mq.handle(sender.remote(name, queue=mq.queue_name("default")).enqueue().id)


class Results(Committing):
    def test_echomq_django_exports_only_its_four_names(self):
        assert echomq.django.__all__ == ["Backend", "at_once", "drain", "mq"]
        assert not hasattr(echomq.django, "misspelt")

    def test_task_result_goes_from_ready_to_successful_with_value_and_times(self):
        result = tasks.echo.enqueue("no int", more={1: (mark_safe("a"), b"b")})
        assert (result.status, result.attempts, result.started_at) == ("READY", 0, None)
        assert result.kwargs == {"more": {"1": ["a", "b"]}}
        drain(raise_errors=True)
        found = tasks.echo.get_result(result.id)
        assert (found.status, found.args, found.kwargs) == ("SUCCESSFUL", result.args, result.kwargs)
        assert (found.return_value, found.errors) == (["no int", {"1": ["a", "b"]}], [])
        assert found.enqueued_at <= found.started_at == found.last_attempted_at <= found.finished_at
        assert [bool(each) for each in found.worker_ids] == [True]

    def test_running_task_sees_its_own_status_as_running(self):
        result = tasks.looks_at_itself.enqueue()
        drain(raise_errors=True)
        assert refreshed(result).return_value == [["RUNNING", 1]] * 2

    def test_invalid_arguments_raise_type_error_at_enqueue(self):
        for args, text in [((), "tag"), ((1, 2, 3), "too many"), ((timezone.now(),), "Unsupported type")]:
            with pytest.raises(TypeError, match=text), transaction.atomic():
                tasks.echo.enqueue(*args)
        assert mq.enqueued() == []

    def test_decorated_task_may_have_different_parameters(self):
        result = tasks.greet.enqueue()
        assert drain(queues=["mail"]).runs == ()
        drain(raise_errors=True)
        assert refreshed(result).return_value == "Ada"

    def test_a_decorated_task_may_have_a_lane_or_be_a_coroutine(self):
        tasks.sync_page.enqueue(1, "acme"), tasks.greet_guest.enqueue("initech")
        assert [each.lane for each in mq.enqueued()] == ["acme", "initech"]
        result = tasks.acount_decorated.enqueue()
        drain(raise_errors=True)
        assert refreshed(result).return_value == 0

    def test_a_lazy_translation_is_sent_as_text(self):
        monday = translation.gettext_lazy("Monday")
        with translation.override("de"):
            result = tasks.echo.enqueue(monday, more={monday: [monday]})
        assert (result.args, result.kwargs) == (["Montag"], {"more": {"Montag": ["Montag"]}})

    def test_task_on_a_result_keeps_the_options_it_was_sent_with(self):
        past = timezone.now() - timedelta(seconds=1, microseconds=1)
        for declared in (tasks.describes_itself, tasks.describes_itself_elsewhere):
            for choices in (
                {},
                {"priority": 0, "queue_name": "mail"},
                {"run_after": past},
                {"run_after": -timedelta(1)},
            ):
                sent = declared.using(backend="default", **choices)
                result = sent.enqueue()
                assert result == sent.get_result(result.id)
                drain(raise_errors=True)
                assert tasks.ran.pop() == sent.get_result(result.id).task == sent

    def test_run_after_accepts_a_timedelta_but_not_a_number(self):
        tasks.echo.using(run_after=timedelta(hours=1)).enqueue(1)
        mq.assert_enqueued(tasks.echo, at=timezone.now() + timedelta(hours=1), within=300)
        with pytest.raises(exceptions.TaskException, match="datetime or a timedelta, not 60"):
            tasks.echo.using(run_after=60)

    def test_signals_carry_a_timedelta_run_after_as_a_datetime(self):
        heard = []

        def receive(task_result, **_):
            heard.append(task_result.task.run_after)

        for signal in (signals.task_enqueued, signals.task_started, signals.task_finished):
            signal.connect(receive)
            self.addCleanup(signal.disconnect, receive)
        result = tasks.echo.using(run_after=timedelta(hours=1)).enqueue(1)
        mq.clock.advance(hours=2)
        drain(raise_errors=True)
        assert heard == [result.enqueued_at + timedelta(hours=1)] * 3
        assert result.task.run_after == timedelta(hours=1)

    def test_returned_instruction_counts_as_raised(self):
        for returning in (tasks.returns_snooze, tasks.areturns_snooze):
            result = returning.enqueue()
            drain()
            assert (refreshed(result).status, mq.handle(result.id).state()) == ("READY", "scheduled")

    def test_returned_generator_or_coroutine_is_run(self):
        sent = [tasks.returns_work.enqueue(kind) for kind in ("generator", "async generator", "coroutine")]
        sent += [tasks.areturns_work.enqueue(kind) for kind in ("async generator", "coroutine")]
        drain(raise_errors=True)
        assert [refreshed(result).return_value for result in sent] == [[0]] * 5

    def test_task_as_a_callback_runs_in_its_jobs_queue_unless_it_names_another(self):
        for callback in (tasks.notes_its_queue, tasks.notes_its_mail_queue):
            mq.jobs[tasks.count.module_path].options(queue="idle", on_success=callback.module_path).enqueue()
        drain(raise_errors=True)
        assert sorted(tasks.ran) == [mq.full_queue_name("idle"), mq.full_queue_name("mail")]

    def test_error_for_a_model_as_an_argument_says_to_send_its_id(self):
        with pytest.raises(TypeError, match=r"send plain data instead, such as the object's id"):
            tasks.echo.enqueue(Group(name="staff"))

    def test_error_for_an_option_among_the_arguments_names_using(self):
        with pytest.raises(TypeError, match=r"'countdown'; write \.using\(run_after=\.\.\.\)\.enqueue"):
            tasks.echo.enqueue(1, countdown=60)

    def test_error_tracebacks_use_pythons_standard_format(self):
        quoting = 'it said:\nTraceback (most recent call last):\n  File "a.py", line 1\nKeyError: 1'
        for send, end in [
            (tasks.fails.enqueue, "\njson.decoder.JSONDecodeError: Expecting property name enclosed in double quotes"),
            (lambda: tasks.raises.enqueue(""), "\nOSError\n"),
            (lambda: tasks.raises.enqueue("caused"), "\nOSError: caused\n"),
            (lambda: tasks.raises.enqueue(quoting), f"\nOSError: {quoting}\n"),
            (lambda: tasks.raises.enqueue("group"), "| OSError\n    +------------------------------------\n"),
        ]:
            result = send()
            drain()
            text = refreshed(result).errors[0].traceback
            assert text.partition("\n")[0].endswith("Traceback (most recent call last):"), text
            assert text.count(end) == 1, text
            assert "shop/tasks.py" not in text.partition(end)[2]
        result = tasks.raises.enqueue("discards")
        drain()
        assert refreshed(result).errors[0].traceback.endswith("Discard: discarded: no such order\n")

    def test_a_return_value_that_json_cannot_hold_fails_the_task(self):
        results = [tasks.returns_no_valid_json.enqueue(kind) for kind in ("nan", "surrogate")]
        drain()
        assert [refreshed(each).status for each in results] == ["FAILED"] * 2
        assert "ValueError: Out of range float values" in results[0].errors[0].traceback

    def test_unserializable_return_value_fails_the_task_without_retries(self):
        for kind in ("nan", "surrogate", "object"):
            result = tasks.returns_no_valid_json_with_retries.enqueue(kind)
            drain()
            assert (refreshed(result).status, result.attempts) == ("FAILED", 1)
            assert "return value cannot be stored" in result.errors[0].traceback

    def test_return_value_that_is_too_large_to_store_raises_result_error(self):
        result = tasks.returns_too_much.enqueue()
        drain(raise_errors=True)
        found = tasks.returns_too_much.get_result(result.id)
        assert (refreshed(result).status, result.errors, result) == ("SUCCESSFUL", [], found)
        with mq.eager():
            eager = tasks.returns_too_much.enqueue()
        for each in (result, found, eager, pickle.loads(pickle.dumps(found))):
            with pytest.raises(ResultError, match=f"job {each.id}: .* could not be kept, .*max_payload"):
                _ = each.return_value

    def test_result_without_its_return_value_can_be_the_value_of_a_step(self):
        result = tasks.returns_too_much.enqueue()
        drain(raise_errors=True)
        tasks.reads_as_a_step.enqueue(result.id)
        drain(raise_errors=True)
        mq.clock.advance(hours=1)
        drain(raise_errors=True)
        assert tasks.ran == [refreshed(result)] * 2
        with pytest.raises(ResultError, match="max_payload"):
            _ = tasks.ran[1].return_value

    def test_result_in_a_signal_never_has_none_for_a_value_that_is_too_large(self):
        heard = []

        def receive(task_result, **_):
            heard.append(task_result)

        signals.task_finished.connect(receive)
        self.addCleanup(signals.task_finished.disconnect, receive)
        tasks.returns_too_much.enqueue()
        drain(raise_errors=True)
        assert len(heard[0].return_value) == 2_000_000
        with pytest.raises(ResultError, match="max_payload"):
            _ = refreshed(heard[0]).return_value

    def test_enqueue_as_a_step_sends_the_task_only_once(self):
        for sender, steps in ((tasks.sends_as_steps, 2), (tasks.asends_as_a_step, 1)):
            tasks.ran.clear()
            sender.enqueue()
            drain(raise_errors=True)
            mq.clock.advance(hours=1)
            drain(raise_errors=True)
            assert len(tasks.ran) == 2 * steps + 1, "the task was sent once"
            assert tasks.ran[:steps] == tasks.ran[-steps:]
            assert tasks.ran[0].task == tasks.echo.get_result(tasks.ran[0].id).task
            assert refreshed(tasks.ran[-steps]).return_value == [tasks.ran[steps], tasks.ran[0].kwargs.get("more")]

    def test_using_method_sets_the_priority_and_queue_of_a_task(self):
        low = tasks.echo.using(priority=-5).enqueue("low")
        tasks.echo.enqueue("plain")
        tasks.echo.using(priority=9).enqueue("high")
        drain()
        assert tasks.ran == ["high", "plain", "low"]
        assert tasks.echo.get_result(low.id).task.priority == -5
        moved = tasks.of_the_backport.using(priority=0, queue_name="idle").enqueue()
        found = tasks.of_the_backport.get_result(moved.id).task
        assert (found.priority, found.queue_name) == (0, "idle")

    def test_run_after_delays_the_task_until_that_time(self):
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
    def test_times_are_local_when_use_tz_is_false(self):
        when = timezone.now() + timedelta(hours=1)
        result = tasks.echo.using(run_after=when).enqueue(1)
        mq.assert_enqueued(tasks.echo, at=datetime.fromisoformat(f"{when}+09:00"))
        assert abs(refreshed(result).enqueued_at - timezone.now()) < timedelta(minutes=5)

    def test_failed_task_is_not_retried_by_default(self):
        result, unstorable = tasks.fails.enqueue(), tasks.returns_no_json.enqueue()
        drain(retries=True)
        (error,) = refreshed(result).errors
        assert (result.status, result.attempts, error.exception_class) == ("FAILED", 1, json.JSONDecodeError)
        assert "in fails" in error.traceback
        assert result.finished_at is not None
        assert [each.exception_class for each in refreshed(unstorable).errors] == [TypeError]

    def test_task_status_is_ready_between_attempts(self):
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

    def test_attempt_count_includes_attempts_dropped_from_the_history(self):
        result = tasks.retried.enqueue(23)
        drain(retries=True)
        assert refreshed(result).return_value[0] == result.attempts == 23

    def test_cancelled_or_expired_task_is_reported_as_failed(self):
        cancelled = tasks.echo.enqueue(1)
        mq.cancel(cancelled.id)
        assert (refreshed(cancelled).status, cancelled.attempts) == ("FAILED", 0)
        assert [each.exception_class for each in cancelled.errors] == [JobCancelled]
        expired = mq.jobs[tasks.echo.module_path].options(expires=0.001).enqueue(1)
        threading.Event().wait(0.01)
        drain()
        assert [each.exception_class for each in tasks.echo.get_result(expired.id).errors] == [JobFailed]

    def test_cancel_between_attempts_appends_a_job_cancelled_error(self):
        result = tasks.retried.enqueue(2)
        drain()
        assert "in _on_attempt" in refreshed(result).errors[0].traceback
        mq.cancel(result.id)
        assert [each.exception_class for each in refreshed(result).errors] == [KeyError, JobCancelled]
        assert (result.status, result.attempts) == ("FAILED", 1)

    def test_get_result_of_an_unknown_or_non_task_id_raises_does_not_exist(self):
        for unknown in (mint(), "123", "", None, tasks.query.enqueue().id):
            with pytest.raises(exceptions.TaskResultDoesNotExist):
                tasks.echo.get_result(unknown)

    def test_aenqueue_and_aget_result_work_and_detect_a_task_mismatch(self):
        async def send_and_read():
            result = await tasks.echo.aenqueue(1)
            with pytest.raises(exceptions.TaskResultMismatch):
                await tasks.fails.aget_result(result.id)
            return await tasks.echo.aget_result(result.id)

        assert asyncio.run(send_and_read()).args == [1]

    def test_eager_mode_runs_tasks_inline_with_results_and_signals(self):
        with mq.eager():
            assert refreshed(tasks.echo.enqueue(1)).return_value == [1, None]
            heard, failed = self.heard(), tasks.fails.enqueue()
            assert (failed.status, failed.attempts, failed) == ("FAILED", 1, tasks.fails.get_result(failed.id))
            assert [each.exception_class for each in failed.errors] == [json.JSONDecodeError]
            assert failed.enqueued_at <= failed.started_at <= failed.finished_at
            assert heard == ["enqueued READY", "started RUNNING", "finished FAILED"]

    def test_in_eager_mode_an_async_view_can_send_an_async_task(self):
        async def view():
            async with ThreadSensitiveContext():  # as under ASGI
                return await tasks.acount.aenqueue()

        with mq.eager():
            assert [asyncio.run(view()).return_value, async_to_sync(view)().return_value] == [0, 0]

    def test_override_settings_can_turn_on_eager_mode(self):
        with with_options(eager=True):
            assert tasks.echo.enqueue(1).return_value == [1, None]
        assert (tasks.echo.enqueue(2).status, len(mq.enqueued())) == ("READY", 1)


class Surroundings(Committing):
    @override_settings(FORCE_SCRIPT_NAME="/shop")
    def test_urls_built_in_tasks_include_force_script_name(self):
        results = [tasks.surroundings.enqueue(), tasks.asurroundings.enqueue()]
        drain(raise_errors=True)
        assert [refreshed(each).return_value for each in results] == ["/shop/admin/"] * 2
        with mq.eager():
            assert tasks.asurroundings.enqueue().return_value == "/shop/admin/"

    def test_cache_clients_are_reused_across_jobs_until_the_settings_change(self):
        for location in ("first", "second"):
            local = {"BACKEND": "django.core.cache.backends.locmem.LocMemCache", "LOCATION": location}
            with override_settings(CACHES={"default": local}):
                for each in (tasks.surroundings, tasks.asurroundings) * 2:
                    each.enqueue()
                drain(raise_errors=True)
        assert tasks.ran == [tasks.ran[0]] * 4 + [tasks.ran[4]] * 4
        assert tasks.ran[0] is not tasks.ran[4]


class Definitions(Committing):
    def test_task_decorator_accepts_job_options(self):
        tasks.greet_tenant.enqueue("initech")
        mq.assert_enqueued(tasks.greet_tenant, lane="initech")
        result = tasks.dies.enqueue()
        mq.assert_enqueued("shop.tasks.dies", lane="acme")
        former = mq.remote("shop.tasks.former").enqueue()
        assert tasks.dies.get_result(former.id).status == "READY"
        drain()
        assert (refreshed(result).status, tasks.ran) == ("FAILED", ["shop.tasks.dies"] * 2)
        assert len({tasks.retried, tasks.retried.using()}) == 1

    def test_invalid_task_option_raises_at_definition(self):
        with pytest.raises(exceptions.TaskException, match=r"cases\.backend\.undecorated: max_attempts"):
            task(max_attempts=0)(undecorated)
        assert "cases.backend.undecorated" not in mq.jobs

    def test_app_registers_all_tasks_and_queues_including_other_backends_tasks(self):
        assert {"shop.elsewhere.imported", "shop.tasks.for_another_backend"} <= mq.jobs.keys()
        assert mq.queue_name("idle") in mq.queues
        result = tasks.for_another_backend.using(backend="default").enqueue()
        drain(raise_errors=True)
        assert refreshed(result).return_value == "adopted"

    def test_task_module_is_imported_on_demand(self):
        assert not {"shop.mail", "shop.reports"} & sys.modules.keys()
        unread = sent_by_another_program("shop.reports.monthly")
        assert tasks.echo.get_backend().get_result(unread.id).task.name == "monthly"
        jobs = [sent_by_another_program(f"shop.mail.{name}") for name in ("Letters.send", "for_another_backend", "job")]
        drain(raise_errors=True)
        assert [each.get() for each in jobs] == [0, "adopted", "job"]

    def test_on_demand_import_skips_foreign_modules_and_logs_broken_ones(self):
        names = ("this.task", "shop.__main__.task", "shop.missing.task", "shop.broken.task", "task", "shop..task")
        for name in names:
            sent_by_another_program(name)
        mq.remote("shop.broken.remote").enqueue()
        with self.assertLogs("echomq.worker", "ERROR") as logged:
            assert drain().dead == len(names)
        assert [each.args[0] for each in logged.records if "could not import" in each.msg] == ["shop.broken"]
        assert "this" not in sys.modules

    def test_errors_can_be_caught_as_django_or_backport_exceptions(self):
        result = tasks.of_the_backport.enqueue()
        for package in PACKAGES:
            errors = import_module(f"{package}.exceptions")
            with pytest.raises(errors.TaskResultDoesNotExist):
                tasks.of_the_backport.get_result(mint())
            with pytest.raises(errors.TaskResultMismatch):
                tasks.echo.get_result(result.id)
            with pytest.raises(getattr(errors, "InvalidTask", None) or errors.InvalidTaskError, match="'other'"):
                tasks.echo.using(queue_name="other")

    def test_a_result_can_be_pickled(self):
        result = tasks.dies.enqueue()
        assert refreshed(pickle.loads(pickle.dumps(result))).task == tasks.dies

    def test_another_server_in_overridden_settings_is_refused(self):
        with with_options(url="valkey://localhost:1"), pytest.raises(ImproperlyConfigured, match=r"mq\.testing"):
            tasks.echo.enqueue(1)


class Signals(Committing):
    def test_signals_are_sent_to_both_django_and_backport_receivers(self):
        heard = [self.heard(package) for package in PACKAGES]
        tasks.of_the_backport.enqueue()
        drain()
        assert heard == [["enqueued READY", "started RUNNING", "finished SUCCESSFUL"]] * len(PACKAGES)

    def test_task_finished_signal_is_sent_only_after_the_final_attempt(self):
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

    def test_timed_out_task_sends_task_finished_with_timeout_error(self):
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

    def test_failure_is_logged_with_its_traceback_to_djangos_logger(self):
        for send in (tasks.fails.enqueue, lambda: tasks.aretried.enqueue(9)):
            with self.assertLogs(PACKAGES[0], "ERROR") as logged:
                send()
                drain(retries=True)
            assert ["shop/tasks.py" in line for line in logged.output] == [True]

    def test_signal_receiver_may_use_the_orm_and_cannot_fail_the_task(self):
        def receive(**_):
            Group.objects.create(name=str(Group.objects.count()))
            raise KeyError

        signals.task_finished.connect(receive)
        self.addCleanup(signals.task_finished.disconnect, receive)
        tasks.count.enqueue(), tasks.acount.enqueue()
        assert drain().completed == Group.objects.count() == 2


class Commit(Committing):
    def test_task_is_sent_on_commit_with_the_id_returned_by_enqueue(self):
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

    def test_task_whose_id_is_taken_before_the_commit_gets_another_id(self):
        with self.assertLogs("echomq", "WARNING") as logs, transaction.atomic():
            result = tasks.echo.enqueue("mine")
            with at_once():
                other = mq.jobs[tasks.echo.module_path].options(id=result.id).enqueue("other")
        drain()
        assert (refreshed(result).return_value, sorted(tasks.ran)) == (["mine", None], ["mine", "other"])
        assert f"sent as {result.id}, because another job had taken its id {other.id}" in logs.output[-1]

    def test_tasks_enqueued_in_a_rolled_back_savepoint_are_not_sent(self):
        with transaction.atomic():
            tasks.echo.enqueue("kept")
            with transaction.atomic():
                tasks.echo.enqueue("undone")
                async_to_sync(tasks.echo.aenqueue)("undone")
                transaction.set_rollback(True)
        assert [each.args for each in mq.enqueued()] == [("kept",)]

    def test_without_autocommit_a_task_is_sent_at_once_with_one_warning(self):
        transaction.set_autocommit(False)
        self.addCleanup(transaction.set_autocommit, True)
        with with_options(enqueue_on_commit=False), self.assertNoLogs("echomq", "WARNING"):
            tasks.echo.enqueue(1)
        with self.assertNoLogs("echomq", "WARNING"), ThreadPoolExecutor() as threads:
            threads.submit(tasks.echo.enqueue, "not yet connected").result()
        with self.assertLogs("echomq", "WARNING") as logs:
            tasks.echo.enqueue(2)
        with self.assertNoLogs("echomq", "WARNING"), mock.patch.dict(connection.settings_dict, AUTOCOMMIT=False):
            tasks.echo.enqueue(3)
        assert len(mq.enqueued()) == 4
        (warning,) = logs.output
        assert "autocommit is off" in warning

    def test_autocommit_off_in_settings_raises_even_in_an_atomic_block(self):
        with transaction.atomic(), mock.patch.dict(connection.settings_dict, AUTOCOMMIT=False):
            with pytest.raises(ImproperlyConfigured, match="AUTOCOMMIT"):
                tasks.echo.enqueue(1)
            assert connection.run_on_commit == []
