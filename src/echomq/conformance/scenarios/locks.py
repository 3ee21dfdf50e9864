"""Extending leases, locking active jobs against removal, and worker heartbeats (protocol §2, §5, §7)."""

from __future__ import annotations

from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import ScenarioQueue
from echomq.protocol.replies import Extension
from echomq.protocol.verbs import admin, jobs, workers

_LEASE_MS = 60_000
_HASH_TTL = "hash-field TTL"


@scenario(
    "lock_extend",
    "An extended lease outlives its first deadline; a stale token is refused, and a missing job is reported as gone.",
)
def _lock_extend(scene: ScenarioQueue) -> None:
    job = scene.active_job()
    scene.expire_leases(job.id)
    before = scene.now_ms()
    extended = scene.run(jobs.extend(scene.queue, job.id, job.token, lease_ms=_LEASE_MS))
    scene.expect("the reply to extend", extended, Extension.EXTENDED)
    score = scene.score("active", job.id)
    scene.expect_between("the lease deadline", score, before + _LEASE_MS, scene.now_ms() + _LEASE_MS)
    scene.expect("the jobs recovered by a sweep", scene.run(jobs.sweep(scene.queue, max_stalled=9)).recovered, ())
    scene.expect_refused(jobs.extend(scene.queue, job.id, 2), "EMQSTALE extend token mismatch")
    scene.expect(
        "the reply to extending a missing job", scene.run(jobs.extend(scene.queue, scene.mint(), 1)), Extension.GONE
    )


@scenario(
    "extend_locks_batch",
    "When a live, a stale and a missing job are extended together, only the last two are reported as not extended.",
)
def _extend_locks_batch(scene: ScenarioQueue) -> None:
    live, stale = scene.active_job(), scene.active_job()
    gone = scene.mint()
    scene.expire_leases(live.id, stale.id)
    running: list[tuple[str, jobs.Token]] = [(live.id, live.token), (stale.id, 7), (gone, 1)]
    before = scene.now_ms()
    lost = scene.run(jobs.extend_many(scene.queue, running, lease_ms=_LEASE_MS))
    scene.expect("the jobs reported as not extended", lost, (stale.id, gone))
    score = scene.score("active", live.id)
    scene.expect_between("the live job's deadline", score, before + _LEASE_MS, scene.now_ms() + _LEASE_MS)
    scene.expect("the stale job's deadline", scene.score("active", stale.id), 1_001)


@scenario("keep", "One call extends every active job's lease and locks it, with its token, for two lease periods.")
def _keep_leases(scene: ScenarioQueue) -> None:
    live, stale = scene.active_job(), scene.active_job()
    gone = scene.mint()
    before = scene.now_ms()
    running: list[tuple[str, jobs.Token]] = [(live.id, live.token), (stale.id, 7), (gone, 1)]
    kept = scene.run(workers.keep_leases(scene.queue, running, lease_ms=_LEASE_MS))
    scene.expect("the jobs reported as lost or cancelled", (kept.lost, kept.cancelled), ((stale.id, gone), {}))
    score = scene.score("active", live.id)
    scene.expect_between("the lease deadline", score, before + _LEASE_MS, scene.now_ms() + _LEASE_MS)
    marker = scene.row_key(live.id, ":lock")
    scene.expect("the lock key", scene.raw("GET", marker), b"1")
    scene.expect_between("the lock key's PTTL", scene.raw("PTTL", marker), _LEASE_MS, 2 * _LEASE_MS)
    scene.expect(
        "the number of lock keys for the other jobs",
        scene.raw("EXISTS", scene.row_key(stale.id, ":lock"), scene.row_key(gone, ":lock")),
        0,
    )


@scenario("native_lock_field", "Where the server has hash-field TTL, the row's lock field holds the token and expires.")
def _native_lock_field(scene: ScenarioQueue) -> None:
    scene.require_command("HPEXPIRE", _HASH_TTL)
    job = scene.active_job()
    scene.run(workers.keep_leases(scene.queue, [(job.id, job.token)], lease_ms=_LEASE_MS, field=True))
    scene.expect("the lock field", scene.field(job.id, "lock"), b"1")
    (ttl_ms,) = scene.raw("HPTTL", scene.row_key(job.id), "FIELDS", 1, "lock")
    scene.expect_between("the lock field's PTTL", ttl_ms, _LEASE_MS, 2 * _LEASE_MS)
    scene.expect("the row's other fields", scene.row(job.id).keys() - {"lock"}, {"state", "attempts", "payload"})


@scenario("native_lock_refuses", "The lock field alone blocks removal until it expires.")
def _native_lock_refuses(scene: ScenarioQueue) -> None:
    scene.require_command("HPEXPIRE", _HASH_TTL)
    job = scene.active_job()
    scene.run(workers.keep_leases(scene.queue, [(job.id, job.token)], lease_ms=_LEASE_MS, field=True))
    scene.raw("DEL", scene.row_key(job.id, ":lock"))
    scene.expect_refused(admin.remove_job(scene.queue, job.id), "EMQLOCK job is locked")
    scene.raw("HPEXPIRE", scene.row_key(job.id), 1, "FIELDS", 1, "lock")
    scene.until("the lock field to expire", lambda: scene.field(job.id, "lock") is None)
    scene.expect("the reply to remove", scene.run(admin.remove_job(scene.queue, job.id)), True)
    scene.expect("the job's row", scene.row(job.id), {})


@scenario("lock_heals", "A job can be removed again once its lock key has expired.")
def _lock_expires(scene: ScenarioQueue) -> None:
    job = scene.active_job()
    scene.run(workers.keep_leases(scene.queue, [(job.id, job.token)]))
    scene.expect_refused(admin.remove_job(scene.queue, job.id), "EMQLOCK job is locked")
    scene.raw("PEXPIRE", scene.row_key(job.id, ":lock"), 1)
    scene.until("the lock key to expire", lambda: not scene.raw("EXISTS", scene.row_key(job.id, ":lock")))
    scene.expect("the reply to remove", scene.run(admin.remove_job(scene.queue, job.id)), True)
    scene.expect("the sets that contain the job", scene.places(job.id), [])


@scenario("workers", "Heartbeats use the server's clock; a worker is listed until it goes silent or unregisters.")
def _workers(scene: ScenarioQueue) -> None:
    before = scene.now_ms()
    scene.expect("the number of live workers", scene.run(workers.beat(scene.queue, "w1", b'{"host": "h"}')), 1)
    scene.expect("the number of live workers", scene.run(workers.beat(scene.queue, "w2", b"{}")), 2)
    scene.expect_between("the time of w1's last heartbeat", scene.score("workers", "w1"), before, scene.now_ms())
    scene.expect("the workers' details", scene.hash(scene.keys.workers_info), {"w1": b'{"host": "h"}', "w2": b"{}"})
    scene.raw("HSET", scene.keys.workers_info, "w2", '{"in_hand": 1}')
    scene.run(workers.beat(scene.queue, "w2", b"{}"))
    scene.expect(
        "the worker's details after a heartbeat corrected them", scene.hash(scene.keys.workers_info)["w2"], b"{}"
    )
    scene.raw("ZADD", scene.keys.workers, 1_000, "w1")
    scene.run(workers.beat(scene.queue, "w2", b"{}"))
    scene.expect("the workers still listed", [seen.name for seen in scene.run(workers.seen(scene.queue))], ["w2"])
    scene.run(workers.unregister(scene.queue, "w2"))
    scene.expect("the keys after the last worker left", scene.existing_keys(), [])
