"""examples/from_celery: its own tests pass, and its decorator treats sends and values as Celery does."""

import asyncio
import runpy
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from unittest.mock import patch
from uuid import UUID, uuid4

import pytest

from echomq import EchoMQ, current_job
from echomq.errors import InvalidInputError
from support.apps import envelope
from support.examples import ROOT
from support.subprocesses import python

pytestmark = pytest.mark.slow  # kombu is not among the packages of the quick tests

EXAMPLE = ROOT / "examples" / "from_celery"
DECORATOR = EXAMPLE / "celery_style.py"


@pytest.fixture
def mq(server, queue):
    with EchoMQ(default_queue=queue, queues=["low"]) as mq, mq.testing(server.url):
        yield mq


@pytest.fixture
def shared_task(mq):
    return runpy.run_path(str(DECORATOR))["task_decorator"](mq)


def echo(value: int = 0, *, self=None):
    return value


def own_id():
    return current_job().own_id


def test_examples_own_tests_pass():
    plugins = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": "-p echomq.pytest_plugin -p no:cacheprovider"}
    done = python("-m", "pytest", "test_checkout.py", folder=EXAMPLE, **plugins)
    assert "2 passed" in done.stdout, done.stdout


def test_example_passes_the_type_checker():
    pytest.importorskip("mypy", reason="mypy comes with the dev group, not with the test group")
    cache = str(ROOT / ".mypy_cache" / "docs")
    done = python(
        "-m", "mypy", "--strict", "--cache-dir", cache, "checkout.py", folder=EXAMPLE, MYPYPATH=str(ROOT / "src")
    )
    assert done.returncode == 0, done.stdout


def test_arguments_and_results_keep_their_types_whatever_the_annotations(mq, shared_task):
    task, value = shared_task(echo), {"id": uuid4(), "total": Decimal("9.90"), "at": datetime.now(UTC), "file": b"\x89"}
    result = task.delay(value, self="a keyword like any other")
    mq.drain_blocking(raise_errors=True)
    assert (result.get(0), task(value), task.name) == (value, value, f"{__name__}.echo")
    with pytest.raises(TypeError, match="unknown"):
        task.delay(unknown=1)


@pytest.mark.parametrize(("options", "attempts"), [({}, 1), ({"max_attempts": 2}, 2), ({"backoff": 0}, 13)], ids=str)
def test_task_has_one_attempt_unless_it_asks_for_retries(mq, shared_task, options, attempts):
    shared_task(name="fails", **options)(lambda: 1 / 0).delay()
    assert len(mq.drain_blocking(retries=True).runs) == attempts


def test_apply_async_sets_the_time_queue_and_id(mq, shared_task):
    task, when, task_id = shared_task()(echo), datetime.now(UTC) + timedelta(hours=2), uuid4()
    sent = task.apply_async([1], countdown=3_600, queue="low", task_id=task_id)
    assert (sent.job.state(), sent.job.queue, mq.find(task_id).id) == ("scheduled", mq.queue_name("low"), sent.job.id)
    assert sent.id == str(task_id)
    for eta in (when, when.replace(tzinfo=None), when.isoformat()):
        task.apply_async(kwargs={"value": 2}, eta=eta)
    mq.assert_enqueued(task.job.s(value=2), at=when, times=3)


def test_expires_counts_from_the_send_and_a_task_that_cannot_start_in_time_is_cancelled(mq, shared_task):
    task, when = shared_task(echo), datetime.now(UTC) + timedelta(hours=3)
    for expires in (when, when.isoformat(), 3 * 3_600):
        sent = task.apply_async(countdown=3_600, expires=expires)
        assert envelope(mq, sent.job)["expires_ms"] / 1_000 == pytest.approx(when.timestamp(), abs=1_800)
    late = task.apply_async(countdown=60, expires=30)
    assert (late.job.state(), late.job.info().error) == ("dead", "cancelled: expired")


def test_past_eta_does_not_use_up_expires(mq, shared_task):
    meeting = datetime.now(UTC) + timedelta(hours=3)
    shared_task(echo).apply_async(eta=meeting - timedelta(days=1), expires=meeting)
    assert mq.drain_blocking().completed == 1


def test_expires_of_the_decorator_counts_from_the_send_too(shared_task):
    assert shared_task(echo, expires=30).apply_async(countdown=60).job.state() == "dead"


def test_every_send_has_a_uuid_that_the_task_reads_and_that_revokes_it(mq, shared_task):
    task = shared_task(own_id)
    kept, revoked = [task.delay(), asyncio.run(task.aenqueue())], task.delay()
    mq.find(UUID(revoked.id), queue=task.job.queue).cancel()
    assert mq.drain_blocking().completed == 2
    for result in kept:
        assert result.get(0) == result.id == result.task_id == str(result)


@pytest.mark.parametrize("to", [None, "low"])
@pytest.mark.parametrize(
    ("holder", "keeps_id", "warning"),
    [("completed", True, ""), ("dead", True, "removed"), ("pending", False, "in use")],
)
def test_send_runs_although_its_task_id_was_used(mq, shared_task, caplog, to, holder, keeps_id, warning):
    task = shared_task(echo)
    first = task.apply_async([1], task_id=17, queue=to)
    {"completed": mq.drain_blocking, "dead": first.job.cancel, "pending": lambda: None}[holder]()
    second = task.apply_async([2], task_id=17, queue=to)
    warnings = [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]
    assert [warning in text for text in warnings] == ([True] if warning else [])
    mq.drain_blocking()
    assert (second.get(0), second.id == "17", mq.find(second.id).id) == (2, keeps_id, second.job.id)
    assert first.job.state() == ("absent" if keeps_id else "completed")


def test_concurrent_sends_of_one_task_id_all_run(mq, shared_task):
    task = shared_task(echo)
    with ThreadPoolExecutor(16) as threads:
        sent = list(threads.map(lambda n: task.apply_async([n], task_id="x"), range(64)))
    mq.drain_blocking()
    assert [mq.find(result.id, queue=task.job.queue).get(0) for result in sent] == list(range(64))


def test_repeated_task_id_runs_under_a_new_id_in_eager_mode(caplog):
    mq = EchoMQ()
    task = runpy.run_path(str(DECORATOR))["task_decorator"](mq)(own_id)
    with mq.eager():
        first, second = task.apply_async(task_id="x"), task.apply_async(task_id="x")
        assert (first.get(), second.get()) == ("x", str(UUID(second.id)))
    assert second.id in caplog.text


def test_refused_send_keeps_the_holder_of_its_task_id(mq, shared_task):
    task = shared_task(echo)
    first = task.apply_async([1], task_id="x")
    mq.drain_blocking()
    for mistake in ({"args": [1, 2]}, {"dedup": "key"}, {"args": ["x" * 2**21]}):
        with pytest.raises((TypeError, InvalidInputError)):
            task.apply_async(task_id="x", **mistake)
    assert first.get(0) == 1


def test_no_send_scans_the_server(start_server):
    server = start_server()
    with EchoMQ(server.url) as mq, server.client() as client:
        task = runpy.run_path(str(DECORATOR))["task_decorator"](mq)(echo)
        task.apply_async(task_id="x").job.cancel()
        client.execute("CONFIG", "RESETSTAT")  # the first send to a server has created its index of queues
        assert task.apply_async(task_id="x").id == "x"
        assert "scan:" not in str(client.execute("INFO", "commandstats"))


def test_keyed_sends_and_scheduled_runs_work_without_a_task_id(mq, shared_task):
    seen = []
    task = shared_task(name="work")(lambda: seen.append(own_id()))
    for _ in range(2):
        assert task.apply_async(dedup="a").id is None
        task.debounce("b", 60).enqueue()
        task.throttle("c", 60).enqueue()
    assert task.apply_async(dedup="a", expires=-1).job.state() == "pending"
    task.every(hours=1, name="hourly").register()
    mq.clock.advance(minutes=2)
    mq.drain_blocking(raise_errors=True)
    assert seen == [None] * 4


def test_annotations_are_never_evaluated(mq, shared_task):
    names = {"__name__": __name__}
    exec("def index(ids: Undefined[int], n: 1 / 0 = 0) -> Undefined: return ids", names)
    result = shared_task(names["index"]).delay([1])
    mq.drain_blocking()
    assert result.get(0) == [1]


def test_assertions_take_a_task_and_match_keywords_by_position(mq, shared_task):
    task = shared_task(echo)
    task.delay(value=3)
    mq.assert_enqueued(task, 3)


def test_largest_echomq_priority_runs_first_and_options_that_are_none_are_ignored(mq, shared_task):
    task = shared_task(echo)
    low, high = task.apply_async(priority=None, link=None), task.apply_async(echomq_priority=5)
    assert (high.job.position(), low.job.position()) == (0, 1)


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ({"priority": 0}, "echomq_priority"),
        ({"retry": False}, "connection; remove it"),
        ({"timeout": 5}, "echomq_timeout"),
        ({"own_id": "order-7"}, "own_id.*task_id, or dedup"),
        ({"args": "a"}, "a list or a tuple"),
        ({"args": {"value": 1}}, "a list or a tuple"),
        ({"eta": 1_900_000_000}, "countdown"),
        ({"link_error": "alert"}, "on_dead"),
    ],
    ids=str,
)
def test_send_that_would_mean_something_else_raises_with_advice(mq, shared_task, options, advice):
    with pytest.raises(TypeError, match=advice):
        shared_task(echo).apply_async(**options)
    assert mq.enqueued() == []


def test_mock_of_apply_async_sees_delay_as_under_celery(mq, shared_task):
    task = shared_task(echo)
    with patch.object(task, "apply_async") as apply_async:
        task.delay(1, self=2)
    apply_async.assert_called_once_with((1,), {"self": 2})
    assert mq.enqueued() == []


def test_celerys_other_names_get_advice(shared_task):
    task = shared_task(echo)
    with pytest.raises(TypeError, match=r"bind.*current_job"):
        shared_task(bind=True)(echo)
    with pytest.raises(TypeError, match=r"soft_time_limit.*cleanup"):
        task.apply_async(soft_time_limit=5)
    with pytest.raises(AttributeError, match=r"request.*current_job"):
        _ = task.request
    with pytest.raises(TypeError, match="echomq_priority"):
        shared_task(priority=0)(echo)
    for name in ("state", "result", "info", "revoke"):
        with pytest.raises(AttributeError, match=rf"{name}.*\.job\.state"):
            getattr(task.delay(), name)
    with pytest.raises(TypeError, match=r"propagate.*JobFailed"):
        task.delay().get(propagate=False)


def test_delay_on_commit_sends_only_after_a_commit():
    program = """
import django
from django.conf import settings
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
django.setup()
from django.db import transaction
from tasks import ask_for_review, mq

with mq.eager():
    for order in ("rolled back", "committed"):
        with transaction.atomic():
            ask_for_review.delay_on_commit(order)
            ask_for_review.apply_async_on_commit([order])
            print("ending", order)
            transaction.set_rollback(order == "rolled back")
"""
    done = python("-c", program, folder=EXAMPLE)
    assert done.stdout.splitlines() == ["ending rolled back", "ending committed", *["how was order committed?"] * 2], (
        done.stderr
    )


@pytest.mark.slow
def test_in_an_atomic_block_of_djangos_app_only_a_send_that_needs_the_servers_answer_goes_at_once(server):
    program = """
from django.conf import settings
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
from django.db import transaction
from celery_style import Task
from echomq.django import mq

task = Task(mq, lambda: None, name="task")
with transaction.atomic():
    sent = [task.delay(), task.apply_async(task_id="17"), task.apply_async(expires=-1)]
    transaction.set_rollback(True)
print(*(result.job.state() for result in sent))
"""
    done = python("-c", program, folder=EXAMPLE, ECHOMQ_URL=server.url)
    assert done.stdout == "absent pending dead\n", done.stderr
