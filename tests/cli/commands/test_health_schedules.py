"""`echomq health` fails if a schedule will send a job that none of its queue's live workers knows."""

import json
from contextlib import contextmanager

import pytest

from echomq import EchoMQ, Every
from echomq.protocol.keys import keys
from echomq.protocol.verbs import cron, workers
from echomq.worker.execution.unknown_jobs import IMPORTERS
from support.apps import burst, live_worker
from support.servers import wait_until

YEAR = 365 * 86_400
KINDS = {"repeat": {}, "cron": {"overlap": "skip"}, "plans": {"overlap": "wait"}}


@pytest.fixture
def mq(server, queue):
    """The workers' app, which knows the job `new`."""
    with EchoMQ(server.url, default_queue=queue) as mq:
        mq.job(name="new", aliases=["alias"])(lambda: None)
        yield mq


@pytest.fixture
def register(server, queue):
    with EchoMQ(server.url, default_queue=queue) as sender:

        def register(name, job="old", first_in=YEAR, **options):
            function = sender.names.get(job) or sender.job(name=job)(lambda: None)
            function.every(days=1, first_in=first_in, name=name, **options).register()

        yield register


@pytest.fixture
def crowd(register):
    """Fill the queue with more schedules than a check reads. They are due before those of the test."""
    for number in range(120):
        register(f"plain:{number}", "new", 3_600)
        register(f"other:{number}", "new", 3_600, overlap="skip")


@pytest.fixture
def health(run_cli, queue):
    return lambda: run_cli("health", queue)


@pytest.fixture
def serving(mq, queue):
    """Run a worker, and wait until its heartbeat names this many schedules of unknown jobs."""

    def reported():
        found = [json.loads(worker.info).get("unknown_scheduled") for worker in mq.run(workers.seen(queue))]
        return [sum(map(len, jobs.values())) for jobs in found if jobs is not None]

    @contextmanager
    def serving(count=0):
        with live_worker(mq):
            wait_until(lambda: count in reported())
            yield

    return serving


@pytest.fixture
def other_worker(mq, queue):
    return lambda **info: mq.run(workers.beat(queue, "other", json.dumps(info)))


@pytest.mark.parametrize("kind", KINDS)
def test_schedule_that_is_not_due_soon_fails_the_check_once_a_worker_has_seen_it(
    crowd, register, serving, health, kind
):
    register("customer:1", **KINDS[kind])
    with serving(1):
        result = health()
    assert result.code == 3
    assert "schedule customer:1 will send old, which no live worker knows" in result.out
    assert "`aliases`" in result.out


def test_check_fails_until_the_last_schedule_of_the_job_is_mended(mq, crowd, register, serving, health):
    for name in "abc":
        register(name)
    with serving(3):
        codes = []
        for mend in (mq.schedule("a").cancel, mq.schedule("b").pause, lambda: register("c", "new")):
            mend()
            codes.append(health().code)
    assert codes == [3, 3, 0]


def test_scan_names_ten_schedules_of_a_job_and_none_that_is_paused(mq, queue, register):
    for number in range(12):
        register(f"customer:{number}")
    register("paused", "another", paused=True)
    jobs = mq.run(cron.scan(queue, cron.SCAN_START, slack_ms=2_000)).jobs
    assert {job: len(names) for job, names in jobs.items()} == {"old": 10}


def test_worker_names_ten_schedules_of_a_job_and_tries_to_import_it_once(mq, register, serving, imported):
    for number in range(200):
        register(f"customer:{number}")
    register("scanned last", "another", overlap="wait")
    with serving(10 + 1):
        assert imported == ["old", "another"]


def test_unknown_job_comes_before_a_higher_code(mq, queue, shop, register, health, other_worker):
    register("a")
    shop.raw.execute("ZADD", keys(queue).repeat, 1, "a")
    other_worker(jobs=["new"], unknown_scheduled={})
    result = health()
    assert (result.code, "overdue" in result.out) == (3, True)


@pytest.mark.parametrize("kind", KINDS)
def test_schedule_that_is_registered_or_resumed_after_the_workers_start_fails_the_check(
    mq, register, serving, health, kind
):
    with serving():
        register("a", **KINDS[kind])
        assert health().code == 3
        mq.schedule("a").pause()
        assert health().code == 0
        mq.schedule("a").resume()
        assert health().code == 3


def test_alias_and_ended_schedule_are_healthy(mq, register, health):
    register("a", "alias")
    register("b", first_in=0, max_runs=1)
    with live_worker(mq):
        wait_until(lambda: mq.schedule("b").info().runs)
        assert health().code == 0


def test_paused_queue_and_queue_without_workers_are_healthy(mq, queue, register, serving, health):
    register("a")
    assert health().code == 0
    with serving(1):
        mq.queue(queue).pause()
        assert health().code == 0


@pytest.mark.parametrize(("jobs", "code"), [(["old"], 0), (None, 0), (["another"], 3)])
def test_worker_of_an_earlier_release_counts_with_the_jobs_that_it_lists(
    register, serving, health, other_worker, jobs, code
):
    register("a")
    with serving(1):
        other_worker(jobs=jobs)
        assert health().code == code


def test_workers_of_an_earlier_release_alone_may_import_the_job(register, health, other_worker):
    register("a")
    other_worker(jobs=["new"])
    assert health().code == 0


@pytest.mark.parametrize("report", [{"old": 5}, {"old": [5, "", "a"]}, {"": ["a"]}])
def test_malformed_report_does_not_break_the_check(register, health, other_worker, report):
    register("a")
    other_worker(jobs=["new"], unknown_scheduled=report)
    assert health().code == 3


def test_unreadable_heartbeats_do_not_hide_the_queues_line(shop, register, health, other_worker):
    register("a")
    other_worker()
    shop.raw.execute("SET", keys(shop.queue).workers_info, "damaged")
    assert health().out.startswith(f"{shop.queue}: ")
    shop.raw.execute("DEL", keys(shop.queue).workers_info, keys(shop.queue).workers)


@pytest.fixture
def imported(mq):
    """Let workers import the jobs whose names begin with `lazy`. Returns the names that they have tried."""
    tried = []

    def importer(name):
        tried.append(name)
        if name.startswith("lazy"):
            mq.job(name=name)(lambda: None)

    IMPORTERS.append(importer)
    yield tried
    IMPORTERS.remove(importer)


def test_worker_that_imports_on_demand_lacks_only_the_jobs_that_it_has_tried(mq, register, serving, health, imported):
    register("a", "lazy.first")
    register("b")
    register("c", "new")
    with serving(1):
        register("d", "lazy.second")
        assert health().code == 3
        mq.schedule("b").cancel()
        assert health().code == 0
    assert sorted(imported) == ["lazy.first", "old"]


def test_error_of_an_unknown_run_names_aliases_before_removal(mq, register):
    register("a", first_in=0)
    burst(mq, unknown_patience=0)
    (run,) = mq.inspect.jobs(state="dead")
    assert run.error.index("`aliases`") < run.error.index("--remove")


@pytest.mark.parametrize(
    ("other_job", "is_first", "code"), [("new", False, 0), ("foreign", False, 3), ("new", True, 3)]
)
def test_declared_schedule_fails_the_check_unless_a_live_worker_will_stop_it(
    server, queue, serving, health, other_job, is_first, code
):
    def declare():
        with EchoMQ(server.url, default_queue=queue) as canary:
            canary.job(name=other_job)(lambda: None)
            canary.job(name="added", schedule=Every(days=1, first_in=YEAR))(lambda: None)
            burst(canary)

    if is_first:
        declare()
        with server.client() as raw:  # a module that exists, but that the worker hasn't imported
            raw.execute("HSET", keys(queue).cron_record("added"), "origin", '["", "this", ["new"]]')
    with serving(int(is_first)):
        if not is_first:
            declare()
        assert health().code == code


def test_registered_schedule_fails_the_check_although_it_was_once_declared(server, queue, register, serving, health):
    with serving(), EchoMQ(server.url, default_queue=queue) as canary:
        canary.job(name="new", schedule=Every(days=1, first_in=YEAR, name="customer:1"))(lambda: None)
        burst(canary)
        register("customer:1", overlap="skip")
        assert health().code == 3
