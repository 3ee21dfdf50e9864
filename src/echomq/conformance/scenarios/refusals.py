"""Refused calls (protocol §5): all checks run before the first write, in the same order on both wire versions."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Any, cast

from echomq.conformance.errors import ContractBrokenError
from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import ScenarioQueue
from echomq.protocol.call import Arg, Call
from echomq.protocol.errors import InvalidInputError, ServerError
from echomq.protocol.scripts import registered
from echomq.protocol.verbs import admin, jobs, lanes, repeat

_MODE = "ERR EMQ.{} mode must be in or at"
_DUE = "ERR EMQ.{} due must be a non-negative integer"
_BAD_TIMES = ("-1", "1.5", "1e3", "", "soon", " 5", "9007199254740992")

_ADMIT = (
    "enqueue",
    "enqueue_many",
    "schedule",
    "admit",
    "flow_add",
    "repeat_fire",
    "repeat_register",
)
_ALLOWED_WHEN_FULL = (
    "claim",
    "claim_for_batches",
    "low_level_lane_claim",
    "complete",
    "complete_many",
    "complete_and_claim",
    "retry",
    "delay",
    "release",
    "extend",
    "extend_many",
    "renew_leases",
    "promote",
    "lapsed_requeue_uncounted",
    "lapsed_requeue_or_dead",
    "lapsed_requeue_one_lane",
    "drain",
    "lane_drain",
    "remove",
    "obliterate",
    "reprocess",
    "trim_dead",
    "cancel_job",
    "flow_deliver",
    "flow_reject",
    "resume_queue",
    "lane_resume",
    "lane_pause",
    "repeat_cancel",
)


def _with_arg(call: Call[Any], at: int, value: Arg) -> Call[Any]:
    """Return a copy of the call with one argument replaced, bypassing the validation in the call's builder."""
    return replace(call, args=(*call.args[:at], value, *call.args[at + 1 :]))


def _calls_with_due_time(scene: ScenarioQueue) -> list[tuple[str, int, Call[Any]]]:
    """Return a tuple for each verb that takes a due time.

    The tuple holds the verb's name in error messages, the index of its mode argument, and a valid call.
    """
    running, later = scene.active_job(), scene.scheduled_job()
    return [
        ("SCHEDULE", 2, jobs.enqueue_in(scene.queue, scene.mint(), b"p", delay_ms=5)),
        ("RESCHEDULE", 1, jobs.reschedule(scene.queue, later, delay_ms=5)),
        ("DELAY", 2, jobs.delay(scene.queue, running.id, running.token, delay_ms=5)),
    ]


@scenario("mode_and_due", "An unknown mode, or a due time that is not an integer from 0 to 2^53 - 1, is refused.")
def _mode_and_due(scene: ScenarioQueue) -> None:
    for name, at, call in _calls_with_due_time(scene):
        for mode in ("on", "", "IN"):
            scene.expect_refused(_with_arg(call, at, mode), _MODE.format(name))
        for value in _BAD_TIMES:
            scene.expect_refused(_with_arg(call, at + 1, value), _DUE.format(name))
        # This delay is valid by itself, but adding the current time (mode "in") takes it over the maximum.
        scene.expect_refused(_with_arg(call, at + 1, 2**53 - 1), _DUE.format(name))


@scenario(
    "whole_numbers", "A lease, delay, cap, limit or TTL that is not a whole number is refused, and nothing is written."
)
def _whole_numbers(scene: ScenarioQueue) -> None:
    job = scene.active_job()
    group = scene.lane("numbers")
    scene.expire_leases(scene.active_job().id)
    scene.jobs(1)
    running = (scene.queue, job.id, job.token)
    scene.key("repeat:tick")
    places: list[tuple[int, Call[Any]]] = [
        (0, jobs.claim(scene.queue)),
        (1, jobs.claim(scene.queue)),
        (1, lanes.claim(scene.queue)),
        (2, jobs.extend(*running)),
        (1, jobs.extend_many(scene.queue, [running[1:]])),
        (2, jobs.retry(*running, delay_ms=0, max_attempts=1, error="e")),
        (3, jobs.retry(*running, delay_ms=0, max_attempts=1, error="e")),
        (4, jobs.complete(*running)),
        (3, jobs.complete_many(scene.queue, [running[1:]])),
        (1, jobs.sweep(scene.queue)),
        (2, jobs.sweep(scene.queue)),
        (2, lanes.limit(scene.queue, group, 1)),
        (1, lanes.weight(scene.queue, group, 1)),
        (1, repeat.register(scene.queue, "tick", every_ms=5, template=b"t", first_run_ms=5)),
        (1, repeat.advance(scene.queue, "tick", next_run_ms=5)),
        (3, repeat.register(scene.queue, "tick", every_ms=5, template=b"t", first_run_ms=5)),
    ]
    for at, call in places:
        for value in _BAD_TIMES:
            with scene.expect_unchanged(f"{call.verb} with {value!r}"):
                outcome = scene.outcome(_with_arg(call, at, value))
                if not isinstance(outcome, ServerError) or not outcome.reply.startswith("ERR"):
                    raise ContractBrokenError(f"{call.verb} accepted {value!r} for argument {at + 1}: {outcome!r}")


@scenario("promote_batch", "A promote is refused unless its batch is a positive integer.")
def _promote_batch(scene: ScenarioQueue) -> None:
    scene.make_due(scene.scheduled_job())
    for value in ("0", "-1", "many", "1.5", ""):
        call = _with_arg(jobs.promote(scene.queue), 1, value)
        scene.expect_refused(call, "ERR EMQ.PROMOTE batch must be a positive integer")


@scenario(
    "order_of_checks", "Errors are checked in a fixed order: arity, mode, due time, id kind; then row, token, state."
)
def _order_of_checks(scene: ScenarioQueue) -> None:
    for name, at, call in _calls_with_due_time(scene):
        short = replace(call, args=call.args[:-1])
        scene.expect_refused(short, f"ERR wrong number of arguments for 'emq.{name.lower()}' command")
        order = _with_arg(call, 0, "ORD0KHTOWnGLuC")
        scene.expect_refused(_with_arg(_with_arg(order, at, "on"), at + 1, "-1"), _MODE.format(name))
        scene.expect_refused(_with_arg(order, at + 1, "-1"), _DUE.format(name))
        scene.expect_refused(order, "EMQKIND job id must be JOB-namespaced")
    gone, pending = scene.mint(), scene.job()
    scene.expect_refused(jobs.delay(scene.queue, gone, 7, delay_ms=5), "EMQSTALE job gone")
    scene.expect_refused(jobs.delay(scene.queue, pending, 7, delay_ms=5), "EMQSTALE delay token mismatch")
    scene.raw("HSET", scene.row_key(pending), "attempts", "7")
    scene.expect_refused(jobs.delay(scene.queue, pending, 7, delay_ms=5), "EMQSTATE delay not active")
    scene.expect_refused(jobs.reschedule(scene.queue, pending, delay_ms=5), "EMQSTATE reschedule not scheduled")


@scenario("host_checks", "The client rejects bad queue names, times, tokens and sizes before any I/O.")
def _host_checks(scene: ScenarioQueue) -> None:
    job_id = scene.mint()
    group = scene.lane("host")
    wrong: list[Callable[[], object]] = [
        *(lambda name=name: jobs.pending_size(name) for name in ("", "a b", "a{b", "a}b", "a\0b", "a\nb")),
        *(lambda ms=ms: jobs.enqueue_in(scene.queue, job_id, b"p", delay_ms=ms) for ms in (-1, 2**53)),
        *(lambda token=token: jobs.complete(scene.queue, job_id, token) for token in (0, "01", "", "x", "-1")),
        lambda: jobs.claim(scene.queue, lease_ms=0),
        lambda: jobs.promote(scene.queue, 0),
        lambda: jobs.enqueue(scene.queue, job_id, "\ud800"),
        lambda: lanes.limit(scene.queue, group, 0),
        lambda: lanes.weight(scene.queue, group, 0),
        lambda: lanes.lane_id(""),
        lambda: lanes.enqueue(scene.queue, job_id, b"p", "acme"),
        lambda: admin.add_log(scene.queue, job_id, cast("str", b"no text")),
    ]
    for i, build in enumerate(wrong):
        with suppress(InvalidInputError):
            call = build()
            raise ContractBrokenError(f"invalid input {i + 1} was accepted: {call!r}")
    scene.expect("the queue's keys", scene.existing_keys(), [])


@scenario("server_full", "At maxmemory only new jobs are refused; calls that finish, move or delete jobs still run.")
def _server_full(scene: ScenarioQueue) -> None:
    allowed = {script.name: "allow-oom" in script.source.partition("\n")[0] for script in registered()}
    scene.expect(
        "the enqueue scripts that are allowed at maxmemory", [name for name in _ADMIT if allowed.get(name, False)], []
    )
    scene.expect(
        "the other scripts that would be refused at maxmemory",
        [name for name in _ALLOWED_WHEN_FULL if not allowed.get(name, True)],
        [],
    )
    unflagged = [script.name for script in registered() if not script.source.startswith("#!lua")]
    # Every script must declare flags in a `#!lua` line, except the queue index scripts. Those catch the error when the
    # server refuses a write, which a script with flags could not do.
    scene.expect("the scripts without flags", [name for name in unflagged if not name.startswith("queue_index_")], [])


@scenario("unknown_class", "A refusal of a class that the client does not know reaches the caller unchanged.")
def _unknown_class(scene: ScenarioQueue) -> None:
    text = "EMQNEW something that later versions refuse"
    try:
        scene.raw("EVAL", f"return redis.error_reply('{text}')", 1, scene.keys.pending)
    except ServerError as error:
        scene.expect("the error's class and text", (type(error), error.reply), (ServerError, text))
    else:
        raise ContractBrokenError("an error reply was treated as a normal reply")
