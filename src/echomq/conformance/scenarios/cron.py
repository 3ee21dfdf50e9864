"""Schedules that need more than a fixed period, stored in the keys `cron` and `plans` (protocol §2, §9).

A schedule fires once for each scheduled time (slot).
"""

from __future__ import annotations

from dataclasses import replace

from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import FAR_MS, ScenarioQueue
from echomq.protocol.verbs import admin, cron, jobs, repeat
from echomq.protocol.verbs.cron import CronFired, Occurrence, ScheduleDefinition, ScheduleKind, ScheduleRecord
from echomq.protocol.verbs.repeat import Firing

_HOURLY = ScheduleDefinition(b"tick", line="0 * * * *", tz="Europe/Berlin")


def _put(scene: ScenarioQueue, slot_ms: int, definition: ScheduleDefinition = _HOURLY) -> None:
    scene.key("cron:tick")
    call = cron.put(
        scene.queue, "tick", definition, scene.run(cron.look(scene.queue, "tick")), slot_ms=slot_ms, due_ms=slot_ms
    )
    scene.expect("the reply to put", scene.run(call), True)


def _read_record(scene: ScenarioQueue) -> ScheduleRecord | None:
    return scene.run(cron.look(scene.queue, "tick")).cron


def _fire(
    scene: ScenarioQueue, *slots: int, entry: ScheduleRecord | None = None, next_ms: int | None = None
) -> CronFired:
    read = entry or _read_record(scene)
    if read is None:
        return CronFired(Firing.LOST, None)
    occurrences = tuple(Occurrence(scene.mint(), slot, slot, b"%d" % slot) for slot in slots)
    following = scene.now_ms() + FAR_MS if next_ms is None else next_ms
    call = cron.fire(scene.queue, read, occurrences, next_slot_ms=following, next_due_ms=following)
    return scene.run(call)


@scenario(
    "cron_fire",
    "Firing atomically enqueues one run per scheduled time, in order, records the last of those times and advances.",
)
def _cron_fire(scene: ScenarioQueue) -> None:
    first, following = scene.now_ms() - 10, scene.now_ms() + FAR_MS
    _put(scene, first)
    scene.clear_wakes()
    fired = _fire(scene, first, first + 1, next_ms=following)
    scene.expect("the reply to fire", (fired.verdict, fired.next_ms, fired.admitted), (Firing.FIRED, following, 2))
    payloads = [job.payload for job in scene.run(jobs.claim_many(scene.queue, 9)).jobs]
    scene.expect("the payloads of the enqueued runs", payloads, [b"%d" % first, b"%d" % (first + 1)])
    scene.expect("the cron set", scene.zset(scene.keys.cron), {"tick": following})
    record = scene.hash(scene.key("cron:tick"))
    seen = [record.get(name) for name in ("slot_ms", "last_slot_ms", "runs", "template")]
    scene.expect("the schedule's record", seen, [b"%d" % following, b"%d" % (first + 1), b"2", b"tick"])


@scenario(
    "cron_fire_once",
    "Each scheduled time of a cron schedule fires once, however many workers race for it; the others are told that "
    "they lost.",
)
def _fires_once(scene: ScenarioQueue) -> None:
    pumps = [scene.connector() for _ in range(4)]
    for period in range(5):
        slot = scene.now_ms() - 10 + period
        _put(scene, slot)
        read = _read_record(scene)
        assert read is not None
        occurrences = (Occurrence(scene.mint(), slot, slot, b"x") for _ in pumps)
        calls = [
            cron.fire(scene.queue, read, (occurrence,), next_slot_ms=None, next_due_ms=None)
            for occurrence in occurrences
        ]
        scene.expect("the replies", scene.race(pumps, calls), ["fired", "lost", "lost", "lost"])
        scene.expect("the number of runs enqueued", scene.raw("ZCARD", scene.keys.pending), period + 1)


@scenario("cron_server_clock", "No run of a cron schedule is enqueued before it is due by the server's clock.")
def _server_clock(scene: ScenarioQueue) -> None:
    first = scene.now_ms() + FAR_MS
    _put(scene, first)
    with scene.expect_unchanged("a fire before the due time"):
        scene.expect("the reply", _fire(scene, scene.now_ms() - 5).verdict, Firing.EARLY)
    _put(scene, scene.now_ms() - 10)
    with scene.expect_unchanged("a fire that includes a future time"):
        scene.expect(
            "the reply to a fire that includes a future time",
            _fire(scene, scene.now_ms() - 5, first).verdict,
            Firing.EARLY,
        )


@scenario("cron_as_read", "Fire, put and run write nothing if the schedule has changed since it was read.")
def _changed_since_read(scene: ScenarioQueue) -> None:
    slot = scene.now_ms() - 10
    before_put = scene.run(cron.look(scene.queue, "tick"))
    _put(scene, slot)
    read = _read_record(scene)
    scene.raw("HSET", scene.key("cron:tick"), "template", "tock")
    with scene.expect_unchanged("a call on a schedule that has changed"):
        scene.expect("the reply to fire", _fire(scene, slot, entry=read).verdict, Firing.LOST)
        put = cron.put(scene.queue, "tick", _HOURLY, before_put, slot_ms=5, due_ms=5)
        scene.expect("the reply to put", scene.run(put), False)
        if read is not None:
            scene.expect(
                "the reply to run",
                scene.run(cron.run(scene.queue, read, scene.mint(), b"x"))[0],
                cron.ManualRun.CHANGED,
            )


@scenario(
    "cron_overlap", "With overlap=skip, runs are skipped only while the last job is pending, active or scheduled."
)
def _overlap(scene: ScenarioQueue) -> None:
    _put(scene, scene.now_ms() - 1_000, replace(_HOURLY, overlap="skip"))
    slots = iter(range(scene.now_ms() - 900, scene.now_ms()))

    def fire_next_slot() -> int:
        slot = next(slots)
        scene.raw("ZADD", scene.keys.cron, slot, "tick")
        return _fire(scene, slot).admitted

    scene.expect(
        "the runs enqueued at first, and while that job is pending", [fire_next_slot(), fire_next_slot()], [1, 0]
    )
    job = scene.run(jobs.claim(scene.queue))
    scene.expect("the runs enqueued while the last job is active", fire_next_slot(), 0)
    last = "" if job is None else job.id
    scene.run(jobs.retry(scene.queue, last, 1, delay_ms=FAR_MS, max_attempts=3, error="e"))
    scene.expect("the runs enqueued while the last job is scheduled", fire_next_slot(), 0)
    scene.run(jobs.reschedule(scene.queue, last, delay_ms=0))
    scene.run(jobs.promote(scene.queue))
    scene.run(jobs.claim(scene.queue))
    scene.run(jobs.retry(scene.queue, last, 2, delay_ms=0, max_attempts=2, error="e"))
    scene.expect_state(last, "dead", "dead")
    scene.expect("the runs enqueued when the last job is dead", fire_next_slot(), 1)
    pending = scene.members(scene.keys.pending)
    scene.run(admin.remove_job(scene.queue, pending[0]))
    scene.expect("the runs enqueued when the last job no longer exists", fire_next_slot(), 1)


@scenario(
    "cron_over",
    "A schedule with no runs left is kept, but no longer affects the retry time that an empty claim returns.",
)
def _no_runs_left(scene: ScenarioQueue) -> None:
    slot = scene.now_ms() - 10
    _put(scene, slot, replace(_HOURLY, max_runs=2))
    fired = _fire(scene, slot, slot + 1, slot + 2)
    scene.expect("the reply to fire", (fired.verdict, fired.next_ms, fired.admitted), (Firing.FIRED, None, 2))
    scene.expect("the time of the next useful claim", scene.run(jobs.claim_many(scene.queue, 9)).next_at_ms, None)
    entry = _read_record(scene)
    scene.expect("the schedule's next run and run count", entry and (entry.next_ms, entry.history.runs), (None, 2))


@scenario(
    "cron_kinds", "A name is in repeat or cron, never both: put and pause move it as needed, and cancel clears both."
)
def _repeat_or_cron(scene: ScenarioQueue) -> None:
    plain, slot = ScheduleDefinition(b"tick", every_ms=60_000), scene.now_ms() + FAR_MS
    scene.key("repeat:tick")
    scene.run(repeat.register(scene.queue, "tick", every_ms=60_000, template=b"tick", first_run_ms=slot))
    _put(scene, slot, replace(plain, overlap="skip"))
    scene.expect(
        "the repeat and cron sets", (scene.zset(scene.keys.repeat), scene.zset(scene.keys.cron)), ({}, {"tick": slot})
    )
    _put(scene, slot, plain)
    scene.expect(
        "the repeat and cron sets after moving back",
        (scene.zset(scene.keys.repeat), scene.zset(scene.keys.cron)),
        ({"tick": slot}, {}),
    )
    scene.expect(
        "the schedule's record", scene.hash(scene.key("repeat:tick")), {"every_ms": b"60000", "template": b"tick"}
    )
    scene.expect("the reply to pause", scene.run(cron.pause(scene.queue, "tick")), cron.Paused.PAUSED)
    entry = _read_record(scene)
    seen = entry and (entry.kind, entry.next_ms, entry.history.slot_ms, entry.history.paused)
    scene.expect("the paused schedule", seen, (ScheduleKind.CRON, None, slot, True))
    scene.expect("the repeat set after the pause", scene.zset(scene.keys.repeat), {})
    scene.expect(
        "the replies to cancelling twice",
        [scene.run(cron.cancel(scene.queue, "tick")) for _ in range(2)],
        [True, False],
    )
    scene.expect("the queue's keys", [name for name in scene.existing_keys() if name != "wake"], [])


def _put_plan(scene: ScenarioQueue, definition: ScheduleDefinition) -> tuple[int, str]:
    """Register a schedule in the `plans` registry and fire it once, with a next run that is already due.

    Return the schedule's next scheduled time and the id of the job that it enqueued.
    """
    scene.key("plans:tick")
    slot = scene.now_ms() - 10
    _put(scene, slot - 1, definition)
    ids = _fire(scene, slot - 1, next_ms=slot).ids
    scene.expect("the number of runs enqueued at first", len(ids), 1)
    return slot, ids[0]


@scenario(
    "plans_apart",
    "A schedule that other clients would misread is kept in plans, and is superseded if they register its name.",
)
def _plans_apart(scene: ScenarioQueue) -> None:
    slot, _ = _put_plan(scene, replace(_HOURLY, exclude="2030-12-24"))
    scene.expect(
        "the cron and plans sets", (scene.zset(scene.keys.cron), scene.zset(scene.key("plans"))), ({}, {"tick": slot})
    )
    read = _read_record(scene)
    scene.raw("HSET", scene.key("repeat:tick"), "every_ms", 60_000, "template", "tick")
    scene.raw("ZADD", scene.keys.repeat, slot + FAR_MS, "tick")
    scene.expect("the reply to fire", _fire(scene, slot, entry=read).verdict, Firing.LOST)
    scene.run(cron.cancel(scene.queue, "tick"))
    scene.expect("the plans set after a cancel", scene.zset(scene.key("plans")), {})


@scenario(
    "plans_wait",
    "With overlap=wait, a run waits for the previous job, and the schedule becomes due when that job finishes.",
)
def _plans_wait(scene: ScenarioQueue) -> None:
    slot, last = _put_plan(scene, replace(_HOURLY, overlap="wait"))
    scene.run(jobs.claim(scene.queue))
    scene.expect("the runs enqueued while the last job is active", _fire(scene, slot).admitted, 0)
    scene.run(jobs.complete(scene.queue, last, 1))
    scene.expect("the runs enqueued after the last job has finished", _fire(scene, slot).admitted, 1)


@scenario("plans_cancel", "With overlap=cancel, a new run replaces a previous run that is still pending.")
def _plans_cancel(scene: ScenarioQueue) -> None:
    slot, _ = _put_plan(scene, replace(_HOURLY, overlap="cancel"))
    fired = _fire(scene, slot)
    scene.expect("the pending set", tuple(scene.members(scene.keys.pending)), fired.ids)
    scene.expect("the number of new runs", fired.admitted, 1)


@scenario(
    "cron_reprocess",
    "If overlap is forbidden, a dead run is reprocessed only while its schedule is idle, and counts as its last run.",
)
def _reprocess(scene: ScenarioQueue) -> None:
    slot, older = _put_plan(scene, replace(_HOURLY, overlap="cancel"))
    (newer,) = _fire(scene, slot, next_ms=slot + 1).ids
    scene.expect_refused(
        admin.reprocess_job(scene.queue, older), f"EMQSTATE {newer} is an unfinished run of its schedule"
    )
    scene.claim()
    scene.run(jobs.complete(scene.queue, newer, 1))
    scene.run(admin.reprocess_job(scene.queue, older))
    newest = _fire(scene, slot + 1).ids
    scene.expect("the pending set after the next run", tuple(scene.members(scene.keys.pending)), newest)


@scenario("plans_after_end", "With after_end, finishing a job atomically makes its schedule due one period later.")
def _plans_after_end(scene: ScenarioQueue) -> None:
    _, last = _put_plan(scene, ScheduleDefinition(b"tick", every_ms=FAR_MS, after_end=True))
    scene.run(jobs.claim(scene.queue))
    scene.run(jobs.complete(scene.queue, last, 1))
    ended_ms = int(scene.hash(scene.key("plans:tick")).get("ended_ms", 0))
    scene.expect("the plans set", scene.zset(scene.key("plans")), {"tick": ended_ms + FAR_MS})
