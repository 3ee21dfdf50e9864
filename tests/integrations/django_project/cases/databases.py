"""With two databases, a task or a job is sent once every open atomic block has committed."""

from contextlib import contextmanager, suppress
from itertools import permutations, product

import pytest
from django.conf import settings
from django.db import connection, transaction
from django.test import override_settings
from django.test.utils import CaptureQueriesContext
from shop import tasks

from cases.base import Committing, InTransaction, refreshed
from echomq import InvalidInputError
from echomq.django import drain, mq

SENDERS = (tasks.echo, mq.jobs[tasks.echo.module_path])


def with_options(**options):
    entry = settings.TASKS["default"]
    return override_settings(TASKS=settings.TASKS | {"default": entry | {"OPTIONS": entry["OPTIONS"] | options}})


@contextmanager
def rolled_back(alias):
    with suppress(LookupError), transaction.atomic(alias):
        yield
        raise LookupError


def sent_ids():
    return [job.id for job in mq.enqueued()]


class Committed(Committing):
    databases = frozenset({"default", "other"})

    def test_task_or_job_is_sent_once_after_the_last_commit(self):
        for (outer, inner), echo in product(permutations(self.databases), SENDERS):
            with with_options(outbox=False), transaction.atomic(outer):
                with transaction.atomic(inner):
                    result = echo.enqueue(1)
                assert result.id not in sent_ids()
            assert sent_ids().count(result.id) == 1

    def test_rollback_of_either_block_drops_the_task_or_job(self):
        for (first, second), echo in product(permutations(self.databases), SENDERS):
            with with_options(outbox=False), rolled_back(first), transaction.atomic(second):
                echo.enqueue(1)
            with with_options(outbox=False), transaction.atomic(first), rolled_back(second):
                echo.enqueue(2)
        assert sent_ids() == []

    def test_outbox_stores_a_task_only_after_the_commit_of_another_database(self):
        with rolled_back("other"):
            tasks.echo.enqueue("dropped")
        with CaptureQueriesContext(connection) as queries, transaction.atomic("other"):
            result = tasks.echo.enqueue("kept")
            assert (len(queries), sent_ids()) == (0, [])
        assert queries[0]["sql"].startswith("INSERT INTO echomq_outbox")
        drain()
        assert (refreshed(result).status, tasks.ran) == ("SUCCESSFUL", ["kept"])

    def test_row_of_the_outbox_commits_with_the_default_database_alone(self):
        with transaction.atomic(), rolled_back("other"):
            result = tasks.echo.enqueue(1)
            with connection.cursor() as cursor:
                cursor.execute("SELECT id FROM echomq_outbox")
                assert cursor.fetchall() == [(result.id,)]
        assert (sent_ids(), result.enqueued_at is None) == ([result.id], False)

    def test_job_in_a_block_of_another_database_alone_is_stored_after_its_commit_and_keeps_no_order(self):
        ordered = mq.job(name="ordered", lane="17", lane_ordered=True)(lambda: None)
        with CaptureQueriesContext(connection) as queries, transaction.atomic("other"):
            job = SENDERS[1].enqueue(1)
            with pytest.raises(InvalidInputError, match="default database"):
                ordered.enqueue()
            assert len(queries) == 0
        assert (queries[0]["sql"].startswith("INSERT INTO echomq_outbox"), sent_ids()) == (True, [job.id])

    def test_task_without_enqueue_on_commit_waits_for_no_database(self):
        with with_options(outbox=False, enqueue_on_commit=False), transaction.atomic("other"):
            result = tasks.echo.enqueue(1)
            assert sent_ids() == [result.id]

    def test_block_that_can_never_commit_by_itself_does_not_hold_a_task_back(self):
        transaction.set_autocommit(False, "other")
        self.addCleanup(transaction.set_autocommit, True, "other")
        self.addCleanup(transaction.rollback, "other")
        with transaction.atomic("other"):
            result = tasks.echo.enqueue(1)
        assert sent_ids() == [result.id]


class Uncommitted(InTransaction):
    databases = frozenset({"default", "other"})

    def test_test_case_captures_only_the_default_database(self):
        with with_options(outbox=False), self.captureOnCommitCallbacks(execute=True), transaction.atomic("other"):
            result = tasks.echo.enqueue(1)
        assert sent_ids() == [result.id]
