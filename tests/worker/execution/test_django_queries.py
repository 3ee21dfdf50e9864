"""An interruption cancels the running query on Django's connections, so that the function's handler can write."""

import pytest

from support.cleanup_jobs import said_in, starting_workers
from support.servers import wait_until

DJANGO = """
import django
from django.conf import settings
settings.configure(DATABASES={"default": DATABASE})
django.setup()
from django.db import connection, transaction
from echomq.worker.inside_job_process import interrupter
interrupter._QUERY_CANCEL_S = 60

def sql(statement, *values):
    with connection.cursor() as cursor:
        cursor.execute(statement, values)

def plain():
    sql("select pg_sleep(600)")

def lock_row():
    sql("update report set status = 'uncommitted'")
    transaction.on_commit(lambda: say("committed"))

@transaction.atomic
def atomic():
    lock_row(), plain()

@transaction.atomic
def commit():
    lock_row(), sql("insert into slow_commit values (1)")

def pipeline():
    connection.cursor().executemany("select pg_sleep(%s)", [(600,), (600,)])

def slow_copy(row_bytes):
    slow = f"select repeat('x', {row_bytes}), pg_sleep(600 * (n / 3)) from generate_series(1, 3) n"
    return connection.cursor().copy(f"copy ({slow}) to stdout")

def copy():
    # The rows exceed the socket's buffers, so the query sleeps only after the block has begun to read them.
    with slow_copy(5_000_000) as rows:
        list(rows)

def copy_before_block():
    with slow_copy(1):
        say("the block was entered")  # not reached, because the database holds back so few rows

@transaction.atomic
def atomic_copy():
    lock_row(), copy_before_block()

def report(way: str):
    try:
        globals()[way]()
    except (TimeLimitExceeded, Cancelled):
        with transaction.atomic():
            sql("update report set status = status || ' ' || %s", way)

mq.job(name="times out", **times_out)(report)
mq.job(name="is cancelled", **cleans)(report)
"""

SCHEMA = """
create table report as select 'failed:' as status;
create table slow_commit (n int);
create function slow() returns trigger language plpgsql as 'begin perform pg_sleep(600); return null; end';
create constraint trigger slow after insert on slow_commit initially deferred for each row execute function slow();
"""
SLEEPING = "select 1 from pg_stat_activity where wait_event = 'PgSleep' and datname = current_database()"


@pytest.fixture
def start(tmp_path, server, queue, postgres):
    postgres.sql(SCHEMA)
    with starting_workers(tmp_path, server, queue) as start:
        yield lambda more="", **database: start(f"DATABASE = {postgres.django | database!r}{DJANGO}{more}")


@pytest.fixture
def interrupt(tmp_path, postgres):
    def interrupt(job):
        wait_until(lambda: postgres.sql(SLEEPING), what="the query")
        if job.name == "is cancelled":
            job.cancel()
        (tmp_path / "ready").touch()
        wait_until(lambda: job.state() in ("completed", "dead"))
        return job

    return interrupt


@pytest.mark.parametrize(
    ("name", "pool", "ways"),
    [
        ("times out", False, "plain atomic commit pipeline copy copy_before_block"),
        ("times out", True, "plain atomic"),
        ("is cancelled", False, "atomic atomic_copy"),
    ],
)
def test_handler_can_write_after_an_interrupted_query(start, interrupt, mq, postgres, tmp_path, name, pool, ways):
    start(OPTIONS={"pool": pool})
    for way in ways.split():
        interrupt(mq.remote(name).enqueue(way)).get(0)
        assert postgres.sql(SLEEPING) == []
    assert postgres.sql("select status from report") == [(f"failed: {ways}",)]
    assert said_in(tmp_path) == []


def test_timeout_that_is_caught_inside_atomic_saves_no_cursor_and_runs_no_callback(
    start, interrupt, mq, postgres, tmp_path
):
    start("""
@mq.job(name="catches inside", **times_out)
def catches_inside():
    rows = current_job().cursor("rows", 0)
    with transaction.atomic():
        lock_row(), rows.save(1)
        try:
            plain()
        except TimeLimitExceeded:
            pass
    return rows.value
""")
    assert interrupt(mq.remote("catches inside").enqueue()).get(0) == 0
    assert (postgres.sql("select status from report"), said_in(tmp_path)) == ([("failed:",)], [])


def test_timeout_that_is_caught_inside_a_copy_block_leaves_the_rest_of_the_copy_to_the_block(start, interrupt, mq):
    start("""
@mq.job(name="reads on", **times_out)
def reads_on():
    with slow_copy(5_000_000) as rows:
        try:
            list(rows)
        except TimeLimitExceeded:
            try:
                list(rows)
            except Exception as error:
                return type(error).__name__
""")
    assert interrupt(mq.remote("reads on").enqueue()).get(0) == "QueryCanceled"


@pytest.mark.parametrize("cancel", ["1 / 0", "time.sleep(600)", "None"], ids=["fails", "hangs", "has no effect"])
def test_failed_cancel_still_raises_the_timeout_and_leaves_an_error_hook_a_working_connection(
    start, interrupt, mq, postgres, cancel
):
    more = f"""
import psycopg
psycopg.Connection.cancel_safe = lambda self: {cancel}
interrupter._QUERY_CANCEL_S = 0.1
mq.job(name="query", **times_out)(plain)

@mq.middleware
class Records(Middleware):
    def error(self, job, error):
        sql("update report set status = 'recorded'")
"""
    start(more, CONN_MAX_AGE=None)
    assert "TimeoutError: not done after 10 ms" in interrupt(mq.remote("query").enqueue()).info().error
    assert postgres.sql("select status from report") == [("recorded",)]
