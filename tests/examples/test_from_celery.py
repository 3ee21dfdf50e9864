"""examples/from_celery: its own tests pass, and its decorator treats sends and values as Celery does."""

import runpy
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from unittest.mock import patch
from uuid import uuid4

import pytest

from echomq import EchoMQ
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


def test_examples_own_tests_pass_and_its_decorator_is_short_and_typed():
    plugins = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": "-p echomq.pytest_plugin -p no:cacheprovider"}
    done = python("-m", "pytest", "test_checkout.py", folder=EXAMPLE, **plugins)
    assert "2 passed" in done.stdout, done.stdout
    assert len(DECORATOR.read_text().splitlines()) <= 100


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


@pytest.mark.parametrize(("options", "attempts"), [({}, 1), ({"max_attempts": 2}, 2), ({"backoff": 0}, 3)], ids=str)
def test_task_has_one_attempt_unless_it_asks_for_retries(mq, shared_task, options, attempts):
    shared_task(name="fails", **options)(lambda: 1 / 0).delay()
    assert len(mq.drain_blocking(retries=True).runs) == attempts


def test_apply_async_sets_the_time_queue_and_id(mq, shared_task):
    task, when, task_id = shared_task()(echo), datetime.now(UTC) + timedelta(hours=2), uuid4()
    sent = task.apply_async([1], countdown=3_600, queue="low", task_id=task_id)
    assert (sent.state(), sent.queue, mq.find(task_id).id) == ("scheduled", mq.queue_name("low"), sent.id)
    for eta in (when, when.replace(tzinfo=None)):
        task.apply_async(kwargs={"value": 2}, eta=eta)
    mq.assert_enqueued(task.job.s(value=2), at=when, times=2)


def test_expires_counts_from_the_send_and_a_task_that_cannot_start_in_time_is_cancelled(mq, shared_task):
    task, when = shared_task(echo), datetime.now(UTC) + timedelta(hours=3)
    for expires in (when, 3 * 3_600):
        sent = task.apply_async(countdown=3_600, expires=expires)
        assert envelope(mq, sent)["expires_ms"] / 1_000 == pytest.approx(when.timestamp(), abs=1_800)
    late = task.apply_async(countdown=60, expires=30)
    assert (late.state(), late.info().error) == ("dead", "cancelled: expired")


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
            print("ending", order)
            transaction.set_rollback(order == "rolled back")
"""
    done = python("-c", program, folder=EXAMPLE)
    assert done.stdout.splitlines() == ["ending rolled back", "ending committed", "how was order committed?"], (
        done.stderr
    )
