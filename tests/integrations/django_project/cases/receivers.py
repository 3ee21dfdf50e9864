"""A task sends its signals only if something would notice them."""

import asyncio
import logging
from decimal import Decimal
from importlib import import_module
from unittest import mock

from shop import tasks
from shop.framework import PACKAGES, signals, task

from cases.base import Committing, refreshed
from echomq import Discard, Snooze, chain, previous
from echomq.django import drain, mq

heard = []


def receive(task_result, **_):
    heard.append(task_result)


@task
def connects(value):
    signals.task_finished.connect(receive)
    return value


@task
async def aconnects(value):
    return connects.func(value)


@task
def new_order():
    return {"total": "9.50"}


@task(max_attempts=2, backoff=0)
def converts(order, items, error=False):
    tasks.ran.append("converts")
    order["total"] = Decimal(order["total"])
    items.clear()
    if error:
        raise LookupError("no such customer")


@task(max_attempts=2, backoff=0)
async def aconverts(order, items, error=False):
    converts.func(order, items, error)


@task(max_attempts=2, backoff=0, retry_on=ConnectionError)
async def ain_group(outcome):
    async with asyncio.TaskGroup():
        raise {"snoozes": Snooze(3_600), "discards": Discard("no use"), "fails": ConnectionError()}[outcome]


@task(max_attempts=2, backoff=0, retry_on=ConnectionError)
def in_group(outcome):
    asyncio.run(ain_group.func(outcome))


class Receivers(Committing):
    def setUp(self):
        super().setUp()
        heard.clear()
        for package in PACKAGES:
            logger = logging.getLogger(package)
            self.addCleanup(logger.setLevel, logger.level)
            logger.setLevel(logging.WARNING)
        for signal in (signals.task_started, signals.task_finished):
            self.addCleanup(signal.disconnect, receive)

    def count_signals_of_two_tasks(self):
        tasks.count.enqueue(), tasks.acount.enqueue()
        with (
            mock.patch.object(signals.task_started, "send_robust") as started,
            mock.patch.object(signals.task_finished, "send_robust") as finished,
        ):
            assert drain().completed == 2
        return started.call_count, finished.call_count

    def test_successful_task_sends_no_signal_without_a_receiver(self):
        assert self.count_signals_of_two_tasks() == (0, 0)

    def test_signal_is_sent_if_its_receivers_cannot_be_understood(self):
        with mock.patch.object(signals.task_started, "receivers", [object()]):
            assert self.count_signals_of_two_tasks() == (2, 0)

    def test_receiver_that_a_task_connects_gets_that_tasks_result(self):
        for connecting in (connects, aconnects):
            sent = connecting.enqueue(7)
            drain(raise_errors=True)
            signals.task_finished.disconnect(receive)
            result = heard.pop()
            assert (result.id, result.args, result.return_value, result.attempts) == (sent.id, [7], 7, 1)
            assert result.started_at <= result.finished_at

    def test_result_that_task_started_has_sent_becomes_successful(self):
        signals.task_started.connect(receive)
        tasks.count.enqueue()
        drain(raise_errors=True)
        assert [result.status for result in heard] == ["SUCCESSFUL"]

    def test_task_that_changes_its_arguments_runs_once_and_its_signal_has_them_as_sent(self):
        signals.task_finished.connect(receive)
        for converting in (converts, aconverts):
            tasks.ran.clear()
            sent = converting.enqueue({"total": "9.50"}, items=[1, 2])
            drain(raise_errors=True)
            assert (refreshed(sent).status, tasks.ran) == ("SUCCESSFUL", ["converts"])
            result = heard.pop()
            assert (result.args, result.kwargs) == ([{"total": "9.50"}], {"items": [1, 2]})

    def test_task_that_changes_its_arguments_and_fails_keeps_its_error(self):
        signals.task_finished.connect(receive)
        for converting in (converts, aconverts):
            sent = converting.enqueue({"total": "9.50"}, [1, 2], True)
            drain()
            assert [error.exception_class for error in refreshed(sent).errors] == [LookupError] * 2
            assert heard.pop().args == [{"total": "9.50"}, [1, 2], True]

    def test_signal_has_the_result_that_a_flow_has_passed_to_a_task_that_changes_it(self):
        signals.task_finished.connect(receive)
        first, second = (mq.remote(each.module_path) for each in (new_order, converts))
        chain(first.s(), second.s(previous(), [1, 2])).enqueue()
        drain(raise_errors=True)
        assert (heard[-1].status, heard[-1].args) == ("SUCCESSFUL", [{"total": "9.50"}, [1, 2]])

    def test_result_and_signal_follow_the_exception_in_a_task_group(self):
        signals.task_finished.connect(receive)
        for grouping in (in_group, ain_group):
            for outcome, classes in {"snoozes": [], "discards": [Discard], "fails": [ConnectionError] * 2}.items():
                heard.clear()
                sent = grouping.enqueue(outcome)
                drain()
                assert refreshed(sent).status == ("FAILED" if classes else "READY")
                assert [error.exception_class for error in sent.errors] == classes
                assert [error.exception_class for result in heard for error in result.errors] == classes

    def test_enabled_logger_gets_both_lines(self):
        for package in PACKAGES:
            tasks.acount.enqueue()
            with self.assertLogs(import_module(f"{package}.signals").logger, "INFO") as logs:
                drain(raise_errors=True)
            assert [line.rpartition("=")[2] for line in logs.output] == ["RUNNING", "SUCCESSFUL"]

    def test_failure_is_logged_without_a_receiver(self):
        result = tasks.fails.enqueue()
        with self.assertLogs(signals.logger, "ERROR") as logs:
            drain()
        assert logs.records[0].exc_info[0] is refreshed(result).errors[0].exception_class
