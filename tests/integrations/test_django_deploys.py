"""Two versions of a Django project side by side, with a task in lanes that workers import only on demand."""

from contextlib import ExitStack, closing

import pytest

from echomq import EchoMQ
from echomq.app.inspect.workers import unknown_scheduled, workers
from echomq.protocol.verbs.declined import last_runnable
from support.servers import wait_until
from support.subprocesses import Process, python

SETTINGS = """
import os
SECRET_KEY, USE_TZ, INSTALLED_APPS = "x", True, ["echomq.django", "shop"]
BACKEND = {"BACKEND": "echomq.django.Backend", "QUEUES": [os.environ["QUEUE"]]}
TASKS = {"default": BACKEND | {"OPTIONS": {"url": os.environ["ECHOMQ_URL"]}}}
"""
EMAILS = """
import os, time
from pathlib import Path
from django.tasks import task

@task(queue_name=os.environ["QUEUE"], lane_by="shop")
def welcome({parameters}):
    print(shop, flush=True)
    while not Path("../go").exists():
        time.sleep(0.01)
"""
SET_UP = "import django; django.setup()\n"
WORKER = f"""{SET_UP}
from echomq import Worker
from echomq.worker.execution import declining
from echomq.django import mq
declining._DELAY_MS, declining._SEARCH_S = 3_600_000, 0
Worker(mq, concurrency=1, unknown_patience=0.001).run()
"""
SENDER = f"""{SET_UP}
from shop.emails import welcome
for shop in ["large"] * 8 + ["small"]:
    print(welcome.enqueue(shop, language="de").id)
"""


@pytest.mark.slow
def test_worker_imports_a_scheduled_task_and_reports_only_the_one_that_it_cannot_find(
    tmp_path, server, queue, monkeypatch
):
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "settings")
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop" / "__init__.py").touch()
    (tmp_path / "settings.py").write_text(SETTINGS)
    (tmp_path / "shop" / "emails.py").write_text(EMAILS.format(parameters="shop"))
    with EchoMQ(server.url, default_queue=queue) as mq:
        for name in ("welcome", "gone"):
            mq.job(name=f"shop.emails.{name}")(lambda: None).every(days=1, first_in=3_600, name=name).register()
        with closing(Process(tmp_path, "", server, queue, command=("-c", WORKER))):
            wait_until(lambda: mq.run(unknown_scheduled(queue)) == [({"shop.emails.gone": ["gone"]}, True)])


@pytest.mark.slow
def test_tasks_with_a_new_argument_wait_for_the_new_worker_and_their_lanes_take_turns(
    tmp_path, server, queue, monkeypatch
):
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "settings")
    for version, parameters in (("old", "shop"), ("new", "shop, language='en'")):
        (tmp_path / version / "shop").mkdir(parents=True)
        (tmp_path / version / "settings.py").write_text(SETTINGS)
        (tmp_path / version / "shop" / "__init__.py").touch()
        (tmp_path / version / "shop" / "emails.py").write_text(EMAILS.format(parameters=parameters))

    with ExitStack() as stack, EchoMQ(server.url, default_queue=queue) as mq:

        def start(version):
            return stack.enter_context(closing(Process(tmp_path / version, "", server, queue, command=("-c", WORKER))))

        mq.remote("shop.emails.welcome").enqueue("first")
        new = start("new")
        new.expect("first")
        wait_until(lambda: any(worker.jobs for worker in mq.run(workers([queue]))), what="the task in the heartbeat")
        old = start("old")
        sent = python("-c", SENDER, folder=tmp_path / "new", ECHOMQ_URL=server.url, QUEUE=queue)
        ids = sent.stdout.split()
        assert len(ids) == 9, sent.stderr
        wait_until(lambda: all(mq.run(last_runnable(queue, job_id)) for job_id in ids), what="all tasks are declined")
        old.close()
        (tmp_path / "go").touch()
        shops = [new.line() for _ in ids]
        assert shops.index("small") <= 1
        assert mq.queue(queue).info().dead == 0
