"""A declared schedule follows the code to another queue or name, and nobody's is taken away."""

from __future__ import annotations

import base64
import json
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import count, islice
from random import Random
from typing import Any

import pytest

from echomq import Cron, Every, InvalidInputError
from echomq.errors import JobDefinitionError
from echomq.protocol.stored_schedules import Move, SchedulePlace, end_move, read, update
from echomq.protocol.verbs import jobs, workers
from support.schedule_deploys import HOURLY, QUEUES, Deployment, Live, fire, start, steps
from support.schedule_syncs import sync
from support.servers import Server

SAME = "the same source files"
FORMERLY = Every(hours=1, name="m", formerly=("a", "n"))


@pytest.fixture
def site(server: Server) -> Iterator[Deployment]:
    with ExitStack() as stack:
        yield Deployment(server, stack)


@pytest.mark.table
@pytest.mark.parametrize("paused", [False, True])
@pytest.mark.parametrize("overlap", ["allow", "wait"])
@pytest.mark.parametrize(("queue", "name"), [("a", "m"), ("b", "n"), ("b", "m")])
def test_moved_or_renamed_schedule_keeps_its_due_time_run_count_and_paused_state(
    site: Deployment, caplog: pytest.LogCaptureFixture, queue: str, name: str, overlap: Any, paused: bool
) -> None:
    site.begin_with(old := site.version("a", Every(hours=1, name="n", overlap=overlap, paused=paused)))
    (before,) = old.schedules()
    start(new := site.version(queue, Every(hours=1, name=name, overlap=overlap)))
    assert [(each.name, each.next_run, each.runs, each.paused) for each in new.schedules()] == [
        (name, before.next_run, 7, paused)
    ]
    assert (f"is still paused; to resume it, run: echomq schedules {queue} {name} --resume" in caplog.text) == paused
    (left,) = (each for each in old.schedules(resting=True) if each.name == "n")
    assert (left.resting, left.over, left.next_run, left.declared_by) == (True, False, None, "support")
    assert left in old.inspect.schedules("a")


@pytest.mark.slow
@pytest.mark.parametrize("then", ["a", "b"])
def test_handover_killed_at_any_step_is_completed_by_either_version(site: Deployment, then: str) -> None:
    versions = {queue: site.version(queue) for queue in "ab"}
    for taken in count():
        site.begin_with(versions["a"])
        done = sum(islice(steps(versions["b"]), taken))
        assert len(site.firing()) <= 1
        start(versions[then])
        assert site.firing() == {f"{then}/n": b"7"}
        if done < taken:
            break


@pytest.mark.slow
@pytest.mark.parametrize("queues", ["bb", "ab", "abb", "abc"])
def test_concurrent_worker_starts_leave_exactly_one_schedule_firing(site: Deployment, queues: str) -> None:
    versions = {queue: site.version(queue) for queue in "abc"}
    for seed in range(12):
        random = Random(seed)
        site.begin_with(versions["a"])
        starting = [steps(versions[queue]) for queue in queues]
        while starting:
            worker = random.choice(starting)
            if not sum(islice(worker, random.choice((1, 1, 2, 5, 12)))):
                starting.remove(worker)
            assert list(site.firing().values()) in ([], [b"7"]), seed
        assert len(site.firing()) == 1, seed


def test_two_versions_starting_on_an_empty_server_leave_one_schedule_firing(site: Deployment) -> None:
    first, second = steps(site.version("a")), steps(site.version("b"))
    while len(site.firing()) < 2:
        next(first), next(second)
    list(first), list(second)
    assert len(site.firing()) == 1


@pytest.mark.parametrize("other", [{"queue": "a", "prefix": "staging"}, {"queue": None, "default_queue": "b"}])
def test_schedule_of_another_app_is_not_taken_over(site: Deployment, other: dict[str, Any]) -> None:
    site.begin_with(site.version("a"))
    start(site.version(**other))
    assert list(site.firing().values()) == [b"7", None]


@pytest.mark.parametrize("queue", ["a", "b"])
def test_schedule_moves_after_old_workers_stop_and_moves_back_on_rollback(site: Deployment, queue: str) -> None:
    site.begin_with(old_code := site.version("a"))
    old, new = Live(old_code), Live(site.version(queue, Every(hours=1, name="m")))
    new.check(), old.check()
    assert site.firing() == {"a/n": b"7"}
    old.stop(), new.check()
    assert site.firing() == {f"{queue}/m": b"7"}
    assert fire(new.mq) == 1
    (before,) = new.mq.schedules()
    old = Live(old_code)
    old.check(), new.check()
    assert site.firing() == {f"{queue}/m": b"8"}
    new.stop(), old.check()
    assert site.firing() == {"a/n": b"8"}
    assert [(each.next_run, each.last_slot) for each in old_code.schedules()] == [(before.next_run, before.last_slot)]


def test_first_run_after_a_move_continues_the_old_schedules_interval(site: Deployment) -> None:
    site.begin_with(old := site.version("a"))
    (before,) = old.schedules()
    start(new := site.version("b"))
    assert fire(new) == 1
    sent = json.loads(new.run(jobs.claim("b")).payload)
    slot_ms = round(before.next_slot.timestamp() * 1_000)
    assert (sent["since_ms"], sent["slot_ms"]) == (slot_ms - 3_600_000, slot_ms)


@pytest.mark.parametrize(("queue", "kept"), [("a", 3), ("b", 0)])
def test_renamed_schedule_keeps_its_last_runs_unless_it_changes_its_queue(
    site: Deployment, queue: str, kept: int
) -> None:
    site.begin_with(old := site.version("a", Every(seconds=0.01, name="n")))
    assert [fire(old) for _ in range(3)] == [1, 1, 1]
    runs = [run.id for run in old.schedule("n", queue="a").last_runs()]
    start(new := site.version(queue, Every(seconds=0.01, name="m")))
    assert [run.id for run in new.schedule("m", queue=queue).last_runs()] == runs[:kept]
    assert len(runs) == 3
    if kept:  # no other field may be lost either, except those that describe the declaration or its rest
        before, after = (set(site.raw.execute("HKEYS", f"emq:{{a}}:cron:{name}")) for name in "nm")
        assert before - after == {b"rest", b"resting"}


def test_rollback_over_several_moves_continues_from_the_latest_state(site: Deployment) -> None:
    site.begin_with(first := site.version("a"))
    start(site.version("b"))
    start(last := site.version("c"))
    assert fire(last) == 1
    start(first)
    assert site.firing() == {"a/n": b"8"}


@pytest.mark.parametrize(
    ("heartbeat", "firing"),
    [({"schedules": {}}, "b/n"), ({"host": socket.gethostname(), "pid": 2**30}, "b/n"), ({"schedules": 5}, "b/n")],
    ids=["not declared", "killed", "unreadable"],
)
def test_handover_waits_only_for_live_workers_known_to_declare_the_old_schedule(
    site: Deployment, heartbeat: dict[str, Any], firing: str
) -> None:
    site.begin_with(old := site.version("a"))
    Live(old, **heartbeat)
    Live(site.version("a", schedules=False))
    start(site.version("b"))
    assert site.firing() == {firing: b"7"}


def test_old_and_new_schedules_run_separately_after_15_minutes_of_overlap(
    site: Deployment, caplog: pytest.LogCaptureFixture
) -> None:
    site.begin_with(first := site.version("a"))
    one, two = Live(first), Live(site.version("b"))
    assert "n of queue b will not run while workers with different code declare n of queue a" in caplog.text
    for minutes, firing in ((14, {"a/n"}), (1, {"a/n", "b/n"})):
        site.age_wait("b", "n", minutes=minutes)
        two.check(), one.check()
        assert site.firing() == dict.fromkeys(firing, b"7")
    one.stop(), two.check()
    assert fire(two.mq) == 1
    assert site.firing() == {"b/n": b"8"}
    Live(first)
    assert site.firing() == {"a/n": b"7", "b/n": b"8"}


def test_handover_timeout_restarts_after_an_abandoned_deploy(site: Deployment) -> None:
    site.begin_with(old := site.version("a"))
    Live(old)
    Live(new := site.version("b")).stop()
    site.age_wait("b", "n", minutes=20, kept_up=False)
    Live(new).check()
    assert site.firing() == {"a/n": b"7"}


def test_setting_formerly_to_false_starts_a_schedule_that_was_waiting_for_handover(site: Deployment) -> None:
    site.begin_with(first := site.version("a"))
    Live(first)
    start(site.version("b"))
    start(site.version("b", Every(hours=1, name="n", formerly=False)))
    assert site.firing() == {"a/n": b"7", "b/n": None}


def test_pruning_keeps_the_state_of_a_schedule_that_took_over_during_a_freeze(site: Deployment) -> None:
    site.begin_with(old_code := site.version("a"))
    first, new = Live(old_code), Live(site.version("a", Every(hours=1, name="m")))
    frozen = Live(old_code, prune=True)
    first.stop(), frozen.stop(), new.check()
    assert fire(new.mq) == 1
    frozen.beat(), frozen.check(), new.stop()
    old_code.run(frozen.sync.clear_up(20))
    frozen.check()
    assert site.stored() == {"a/n": b"8"}


def test_ambiguous_predecessor_is_taken_over_only_with_the_formerly_option(site: Deployment) -> None:
    site.begin_with(site.version("a"))
    start(site.version("b", Every(hours=1, name="n", formerly=False)))
    start(site.version("c"))
    assert site.firing() == {"a/n": b"7", "b/n": None, "c/n": None}
    start(site.version("c", FORMERLY))
    assert site.firing() == {"b/n": None, "c/m": b"7"}


@pytest.mark.parametrize("change", [{"args": ["some"]}, {"lane": "slow"}])
def test_sole_schedule_of_a_job_is_handed_over_even_if_its_options_change(
    site: Deployment, change: dict[str, Any]
) -> None:
    site.begin_with(old := site.version("a"))
    start(site.version("a", Every(hours=2, name="m", **change)))
    assert site.firing() == {"a/m": b"7"}
    start(old)
    assert site.firing() == {"a/n": b"7"}


def test_each_schedule_of_a_moved_job_inherits_the_run_count_of_its_matching_predecessor(site: Deployment) -> None:
    start(site.version("a", [Every(hours=1, name="n"), Every(hours=2, name="m"), Every(9, name="o", args=["o"])]))
    for runs, name in enumerate("nmo"):
        site.raw.execute("HSET", f"emq:{{a}}:cron:{name}", "runs", runs)
    start(site.version("b", [Every(9, name="z", args=["z"]), Every(hours=2, name="y"), Every(hours=1, name="x")]))
    assert site.firing() == {"a/o": b"2", "b/x": b"0", "b/y": b"1", "b/z": None}


def test_run_count_does_not_exhaust_a_new_max_runs_but_a_finished_schedule_stays_finished(site: Deployment) -> None:
    site.begin_with(site.version("a"))
    start(once := site.version("a", Every(hours=1, name="m", max_runs=1)))
    assert fire(once) == 1
    start(moved := site.version("b", Every(hours=1, name="m", max_runs=1)))
    assert [(each.runs, each.over) for each in moved.schedules()] == [(1, True)]


def test_new_schedule_never_stores_the_old_arguments_during_handover(site: Deployment) -> None:
    site.begin_with(site.version("a", Every(hours=1, name="n", args=["theirs"])))
    for _ in steps(site.version("b", Every(hours=2, name="n", args=["ours"], overlap="wait"))):
        for kind in ("cron", "plans"):
            assert b"theirs" not in (site.raw.execute("HGET", f"emq:{{b}}:{kind}:n", "template") or b"")
    assert site.firing() == {"b/n": b"7"}


@pytest.mark.parametrize("how", ["formerly", "aliases"])
@pytest.mark.parametrize("source", [SAME, ""], ids=["same code", "other code"])
def test_rename_via_the_formerly_or_aliases_option_never_runs_both_schedules(
    site: Deployment, how: str, source: str
) -> None:
    site.begin_with(old_code := site.version("a", Every(hours=1), "n", source=source))
    renamed = (FORMERLY, "other") if how == "formerly" else (Every(3600), "m", "n")
    old, new = Live(old_code), Live(site.version("a", *renamed, source=source))
    assert site.firing() == {"a/n": b"7"}
    site.age_wait("a", "m", minutes=15)
    new.check(), old.check()
    site.age_wait("a", "n", minutes=15)
    old.check(), new.check()
    assert site.firing() == {"a/m": b"7"}
    new.stop(), old.check()
    assert site.firing() == {"a/n": b"7"}


@pytest.mark.parametrize("options", [{}, {"overlap": "skip"}], ids=["plain", "with options"])
def test_formerly_option_takes_over_a_manually_registered_schedule(site: Deployment, options: dict[str, Any]) -> None:
    new = site.version("b", FORMERLY, prefix="staging", queues=["a"])
    before = new.jobs["report"].options(queue="a").every(hours=1, name="n", first_in=99, **options).register()
    start(new)
    assert [(each.queue, each.next_run) for each in new.schedules()] == [("staging:b", before.next_run)]


@pytest.mark.parametrize("formerly", [True, "a", ("a",), ("a", "n", "x"), ("a", 5), ("a", ""), ("a b", "n"), 0])
def test_invalid_formerly_option_is_refused_at_declaration(formerly: Any) -> None:
    for make in (lambda: Every(1, formerly=formerly), lambda: Cron("@daily", formerly=formerly)):
        with pytest.raises(InvalidInputError, match=r"formerly|queue name"):
            make()


@pytest.mark.parametrize("schedule", [Every(1, name="n", formerly=("a", "n")), [HOURLY, FORMERLY]])
def test_formerly_option_cannot_name_a_schedule_that_is_still_declared(site: Deployment, schedule: Any) -> None:
    with pytest.raises(JobDefinitionError, match="names a schedule that job 'report' still declares"):
        site.version("a", schedule)


def test_pause_or_resume_of_a_resting_schedule_applies_once_it_is_active(site: Deployment) -> None:
    site.begin_with(old := site.version("a"))
    own = old.schedule("n", queue="a")
    own.pause()
    start(new := site.version("b"))
    new.schedule("n", queue="b").resume()
    start(old)
    assert site.firing() == {"a/n": b"7"}
    resting = new.schedule("n", queue="b")
    for action in (resting.pause, resting.resume, resting.pause):
        assert action()
        assert site.firing() == {"a/n": b"7"}
    start(new)
    assert site.firing() == {}


def test_schedule_that_is_resumed_while_it_rests_does_not_make_up_for_its_pause(site: Deployment) -> None:
    site.begin_with(old := site.version("a", Every(hours=1, name="n", first_in=600)))
    coming = old.schedule("n", queue="a").info().next_slot
    old.schedule("n", queue="a").pause()
    site.raw.execute("HINCRBY", "emq:{a}:cron:n", "slot_ms", -5 * 3_600_000)
    stored = old.run(read(SchedulePlace("a", "n")))
    assert old.run(update(stored, stored.rest.fields(stored.owner), "inf"))
    old.schedule("n", queue="a").resume()
    start(old)
    assert old.schedule("n", queue="a").info().next_slot == coming


def test_after_end_schedule_that_is_resumed_while_it_rests_is_due_at_once(site: Deployment) -> None:
    site.begin_with(old := site.version("a", Every(hours=1, name="n", after_end=True)))
    old.schedule("n", queue="a").pause()
    site.raw.execute("HINCRBY", "emq:{a}:plans:n", "slot_ms", -5 * 3_600_000)
    start(site.version("a", []))
    old.schedule("n", queue="a").resume()
    start(old)
    assert old.schedule("n", queue="a").info().overdue


def test_adding_the_formerly_option_to_a_separate_schedule_makes_it_wait_for_the_old_one(site: Deployment) -> None:
    site.begin_with(old := site.version("a"))
    Live(old)
    start(site.version("b", Every(hours=1, name="m", formerly=False)))
    Live(site.version("b", FORMERLY))
    assert site.firing() == {"a/n": b"7"}


def test_moved_schedule_and_its_redeclared_old_name_both_fire(site: Deployment) -> None:
    site.begin_with(site.version("a"))
    start(site.version("b", Every(hours=1, name="m")))
    start(site.version("a", [HOURLY, Every(hours=1, name="m", queue="b")]))
    assert set(site.firing()) == {"a/n", "b/m"}


@pytest.mark.parametrize(
    ("job", "schedule"),
    [("other", HOURLY), ("report", Every(hours=1, name="n", formerly=False))],
    ids=["job", "tenant"],
)
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_another_job_or_tenant_can_reuse_the_name_of_a_moved_schedule(
    site: Deployment, job: str, schedule: Any, is_cancelled: bool
) -> None:
    site.begin_with(old := site.version("a"))
    moved = Live(site.version("b"))
    if is_cancelled:
        old.schedule("n", queue="a").cancel()
    other = Live(site.version("a", schedule, job))
    moved.check(), other.check()
    assert set(site.firing()) == {"a/n", "b/n"}


def test_explicitly_named_schedule_keeps_firing_while_its_job_is_renamed(site: Deployment) -> None:
    both = [Every(hours=2), HOURLY]
    old = Live(site.version("a", both, "old"))
    site.raw.execute("HSET", "emq:{a}:cron:old", "runs", 7)
    new = Live(site.version("a", both, "new", "old"))
    assert site.firing() == {"a/old": b"7", "a/n": None}
    old.stop(), new.check()
    assert site.stored() == {"a/new": b"7", "a/n": None}


def test_pruning_spares_a_schedule_until_it_is_handed_over(site: Deployment) -> None:
    site.begin_with(site.version("a"))
    new = site.version("b", queues=["a"])
    assert new.run(sync(new, ["a"], prune=True)).removed == ()
    start(new)
    assert site.firing() == {"b/n": b"7"}
    assert new.run(sync(new, ["a"], prune=True)).removed == (("a", "n"),)


def test_start_survives_a_cancel_of_its_new_schedule_at_any_step(site: Deployment) -> None:
    mq = site.version("a")
    for taken in count():
        site.empty()
        done = sum(islice(starting := steps(mq), taken))
        mq.schedule("n", queue="a").cancel()
        list(starting)
        assert set(site.stored()) <= {"a/n"}
        if done < taken:
            break


def test_only_a_start_labels_a_resting_schedule(site: Deployment) -> None:
    site.begin_with(old := site.version("a"))
    Live(old)
    new = Live(site.version("b"))
    site.raw.execute("HSET", "emq:{b}:cron:n", "packages", "another version's")
    new.check()
    assert site.raw.execute("HGET", "emq:{b}:cron:n", "packages") == b"another version's"
    Live(site.version("b"))
    assert site.raw.execute("HGET", "emq:{b}:cron:n", "packages") == b"support"


def test_start_marks_a_schedule_as_declared_again_so_that_a_cancel_holds(site: Deployment) -> None:
    site.begin_with(mq := site.version("a"))
    site.raw.execute("DEL", "emq:{a}:declared")
    worker = Live(mq)
    assert mq.schedule("n", queue="a").cancel()
    worker.check()
    assert site.stored() == {}


def test_search_without_a_move_reads_each_queue_once(site: Deployment) -> None:
    site.begin_with(mq := site.version("a"))
    assert sum(steps(mq)) < 4 * len(QUEUES) + 10


def move_as_0_2(site: Deployment, done: int, *, paused: bool = False) -> None:
    """Take so many of the four steps from a/n to b/n."""
    fields = site.raw.execute("HGETALL", "emq:{a}:cron:n")
    fields = fields if isinstance(fields, dict) else dict(zip(fields[::2], fields[1::2], strict=True))
    next_ms = int(float(site.raw.execute("ZSCORE", "emq:{a}:cron", "n")))
    saved = {base64.b64encode(name).decode(): base64.b64encode(value).decode() for name, value in fields.items()}
    fields[b"replaces"] = json.dumps([[["a", "n"], {"kind": "cron", "next_ms": next_ms, "fields": saved}]])
    if done < 4:
        move = {"source": ["a", "n"], "target": ["b", "n"], "next_ms": None if paused else next_ms, "paused": paused}
        fields |= {b"moving": json.dumps(move), b"paused": "1"}
    site.raw.execute("DEL", "emq:{a}:cron", "emq:{a}:cron:n")
    for queue in ("a", "ab", "b", "b")[done - 1]:
        site.raw.execute("HSET", f"emq:{{{queue}}}:cron:n", *(word for pair in fields.items() for word in pair))
        site.raw.execute("ZADD", f"emq:{{{queue}}}:cron", next_ms if done == 4 else "inf", "n")


@pytest.mark.parametrize("then", ["a", "b"])
@pytest.mark.parametrize("done", [1, 2, 3, 4])
def test_move_that_0_2_left_half_done_is_ended(site: Deployment, done: int, then: str) -> None:
    site.begin_with(old := site.version("a"))
    (before,) = old.schedules()
    move_as_0_2(site, done)
    start(mq := site.version(then))
    assert site.firing() == {f"{then}/n": b"7"}
    assert [(each.next_run, each.paused) for each in mq.schedules()] == [(before.next_run, False)]


@pytest.mark.parametrize("paused", [False, True])
def test_ending_a_move_of_0_2_restores_the_pause(site: Deployment, *, paused: bool) -> None:
    site.begin_with(old := site.version("a"))
    move_as_0_2(site, 1, paused=paused)
    start(old)
    assert [each.paused for each in old.schedules()] == [paused]


@pytest.mark.parametrize("places", ["a", "ab"])
def test_ending_a_move_that_another_worker_has_ended_changes_nothing(site: Deployment, places: str) -> None:
    for queue in places:
        start(mq := site.version(queue, Every(hours=1, name="n", formerly=False)))
    before = site.firing()
    mq.run(end_move(Move(SchedulePlace("a", "n"), SchedulePlace("b", "n"), None, paused=True)))
    assert (site.firing(), len(before)) == (before, len(places))


def test_move_of_0_2_is_ignored_once_its_schedule_was_resumed(site: Deployment) -> None:
    site.begin_with(mq := site.version("a"))
    move_as_0_2(site, 1, paused=True)
    mq.schedule("n", queue="a").resume()
    start(mq)
    assert [each.paused for each in mq.schedules()] == [False]


@pytest.mark.parametrize(("done", "sound"), [(1, "b"), (3, "a")])
def test_record_that_0_2_left_paused_yields_to_a_sound_one(site: Deployment, done: int, sound: str) -> None:
    site.begin_with(site.version("a"))
    fields = site.raw.execute("EVAL", "return redis.call('HGETALL', KEYS[1])", 1, "emq:{a}:cron:n")
    score = site.raw.execute("ZSCORE", "emq:{a}:cron", "n")
    move_as_0_2(site, done)
    site.raw.execute("HSET", f"emq:{{{sound}}}:cron:n", *fields, "runs", 9)
    site.raw.execute("ZADD", f"emq:{{{sound}}}:cron", int(float(score)), "n")
    start(site.version(sound))
    assert (site.firing(), list(site.stored())) == ({f"{sound}/n": b"9"}, [f"{sound}/n"])


@pytest.mark.parametrize("rule", [{"overlap": "skip"}, {"overlap": "wait"}, {"overlap": "cancel"}, {"after_end": True}])
def test_overlap_policy_accounts_for_a_run_still_active_in_the_old_queue(
    site: Deployment, rule: dict[str, Any]
) -> None:
    old, new = (site.version(queue, Every(milliseconds=10, name="n", **rule)) for queue in "ab")
    start(old)
    assert fire(old) == 1
    running = old.run(jobs.claim("a", lease_ms=600_000))
    assert running is not None
    worker = Live(new)
    assert fire(new) == 0
    worker.check()
    if rule != {"overlap": "skip"}:
        assert site.raw.execute("HGET", "emq:{b}:plans:n", "waits_for") == running.id.encode()
    kept = old.run(workers.keep_leases("a", [(running.id, running.attempts)]))
    assert bool(kept.cancelled) == (rule == {"overlap": "cancel"})
    old.run(jobs.complete("a", running.id, running.attempts))
    assert set(site.firing()) == {"b/n"}
    worker.check()
    if "after_end" in rule:  # this starts its interval
        assert fire(new) == 0
    assert fire(new) == 1


@pytest.mark.parametrize("is_served", [False, True])
def test_pending_run_in_the_old_queue_blocks_only_if_that_queue_has_workers(site: Deployment, is_served: bool) -> None:
    old, new = (site.version(queue, Every(milliseconds=10, name="n", overlap="skip")) for queue in "ab")
    start(old)
    assert fire(old) == 1
    if is_served:
        Live(site.version("a", []))
    start(new)
    assert fire(new) == (0 if is_served else 1)
