"""The rule of `concurrency="auto"`, in seeded simulations."""

from __future__ import annotations

from statistics import mean

import pytest

from support.auto_simulation import Jobs, Simulation

LENGTHS: dict[str, Jobs] = {
    "equal": lambda random, _: ("call", random.uniform(0.49, 0.51)),
    "exponential": lambda random, _: ("call", random.expovariate(2)),
    "one long in twenty": lambda random, _: ("call", 8.0 if random.random() < 0.05 else 0.1),
    "a long and a short function": lambda random, _: ("long", 8.0) if random.random() < 0.05 else ("short", 0.1),
    "twenty functions": lambda random, _: (f"call {(n := random.randint(1, 20))}", random.expovariate(20 / n)),
}
EQUAL = LENGTHS["equal"]
SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in (1, 2))]


@pytest.mark.parametrize("most", [200, 50])
def test_slots_grow_to_the_maximum_while_job_duration_is_stable(most: int) -> None:
    run = Simulation(EQUAL, most=most).run(15)
    assert (run.slots()[0], max(run.slots()), run.slots()[-1]) == (10, most, most)


@pytest.mark.parametrize("seed", SEEDS)
def test_service_with_capacity_30_is_saturated_using_at_most_45_slots(seed: int) -> None:
    run = Simulation(EQUAL, seed, places=30).run(120)
    assert run.share_used(since=10) > 0.9
    assert max(run.slots()) <= 45


@pytest.mark.table
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("lengths", LENGTHS)
def test_mixed_job_lengths_neither_starve_nor_overload_a_service(lengths: str, seed: int) -> None:
    run = Simulation(LENGTHS[lengths], seed, places=30).run(400)
    assert run.share_used(since=100) > 0.75
    assert mean(run.slots(since=100)) < 45


@pytest.mark.slow
@pytest.mark.parametrize(("start_gap_s", "seed"), [(0, 1), (40, 0)])
@pytest.mark.parametrize("lengths", ["equal", "exponential", "one long in twenty"])
def test_four_workers_sharing_a_service_keep_their_total_slots_bounded(
    lengths: str, start_gap_s: int, seed: int
) -> None:
    run = Simulation(LENGTHS[lengths], seed, places=60, workers=4, start_gap_s=start_gap_s).run(1_200)
    assert run.share_used(since=600) > 0.9
    assert mean(run.slots(since=600)) < 150  # of 800


def test_short_jobs_among_long_ones_neither_block_slot_growth_nor_mask_overload() -> None:
    run = Simulation(lambda random, _: ("slow", random.uniform(2, 4)), places=40, trickle=30).run(150)
    assert run.share_used(since=80) > 0.85
    assert max(run.slots()) < 80


def test_switch_to_a_slower_function_does_not_shrink_slots() -> None:
    run = Simulation(lambda _, now: ("quick", 0.5) if now < 15 else ("slow", 3.0), most=60).run(40)
    assert set(run.slots(since=15)) == {60}


def test_slots_shrink_when_service_capacity_drops() -> None:
    run = Simulation(EQUAL, most=100).run(15)
    assert run.slots()[-1] == 100
    run.places = 15
    assert run.run(40).slots()[-1] <= 22


def test_slots_grow_again_after_the_jobs_themselves_have_become_slower() -> None:
    run = Simulation(lambda _, now: ("call", 0.2 if now < 10 else 0.6), most=40).run(100)
    assert (run.slots(until=10)[-1], min(run.slots(since=10)), run.slots()[-1]) == (40, 10, 40)


@pytest.mark.table
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("workers", [1, 2])
def test_service_that_rejects_excess_load_causes_few_failed_attempts(workers: int, seed: int) -> None:
    run = Simulation(EQUAL, seed, places=30, refuses=True, workers=workers).run(300)
    assert run.share_used(since=60) > 0.8
    assert 0 < run.failures < 70 * workers  # of about 16,000 jobs


@pytest.mark.slow
def test_half_as_many_jobs_exceed_a_limit_if_they_die_as_if_they_are_retried() -> None:
    retried, dying = (Simulation(EQUAL, places=30, refuses=True, is_fatal=fatal).run(600) for fatal in (False, True))
    assert 0 < dying.failures < retried.failures / 2
    assert dying.share_used(since=60) > 0.5


@pytest.mark.parametrize(("is_fatal", "slots"), [(False, 20), (True, 12)])
def test_six_deaths_in_a_row_shrink_slots_but_six_retries_do_not(is_fatal: bool, slots: int) -> None:
    rates = [1.0] * 6
    run = Simulation(EQUAL, most=20, is_fatal=is_fatal, failing=lambda now: rates.pop() if now > 15 and rates else 0.0)
    assert run.run(16).slots(until=15)[-1] == 20
    assert run.slots()[-1] == slots


@pytest.mark.parametrize(("is_fatal", "hold_s"), [(False, 30), (True, 120)])
def test_slots_stay_low_for_longer_after_deaths_than_after_retries(is_fatal: bool, hold_s: int) -> None:
    run = Simulation(EQUAL, most=40, is_fatal=is_fatal, failing=lambda now: 15 < now < 15.2).run(15 + hold_s + 30)
    assert run.slots(until=15)[-1] == 40
    assert max(run.slots(since=16, until=15 + hold_s)) < 30
    assert max(run.slots(since=15 + hold_s)) == 40


def test_an_outage_takes_the_slots_back_to_ten_and_they_recover_after_it() -> None:
    run = Simulation(EQUAL, most=40, failing=lambda now: 15 < now < 40).run(150)
    assert (run.slots(until=15)[-1], run.slots(until=40)[-1], run.slots()[-1]) == (40, 10, 40)


@pytest.mark.table
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("is_fatal", [False, True])
def test_slots_keep_growing_at_a_steady_low_failure_rate(is_fatal: bool, seed: int) -> None:
    run = Simulation(EQUAL, seed, most=60, is_fatal=is_fatal, failing=lambda _: 0.05).run(100)
    assert mean(run.slots(since=30)) > 50


@pytest.mark.parametrize(
    "case",
    [{"arrivals": lambda _: 10}, {"processor_s": 0.1}, {"failing": lambda _: 0.5}],
    ids=["no backlog", "a busy processor", "half of the jobs fail"],
)
def test_slots_stay_at_ten_if_more_would_not_help(case: dict[str, object]) -> None:
    assert set(Simulation(EQUAL, **case).run(60).slots()) == {10}


@pytest.mark.repeated
def test_a_worker_that_keeps_up_with_a_steady_load_keeps_its_slots() -> None:
    run = Simulation(EQUAL, arrivals=lambda _: 60).run(400)
    assert 30 < min(run.slots(since=40)) <= max(run.slots()) < 120


def test_idle_worker_shrinks_back_to_ten_slots() -> None:
    run = Simulation(EQUAL, arrivals=lambda now: 100 if now < 20 else 0).run(40)
    assert (max(run.slots()) > 50, run.slots()[-1]) == (True, 10)


def test_small_rise_in_failures_of_short_jobs_shrinks_slots() -> None:
    run = Simulation(lambda _, __: ("call", 0.005), most=20, failing=lambda now: 0.15 * (now > 1)).run(1.5)
    assert (run.slots(until=1)[-1], run.slots()[-1]) == (20, 10)


def test_delay_from_a_shared_core_lets_slots_grow_up_to_a_limit() -> None:
    run = Simulation(lambda _, __: ("call", 0.005), lateness_s=0.000_15).run(2)
    assert 100 < mean(run.slots(since=1)) < 180  # 150 jobs delay each other by 45 ms


def test_saturated_service_limits_slots_on_a_shared_core() -> None:
    run = Simulation(lambda _, __: ("call", 0.05), places=30, lateness_s=0.000_15).run(10)
    assert run.share_used(since=3) > 0.9
    assert mean(run.slots(since=3)) < 65
