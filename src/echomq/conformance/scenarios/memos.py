"""Jobs that resume (protocol §15): their recorded steps (memos), waits, signals and gathered children."""

from __future__ import annotations

from typing import Final

from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import FAR_MS, ScenarioQueue
from echomq.protocol.call import Call
from echomq.protocol.replies import Admission, Claimed
from echomq.protocol.verbs import admin, admission, jobs, lapses, memo, repairs
from echomq.protocol.verbs.admission import Dedup
from echomq.protocol.verbs.flows import OnDeath

_MAX_MEMO_BYTES: Final = 100
_EXPIRING: Final = b'{"v":1,"job":"j","expires_ms":99999999999999}'


def _load(scene: ScenarioQueue, job: Claimed) -> dict[str, bytes]:
    return scene.run(memo.load(scene.queue, job.id, job.attempts, job.payload))[1]


def _put(scene: ScenarioQueue, job: Claimed, entry: str, value: bytes, children: int = 0) -> Call[memo.Recorded]:
    return memo.put(scene.queue, job.id, job.attempts, entry, value, max_bytes=_MAX_MEMO_BYTES, children=children)


def _suspend(scene: ScenarioQueue, job: Claimed, entry: str) -> None:
    scene.run(memo.suspend(scene.queue, job.id, job.attempts, entry, delay_ms=FAR_MS))


def _signal(scene: ScenarioQueue, job: Claimed, name: str, value: bytes = b"1") -> Call[bool]:
    return memo.signal(scene.queue, job.id, name, value, max_bytes=_MAX_MEMO_BYTES)


def _release_and_claim(scene: ScenarioQueue, job: Claimed) -> Claimed:
    scene.run(jobs.release(scene.queue, job.id, job.token))
    return scene.claim()


def _expect_due(scene: ScenarioQueue, when: str, count: int) -> None:
    scene.expect(f"the number of jobs due {when}", scene.run(jobs.promote(scene.queue)), count)


def _gather(scene: ScenarioQueue, parent: Claimed, *policies: OnDeath) -> None:
    ids = scene.mint_many(len(policies))
    scene.run(_put(scene, parent, f"gather:{parent.token}", " ".join(ids).encode(), len(ids)))
    options = [memo.of_child(b"{}", parent.id, None, policy) for policy in policies]
    scene.run(admission.admit_many(scene.queue, ids, [b"c"] * len(ids), options))


@scenario("memo", "A step keeps its first value and a cursor keeps its latest, until the job's row is deleted.")
def _memo(scene: ScenarioQueue) -> None:
    job = scene.active_job()
    scene.expect("a new job's memo", _load(scene, job), {})
    for value, was_there in ((b"first", False), (b"second", True)):
        scene.expect("whether the entry already existed", scene.run(_put(scene, job, "step:a", value))[1], was_there)
        scene.run(_put(scene, job, "cursor:a", value))
    job = _release_and_claim(scene, job)
    scene.expect("the job's memo", _load(scene, job), {"step:a": b"first", "cursor:a": b"second"})
    scene.expect_refused(_put(scene, job, "step:b", _MAX_MEMO_BYTES * b"x"), "EMQSTATE memo is full")
    scene.run(jobs.complete(scene.queue, job.id, job.token))
    scene.expect("the job's row", scene.row(job.id), {})


@scenario(
    "memo_fence", "Only the holder of the token can use the memo, and the reply tells it when to stop starting steps."
)
def _memo_fence(scene: ScenarioQueue) -> None:
    old = scene.active_job()
    job = _release_and_claim(scene, old)
    scene.expect_refused(_put(scene, old, "step:a", b""), "EMQSTALE step token mismatch")
    scene.expect_refused(memo.load(scene.queue, old.id, old.attempts, old.payload), "EMQSTALE step token mismatch")
    check = memo.check(scene.queue, job.id, job.attempts)
    scene.expect_between("the time left on the lease", scene.run(check).lease_left_ms, 1, jobs.LEASE_MS)
    scene.expect("the job's initial stop and cancel status", scene.run(check)[1:], (False, ""))
    scene.run(lapses.mark_lapse_cause(scene.queue, [job], "stopping"))
    scene.run(admin.cancel_job(scene.queue, job.id))
    scene.expire_leases(job.id)
    scene.expect(
        "the job's lease, stop and cancel status",
        scene.run(_put(scene, job, "step:a", b""))[0],
        memo.Standing(0, True, "cancelled"),
    )


@scenario(
    "memo_payload",
    "Recording the first entry removes the job's expiry. A changed payload invalidates all entries except signals.",
)
def _memo_payload(scene: ScenarioQueue) -> None:
    job = scene.active_job(_EXPIRING)
    _load(scene, job)
    scene.run(_put(scene, job, "step:a", b"1"))
    scene.run(_signal(scene, job, "s"))
    job = _release_and_claim(scene, job)
    scene.expect("the job's payload", job.payload, b'{"v":1,"job":"j"}')
    scene.expect("the job's memo", _load(scene, job), {"step:a": b"1", "signal:s": b"1"})
    scene.run(admin.update_data(scene.queue, job.id, b"other"))
    scene.expect("the memo after the payload changed", _load(scene, _release_and_claim(scene, job)), {"signal:s": b"1"})


@scenario(
    "suspend",
    "A waiting job is scheduled and does not count against its lane's limit. Its next run finds that the wait is over.",
)
def _suspended(scene: ScenarioQueue) -> None:
    job = scene.active_job(group=scene.lane("a"))
    scene.stall(job.id)
    job = scene.claim()
    _suspend(scene, job, "sleep:a")
    scene.expect_state(job.id, "scheduled", "schedule")
    scene.expect("the lane's active jobs", scene.hash(scene.keys.gactive), {})
    scene.expect("the job's stall count", scene.field(job.id, "stalled"), None)
    scene.expect_refused(memo.load(scene.queue, job.id, job.attempts, job.payload), "EMQSTALE step not active")
    due = scene.score("schedule", job.id)
    scene.run(admin.cancel_job(scene.queue, job.id))
    scene.run(admin.reprocess_job(scene.queue, job.id))
    scene.expect("the job's due time after a cancel and a reprocess", scene.score("schedule", job.id), due)
    scene.make_due(job.id)
    _expect_due(scene, "after the wait", 1)
    scene.expect("the job's memo", _load(scene, scene.claim()), {"sleep:a": b""})


@scenario("run_now", "Run now makes a job due, unless the job is in a wait that began after the caller saw it.")
def _run_now(scene: ScenarioQueue) -> None:
    job = scene.active_job()
    scene.expect("the reply for an active job", scene.run(repairs.run_now(scene.queue, job.id, 0)), False)
    scene.run(jobs.retry(scene.queue, job.id, job.token, delay_ms=FAR_MS, max_attempts=9, error="again"))
    scene.expect("the reply for a job that has failed since", scene.run(repairs.run_now(scene.queue, job.id, 0)), True)
    scene.expect("the job's stored due time", int(scene.field(job.id, "due_ms") or 0), scene.score("schedule", job.id))
    _expect_due(scene, "after the backoff was ended", 1)
    _suspend(scene, scene.claim(), "signal:paid")
    due = scene.score("schedule", job.id)
    scene.expect("the reply for a newer wait", scene.run(repairs.run_now(scene.queue, job.id, 1)), False)
    scene.expect("the end of the newer wait", scene.score("schedule", job.id), due)
    scene.expect("the reply for the wait that was seen", scene.run(repairs.run_now(scene.queue, job.id, 2)), True)
    _expect_due(scene, "after the wait was ended", 1)
    scene.expect("the reply for a missing job", scene.run(repairs.run_now(scene.queue, scene.mint(), 0)), False)


@scenario(
    "signal",
    "The first signal with a given name wakes its job whenever it arrives, unless the job has continued without it.",
)
def _signals(scene: ScenarioQueue) -> None:
    job = scene.active_job()
    scene.expect("the reply to an early signal", scene.run(_signal(scene, job, "early")), True)
    _suspend(scene, job, "signal:early")
    _expect_due(scene, "with a signal that came first", 1)
    _load(scene, job := scene.claim())
    _suspend(scene, job, "signal:awaited")
    scene.run(_signal(scene, job, "other"))
    _expect_due(scene, "after another signal", 0)
    scene.expect(
        "the replies to two signals with the same name",
        [scene.run(_signal(scene, job, "awaited", n)) for n in (b"1", b"2")],
        [True, False],
    )
    _expect_due(scene, "after the awaited signal", 1)
    scene.expect("the signal's value", _load(scene, job := scene.claim())["signal:awaited"], b"1")
    _suspend(scene, job, "signal:late")
    scene.make_due(job.id)
    _expect_due(scene, "after the timeout", 1)
    scene.expect("the value recorded for a timeout", _load(scene, job := scene.claim())["signal:late"], b"")
    scene.expect("the reply to a late signal", scene.run(_signal(scene, job, "late")), False)
    scene.expect_refused(_signal(scene, job, "large", _MAX_MEMO_BYTES * b"x"), "EMQSTATE memo is full")
    scene.run(jobs.complete(scene.queue, job.id, job.token))
    with scene.expect_unchanged("a signal for a missing job"):
        scene.expect("the reply to a signal for a missing job", scene.run(_signal(scene, job, "gone")), False)


@scenario("signal_again", "A job that waits for a signal again keeps its timeouts, and can be signalled once more.")
def _signals_again(scene: ScenarioQueue) -> None:
    job = scene.active_job()
    _suspend(scene, job, "signal:s")
    scene.make_due(job.id)
    _expect_due(scene, "after the timeout", 1)
    _load(scene, job := scene.claim())
    scene.expect("the reply to a late signal", scene.run(_signal(scene, job, "s")), False)
    for _ in range(2):
        scene.run(memo.signal_again(scene.queue, job.id, job.attempts, "signal:s", "timeout:s:1"))
    scene.expect("the reply to a signal for the second wait", scene.run(_signal(scene, job, "s")), True)
    with scene.expect_unchanged("waiting again for a signal that has arrived"):
        scene.run(memo.signal_again(scene.queue, job.id, job.attempts, "signal:s", "timeout:s:2"))
    stale = memo.signal_again(scene.queue, job.id, job.attempts - 1, "signal:s", "timeout:s:2")
    scene.expect_refused(stale, "EMQSTALE step token mismatch")
    scene.expect("the job's memo", _load(scene, job), {"timeout:s:1": b"", "signal:s": b"1"})


@scenario(
    "gather",
    "A job that gathers becomes due when its last child finishes or a child fails it, even if that happened while it "
    "ran.",
)
def _gathers(scene: ScenarioQueue) -> None:
    parent = scene.active_job()
    _gather(scene, parent, OnDeath.IGNORE, OnDeath.FAIL_PARENT)
    _suspend(scene, parent, "gather:1")
    scene.run(admin.cancel_job(scene.queue, scene.claim().id))
    scene.run(jobs.release(scene.queue, scene.members(scene.keys.active)[0], 1))
    _expect_due(scene, "with a child outstanding", 0)
    child = scene.claim()
    scene.run(jobs.complete_many(scene.queue, [(child.id, child.token)]))
    _expect_due(scene, "after the last child", 1)
    _load(scene, parent := scene.claim())
    _gather(scene, parent, OnDeath.FAIL_PARENT, OnDeath.FAIL_PARENT)
    scene.run(admin.cancel_job(scene.queue, scene.members(scene.keys.pending)[0]))
    _suspend(scene, parent, "gather:2")
    _expect_due(scene, "after a death that came first", 1)
    scene.run(jobs.complete_many(scene.queue, [(scene.claim().id, 3)]))
    scene.expect("the parent's keys", [key for key in scene.existing_keys() if parent.id in key], [])


@scenario("memo_dedup", "A job that has started counts as running, so a send with replace adds a new job after it.")
def _memo_dedup(scene: ScenarioQueue) -> None:
    scene.key("de:k")
    first, second = scene.mint_many(2)
    scene.run(admission.admit(scene.queue, first, b"first", dedup=Dedup("k")))
    _suspend(scene, scene.claim(), "sleep:a")
    due = scene.score("schedule", first)
    admitted = scene.run(admission.admit(scene.queue, second, b"second", dedup=Dedup("k", replace=True)))
    scene.expect("the reply", admitted.verdict, Admission.SCHEDULED)
    scene.expect(
        "the sleeping job's payload and due time",
        (scene.field(first, "payload"), scene.score("schedule", first)),
        (b"first", due),
    )
    scene.expect("the job that the new job follows", scene.field(second, "behind"), first.encode())
