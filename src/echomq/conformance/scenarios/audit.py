"""The audit of a queue's consistency (protocol §12.1), and the list of keys that a queue may have (§2)."""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import replace

from echomq.conformance.errors import ContractBrokenError, NotSupportedError
from echomq.conformance.permissions import is_denied
from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import FAR_MS, ScenarioQueue
from echomq.conformance.scenarios.flows import add_family
from echomq.conformance.scenarios.operator import dead_job
from echomq.protocol.errors import Refusal, ServerError, refusal_of
from echomq.protocol.verbs import admin, admission, flows, jobs, lanes, repeat, workers
from echomq.protocol.verbs.audit import audit
from echomq.protocol.verbs.flows import Node

_JOB = "job:JOB[0-9A-Za-z]{11}"
_REGISTRY = re.compile(
    "|".join(
        (
            _JOB,
            _JOB + ":(logs|lock|dependencies|processed|failed|unsuccessful|result)",
            "g:[A-Z]{3}[0-9A-Za-z]{11}:pending|lanes:jobs|ring:(stale|mended)",
            "pending|active|schedule|dead|ring|paused|glimit|gactive|gweight|wake|meta|limiter|lanes|turn",
            "metrics:(completed|failed)(:data)?|de:.+|repeat(:.+)?|cron(:.+)?|flow:(outbox|rejected|parents)",
            "workers(:.+)?|completed(:ends)?|metrics:(died|blocked)",
        )
    )
)


def _populate_queue(scene: ScenarioQueue) -> None:
    """Put a job into every set of the queue."""
    group = scene.lane("audit")
    dead_job(scene)
    scene.active_job()
    scene.active_job(group=group)
    scene.scheduled_job()
    add_family(scene)
    scene.jobs(2)
    scene.jobs(2, group=group)


@scenario(
    "audit_sound", "The audit finds no problems in a queue that has jobs in every state, all written by this client."
)
def _audit_consistent_queue(scene: ScenarioQueue) -> None:
    _populate_queue(scene)
    scene.expect("the problems found by the audit", scene.run(audit(scene.queue)), ())


@scenario(
    "audit", "The audit finds missing rows, jobs in no set or two, and wrong states; it repairs gactive and the ring."
)
def _audit(scene: ScenarioQueue) -> None:
    _populate_queue(scene)
    ghost, stray = scene.mint_many(2)
    scene.raw("ZADD", scene.keys.dead, 0, ghost)
    scene.raw("HSET", scene.row_key(stray), "state", "pending", "attempts", "0", "payload", "p")
    twice, wrong = scene.members(scene.keys.pending)[:2]
    scene.raw("ZADD", scene.keys.schedule, 2**52, twice)
    scene.raw("HSET", scene.row_key(wrong), "state", "active")
    group, idle = scene.lane("audit"), scene.lane("idle")
    scene.raw("HSET", scene.keys.gactive, group, "7")
    scene.raw("RPUSH", scene.keys.ring, idle)
    scene.raw("LPUSH", scene.keys.wake, *(["1"] * 65))
    with scene.expect_unchanged("an audit without repair"):
        found = scene.run(audit(scene.queue))
    scene.expect("whether the audit reported the wake list", any("wake" in breach.what for breach in found), True)
    scene.clear_wakes()
    subjects = {breach.subject for breach in found}
    scene.expect("the jobs reported by the audit", subjects - {scene.queue}, {ghost, stray, twice, wrong})
    queue_breaches = [breach.what for breach in found if breach.subject == scene.queue]
    scene.expect(
        "the lanes reported by the audit",
        {lane for lane in (group, idle) if any(lane in text for text in queue_breaches)},
        {group, idle},
    )
    scene.run(audit(scene.queue, mend=True))
    remaining = {breach.subject for breach in scene.run(audit(scene.queue))}
    scene.expect("the jobs still reported after the repair", remaining, {ghost, stray, twice, wrong})
    scene.expect("gactive and the lane ring", (scene.hash(scene.keys.gactive), scene.ring()), ({group: b"1"}, [group]))
    scene.raw("ZREM", scene.keys.dead, ghost)
    scene.raw("DEL", scene.row_key(stray))
    scene.raw("ZREM", scene.keys.schedule, twice)
    scene.raw("HSET", scene.row_key(wrong), "state", "pending")
    scene.expect("the problems found by the final audit", scene.run(audit(scene.queue)), ())


@scenario("audit_held", "The audit reports a parent that waits for more children than exist in any queue.")
def _audit_waiting_parent(scene: ScenarioQueue) -> None:
    other = scene.neighbour()
    (near, far), parent = (scene.mint(), other.mint()), scene.mint()
    children = (Node(scene.queue, near, b"c"), Node(other.queue, far, b"c"))
    scene.run(flows.add(Node(scene.queue, parent, b"p", children)))
    scene.expect("the problems found in a valid flow", scene.run(audit(scene.queue)), ())
    other.claim()
    other.run(jobs.complete(other.queue, far, 1))
    scene.expect("the problems found while a notice is undelivered", scene.run(audit(scene.queue)), ())
    other.raw("DEL", other.keys.outbox)
    scene.expect(
        "the parents reported after a notice is lost",
        [breach.subject for breach in scene.run(audit(scene.queue))],
        [parent],
    )
    scene.run(admin.remove_job(scene.queue, parent))
    scene.expect("the problems found once that parent is removed", scene.run(audit(scene.queue)), ())


@scenario("registry", "Verbs write only keys that the protocol lists, all with the queue's hash tag.")
def _registry(scene: ScenarioQueue) -> None:
    running = scene.active_job()
    _populate_queue(scene)
    scene.run(workers.keep_leases(scene.queue, [(running.id, running.token)]))
    scene.run(workers.beat(scene.queue, "w", b"{}"))
    scene.run(admin.add_log(scene.queue, running.id, "line"))
    scene.run(admin.update_progress(scene.queue, running.id, "1"))
    scene.run(admin.set_rate(scene.queue, 100, period_ms=FAR_MS))
    scene.run(admin.set_retention(scene.queue, dead_max=100, dead_age_ms=FAR_MS))
    for name in ("de:k", "repeat:tick"):
        scene.key(name)
    scene.run(repeat.register(scene.queue, "tick", every_ms=5, template=b"t", first_run_ms=1_000))
    scene.run(repeat.fire(scene.queue, "tick", score="1000", job_id=scene.mint()))
    text, group = "named", scene.lane("named")
    named = admission.admit(scene.queue, scene.mint(), b"p", group=group, lane_text=text, dedup=admission.Dedup("k"))
    scene.run(named)
    scene.run(lanes.weight(scene.queue, group, 2))
    scene.run(lanes.pause(scene.queue, group))
    scene.run(lanes.limit(scene.queue, group, 2))
    claims = scene.run(jobs.claim_many(scene.queue, 9)).jobs
    scene.run(jobs.complete_many(scene.queue, [(job.id, job.token) for job in claims]))
    scene.run(audit(scene.queue))
    names = [key.removeprefix(scene.keys.base) for key in scene.target.scan(scene.keys.base)]
    scene.expect(
        "the keys that the protocol does not list", [name for name in names if not _REGISTRY.fullmatch(name)], []
    )
    scene.expect("the keys that the scenario did not track", set(names) - set(scene.existing_keys()), set[str]())


@scenario("own_keys", "A script's first key names its queue; an invalid one is refused and nothing is written.")
def _own_keys(scene: ScenarioQueue) -> None:
    job_id = scene.mint()
    call = jobs.enqueue(scene.queue, job_id, b"p")
    for base in ("emq:", "emq:{}:", f"other:{{{scene.queue}}}:"):
        names = tuple(key.replace(scene.keys.base, base) for key in call.keys)
        with scene.expect_unchanged(f"a refused call with keys under {base}"):
            try:
                answer = scene.target.conn.run(replace(call, keys=names))
            except ServerError as error:
                # The server may refuse these keys before the script runs, because of an ACL or because they are in
                # different hash slots. Such a refusal also passes the scenario.
                if not (is_denied(error) or refusal_of(error) is Refusal.CROSS_SLOT):
                    wanted = "ERR EMQ.ENQUEUE first key must begin with emq:{queue}:"
                    scene.expect(f"the error for keys under {base}", error.reply, wanted)
            else:
                raise ContractBrokenError(f"keys under {base}: expected an error, got {answer!r}")
        with suppress(NotSupportedError):  # if the user may not read these keys, the script cannot have written them
            scene.expect(f"the keys written under {base}", [name for name in names if scene.raw("EXISTS", name)], [])
