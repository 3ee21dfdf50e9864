"""Published events, and the job lifecycle that an observer can derive from replies (protocol §10)."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import msgspec

from echomq.conformance.errors import ContractBrokenError
from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import FAR_MS, WAIT_S, ScenarioQueue
from echomq.protocol.call import Call
from echomq.protocol.replies import State
from echomq.protocol.verbs import admin, jobs
from echomq.protocol.verbs.results import ids_in, statuses
from echomq.wire import Subscription


def _next_event(scene: ScenarioQueue, events: Subscription) -> dict[str, str]:
    """Return the next event, checking that it is a JSON object with string values."""
    message = events.get(WAIT_S)
    if message is None:
        raise ContractBrokenError(f"no event arrived within {WAIT_S:g} s")
    scene.expect("the event's channel", message.channel, scene.keys.events)
    try:
        return msgspec.json.decode(message.data, type=dict[str, str])
    except msgspec.DecodeError as error:
        raise ContractBrokenError(f"an event is not a JSON object of strings: {message.data!r}") from error


@scenario("update_progress", "Progress is stored in the job's row and published; without a row, neither happens.")
def _update_progress(scene: ScenarioQueue) -> None:
    job_id, gone = scene.active_job().id, scene.mint()
    with scene.target.conn.subscribe(scene.keys.events) as events:
        scene.expect("the reply for a missing job", scene.run(admin.update_progress(scene.queue, gone, "1")), False)
        scene.expect("the row of a missing job", scene.row(gone), {})
        scene.expect(
            "the reply for an existing job", scene.run(admin.update_progress(scene.queue, job_id, '40% "done"')), True
        )
        scene.expect("the progress in the job's row", scene.field(job_id, "progress"), b'40% "done"')
        event = _next_event(scene, events)
    scene.expect("the published event", event, {"event": "progress", "job": job_id, "progress": '40% "done"'})


@scenario("events", "Scripts publish progress and cancelled events on the queue's channel, as JSON objects of strings.")
def _events(scene: ScenarioQueue) -> None:
    running, waiting = scene.active_job().id, scene.job()
    with scene.target.conn.subscribe(scene.keys.events) as events:
        scene.run(admin.update_progress(scene.queue, running, "1"))
        scene.run(admin.cancel_job(scene.queue, waiting))
        scene.run(admin.cancel_job(scene.queue, running))
        seen = [_next_event(scene, events) for _ in range(3)]
    pairs = [(event["event"], event["job"]) for event in seen]
    scene.expect("the published events", pairs, [("progress", running), ("cancelled", waiting), ("cancelled", running)])


@scenario("results_told", "A job's id is published on the results channel when its result is stored or it is dead.")
def _results_published(scene: ScenarioQueue) -> None:
    kept, unkept, dead = scene.active_job(), scene.active_job(), scene.active_job()
    with scene.target.conn.subscribe(scene.keys.results) as messages:
        done = [jobs.Finished(unkept.id, unkept.token, b"6"), jobs.Finished(kept.id, kept.token, b"7", FAR_MS)]
        scene.run(jobs.complete_many(scene.queue, done))
        scene.run(jobs.retry(scene.queue, dead.id, dead.token, delay_ms=0, max_attempts=0, error="no"))
        received = [messages.get(WAIT_S) for _ in range(2)]
    scene.expect(
        "the published messages", [message and ids_in(message.data) for message in received], [[kept.id], [dead.id]]
    )
    found = scene.run(statuses(scene.queue, (kept.id, unkept.id, dead.id)))
    scene.expect(
        "the states of the published jobs", [status.state for status in found], [State.ABSENT, State.ABSENT, State.DEAD]
    )
    scene.expect("the results of the published jobs", [status.result for status in found], [b"7", None, None])


@scenario("resubscribe", "A subscriber whose socket was killed reconnects and receives events again.")
def _resubscribe(scene: ScenarioQueue) -> None:
    connector = scene.connector(name=f"{scene.target.prefix}-subscriber")
    job_id = scene.active_job().id
    with connector.subscribe(scene.keys.events) as events:
        scene.run(admin.update_progress(scene.queue, job_id, "before"))
        scene.expect("the event before the disconnect", _next_event(scene, events)["progress"], "before")
        killed = [
            scene.target.administer(home, "CLIENT", "KILL", "ID", client)
            for home in scene.target.primaries()
            for client in _subscriber_ids(scene, home)
        ]
        scene.expect("the number of sockets killed", killed, [1])
        received: list[str] = []

        def event_received() -> bool:
            scene.run(admin.update_progress(scene.queue, job_id, "after"))
            # Ignore the "before" event, which was published before the reconnect. On a cluster it can still arrive, if
            # the new connection is to a node that receives it late.
            if (message := events.get(0.02)) and (progress := json.loads(message.data)["progress"]) != "before":
                received.append(progress)
            return bool(received)

        scene.until("an event after the reconnect", event_received)
        scene.expect("the events after the reconnect", received, ["after"])
        scene.expect("the subscriber's count of reconnects", events.restored, 1)


def _subscriber_ids(scene: ScenarioQueue, home: str) -> list[str]:
    """Return the client ids of this run's subscribers on one primary."""
    clients = [
        dict(word.partition("=")[::2] for word in line.split())
        for line in scene.target.administer(home, "CLIENT", "LIST", "TYPE", "pubsub").decode().splitlines()
    ]
    return [client["id"] for client in clients if client["name"] == f"echomq:{scene.target.prefix}-subscriber"]


@scenario(
    "telemetry",
    "The replies alone tell an observer about each step: added, started, failed, delayed, retried, dead, completed.",
)
def _telemetry(scene: ScenarioQueue) -> None:
    steps: list[tuple[str, object]] = []

    def step(name: str, call: Call[Any], summarize: Callable[[Any], object]) -> None:
        steps.append((name, summarize(scene.run(call))))

    job_id = scene.mint()
    queue = scene.queue
    step("add", jobs.enqueue(queue, job_id, b"p"), lambda reply: reply.value)
    step("add again", jobs.enqueue(queue, job_id, b"p"), lambda reply: reply.value)
    step("start", jobs.claim(queue), lambda job: (job.id == job_id, job.attempts, job.failures))
    step("delayed", jobs.delay(queue, job_id, 1, delay_ms=0), str)
    step("promote", jobs.promote(queue), int)
    step("start", jobs.claim(queue), lambda job: (job.id == job_id, job.attempts, job.failures))
    retry = jobs.retry(queue, job_id, 2, delay_ms=0, max_attempts=3, error="e")
    step("fail", retry, lambda reply: reply.value)
    step("promote", jobs.promote(queue), int)
    step("start", jobs.claim(queue), lambda job: (job.id == job_id, job.attempts, job.failures))
    scene.expire_leases(job_id)
    step("stall", jobs.sweep(queue, max_stalled=2), lambda swept: (len(swept.recovered), len(swept.dead)))
    step("start", jobs.claim(queue), lambda job: (job.attempts, job.failures, job.stalled))
    last = jobs.retry(queue, job_id, 4, delay_ms=FAR_MS, max_attempts=4, error="e")
    step("fail for good", last, lambda reply: reply.value)
    step("reprocessing", admin.reprocess_job(queue, job_id), bool)
    step("start", jobs.claim(queue), lambda job: (job.attempts, job.failures, job.stalled))
    step("finish", jobs.complete(queue, job_id, 5), lambda reply: reply.value)
    step("finish again", jobs.complete(queue, job_id, 5), lambda reply: reply.value)
    wanted = [
        ("add", "admitted"),
        ("add again", "duplicate"),
        ("start", (True, 1, 0)),
        ("delayed", "None"),
        ("promote", 1),
        ("start", (True, 2, 0)),
        ("fail", "scheduled"),
        ("promote", 1),
        ("start", (True, 3, 1)),
        ("stall", (1, 0)),
        ("start", (4, 1, 1)),
        ("fail for good", "dead"),
        ("reprocessing", True),
        ("start", (5, 0, 0)),
        ("finish", "retired"),
        ("finish again", "gone"),
    ]
    for seen, want in zip(steps, wanted, strict=True):
        scene.expect(f"the reply to {want[0]}", seen, want)
