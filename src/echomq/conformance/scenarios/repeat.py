"""Periodic schedules (protocol §9): registered once, fired once per period, and never early by the server's clock."""

from __future__ import annotations

from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import FAR_MS, ScenarioQueue
from echomq.protocol.verbs import jobs, repeat
from echomq.protocol.verbs.repeat import Due, Fired, Firing, Registration

_EVERY_MS = 60_000


def _expect_one_missing(scene: ScenarioQueue) -> None:
    """Check that the dropped name was counted, and clear the count, which the invariants would otherwise report."""
    scene.expect("the count of missing jobs and schedules", scene.raw("GET", scene.keys.missing), b"1")
    scene.raw("DEL", scene.keys.missing)


def _register(scene: ScenarioQueue, name: str, first_run_ms: int, *, every_ms: int = _EVERY_MS) -> bool:
    scene.key(f"repeat:{name}")
    call = repeat.register(scene.queue, name, every_ms=every_ms, template=b"tick", first_run_ms=first_run_ms)
    return scene.run(call)


def _fire(scene: ScenarioQueue, name: str, score: int | str) -> tuple[str, Fired]:
    job_id = scene.mint()
    return job_id, scene.run(repeat.fire(scene.queue, name, score=str(score), job_id=job_id))


@scenario("repeat", "Two runs of a schedule are two jobs with new, increasing ids and the template as their payload.")
def _repeat(scene: ScenarioQueue) -> None:
    _register(scene, "tick", scene.now_ms() - 2 * _EVERY_MS)
    ids: list[str] = []
    for _ in range(2):
        (due,) = scene.run(repeat.due(scene.queue, now_ms=scene.now_ms()))
        job_id, fired = _fire(scene, "tick", due.score)
        scene.expect("the reply", fired.verdict, Firing.FIRED)
        ids.append(job_id)
        scene.raw("ZADD", scene.keys.repeat, scene.now_ms() - 1, "tick")
    scene.expect("the pending set", scene.members(scene.keys.pending), sorted(ids))
    row = {"state": b"pending", "attempts": b"0", "payload": b"tick"}
    scene.expect("the jobs' rows", [scene.row(job_id) for job_id in ids], [row, row])


@scenario(
    "repeat_register", "Register returns 1, or 0 if the name exists; cancel removes a schedule; count counts them."
)
def _register_scenario(scene: ScenarioQueue) -> None:
    first = scene.now_ms() + FAR_MS
    scene.expect("the reply to register", _register(scene, "tick", first), True)
    scene.expect(
        "the schedule's record", scene.hash(scene.key("repeat:tick")), {"every_ms": b"60000", "template": b"tick"}
    )
    scene.expect("the repeat set", scene.zset(scene.keys.repeat), {"tick": first})
    with scene.expect_unchanged("registering the same name again"):
        scene.expect("the reply to registering the same name again", _register(scene, "tick", 5), False)
    scene.expect("the number of schedules", scene.run(repeat.count(scene.queue)), 1)
    scene.expect(
        "the replies to cancelling twice",
        [scene.run(repeat.cancel(scene.queue, "tick")) for _ in range(2)],
        [True, False],
    )
    scene.expect("the queue's keys", [name for name in scene.existing_keys() if name != "wake"], [])


@scenario("repeat_upsert", "An upsert by name keeps the next run unless the period changes, and says what it did.")
def _upsert(scene: ScenarioQueue) -> None:
    scene.key("repeat:tick")
    first = scene.now_ms() + FAR_MS

    def upsert(every_ms: int, template: bytes, first_run_ms: int) -> Registration:
        given = {"every_ms": every_ms, "first_run_ms": first_run_ms}
        return scene.run(repeat.upsert(scene.queue, "tick", template=template, **given))

    verdicts = [upsert(5_000, b"a", first), upsert(5_000, b"a", 7), upsert(5_000, b"b", 7)]
    wanted = [Registration.REGISTERED, Registration.UNCHANGED, Registration.UPDATED]
    scene.expect("the replies", verdicts, wanted)
    scene.expect("the schedule's next run", scene.zset(scene.keys.repeat), {"tick": first})
    scene.expect("the reply to an upsert with another period", upsert(6_000, b"b", first + 9), Registration.UPDATED)
    scene.expect("the next run after the period changed", scene.zset(scene.keys.repeat), {"tick": first + 9})


@scenario("repeat_due", "Due returns due schedules, oldest first, up to its limit, and drops names without a record.")
def _due(scene: ScenarioQueue) -> None:
    for name, score in (("late", 3_000), ("early", 1_000), ("middle", 2_000), ("far", 2**52)):
        _register(scene, name, score)
    scene.raw("ZADD", scene.keys.repeat, 500, "stray")
    dues = [scene.run(repeat.due(scene.queue, now_ms=2_500, limit=limit)) for limit in (100, 1)]
    early = Due("early", "1000", _EVERY_MS, b"tick")
    scene.expect("the due schedules", dues, [(early, Due("middle", "2000", _EVERY_MS, b"tick")), (early,)])
    scene.expect("the score of a name without a record", scene.score("repeat", "stray"), None)
    _expect_one_missing(scene)


@scenario(
    "repeat_advance", "Advance, used by the original client, sets the next run, or drops a name without a record."
)
def _advance(scene: ScenarioQueue) -> None:
    _register(scene, "tick", 1_000)
    scene.expect("the reply to advance", scene.run(repeat.advance(scene.queue, "tick", next_run_ms=9_000)), True)
    scene.expect("the schedule's next run", scene.score("repeat", "tick"), 9_000)
    scene.raw("DEL", scene.key("repeat:tick"))
    scene.expect(
        "the reply for a name without a record",
        scene.run(repeat.advance(scene.queue, "tick", next_run_ms=9_500)),
        False,
    )
    scene.expect("the repeat set", scene.zset(scene.keys.repeat), {})
    _expect_one_missing(scene)


@scenario("fire_once", "Each period fires once, however many workers race for it; the others are told that they lost.")
def _fire_once(scene: ScenarioQueue) -> None:
    pumps = [scene.connector() for _ in range(4)]
    for period in range(5):
        _register(scene, f"tick{period}", scene.now_ms() - 10)
        (due,) = scene.run(repeat.due(scene.queue, now_ms=scene.now_ms()))
        calls = [repeat.fire(scene.queue, due.name, score=due.score, job_id=scene.mint()) for _ in pumps]
        scene.expect("the replies", scene.race(pumps, calls), ["fired", "lost", "lost", "lost"])
        scene.expect("the number of runs enqueued", scene.raw("ZCARD", scene.keys.pending), period + 1)


@scenario("fire_server_clock", "A client with a fast clock fires nothing before it is due by the server's clock.")
def _fire_server_clock(scene: ScenarioQueue) -> None:
    first = scene.now_ms() + FAR_MS
    _register(scene, "tick", first)
    (due,) = scene.run(repeat.due(scene.queue, now_ms=first + 5_000))
    with scene.expect_unchanged("a fire before the due time"):
        _job, fired = _fire(scene, "tick", due.score)
        scene.expect("the reply", fired, Fired(Firing.EARLY, first))


@scenario(
    "fire_grid", "A late schedule fires once and does not drift: its next run is the first scheduled time after now."
)
def _fire_grid(scene: ScenarioQueue) -> None:
    first = scene.now_ms() - 10 * _EVERY_MS - 1_234
    _register(scene, "tick", first)
    scene.clear_wakes()
    before = scene.now_ms()
    _job, fired = _fire(scene, "tick", first)
    following = scene.score("repeat", "tick")
    scene.expect("the reply and the next run", fired, Fired(Firing.FIRED, following))
    scene.expect_between("the schedule's next run", following, before + 1, scene.now_ms() + _EVERY_MS)
    scene.expect("the next run's offset from a multiple of the period", ((following or 0) - first) % _EVERY_MS, 0)
    scene.expect("the number of runs enqueued", scene.raw("ZCARD", scene.keys.pending), 1)
    scene.expect("the number of wakes", scene.wake_count(), 1)


@scenario("fire_lost", "Firing enqueues nothing if the schedule's score has changed or its name is gone.")
def _fire_lost(scene: ScenarioQueue) -> None:
    now = scene.now_ms()
    _register(scene, "tick", now - 10)
    _job, fired = _fire(scene, "tick", now - 11)
    scene.expect("the reply when the score has changed", fired, Fired(Firing.LOST, now - 10))
    _job, fired = _fire(scene, "tock", now - 10)
    scene.expect("the reply for an unknown name", fired, Fired(Firing.LOST, None))
    scene.raw("DEL", scene.key("repeat:tick"))
    _job, fired = _fire(scene, "tick", now - 10)
    scene.expect("the reply for a name without a record", fired, Fired(Firing.LOST, None))
    scene.expect(
        "the pending and repeat sets", (scene.members(scene.keys.pending), scene.zset(scene.keys.repeat)), ([], {})
    )
    _expect_one_missing(scene)


@scenario(
    "fire_duplicate",
    "A fire with an id that is taken enqueues nothing, and leaves the run to be fired with another id.",
)
def _fire_duplicate(scene: ScenarioQueue) -> None:
    taken, score = scene.job(b"mine"), scene.now_ms() - 10
    _register(scene, "tick", score)
    fired = scene.run(repeat.fire(scene.queue, "tick", score=str(score), job_id=taken))
    scene.expect("the reply", fired, Fired(Firing.DUPLICATE, score))
    scene.expect("the existing job's payload", scene.field(taken, "payload"), b"mine")
    _job, fired = _fire(scene, "tick", score)
    scene.expect("the reply to a fire with another id", fired.verdict, Firing.FIRED)
    scene.expect("the number of jobs claimed", len(scene.run(jobs.claim_many(scene.queue, 9)).jobs), 2)


@scenario(
    "fire_beside_original",
    "When the original client and this one fire the same schedule, every period fires at least once.",
)
def _fire_beside_original(scene: ScenarioQueue) -> None:
    def original_pump(due: Due, *, dies: bool = False) -> None:
        scene.run(jobs.enqueue(scene.queue, scene.mint(), due.template))
        if not dies:
            scene.run(repeat.advance(scene.queue, due.name, next_run_ms=scene.now_ms() + due.every_ms))

    def fired(due: Due) -> Firing:
        return _fire(scene, due.name, due.score)[1].verdict

    def ours_between(due: Due) -> list[Firing]:
        verdict = fired(due)
        original_pump(due)
        return [verdict]

    def ours_after(due: Due) -> list[Firing]:
        original_pump(due)
        return [fired(due)]

    def ours_after_original_dies(due: Due) -> list[Firing]:
        original_pump(due, dies=True)
        return [fired(due), fired(due)]

    _register(scene, "tick", scene.now_ms() - 10)
    seen: list[tuple[list[Firing], int]] = []
    for period in (ours_between, ours_after, ours_after_original_dies):
        scene.raw("ZADD", scene.keys.repeat, scene.now_ms() - 1, "tick")
        before = scene.raw("ZCARD", scene.keys.pending)
        (due,) = scene.run(repeat.due(scene.queue, now_ms=scene.now_ms()))
        verdicts = period(due)
        seen.append((verdicts, scene.raw("ZCARD", scene.keys.pending) - before))
        scene.expect_between(
            "the schedule's next run", scene.score("repeat", "tick"), scene.now_ms() + 1, scene.now_ms() + _EVERY_MS
        )
    fires, lost = Firing.FIRED, Firing.LOST
    scene.expect(
        "this client's replies and the number of runs enqueued", seen, [([fires], 2), ([lost], 1), ([fires, lost], 2)]
    )
