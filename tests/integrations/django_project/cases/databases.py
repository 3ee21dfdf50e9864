"""With two databases, a task is sent once every open atomic block has committed."""

from contextlib import contextmanager, suppress
from itertools import permutations

from django.conf import settings
from django.db import connection, transaction
from django.test import override_settings
from django.test.utils import CaptureQueriesContext
from shop import tasks

from cases.base import Committing, InTransaction, refreshed
from echomq.django import drain, mq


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

    def test_task_is_sent_once_after_the_last_commit(self):
        for outer, inner in permutations(self.databases):
            with with_options(outbox=False), transaction.atomic(outer):
                with transaction.atomic(inner):
                    result = tasks.echo.enqueue(1)
                assert result.id not in sent_ids()
            assert sent_ids().count(result.id) == 1

    def test_rollback_of_either_block_drops_the_task(self):
        for first, second in permutations(self.databases):
            with with_options(outbox=False), rolled_back(first), transaction.atomic(second):
                tasks.echo.enqueue(1)
            with with_options(outbox=False), transaction.atomic(first), rolled_back(second):
                tasks.echo.enqueue(2)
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
