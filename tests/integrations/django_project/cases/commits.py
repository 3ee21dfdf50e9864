"""In an atomic block, every send waits for the commit. These cases run with and without the option "outbox"."""

import asyncio
import dataclasses
import os
from contextlib import closing, contextmanager, nullcontext, suppress
from functools import partial
from unittest import mock

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.conf import settings
from django.contrib.auth.models import Group
from django.db import connection, transaction
from django.test.utils import CaptureQueriesContext
from shop import tasks
from shop.framework import signals, task

from cases.base import Committing, InTransaction, refreshed
from cases.databases import with_options
from echomq import Depends, EchoMQ, InvalidInputError, Signal, Worker, chain, current_job, group, mint
from echomq.django import at_once, drain, mq
from echomq.django.models import OutboxRow
from echomq.wire.resp import raw

HAS_OUTBOX = settings.TASKS["default"]["OPTIONS"].get("outbox", False)
ran = tasks.ran


@mq.job
def note(text: str) -> str:
    ran.append(text)
    return text


@mq.job
def other() -> None: ...


@mq.job
def lines():
    yield "a"


@mq.job(lane="17", lane_ordered=True)
def book(text: str) -> None:
    ran.append(text)


@task(lane="17", lane_ordered=True)
def booked(text):
    ran.append(text)


@mq.job(max_attempts=1)
def sends_in_a_step(block_is_outside: bool) -> str:
    def send():
        with transaction.atomic():
            return note.enqueue("step")

    with transaction.atomic() if block_is_outside else nullcontext():
        return current_job().step("send", send).id


@mq.job
def sends_and_rolls_back() -> None:
    with rolled_back():
        note.enqueue("undone")
    note.enqueue("outside").cancel()


@mq.job
async def asends_and_rolls_back() -> None:
    def work():
        with rolled_back():
            note.enqueue("undone"), awaited(lambda: note.aenqueue("undone"))
        with transaction.atomic():
            note.enqueue("kept")

    await sync_to_async(work)()
    await (await note.aenqueue("outside")).acancel()


def in_a_block():
    with transaction.atomic():
        yield


@mq.job(max_attempts=1)
async def asends_in_its_dependencys_block(text: str, _: None = Depends(in_a_block)) -> None:
    await note.aenqueue(text)
    assert text == "kept"


@mq.job(backoff=0, max_attempts=2)
def sends_and_saves(own_id: str) -> None:
    done = current_job().cursor("rows", 0)
    ran.append(done.value)
    with transaction.atomic():
        note.options(own_id=own_id).after(hours=1).enqueue("a")
        done.save(1)
    raise KeyError


@contextmanager
def rolled_back():
    with transaction.atomic():
        yield
        transaction.set_rollback(True)


def awaited(send):
    """Send from a coroutine, as Django runs an async receiver of a signal."""

    async def receiver():
        return await send()

    return async_to_sync(receiver)()


def fan_out():
    return chain(note.s("a"), group(note.s("b"), note.s("c")))


WAYS = {
    "enqueue": (lambda: [note.enqueue("a")], "a"),
    "call": (lambda: [note.s("a").enqueue()], "a"),
    "with options": (lambda: [note.options(priority=1, expires=3600, own_id=mint()).enqueue("a")], "a"),
    "given id": (lambda: [note.options(id=mint()).enqueue("a")], "a"),
    "flow": (lambda: [*chain(note.s("a"), note.s("b")).enqueue()], "ba"),
    "last group": (lambda: fan_out().enqueue(), "bc"),
    "group": (lambda: group(note.s("a"), chain(note.s("b"), note.s("c"))).enqueue(), "ac"),
    "bulk": (lambda: mq.enqueue_many(iter([note.s("a"), chain(note.s("b"), note.s("c")), note.s("d")])), "acd"),
    "empty bulk": (lambda: [*mq.enqueue_many([]), *awaited(lambda: mq.aenqueue_many([]))], ""),
    "async": (lambda: [awaited(lambda: note.aenqueue("a")), awaited(note.s("b").aenqueue)], "ab"),
    "async flow": (lambda: [*awaited(chain(note.s("a"), note.s("b")).aenqueue), *awaited(fan_out().aenqueue)], "babc"),
    "async bulk": (lambda: awaited(lambda: mq.aenqueue_many([note.s("a"), note.s("b")])), "ab"),
}
"""Each way to send, with the results of the handles that it returns."""

USES = {
    "get": lambda job: job.get(0),
    "result": lambda job: asyncio.run(job.result(0)),
    "events": lambda job: list(job.events(0)),
    "stream": lambda job: list(job.stream(0)),
    "sse": lambda job: list(job.stream(0).sse_blocking()),
    "async stream": lambda job: awaited(lambda: anext(aiter(job.stream(0)))),
}
for name in ("cancel", "remove", "retry", "promote", "forget", "send_again"):
    USES[name] = lambda job, name=name: getattr(job, name)()
    USES[f"a{name}"] = lambda job, name=name: asyncio.run(getattr(job, f"a{name}")())
USES["signal"] = lambda job: job.signal(Signal("go", int), 1)


def refused(what, match=r"at_once\(\)"):
    with pytest.raises(InvalidInputError, match=match):
        what()


def take_id(job_id):
    with at_once():
        return other.options(id=job_id).enqueue()


class Refusals:
    """What a `TestCase` has in common with production."""

    def test_handle_refuses_what_only_the_server_could_answer_until_the_block_ends(self):
        with transaction.atomic():
            with transaction.atomic():
                job = lines.enqueue()
            for use in USES.values():
                refused(partial(use, job))
            stream = job.stream(20)
            assert (dataclasses.asdict(job)["id"], job.duplicate) == (job.id, False)
        drain()
        assert (job.get(0), list(stream), repr(job)) == (["a"], ["a"], repr(lines.handle(job.id)))

    def test_keyed_handle_tells_its_id_and_whether_it_is_a_duplicate_after_the_block(self):
        given, later = mint(), note.after(hours=1)
        for send in (
            lambda: later.options(own_id="own", result_ttl=0 if ran else 60).enqueue("a"),
            lambda: later.options(dedup="key").enqueue("a"),
            lambda: note.debounce("page", hours=1).enqueue("a"),
            lambda: chain(note.s("a"), note.options(own_id="flow").s("b")).enqueue().job,
            lambda: later.options(id=given).enqueue("a"),
        ):
            with transaction.atomic():
                first = send()
                ran.append("sent")
                second = send()
                refused(lambda job=second: job.duplicate, "`duplicate`.*at_once")
                with suppress(InvalidInputError):
                    assert second.id == given
                assert "waits for a commit" in repr(second)
            assert (first.duplicate, second.duplicate, second.id) == (False, True, first.id)
            assert second.keeps_result

    def test_send_under_an_id_and_an_own_id_of_an_earlier_transaction_is_a_duplicate(self):
        send = transaction.atomic(note.options(id=mint(), own_id="own").enqueue)
        assert [send("a").duplicate, send("a").duplicate] == [False, True]

    def test_handle_from_an_earlier_call_of_an_atomic_function_works_in_the_next(self):
        view = transaction.atomic(lambda work: work())
        job = view(lambda: note.enqueue("a"))
        drain()
        assert view(lambda: job.get(0)) == "a"

    def test_ordered_lane_needs_the_outbox_or_at_once(self):
        sends = (
            lambda: book.enqueue("job"),
            lambda: booked.enqueue("task"),
            lambda: mq.enqueue_many([note.s("beside"), chain(book.s("child"), note.s("parent"))]),
        )
        with with_options(outbox=False), transaction.atomic():
            for send in sends:
                refused(send, "ordered lane.*outbox.*at_once")
            with at_once():
                sends[0](), sends[1]()
        with transaction.atomic():  # the outbox can store neither
            refused(lambda: book.debounce("key", hours=1).enqueue("a"))
            refused(chain(note.s("a"), group(note.s("b"), book.s("c"))).enqueue)
        drain()
        assert ran == ["job", "task"]

    def test_step_that_sends_must_contain_its_atomic_block(self):
        inside, outside = sends_in_a_step.enqueue(False), sends_in_a_step.enqueue(True)
        drain()
        assert note.handle(inside.get(0)).get(0) == "step"
        assert "step 'send' writes in a transaction that it leaves open" in outside.info().error


class Committed(Refusals, Committing):
    def test_every_way_to_send_follows_the_transaction_and_its_savepoints(self):
        for name, (send, results) in WAYS.items():
            with rolled_back():
                undone = send()
            with self.assertNoLogs("echomq", "WARNING"), transaction.atomic():  # no job gets another id
                with rolled_back():
                    send()
                jobs = send()
                assert mq.enqueued() == [], name
                assert name == "with options" or all(job.state() == "absent" for job in jobs), name
            drain()
            assert "".join(job.get(0) for job in jobs if not job.duplicate) == results, name
            assert all(job.cancel() == "gone" for job in undone), name
            count = len(ran)
            send(), drain()
            assert len(ran) == 2 * count, name
            ran.clear()

    def test_every_way_to_send_waits_in_eager_mode(self):
        with mq.eager():
            for name, (send, results) in WAYS.items():
                with transaction.atomic():
                    jobs = send()
                    assert ran == [], name
                assert "".join(job.get(0) for job in jobs) == results, name
                ran.clear()
            with transaction.atomic():
                first, second = (note.options(own_id="own").enqueue(text) for text in "ab")
                job, result = note.enqueue("c"), tasks.echo.enqueue("d")
                ids = job.id, result.id
            assert (second.id, second.duplicate, ran) == (first.id, True, ["a", "c", "d"])
            assert ((job.id, result.id), result.return_value) == (ids, ["d", None])

    def test_job_that_raises_in_eager_mode_drops_no_other(self):
        with mq.eager(raise_errors=True), pytest.raises(ValueError, match="property name"), transaction.atomic():
            tasks.fails.enqueue(), note.enqueue("a")
        assert ran == ["a"]

    def test_jobs_and_tasks_go_in_order_before_the_programs_callbacks(self):
        @transaction.atomic
        def view():
            transaction.on_commit(lambda: ran.append(len(mq.enqueued())))
            transaction.on_commit(note.s("by hand").enqueue)
            transaction.on_commit(lambda: 1 / 0)
            note.enqueue("a"), tasks.echo.enqueue("b"), mq.enqueue_many([note.s("c")])

        with pytest.raises(ZeroDivisionError):
            view()
        drain()
        assert ran == [3, "a", "b", "c", "by hand"]

    def test_refusal_drops_no_job_and_is_raised_after_the_callbacks(self):
        other.options(own_id="taken").after(hours=1).enqueue()
        taken = note.options(own_id="taken")

        @transaction.atomic
        def view(call):
            call.enqueue(), chain(note.s("a"), note.s("b")).enqueue(), tasks.echo.enqueue("c")
            transaction.on_commit(note.s("d").enqueue)

        for call in (taken.s("refused"), chain(note.s("refused"), taken.s("refused"))):
            with with_options(outbox=False), pytest.raises(InvalidInputError, match=r"(?s)'taken'.*1 of its 3 jobs"):
                view(call)
            drain()
            assert sorted(ran) == [*"abcd"]
            ran.clear()

    def test_receiver_of_task_enqueued_that_raises_drops_no_task(self):
        def receive(**_):
            with transaction.atomic():
                ran.append("heard")
            raise KeyError

        signals.task_enqueued.connect(receive)
        self.addCleanup(signals.task_enqueued.disconnect, receive)
        with pytest.raises(KeyError), transaction.atomic():
            transaction.on_commit(lambda: ran.append("callback")), tasks.echo.enqueue(1), tasks.echo.enqueue(2)
        assert (len(mq.enqueued()), ran) == (2, ["heard", "heard", "callback"])

    def test_cursor_moves_past_a_send_unless_it_was_refused(self):
        other.options(own_id="taken").after(hours=1).enqueue()
        for own_id in ("taken", "free"):
            sends_and_saves.enqueue(own_id)
            with with_options(outbox=False):
                drain(retries=True)
        assert ran == [0, 0, 0, 1]

    def test_invalid_send_raises_inside_the_block_and_holds_nothing(self):
        def calls():
            yield note.s("a")
            raise LookupError

        far = mq.remote("far", queue="x" * 5_000)
        with transaction.atomic():
            refused(lambda: mq.enqueue_many([note.s("a"), far.s()]), "characters")
            refused(chain(far.s(), note.s("b")).enqueue, "characters")
            refused(fan_out().members[1].enqueue, "whole chain")
            with pytest.raises(LookupError):
                mq.enqueue_many(calls())
        assert mq.enqueued() == []

    def test_job_whose_id_is_taken_before_the_commit_gets_another(self):
        with self.assertLogs("echomq", "WARNING") as logs, transaction.atomic():
            jobs = [note.enqueue("a"), note.options(priority=1).enqueue("b"), note.options(dedup="k").enqueue("c")]
            jobs += [chain(note.s("d"), note.s("e")).enqueue().job]
            with with_options(outbox=False):
                jobs += [*chain(note.s("f"), note.s("g")).enqueue(), *fan_out().enqueue()]
            taken = {take_id(jobs[at].id).id for at in (0, 1, 3, 5, 7)}
        drain()
        assert [job.get(0) for job in jobs] == [*"abcegfbc"]
        assert all(any(job_id in line for line in logs.output) for job_id in taken)

    def test_at_once_sends_jobs_and_tasks_despite_a_rollback(self):
        with rolled_back():
            with at_once():
                note.enqueue("a"), tasks.echo.enqueue("b"), awaited(lambda: note.aenqueue("c"))
            with with_options(outbox=False, enqueue_on_commit=False):
                note.enqueue("d"), tasks.echo.enqueue("e")
            note.enqueue("undone")
        drain()
        assert ran == [*"abcde"]

    def test_job_ignores_the_block_and_the_at_once_of_its_caller(self):
        with transaction.atomic(), at_once():
            sends_and_rolls_back.enqueue()
            drain(raise_errors=True)
        assert (ran, mq.enqueued()) == ([], [])

    def test_sends_follow_the_blocks_of_a_job_in_a_worker(self):
        jobs = [sends_and_rolls_back.enqueue(), asends_and_rolls_back.enqueue()]
        asends_in_its_dependencys_block.enqueue("undone"), asends_in_its_dependencys_block.enqueue("kept")
        Worker(mq, burst=True, concurrency=1).run()
        assert ([job.get(0) for job in jobs], [text for text in ran if text != "outside"]) == ([None] * 2, ["kept"] * 2)

    def test_transaction_checks_each_queue_once(self):
        def checks():
            return len([call for (call,), _ in run.call_args_list if getattr(call, "verb", "") == "check send"])

        with with_options(outbox=False), mock.patch.object(mq, "run", wraps=mq.run) as run:
            for count in (2, 4):
                with rolled_back():
                    note.enqueue("a"), tasks.echo.enqueue(1), transaction.on_commit(int)
                    chain(note.options(queue="mail").s("b"), note.s("c")).enqueue()
                    mq.enqueue_many(note.options(queue=queue).s("d") for queue in ("mail", "default"))
                assert checks() == count

    def test_full_server_rolls_a_transaction_back_unless_the_outbox_has_its_jobs(self):
        mq.run(raw("CONFIG", "SET", "maxmemory", "1"))
        self.addCleanup(mq.run, raw("CONFIG", "SET", "maxmemory", "0"))
        sends = (note.s("a").enqueue, partial(tasks.echo.enqueue, 1), fan_out().enqueue)
        for number, send in enumerate(sends):
            with suppress(Exception), transaction.atomic():
                Group.objects.create(name=number)
                send()
        assert Group.objects.count() == OutboxRow.objects.count() == (2 if HAS_OUTBOX else 0)

    def test_large_bulk_send_keeps_its_order_and_inserts_many_rows_with_each_statement(self):
        job = book if HAS_OUTBOX else note
        with transaction.atomic(), CaptureQueriesContext(connection) as queries:
            handles = mq.enqueue_many(job.s(str(number)) for number in range(520))
        assert len(queries) == (3 if HAS_OUTBOX else 0)
        assert [(each.id, each.args) for each in mq.enqueued()] == [
            (handle.id, (str(number),)) for number, handle in enumerate(handles)
        ]

    def test_without_autocommit_a_job_is_sent_at_once_with_a_warning(self):
        transaction.set_autocommit(False)
        self.addCleanup(transaction.set_autocommit, True)
        self.addCleanup(transaction.rollback)
        with self.assertLogs("echomq", "WARNING") as logs, transaction.atomic():
            assert note.enqueue("a").cancel() == "dead"
        assert "autocommit is off" in logs.output[0]

    def test_coroutine_outside_a_block_or_after_its_caller_sends_at_once(self):
        async def later(began):
            await began.wait()
            return await note.aenqueue("late")

        async def outlived():
            began = asyncio.Event()
            waiting = await asyncio.to_thread(start_later, asyncio.get_running_loop(), began)
            began.set()
            return await asyncio.wrap_future(waiting)

        def start_later(loop, began):
            async def start():
                return asyncio.run_coroutine_threadsafe(later(began), loop)

            return async_to_sync(start)()

        with rolled_back():
            asyncio.run(outlived())
        awaited(lambda: note.aenqueue("no block"))
        assert len(mq.enqueued()) == 2

    def test_blocking_send_on_a_loop_follows_the_loops_connection(self):
        async def in_a_notebook():
            with closing(connection), rolled_back():
                note.enqueue("undone")

        with mock.patch.dict(os.environ, DJANGO_ALLOW_ASYNC_UNSAFE="1"), mock.patch("warnings.warn"):
            asyncio.run(in_a_notebook())
        assert mq.enqueued() == []

    def test_app_of_ones_own_does_not_wait(self):
        with EchoMQ(os.environ["SERVER"]) as own, own.testing(os.environ["SERVER"]), rolled_back():
            assert own.remote("job").enqueue().state() == "pending"


class Uncommitted(Refusals, InTransaction):
    def test_job_is_sent_at_once_and_adds_no_callback_but_a_task_waits_for_the_capture(self):
        with self.captureOnCommitCallbacks() as callbacks, mock.patch.object(mq, "run") as run:
            with transaction.atomic():
                note.enqueue("in a block")
                result = tasks.echo.enqueue("task")
            booked.enqueue("outside a block")
        assert (len(callbacks), run.call_count) == (2, 0)
        assert (note.enqueue("outside").cancel(), [each.args for each in mq.enqueued()]) == ("dead", [("in a block",)])
        callbacks[0](), callbacks[0](), drain()
        assert (refreshed(result).status, ran) == ("SUCCESSFUL", ["in a block", "task"])

    def test_ordered_lane_is_accepted_if_production_has_the_outbox(self):
        with suppress(InvalidInputError), transaction.atomic(), self.assertNumQueries(0):
            book.enqueue("a")
        assert len(mq.enqueued()) == HAS_OUTBOX
