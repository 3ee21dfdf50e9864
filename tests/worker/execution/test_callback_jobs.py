"""Callbacks are enqueued atomically with their job's outcome, with a record of what happened."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import nullcontext
from datetime import timedelta
from typing import Any

import msgspec
import pydantic
import pytest
from pydantic import BaseModel

from echomq import (
    Cancel,
    Discard,
    EchoMQ,
    Every,
    Failure,
    Snooze,
    Success,
    Worker,
    chain,
    current_job,
    jobs,
    may_fail,
    mint,
)
from echomq.errors import JobDefinitionError, ResultError
from echomq.protocol.keys import keys
from support.apps import burst, envelope, live_worker, orphaned
from support.servers import Server, wait_until


@pytest.fixture
def received(mq: EchoMQ) -> list[Success | Failure]:
    """What the callbacks `success` and `failure` of the app were given, in order."""
    out: list[Success | Failure] = []

    @mq.job(name="success")
    def success(reported: Success) -> None:
        out.append(reported)

    @mq.job(name="failure")
    async def failure(reported: Failure) -> None:
        out.append(reported)

    return out


def followed(mq: EchoMQ, body: Callable[..., Any], **options: Any) -> Any:
    return mq.job(name="work", on_success="success", on_failure="failure", on_dead="failure", **options)(body)


def test_on_success_receives_a_success_record_with_result_and_arguments(
    mq: EchoMQ, queue: str, received: list[Any]
) -> None:
    def work(n: int, *, word: str = "") -> dict[str, int]:
        return {"n": n}

    job = followed(mq, work).options(meta={"tenant": 1}).enqueue(5, word="x")
    burst(mq)
    assert received == [Success(job.id, "work", queue, 1, {"n": 5}, [5], {"word": "x"}, {"tenant": 1})]


def test_on_failure_runs_after_each_failure_and_on_dead_after_the_last(
    mq: EchoMQ, queue: str, received: list[Any]
) -> None:
    def work(n: int) -> None:
        raise ValueError(n)

    job = followed(mq, work, max_attempts=2, backoff=0.001).enqueue(5)
    burst(mq)
    wait_until(lambda: len(received) == 3 or burst(mq))
    first, *last = received
    assert (first.id, first.name, first.queue, first.args, first.kwargs) == (job.id, "work", queue, [5], {})
    assert (first.attempt, first.dead, first.retry_in_ms) == (1, False, 1)
    assert [(each.attempt, each.dead, each.retry_in_ms) for each in last] == [(2, True, None)] * 2
    assert all(each.error.startswith("ValueError: 5\n") and "raise ValueError(n)" in each.error for each in received)


@pytest.mark.parametrize("instruction", ["snooze", "discard"])
def test_snooze_runs_no_callback_and_discard_runs_only_one(mq: EchoMQ, received: list[Any], instruction: str) -> None:
    def work() -> None:
        raise Snooze(hours=1) if instruction == "snooze" else Discard("of no use")

    followed(mq, work).enqueue()
    burst(mq)
    assert [each.error for each in received] == ([] if instruction == "snooze" else ["discarded: of no use"])


@pytest.mark.parametrize("raised", [ValueError("caf\udce9"), Discard("caf\udce9")])
def test_error_with_lone_surrogate_reaches_callbacks_escaped(
    mq: EchoMQ, received: list[Any], raised: Exception
) -> None:
    def work() -> None:
        raise raised

    followed(mq, work, max_attempts=1).enqueue()
    burst(mq)
    assert len(received) == (1 if isinstance(raised, Discard) else 2)
    assert all("caf\\udce9" in each.error and each.dead for each in received)


def test_on_dead_runs_for_an_expired_job_but_not_for_a_cancelled_one(mq: EchoMQ, received: list[Any]) -> None:
    work = followed(mq, lambda n: None)
    waits = work.after(hours=1).enqueue(1)
    waits.cancel("not wanted")
    late = work.options(expires=timedelta(milliseconds=1)).enqueue(2)
    wait_until(lambda: mq.run(jobs.pending_size(mq.default_queue)) == 1)
    wait_until(lambda: mq.server_ms() > envelope(mq, late)["expires_ms"], what="it has expired")
    burst(mq)
    assert {(each.id, each.attempt, each.error.split(":")[0], tuple(each.args)) for each in received} == {
        (late.id, 1 if received[-1].attempt else 0, "expired", (2,)),
    }
    assert all(each.dead for each in received)


def test_on_dead_runs_when_a_job_exceeds_max_stalled(
    mq: EchoMQ, server: Server, queue: str, received: list[Any]
) -> None:
    job = followed(mq, lambda n: None).enqueue(1)
    with server.client() as client:
        for lapse in range(1, 4):
            mq.run(jobs.claim(queue))
            client.execute("ZADD", f"emq:{{{queue}}}:active", 1, job.id)
            mq.run(jobs.sweep(queue, max_stalled=3))
            assert (client.execute("LLEN", f"emq:{{{queue}}}:owed") == 1) == (lapse == 3)
    burst(mq)
    (reported,) = received
    assert (reported.id, reported.error, reported.dead, reported.attempt, reported.args) == (
        job.id,
        "stalled",
        True,
        1,
        [1],
    )


@pytest.mark.parametrize("host", ["worker", "eager"])
def test_on_dead_runs_for_no_kind_of_cancellation(mq: EchoMQ, received: list[Any], host: str) -> None:
    released = []
    parent, release = mq.job(name="parent", on_dead="failure")(lambda: None), mq.job(name="release")(released.append)

    @mq.job(name="child", on_dead="failure")
    def child(how: str) -> None:
        if how == "discards after a request":
            mq.cancel(current_job().id)
        raise {"cancels": Cancel("paid"), "snoozes": Snooze(3_600)}.get(how, Discard(how))

    with mq.eager() if host == "eager" else nullcontext():
        chain(child.s("cancels"), parent.s(), parent.s()).enqueue()
        chain(may_fail(child.s("cancels")), release.s("always")).enqueue()
        child.enqueue("snoozes").cancel()
        failed = chain(child.s("fails"), parent.s()).enqueue()
        if host == "worker":
            mq.job(name="gathers", on_dead="failure")(
                lambda: current_job().gather("all", [child.s("cancels")])
            ).enqueue()
            chain(child.s("discards after a request"), parent.s()).enqueue()
            burst(mq)
    assert sorted(each.id for each in received) == sorted([failed.job.id, failed.children[0].job.id])
    assert released == ["always"]


def test_callback_that_an_earlier_release_owes_for_a_cancelled_job_still_runs(
    mq: EchoMQ, server: Server, queue: str, received: list[Any]
) -> None:
    job = followed(mq, lambda: None).enqueue()
    job.cancel()
    with server.client() as client:
        entry = "\0".join([job.id, "0", "0", "0", str(client.now_ms()), "9", 'cancelled{"v":1,"job":"work"}'])
        client.execute("RPUSH", keys(queue).owed, entry)
    burst(mq)
    assert [(each.id, each.error) for each in received] == [(job.id, "cancelled")]


@pytest.mark.parametrize("host", ["worker", "eager"])
@pytest.mark.parametrize("given", ["as a job", "by name", "with options", "with the send"])
@pytest.mark.parametrize("named", [None, "default", "mail"])
def test_callback_runs_in_the_queue_that_it_names_or_else_in_that_of_its_job(
    mq: EchoMQ, queue: str, host: str, given: str, named: str | None
) -> None:
    seen, queues = [], {None: None, "default": queue, "mail": f"{queue}-mail"}
    notify = mq.job(name="notify", queue=queues[named])(lambda success: seen.append(current_job().queue))
    callback = {"as a job": notify, "by name": "notify", "with options": notify.options(priority=1)}.get(given)
    convert = mq.job(name="convert", queue=f"{queue}-video", on_success=callback)(lambda: None)
    with mq.eager() if host == "eager" else nullcontext():
        convert.options(on_success=None if callback else notify).enqueue()
        if host == "worker":
            burst(mq)
    assert seen == [queues[named] or f"{queue}-video"]


def test_queue_in_a_callbacks_options_overrides_that_of_its_definition(mq: EchoMQ, queue: str) -> None:
    seen = []
    notify = mq.job(name="notify", queue=f"{queue}-mail")(lambda success: seen.append(current_job().queue))
    mq.job(name="convert", on_success=notify.options(queue=queue))(lambda: None).enqueue()
    burst(mq)
    assert seen == [queue]


@pytest.mark.parametrize("known_by", ["the sender's code", "the sender's remote job", "the worker's remote job"])
def test_callback_reaches_its_queue_although_the_worker_lacks_its_code(
    mq: EchoMQ, server: Server, queue: str, known_by: str
) -> None:
    mail = f"{queue}-other"
    mq.job(name="convert")(lambda: None)
    with EchoMQ(server.url, default_queue=queue) as sender:
        if known_by == "the sender's code":
            callback = sender.job(name="notify", queue=mail)(lambda success: None)
        elif known_by == "the sender's remote job":
            callback = sender.remote("notify", queue=mail)
        else:
            callback = mq.remote("notify", queue=mail).name
        sender.remote("convert").options(on_success=callback).enqueue()
    burst(mq, queues=[queue])
    assert mq.queue(mail).info().pending == 1


def test_unannotated_callback_receives_a_plain_dict(mq: EchoMQ, queue: str) -> None:
    seen: list[dict[str, Any]] = []

    @mq.job(name="loose")
    def loose(reported):  # type: ignore[no-untyped-def]
        seen.append(reported)

    job = mq.job(name="work", on_success=loose)(lambda: {"a": 1}).enqueue()
    burst(mq)
    assert (seen[0]["type"], seen[0]["id"]) == ("success", job.id)
    assert seen[0]["result"] == {"a": 1}


@pytest.mark.parametrize("host", ["worker", "eager"])
@pytest.mark.parametrize("suffix", ["", "-other"], ids=["same queue", "other queue"])
def test_large_arguments_and_a_large_result_reach_the_callback_whole(
    mq: EchoMQ, queue: str, host: str, suffix: str
) -> None:
    seen, text = [], "x" * 600_000
    archive = mq.job(name="archive", queue=queue + suffix)(lambda success: seen.append(success))
    with mq.eager() if host == "eager" else nullcontext():
        mq.job(name="work", on_success=archive)(lambda text: text.upper()).enqueue(text)
        if host == "worker":
            burst(mq)
    assert [(each["args"], each["result"]) == ([text], text.upper()) for each in seen] == [True]


@pytest.mark.parametrize("host", ["worker", "eager"])
@pytest.mark.parametrize(("make", "why"), [(set, "set: a set arrives as"), (lambda: "x" * 2_000_000, "max_payload")])
def test_reading_a_result_that_could_not_be_stored_raises_result_error(
    mq: EchoMQ, received: list[Any], host: str, make: Callable[[], object], why: str
) -> None:
    with mq.eager() if host == "eager" else nullcontext():
        job = followed(mq, lambda n: make()).enqueue(5)
        if host == "worker":
            burst(mq)
    (success,) = received
    assert (success.id, success.args, why in success.result_error) == (job.id, [5], True)
    with pytest.raises(ResultError, match=f"job {job.id}: it is done, but its result could not be kept, .*{why}"):
        _ = success.result


def test_success_without_its_result_can_be_shown_compared_and_sent_on(mq: EchoMQ, received: list[Any]) -> None:
    success = Success(mint(), "work", "queue", 1, result_error="too large")
    assert "result_error='too large'" in repr(success)
    assert msgspec.convert(msgspec.to_builtins(success), Success) == success
    followed(mq, lambda: None)
    mq.jobs["success"].enqueue(success)
    burst(mq)
    assert received == [success]


class Note(BaseModel):
    text: str = ""


def test_success_without_its_result_can_be_sent_beside_a_model(mq: EchoMQ) -> None:
    @mq.job(name="both")
    def both(success: Success, note: Note) -> list[str]:
        return [success.result_error, *note.model_fields_set]

    job = both.enqueue(Success(mint(), "work", "queue", 1, result_error="too large"), Note())
    burst(mq)
    assert job.get(0) == ["too large"]


@pytest.mark.slow
def test_outcome_that_exceeds_the_servers_limit_is_reported(start_server, caplog: pytest.LogCaptureFixture) -> None:
    with EchoMQ(start_server(options=["--proto-max-bulk-len", str(1 << 20)]).url) as mq:
        told = mq.job(name="told")(lambda success: None)
        mq.job(name="echo", on_success=told)(lambda text: text).enqueue("x" * 600_000)
        with live_worker(mq):
            wait_until(lambda: "proto-max-bulk-len" in caplog.text, what="the error in the log")


def test_dict_has_either_the_result_or_the_reason_why_it_was_not_stored(mq: EchoMQ) -> None:
    seen = []
    keys_of = mq.job(name="keys")(lambda success: seen.append(success.keys() & {"result", "result_error"}))
    for body in (lambda: None, lambda: {1}):
        mq.job(name=f"work{len(seen)}", on_success=keys_of)(body).enqueue()
        burst(mq)
    assert seen == [{"result"}, {"result_error"}]


class StrictSuccess(pydantic.BaseModel, extra="forbid"):
    type: str
    id: str
    name: str
    queue: str
    attempt: int
    result: Any
    args: Any
    kwargs: Any
    meta: Any


def test_callback_may_take_a_model_that_forbids_other_fields(mq: EchoMQ) -> None:
    seen = []

    @mq.job(name="strict")
    def strict(success: StrictSuccess) -> None:
        seen.append(success.result)

    mq.job(name="work", on_success=strict)(lambda: 3).enqueue()
    burst(mq)
    assert seen == [3]


@pytest.mark.parametrize(("prefix", "lane"), [(None, "alert"), ("teams", "teams:alert")])
def test_callback_with_lane_by_that_a_sender_gives_by_name_runs_in_a_lane_of_its_own(
    mq: EchoMQ, server: Server, queue: str, prefix: str | None, lane: str
) -> None:
    lanes = []

    @mq.job(name="alert", lane=prefix, lane_by="team", lane_rate="1/1h")
    def alert(success: Success, team: str = "ops") -> None:
        lanes.append(current_job().lane)

    mq.job(name="work")(lambda: None)
    with EchoMQ(server.url, default_queue=queue) as sender:
        sender.enqueue_many([sender.remote("work").options(on_success="alert").s()] * 2)
    burst(mq)
    assert (lanes, mq.lane(lane).depth()) == ([mq.lane(lane).id], 1), "the lane's rate holds the second callback back"


def test_callback_without_lane_by_gets_no_lane_of_its_own(mq: EchoMQ) -> None:
    lanes = []
    mq.job(name="alert")(lambda success: lanes.append(current_job().lane))
    mq.job(name="work", on_success="alert")(lambda: None).enqueue()
    burst(mq)
    assert lanes == [None]


def test_a_callback_may_have_callbacks(mq: EchoMQ) -> None:
    seen: list[str] = []

    @mq.job(name="last")
    def last(reported: Success) -> None:
        seen.append(reported.name)

    @mq.job(name="first", on_success=last)
    def first(reported: Success) -> None:
        seen.append(reported.name)

    mq.job(name="work", on_success=first)(lambda: None).enqueue()
    burst(mq)
    assert seen == ["work", "first"]


def test_on_success_runs_once_per_job_when_mixed_with_jobs_without_callbacks(mq: EchoMQ, received: list[Any]) -> None:
    plain = mq.job(name="plain")(lambda: None)
    work = followed(mq, lambda: None)
    mq.enqueue_many([each.s() for each in (plain, work) for _ in range(20)])
    burst(mq)
    assert len(received) == 20


def test_callback_enqueue_error_is_logged_and_the_job_still_completes(
    mq: EchoMQ, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    mq.job(name="success")(lambda reported: None)
    mq.job(name="work", on_success="success")(lambda: None).enqueue()
    monkeypatch.setattr("echomq.worker.execution.callback_jobs.mint", lambda: 1 // 0)
    worker = Worker(mq, burst=True)
    worker.run()
    assert worker.consumers[0].tally.completed == 1
    assert [record.getMessage() for record in caplog.records if "could not enqueue its callback" in record.getMessage()]
    assert logging.ERROR in {record.levelno for record in caplog.records}


# Written wrongly


def refusal(mq: EchoMQ) -> str:
    with pytest.raises(JobDefinitionError) as caught:
        burst(mq)
    return str(caught.value)


def test_unknown_callback_name_raises_job_definition_error(mq: EchoMQ) -> None:
    mq.job(name="success")(lambda reported: None)
    mq.job(name="work", on_dead="sucess")(lambda: None)
    assert refusal(mq).startswith(
        "on_dead of job 'work' names 'sucess', which is not a job of this app; nearest: 'success'"
    )


def test_callback_with_two_required_parameters_is_refused(mq: EchoMQ) -> None:
    @mq.job(name="success")
    def success(reported: Success, more: int) -> None: ...

    mq.job(name="work", on_success=success)(lambda: None)
    assert "must take one argument, a Success: " in refusal(mq)


def test_callback_annotated_with_the_wrong_record_type_is_refused(mq: EchoMQ) -> None:
    @mq.job(name="failure")
    def failure(reported: Success) -> None: ...

    mq.job(name="work", on_dead=failure)(lambda: None)
    assert "must take one argument, a Failure: " in refusal(mq)


def test_same_callback_can_serve_on_success_and_on_dead(mq: EchoMQ) -> None:
    seen: list[str] = []

    @mq.job(name="both")
    def both(reported: Success | Failure) -> None:
        seen.append(type(reported).__name__)

    work = mq.job(name="work", on_success=both, on_dead=both, max_attempts=1)(lambda n: 1 // n)
    work.enqueue(0)
    work.enqueue(1)
    burst(mq)
    assert sorted(seen) == ["Failure", "Success"]


def test_self_referencing_or_non_job_callback_is_refused() -> None:
    mq = EchoMQ("valkey://localhost")
    for word in ("on_success", "on_failure", "on_dead"):
        itself: Any = {word: "work"}
        with pytest.raises(JobDefinitionError, match="job 'work' cannot be its own callback"):
            mq.job(name="work", **itself)(lambda reported: None)
    wrong: Any = 5
    with pytest.raises(JobDefinitionError, match="on_failure must be a job or the name of one, not 5"):
        mq.job(name="work", on_failure=wrong)(lambda: None)


@pytest.mark.parametrize("mode", ["testing", "eager"])
def test_per_send_callbacks_override_the_job_defaults_individually(server: Server, mode: str) -> None:
    mq, told = EchoMQ(), []

    def callback(name: str) -> Any:
        return mq.job(name=name)(lambda record: told.append(f"{record['meta']['tag']}:{name}"))

    won, _, died, usual = map(callback, ("won", "failed", "died", "usual"))
    bare = mq.job(name="bare", max_attempts=1)(lambda by: 1 / by)
    full = mq.job(name="full", max_attempts=1, on_success=usual, on_dead=usual)(lambda by: 1 / by)
    with mq.testing(server.url) if mode == "testing" else mq.eager():
        bare.options(meta={"tag": "a"}, on_success=won, on_dead=died).enqueue(1)
        bare.options(meta={"tag": "b"}, on_failure="failed").options(on_dead=died).enqueue(0)
        bare.options(meta={"tag": "c"}).enqueue(1)
        mq.enqueue_many([full.options(meta={"tag": "d"}, on_success=won).s(by) for by in (0, 1)])
        full.options(meta={"tag": "e"}, on_dead=died).enqueue(0)
        mq.drain_blocking()
    assert sorted(told) == ["a:won", "b:died", "b:failed", "d:usual", "d:won", "e:died"]


def test_per_send_on_dead_runs_when_a_job_dies_outside_a_run(mq: EchoMQ, received: list[Any]) -> None:
    mq.job(name="usual")(lambda record: received.append("the job's own"))
    job = orphaned(mq.job(name="work", on_dead="usual")(lambda: None).options(on_dead="failure").s())
    burst(mq)
    assert [(each.id, each.dead) for each in received] == [(job.id, True)]


def test_a_declared_schedule_takes_a_job_as_its_callback(mq: EchoMQ, received: list[Any]) -> None:
    mq.job(name="work", schedule=Every(days=1, first_in=86_400, on_success=mq.jobs["success"]))(lambda: None)
    burst(mq)
    occurrence = mq.schedule("work").run_now()
    burst(mq)
    assert [each.id for each in received] == [occurrence.id]


def test_invalid_per_send_callback_is_refused_by_options(mq: EchoMQ) -> None:
    work = mq.job(name="work")(lambda: None)
    with pytest.raises(JobDefinitionError, match="on_success must be a job or the name of one"):
        work.options(on_success=work.s())
    with pytest.raises(JobDefinitionError, match="which must take one argument, a Failure"):
        work.options(on_dead=work)


@pytest.mark.parametrize("mode", ["a drain", "eager mode"])
@pytest.mark.parametrize("option", ["on_dead", "on_failure", "on_success"])
def test_callback_does_not_run_for_a_job_that_it_has_led_to(server: Server, caplog, option: str, mode: str) -> None:
    mq, ran = EchoMQ(max_attempts=1), []

    def work(record: Any) -> None:
        ran.append(current_job().name)
        if option != "on_success" and len(ran) < 10:
            raise ConnectionError

    ring = {"charge": "mail", "mail": "text", "text": "page", "page": "old.mail"}
    for name, callback in ring.items():
        mq.job(name=name, aliases=[f"old.{name}"], **{option: callback})(work)
    with mq.eager() if mode == "eager mode" else mq.testing(server.url):
        mq.jobs["charge"].enqueue({"type": "card", "id": "17", "attempt": 1, "name": "text", "args": []})
        mq.drain_blocking(timeout=20)
    assert ran == list(ring)
    assert "its callback old.mail has led to this job" in caplog.text
