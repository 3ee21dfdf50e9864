"""Native commands (protocol §5): when they are used instead of Lua scripts, and the fallback to the scripts."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from itertools import zip_longest
from typing import Any

from echomq.conformance.errors import NotSupportedError
from echomq.conformance.queue_reader import text_of
from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import FAR_MS, PAST, ScenarioQueue
from echomq.protocol.call import Arg, Call, Reply
from echomq.protocol.errors import ServerError
from echomq.protocol.replies import Rescheduling, RetryReply, as_list
from echomq.protocol.scripts import twins
from echomq.protocol.verbs import admin, admission, jobs
from echomq.protocol.verbs.jobs import complete_and_claim

_NEVER_MS = 2**52
"""A due time that no server's clock will reach."""


def _command_counts(scene: ScenarioQueue) -> dict[str, int]:
    """Return how often the queue's server has run each command, across all clients."""
    counts: dict[str, int] = {}
    info = scene.target.administer(scene.keys.base, "INFO", "commandstats")
    for line in info.decode("utf-8", "replace").splitlines():
        name, colon, stats = line.removeprefix("cmdstat_").partition(":calls=")
        if colon:
            counts[name] = int(stats.partition(",")[0])
    if not counts:
        raise NotSupportedError("this server does not count its commands (INFO commandstats)")
    return counts


@scenario("wire_spoken", "A verb with a native command is sent as that command on wire 6, and as a script on wire 4.")
def _wire_used(scene: ScenarioQueue) -> None:
    native = scene.target.wire == 6
    for script in twins():
        name = script.native.lower()
        if native and not scene.target.has_command(name):
            continue
        call = _sample_call(scene, script.name)
        counted = name if native else "evalsha"
        before = _command_counts(scene)
        scene.outcome(call)
        scene.expect(
            f"whether {script.name} was sent as {counted}",
            _command_counts(scene).get(counted, 0) > before.get(counted, 0),
            True,
        )


def _sample_call(scene: ScenarioQueue, name: str) -> Call[Any]:
    """Return a well-formed call of the named script."""
    job_id = scene.mint()
    calls: dict[str, Call[Any]] = {
        "schedule": jobs.enqueue_in(scene.queue, job_id, b"p", delay_ms=FAR_MS),
        "reschedule": jobs.reschedule(scene.queue, job_id, at_ms=5),
        "promote": jobs.promote(scene.queue),
        "delay": jobs.delay(scene.queue, job_id, 1, at_ms=5),
        "enqueue": jobs.enqueue(scene.queue, job_id, b"p"),
        "enqueue_many": jobs.enqueue_many(scene.queue, [(job_id, b"p")]),
        "claim": jobs.claim(scene.queue),
        "complete": jobs.complete(scene.queue, job_id, 1),
        "complete_and_claim": complete_and_claim(scene.queue, [(job_id, 1)]),
        "complete_many": jobs.complete_many(scene.queue, [(job_id, 1)]),
    }
    return calls[name]


def _refusal(scene: ScenarioQueue, *words: Arg) -> str:
    """Return the error for a raw command, and check that it wrote nothing."""
    with scene.expect_unchanged(f"a refused {words[0]!r}"):
        try:
            reply = str(scene.raw(*words))
        except ServerError as error:
            reply = error.reply
    return reply


@scenario(
    "left_to_script", "When a native command cannot handle a call, the client falls back to the script transparently."
)
def _falls_back_to_script(scene: ScenarioQueue) -> None:
    group, job_id = scene.lane("left"), scene.mint()
    scene.run(admission.admit(scene.queue, job_id, b"p", at_ms=PAST, group=group))
    flat = scene.scheduled_job()
    scene.make_due(flat)
    if scene.target.wire == 6:
        message = _refusal(scene, "EMQ.PROMOTE", 2, scene.keys.schedule, scene.keys.pending, scene.keys.base, 10)
        scene.expect("the error from EMQ.PROMOTE", message, "EMQSTATE promote lane not native")
    scene.expect("the number promoted", scene.run(jobs.promote(scene.queue)), 2)
    scene.expect_state(job_id, "pending", "lane")
    scene.expect_state(flat, "pending", "pending")
    scene.expect("the lane ring", scene.ring(), [group])
    running = [scene.claim(), scene.claim()]
    (grouped,) = (job for job in running if job.group)
    if scene.target.wire == 6:
        keys = (scene.row_key(job_id), scene.keys.active, scene.keys.schedule)
        message = _refusal(scene, "EMQ.DELAY", 3, *keys, job_id, grouped.token, "in", FAR_MS)
        scene.expect("the error from EMQ.DELAY", message, "EMQSTATE delay lane not native")
    scene.run(jobs.delay(scene.queue, job_id, grouped.token, delay_ms=FAR_MS))
    scene.expect_state(job_id, "scheduled", "schedule")
    scene.expect("the lanes' active counts (gactive)", scene.hash(scene.keys.gactive), {})
    scene.expect(
        "the reply to rescheduling for a given time",
        scene.run(jobs.reschedule(scene.queue, job_id, at_ms=PAST)),
        Rescheduling.MOVED,
    )
    (ungrouped,) = (job for job in running if not job.group)
    scene.run(admin.cancel_job(scene.queue, flat))
    if scene.target.wire == 6:
        keys = (scene.row_key(flat), scene.keys.active, scene.keys.schedule)
        message = _refusal(scene, "EMQ.DELAY", 3, *keys, flat, ungrouped.token, "in", FAR_MS)
        scene.expect("the error from EMQ.DELAY for a cancelled job", message, "EMQSTATE delay job not native")
    scene.expect(
        "the reply to delay",
        scene.run(jobs.delay(scene.queue, flat, ungrouped.token, delay_ms=FAR_MS)),
        RetryReply.DEAD,
    )
    many = [jobs.promote(scene.queue), jobs.promote(scene.queue)]
    scene.expect("the numbers promoted in one round trip", scene.target.conn.run_many(many), [1, 0])
    scene.expect_state(job_id, "pending", "lane")


def _calls(scene: ScenarioQueue, ids: list[str]) -> Iterator[Call[Any]]:
    """Yield successful, repeated and refused calls of the native verbs, with times that don't depend on the clock."""
    q, (a, b, c, d, late, absent) = scene.queue, ids
    yield jobs.enqueue(q, a, b"p")
    yield jobs.enqueue(q, a, b"again")
    yield jobs.enqueue_many(q, [(b, b"p"), (b, b"again"), (c, b"p")])
    yield jobs.enqueue_at(q, d, b"p", at_ms=PAST)
    yield jobs.enqueue_at(q, d, b"again", at_ms=PAST)
    yield jobs.enqueue_at(q, late, b"p", at_ms=_NEVER_MS)
    for job_id in (late, a, absent):
        yield jobs.reschedule(q, job_id, at_ms=_NEVER_MS - 1)
    timed = jobs.enqueue_at(q, absent, b"p", at_ms=PAST)
    for word, value in (("on", "5"), ("at", "-1"), ("at", "05"), ("in", "1e3")):
        yield replace(timed, args=(*timed.args[:-2], word, value))
    yield replace(timed, args=timed.args[:-1])
    yield replace(timed, args=("ORD0KHTOWnGLuC", *timed.args[1:]))
    for batch in (1, 5):
        yield jobs.promote(q, batch=batch)
    yield jobs.claim_many(q, 2)
    yield jobs.claim(q)
    for job_id, token in ((a, 9), (d, 1), (absent, 1), (a, 1)):
        yield jobs.delay(q, job_id, token, at_ms=_NEVER_MS - 2)
    yield jobs.complete(q, b, 9)
    yield jobs.complete_many(q, [(b, 1), (b, 1), (late, 1), (d, 1), (absent, 1)])
    yield jobs.claim_many(q, 9)
    yield jobs.claim_many(q, 9)


def _by_script(call: Call[Any]) -> tuple[Arg, ...]:
    script = call.script
    return call.words() if script is None else ("EVAL", script.source, len(call.keys), *call.keys, *call.args)


def _by_command(call: Call[Any]) -> tuple[Arg, ...]:
    return call.native_words() if call.script and call.script.native else _by_script(call)


def _run_calls(
    scene: ScenarioQueue, ids: list[str], words: Callable[[Call[Any]], tuple[Arg, ...]]
) -> Iterator[tuple[str, object]]:
    """Yield each call's verb, its reply and the queue's contents afterwards, leaving out clock-dependent times."""
    readers: dict[str, Callable[[str], object]] = {
        "hash": scene.hash,
        "list": scene.items,
        "string": lambda key: scene.raw("GET", key),
    }
    for job_id in ids:
        scene.row_key(job_id)
    for call in _calls(scene, ids):
        try:
            answer: Reply = scene.raw(*words(call))
        except ServerError as error:
            answer = error.reply.encode()
        if call.script is not None and call.script.name == "claim":
            answer = as_list(answer)[1:]
        content: dict[str, object] = {}
        for name in scene.existing_keys():
            key = scene.keys.base + name
            read_sorted_set: Callable[[str], object] = scene.members if name == "active" else scene.zset
            content[name] = readers.get(text_of(scene.raw("TYPE", key)), read_sorted_set)(key)
        yield call.verb, (answer, content)


@scenario(
    "wires_agree", "For the same input, a native command and its script return the same reply and leave the same state."
)
def _wires_agree(scene: ScenarioQueue) -> None:
    for script in twins():
        scene.require_command(script.native, "native module")
    ids = scene.mint_many(6)
    scripted = _run_calls(scene.neighbour(), ids, _by_script)
    native = _run_calls(scene.neighbour(), ids, _by_command)
    for step, (script_step, native_step) in enumerate(zip_longest(scripted, native), 1):
        scene.expect(f"the outcome of step {step}, a native {script_step[0]}", native_step, script_step)
