"""A file that is imported from another folder has other job names, which a worker takes as aliases."""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any

import pytest

from echomq import EchoMQ, Every
from echomq.app.inspect.why_waiting.why import unknown_names
from support.apps import burst
from support.schedule_syncs import sync
from support.servers import Server

Imported = Callable[[str, str], Any]


@pytest.fixture
def imported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Imported:
    """The function `hello` of a file, which is imported under a name."""

    def function(file: str, name: str) -> Any:
        module = ModuleType(name)
        module.__file__ = str(tmp_path / file)
        monkeypatch.setitem(sys.modules, name, module)
        exec("def hello() -> str: return __name__", vars(module))
        return module.hello

    return function


@pytest.mark.parametrize("file", ["src/shop/tasks.py", "src/shop/tasks/__init__.py"])
def test_worker_runs_jobs_sent_under_a_longer_import_path_of_their_file(
    mq: EchoMQ, server: Server, imported: Imported, file: str
) -> None:
    mq.job(imported(file, "shop.tasks"))
    with EchoMQ(server.url, default_queue=mq.default_queue) as sender:
        sent = [sender.job(imported(file, name)).enqueue() for name in ("shop.tasks", "src.shop.tasks")]
        burst(mq)
        assert [job.get(10) for job in sent] == ["shop.tasks"] * 2
    assert list(mq.names) == ["shop.tasks.hello"]


def test_only_src_may_be_missing_from_a_name(mq: EchoMQ, imported: Imported) -> None:
    shop = mq.job(imported("src/shop/tasks.py", "src.shop.tasks"))
    mq.job(imported("billing/tasks.py", "billing.tasks"))
    assert [mq.names.get(name) for name in ("shop.tasks.hello", "tasks.hello")] == [shop, None]


def test_job_of_a_shorter_module_name_runs_only_if_that_name_is_an_alias(mq: EchoMQ, imported: Imported) -> None:
    hello = imported("billing/tasks.py", "billing.tasks")
    mq.job(hello)
    job = mq.remote("tasks.hello").enqueue()
    burst(mq, unknown_patience=0)
    assert "`aliases`" in job.info().error
    mq.job(aliases=["tasks.hello"])(hello)
    job.retry()
    burst(mq)
    assert job.get(0) == "billing.tasks"


def test_ambiguous_import_path_resolves_to_no_job(mq: EchoMQ, imported: Imported) -> None:
    shop = mq.job(imported("src/shop/tasks.py", "shop.tasks"))
    assert mq.names.get("src.shop.tasks.hello") is shop
    mq.remote("src.shop.tasks.hello", queue="theirs")
    assert mq.names.get("src.shop.tasks.hello") is None
    assert mq.names.get("other.shop.tasks.hello") is None


def test_explicit_job_name_takes_precedence_over_an_import_path_alias(mq: EchoMQ, imported: Imported) -> None:
    mq.job(imported("shop/tasks.py", "shop.tasks"))
    named = mq.job(name="tasks.hello")(imported("shop/mail.py", "shop.mail"))
    assert (mq.names.get("tasks.hello"), mq.names.get("shop.mail.hello")) == (named, None)


def test_schedule_keeps_its_next_run_when_the_import_path_changes(
    server: Server, queue: str, imported: Imported
) -> None:
    next_runs = set()
    for name in "shop.tasks", "src.shop.tasks", "shop.tasks":
        with EchoMQ(server.url, default_queue=queue) as mq:
            mq.job(schedule=Every(hours=1))(imported("src/shop/tasks.py", name))
            mq.run(sync(mq, mq.queues))
            (only,) = mq.schedules()
            assert only.name == only.job == f"{name}.hello"
            next_runs.add(only.next_run)
    assert len(next_runs) == 1


def test_import_path_aliases_are_not_reported_as_unknown_names() -> None:
    workers: Any = [SimpleNamespace(alive=True, jobs=("shop.tasks.hello", "send", "src.bills.send"))]
    names = ["tasks.hello", "src.shop.tasks.hello", "mail.tasks.hello", "hello", "mail.send", "bills.send"]
    assert unknown_names(names, workers) == ["tasks.hello", "mail.tasks.hello", "hello", "mail.send"]
