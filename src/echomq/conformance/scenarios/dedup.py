"""Deduplication keys (protocol §7): each key allows only one unfinished job, regardless of job ids."""

from __future__ import annotations

from collections.abc import Callable

from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import FAR_MS, ScenarioQueue
from echomq.protocol.replies import Admission
from echomq.protocol.verbs import admin, admission, jobs
from echomq.protocol.verbs.admission import Admitted, Dedup


def _admit(
    scene: ScenarioQueue, dedup: Dedup, payload: bytes = b"p", *, delay_ms: int | None = None
) -> tuple[str, Admitted]:
    scene.key(f"de:{dedup.key}")
    job_id = scene.mint()
    return job_id, scene.run(admission.admit(scene.queue, job_id, payload, dedup=dedup, delay_ms=delay_ms))


@scenario("dedup", "While an unfinished job holds a key, enqueueing under it writes nothing and returns that job's id.")
def _dedup(scene: ScenarioQueue) -> None:
    first, admitted = _admit(scene, Dedup("k"), b"first")
    scene.expect("the reply to the first enqueue", admitted, Admitted(Admission.ADMITTED, first))
    scene.expect("the deduplication key", scene.raw("GET", scene.key("de:k")), first.encode())
    scene.expect("the dedup field in the job's row", scene.field(first, "dedup"), b"k")
    with scene.expect_unchanged("an enqueue with a key that is held"):
        second, admitted = _admit(scene, Dedup("k"), b"second")
        scene.expect("the reply to the second enqueue", admitted, Admitted(Admission.DUPLICATE, first))
    scene.claim()
    _third, admitted = _admit(scene, Dedup("k"), b"third", delay_ms=FAR_MS)
    scene.expect("the reply to an enqueue while the job is active", admitted, Admitted(Admission.DUPLICATE, first))
    scene.expect("the second job's row", scene.row(second), {})
    other, admitted = _admit(scene, Dedup("another"))
    scene.expect("the reply to an enqueue with another key", admitted, Admitted(Admission.ADMITTED, other))


@scenario("own_id", "An own id identifies one job in its queue, for as long as that job has a row or a result.")
def _own_id(scene: ScenarioQueue) -> None:
    key = scene.key("id:order")

    def send() -> Admitted:
        return scene.run(admission.admit(scene.queue, scene.mint(), b"p", own_id="order"))

    for result_ttl_ms in 0, FAR_MS:
        first = send()
        scene.expect("the reply to the first enqueue", first.verdict, Admission.ADMITTED)
        scene.expect("the reply to the second enqueue", send(), Admitted(Admission.DUPLICATE, first.id))
        scene.run(jobs.complete(scene.queue, first.id, scene.claim().token, result=b"r", result_ttl_ms=result_ttl_ms))
        kept = first.id if result_ttl_ms else None
        scene.expect(
            "the holder of the own id after completion", scene.run(admission.holder_of(scene.queue, "order")), kept
        )
        scene.expect("whether the own id's key has no expiry", scene.raw("PTTL", key) in (-1, -2), not kept)
        scene.expect("whether the own id's key exists", scene.raw("EXISTS", key), int(bool(kept)))


@scenario("own_id_replace", "With replace, a job takes its own id in one step, and an unfinished holder is cancelled.")
def _own_id_replace(scene: ScenarioQueue) -> None:
    def send() -> str:
        job_id, options = scene.mint(), {**admission.options_of(own_id="order"), **admission.replacing()}
        admitted = scene.run(admission.admit_with(scene.queue, job_id, b"p", options))
        scene.expect("the reply", admitted, Admitted(Admission.ADMITTED, job_id))
        return job_id

    key = scene.key("id:order")
    waiting, running = send(), send()
    scene.expect("the state of a replaced job that was pending", scene.field(waiting, "state"), b"dead")
    token, last = scene.claim().token, send()
    reason = f"cancelled: replaced by {last}".encode()
    scene.expect("the request to a replaced job that is active", scene.field(running, "cancel"), reason)
    scene.run(jobs.complete(scene.queue, running, token))
    scene.expect("the holder of the own id", scene.raw("GET", key), last.encode())


@scenario(
    "dedup_replace", "With replace, a waiting job gets the new payload, and an active job is followed by a new one."
)
def _dedup_replace(scene: ScenarioQueue) -> None:
    first, _ = _admit(scene, Dedup("k"), b"first")
    _admit(scene, Dedup("k", replace=True), b"second")
    scene.expect("the payload while the job is pending", scene.field(first, "payload"), b"second")
    token = scene.claim().token
    follower, admitted = _admit(scene, Dedup("k", replace=True), b"third")
    scene.expect("the payload while the job is active", scene.field(first, "payload"), b"second")
    scene.expect("the reply while the job is active", admitted, Admitted(Admission.SCHEDULED, follower))
    scene.make_due(follower)
    scene.run(jobs.promote(scene.queue))
    scene.expect("the second job's state while the first runs", scene.field(follower, "state"), b"scheduled")
    scene.run(jobs.complete(scene.queue, first, token))
    scene.run(jobs.promote(scene.queue))
    scene.expect("the payload of the next run", scene.claim().payload, b"third")


@scenario("dedup_freed", "The key is freed when its job completes, is dead, or is cancelled, drained or removed.")
def _dedup_freed(scene: ScenarioQueue) -> None:

    endings: dict[str, Callable[[str], object]] = {
        "complete": lambda i: scene.run(jobs.complete(scene.queue, i, scene.claim().token)),
        "complete_many": lambda i: scene.run(jobs.complete_many(scene.queue, [(i, scene.claim().token)])),
        "final failure": lambda i: scene.run(
            jobs.retry(scene.queue, i, scene.claim().token, delay_ms=0, max_attempts=1, error="e")
        ),
        "sweep": lambda _: scene.stall(scene.claim().id, max_stalled=1),
        "cancel": lambda i: scene.run(admin.cancel_job(scene.queue, i)),
        "drain": lambda _: scene.run(admin.drain(scene.queue)),
        "remove": lambda i: scene.run(admin.remove_job(scene.queue, i)),
    }
    for ending, end in endings.items():
        job_id, _ = _admit(scene, Dedup("k"))
        end(job_id)
        scene.expect(f"whether the key exists after {ending}", scene.raw("EXISTS", scene.key("de:k")), 0)
        again, admitted = _admit(scene, Dedup("k"))
        scene.expect(f"the reply to an enqueue after {ending}", admitted, Admitted(Admission.ADMITTED, again))
        scene.run(admin.remove_job(scene.queue, again))


@scenario("dedup_kept", "A job keeps its key through a retry, a delay and an expired lease.")
def _dedup_kept(scene: ScenarioQueue) -> None:
    job_id, _ = _admit(scene, Dedup("k"))
    scene.run(jobs.retry(scene.queue, job_id, scene.claim().token, delay_ms=FAR_MS, max_attempts=9, error="e"))
    scene.make_due(job_id)
    scene.run(jobs.promote(scene.queue))
    scene.claim()
    scene.stall(job_id)
    _second, admitted = _admit(scene, Dedup("k"))
    scene.expect("the reply", admitted, Admitted(Admission.DUPLICATE, job_id))


@scenario(
    "dedup_window", "A key expires with its window; when the older job ends, it leaves the newer job's key alone."
)
def _dedup_window(scene: ScenarioQueue) -> None:
    old, _ = _admit(scene, Dedup("k", window_ms=60_000))
    scene.expect_between("the deduplication key's PTTL", scene.raw("PTTL", scene.key("de:k")), 1, 60_000)
    scene.raw("PEXPIRE", scene.key("de:k"), 1)
    scene.until("the deduplication key to expire", lambda: not scene.raw("EXISTS", scene.key("de:k")))
    new, admitted = _admit(scene, Dedup("k"))
    scene.expect("the reply", admitted, Admitted(Admission.ADMITTED, new))
    scene.run(jobs.complete(scene.queue, old, scene.claim().token))
    scene.expect("the deduplication key", scene.raw("GET", scene.key("de:k")), new.encode())


@scenario("dedup_dead_holder", "A key that points to a dead or missing job blocks nothing.")
def _dedup_dead(scene: ScenarioQueue) -> None:
    scene.raw("SET", scene.key("de:k"), scene.mint())
    job_id, admitted = _admit(scene, Dedup("k"))
    scene.expect("the reply", admitted, Admitted(Admission.ADMITTED, job_id))
    scene.expect("the deduplication key", scene.raw("GET", scene.key("de:k")), job_id.encode())
