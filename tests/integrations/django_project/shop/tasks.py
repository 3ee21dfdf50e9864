import asyncio
import contextlib
import functools
import json
import logging
import os
import threading
from datetime import UTC, datetime, timedelta

import django_tasks
from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group
from django.core.cache import caches
from django.db import connection, transaction
from django.urls import reverse

from echomq import Depends, Discard, Hours, Snooze, Suspended, current_job
from echomq.django import mq
from shop.framework import task

ran = []


@task
def echo(tag: int, more: Undefined = None):  # noqa: F821
    ran.append(tag)
    return tag, more


@django_tasks.task(queue_name="mail", priority=3)
def of_the_backport():
    return "backport"


@task(backend="dummy")
def for_another_backend():
    return "adopted"


def with_a_guest(function):
    @functools.wraps(function)
    def wrapper():
        return function("Ada")

    return wrapper


@task
@with_a_guest
def greet(name):
    return name


@task(lane_by="tenant", takes_context=True)
def greet_tenant(context, tenant): ...


def passes_on(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


def takes_a_tenant(function):
    @functools.wraps(function)
    def wrapper(tenant):
        return function("Ada", tenant)

    return wrapper


@task(lane="books", lane_by="account", lane_ordered=True, backoff=3_600, during=Hours("00:00-24:00", tz="UTC"))
def book(account, entry):
    ran.append(entry)
    if len(ran) == 1:
        raise OSError("busy")


TODAY = datetime.now(UTC).date()


@task(during=Hours("00:00-24:00", tz="UTC", exclude=(TODAY, TODAY + timedelta(days=3))))
def next_week():
    ran.append("next week")


@task(lane_by="tenant")
@transaction.atomic
def sync_page(page, tenant): ...


@task(lane_by="tenant")
@passes_on
@takes_a_tenant
def greet_guest(name, tenant): ...


@task
@passes_on
async def acount_decorated():
    return await Group.objects.acount()


@task(takes_context=True, priority=1, meta={"team": "shop"})
def describes_itself(context):
    ran.append(context.task_result.task)
    return dict(current_job().meta)["team"]


@task(takes_context=True, backend="dummy")
def describes_itself_elsewhere(context):
    context.task_result.refresh()
    ran.append(context.task_result.task)


@task
def surroundings():
    ran.append(caches["default"])
    return reverse("admin:index")


@task
async def asurroundings():
    await caches["default"].aget("key")
    ran.append(caches["default"])
    return reverse("admin:index")


@task(process=True)
def link_apart():
    return reverse("admin:index")


@task
def sends_as_steps():
    job = current_job()
    ran.append(job.step("mail", echo.using(priority=4).enqueue, "step", more=[1]))
    ran.append(job.step("other", for_another_backend.enqueue))
    job.sleep("nap", hours=1)


@task
def returns_too_much():
    return "x" * 2_000_000


@task
def reads_as_a_step(result_id):
    ran.append(current_job().step("read", returns_too_much.get_result, result_id))
    current_job().sleep("nap", hours=1)


@task
async def asends_as_a_step():
    ran.append(await current_job().astep("mail", echo.aenqueue, "astep"))
    await current_job().asleep("nap", hours=1)


@task
def raises(how):
    if how == "discards":
        raise Discard("no such order")
    if how == "group":
        raise ExceptionGroup("both", [KeyError(1), OSError()])
    raise OSError(how) from (KeyError(1) if how == "caused" else None)


@task
def returns_no_valid_json(kind):
    return {"nan": {"mean": float("nan")}, "surrogate": ["\ud800"], "object": object()}[kind]


@task(max_attempts=3)
def returns_no_valid_json_with_retries(kind):
    return returns_no_valid_json.call(kind)


@task
def warns():
    for name in ("django.request", "shop"):
        logging.getLogger(name).warning("a warning of %s", name)


@task
def fails():
    json.loads("{")


@task
def returns_snooze():
    return Snooze(60)


@task
async def areturns_snooze():
    return Snooze(60)


def _rows():
    yield Group.objects.count()


async def _arows():
    yield await Group.objects.acount()


async def _count():
    return _arows()


_WORK = {"generator": _rows, "async generator": _arows, "coroutine": _count}


@task
def returns_work(kind):
    return _WORK[kind]()


@task
async def areturns_work(kind):
    return _WORK[kind]()


@task
def notes_its_queue(success):
    ran.append(current_job().queue)


@task(queue_name="mail")
def notes_its_mail_queue(success):
    ran.append(current_job().queue)


@task
def returns_no_json():
    return object()


@task
def note_death(failure):
    ran.append(failure["name"])


@task(on_dead=note_death, aliases=["shop.tasks.former"], lane="acme")
def dies():
    raise KeyError("dead")


def _on_attempt(context, number):
    if context.attempt < number:
        raise KeyError(context.attempt)
    return context.attempt, len(context.task_result.errors), context.task_result.id


@task(takes_context=True, max_attempts=30, backoff=[3600])
def retried(context, number):
    return _on_attempt(context, number)


@task(takes_context=True, backoff=[3600])
async def aretried(context, number):
    return _on_attempt(context, number)


@task
def waits():
    current_job().sleep("nap", hours=1)


@task
async def swallows_its_wait():
    with contextlib.suppress(Suspended):
        await current_job().asleep("nap", hours=1)


@task
def repeats_a_name():
    for _ in range(2):
        current_job().step("page", int)


@task
def snoozes():
    raise Snooze(hours=1)


@task(timeout=0.01)
async def atimes_out():
    await asyncio.Event().wait()


@task(timeout=0.01)
def times_out():
    while not current_job().cancelled:
        threading.Event().wait(0.005)


@task(takes_context=True)
def looks_at_itself(context):
    stored = looks_at_itself.get_result(context.task_result.id)
    return [[each.status, each.attempts] for each in (context.task_result, stored)]


@task
def count():
    return Group.objects.count()


@task
async def acount():
    return await Group.objects.acount()


@task(process=True)
def count_apart():
    return Group.objects.count()


@task(process=True)
def parent_process():
    return os.getppid()


@mq.job(max_attempts=1)
async def count_by_dependency(found: int = Depends(lambda: Group.objects.count())) -> int:
    return found


@task
def sends_more():
    echo.enqueue("at once")
    with transaction.atomic():
        echo.enqueue("committed")
    with transaction.atomic():
        echo.enqueue("rolled back")
        transaction.set_rollback(True)


def _database_process():
    with connection.cursor() as cursor:
        cursor.execute("select pg_backend_pid()")
        return cursor.fetchone()[0]


@mq.job(max_attempts=1)
def query() -> int:
    return _database_process()


@mq.job(max_attempts=1)
async def aquery() -> int:
    return await sync_to_async(_database_process)()


@mq.job(max_attempts=1, process=True)
def query_apart() -> int:
    return _database_process()


@task
def names():
    yield from Group.objects.values_list("name", flat=True)
    raise OSError


@task(max_attempts=2, backoff=0)
def exports():
    if not (done := current_job().cursor("rows", 0)).value:
        yield 1
        done.save(1)
        raise OSError


@task
async def anames():
    async for group in Group.objects.all():
        yield group.name
