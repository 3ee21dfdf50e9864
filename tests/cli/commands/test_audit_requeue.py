"""`echomq audit` names stray jobs and schedules. `--requeue` puts the jobs back, and clears the count of missing."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest

from echomq import EchoMQ, chord, jobs
from echomq.cli.commands import audit as audit_command
from echomq.identity.id_format import unix_ms
from echomq.protocol.verbs import audit_strays, lanes
from echomq.wire import in_sync
from support.apps import burst
from support.invariants import snapshot


@pytest.fixture
def mq(server, queue):
    with EchoMQ(server.url, default_queue=queue) as mq:
        yield mq


def drop_while_rows_are_away(shop, job_ids):
    """Let a claim drop these pending jobs, as if their rows were still on another server."""
    rows = {key: shop.raw.execute("DUMP", key) for key in map(shop.keys.job, job_ids)}
    shop.raw.execute("DEL", *rows)
    assert shop.run(jobs.claim(shop.queue)) is None
    for key, row in rows.items():
        shop.raw.execute("RESTORE", key, 0, row)


def missing(shop):
    return int(shop.raw.execute("GET", shop.keys.missing) or 0)


def test_dropped_jobs_of_every_kind_run_once_after_requeue(run_cli, shop, mq):
    ran = []
    work = mq.job(name="work")(lambda name, *_: ran.append(name))
    kinds = {"plain": {}, "own": {"own_id": "a"}, "dedup": {"dedup": "a"}, "urgent": {"priority": 5}}
    sent = [work.options(**options).enqueue(name) for name, options in kinds.items()]
    sent.append(mq.job(name="limited", lane="a", lane_limit=1)(lambda: ran.append("limited")).enqueue())
    _, child = chord([work.s("child")], work.s("parent")).enqueue()
    drop_while_rows_are_away(shop, [job.id for job in (*sent, child)])
    assert missing(shop) == 6

    result = run_cli("audit", shop.queue, "--requeue", "--mend", "--yes", "--json")
    assert (result.code, result.json["missing"], result.json["requeued"], result.json["left"]) == (0, 6, 6, [])
    assert (missing(shop), [lane.limit for lane in mq.inspect.lanes(shop.queue)]) == (0, [1])
    burst(mq)
    assert sorted(ran) == sorted([*kinds, "limited", "child", "parent"])


def test_each_job_returns_to_its_state_with_its_priority_or_due_time(run_cli, shop, mq):
    work = mq.job(name="work")(lambda: None)
    shop.dead()
    in_lane = shop.lane("acme")
    assert shop.run(jobs.claim(shop.queue, lease_ms=3_600_000)).id == in_lane
    retrying, token = shop.hold()
    shop.run(jobs.retry(shop.queue, retrying, token, delay_ms=3_600_000, max_attempts=5, error="down"))
    work.options(priority=7).enqueue()
    work.at(datetime.now(UTC) + timedelta(days=1)).enqueue()
    delayed = work.after(hours=1).enqueue().id
    expected = snapshot(shop.raw, shop.queue).places
    k = shop.keys
    shop.raw.execute("DEL", k.pending, k.active, k.schedule, k.dead, k.gactive)

    assert run_cli("audit", shop.queue, "--requeue", "--yes").code == 0
    after = snapshot(shop.raw, shop.queue)
    assert after.places["active"].pop(in_lane) <= shop.raw.now_ms()
    expected["schedule"][delayed] = unix_ms(delayed) + 3_601_000
    assert after.places == expected | {"active": {}}
    assert after.gactive == {lanes.lane_id("acme"): b"1"}


@pytest.mark.parametrize("meanwhile", ["its last job completes", "--mend"])
def test_lane_keeps_its_limit_for_the_jobs_that_are_put_back(run_cli, shop, mq, meanwhile):
    work = mq.job(name="work", lane="a", lane_ordered=True)(lambda: None)
    dropped = [work.enqueue().id for _ in range(3)]
    drop_while_rows_are_away(shop, dropped)
    if meanwhile == "--mend":
        run_cli("audit", shop.queue, "--mend")
    else:
        work.enqueue()
        burst(mq)
    assert run_cli("audit", shop.queue, "--requeue", "--yes").code == 0
    assert [job.id for job in shop.run(jobs.claim_many(shop.queue, 3)).jobs] == dropped[:1]


def test_mend_frees_an_empty_lane_of_its_limit_although_another_job_is_stray(run_cli, shop, mq):
    evicted = mq.job(name="work", lane="a", lane_limit=1)(lambda: None).enqueue()
    shop.raw.execute("DEL", shop.keys.job(evicted.id))
    drop_while_rows_are_away(shop, [shop.put()])
    assert shop.raw.execute("HLEN", shop.keys.lanes_rules)
    run_cli("audit", shop.queue, "--mend")
    assert not shop.raw.execute("HLEN", shop.keys.lanes_rules)
    assert run_cli("audit", shop.queue, "--requeue", "--yes").code == 0


@pytest.mark.parametrize("state", ["active", "scheduled"])
def test_requeue_leaves_a_job_alone_that_has_got_a_place_while_the_command_asks(run_cli, shop, monkeypatch, state):
    drop_while_rows_are_away(shop, [job_id := shop.put()])
    places = []

    def requeue_and_run(*_, **__):
        assert shop.run(audit_strays.requeue(shop.queue, [job_id], 1)) == 1  # as another operator would
        job = shop.run(jobs.claim(shop.queue, lease_ms=3_600_000))
        if state == "scheduled":
            shop.run(jobs.retry(shop.queue, job.id, job.token, delay_ms=3_600_000, max_attempts=5, error="down"))
        places.append(snapshot(shop.raw, shop.queue).places)

    monkeypatch.setattr(audit_command, "confirm", requeue_and_run)
    assert "put back 0 jobs" in run_cli("audit", shop.queue, "--requeue").out
    assert [snapshot(shop.raw, shop.queue).places] == places
    assert not shop.run(jobs.sweep(shop.queue)).recovered


def test_only_a_confirmed_requeue_puts_jobs_back(run_cli, shop, mq):
    oldest, _ = ids = [shop.put(), shop.put()]
    drop_while_rows_are_away(shop, ids)
    mq.job(name="send")(lambda: None)
    burst(mq)
    assert "--requeue" in run_cli("audit", shop.queue, "--mend").err
    assert run_cli("audit", shop.queue, "--requeue", "--json").code == 2
    declined = run_cli("audit", shop.queue, "--requeue", answer="n\n")
    assert declined.code == 1
    date = f"{datetime.fromtimestamp(unix_ms(oldest) // 1_000, UTC):%Y-%m-%d %H:%M}"
    assert f"2 stray jobs, the oldest from {date}" in declined.out + declined.err
    assert (shop.members(shop.keys.pending), missing(shop)) == ([], 2)

    assert "put back 2 jobs" in run_cli("audit", shop.queue, "--requeue", answer="y\n").lines
    assert (shop.members(shop.keys.pending), missing(shop)) == (ids, 0)


def test_requeue_says_that_evicted_jobs_cannot_be_restored_and_clears_their_count(run_cli, shop):
    shop.raw.execute("DEL", shop.keys.job(shop.put()), shop.keys.job(shop.put()), shop.keys.wake)
    shop.run(jobs.claim(shop.queue))
    assert "2 jobs or schedules were dropped" in run_cli("health").out
    result = run_cli("audit", shop.queue, "--requeue")
    assert (result.code, missing(shop)) == (0, 0)
    assert "put back 0 jobs, but 2 had been dropped" in result.out


def test_count_stays_if_more_jobs_are_dropped_while_the_command_asks(run_cli, shop, monkeypatch):
    first = shop.put()
    drop_while_rows_are_away(shop, [first])
    with monkeypatch.context() as asking:
        asking.setattr(audit_command, "confirm", lambda *_, **__: drop_while_rows_are_away(shop, [shop.put()]))
        result = run_cli("audit", shop.queue, "--requeue")
    assert (result.code, shop.members(shop.keys.pending), missing(shop)) == (1, [first], 2)
    assert "--requeue" in result.err
    assert (run_cli("audit", shop.queue, "--requeue", "--yes").code, missing(shop)) == (0, 0)


def test_scheduled_job_without_a_known_due_time_stays_stray_until_it_is_cancelled(run_cli, shop):
    job_id = shop.later()
    shop.raw.execute("DEL", shop.keys.schedule)
    result = run_cli("audit", shop.queue, "--requeue", "--yes", "--json")
    assert (result.code, [breach["subject"] for breach in result.json["left"]]) == (1, [job_id])
    assert [run_cli("job", job_id, action).code for action in ("--cancel", "--retry")] == [0, 0]
    assert shop.members(shop.keys.pending) == [job_id]


def test_requeue_fails_if_no_replica_confirms_it(run_cli, shop, server, monkeypatch):
    monkeypatch.setattr(in_sync, "_WAIT_S", 0.05)
    shop.put()
    shop.raw.execute("DEL", shop.keys.pending)
    result = run_cli("audit", shop.queue, "--requeue", "--yes", "--url", f"{server.url}?replicas=1")
    assert result.code == 1
    assert "replica" in result.err


def test_audit_names_each_schedule_that_cannot_fire_until_it_is_registered_again(run_cli, shop, mq):
    work = mq.job(name="work")(lambda: None)
    schedules = {
        "interval": work.every(hours=1, name="interval"),
        "line": work.cron("0 3 * * *", name="line", tz="UTC"),
        "plan": work.every(hours=1, name="plan", after_end=True),
    }
    for schedule in schedules.values():
        schedule.register()
    assert shop.raw.execute("DEL", shop.keys.repeat, shop.keys.cron, shop.keys.plans) == 3
    result = run_cli("audit", shop.queue)
    assert result.code == 1
    assert [line.split(": ")[1] for line in result.lines[:-1]] == [f"stray schedule {name}" for name in schedules]
    for schedule in schedules.values():
        schedule.register()
    assert run_cli("audit", shop.queue).code == 0


def test_count_of_the_wrong_type_is_reported_and_fails_no_claim(run_cli, shop):
    shop.raw.execute("RPUSH", shop.keys.missing, "x")
    shop.raw.execute("DEL", shop.keys.job(shop.put()))
    shop.hold()
    assert "missing is a list" in run_cli("audit", shop.queue, "--requeue").out
    assert "dropped" not in run_cli("health").out
    shop.raw.execute("DEL", shop.keys.missing)
