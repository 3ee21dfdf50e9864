"""Which missed slots of a schedule still run, and how much jitter delays each."""

from __future__ import annotations

from dataclasses import replace
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from echomq.protocol.schedule_records import ScheduleDefinition
from echomq.timetables.missed_runs import DueRun, ScheduleTimes, due_run, jitter_of, schedule_times

HOUR = 3_600_000
NOON = 1_780_000_000_000 // HOUR * HOUR
HOURLY = ScheduleDefinition(b"t", every_ms=HOUR)
LINE = ScheduleDefinition(b"t", line="0 * * * *", tz="Europe/Berlin")


def catching_up(definition: ScheduleDefinition, policy: str, limit: int | None = None) -> ScheduleDefinition:
    return replace(definition, catch_up=policy, catch_up_limit=limit)


def step(definition: ScheduleDefinition, slot: int, now: int, *, due: int | None = None, runs: int = 0) -> DueRun:
    return due_run(schedule_times("n", definition, slot), definition, slot, slot if due is None else due, now, runs)


@pytest.mark.parametrize("definition", [HOURLY, LINE])
@pytest.mark.parametrize(
    ("policy", "limit", "expected"),
    [("skip", None, []), ("one", None, [4]), ("all", 3, [2, 3, 4]), ("all", 9, [0, 1, 2, 3, 4]), ("all", 1, [4])],
)
def test_catch_up_policy_selects_which_missed_runs_to_run(
    definition: ScheduleDefinition, policy: str, limit: int | None, expected: list[int]
) -> None:
    now = NOON + 4 * HOUR + HOUR // 2
    done = step(catching_up(definition, policy, limit), NOON, now)
    assert done == DueRun(tuple(NOON + n * HOUR for n in expected), NOON + 5 * HOUR)


@pytest.mark.parametrize("late_ms", [0, 1, 2_000, 60_000])
def test_run_up_to_a_minute_late_is_not_treated_as_missed(late_ms: int) -> None:
    assert step(catching_up(HOURLY, "skip"), NOON, NOON + late_ms) == DueRun((NOON,), NOON + HOUR)


def test_skip_policy_drops_a_run_late_by_over_a_minute_or_a_tenth_of_the_period() -> None:
    assert step(catching_up(HOURLY, "skip"), NOON, NOON + 60_001).slots == ()
    minutely = catching_up(replace(HOURLY, every_ms=60_000), "skip")
    assert step(minutely, NOON, NOON + 6_000).slots == (NOON,)
    assert step(minutely, NOON, NOON + 6_001).slots == ()


def test_catch_up_skip_still_fires_the_current_run_after_missed_ones() -> None:
    assert step(catching_up(HOURLY, "skip"), NOON, NOON + 3 * HOUR + 500).slots == (NOON + 3 * HOUR,)


def test_catch_up_skip_still_fires_when_polling_is_slower_than_the_period() -> None:
    quick = catching_up(replace(HOURLY, every_ms=100), "skip")
    assert step(quick, NOON, NOON + 1_050) == DueRun((NOON + 1_000,), NOON + 1_100)


def test_catch_up_is_limited_by_the_remaining_max_runs() -> None:
    three = replace(catching_up(HOURLY, "all", 9), max_runs=3)
    now = NOON + 4 * HOUR
    assert step(three, NOON, now, runs=1).slots == (NOON, NOON + HOUR)
    assert step(three, NOON, now, runs=3).slots == ()


def test_no_run_is_scheduled_before_start_or_after_end() -> None:
    table = schedule_times("n", replace(HOURLY, anchor_ms=5, start_ms=NOON, end_ms=NOON + 2 * HOUR), 0)
    assert table.next_slot(0) == NOON + 5
    assert table.next_slot(NOON + HOUR + 5) is None
    ended = catching_up(replace(HOURLY, end_ms=NOON + 2 * HOUR), "all", 9)
    assert step(ended, NOON, NOON + 9 * HOUR) == DueRun((NOON, NOON + HOUR, NOON + 2 * HOUR), None)


def test_run_fires_early_if_its_due_time_was_moved_earlier() -> None:
    assert step(HOURLY, NOON, NOON - 2 * HOUR, due=NOON - 3 * HOUR) == DueRun((NOON,), NOON + HOUR)
    assert step(catching_up(LINE, "skip"), NOON, NOON - HOUR, due=NOON - HOUR) == DueRun((NOON,), NOON + HOUR)


def test_catch_up_after_a_year_of_minutely_runs_returns_only_the_newest() -> None:
    minutely = replace(LINE, line="* * * * *")
    year = 365 * 24 * HOUR
    assert step(catching_up(minutely, "all", 3), NOON, NOON + year) == DueRun(
        (NOON + year - 120_000, NOON + year - 60_000, NOON + year), NOON + year + 60_000
    )


@pytest.mark.repeated
@settings(max_examples=80, deadline=None)
@given(
    name=st.text(max_size=9),
    slot=st.integers(0, 2**53 - 1),
    jitter=st.integers(0, 10**9),
)
def test_jitter_is_deterministic_and_within_its_bound(name: str, slot: int, jitter: int) -> None:
    assert 0 <= jitter_of(name, slot, jitter) <= jitter
    assert jitter_of(name, slot, jitter) == jitter_of(name, slot, jitter)


def test_jitter_varies_by_name_and_time_and_matches_the_protocol_vector() -> None:
    assert len({jitter_of("n", NOON + n * HOUR, 10**6) for n in range(100)}) > 95
    assert len({jitter_of(f"n{n}", NOON, 10**6) for n in range(100)}) > 95
    # SHA-256 of "n", NUL, "0": protocol §9; another client computes the same.
    assert jitter_of("n", 0, 999) == 0x1DD553719A9105A9 % 1_000


@pytest.mark.parametrize("definition", [HOURLY, LINE])
def test_jitter_never_delays_a_run_past_the_next_scheduled_time(definition: ScheduleDefinition) -> None:
    table = schedule_times("n", replace(definition, jitter_ms=HOUR), NOON)
    for n in range(50):
        slot = NOON + n * HOUR
        assert slot <= table.due_ms(slot) <= slot + HOUR


def test_run_is_not_due_until_its_jitter_has_elapsed() -> None:
    definition = catching_up(replace(HOURLY, jitter_ms=HOUR), "all", 9)
    table = schedule_times("n", definition, NOON)
    for n in range(20):
        now = NOON + 5 * HOUR + n * HOUR // 20
        done = step(definition, NOON, now, due=table.due_ms(NOON))
        assert all(table.due_ms(slot) <= now for slot in done.slots)
        assert done.next_ms is not None
        assert table.due_ms(done.next_ms) > now
        assert done.next_ms == done.slots[-1] + HOUR


@settings(max_examples=40, deadline=None)
@given(
    definition=st.sampled_from([HOURLY, replace(HOURLY, every_ms=60_001), LINE, replace(LINE, line="*/20 2,3 * * *")]),
    jitter=st.sampled_from([0, 1, 500, 7_000]),
    seed=st.integers(0, 10**6),
)
def test_catch_up_set_to_all_fires_every_run_once_in_order_despite_late_polling(
    definition: ScheduleDefinition, jitter: int, seed: int
) -> None:
    definition = catching_up(replace(definition, jitter_ms=jitter), "all", 1_000)
    random, table = Random(seed), ScheduleTimes("n", schedule_times("n", definition, NOON).slots, jitter_ms=jitter)
    slot: int | None = NOON if definition.every_ms else table.next_slot(NOON)
    expected, seen, now = slot, [], NOON
    for _ in range(12):
        now += random.randrange(6 * HOUR)
        assert slot is not None
        if table.due_ms(slot) > now:
            continue
        done = step(definition, slot, now, due=table.due_ms(slot))
        seen += done.slots
        slot = done.next_ms
    for each in seen:
        assert each == expected
        expected = table.next_slot(each)


def test_half_second_period_does_not_drift_over_200_runs() -> None:
    definition, random = catching_up(replace(HOURLY, every_ms=500), "all", 1_000), Random(7)
    slot, now, seen = NOON, NOON, []
    while len(seen) < 200:
        now = max(now, slot) + random.randrange(1, 1_700)
        done = step(definition, slot, now)
        seen += done.slots
        assert done.next_ms is not None
        slot = done.next_ms
    assert seen == [NOON + n * 500 for n in range(len(seen))]
