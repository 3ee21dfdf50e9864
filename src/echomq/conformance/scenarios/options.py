"""Job options in flows and callbacks, and the effects of a job's expiry or death (protocol §5 to §8)."""

from __future__ import annotations

from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import FAR_MS, ScenarioQueue
from echomq.conformance.scenarios.flows import finish
from echomq.protocol.verbs import admin, admission, callbacks, flows, jobs
from echomq.protocol.verbs.admission import Dedup, options_of
from echomq.protocol.verbs.flows import Node

_NAMED = b'{"v":1,"job":"j"}'
_EXPIRING = b'{"v":1,"job":"j","expires_ms":%d}'


@scenario("parent_options", "A waiting parent keeps its lane's limit; its delay and its expiry count from its release.")
def _parent_options(scene: ScenarioQueue) -> None:
    group, (parent, child) = scene.lane("l"), scene.mint_many(2)
    options = {**options_of(delay_ms=FAR_MS, group=group, lane_text="l", lane_rule="1 0 0"), "expires_in": "7"}
    leaf = Node(scene.queue, child, b"c", options=options_of(group=scene.lane("leaf")))
    scene.run(flows.add(Node(scene.queue, parent, _EXPIRING % 1, (leaf,), options=options)))
    # Add another job to the parent's lane and remove it, which leaves the waiting parent as the lane's only job.
    scene.run(admin.remove_job(scene.queue, scene.job(group=group)))
    scene.expect_state(parent, "awaiting_children", "")
    scene.expect_state(child, "pending", "lane")
    sent_ms = scene.now_ms()
    scene.until("the server's clock to advance", lambda: scene.now_ms() > sent_ms)
    finish(scene, child)
    due_ms = scene.score("schedule", parent) or 0
    scene.expect_between("the parent's due time", due_ms, sent_ms + 1 + FAR_MS, scene.now_ms() + FAR_MS)
    running = scene.active_job(group=group)
    scene.make_due(parent)
    scene.expect(
        "the number promoted and the jobs claimed", (scene.run(jobs.promote(scene.queue)), _claim_ids(scene)), (1, [])
    )
    scene.run(jobs.complete(scene.queue, running.id, 1))
    scene.expect("the parent's payload", scene.claim().payload, _EXPIRING % (due_ms + 7))


def _claim_ids(scene: ScenarioQueue) -> list[str]:
    return [job.id for job in scene.run(jobs.claim_many(scene.queue, 9)).jobs]


@scenario("flow_key", "While a flow's last job holds a key, another flow with that key is refused and writes nothing.")
def _flow_key(scene: ScenarioQueue) -> None:
    key, options = scene.key("de:k"), options_of(dedup=Dedup("k"))
    first, second = (
        Node(scene.queue, scene.mint(), b"p", (Node(scene.queue, scene.mint(), b"c"),), options=options) for _ in "ab"
    )
    scene.run(flows.add(first))
    scene.expect_refused(flows.add(second), f"EMQSTATE flow held by {first.id}")
    finish(scene, first.children[0].id)
    finish(scene, first.id)
    scene.run(flows.add(second))
    scene.expect("the deduplication key", scene.raw("GET", key), second.id.encode())


@scenario("callback_options", "A callback is enqueued with its own delay, lane, limit and priority.")
def _callback_options(scene: ScenarioQueue) -> None:
    group, job, before = scene.lane("l"), scene.active_job(), scene.now_ms()
    options = options_of(delay_ms=FAR_MS, group=group, lane_text="l", lane_rule="1 0 0", priority=5)
    then = callbacks.Callback(scene.mint(), b"t", options=options)
    scene.run(jobs.complete(scene.queue, job.id, 1, then=then))
    scene.expect_between(
        "the callback's due time", scene.score("schedule", then.id), before + FAR_MS, scene.now_ms() + FAR_MS
    )
    scene.make_due(then.id)
    scene.run(jobs.promote(scene.queue))
    scene.expect("the jobs in the callback's lane", scene.zset(scene.keys.lane(group)), {then.id: -5})
    scene.job(group=group)
    scene.expect("the jobs claimed under the callback's limit", _claim_ids(scene), [then.id])


@scenario("expired_rate", "The claim of a job that has expired counts against neither its lane's rate nor its queue's.")
def _expired_rate(scene: ScenarioQueue) -> None:
    ids, options = scene.mint_many(4), options_of(group=scene.lane("l"), lane_text="l", lane_rule=f"0 1 {FAR_MS}")
    scene.run(admin.set_rate(scene.queue, 9, period_ms=FAR_MS))
    for job_id, expires_ms in zip(ids, (1, 1, 2**52, 2**52), strict=True):
        scene.run(admission.admit_with(scene.queue, job_id, _EXPIRING % expires_ms, options))
    scene.expect(
        "the claimed jobs and the rate limiter's count",
        (_claim_ids(scene), scene.raw("GET", scene.keys.limiter)),
        (ids[:3], b"1"),
    )


@scenario("reprocess_expiry", "A job that is reprocessed no longer expires.")
def _reprocess_expiry(scene: ScenarioQueue) -> None:
    job_id = scene.job(_EXPIRING % 1)
    scene.run(admin.cancel_job(scene.queue, job_id))
    scene.run(admin.reprocess_job(scene.queue, job_id))
    scene.expect("the reprocessed job's payload", scene.claim().payload, _NAMED)


@scenario(
    "death_owed",
    "A death without a callback is recorded, unless by a cancel: in full if the job has on_dead, or else only by name.",
)
def _death_owed(scene: ScenarioQueue) -> None:
    whole = b'{"v":1,"job":"j","on_dead":"d"}'
    ids = [scene.job(payload) for payload in (whole, b'{"v":1,"job":"j","args":[1]}', b"no envelope")]
    scene.run(admin.cancel_job(scene.queue, scene.job(whole)))
    for job_id in _claim_ids(scene):
        scene.run(jobs.retry(scene.queue, job_id, 1, delay_ms=0, max_attempts=1, error="e"))
    owed = map(callbacks.OwedCallback.of, scene.run(callbacks.owed_callbacks(scene.queue)))
    scene.expect(
        "the callbacks still to be sent",
        [(callback.id, callback.payload) for callback in owed],
        [(ids[0], whole), (ids[1], _NAMED)],
    )
